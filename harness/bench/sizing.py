#!/usr/bin/env python3
"""Calibrates the cost model of docs/operate/cluster.md on three local nodes, and checks it against other loads.

tercet-bench saturates the nodes with each load, and the costs come from their metrics. The loads take turns, and a
figure is the median of its rounds. A prediction that is wrong by more than 25 % fails the run.
"""

import argparse
import contextlib
import dataclasses
import math
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from statistics import median

import local_nodes
from local_nodes import TIMEOUT, Failure, die_with_parent

NODES = 3
CONNECTIONS = 64
KEYS = 10_000
# The time that tercet-bench gets to reach its rate after it has written every key once, in seconds.
RAMP_SECONDS = 0.4
# The counters of all nodes, by the start of their lines in /metrics.
COUNTERS = {
    "puts": 'tercet_request_duration_seconds_count{family="cache",kind="CachePut"',
    "gets": 'tercet_request_duration_seconds_count{family="cache",kind="CacheGet"',
    "cpu": "tercet_process_cpu_seconds_total",
    "syncs": "tercet_journal_sync_seconds_count",
    "wal": "tercet_journal_write_bytes_sum",
    "sent": "tercet_core_sent_bytes_total",
}

# The predicted counters, with their titles and the factors to those units.
FIGURES = {"cpu": ("CPU, µs", 1e6), "syncs": ("WAL syncs", 1), "wal": ("WAL bytes", 1), "sent": ("bytes sent", 1)}
# Gets alone cause none of these.
WAL_FIGURES = ["syncs", "wal"]
GET_UNITS = ["get", "get / depth", "KiB got"]
UNITS = ["put", "put / depth", "KiB put", *GET_UNITS, "in a mix", "mix / depth"]
ERROR_MAX = 0.25
FIT_PASSES = 5_000

Rates = dict[str, float]
# The price of each of UNITS, for each of FIGURES.
Model = dict[str, list[float]]


@dataclasses.dataclass(frozen=True)
class Load:
    scenario: str
    depth: int
    value_bytes: int

    def __str__(self) -> str:
        return f"{self.scenario}, {CONNECTIONS} x {self.depth}, {self.value_bytes:,} B"

    def units(self, rates: Rates) -> list[float]:
        """The number of each of UNITS per second. Only the rates of puts and gets are taken from `rates`."""
        shares = [1, 1 / self.depth, self.value_bytes / 1024]
        # Puts and gets that share connections make each other's batches smaller.
        mixed = (rates["puts"] + rates["gets"]) * (self.scenario == "cache-mixed")
        return [*(rates[kind] * share for kind in ("puts", "gets") for share in shares), mixed, mixed / self.depth]


CALIBRATION = [
    Load(scenario, depth, value_bytes)
    for scenario in ("cache-put", "cache-get")
    for depth, value_bytes in [(1, 128), (16, 128), (8, 1_024)]
] + [Load("cache-mixed", 2, 128), Load("cache-mixed", 16, 128)]
# The model has seen none of these depths and sizes.
CHECKS = [
    Load("cache-put", 4, 512),
    Load("cache-get", 2, 512),
    Load("cache-mixed", 12, 256),
    Load("cache-mixed", 3, 768),
]


@contextlib.contextmanager
def running(command: list[str]) -> Iterator[subprocess.Popen[str]]:
    """Runs tercet-bench until the block ends. On SIGTERM it deletes its keys."""
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, preexec_fn=die_with_parent
    ) as process:
        try:
            yield process
        finally:
            process.terminate()
            process.communicate(timeout=TIMEOUT)


@dataclasses.dataclass
class Cluster:
    bench: str
    servers: list[str]
    web: list[str]

    def counters(self) -> tuple[float, Rates]:
        """Returns the time, and the sum of each counter over the nodes."""
        lines, began = [], time.monotonic()
        for address in self.web:
            lines += local_nodes.get(address, "/metrics")[1].splitlines()
        sums = {
            name: sum(float(line.split()[-1]) for line in lines if line.startswith(start))
            for name, start in COUNTERS.items()
        }
        return (began + time.monotonic()) / 2, sums

    def rates(self, seconds: float) -> Rates:
        began, before = self.counters()
        time.sleep(seconds)
        ended, after = self.counters()
        return {name: (after[name] - before[name]) / (ended - began) for name in COUNTERS}

    def measure(self, load: Load, seconds: float) -> Rates:
        shape = f"--scenario {load.scenario} --depth {load.depth} --payload {load.value_bytes} --keys {KEYS}"
        length = f"--connections {CONNECTIONS} --warmup 0 --seconds {seconds + TIMEOUT}"
        command = [self.bench, "run", "--servers", ",".join(self.servers), *shape.split(), *length.split()]
        filled = self.counters()[1]["puts"] + KEYS
        with running(command) as process:
            while process.poll() is None and self.counters()[1]["puts"] < filled:
                time.sleep(0.2)
            time.sleep(RAMP_SECONDS)
            rates = self.rates(seconds)
            if process.poll() is not None:
                raise Failure(f"tercet-bench ended during {load}:\n{process.stdout and process.stdout.read()}")
        return rates


@contextlib.contextmanager
def cluster(options: argparse.Namespace) -> Iterator[Cluster]:
    programs = options.programs.resolve()
    options.data_dir.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="sizing-", dir=options.data_dir)))
        servers, web = local_nodes.start(programs / "tercetd", NODES, root, stack)
        yield Cluster(str(programs / "tercet-bench"), servers, web)


def dot(left: Iterable[float], right: Iterable[float]) -> float:
    return sum(a * b for a, b in zip(left, right, strict=True))


def fit(rows: list[list[float]], totals: list[float]) -> list[float]:
    """Returns the prices, none negative, with which the rows come closest to their totals in relative terms."""
    rows = [[unit / total for unit in row] for row, total in zip(rows, totals, strict=True) if total > 0]
    columns, prices = list(zip(*rows, strict=True)), [0.0] * len(rows[0])
    for _ in range(FIT_PASSES):
        for at, column in enumerate(columns):
            if any(column):
                errors = (1 - dot(row, prices) for row in rows)
                prices[at] = max(0.0, prices[at] + dot(column, errors) / dot(column, column))
    return prices


def calibrate(measured: dict[Load, Rates]) -> Model:
    model = {}
    for name in FIGURES:
        free = GET_UNITS if name in WAL_FIGURES else []
        rows = [load.units(rates) for load, rates in measured.items()]
        rows = [[count * (unit not in free) for unit, count in zip(UNITS, row, strict=True)] for row in rows]
        model[name] = fit(rows, [rates[name] for rates in measured.values()])
    return model


def print_model(model: Model) -> None:
    print(f"{'':12}" + "".join(f"{unit:>13}" for unit in UNITS))
    for name, (title, scale) in FIGURES.items():
        print(f"{title:12}" + "".join(f"{price * scale:13,.3f}" for price in model[name]))


def check(model: Model, load: Load, rates: Rates) -> int:
    """Prints the predicted and the measured cost of an operation. Returns the number of misses."""
    predicted = {name: dot(prices, load.units(rates)) for name, prices in model.items()}
    operations, misses = rates["puts"] + rates["gets"], 0
    print(f"\n{load}, per operation:")
    for name, (title, scale) in FIGURES.items():
        if name in WAL_FIGURES and not rates["puts"]:
            continue
        error = predicted[name] / rates[name] - 1
        is_missed = abs(error) > ERROR_MAX
        misses += is_missed
        said, seen = (it[name] * scale / operations for it in (predicted, rates))
        print(f"  {title:12} predicted {said:9,.3f}  measured {seen:9,.3f}  {error:+6.1%}{'  MISSED' * is_missed}")
    return misses


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--programs", type=Path, default="target/release", metavar="DIR", help="the directory with the programs")
    add("--data-dir", type=Path, default="target", metavar="DIR", help="the place for temporary data, on a disk")
    add("--rounds", type=int, default=5, help="the number of samples of each load")
    add("--seconds", type=float, default=1.0, help="the length of a sample")
    options = parser.parse_args()
    if options.rounds < 1 or not 0 < options.seconds < math.inf:
        parser.error("--rounds and --seconds must be positive")
    samples: dict[Load, list[Rates]] = {load: [] for load in CALIBRATION + CHECKS}
    with cluster(options) as nodes:
        for turn in range(options.rounds):
            print(f"round {turn + 1} of {options.rounds}", file=sys.stderr)
            for load, taken in samples.items():
                taken.append(nodes.measure(load, options.seconds))
    medians = {load: {name: median(it[name] for it in taken) for name in COUNTERS} for load, taken in samples.items()}
    model = calibrate({load: medians[load] for load in CALIBRATION})
    print_model(model)
    return 1 if sum(check(model, load, medians[load]) for load in CHECKS) else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except (Failure, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"sizing: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
