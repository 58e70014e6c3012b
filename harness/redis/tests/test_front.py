"""Pipelines, slow readers and closing connections, and the port's own figures."""

import random
import urllib.request

import pytest

from harness.compat.tools.nodes import wait_for
from harness.redis.cluster import LAYOUTS, running
from harness.redis.tests.support import MIB, NEEDS_LUA, RELEASE, SHARDS, TIMEOUT, Raw, encode

LIMIT = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], ARGV[1]) end return n"
FORMS = [
    *["GET K", "SET K V", "SET K V NX", "SET K V XX EX 1000", "SET K V KEEPTTL", "SETNX K V", "SETEX K 1000 V"],
    *["INCR K", "DECRBY K V", "DEL K", "UNLINK K", "EXISTS K", "EXPIRE K 1000", "EXPIRE K 0", "PERSIST K"],
    *["EVAL release 1 K V", "EVAL limit 1 K 1000", "EVAL limit 1 K 0"],
]
RARE = ["APPEND K V", "GETSET K V", "SET K V EX 0", "GET", "PING", "MGET K K"]


# Below feature level 24, as during an upgrade, the shards run no steps.
@pytest.fixture(scope="module", params=[*((it, 24) for it in LAYOUTS), ("single", 23), ("spread", 18)], ids=str)
def shared_cluster(request):
    layout, level = request.param
    with running(SHARDS, f"--level-max {level}", layout=layout) as cluster:
        yield cluster


def draw(dice):
    fill = {"K": lambda: dice.choice("abcd"), "V": lambda: dice.choice(["1", "7", "x", "", str(2**63 - 1)])}
    form = dice.choice(RARE if dice.random() < 0.1 else FORMS)
    return [fill[word]() if word in fill else word for word in form.split()]


def test_pipelines_and_shortcuts_get_the_replies_of_single_commands_and_lua(cluster, raw):
    dice = random.Random(1)

    def run(connection, commands, start):
        scripts = {"release": start + RELEASE, "limit": start + LIMIT}
        replies = connection.pipeline(*[[scripts.get(word, word) for word in command] for command in commands])
        return [it.partition(" script: ")[0] if isinstance(it, str) else it for it in replies]

    with Raw(cluster.nodes[1]) as single:
        assert single("SELECT", 1) == "+OK"
        for _ in range(150):
            commands = [draw(dice) for _ in range(dice.choice([1, 5, 30]))]
            expected = [run(single, [command], NEEDS_LUA)[0] for command in commands]
            assert run(raw, commands, "") == expected, commands


def test_a_flood_of_writes_is_answered_in_order(raw):
    assert raw.pipeline(*[("INCR", "count")] * 20_000) == list(range(1, 20_001))


def test_large_replies_wait_for_a_client_that_reads_late(raw, client):
    client.set("large", b"x" * (MIB // 2))
    raw.socket.sendall(encode("GET", "large") * 40 + encode("INCR", "count"))
    assert client.get("other") is None
    assert [raw.read() for _ in range(41)] == [b"x" * (MIB // 2)] * 40 + [1]


def test_a_client_that_stops_sending_still_gets_its_replies(raw):
    raw.socket.sendall(encode("INCR", "count") * 100)
    raw.socket.shutdown(1)
    assert [raw.read() for _ in range(100)] == list(range(1, 101))
    assert raw.input.read() == b""


def test_a_conditional_write_takes_effect_after_some_that_had_none(cluster, raw):
    with Raw(cluster.nodes[1]) as holder:
        for _ in range(3):
            assert holder("SET", "lock", "theirs") == "+OK"
            assert [raw("SET", "lock", "mine", "NX") for _ in range(3)] == [None] * 3
            assert holder("DEL", "lock") == 1

            take, release = ("SET", "lock", "mine", "NX"), ("DEL", "lock")
            replies = raw.pipeline(release, ("GET", "lock"), take, ("GET", "lock"), take, release, release)
            assert replies == [0, None, "+OK", b"mine", None, 1, 0]


def test_a_connection_is_counted_until_it_closes(cluster, raw):
    def connected():
        return int(raw.info("clients")["connected_clients"])

    with Raw(cluster.nodes[0]) as other:
        assert other("GET", "key") is None
        during = connected()
    wait_for("the connection to end", lambda: connected() < during)


def test_commands_are_counted_by_name_in_info_and_in_the_metrics(cluster, raw):
    def counts():
        fields = raw.info("commandstats").get("cmdstat_decrby", "calls=0,failed_calls=0")
        figures = dict(field.split("=") for field in fields.split(","))
        return int(figures["calls"]), int(figures["failed_calls"])

    calls, failed = counts()
    raw.pipeline(("DECRBY", "count", 1), ("DECRBY", "count", 2), ("DECRBY", "count", "x"))
    assert counts() == (calls + 3, failed + 1)
    assert not any(name.startswith("cmdstat_") for name in raw.info("default"))

    with urllib.request.urlopen(f"http://{cluster.nodes[0].http}/metrics", timeout=TIMEOUT) as response:
        metrics = dict(line.rsplit(" ", 1) for line in response.read().decode().splitlines() if line[0] != "#")
    assert float(metrics['tercet_redis_commands_total{command="decrby"}']) == calls + 3
    assert float(metrics['tercet_redis_command_errors_total{command="decrby"}']) == failed + 1
    assert float(metrics["tercet_redis_connections"]) >= 1


def test_the_slow_log_names_a_slow_command_with_its_key_and_client(raw):
    assert raw.pipeline(("CLIENT", "SETNAME", "slowpoke"), ("SLOWLOG", "RESET")) == ["+OK", "+OK"]
    assert raw("EVAL", "while true do end", 1, "busy").startswith("-")

    _, _, micros, words, _, name = raw("SLOWLOG", "GET", 1)[0]
    assert (words, name) == ([b"eval", b"busy"], b"slowpoke")
    assert micros >= 1_000_000
    assert raw("SLOWLOG", "LEN") >= 1
    assert raw("SLOWLOG", "GET", -2).startswith("-ERR ")
