"""Measures collections on Tercet and on one Valkey that syncs every write, in alternating rounds.

commands  `valkey-benchmark` on one collection of each type, beside SET and GET.
jobs      The jobs per second of RQ, BullMQ and Sidekiq, from a producer's first job until the last one has run.
memory    The growth of a new server's anonymous resident memory, for each element.

Clients connect to a node that does not lead their database, if there is one.
"""

import argparse
import contextlib
import csv
import dataclasses
import functools
import itertools
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import redis

from harness.compat.tools.nodes import TIMEOUT, build, wait_for
from harness.redis.applications import BULLMQ, RQ_WITHOUT_FORKS, SIDEKIQ, Application, Library
from harness.redis.cluster import Cluster, port_of

CLIENTS = 64
ELEMENTS = 100_000
VALUE = "x" * 128
# `valkey-benchmark` replaces this word with a random number of 12 digits.
RANDOM = "__rand_int__"
# The writes choose among so many names that each changes something, and so must be synced.
WRITTEN_NAMES = 2_000_000_000
WRITES = {
    "SET": f"SET new:{RANDOM} {VALUE}",
    "HSET": f"HSET new {RANDOM} {VALUE}",
    "SADD": f"SADD new {RANDOM}",
    "ZADD": f"ZADD new {RANDOM} {RANDOM}",
    "LPUSH": f"LPUSH new {VALUE}",
    "LPOP": "LPOP new",
}
READS = {
    "GET": f"GET {RANDOM}",
    "HGET": f"HGET hash {RANDOM}",
    "SISMEMBER": f"SISMEMBER set {RANDOM}",
    "ZSCORE": f"ZSCORE zset {RANDOM}",
    "LINDEX": "LINDEX list 0",
}
# The command that adds elements to each type, and the words of one element.
TYPES: dict[str, tuple[str, Callable[[str], list[str]]]] = {
    "hash": ("HSET", lambda name: [name, name]),
    "set": ("SADD", lambda name: [name]),
    "zset": ("ZADD", lambda name: [name[1:], name]),
    "list": ("RPUSH", lambda name: [name]),
    "stream": ("XADD", lambda name: ["*", "field", name]),
}

Command = list[str]


@dataclasses.dataclass(eq=False)
class Server:
    name: str
    port: int
    pid: int

    def send(self, commands: Iterable[Command], database: int = 0) -> None:
        """Pipelines commands, none of which may fail."""
        remaining = iter(commands)
        with redis.Redis("127.0.0.1", self.port, database, socket_timeout=TIMEOUT) as client:
            pipeline: Any = client.pipeline(transaction=False)
            while batch := list(itertools.islice(remaining, 200)):
                for command in batch:
                    pipeline.execute_command(*command)
                pipeline.execute()

    def anonymous_bytes(self) -> int:
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(status.partition("RssAnon:")[2].split()[0]) * 1024

    def used_memory(self) -> int:
        with redis.Redis("127.0.0.1", self.port) as client:
            info: Any = client.info("memory")
        return int(info["used_memory"])


@contextlib.contextmanager
def valkey() -> Iterator[Server]:
    with build() as built:
        port, log = port_of(built.address()), built.scratch / "valkey.log"
        flags = f"--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always --save ''"
        process = built.spawn(f"/usr/bin/env valkey-server {flags}", log)
        wait_for("Valkey", lambda: "Ready to accept" in log.read_text())
        yield Server("Valkey", port, process.pid)


@contextlib.contextmanager
def tercet(flags: argparse.Namespace, size: int) -> Iterator[Server]:
    with build(flags.programs) as built:
        cluster = Cluster(built, "--resp-layout single", False, "single", size, flags.node_flags)
        if size > 1:
            cluster.make_leader(cluster.nodes[-1])
        yield Server(f"Tercet x {size}", cluster.nodes[0].port, cluster.nodes[0].process.pid)
        cluster.check_alive()


def compare(
    flags: argparse.Namespace, name: str, servers: list[Server], rate: Callable[[Server], float]
) -> list[float]:
    """Prints the median rates, and returns each Tercet's median ratio to Valkey. Rounds alternate their order."""
    rounds = [{it: rate(it) for it in (servers[::-1] if n % 2 else servers)} for n in range(flags.rounds)]
    line, medians = f"{name:14}", []
    for server in servers:
        line += f"  {server.name} {statistics.median(it[server] for it in rounds):8.0f}/s"
        if server is not servers[0]:
            ratios = [it[server] / it[servers[0]] for it in rounds]
            medians.append(statistics.median(ratios))
            line += f" = {medians[-1]:.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    print(line, end="", flush=True)
    return medians


def elements(kind: str, key: str, names: list[str]) -> Iterator[Command]:
    command, words = TYPES[kind]
    step = 1 if kind == "stream" else 500
    for first in range(0, len(names), step):
        yield [command, key, *(word for name in names[first : first + step] for word in words(name))]


class Benchmark:
    """Runs one command. `valkey-benchmark` takes a count, so each sample's follows from the rate of the last."""

    def __init__(self, name: str, depth: int, seconds: float) -> None:
        self.name, self.depth, self.seconds = name, depth, seconds
        self.rates: dict[Server, float] = {}

    def __call__(self, server: Server) -> float:
        if server not in self.rates:
            self.rates[server] = self.run(server, 2000)
            self.rates[server] = self.run(server, self.rates[server] * self.seconds / 4)
        self.rates[server] = self.run(server, self.rates[server] * self.seconds)
        return self.rates[server]

    def run(self, server: Server, wanted: float) -> float:
        in_flight = CLIENTS * self.depth
        count = max(round(wanted / in_flight), 4) * in_flight
        if self.name == "LPOP":
            server.send(elements("list", "new", [VALUE] * (count + in_flight)), database=1)

        flags = f"--csv -h 127.0.0.1 -p {server.port} -c {CLIENTS} -P {self.depth} -n {count}"
        flags += f" --dbnum 1 -r {WRITTEN_NAMES}" if self.name in WRITES else f" -r {ELEMENTS}"
        line = f"valkey-benchmark {flags} {(WRITES | READS)[self.name]}"
        # It exits with 1 at the first error reply.
        done = subprocess.run(line.split(), capture_output=True, text=True, timeout=TIMEOUT)
        if done.returncode != 0:
            raise RuntimeError(f"{self.name} on {server.name}: {done.stdout}{done.stderr}")
        if self.name in WRITES:
            server.send([["FLUSHDB"]], database=1)
        (row,) = csv.DictReader(it for it in done.stdout.splitlines() if it.startswith('"'))
        # It prints "inf" for a run shorter than a millisecond.
        return min(float(row["rps"]), count * 1e3)


def measure_commands(flags: argparse.Namespace, servers: list[Server]) -> None:
    print(f"\nCommand-pipeline depth, {CLIENTS} clients. Last: the ratios, divided by SET's or GET's (goal 0.9)")
    names = [f"{n:012}" for n in range(ELEMENTS)]
    for server in servers:
        server.send(["MSET", *(it for name in names[n::200] for it in (name, VALUE))] for n in range(200))
        server.send(["HSET", "hash", *(it for name in names[n::200] for it in (name, VALUE))] for n in range(200))
        server.send(elements("list", "list", [VALUE] * ELEMENTS))
        server.send([*elements("set", "set", names), *elements("zset", "zset", names)])

    for depth, group in itertools.product(flags.depths, [WRITES, READS]):
        of_strings: list[float] = []
        for name in group:
            ratios = compare(flags, f"{name}-{depth}", servers, Benchmark(name, depth, flags.seconds))
            of_strings = of_strings or ratios
            print("".join(f"  {ours / base:.2f}" for ours, base in zip(ratios, of_strings, strict=True)))


def job_rate(applications: dict[Server, Application], count: int, server: Server) -> float:
    application = applications[server]
    first = len(application.acknowledged())
    application.start_producer(first, first + count)
    application.wait_until_done(first + 1)
    began, before = time.perf_counter(), len(application.done())
    application.wait_until_done(first + count)
    rate = (first + count - before) / (time.perf_counter() - began)
    application.producers[-1].wait(TIMEOUT)
    return rate


def measure_jobs(flags: argparse.Namespace, servers: list[Server]) -> None:
    print("\nJobs of one producer and one worker process (goals 0.9 with one node, and 0.7 with three)")
    # The shares give the libraries samples of about the same duration.
    shares: dict[Library, float] = {SIDEKIQ: 2, BULLMQ: 1, RQ_WITHOUT_FORKS: 0.25}
    for library, share in shares.items():
        with contextlib.ExitStack() as stack:
            applications = {
                it: stack.enter_context(Application(library, f"redis://127.0.0.1:{it.port}/0")) for it in servers
            }
            for server, application in applications.items():
                server.send([["FLUSHALL"]])
                application.start_worker()
                job_rate(applications, 50, server)
            compare(flags, library.name, servers, functools.partial(job_rate, applications, int(flags.jobs * share)))
            print()


def memory_of(server: Server, kind: str, size: int, count: int) -> list[float]:
    """The resident and the reported bytes of an element, in collections of this size."""
    # Overwrites fill the buffers of the log, which would otherwise count as the elements' memory.
    server.send(["SET", "warm", VALUE * 100] for _ in range(count // 100))
    names, before = [f"e{n:011}" for n in range(count)], [server.anonymous_bytes(), server.used_memory()]
    server.send(it for n in range(0, count, size) for it in elements(kind, f"key{n}", names[n : n + size]))
    after = [server.anonymous_bytes(), server.used_memory()]
    return [(new - old) / count for new, old in zip(after, before, strict=True)]


def measure_memory(flags: argparse.Namespace) -> None:
    print("\nBytes for each element of 12 bytes: resident, and by used_memory (goal: at most 1.5 x)")
    for kind, size in itertools.product(TYPES, [20, flags.elements]):
        figures = []
        for started in (valkey(), tercet(flags, 1)):
            with started as server:
                figures.append(memory_of(server, kind, size, flags.elements))
        columns = [f"Valkey {a:6.1f}  Tercet {b:6.1f} = {b / max(a, 0.1):.2f}" for a, b in zip(*figures, strict=True)]
        print(f"{kind:6} of {size:<8}  " + "     ".join(columns), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parts = ["commands", "jobs", "memory"]
    parser.add_argument("programs", type=Path, help="the directory of tercetd and tercet")
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts)
    parser.add_argument("--nodes", nargs="+", type=int, choices=[1, 3], default=[1, 3])
    parser.add_argument("--node-flags", default="--cores 1 --pin none", help="flags for each tercetd")
    parser.add_argument("--data-dir", help="where the servers keep their data")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1, help="the duration of a command's sample")
    parser.add_argument("--depths", nargs="+", type=int, default=[1, 16], help="the pipeline depths of commands")
    parser.add_argument("--jobs", type=int, default=2000, help="the jobs of a sample of BullMQ; the others follow")
    parser.add_argument("--elements", type=int, default=1_000_000, help="the elements of a sample of memory")
    flags = parser.parse_args()
    tempfile.tempdir = flags.data_dir

    for part, measure in [("commands", measure_commands), ("jobs", measure_jobs)]:
        if part in flags.parts:
            with contextlib.ExitStack() as stack:
                started = [valkey(), *(tercet(flags, size) for size in flags.nodes)]
                measure(flags, [stack.enter_context(it) for it in started])
    if "memory" in flags.parts:
        measure_memory(flags)


if __name__ == "__main__":
    main()
