"""Keys are ordinary cache keys, and commands with several keys work across shards."""

import json
import time

import pytest

from harness.redis.cluster import running
from harness.redis.tests.support import DAY, MIB, SHARDS, Raw, connect, key_in

SPREAD = [key_in(shard) for shard in range(SHARDS)]


def test_any_node_answers_for_any_key_and_calls_itself_standalone(clients):
    for n, writer in enumerate(clients):
        assert writer.info()["redis_mode"] == "standalone"
        for key in SPREAD:
            writer.set(key, n)
            assert [reader.get(key) for reader in clients] == [b"%d" % n] * 3


def test_the_tool_and_http_share_keys_with_redis_clients(cluster):
    with connect(cluster.nodes[0], db=5) as client:
        client.set("colour", "blue", ex=600)
        assert cluster.tool("cache get redis5/colour")[0]["value"] == "blue"
        (listed,) = cluster.tool("cache ls redis5/")
        assert listed["key"] == "redis5/colour" and 500_000 < listed["left_ms"] <= 600_000
        assert cluster.nodes[1].request("GET", "/v1/cache/redis5/colour") == (200, b"blue")

        cluster.tool("cache put redis5/by-tool 41 --ttl 1h")
        cluster.nodes[2].request("PUT", "/v1/cache/redis5/by-http", b"\xff\x00")
        assert client.incr("by-tool") == 42
        assert 3500 < client.ttl("by-tool") <= 3600
        assert client.get("by-http") == b"\xff\x00"
        assert sorted(client.keys()) == [b"by-http", b"by-tool", b"colour"]


def test_long_keys_are_stored_and_listed_whole(clients):
    writer, reader, _ = clients
    keys = [b"k" * length for length in (505, 506, 4096)] + [b"k" * 1000 + b"%d" % n for n in range(40)]
    keys.append(b"short#sha256:" + b"0" * 64)
    assert writer.mset(dict.fromkeys(keys, 1))
    assert writer.incr(keys[2]) == 2
    assert reader.mget(keys[:3]) == [b"1", b"1", b"2"]
    assert sorted(reader.keys()) == sorted(set(reader.scan_iter())) == sorted(keys)
    assert reader.keys("k" * 1000 + "7*") == [b"k" * 1000 + b"7"]
    assert writer.delete(*keys) == len(keys)
    with writer.lock(keys[2], timeout=60):
        assert not reader.lock(keys[2]).acquire(blocking=False)
    assert reader.dbsize() == 0


def test_a_long_key_counts_towards_the_size_of_its_value(raw):
    key, largest = "k" * 997 + "{t}", b"x" * (MIB - 1002)
    assert raw.pipeline(("SET", "{t}short", largest), ("RENAME", "{t}short", key)) == ["+OK"] * 2
    for command in [("SET", key, largest + b"x"), ("APPEND", key, "x")]:
        assert "a long key and its value" in raw(*command)
    assert raw.pipeline(("MULTI",), ("EXPIRE", key, 600), ("STRLEN", key), ("EXEC",))[-1] == [1, len(largest)]
    assert raw("GET", key) == largest


def test_the_size_of_an_unused_database_counts_the_keys_of_other_clients(cluster):
    for n in range(20):
        assert cluster.nodes[1].request("PUT", f"/v1/cache/redis13/{n}", b"1")[0] < 300
    with connect(cluster.nodes[0], db=13) as client:
        assert client.dbsize() == 20
        assert client.set("more", 1) and client.dbsize() == 21


def test_flushing_touches_nothing_else(cluster):
    others = ["redis1", "redis1x/key", "redis16/key", "pages/key"]
    for key in others:
        cluster.tool(f"cache put {key} kept")
    with connect(cluster.nodes[0], db=1) as one, connect(cluster.nodes[1], db=10) as ten:
        for database in (one, ten):
            database.mset({f"key{n}": n for n in range(300)})
        one.flushdb()
        assert (one.dbsize(), ten.dbsize()) == (0, 300)
        one.flushall()
        assert ten.dbsize() == 0
    assert [cluster.nodes[0].request("GET", f"/v1/cache/{key}") for key in others] == [(200, b"kept")] * len(others)


def test_memory_pressure_never_frees_a_lock():
    value = b"x" * (32 << 10)
    with running(1, "--cache-size 4MiB") as cluster, connect(cluster.nodes[0]) as client, Raw(cluster.nodes[0]) as raw:
        lock = client.lock("lock", timeout=600)
        assert lock.acquire(blocking=False)
        replies = [raw("SET", f"key{n}", value) for n in range(8 * MIB // len(value))]
        stored = replies.count("+OK")
        assert 0 < stored < len(replies)
        assert all(reply.startswith("-OOM ") for reply in replies[stored:])

        # Keys of other namespaces are evicted as usual, but cannot displace a database's keys.
        for n in range(8 * MIB // len(value)):
            status, body = cluster.nodes[1].request("PUT", f"/v1/cache/pages/{n}", value)
            assert status < 300, json.loads(body)
        assert client.dbsize() == stored + 1

        assert lock.extend(10)
        lock.release()
        assert raw("DEL", "key0", "key1") == 2
        assert raw("SET", "again", value) == "+OK"


def test_a_ttl_may_exceed_30_days(client):
    client.set("set", 1, ex=400 * DAY)
    client.set("expire", 1)
    client.expire("expire", 400 * DAY)
    client.set("at", 1, exat=int(time.time()) + 400 * DAY)
    client.set("kept", 1, ex=400 * DAY)
    client.set("kept", 2, keepttl=True)
    for key in ("set", "expire", "at", "kept"):
        assert client.ttl(key) == pytest.approx(400 * DAY, abs=60), key


def test_pipelined_commands_keep_their_order(raw):
    steps = []
    for n in range(100):
        key = SPREAD[n % SHARDS]
        steps += [
            (("GET", key), None),
            (("SET", key, n), "+OK"),
            (("INCR", key), n + 1),
            (("ECHO", n), b"%d" % n),
            (("APPEND", key, 0), len(f"{n + 1}0")),
            (("GET", key), b"%d0" % (n + 1)),
        ]
        if n % 10 == 0:
            steps += [(("EVAL", "return redis.call('incr', KEYS[1])", 1, key), (n + 1) * 10 + 1), (("DBSIZE",), 1)]
            steps += [(("SELECT", 1), "+OK"), (("GET", key), None), (("SELECT", 0), "+OK")]
        steps.append((("DEL", key), 1))
    commands, replies = zip(*steps, strict=True)
    assert raw.pipeline(*commands) == list(replies)


def test_mset_mget_and_del_work_across_shards(client):
    values = {f"key{n}": b"%d" % n for n in range(1000)}
    assert client.mset(values)
    assert client.mget(["absent", *values, "key0"]) == [None, *values.values(), b"0"]
    assert client.exists("absent", "key0", *values) == 1001
    assert client.delete("absent", "key0", *values) == 1000
    assert client.dbsize() == 0


def test_a_transaction_of_blind_writes_works_across_shards(raw, client):
    a, b, c = SPREAD
    writes = [("MSET", a, 1, b, 2, c, 3), ("EXPIRE", a, 600), ("EXPIRE", b, 600), ("DEL", c)]
    assert raw.pipeline(("MULTI",), *writes, ("EXEC",))[-1] == ["+OK", 1, 1, 1]
    assert client.mget(SPREAD) == [b"1", b"2", None]
    assert client.ttl(a) > 0 and client.ttl(b) > 0


@pytest.mark.parametrize(
    "command",
    [
        ("MSETNX", SPREAD[1], 1, SPREAD[2], 2),
        ("RENAME", SPREAD[0], SPREAD[1]),
        ("RENAMENX", SPREAD[0], SPREAD[1]),
        ("WATCH", SPREAD[0], SPREAD[1]),
        ("EVAL", "return redis.call('del', KEYS[1])", 2, SPREAD[0], SPREAD[1]),
    ],
    ids=lambda command: command[0],
)
def test_an_atomic_command_across_shards_is_refused(raw, command):
    raw("SET", SPREAD[0], "kept")
    assert raw(*command).startswith("-CROSSSLOT ")
    assert raw("MGET", *SPREAD) == [b"kept", None, None]


def test_a_watched_transaction_across_shards_is_refused(raw):
    replies = raw.pipeline(("WATCH", SPREAD[0]), ("MULTI",), ("SET", SPREAD[1], 1), ("EXEC",))
    assert any("CROSSSLOT" in str(reply) for reply in replies), replies
    assert raw("GET", SPREAD[1]) is None


def test_atomic_commands_work_within_a_hash_tag(raw):
    assert raw("MSETNX", "{t}a", 1, "{t}b", 2) == 1
    assert raw("MSETNX", "{t}b", 3, "{t}c", 4) == 0
    assert raw("RENAME", "{t}a", "{t}d") == "+OK"
    assert raw("MGET", "{t}a", "{t}b", "{t}c", "{t}d") == [None, b"2", None, b"1"]


@pytest.mark.parametrize(("count", "size"), [(1000, 1), (3, MIB // 2)])
def test_the_keys_of_one_tag_may_exceed_the_limits_of_a_request(raw, count, size):
    values = {**{f"{{t}}{n}": b"x" * size for n in range(count)}, "other": b"y"}
    assert raw("MSET", *(word for pair in values.items() for word in pair)) == "+OK"
    assert raw("MGET", *values) == list(values.values())
    assert raw("DEL", *values) == count + 1
    assert raw("DBSIZE") == 0
    for expected in [[None] * len(values), list(values.values())]:
        assert raw.transaction(*(("GETSET", *pair) for pair in values.items())) == expected


@pytest.mark.parametrize(
    ("command", "feature"),
    [
        ("GEOADD k 0 0 m", "geospatial commands"),
        ("SETBIT k 0 1", "bitmaps"),
        ("PFADD k v", "HyperLogLog"),
        ("FCALL f 0", "functions"),
        ("MODULE LIST", "modules"),
        ("CLUSTER INFO", "cluster mode"),
        ("XGROUP CREATE k g $", "consumer groups"),
    ],
)
def test_the_error_for_a_missing_feature_names_it(raw, command, feature):
    reply = raw(*command.split())
    assert reply.startswith("-ERR unknown command ") and f"Tercet has no {feature}" in reply
    assert raw("PING") == "+PONG"


def test_an_unknown_command_in_a_script_is_named(raw):
    assert "called from script: 'pfadd'" in raw("EVAL", "redis.call('pfadd', KEYS[1], 'v')", 1, "key")
