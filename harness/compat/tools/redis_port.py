"""Records the Redis port's replies to redis_steps.txt, and replays such a record.

    python3 -m harness.compat.tools.redis_port PROGRAMS DIRECTORY

Each layout has a record, which is named in `RECORDS`. A step that starts with `LAYOUT: ` belongs only to that one.
A record lists each step, followed by its indented facts. A later build is compatible if it yields every fact again.
A step is a Redis command, or a command of the tool, which shows how keys are stored. A reply is written with its RESP
type markers, and an error with its code alone. A step may end with ` | VIEW` to record only a part of its reply:

| View      | Facts                                                           |
|-----------|-----------------------------------------------------------------|
| `type`    | The type marker                                                 |
| `rounded` | The integer with 2 significant digits, for a time to live       |
| `items`   | Each element of an array or pair of a map, so more may be added |
| `fields`  | The keys of a map, or the field names in a text                 |
"""

import re
import shlex
import socket
import sys
from pathlib import Path
from typing import BinaryIO, NamedTuple, TextIO

from harness.compat.tools import nodes
from harness.compat.tools.nodes import Build

STEPS = Path(__file__).with_name("redis_steps.txt")
RECORDS = {"spread": "redis.txt", "single": "redis-single.txt"}
INDENT = "    "

Transcript = list[tuple[str, list[str]]]
"""Each step with its facts."""


class Reply(NamedTuple):
    marker: str
    text: str
    items: tuple["Reply", ...] = ()

    def __str__(self) -> str:
        if self.items:
            return f"{self.marker}[{', '.join(map(str, self.items))}]"
        return self.marker + self.text


def read_reply(stream: BinaryIO) -> Reply:
    line = stream.readline().decode().removesuffix("\r\n")
    if not line:
        raise ConnectionError("the Redis port closed the connection")
    marker, text = line[0], line[1:]
    if marker in "$=" and text != "-1":
        return Reply(marker, repr(stream.read(int(text) + 2)[:-2]).removeprefix("b"))
    if marker in "*~":
        return Reply(marker, text, tuple(read_reply(stream) for _ in range(int(text))))
    if marker == "%":
        pairs = (Reply("", "", (read_reply(stream), read_reply(stream))) for _ in range(int(text)))
        return Reply(marker, text, tuple(pairs))
    return Reply(marker, text.split()[0] if marker == "-" else text)


def facts_of(reply: Reply, view: str) -> list[str]:
    match view, reply.marker:
        case "type", _:
            return [reply.marker]
        case "rounded", ":":
            return [f":{int(reply.text):.2g}"]
        case "items", "*" | "~" | "%":
            return sorted(map(str, reply.items))
        case "fields", "%":
            return [str(pair.items[0]) for pair in reply.items]
        case "fields", "$" | "=":
            return re.findall(r"(?:\\n|[ '])([\w-]+)[:=]", reply.text)
    return [str(reply)]


class Client:
    """A connection to a Redis port."""

    def __init__(self, build: Build, address: str) -> None:
        host, port = address.split(":")
        self.socket = build.cleanup.enter_context(socket.create_connection((host, int(port)), nodes.TIMEOUT))
        self.replies = build.cleanup.enter_context(self.socket.makefile("rb"))
        # A shard reaches a feature level a moment after its node has reported it.
        nodes.wait_for("every shard to serve", lambda: self.call("EXISTS a b c d e f g h").marker == ":")

    def call(self, command: str) -> Reply:
        words = [word.encode() for word in shlex.split(command)]
        self.socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in words))
        return read_reply(self.replies)


class Connection(Client):
    """A connection to the Redis port of a new node."""

    def __init__(self, build: Build, layout: str) -> None:
        address = build.address()
        # Release 0.3.0 has only the layout `spread`, which must therefore remain the default.
        flags = "" if layout == "spread" else f"--resp-layout {layout}"
        (node,) = build.cluster(1, f"--resp {address} {flags}")
        nodes.wait_for("the layout", lambda: node.status()["resp_layout"]["serving"] == layout)
        super().__init__(build, address)
        self.build = build

    def step(self, step: str) -> list[str]:
        command, _, view = step.partition(" | ")
        if not command.startswith("tercet "):
            return facts_of(self.call(command), view)
        rows = self.build.rows(command.removeprefix("tercet "))
        return [f"{key!r} = {self.stored_value(key)!r}" for key in sorted(row["key"] for row in rows)]

    def stored_value(self, key: str) -> str:
        return str(self.build.tool(f"cache get {shlex.quote(key)}")["value"])


def parse(text: str) -> Transcript:
    transcript: Transcript = []
    for line in text.splitlines():
        if line.startswith(INDENT):
            transcript[-1][1].append(line.removeprefix(INDENT))
        elif line and not line.startswith("#"):
            transcript.append((line, []))
    return transcript


def differences(build: Build, layout: str, recorded: Transcript) -> list[str]:
    """Replays a record, and describes each fact that the build no longer yields."""
    connection, found = Connection(build, layout), []
    for step, facts in recorded:
        observed = connection.step(step)
        found += [f"{step}: expected {fact}, got {' '.join(observed)}" for fact in facts if fact not in observed]
    return found


def steps_of(layout: str) -> list[str]:
    steps = [step.removeprefix(f"{layout}: ") for step, _ in parse(STEPS.read_text())]
    return [step for step in steps if step.partition(": ")[0] not in RECORDS]


def record(build: Build, layout: str, out: TextIO) -> None:
    steps = steps_of(layout)
    connection = Connection(build, layout)
    commands = {it.text.strip("'").upper() for it in connection.call("COMMAND LIST").items}
    if unused := commands - {step.split()[0] for step in steps}:
        sys.exit(f"add steps for these commands to {STEPS}: {' '.join(sorted(unused))}")

    out.write("# Written by `make record-release`. harness/compat/tools/redis_port.py has the format. Do not edit.\n")
    for step in steps:
        print(step, *connection.step(step), sep=f"\n{INDENT}", file=out)


def main(programs: Path, directory: Path) -> None:
    for layout, name in RECORDS.items():
        with nodes.build(programs) as build, (directory / name).open("w") as out:
            record(build, layout, out)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
