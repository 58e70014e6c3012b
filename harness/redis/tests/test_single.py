"""In the single layout, any keys of a database can be used together, in groups of any size."""

import pytest

from harness.redis.cluster import running
from harness.redis.tests.support import MIB, NEEDS_LUA, SHARDS, Raw, in_parallel, key_in, repeating

APART = [key_in(shard) for shard in range(SHARDS)]


@pytest.fixture(scope="module")
def shared_cluster():
    with running(SHARDS, "--cache-size 128MiB", layout="single") as cluster:
        yield cluster


def test_commands_and_scripts_use_any_keys(raw):
    a, b, c = APART
    assert raw.pipeline(("MSETNX", a, b, b, 2), ("RENAME", b, c), ("WATCH", a, b, c)) == [1, "+OK", "+OK"]
    assert raw.transaction(("RENAME", c, b)) == ["+OK"]
    assert raw("EVAL", "return redis.call('incr', redis.call('get', ARGV[1]))", 0, a) == 3
    assert sorted(raw("KEYS", "*")) == sorted([a.encode(), b.encode()])


@pytest.mark.parametrize("count", [3, 700])
def test_readers_never_see_a_part_of_a_transaction(cluster, raw, count):
    keys, seen = [f"account{n}" for n in range(count)], set()
    script = NEEDS_LUA + "for n = 0, ARGV[1] - 1 do redis.call('incr', 'account' .. n) end return 1"
    with Raw(cluster.nodes[1]) as one, Raw(cluster.nodes[2]) as other:

        def by_transaction():
            assert len(set(one.transaction(*[("INCR", key) for key in keys]))) == 1

        def by_script():
            # Each undeclared key costs two wake-ups of threads, which take milliseconds on a busy machine.
            declared = keys[10:]
            assert other("EVAL", script, len(declared), *declared, count) == 1

        with repeating([by_transaction, by_script]):
            while len(seen) < 10:
                values = raw("MGET", *keys)
                assert isinstance(values, list), values
                (value,) = set(values)
                seen.add(value)


def test_ten_thousand_keys_are_written_read_and_deleted_at_once(raw):
    keys = [f"key{n}" for n in range(10_000)]
    assert raw("MSET", *[it for key in keys for it in (key, key)]) == "+OK"
    assert raw("MGET", "absent", *keys[1:]) == [None, *(key.encode() for key in keys[1:])]
    assert raw.pipeline(("DEL", keys[1], *keys[1:]), ("DBSIZE",)) == [len(keys) - 1, 1]


def test_a_transaction_may_write_many_megabytes(raw):
    value = b"x" * (MIB - 100)
    # Unoptimized nodes on a busy machine can answer a much larger transaction with TRYAGAIN.
    assert raw.transaction(*[("SET", n, value) for n in range(8)], ("STRLEN", 7)) == ["+OK"] * 8 + [len(value)]
    assert raw("DBSIZE") == 8


def test_a_large_transaction_honours_watch(raw, clients):
    commands = [("INCR", n) for n in range(500)]
    assert raw("WATCH", "guard") == "+OK"
    clients[1].set("guard", 1)
    assert (raw.transaction(*commands), raw("DBSIZE")) == (None, 1)
    assert (raw("WATCH", "guard"), raw.transaction(*commands)) == ("+OK", [1] * 500)


def test_a_group_that_does_not_fit_writes_nothing():
    with running(1, "--cache-size 4MiB", layout="single") as cluster, Raw(cluster.nodes[0]) as raw:
        assert raw("MSET", *[it for n in range(2000) for it in (n, b"x" * 4000)]).startswith("-OOM")
        assert raw.pipeline(("DBSIZE",), ("SET", "key", 1)) == [0, "+OK"]


def test_a_flag_never_overtakes_its_data(cluster, raw):
    data, flag, _ = APART
    with Raw(cluster.nodes[1]) as writer:
        rounds = iter(range(1, 10**9))

        def write():
            writer.pipeline(*[("SET", key, n) for n in [next(rounds) for _ in range(200)] for key in (data, flag)])

        with repeating([write]):
            while int(raised := raw("GET", flag) or 0) < 4000:
                assert int(raw("GET", data) or 0) >= int(raised)


def test_contended_transactions_all_succeed(cluster):
    def work(n):
        with Raw(cluster.nodes[n % 3]) as raw:
            return [raw.transaction(("GET", "other"), ("INCR", "count"))[1] for _ in range(20)]

    assert sorted(sum(in_parallel(work, range(9)), [])) == list(range(1, 181))


def test_a_flush_is_atomic(cluster, raw):
    keys = [f"key{n}" for n in range(10_000)]

    def read_all():
        with Raw(cluster.nodes[1]) as reader:
            assert reader("EXISTS", *keys) in (0, len(keys))

    with repeating([read_all]):
        for _ in range(5):
            assert raw("MSET", *(word for key in keys for word in (key, 1))) == "+OK"
            assert raw("FLUSHDB") == "+OK"
            assert raw.pipeline(("DBSIZE",), ("KEYS", "*")) == [0, []]


def test_freeing_a_flushed_key_does_not_fail_a_later_watch(raw):
    for first in range(0, 30_000, 10_000):
        assert raw("MSET", *(word for n in range(first, first + 10_000) for word in (n, 1))) == "+OK"
    assert raw.pipeline(("SET", "watched", 1), ("FLUSHDB",), ("WATCH", "watched")) == ["+OK"] * 3
    assert raw.transaction(("SET", "watched", 2)) == ["+OK"]


def test_the_size_of_a_database_leaves_out_names_of_the_other_layout(cluster, raw):
    names = [f"/v1/cache/redis0/native{n}" for n in range(12)]
    for name in names:
        assert cluster.nodes[1].request("PUT", name, b"1")[0] < 300
    assert raw.pipeline(("SET", "key", 1), ("DBSIZE",), ("FLUSHDB",), ("DBSIZE",)) == ["+OK", 1, "+OK", 0]
    for name in names:
        assert cluster.nodes[1].request("GET", name) == (200, b"1")
        assert cluster.nodes[1].request("DELETE", name)[0] < 300


def test_a_flush_reaches_near_caches(cluster, raw):
    def read():
        return cluster.nodes[1].request("GET", "/v1/cache/redis0/%7Bdb0%7Dkey?freshness=near")

    for _ in range(5):
        assert raw("SET", "key", "value") == "+OK"
        for _ in range(20):
            assert read() == (200, b"value")
        assert raw("FLUSHDB") == "+OK"
        assert read()[0] == 404
