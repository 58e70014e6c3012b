"""Sends generated commands on collections and channels to Valkey and to Tercet, and compares the replies.

Each seed runs in RESP2 or RESP3, and sends its commands directly, in transactions, or through a script.
"""

import argparse
import contextlib
import itertools
import random
import re
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from harness.redis.cluster import running, running_valkey
from harness.redis.forms import INT_MAX, Command, Generator

TIMEOUT = 30
BATCHES = 25
FORMS_IN_A_BATCH_MAX = 8
MODES = list(itertools.product(["direct", "multi", "script"], [2, 3]))

SCRIPT = """
redis.setresp(tonumber(ARGV[1]))
local replies, at = {}, 2
while ARGV[at] do
    local last = at + ARGV[at]
    table.insert(replies, {redis.pcall(unpack(ARGV, at + 1, last))})
    at = last + 1
end
return replies
"""
READ_ALL = {"string": "GET", "hash": "HGETALL", "set": "SMEMBERS", "zset": "ZRANGE 0 -1 WITHSCORES"}
READ_ALL |= {"list": "LRANGE 0 -1", "stream": "XRANGE - +"}
UNORDERED = {"HKEYS", "HVALS", "SMEMBERS", "SUNION", "SINTER", "SDIFF", "KEYS", "PUBSUB"}
RANDOM = {"HRANDFIELD", "SRANDMEMBER", "ZRANDMEMBER", "SPOP"}
LATE_CHECKS = {"LINDEX", "XDEL", "HSCAN", "SSCAN", "ZSCAN"}
"""Valkey does not check the arguments of these commands if their key is absent."""
AGGREGATES = "*~%>"

CHANNELS = ["news", "news.art", "sport", "", "\0\xff"]
PATTERNS = ["news*", "*t", "[a-n]ews", "?", "news"]


class Reply(NamedTuple):
    kind: str
    """The first character of its encoding. A null of RESP2 has its whole line here."""
    text: str = ""
    items: tuple["Reply", ...] = ()

    def __str__(self) -> str:
        if self.kind in AGGREGATES:
            return f"{self.kind}[{', '.join(map(str, self.items))}]"
        return self.kind + ascii(self.text)[1:-1]

    def sorted(self, group: int = 1) -> "Reply":
        groups = sorted(self.items[at : at + group] for at in range(0, len(self.items), group))
        return self._replace(items=tuple(itertools.chain.from_iterable(groups)))

    def shape(self) -> "Reply":
        return self if self.kind == "-" else Reply(self.kind, "", tuple(it.shape() for it in self.items))


class Connection:
    """A client that keeps the exact type of each reply."""

    def __init__(self, port: int, protocol: int) -> None:
        self.protocol = protocol
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT)
        self.input = self.socket.makefile("rb")
        self.call([["HELLO", str(protocol)]])

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def send(self, commands: list[list[str]]) -> None:
        encoded = (f"*{len(words)}\r\n" + "".join(f"${len(it)}\r\n{it}\r\n" for it in words) for words in commands)
        self.socket.sendall("".join(encoded).encode("latin-1"))

    def read(self) -> Reply:
        line = self.input.readline().decode("latin-1").removesuffix("\r\n")
        if not line:
            raise ConnectionResetError("the server closed the connection")

        kind, rest = line[0], line[1:]
        if line in ("$-1", "*-1"):
            return Reply(line)
        if kind in "$=":
            return Reply(kind, self.input.read(int(rest) + 2)[:-2].decode("latin-1"))
        if kind in AGGREGATES:
            return Reply(kind, "", tuple(self.read() for _ in range(int(rest) * (2 if kind == "%" else 1))))
        return Reply(kind, rest)

    def read_until(self, marker: str) -> list[Reply]:
        replies = [self.read()]
        while marker not in str(replies[-1]):
            replies.append(self.read())
        return replies

    def call(self, commands: list[list[str]]) -> list[Reply]:
        self.send(commands)
        return [self.read() for _ in commands]

    def run(self, route: str, commands: list[list[str]]) -> list[Reply]:
        """Returns a reply for each command. If all fail together, each gets that error."""
        if route == "direct":
            return self.call(commands)

        if route == "multi":
            _, *queued, whole = self.call([["MULTI"], *commands, ["EXEC"]])
            return list(whole.items) or [it if it.kind == "-" else whole for it in queued]

        arguments = [word for words in commands for word in (str(len(words)), *words)]
        (whole,) = self.call([["EVAL", SCRIPT, "0", str(self.protocol), *arguments]])
        return [it.items[0] if it.items else Reply("_") for it in whole.items] or [whole] * len(commands)


def has_same_scores(expected: Reply, found: Reply) -> bool:
    """Like equality, except that Valkey keeps the sign of a zero, and can write more digits than a number needs."""
    if expected.items:
        is_alike = (expected.kind, len(expected.items)) == (found.kind, len(found.items))
        return is_alike and all(map(has_same_scores, expected.items, found.items))

    if expected.kind == found.kind and re.fullmatch(r"-0|-?[\d.]{16,}(e.*)?", expected.text):
        with contextlib.suppress(ValueError):
            return float(expected.text) == float(found.text)
    return expected == found


def normalized(words: list[str], reply: Reply) -> Reply:
    """Removes what may differ between two correct servers."""
    name = words[0]
    if reply.kind == "-":
        # Valkey has removed the word "Redis" from the errors of scripts.
        return reply._replace(text=reply.text.replace("Redis ", ""))
    if name in RANDOM or (name == "XADD" and "*" in words):
        return reply.shape()

    if name.endswith("SCAN"):
        cursor, page = reply.items
        if name == "ZSCAN":
            # The digits of these scores depend on Valkey's encoding.
            items = (it._replace(text=str(float(it.text) or 0)) if at % 2 else it for at, it in enumerate(page.items))
            page = page._replace(items=tuple(items))
        return reply._replace(items=(cursor, page.sorted(1 if name == "SSCAN" or "NOVALUES" in words else 2)))
    if name == "HGETALL" or reply.kind == "%":
        return reply.sorted(2)
    return reply.sorted() if name in UNORDERED else reply


def is_intended(command: Command, expected: Reply, found: Reply) -> bool:
    """True for a difference that the guide states."""
    if command.words[0].startswith(("Z", "BZ")) and has_same_scores(expected, found):
        return True
    if (expected, found) == (Reply(":", str(-INT_MAX - 1)), Reply(":", str(INT_MAX))):
        # Lua rounds the largest integer up, and Valkey's conversion of that number overflows.
        return True
    if not (command.is_garbled and found.kind == "-" and found.text.startswith("ERR")):
        return False

    if expected.kind == "-":
        # Tercet checks all arguments before any key.
        return expected.text.startswith("WRONGTYPE") or expected.text == "ERR no such key"
    return command.words[0] in LATE_CHECKS and str(expected) in ("_", "$-1", ":0", "*[$0, *[]]")


def differences(commands: list[Command], replies: list[list[Reply]]) -> Iterator[str]:
    for command, *both in zip(commands, *replies, strict=True):
        expected, found = (normalized(command.words, it) for it in both)
        if expected != found and not is_intended(command, expected, found):
            yield f"{str(command)[:200]}\n    Valkey: {str(expected)[:200]}\n    Tercet: {str(found)[:200]}"


def batches(seed: int, route: str, valkey: Connection) -> Iterator[tuple[str, list[Command]]]:
    """Yields batches with their routes. The last ones read all keys that Valkey then has."""
    generator = Generator(seed)
    yield "direct", [Command(["FLUSHDB"]), *generator.fill()]
    for _ in range(BATCHES):
        count = generator.random.randint(1, FORMS_IN_A_BATCH_MAX)
        yield route, [command for _ in range(count) for command in generator.commands()]

    reads = [Command(["KEYS", "*"])]
    for key in valkey.call([["KEYS", "*"]])[0].items:
        name, *arguments = READ_ALL[valkey.call([["TYPE", key.text]])[0].text].split()
        reads += [Command([name, key.text, *arguments]), Command(["PERSIST", key.text])]
    yield "direct", reads


def compare_collections(seed: int, route: str, clients: list[Connection]) -> list[str]:
    """Returns the differences in the first batch that has some, after which the data may differ too."""
    for way, commands in batches(seed, route, clients[0]):
        replies = [client.run(way, [it.words for it in commands]) for client in clients]
        if found := list(differences(commands, replies)):
            return found
    return []


def compare_channels(seed: int, route: str, publishers: list[Connection], subscribers: list[Connection]) -> list[str]:
    rng = random.Random(seed)
    for subscriber in subscribers:
        subscriber.call([["SUBSCRIBE", "marker"]])

    for _ in range(BATCHES // 5):
        name = rng.choice(["SUBSCRIBE", "PSUBSCRIBE"] * 3 + ["UNSUBSCRIBE", "PUNSUBSCRIBE", "GET"])
        names = rng.choices(PATTERNS if name.startswith("P") else CHANNELS, k=rng.randint(name == "UNSUBSCRIBE", 3))
        # Without names, the confirmations have no defined order.
        change = [name, *(names or (PATTERNS[:1] if name == "PUNSUBSCRIBE" else []))]
        messages = [["PUBLISH", rng.choice(CHANNELS), f"message {n}"] for n in range(rng.randint(1, 4))]
        queries = [["PUBSUB", "NUMPAT"], ["PUBSUB", "NUMSUB", *CHANNELS], ["PUBSUB", "CHANNELS", rng.choice(PATTERNS)]]

        replies = []
        for publisher, subscriber in zip(publishers, subscribers, strict=True):
            subscriber.send([change, ["PING", "changed"]])
            confirmations = Reply("*", "", tuple(subscriber.read_until("changed")))
            *counts, _ = publisher.run(route, [*messages, ["PUBLISH", "marker", "published"]])

            # The subscriptions that match one message get it in any order.
            received = itertools.groupby(subscriber.read_until("published"), lambda it: it.items[-1])
            delivered = Reply("*", "", tuple(it for _, copies in received for it in sorted(copies)))
            counts = [it.shape() if route == "script" else it for it in counts]
            replies.append([confirmations, *counts, delivered, *publisher.call(queries)])

        commands = [Command(it) for it in (change, *messages, ["(delivered)"], *queries)]
        if found := list(differences(commands, replies)):
            return found
    return []


def compare(seed: int, route: str, protocol: int, ports: list[int]) -> list[str]:
    with contextlib.ExitStack() as stack:
        clients, subscribers = (
            [stack.enter_context(contextlib.closing(Connection(port, protocol))) for port in ports] for _ in range(2)
        )
        found = compare_collections(seed, route, clients) + compare_channels(seed, route, clients, subscribers)

        # A server may notice a closed connection only after the next seed has begun.
        for subscriber in subscribers:
            subscriber.call([["RESET"]])
        return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with tercetd")
    parser.add_argument("valkey", type=Path, help="valkey-server")
    parser.add_argument("--from", type=int, default=0, dest="first", help="the first seed")
    parser.add_argument("--count", type=int, default=300, help="the number of seeds")
    arguments = parser.parse_args()

    failed = 0
    # Valkey ends a blocked command only at a tick of its timer.
    with (
        running_valkey(arguments.valkey, "--hz 500") as valkey,
        running(3, programs=arguments.programs, layout="single") as cluster,
    ):
        for seed in range(arguments.first, arguments.first + arguments.count):
            route, protocol = MODES[seed % len(MODES)]
            node = cluster.nodes[seed // len(MODES) % len(cluster.nodes)]
            try:
                found = compare(seed, route, protocol, [valkey, node.port])
            except OSError as error:
                found = [f"no reply: {error}"]

            for difference in found:
                print(f"seed {seed}, {route}, RESP{protocol}: {difference}", flush=True)
            failed += bool(found)
            cluster.check_alive()

    print(f"{arguments.count - failed} of {arguments.count} seeds get Valkey's replies")
    sys.exit(failed > 0)


if __name__ == "__main__":
    main()
