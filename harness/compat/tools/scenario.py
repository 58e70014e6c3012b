"""Uses a cluster through the tool as scripts do, and notes each command's exit status and the types of its JSON fields.

A step's command line is part of its recorded facts. So steps are added, and never changed.
"""

import json
import re
from collections.abc import Callable, Iterator
from typing import Any

from harness.compat.tools.nodes import SMALL, Build, Node, wait_for

TYPES = {bool: "boolean", int: "number", float: "number", str: "string", list: "array", dict: "object"}


def type_of(value: object) -> str:
    return "null" if value is None else TYPES[type(value)]


def shape(value: Any, path: str = "") -> Iterator[str]:
    """Every field of a document with its type."""
    yield f"{path or '.'} {type_of(value)}"
    for item in value if isinstance(value, list) else []:
        yield from shape(item, f"{path}[]")
    for key, item in value.items() if isinstance(value, dict) else []:
        yield from shape(item, f"{path}.{'N' if key.isdigit() else key}")


def documents(output: bytes) -> list[Any]:
    return [json.loads(line) for line in output.splitlines() if line.startswith((b"{", b"["))]


class Script:
    def __init__(self, build: Build) -> None:
        self.build = build
        self.facts: set[str] = set()

    def note(self, label: str, stream: str, found: list[Any]) -> None:
        self.facts |= {f"json [{label}] {stream} {it}" for document in found for it in shape(document)}

    def step(self, line: str, *values: object, stdin: bytes = b"") -> Any:
        """Runs `tercet --json LINE` with `values` in place of each `%s`. Returns the first document printed."""
        done = self.build.run(f"tercet --json {line % values}", stdin)
        self.facts.add(f"exit [{line}] {done.returncode}")
        self.facts |= {f"env [{line}] {it.decode()}" for it in re.findall(rb"^(TERCET_\w+)=", done.stdout, re.M)}
        self.note(line, "stdout", documents(done.stdout))
        self.note(line, "stderr", documents(done.stderr))
        return next(iter(documents(done.stdout)), {})

    def steps(self, *lines: str) -> None:
        for line in lines:
            self.step(line)

    def until_it_succeeds(self, line: str) -> None:
        """A step that fails while a leader changes, as one may on a busy machine."""
        done = wait_for(line, lambda: it if (it := self.build.run(f"tercet --json {line}")).returncode == 0 else None)
        self.note(line, "stdout", documents(done.stdout))

    def follow(self, line: str, provoke: str) -> None:
        """Runs a command that goes on until it is stopped, and repeats `provoke` until it has printed something."""
        output = self.build.scratch / "follow.log"
        output.write_bytes(b"")
        child = self.build.spawn(f"tercet --json {line}", output)

        def has_printed() -> bool:
            self.build.run(f"tercet {provoke}")
            return output.read_bytes().endswith(b"\n") or child.poll() is not None

        wait_for(f"`{line}` to print", has_printed)
        child.kill()
        self.note(line, "stdout", documents(output.read_bytes().partition(b"\n")[0]))

    def server(self, line: str, *values: object) -> None:
        done = self.build.run(f"tercetd {line % values} {SMALL}")
        self.facts.add(f"exit [tercetd {line}] {done.returncode}")


def basics(s: Script) -> None:
    held = s.step("lock acquire deploy --ttl 10m")
    s.steps("lock acquire deploy", "lock run deploy --wait 0 -- true", "lock acquire readers --shared --ttl 10m")
    s.step("lock release deploy --session %s --fence %s", held.get("session"), held.get("fence"))
    s.steps("lock run job --ttl 1m -- env", "lock run job --ttl 1m -- sh -c 'exit 42'")
    s.steps("lock run job --ttl 1m -- ./absent", "lock run job --ttl 1m -- /")

    s.steps("queue pop mail", "queue push mail hello --priority 1")
    s.step("queue push mail -", stdin=b"\xff")
    s.step("queue push piped", stdin=b"from a pipe")
    message = s.step("queue pop mail --visibility 5m")
    s.step("queue nack mail %s --delivery 1", message.get("id"))
    s.step("queue pop mail --wait 30s --visibility 5m")
    s.step("queue ack mail %s --delivery 2", message.get("id"))
    s.step("queue ack mail %s --delivery 3", message.get("id"))
    s.steps("queue pop mail --ack", "queue push empty ''", "queue pop empty --ack")

    s.steps("cache get colour", "cache put colour blue --ttl 1h", "cache get colour --deadline 30")
    s.steps("cache put colour red --if-absent", "cache put colour red --if-version 999999")
    s.steps("cache del colour", "cache del absent", "cache put '' empty", "cache put", "cache put kept 1")


def locks(s: Script) -> None:
    holder = s.step("lock acquire busy --ttl 10m")
    s.build.spawn("tercet lock acquire busy --wait 10m --ttl 10m", s.build.scratch / "waiter.log")
    wait_for("a waiter", lambda: s.build.rows("lock ls --waiters"))
    s.steps("lock ls", "lock show busy", "lock why busy", "lock graph", "lock show free", "lock why free")
    s.steps("lock run busy --wait 0 -E 75 -- true", "lock run permits --ttl 1m --permits 2 -- true")
    s.steps("lock run hourly --ttl 1m --at-least 1h -- true", "lock show hourly")
    s.steps("lock break busy --reason test", "lock break free --reason test")
    s.step("lock release busy --session %s --fence %s", holder.get("session"), holder.get("fence"))
    s.steps("lock journal busy", "lock journal --taken", "lock top")


def topics(s: Script) -> None:
    s.steps("queue create jobs --partitions 1 --deliveries-max 1 --retain 1h --trace-one-in 1")
    s.steps("queue configure jobs", "queue configure jobs --backoff 1ms", "queue pause jobs", "queue resume jobs")
    pushed = s.step("queue push jobs a --group g --tag t --header k=v --dedup d --ttl 1h")
    s.steps("queue push jobs a --group g --dedup d", "queue push jobs b --group g --unique refuse")
    s.steps("queue push jobs later --delay 1h --tag later", "queue peek jobs")
    message = s.step("queue pop jobs --wait 30s --visibility 5m")
    s.steps("queue stats jobs", "queue ls")
    s.step("queue nack jobs %s --delivery 1", message.get("id"))
    s.steps("queue dlq jobs", "queue redrive jobs", "queue work jobs --count 1 --idle 30s -- env", "queue replay jobs")
    s.step("queue trace jobs %s", pushed.get("id"))
    s.steps("queue tail jobs --count 1", "queue reschedule jobs --tag later --delay 2h")
    s.steps("queue cancel jobs --tag later", "queue cancel jobs --tag absent", "queue purge jobs")
    s.steps("queue schedule set jobs yearly go --cron '0 0 1 1 *'", "queue schedule ls jobs")
    s.steps("queue schedule rm jobs yearly", "queue schedule rm jobs absent", "queue quota billing --bytes 1GiB")
    s.steps("queue create gone --partitions 8", "queue push gone a --key a", "queue push gone b --key b")
    s.steps("queue delete gone", "queue pause absent", "queue push jobs left")


def subscriptions(s: Script) -> None:
    s.steps("queue create events --partitions 1 --retain 1h", "queue push events early --header type=order.early")
    s.steps("queue subscribe events orders --filter type^=order. --from-retained --deliveries-max 1")
    s.steps("queue subscribe events newest --drop-oldest --messages-max 1", "queue subscribe events 'no name'")
    s.steps("queue push events new --header type=order.new", "queue push events other", "queue subscriptions events")
    s.steps("queue peek events --subscription orders", "queue stats events --subscription newest")

    message = s.step("queue pop events --subscription orders --wait 30s --visibility 5m")
    s.step("queue nack events %s --subscription orders --delivery 1", message.get("id"))
    s.steps("queue dlq events --subscription orders", "queue redrive events --subscription orders")
    s.step("queue work events --subscription orders --concurrency 2 --time-limit 1m --grace 1m --count 2 -- true")

    s.steps("queue subscribe events orders --no-filter", "queue unsubscribe events default")
    s.steps("queue pop events --subscription absent", "queue unsubscribe events absent")


def cache(s: Script) -> None:
    s.steps("cache namespace set pages --ttl 1h --budget 1MiB --eviction lru", "cache namespace ls")
    s.steps("cache incr 'pages/{a}'", "cache append 'pages/{a}' x", "cache incr 'pages/{a}' --by 2")
    s.steps("cache touch 'pages/{a}' --ttl 2h", "cache get 'pages/{a}' 'other/{a}'", "cache ls pages/")
    s.steps("cache scan pages/", "cache why 'pages/{a}'", "cache why absent", "cache stats")
    s.steps("cache top --count 1 --every 100ms", "cache check --count 1 --every 100ms")
    s.follow("cache watch watched/", provoke="cache put watched/key value")
    s.follow("status --watch", provoke="cache get kept")


def operations(s: Script, cluster: list[Node]) -> None:
    for line in ["status", "status --shards", "cluster status"]:
        s.until_it_succeeds(line)
    s.note("GET /status", "body", [node.status() for node in cluster])
    s.steps("cluster backup whole.backup", "cluster backup --verify whole.backup")
    (s.build.scratch / "cut.backup").write_bytes((s.build.scratch / "whole.backup").read_bytes()[:-9])
    s.steps("cluster backup --verify cut.backup", "cluster remove-node 99")
    s.step("cache get kept --deadline 100ms --servers %s", s.build.address())

    s.server("--no-such-flag")
    s.server("--check-config --node 0")
    s.server("--data-dir taken --listen %s --http %s", cluster[0].address, s.build.address())
    s.server("--data-dir node-1 --listen %s --http %s", s.build.address(), s.build.address())
    for file in ["whole", "cut", "absent"]:
        s.server(f"restore {file}.backup --data-dir {file} --listen %s", s.build.address())


def growth(s: Script) -> None:
    s.steps("cluster config set locks-max 5000", "cluster config get", "cluster config get replicas")
    s.steps("cluster config set replicas 2", "cluster split --shards 3", "cluster split --shards 4")


def plans_and_layouts(s: Script) -> None:
    s.steps("cluster config set locks-max 6000 --dry-run", "cluster split --dry-run")
    s.steps("cluster resp-layout", "cluster resp-layout single", "cluster resp-layout spread")


def access_control(s: Script) -> None:
    s.steps("auth role set reader --allow cache:read=a/", "auth principal add app --role reader --allow lock:use")
    s.steps("auth principal set app --role app,reader", "auth quota app --requests 5000")
    token = s.step("auth token create app --expires 1d")
    s.steps("auth whoami", "auth can app cache:read a/1", "auth can app cache:write a/1", "auth principal show app")
    s.steps("auth principal list", "auth role list", "auth token list")
    s.step("auth token revoke %s", token.get("id"))
    s.steps("auth principal remove app", "auth role remove reader")


def play_secured(build: Build, scrape: Callable[[Node], Iterator[str]]) -> set[str]:
    """The facts of a single node with a node secret and a Redis port. `build` has no nodes yet."""
    script, address = Script(build), build.address()
    script.step("init --servers %s", address)
    (node,) = build.cluster(1, f"--security optional --node-secret node-secret.pem --resp {build.address()}", address)
    growth(script)
    plans_and_layouts(script)
    build.servers = ["@admin.tercet"]
    access_control(script)
    facts = set(scrape(node))
    build.servers = [address]
    script.steps("init --add-ca", "init --promote-ca", "init --retire-ca", "init --reset-admin")
    return script.facts | facts


def play(build: Build, cluster: list[Node], known: set[str], scrape: Callable[[Node], list[str]]) -> set[str]:
    """The facts of the steps that the build has commands for, and those that `scrape` finds on a node in use."""
    script = Script(build)
    basics(script)
    parts = {"lock ls": locks, "queue create": topics, "queue subscribe": subscriptions, "cache namespace": cache}
    for needs, part in parts.items():
        if f"command tercet {needs}" in known:
            part(script)
    operations(script, cluster)
    return script.facts.union(*map(scrape, cluster))
