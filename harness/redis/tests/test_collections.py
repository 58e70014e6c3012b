"""Collections meet the rest of the product: storage, memory limits, layouts, permissions and the other ports."""

import pytest

from harness.compat.tools.nodes import SMALL, wait_for
from harness.redis.cluster import LAYOUTS, running
from harness.redis.tests.support import MIB, SHARDS, Raw, add_tenant, connect, key_in, logged_in

TYPES = ["hash", "set", "zset", "list", "stream"]
LARGE = 20_000


@pytest.fixture(scope="module")
def shared_cluster():
    with running(SHARDS, "--cache-size 256MiB", layout="single") as cluster:
        yield cluster


def fill(raw, kind, key, count):
    for first in range(0, count, 2000):
        numbers = range(first, min(first + 2000, count))
        commands = {
            "hash": [("HSET", key, *(word for n in numbers for word in (f"field{n}", n)))],
            "set": [("SADD", key, *(f"member{n}" for n in numbers))],
            "zset": [("ZADD", key, *(word for n in numbers for word in (n, f"member{n}")))],
            "list": [("RPUSH", key, *numbers)],
            "stream": [("XADD", key, f"{n}-1", "number", n) for n in numbers],
        }
        replies = raw.pipeline(*commands[kind])
        assert not [it for it in replies if isinstance(it, str)]


def check(raw, kind, key, count):
    """The key has what `fill` has written."""
    numbers = [b"%d" % n for n in range(count)]
    assert raw("TYPE", key) == f"+{kind}"
    match kind:
        case "hash":
            found = raw("HGETALL", key)
            assert sorted(zip(found[::2], found[1::2], strict=True)) == sorted((b"field" + n, n) for n in numbers)
        case "set":
            assert sorted(raw("SMEMBERS", key)) == sorted(b"member" + n for n in numbers)
        case "zset":
            assert raw("ZRANGE", key, 0, -1, "WITHSCORES") == [word for n in numbers for word in (b"member" + n, n)]
            assert raw("ZRANK", key, f"member{count - 1}") == count - 1
        case "list":
            assert raw("LRANGE", key, 0, -1) == numbers
        case "stream":
            assert raw("XRANGE", key, "-", "+") == [[n + b"-1", [b"number", n]] for n in numbers]


def long_key(kind):
    return "k" * 1000 + kind


@pytest.mark.parametrize("layout", LAYOUTS)
def test_collections_survive_a_restart_a_split_and_a_restore(layout):
    stored = [(kind, f"{kind}{count}", count) for kind in TYPES for count in (3, 300, LARGE)]
    stored += [(kind, long_key(kind), 3) for kind in TYPES]

    def check_all(node):
        with Raw(node) as raw:
            for it in stored:
                check(raw, *it)
            assert 700 < raw("TTL", "list300") <= 1000 and raw("TTL", "list3") == -1
            # An empty stream remembers its last id.
            assert "equal or smaller" in raw("XADD", "emptied", "7-7", "a", 1)
            assert len(raw("KEYS", "*")) == len(stored) + 1

    with running(1, "--cache-size 256MiB", layout=layout) as cluster:
        node = cluster.nodes[0]
        with Raw(node) as raw:
            for it in stored:
                fill(raw, *it)
            assert raw("EXPIRE", "list300", 1000) == 1
            assert raw("XADD", "emptied", "MAXLEN", 0, "7-7", "a", 1) == b"7-7"

        cluster.restart(*cluster.nodes)
        check_all(cluster.nodes[1])
        cluster.tool("cluster split --shards 2")
        check_all(cluster.nodes[2])
        # The backup makes each leader write a snapshot, from which it then starts.
        cluster.tool("cluster backup saved")
        cluster.restart(*cluster.nodes)
        check_all(node)

        for it in cluster.nodes:
            it.kill()
        flags = f"--data-dir restored --listen {cluster.build.servers[0]} {SMALL} --cache-size 256MiB"
        restored = cluster.build.run(f"tercetd restore saved {flags} --shards 4")
        assert restored.returncode == 0, restored.stderr
        node.command = f"tercetd {flags} --http {node.http} --resp {node.resp}"
        node.start()
        wait_for("the restored node to serve", node.is_ready)
        check_all(node)


def test_a_new_leader_has_the_same_random_members_and_stream_ids():
    with running(SHARDS, layout="single") as cluster, Raw(cluster.nodes[0]) as raw:
        fill(raw, "set", "set", 500)
        taken = [*raw("SPOP", "set", 100), raw("SPOP", "set"), raw("EVAL", "return redis.call('spop', 'set')", 0)]
        ids = [raw("XADD", "stream", "*", "a", 1), raw("EVAL", "return redis.call('xadd', 'stream', '*', 'a', 2)", 0)]
        for node in cluster.nodes:
            cluster.make_leader(node)
            assert sorted(raw("SMEMBERS", "set") + taken) == sorted(b"member%d" % n for n in range(500))
            assert [entry[0] for entry in raw("XRANGE", "stream", "-", "+")] == ids


@pytest.mark.parametrize(("layout", "other"), [LAYOUTS, LAYOUTS[::-1]])
def test_a_conversion_refuses_while_collections_exist(layout, other):
    with running(SHARDS, layout=layout) as cluster, Raw(cluster.nodes[0]) as raw:
        assert raw.pipeline(("SELECT", 3), ("SET", "string", 1)) == ["+OK"] * 2
        for kind, key in [("hash", "jobs"), ("stream", long_key("stream"))]:
            fill(raw, kind, key, 3)
            refused = cluster.build.run(f"tercet cluster resp-layout {other}")
            assert refused.returncode == 1 and f"is a {kind}".encode() in refused.stderr, refused.stderr
            check(raw, kind, key, 3)
            assert raw("DEL", key) == 1
        assert cluster.tool(f"cluster resp-layout {other}")[0]["layout"] == other
        assert raw("GET", "string") == b"1"


@pytest.mark.parametrize("limit", ["the cache", "a total"])
def test_consumers_can_empty_a_full_database(limit):
    with running(1, "--cache-size 4MiB", layout="single") as cluster, Raw(cluster.nodes[0]) as raw:
        if limit == "a total":
            cluster.tool("cluster limit redis0 --cache 1MiB")
        for kind in TYPES:
            fill(raw, kind, kind, 300)

        def fill_up():
            for size in (30_000, 1000, 30, 1):
                while isinstance(reply := raw("RPUSH", "ballast", b"x" * size), int):
                    pass
                assert reply.startswith("-OOM "), reply

        reserve = "local job = redis.call('lpop', 'list') redis.call('zadd', 'reserved', 1, job) return job"
        for command, reply in [
            (("LMOVE", "list", "active", "LEFT", "RIGHT"), b"0"),
            (("BLMOVE", "list", "other", "LEFT", "RIGHT", 0), b"1"),
            (("EVAL", reserve, 0), b"2"),
            (("BLPOP", "list", 0), [b"list", b"3"]),
            (("LREM", "list", 0, 150), 1),
            (("SMOVE", "set", "moved", "member0"), 1),
            (("SREM", "set", "member1"), 1),
            (("HDEL", "hash", "field0"), 1),
            (("BZPOPMIN", "zset", 0), [b"zset", b"member0", b"0"]),
            (("ZREMRANGEBYSCORE", "zset", 1, 9), 9),
            (("XDEL", "stream", "5-1"), 1),
            (("XTRIM", "stream", "MAXLEN", 290), 9),
        ]:
            fill_up()
            assert raw(*command) == reply, command

        fill_up()
        assert raw("HSET", "hash", "field1", "changed", "new", b"x" * 5000).startswith("-OOM ")
        assert raw("HMGET", "hash", "field1", "new") == [b"1", None]
        assert raw.pipeline(("LTRIM", "ballast", 0, 0), ("HSET", "hash", "new", b"x" * 5000)) == ["+OK", 1]


def test_native_reads_get_a_clear_error(cluster, raw):
    for kind in TYPES:
        fill(raw, kind, kind, 3)
        refused = cluster.build.run(f"tercet cache get redis0/{{db0}}{kind}")
        assert refused.returncode != 0 and b"Use the Redis port" in refused.stderr and not refused.stdout
        for query in ("", "?freshness=near"):
            status, body = cluster.nodes[1].request("GET", f"/v1/cache/redis0/%7Bdb0%7D{kind}{query}")
            assert status == 409 and b"wrong-type" in body
    assert {it["key"] for it in cluster.tool("cache ls redis0/")} == {f"redis0/{{db0}}{it}" for it in TYPES}

    assert cluster.build.run("tercet cache incr redis0/{db0}list").returncode != 0
    check(raw, "list", "list", 3)
    cluster.tool("cache put redis0/{db0}list plain")
    assert raw("GET", "list") == b"plain"


def test_a_near_cache_notices_that_a_string_has_become_a_collection(cluster, raw):
    def read():
        return cluster.nodes[1].request("GET", "/v1/cache/redis0/%7Bdb0%7Dkey?freshness=near")

    assert raw.pipeline(("SET", "key", "value"), ("SADD", "set", 1)) == ["+OK", 1]
    assert [read() for _ in range(20)] == [(200, b"value")] * 20
    assert raw("SUNIONSTORE", "key", "set") == 1
    assert read()[0] == 409


def test_scan_selects_by_type(cluster, raw):
    keys = {kind: [long_key(kind), *(f"{kind}{n}" for n in range(20))] for kind in [*TYPES, "string"]}
    assert raw("MSET", *(word for key in keys["string"] for word in (key, 1))) == "+OK"
    for kind in TYPES:
        for key in keys[kind]:
            fill(raw, kind, key, 1)
    with connect(cluster.nodes[1], decode_responses=True) as client:
        for kind, expected in keys.items():
            assert set(client.scan_iter(count=7, _type=kind)) == set(expected)
        assert set(client.scan_iter("*t19", _type="list")) == {"list19"}


@pytest.mark.parametrize("kind", TYPES)
def test_a_collection_may_have_a_long_key(raw, kind):
    first, second = long_key("first"), "k" * 4096
    fill(raw, kind, first, 300)
    assert raw("KEYS", "*") == [first.encode()]
    for old, new in [(first, "short"), ("short", second), (second, first)]:
        assert raw.pipeline(("RENAME", old, new), ("KEYS", "*")) == ["+OK", [new.encode()]]
        check(raw, kind, new, 300)


def test_replies_name_a_long_key_in_full(raw):
    source, target = (long_key(it).encode() for it in ("source", "target"))
    assert raw.pipeline(("RPUSH", source, 1, 2), ("LMOVE", source, target, "LEFT", "LEFT")) == [2, b"1"]
    assert sorted(raw("KEYS", "*")) == [source, target]
    assert raw("BLPOP", "absent", target, 0) == [target, b"1"]
    assert raw("LMPOP", 2, target, source, "LEFT") == [source, [b"2"]]
    assert raw("XADD", source, "1-1", "a", 1) == b"1-1"
    assert raw("XREAD", "STREAMS", source, 0) == [[source, [[b"1-1", [b"a", b"1"]]]]]


def test_several_collections_need_one_tag_in_the_spread_layout():
    commands = [
        "LMOVE {a}list {b}other LEFT LEFT",
        "BLPOP {a}list {b}other 1",
        "SMOVE {a}set {b}set member0",
        "SUNION {a}set {b}set",
        "SINTERSTORE {b}stored {a}set",
        "ZUNIONSTORE {b}stored 1 {a}zset",
        "BZPOPMIN {a}zset {b}absent 1",
        "XREAD STREAMS {a}stream {b}stream 0 0",
    ]
    # Even keys that share a shard by chance are refused, so that a split cannot break a program.
    a, b = key_in(0, "a"), key_in(0, "b")
    with running(SHARDS) as cluster, Raw(cluster.nodes[0]) as raw:
        for kind in TYPES:
            fill(raw, kind, f"{{{a}}}{kind}", 3)
        for command in commands:
            reply = raw(*command.format(a=f"{{{a}}}", b=f"{{{b}}}").split())
            assert reply.startswith("-CROSSSLOT ") and "{tag}" in reply and "single" in reply, command
        for kind in TYPES:
            check(raw, kind, f"{{{a}}}{kind}", 3)
        for command in commands:
            assert not isinstance(raw(*command.format(a=f"{{{a}}}", b=f"{{{a}}}").split()), str), command


def test_a_command_that_is_too_large_changes_nothing(cluster, raw):
    fill(raw, "set", "set", 150_000)
    fill(raw, "list", "list", 3)
    assert raw("SET", "target", "kept") == "+OK"
    too_large, term = "-ERR the command is too large, and nothing was changed", cluster.term_of_database()

    assert raw("ZUNIONSTORE", "target", 1, "set").startswith(too_large)
    assert too_large[1:] in raw.transaction(("LPOP", "list"), ("ZUNIONSTORE", "target", 1, "set"))
    assert raw("ZADD", "new", *(word for n in range(150_000) for word in (n, n))).startswith(too_large)
    assert raw("RPUSH", "list", *[b"x" * (MIB - 100)] * 20).startswith(too_large)
    assert "1 MiB" in raw("RPUSH", "list", "small", b"x" * (MIB + 1))

    assert raw.pipeline(("GET", "target"), ("SCARD", "set"), ("DBSIZE",)) == [b"kept", 150_000, 3]
    check(raw, "list", "list", 3)
    assert cluster.term_of_database() == term


def test_each_key_of_a_command_needs_its_permission():
    rights = ["cache:read,cache:write=redis0/{db0}mine", "cache:read=redis0/{db0}shared", "cache:write=redis0/{db0}in"]
    with (
        running(1, secure=True, layout="single") as cluster,
        logged_in(cluster.nodes[0], cluster.admin_token) as admin,
        logged_in(cluster.nodes[1], add_tenant(cluster, rights)[1]) as raw,
    ):
        owners = ["mine", "shared", "in", "theirs"]
        stored = [(kind, f"{owner}-{kind}", 3) for owner in owners for kind in TYPES]
        for it in stored:
            fill(admin, *it)
        for command in [
            "HGETALL theirs-hash",
            "HGET in-hash field0",
            "HDEL shared-hash field0",
            "LPOP in-list",
            "BLPOP mine-absent theirs-list 1",
            "LMOVE shared-list mine-list LEFT LEFT",
            "LMOVE mine-list shared-list LEFT LEFT",
            "SPOP in-set",
            "SUNION mine-set theirs-set",
            "SUNIONSTORE mine-set in-set",
            "SUNIONSTORE shared-set mine-set",
            "ZRANGESTORE mine-zset theirs-zset 0 -1",
            "XREAD BLOCK 1 STREAMS mine-stream theirs-stream 0 0",
        ]:
            assert str(raw(*command.split())).startswith("-NOPERM "), command
        for it in stored:
            check(admin, *it)
        assert raw.pipeline(("RPUSH", "in-list", 1), ("SUNIONSTORE", "mine-copy", "shared-set")) == [4, 3]
