"""Connections, scans and counters carry on across `tercet cluster split`."""

import functools
import json
import os
import subprocess

from harness.redis.cluster import running
from harness.redis.tests.support import TIMEOUT, Raw, connect, key_in, repeating


def test_scans_and_traffic_continue_across_a_split():
    with running(1) as cluster, Raw(cluster.nodes[0]) as raw:
        clients = [connect(node) for node in cluster.nodes]
        stable = {b"stable%d" % n for n in range(3000)}
        clients[0].mset(dict.fromkeys(stable, 1))
        pair = [key_in(shard, "pair", shards=4) for shard in (0, 1)]
        assert raw("MSETNX", pair[0], 1, pair[1], 1) == 1
        counts = dict.fromkeys((key_in(shard, "counter", shards=4) for shard in range(4)), 0)

        def count(n, key):
            client = clients[n % 3]
            counts[key] += 1
            counted = client.incr(key) if n % 2 else client.eval("return redis.call('incr', KEYS[1])", 1, key)
            assert counted == counts[key]

        def scan():
            assert set(clients[1].scan_iter("stable*", count=100)) == stable

        cursor, found = clients[0].scan(0, count=100)
        # JavaScript clients keep the cursor in a float.
        assert 0 < cursor < 2**53
        with repeating([scan, *(functools.partial(count, n, key) for n, key in enumerate(counts))]):
            split = cluster.build.run("tercet cluster split --shards 4")
        assert split.returncode == 0, split.stderr
        assert b"CROSSSLOT" in split.stderr

        # A cursor from before the split is valid on any node.
        while cursor != 0:
            cursor, page = clients[2].scan(cursor, count=100)
            found += page
        assert set(found) >= stable
        assert all(counts.values())
        assert [int(it) for it in clients[2].mget(counts)] == list(counts.values())
        assert clients[0].dbsize() == len(stable) + len(pair) + len(counts)
        assert raw("RENAME", *pair).startswith("-CROSSSLOT ")


def test_a_split_on_a_terminal_asks_before_it_separates_keys():
    with running(1) as cluster, Raw(cluster.nodes[0]) as raw:
        assert raw("SET", "draft", 1) == "+OK"

        def split(typed, flags=""):
            master, slave = os.openpty()
            with open(master, "r+b", buffering=0) as keyboard, open(slave) as terminal:
                keyboard.write(typed)
                command, env = cluster.build.command(f"tercet cluster split {flags}"), cluster.build.environment()
                done = subprocess.run(command, stdin=terminal, stderr=terminal, env=env, timeout=4 * TIMEOUT)
                asked = b"[y/N]" in keyboard.read(4096)
            return asked, done.returncode, json.loads(cluster.nodes[0].request("GET", "/status")[1])["shards"]

        assert split(b"\n") == (True, 1, 1)
        assert split(b"Yes\n") == (True, 0, 2)
        assert split(b"", "--yes") == (False, 0, 4)
