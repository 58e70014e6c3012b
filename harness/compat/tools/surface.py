"""Lists what scripts can rely on in a build, one fact a line.

    python3 -m harness.compat.tools.surface PROGRAMS > surface.txt

The facts are observed, not read from the source: commands, flags, environment variables, TOML keys, exit statuses, JSON
fields, HTTP routes and metrics. A later build is compatible if it has every fact of a release.
"""

import json
import re
import sys
import tomllib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from harness.compat.tools import nodes, scenario
from harness.compat.tools.nodes import Build, Node, wait_for

# A value other than the default for each setting, as TOML. A build that lacks the setting yields no fact for it.
SETTINGS: list[tuple[str, str | int]] = [
    ("advertise", "a.example:7400"),
    ("audit-log", "audit.log"),
    ("cache-size", "96MiB"),
    ("cache-size", 100663296),
    ("cores", 77),
    ("cors-origins", "https://a.example"),
    ("data-dir", "elsewhere"),
    ("election-timeout-max-ms", 5000),
    ("election-timeout-min-ms", 222),
    ("engines", 77),
    ("heartbeat-ms", 7),
    ("http", "127.0.0.1:7481"),
    ("http-connections", 500),
    ("io", "epoll"),
    ("level-max", 1),
    ("listen", "127.0.0.1:7401"),
    ("log", "debug"),
    ("log-format", "json"),
    ("memory", "900MiB"),
    ("node", 3),
    ("otlp", "http://a.example:4318"),
    ("peers", "1=a.example:7400,2=b.example:7400,3=c.example:7400"),
    ("pin", "none"),
    ("queue-disk", "3GiB"),
    ("queue-memory", "96MiB"),
    ("reads", "read-index"),
    ("resp", "127.0.0.1:7379"),
    ("resp-connections", 500),
    ("resp-layout", "single"),
    ("segment-size", "32MiB"),
    ("segments-max", 9),
    ("shards", 1000),
    ("slow-ms", 77),
    ("state-check-ms", 77000),
    ("trace-one-in", 77),
    ("wal", "direct"),
    ("wal", "mapped"),
    ("zone", "east"),
]
PAGES = ["/livez", "/readyz", "/status", "/metrics", "/openapi.json", "/docs", "/console/cluster"]
OPTION = re.compile(r"^ {2,6}(?:(-\w), )?(--[\w-]+)( <.*>)?.*\n((?: {10}.*\n|\n)*)", re.MULTILINE)


def command_line(build: Build, command: str, inherited: frozenset[str] = frozenset()) -> Iterator[str]:
    """What `--help` says of a command and its subcommands. `inherited` are the global options."""
    text = build.run(f"{command} --help").stdout.decode()
    yield f"command {command}"
    options = [it for it in OPTION.findall(text) if it[1] not in {"--help", *inherited}]
    for short, flag, value, about in options:
        takes = "value" if value else "switch"
        yield from (f"flag {command} {name} {takes}" for name in (short, flag) if name)
        yield from (f"env {command} {flag} {name}" for name in re.findall(r"\[env:\s+(\w+)", about))
        listed = re.findall(r"\[possible\s+values:([^]]*)]", about)
        choices = re.findall(r"[\w-]+", "".join(listed)) + re.findall(r"^ {10}- ([\w-]+):", about, re.MULTILINE)
        yield from (f"choice {command} {flag} {choice}" for choice in choices)

    usage = text.split(f"Usage: {command}", 1)[1].split("\n", 1)[0]
    required = re.findall(r"(--[\w-]+)", usage)
    arguments = re.findall(r"[<\[](?!OPTIONS|COMMAND)\w", re.sub(r"--[\w-]+ <\S+>", "", usage))
    yield from (f"argument {command} {n}" for n in range(1, len(arguments) + 1))
    required += [str(n) for n, it in enumerate(arguments, 1) if it.startswith("<")]
    yield f"requires {command}: {' '.join(required)}".rstrip()

    if " " not in command:
        yield from (f"exit {command} lists {status}" for status in re.findall(r"^ {1,3}(\d+)  +\S", text, re.MULTILINE))
        inherited = frozenset({"--version", *(it[1] for it in options if command == "tercet")})
    listing = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for name in re.findall(r"^  (?!help\b)([\w-]+)", listing, re.MULTILINE):
        yield from command_line(build, f"{command} {name}", inherited)
    for alias in re.findall(r"\[alias(?:es)?:\s+([\w-]+)]", listing):
        yield f"command {command} {alias}"


def is_hidden(build: Build, fact: str) -> bool:
    """Whether a command, flag or choice that `--help` does not list is accepted all the same, as an alias is."""
    kind, *words = fact.split()
    if kind == "flag":
        words[-2:] = [words[-2] + "=1" * (words[-1] == "value")]
    if kind not in ("command", "flag", "choice"):
        return False
    done = build.run(" ".join([*words, "--help"]))
    return done.returncode == 0 or (kind == "flag" and b"invalid value '1'" in done.stderr)


def settings(build: Build) -> Iterator[str]:
    """The values that take effect as a flag, in the environment and in the file."""

    def effective(flags: str, environment: dict[str, str] | None = None) -> dict[str, Any]:
        return tomllib.loads(build.run(f"tercetd --check-config {flags}", more=environment).stdout.decode())

    default = effective("")
    for key, value in SETTINGS:
        (build.scratch / "one.toml").write_text(f"{key} = {json.dumps(value)}\n")
        variable = "TERCET_" + key.upper().replace("-", "_")
        for source, result in [
            (f"--{key}", effective(f"--{key} {value}")),
            (variable, effective("", {variable: str(value)})),
            (f"toml {key}", effective("--config one.toml")),
        ]:
            if key in result and result[key] != default.get(key):
                yield f"setting {source} {json.dumps(value)} gives {scenario.type_of(result[key])}"


def schema(document: Any, place: str, of: Any, is_input: bool) -> Iterator[str]:
    """The fields and types of a JSON schema. Of an input also the values that it accepts, and what it requires."""
    of = resolved(document, of) if isinstance(of, dict) else {}
    types = [of["type"]] if isinstance(of.get("type"), str) else of.get("type", [])
    yield from (f"route {place} {it}" for it in types if it != "null")
    yield from (f"route {place} is {it}" for it in of.get("enum", []) if it is not None)
    for alternative in of.get("anyOf", []) + of.get("oneOf", []) + of.get("allOf", []):
        yield from schema(document, place, alternative, is_input)
    if "items" in of:
        yield from schema(document, f"{place}[]", of["items"], is_input)
    for name, field in of.get("properties", {}).items():
        yield from schema(document, f"{place}.{name}", field, is_input)
    if is_input and "properties" in of:
        yield f"requires {place}: {' '.join(sorted(of.get('required', [])))}".rstrip()


def resolved(document: Any, of: Any) -> Any:
    if "$ref" not in of:
        return of
    _, components, section, name = of["$ref"].split("/")
    return document[components][section][name]


def routes(node: Node) -> Iterator[str]:
    served = [path for path in PAGES if node.get(path)[0] == 200]
    yield from (f"route GET {path}" for path in served)
    if "/openapi.json" not in served:
        return
    document = json.loads(node.get("/openapi.json")[1])
    yield from schema(document, "problem", document["components"]["schemas"]["Problem"], is_input=False)
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            route = f"{method.upper()} {path}"
            required = sorted(it["name"] for it in operation["parameters"] if it["required"])
            yield f"requires {route}: {' '.join(required)}".rstrip()
            for it in operation["parameters"]:
                yield from schema(document, f"{route} {it['in']} {it['name']}", it["schema"], is_input=True)
            answers = {status: it for status, it in operation["responses"].items() if "$ref" not in it}
            for part, it in ({"body": operation.get("requestBody", {})} | answers).items():
                yield f"route {route} {part}" if it else f"route {route}"
                for media, content in it.get("content", {}).items():
                    yield from schema(document, f"{route} {part} {media} ", content.get("schema"), part == "body")


def metrics(node: Node) -> Iterator[str]:
    """Each series with its type and its labels, under the name that a query uses."""
    for path in ["/metrics", "/v1/metrics/queues"]:
        status, text = node.get(path)
        kind = ""
        for line in text.decode().splitlines() if status == 200 else []:
            if line.startswith("# TYPE"):
                kind = line.split()[3]
            elif series := re.match(r"(\w+)(\{.*})?", line):
                yield f"metric {series[1]} {kind}"
                yield from (f"metric {series[1]} label {it}" for it in re.findall(r'(\w+)="', series[2] or ""))


def observe(build: Build) -> set[str]:
    facts = {*command_line(build, "tercet"), *command_line(build, "tercetd"), *settings(build)}
    cluster = build.cluster(3)

    def has_measured_drift() -> bool:
        return all(twin["drift_ppm"] is not None for node in cluster for twin in node.status()["twins"])

    if "command tercet auth" in facts:
        with nodes.build(build.programs) as secured:
            facts |= scenario.play_secured(secured, metrics)
    wait_for("the clock drift, which is null at first", has_measured_drift)
    facts |= scenario.play(build, cluster, facts, lambda node: [*routes(node), *metrics(node)])
    return facts


def missing(recorded: Iterable[str], observed: set[str]) -> list[str]:
    """The recorded facts that no longer hold. A null may get a value. Less may be required, but not more."""
    required = dict(requirements(fact) for fact in observed if fact.startswith("requires "))
    fields = {fact.rpartition(" ")[0] for fact in observed}

    def holds(fact: str) -> bool:
        if fact.endswith(" null"):
            return fact.removesuffix(" null") in fields
        if not fact.startswith("requires "):
            return fact in observed
        subject, before = requirements(fact)
        return subject in required and required[subject] <= before

    return [fact for fact in recorded if not holds(fact)]


def requirements(fact: str) -> tuple[str, set[str]]:
    subject, _, names = fact.rpartition(":")
    return subject, set(names.split())


def main(programs: str) -> None:
    """Records the facts that three runs have in common: the others depend on timing."""
    runs = []
    for _ in range(3):
        with nodes.build(Path(programs)) as build:
            runs.append(observe(build))
    print("\n".join(sorted(set.intersection(*runs))))


if __name__ == "__main__":
    main(*sys.argv[1:])
