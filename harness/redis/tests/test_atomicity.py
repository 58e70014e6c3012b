"""Scripts, transactions and counters are atomic, whichever nodes their clients use."""

import hashlib
import random
import time

import pytest
import redis

from harness.redis.tests.support import MIB, NEEDS_LUA, Raw, in_parallel, key_in, repeating

READ_THEN_WRITE = "local n = (redis.call('get', KEYS[1]) or 0) + 1; redis.call('set', KEYS[1], n); return n"


def test_a_script_may_not_use_undeclared_keys_of_another_tag(raw):
    raw("SET", "{u}other", "value")
    for call in ("'get', '{u}other'", "'del', '{u}other'"):
        assert "undeclared key '{u}other'" in raw("EVAL", f"return redis.call({call})", 1, "{t}declared")
    assert raw("GET", "{u}other") == b"value"


@pytest.mark.parametrize(
    "if_absent",
    [
        "return 0",
        "error('absent')",
        "string.rep('x', 2^30)",
        "for n = 1, 500 do redis.call('set', '{t}' .. n, n) end",
        "for n = 1, 3 do redis.call('setrange', '{t}' .. n, 700000, 'x') end",
        "redis.call('exists', '{t}large', '{t}larger')",
    ],
)
def test_a_script_never_answers_from_a_wrong_guess_about_an_undeclared_key(raw, if_absent):
    values = {"{t}link": "{t}target", "{t}target": "value", "{t}large": "x" * 700_000, "{t}larger": "x" * 800_000}
    raw.pipeline(*[("SET", *pair) for pair in values.items()])
    script = f"""local key = redis.call('get', '{{t}}link')
        local value = key and redis.call('get', key)
        if not value then {if_absent} end
        return value"""
    assert raw("EVAL", script, 1, "{t}") == b"value"
    assert raw("DBSIZE") == len(values)


def test_a_script_may_use_many_undeclared_keys_of_its_tag(raw):
    script = "for n = 1, ARGV[1] do redis.pcall('incr', KEYS[1] .. n) end"
    assert raw.pipeline(*[("EVAL", script, 1, "{t}", count) for count in (127, 128, 260)]) == [None] * 3
    assert raw("MGET", "{t}127", "{t}128", "{t}260", "{t}261") == [b"3", b"2", b"1", None]


def test_a_reading_script_sees_declared_and_undeclared_keys_at_one_moment(cluster, raw):
    raw("SET", "{t}a", 1)
    with Raw(cluster.nodes[1]) as other:
        there_and_back = [("RENAME", "{t}a", "{t}b"), ("RENAME", "{t}b", "{t}a")]
        with repeating([lambda: other.pipeline(*there_and_back)]):
            counts = {raw("EVAL", "return redis.call('exists', KEYS[1], '{t}b')", 1, "{t}a") for _ in range(300)}
    assert counts == {1}


def test_scripts_that_pick_undeclared_keys_at_random_finish(raw):
    keys = [f"{{t}}{n}" for n in range(1, 2001)]
    raw.pipeline(*[("SET", key, 0) for key in keys])
    script = "for n = 1, 3 do redis.call('incr', KEYS[1] .. math.random(2000)) end"
    assert raw.pipeline(*[("EVAL", script, 1, "{t}")] * 60) == [None] * 60
    counts = [int(it) for it in raw.pipeline(*[("GET", key) for key in keys])]
    assert sum(counts) == 180 and max(counts) < 10


def test_scripts_create_keys_whose_names_they_compute(clients):
    script = "local id = redis.call('incr', KEYS[1]); return redis.call('incr', KEYS[1] .. ':' .. id)"
    assert in_parallel(lambda it: [it.eval(script, 1, "{t}") for _ in range(10)], clients) == [[1] * 10] * 3
    assert clients[0].mget(f"{{t}}:{n}" for n in range(1, 32)) == [*[b"1"] * 30, None]


def test_a_simple_script_that_needs_lua_after_a_write_is_applied_once(raw):
    script = "local count = redis.call('incr', KEYS[1]); return count * ARGV[1]"
    one, three, error, four = raw.pipeline(*[("EVAL", script, 1, "key", factor) for factor in (1, 1.5, "x", 1)])
    assert (one, three, four) == (1, 3, 4) and "user_script:1: attempt to perform arithmetic" in error


@pytest.mark.parametrize("failure", ["error('stop')", "redis.call('incr', KEYS[1])"])
def test_writes_before_a_script_error_are_committed(raw, clients, failure):
    script = f"redis.call('set', KEYS[1], 'before'); {failure}; redis.call('set', KEYS[1], 'after')"
    assert raw("EVAL", script, 1, "key").startswith("-ERR ")
    assert clients[1].get("key") == b"before"


def test_pipelined_scripts_keep_their_order_on_each_key_and_share_commits(raw):
    keys = [f"key{n % 3}" for n in range(300)]
    calls = [("EVAL", READ_THEN_WRITE, 1, key) for key in keys]
    counts = [n // 3 + 1 for n in range(300)]
    assert raw.pipeline(*calls, ("GET", "key0"), calls[0]) == [*counts, b"100", 101]
    # TTLs stand still within a commit, and scripts that run in turn are a sync apart.
    raw("SET", "timed", 1, "EX", 100)
    touch = "redis.call('append', KEYS[1], 'x'); return redis.call('pttl', KEYS[1])"
    assert len(set(raw.pipeline(*[("EVAL", touch, 1, "timed")] * 60))) < 5


def test_a_pipelined_script_with_a_large_reply_or_an_error_runs_once_and_in_order(raw):
    count = ("EVAL", READ_THEN_WRITE, 1, "key")
    large = ("EVAL", f"redis.call('incr', KEYS[1]); return string.rep('x', {MIB})", 1, "key")
    failing = ("EVAL", "redis.call('incr', KEYS[1]); error('stop')", 1, "key")
    endless = ("EVAL", "redis.call('incr', KEYS[1]); while true do end", 1, "key")
    assert raw.pipeline(count, large, count) == [1, b"x" * MIB, 3]
    replies = raw.pipeline(count, failing, ("EVALSHA", "0" * 40, 1, "key"), endless, count)
    assert [reply[0] for reply in replies[1:-1]] == ["-"] * 3
    assert (replies[0], replies[-1]) == (4, 6)


def test_a_loaded_script_runs_on_every_node(clients):
    sha = clients[0].script_load(READ_THEN_WRITE)
    assert [client.evalsha(sha, 1, "key") for client in clients] == [1, 2, 3]


@pytest.mark.parametrize("via", [0, 1], ids=["same node", "other node"])
def test_watch_notices_a_key_that_was_set_and_deleted(raw, clients, via):
    transaction = [("MULTI",), ("SET", "key", "mine"), ("EXEC",)]
    assert raw("WATCH", "key") == "+OK"
    clients[via].set("key", "theirs")
    clients[via].delete("key")
    assert raw.pipeline(*transaction)[-1] is None
    assert raw("GET", "key") is None
    assert raw.pipeline(("WATCH", "key"), *transaction)[-1] == ["+OK"]


def test_watch_notices_a_key_that_is_set_and_deleted_while_exec_is_in_flight(cluster, raw):
    increments = []

    def increment_under_guard():
        other.pipeline(("SET", "{t}guard", 1), ("INCR", "{t}count"), ("DEL", "{t}guard"))
        increments.append("guarded")
        time.sleep(0.01)

    raw("SET", "{t}count", 0)
    with Raw(cluster.nodes[1]) as other, repeating([increment_under_guard]):
        while min(increments.count("guarded"), increments.count("watched")) < 100:
            _, guard, count = raw.pipeline(("WATCH", "{t}guard"), ("GET", "{t}guard"), ("GET", "{t}count"))
            end = "DISCARD" if guard else "EXEC"
            if raw.pipeline(("MULTI",), ("SET", "{t}count", int(count) + 1), (end,))[-1] == ["+OK"]:
                increments.append("watched")
    assert int(raw("GET", "{t}count")) == len(increments)


def test_watch_ignores_other_keys(raw, client):
    assert raw("WATCH", "{t}watched") == "+OK"
    client.set("{t}other", 1)
    client.delete("{t}other")
    assert raw.pipeline(("MULTI",), ("SET", "{t}watched", 1), ("EXEC",))[-1] == ["+OK"]


def by_incr(client):
    return client.incr("counter")


def by_script(client):
    return client.eval(random.choice(["", NEEDS_LUA]) + READ_THEN_WRITE, 1, "counter")


def by_watch(client):
    def increment(pipeline):
        count = int(pipeline.get("counter") or 0) + 1
        pipeline.multi()
        pipeline.set("counter", count)
        return count

    return client.transaction(increment, "counter", value_from_callable=True)


@pytest.mark.parametrize(
    ("ways", "rounds"),
    [([by_incr] * 4, 30), ([by_script] * 4, 30), ([by_incr, by_script, by_watch], 10)],
    ids=["incr", "script", "mixed"],
)
def test_increments_of_one_key_on_all_nodes_are_exact(clients, ways, rounds):
    def work(worker):
        increment, client = worker
        return [increment(client) for _ in range(rounds)]

    counts = sum(in_parallel(work, [(way, client) for way in ways for client in clients]), [])
    assert sorted(counts) == list(range(1, len(counts) + 1))
    assert int(clients[0].get("counter")) == len(counts)


def test_readers_never_see_half_of_a_write_within_a_hash_tag(clients):
    keys, seen = ["{t}a", "{t}b"], set()
    clients[0].mset(dict.fromkeys(keys, 0))

    def transaction():
        clients[0].pipeline().incr(keys[0]).incr(keys[1]).execute()

    def script():
        clients[1].eval(NEEDS_LUA + "redis.call('incr', KEYS[1]); redis.call('incr', KEYS[2])", 2, *keys)

    with repeating([transaction, script]):
        while len(seen) < 50:
            seen.add(tuple(clients[2].mget(keys)))
            seen.add(
                tuple(clients[2].eval("return {redis.call('get', KEYS[1]), redis.call('get', KEYS[2])}", 2, *keys))
            )
    assert all(a == b for a, b in seen)


def test_a_script_sees_an_expired_key_as_absent(client):
    client.set("key", 41, px=20)
    time.sleep(0.1)
    assert client.eval(READ_THEN_WRITE, 1, "key") == 1
    assert client.ttl("key") == -1


@pytest.mark.parametrize("script", ["return io.open", "return os.execute('true')", "return require('os')", "x = 1"])
def test_scripts_are_sandboxed(client, script):
    with pytest.raises(redis.ResponseError):
        client.eval(script, 0)


@pytest.mark.parametrize("tag", ["", "{t}"])
def test_a_transaction_may_read_and_write_many_hash_tags_or_many_keys_of_one(client, tag):
    pipeline = client.pipeline()
    for n in range(1000):
        pipeline.set(f"{tag}{n}", n).get(f"{tag}{n}")
    assert pipeline.execute()[1::2] == [b"%d" % n for n in range(1000)]


def test_a_transaction_on_one_tag_may_have_thousands_of_commands(raw):
    def run(commands):
        return raw.pipeline(("MULTI",), *commands, ("EXEC",))[-1]

    assert run([("INCR", f"{{t}}{n % 2}") for n in range(3000)]) == [n // 2 + 1 for n in range(3000)]
    assert run([("GET", "{t}0")] * 300) == [b"1500"] * 300
    assert run([("INCR", f"{{t}}{n}") for n in range(300)]) == [1501, 1501, *[1] * 298]


def test_a_failed_watch_fails_the_next_transaction(raw):
    transaction = [("MULTI",), ("SET", "key", 1), ("EXEC",)]
    for keys in [(key_in(0), key_in(1)), ("k" * 5000,)]:
        refusal, *_, result = raw.pipeline(("WATCH", *keys), *transaction)
        assert refusal.startswith("-")
        assert result is None
    assert raw("GET", "key") is None
    assert raw.pipeline(*transaction)[-1] == ["+OK"]


def test_an_unknown_digest_fails_only_its_own_command(raw):
    script = f"return {time.time_ns() % 10**9}"
    digest = hashlib.sha1(script.encode()).hexdigest()
    commands = [("EVALSHA", "0" * 40, 0), ("INCR", "key"), ("SCRIPT", "LOAD", script), ("EVALSHA", digest, 0)]
    unknown, *others = raw.pipeline(("MULTI",), *commands, ("EXEC",))[-1]
    assert unknown.startswith("-NOSCRIPT ")
    assert others == [1, digest.encode(), int(script.split()[1])]


def test_a_transaction_that_reads_too_much_in_one_shard_writes_to_no_other(raw):
    large, counters = key_in(0), [key_in(1), key_in(2)]
    raw("SET", large, b"x" * (MIB // 2))
    assert "64 MiB" in raw.transaction(*[("INCR", key) for key in counters], *[("GET", large)] * 200)
    assert raw("KEYS", "*") == [large.encode()]


@pytest.mark.parametrize("shards", [1, 3])
def test_a_transaction_on_large_unrelated_values_applies_each_command_once(raw, shards):
    pages, value = [key_in(n % shards, f"page{n}-") for n in range(24)], b"x" * 200_000

    def run(commands):
        return raw.pipeline(("MULTI",), *commands, ("EXEC",))[-1]

    assert run([("GETSET", key, value) for key in pages]) == [None] * 24
    assert run([it for key in pages for it in [("GET", key), ("APPEND", key, "y")]]) == [value, len(value) + 1] * 24
    assert raw("MGET", *pages) == [value + b"y"] * 24
