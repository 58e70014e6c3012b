#!/usr/bin/env python3
"""Compares Tercet's Redis port with one Valkey that syncs every write, using valkey-benchmark or redis-benchmark.

All servers run throughout, on loopback, with their data in one directory. They take turns within each row, and a ratio
is the median of the rounds' ratios. With three nodes, all clients connect to the first node. An error reply fails the
run. A missed goal is reported, and does not.
"""

import argparse
import contextlib
import csv
import ctypes
import dataclasses
import http.client
import json
import math
import os
import re
import resource
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from statistics import median

CLIENTS = 64
KEYS = 100_000
LOAD_BATCH = 1_000
# Each row's command and pipeline depth.
ROWS = {f"{command}-{depth}": (command, depth) for command in ("set", "get") for depth in (1, 16)}
# The least ratio to Valkey's rate, by the number of Tercet nodes.
GOALS = {1: 1.0, 3: 0.7}
# The limit for a start, a reply or a sample beyond its expected length, in seconds.
TIMEOUT = 60
WARM_UP_SECONDS = 0.25
# Before a sample, the servers must use less than QUIET_CPU seconds of CPU in QUIET_INTERVAL, unless QUIET_WAIT passes.
QUIET_CPU, QUIET_INTERVAL, QUIET_WAIT = 0.025, 0.08, 2.0
PR_SET_PDEATHSIG = 1


class Failure(Exception):
    """The comparison cannot continue."""


@dataclasses.dataclass
class Sample:
    per_second: float
    p50_ms: float
    p99_ms: float
    server_cpu_us: float
    benchmark_cpu_us: float


def die_with_parent() -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def find(*names: str) -> str:
    for name in names:
        if path := shutil.which(name):
            return os.path.abspath(path)
    raise Failure(f"{' or '.join(names)} is not in PATH. Install Valkey or Redis from Debian or conda-forge.")


def version(program: str) -> str:
    printed = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout
    number = re.search(r"\d+\.\d+\.\d+", printed)
    return f"{Path(program).name} {number[0] if number else 'of an unknown version'}"


class System:
    """Valkey, or a Tercet cluster."""

    def __init__(self, name: str, goal: float | None, directory: Path, stack: contextlib.ExitStack) -> None:
        self.name, self.goal, self.directory, self.stack = name, goal, directory, stack
        self.servers: list[tuple[subprocess.Popen[bytes], Path]] = []
        self.port = self.reserve_port()
        directory.mkdir()

    def reserve_port(self) -> int:
        """Binds a port without listening, which keeps it free for a server that also sets SO_REUSEADDR."""
        reserved = self.stack.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return int(reserved.getsockname()[1])

    def spawn(self, command: list[str]) -> None:
        log = self.directory / f"{len(self.servers) + 1}.log"
        # The environment is empty, because tercetd also takes settings from it.
        with log.open("wb") as output:
            process = subprocess.Popen(
                command, cwd=self.directory, env={}, stdout=output, stderr=output, preexec_fn=die_with_parent
            )
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        self.servers.append((process, log))

    def check_running(self) -> None:
        for process, log in self.servers:
            if process.poll() is not None:
                raise Failure(f"{self.name}: a server ended with {process.returncode}:\n{log.read_text()[-2000:]}")

    def wait_until(self, is_ready: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT
        while time.monotonic() < deadline:
            self.check_running()
            with contextlib.suppress(OSError):
                if is_ready():
                    return
            time.sleep(0.05)
        raise Failure(f"{self.name} is not ready after {TIMEOUT} s:\n{self.servers[0][1].read_text()[-2000:]}")

    def call(self, commands: Sequence[Sequence[str]]) -> list[str]:
        """Pipelines commands whose replies have one line each, and returns those lines."""
        frames = (f"*{len(words)}\r\n" + "".join(f"${len(it)}\r\n{it}\r\n" for it in words) for words in commands)
        with socket.create_connection(("127.0.0.1", self.port), TIMEOUT) as stream, stream.makefile() as replies:
            stream.sendall("".join(frames).encode())
            return [replies.readline().strip() for _ in commands]

    def load_keys(self, value_bytes: int) -> None:
        for first in range(0, KEYS, LOAD_BATCH):
            commands = [["SET", f"key:{key:012}", "x" * value_bytes] for key in range(first, first + LOAD_BATCH)]
            if errors := set(self.call(commands)) - {"+OK"}:
                raise Failure(f"{self.name} answered SET with {errors.pop()!r}")

    def check_keys(self) -> None:
        """Fails if keys were evicted, or if the benchmark uses other keys than the loaded ones. GETs would miss."""
        [size] = self.call([["DBSIZE"]])
        if size != f":{KEYS}":
            raise Failure(f"{self.name} answered DBSIZE with {size!r}, and should have {KEYS} keys")

    def cpu_seconds(self) -> float:
        """The user and system time of the servers and of their finished children, which rewrite Valkey's log."""
        stats = (Path(f"/proc/{process.pid}/stat").read_text() for process, _ in self.servers)
        ticks = sum(int(field) for stat in stats for field in stat.rpartition(")")[2].split()[11:15])
        return ticks / os.sysconf("SC_CLK_TCK")


def start_valkey(valkey: System, program: str) -> None:
    durable = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
    valkey.spawn([program, "--bind", "127.0.0.1", "--port", str(valkey.port), *durable])
    valkey.wait_until(lambda: valkey.call([["PING"]]) == ["+PONG"])


def start_tercet(tercet: System, nodes: int, command: list[str]) -> None:
    listen, web = ([f"127.0.0.1:{tercet.reserve_port()}" for _ in range(nodes)] for _ in range(2))
    peers = ",".join(f"{node}={address}" for node, address in enumerate(listen, 1))
    for at in range(nodes):
        resp = f"127.0.0.1:{tercet.reserve_port() if at else tercet.port}"
        identity = ["--node", str(at + 1), "--peers", peers, "--data-dir", f"node-{at + 1}"]
        tercet.spawn([*command, *identity, "--listen", listen[at], "--http", web[at], "--resp", resp])
    tercet.wait_until(lambda: all(map(is_serving, web)))


def is_serving(address: str) -> bool:
    """Whether a node is ready, and has reached its highest feature level."""

    def get(path: str) -> tuple[int, bytes]:
        with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read()

    if get("/readyz")[0] != 200:
        return False
    status = json.loads(get("/status")[1])
    return bool(status["level"] == status["level_max"])


@contextlib.contextmanager
def running(options: argparse.Namespace, valkey_server: str, tercetd: str) -> Iterator[list[System]]:
    """Starts Valkey, which comes first, and the Tercet clusters. Each has all keys."""
    options.data_dir.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="pair-redis-", dir=options.data_dir)))
        name = Path(valkey_server).name.removesuffix("-server").title()
        systems = [System(name, None, root / "valkey", stack)]
        start_valkey(systems[0], valkey_server)
        command = [tercetd, "--cores", str(options.cores), "--pin", "none", *options.node_flag]
        for nodes in map(int, options.nodes):
            name = f"Tercet, {nodes} node{'s' if nodes > 1 else ''}"
            systems.append(System(name, GOALS[nodes], root / f"tercet-{nodes}", stack))
            start_tercet(systems[-1], nodes, command)
        for system in systems:
            system.load_keys(options.value_bytes)
        yield systems


def wait_until_quiet(systems: list[System]) -> None:
    deadline = time.monotonic() + QUIET_WAIT
    while time.monotonic() < deadline:
        before = sum(system.cpu_seconds() for system in systems)
        time.sleep(QUIET_INTERVAL)
        if sum(system.cpu_seconds() for system in systems) - before < QUIET_CPU:
            return


def children_cpu_seconds() -> float:
    """The CPU time of finished children. The servers are still running, so these are the benchmarks."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class Case:
    """One row on one system. redis-benchmark cannot run for a given time, so the last rate sizes the next sample."""

    def __init__(self, system: System, row: str, benchmark: list[str]) -> None:
        self.system, self.row = system, row
        command, depth = ROWS[row]
        self.command = [*benchmark, "-h", "127.0.0.1", "-p", str(system.port), "-t", command, "-P", str(depth)]
        self.in_flight = CLIENTS * depth
        self.rate = 0.0
        self.samples: list[Sample] = []

    def warm_up(self) -> None:
        for _ in range(3):
            self.run(WARM_UP_SECONDS)

    def run(self, seconds: float) -> Sample:
        requests = max(4, round(self.rate * seconds / self.in_flight)) * self.in_flight
        server_cpu, benchmark_cpu = self.system.cpu_seconds(), children_cpu_seconds()
        done = subprocess.run(
            [*self.command, "-n", str(requests)],
            capture_output=True,
            text=True,
            timeout=TIMEOUT + seconds,
            preexec_fn=die_with_parent,
        )
        benchmark_cpu = children_cpu_seconds() - benchmark_cpu
        self.system.check_running()
        server_cpu = self.system.cpu_seconds() - server_cpu
        # The benchmark exits with 1 at the first error reply.
        figures = next(csv.DictReader(done.stdout.splitlines()), {})
        if done.returncode != 0 or "rps" not in figures:
            raise Failure(f"{self.system.name}, {self.row}: the benchmark failed:\n{done.stdout}{done.stderr}")
        # The benchmark measures in milliseconds, and prints "inf" for a shorter run.
        self.rate = min(float(figures["rps"]), requests * 1e3)
        p50, p99 = float(figures["p50_latency_ms"]), float(figures["p99_latency_ms"])
        return Sample(self.rate, p50, p99, server_cpu * 1e6 / requests, benchmark_cpu * 1e6 / requests)


def measure(options: argparse.Namespace, systems: list[System], benchmark: str) -> list[list[Case]]:
    """Returns the cases of each row, in the order of the systems."""
    command = [benchmark, "--csv", "-c", str(CLIENTS), "-r", str(KEYS), "-d", str(options.value_bytes)]
    rows = [[Case(system, row, command) for system in systems] for row in options.rows]
    print("warming up", file=sys.stderr)
    for cases in rows:
        for case in cases:
            case.warm_up()
    for turn in range(options.rounds):
        print(f"round {turn + 1} of {options.rounds}", file=sys.stderr)
        first = turn % len(systems)
        for cases in rows:
            for case in cases[first:] + cases[:first]:
                wait_until_quiet(systems)
                case.samples.append(case.run(options.seconds))
    for system in systems:
        system.check_keys()
    return rows


def floor(ratio: float) -> str:
    return f"{math.floor(ratio * 100) / 100:.2f}"


def cells(case: Case, valkey: Case) -> list[str]:
    comparison, goal = ["", "", ""], case.system.goal
    if goal is not None:
        ratios = [own.per_second / other.per_second for own, other in zip(case.samples, valkey.samples, strict=True)]
        verdict = "met" if median(ratios) >= goal else "MISSED"
        comparison = [floor(median(ratios)), f"{floor(min(ratios))} to {floor(max(ratios))}", f"{goal} {verdict}"]
    rate, *others = map(median, zip(*map(dataclasses.astuple, case.samples), strict=True))
    return [case.row, case.system.name, f"{int(rate):,}", *comparison, *(f"{figure:.2f}" for figure in others)]


def print_table(rows: list[list[Case]]) -> None:
    header = ["row", "system", "per second", "ratio", "range", "goal", "p50 ms", "p99 ms", "server CPU", "client CPU"]
    table = [header, *(cells(case, cases[0]) for cases in rows for case in cases)]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    for line in table:
        print("  ".join(f"{cell:{'<' if at < 2 else '>'}{widths[at]}}" for at, cell in enumerate(line)))
    print("\nA row is a command and its pipeline depth. Figures are medians of the rounds; ratios are rounded down.")
    print("CPU is in microseconds per operation, for all servers of a system and for the benchmark.")


def some_of(choices: Iterable[str]) -> Callable[[str], list[str]]:
    allowed = list(choices)

    def parse(text: str) -> list[str]:
        if not set(text.split(",")) <= set(allowed):
            raise argparse.ArgumentTypeError(f"expected some of {','.join(allowed)}")
        return [choice for choice in allowed if choice in text.split(",")]

    return parse


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--programs", type=Path, default="target/release", metavar="DIR", help="the directory with tercetd")
    add("--data-dir", type=Path, default="target", metavar="DIR", help="the place for temporary data, on a disk")
    add("--rows", type=some_of(ROWS), default=",".join(ROWS), help="the commands and pipeline depths")
    add("--nodes", type=some_of(map(str, GOALS)), default="1,3", help="the sizes of the Tercet clusters")
    add("--rounds", type=int, default=5, help="the number of samples of each row on each system")
    add("--seconds", type=float, default=2.0, help="the approximate length of a sample")
    add("--value-bytes", type=int, default=128, metavar="N", help="the size of a value")
    add("--cores", type=int, default=1, help="the data threads of each Tercet node")
    add("--node-flag", action="append", default=[], metavar="FLAG", help="as in --node-flag=--shards=1; repeatable")
    options = parser.parse_args()
    for name in ("rounds", "seconds", "value_bytes", "cores"):
        if not 0 < getattr(options, name) < math.inf:
            parser.error(f"--{name.replace('_', '-')} must be positive")
    return options


def compare(options: argparse.Namespace) -> None:
    server, benchmark = find("valkey-server", "redis-server"), find("valkey-benchmark", "redis-benchmark")
    tercetd = os.path.abspath(options.programs / "tercetd")
    if not os.path.isfile(tercetd):
        raise Failure(f"cannot find {tercetd}. Run `make release`, or pass --programs.")
    with running(options, server, tercetd) as systems:
        rows = measure(options, systems, benchmark)
    flags = " ".join([f"--cores {options.cores}", *options.node_flag])
    print(f"{version(tercetd)} ({flags}), {version(server)} (appendfsync always), {version(benchmark)}.")
    print(
        f"{CLIENTS} clients, {KEYS:,} random keys, {options.value_bytes}-byte values, {options.rounds} rounds of about "
        f"{options.seconds:g} s. Servers and benchmark share {len(os.sched_getaffinity(0))} CPUs.\n"
    )
    print_table(rows)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        compare(parse_options())
    except (Failure, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"pair-redis: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
