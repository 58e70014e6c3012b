"""Takes the samples of `tercet-bench python`, one blocking call at a time: worker.py VALKEY_PORT TERCET_SERVER...

Requests and replies are lines of JSON. The reply to [row, side, seconds] is the number of calls per second, where side
0 is redis-py and side 1 is Tercet. The reply to "summary" is a text for the report.
"""

import itertools
import json
import signal
import sys
import time
from collections.abc import Callable

import redis

import tercet

KEYS = [f"key:{number:04}" for number in range(1_000)]
VALUE = b"x" * 128
# The number of calls between two readings of the clock.
STRIDE = 20

Operation = Callable[[str], object]


def prepare(client: tercet.Client, near: tercet.NearCache, valkey: redis.Redis) -> dict[str, list[Operation]]:
    """Loads the keys. The puts have keys of their own, so that they invalidate nothing in the near cache."""
    for key in KEYS:
        client.cache.put(key, VALUE)
        valkey.set(key, VALUE)
    for get in client.cache.get, near.get, valkey.get:
        if any(get(key) != VALUE for key in KEYS):
            sys.exit("a key does not have the value that was written")

    def tercet_lock(name: str) -> None:
        with client.lock("lock:" + name):
            pass

    def valkey_lock(name: str) -> None:
        with valkey.lock("lock:" + name, timeout=10):
            pass

    return {
        "get": [valkey.get, client.cache.get],
        "put": [lambda key: valkey.set("put:" + key, VALUE), lambda key: client.cache.put("put:" + key, VALUE)],
        "lock pair": [valkey_lock, tercet_lock],
        "near-cache hit": [valkey.get, near.get],
    }


def rate(operation: Operation, seconds: float) -> float:
    strides = itertools.cycle([KEYS[at : at + STRIDE] for at in range(0, len(KEYS), STRIDE)])
    calls, begun = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - begun) < seconds:
        for key in next(strides):
            operation(key)
        calls += STRIDE
    return calls / elapsed


def main() -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    with redis.Redis("127.0.0.1", int(sys.argv[1])) as valkey, tercet.Client(sys.argv[2:]) as client:
        near = client.near_cache()
        rows = prepare(client, near, valkey)
        for request in map(json.loads, sys.stdin):
            if request == "summary":
                hits, misses = near.stats
                text = f"redis-py is {redis.__version__}. The near cache had {hits:,} hits and {misses:,} misses."
                print(json.dumps(text), flush=True)
            else:
                row, side, seconds = request
                print(rate(rows[row][side], seconds), flush=True)


if __name__ == "__main__":
    main()
