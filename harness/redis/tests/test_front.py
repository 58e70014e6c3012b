"""A connection gets the same replies on a data thread as on the general path."""

import random

import pytest

from harness.compat.tools.nodes import wait_for
from harness.redis.cluster import LAYOUTS, running
from harness.redis.tests.support import MIB, NEEDS_LUA, RELEASE, SHARDS, WARM_UP, Raw, encode

LIMIT = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], ARGV[1]) end return n"
FORMS = [
    *["GET K", "SET K V", "SET K V NX", "SET K V XX EX 1000", "SET K V KEEPTTL", "SETNX K V", "SETEX K 1000 V"],
    *["INCR K", "DECRBY K V", "DEL K", "UNLINK K", "EXISTS K", "EXPIRE K 1000", "EXPIRE K 0", "PERSIST K"],
    *["EVAL release 1 K V", "EVAL limit 1 K 1000", "EVAL limit 1 K 0"],
]
RARE = ["APPEND K V", "GETSET K V", "SET K V EX 0", "GET", "PING", "MGET K K"]


@pytest.fixture(scope="module", params=LAYOUTS)
def shared_cluster(request):
    with running(SHARDS, layout=request.param) as cluster:
        yield cluster


def hot_commands(raw):
    return int(raw.info("stats")["tercet_hot_commands"])


def draw(dice):
    fill = {"K": lambda: dice.choice("abcd"), "V": lambda: dice.choice(["1", "7", "x", "", str(2**63 - 1)])}
    form = dice.choice(RARE if dice.random() < 0.01 else FORMS)
    return [fill[word]() if word in fill else word for word in form.split()]


def test_random_pipelines_get_the_replies_of_the_general_path(cluster, raw):
    dice, before = random.Random(1), hot_commands(raw)

    def run(connection, commands, start):
        scripts = {"release": start + RELEASE, "limit": start + LIMIT}
        replies = connection.pipeline(*[[scripts.get(word, word) for word in command] for command in commands])
        return [it.partition(" script: ")[0] if isinstance(it, str) else it for it in replies]

    for _ in range(300):
        commands = [draw(dice) for _ in range(dice.choice([1, 5, 30]))]
        with Raw(cluster.nodes[0]) as hot, Raw(cluster.nodes[0]) as general:
            hot.warm_up()
            # A new connection is on the general path, and its scripts run in Lua.
            assert general("SELECT", 1) == "+OK"
            assert run(hot, commands, "") == run(general, commands, NEEDS_LUA), commands
    assert hot_commands(raw) > before + 300 * (WARM_UP - 8) + 200


def test_a_flood_of_writes_is_answered_in_order(raw):
    raw.warm_up()
    assert raw.pipeline(*[("INCR", "count")] * 20_000) == list(range(1, 20_001))


def test_large_replies_wait_for_a_client_that_reads_late(raw, client):
    client.set("large", b"x" * (MIB // 2))
    raw.warm_up()
    raw.socket.sendall(encode("GET", "large") * 40 + encode("INCR", "count"))
    assert client.get("other") is None
    assert [raw.read() for _ in range(41)] == [b"x" * (MIB // 2)] * 40 + [1]


def test_a_client_that_stops_sending_still_gets_its_replies(raw):
    raw.warm_up()
    raw.socket.sendall(encode("INCR", "count") * 100)
    raw.socket.shutdown(1)
    assert [raw.read() for _ in range(100)] == list(range(1, 101))
    assert raw.input.read() == b""


def test_a_connection_on_a_data_thread_is_counted_until_it_closes(cluster, raw):
    def connected():
        return int(raw.info("clients")["connected_clients"])

    with Raw(cluster.nodes[0]) as other:
        other.warm_up()
        during = connected()
    wait_for("the connection to end", lambda: connected() < during)
