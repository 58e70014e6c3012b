"""Compares the Python package with redis-py and hiredis, against one Valkey that syncs every write.

One thread makes one blocking call at a time. All servers run throughout, on loopback, with their data in one
directory. They take turns within each row, and a ratio is the median of the rounds' ratios. A missed goal is reported,
and does not fail the run.
"""

import argparse
import contextlib
import itertools
import json
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import redis
from pair_redis import Failure, System, find, floor, is_serving, start_valkey, version, wait_until_quiet

import tercet

KEYS = [f"key:{number:04}" for number in range(1_000)]
VALUE = b"x" * 128
# The number of calls between two readings of the clock.
STRIDE = 20

Operation = Callable[[str], object]


class Row(NamedTuple):
    name: str
    goal: float
    tercet: Operation
    valkey: Operation


def start_tercet(system: System, tercetd: str, nodes: int) -> list[str]:
    listen, web = ([f"127.0.0.1:{system.reserve_port()}" for _ in range(nodes)] for _ in range(2))
    peers = ",".join(f"{node}={address}" for node, address in enumerate(listen, 1))
    for at in range(nodes):
        identity = ["--node", str(at + 1), "--peers", peers, "--data-dir", f"node-{at + 1}"]
        system.spawn([tercetd, "--cores", "1", "--pin", "none", *identity, "--listen", listen[at], "--http", web[at]])
    system.wait_until(lambda: all(map(is_serving, web)))
    return listen


def prepare(client: tercet.Client, near: tercet.NearCache, valkey: redis.Redis) -> list[Row]:
    """Loads the keys. The puts have keys of their own, so that they invalidate nothing in the near cache."""
    for key in KEYS:
        client.cache.put(key, VALUE)
        valkey.set(key, VALUE)
    for get in client.cache.get, near.get, valkey.get:
        if any(get(key) != VALUE for key in KEYS):
            raise Failure("a key does not have the value that was written")

    def tercet_lock(name: str) -> None:
        with client.lock("lock:" + name):
            pass

    def valkey_lock(name: str) -> None:
        with valkey.lock("lock:" + name, timeout=10):
            pass

    return [
        Row("get", 1.0, client.cache.get, valkey.get),
        Row("put", 1.0, lambda key: client.cache.put("put:" + key, VALUE), lambda key: valkey.set("put:" + key, VALUE)),
        Row("lock pair", 1.0, tercet_lock, valkey_lock),
        Row("near-cache hit", 50.0, near.get, valkey.get),
    ]


def rate(operation: Operation, seconds: float) -> float:
    strides = itertools.cycle([KEYS[at : at + STRIDE] for at in range(0, len(KEYS), STRIDE)])
    calls, begun = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - begun) < seconds:
        for key in next(strides):
            operation(key)
        calls += STRIDE
    return calls / elapsed


def measure(row: Row, systems: list[System], options: argparse.Namespace) -> dict[str, Any]:
    print(f"measuring: {row.name}", file=sys.stderr)
    sides: list[tuple[Operation, list[float]]] = [(row.tercet, []), (row.valkey, [])]
    for operation, _ in sides:
        rate(operation, options.seconds / 4)
    for turn in range(options.rounds):
        for operation, rates in reversed(sides) if turn % 2 else sides:
            wait_until_quiet(systems)
            rates.append(rate(operation, options.seconds))
    (_, ours), (_, theirs) = sides
    ratios = [own / other for own, other in zip(ours, theirs, strict=True)]
    print(f"  ratios from {floor(min(ratios))} to {floor(max(ratios))}", file=sys.stderr)
    medians = {"tercet_per_second": median(ours), "valkey_per_second": median(theirs), "ratio": median(ratios)}
    return {"name": row.name, **medians, "goal": row.goal}


def compare(options: argparse.Namespace) -> None:
    server, tercetd = find("valkey-server", "redis-server"), find(os.path.abspath(options.programs / "tercetd"))
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="pair-python-", dir=options.data_dir)))
        ours, theirs = System("Tercet", None, root / "tercet", stack), System("Valkey", None, root / "valkey", stack)
        start_valkey(theirs, server)
        client = stack.enter_context(tercet.Client(start_tercet(ours, tercetd, options.nodes)))
        valkey = stack.enter_context(redis.Redis("127.0.0.1", theirs.port))
        near = client.near_cache()
        rows = [measure(row, [ours, theirs], options) for row in prepare(client, near, valkey)]
        hits, misses = near.stats
    if options.json:
        print(json.dumps({"rows": rows}))
        return
    print(f"{version(tercetd)} (nodes: {options.nodes}), {version(server)}, redis-py {redis.__version__}.")
    print(f"{options.rounds} rounds of {options.seconds:g} s on {len(os.sched_getaffinity(0))} CPUs.", end=" ")
    print(f"The near cache had {hits:,} hits and {misses:,} misses.\n")
    print(f"{'operation':<16}{'tercet per s':>14}{'redis-py per s':>16}{'ratio':>8}  goal")
    for row in rows:
        rates = f"{row['tercet_per_second']:>14,.0f}{row['valkey_per_second']:>16,.0f}"
        verdict = "met" if row["ratio"] >= row["goal"] else "MISSED"
        print(f"{row['name']:<16}{rates}{floor(row['ratio']):>8}  {row['goal']:g} {verdict}")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--programs", type=Path, default="target/release", metavar="DIR", help="the directory with tercetd")
    add("--data-dir", type=Path, default="target", metavar="DIR", help="the place for temporary data, on a disk")
    add("--nodes", type=int, choices=(1, 3), default=1, help="the size of the Tercet cluster")
    add("--rounds", type=int, default=5, help="the number of samples of each row on each system")
    add("--seconds", type=float, default=0.75, help="the length of a sample")
    add("--json", action="store_true", help="print only the rows, as JSON")
    options = parser.parse_args()
    if not (options.rounds > 0 and options.seconds > 0):
        parser.error("--rounds and --seconds must be positive")
    return options


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        compare(parse_options())
    except (Failure, OSError, tercet.TercetError, redis.RedisError) as error:
        sys.exit(f"pair-python: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
