"""A client that misbehaves gets an error or loses its own connection, and the node keeps serving the others."""

import contextlib
import re
import select
import time
from pathlib import Path

import pytest

from harness.redis.tests.support import MIB, NEEDS_LUA, ONE_FROM_LUA, Raw, encode


def resident_bytes(node):
    return int(re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1]) << 10


@pytest.mark.parametrize(
    "frame",
    [
        b"*x\r\n",
        b"*99999999999999999999\r\n",
        b"*1\r\n:1\r\n",
        b"*1\r\n*1\r\n",
        b"*1\r\n$-5\r\n",
        b"*1\r\n$x\r\n",
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$99999999999\r\n",
        b'SET k "unbalanced\r\n',
        pytest.param(b"x" * 70_000, id="endless line"),
    ],
)
def test_a_malformed_frame_ends_only_its_connection(cluster, raw, frame):
    with Raw(cluster.nodes[0]) as bad:
        bad.socket.sendall(encode("SET", "before", 1) + frame)
        assert bad.read() == "+OK"
        assert bad.read().startswith("-ERR Protocol error")
        with pytest.raises(ConnectionError):
            bad.read()
    assert raw("KEYS", "*") == [b"before"]


def test_the_error_that_ends_a_connection_follows_all_of_a_transactions_reply(raw):
    commands = [("MULTI",), ("SET", "key", 1), ("DBSIZE",), ("EXEC",)]
    raw.socket.sendall(b"".join(encode(*it) for it in commands) + b"*x\r\n")
    assert [raw.read() for _ in commands][-1] == ["+OK", 1]
    assert raw.read().startswith("-ERR Protocol error")


def test_a_frame_may_arrive_byte_by_byte(raw):
    for byte in encode("SET", "key", "a\r\nb") + b"GET key\r\n":
        raw.socket.sendall(bytes([byte]))
        time.sleep(0.002)
    assert [raw.read(), raw.read()] == ["+OK", b"a\r\nb"]


def test_a_closed_connection_leaves_no_partial_command_or_transaction(cluster, raw):
    with Raw(cluster.nodes[0]) as cut, Raw(cluster.nodes[0]) as abandoned:
        cut.socket.sendall(encode("SET", "cut", "value")[:-4])
        assert abandoned.pipeline(("MULTI",), ("SET", "queued", 1)) == ["+OK", "+QUEUED"]
    assert raw("SET", "after", 1) == "+OK"
    assert raw("KEYS", "*") == [b"after"]


def test_oversized_values_and_keys_are_refused(cluster, raw):
    largest = b"x" * MIB
    assert raw("SET", "key", largest) == "+OK"
    for command in [
        ("SET", "key", largest + b"x"),
        ("APPEND", "key", "x"),
        ("SETRANGE", "key", MIB, "x"),
        ("EVAL", "return redis.call('set', KEYS[1], string.rep('x', 2^20 + 1))", 1, "key"),
        ("SET", "k" * 4097, 1),
    ]:
        assert raw(*command).startswith("-ERR "), command[0]
    with Raw(cluster.nodes[0]) as bad, contextlib.suppress(ConnectionError):
        assert bad("SET", "key", largest * 64).startswith("-ERR ")
    assert raw("KEYS", "*") == [b"key"]
    assert raw("GET", "key") == largest


def test_an_endless_script_is_stopped_while_others_are_served(cluster, raw):
    with Raw(cluster.nodes[0]) as bad:
        bad.socket.sendall(encode("EVAL", "while true do pcall(function() while true do end end) end", 1, "key"))
        served = 0
        while not select.select([bad.socket], [], [], 0.02)[0]:
            served += 1
            assert raw("INCR", "other") == served
        assert served > 1
        assert bad.read().startswith("-")
    assert raw("EVAL", ONE_FROM_LUA, 1, "key") == 1


def test_a_pipeline_of_endless_scripts_does_not_delay_those_of_others(cluster, raw):
    with Raw(cluster.nodes[0]) as bad:
        bad.socket.sendall(b"".join(encode("EVAL", "while true do end", 1, f"busy{n}") for n in range(8)))
        served = 0
        while not select.select([bad.socket], [], [], 0.02)[0]:
            served += raw("EVAL", ONE_FROM_LUA, 1, "key")
        # Behind the pipeline's scripts, at most one call a second would be served.
        assert served > 8
        assert all(bad.read().startswith("-") for _ in range(8))


@pytest.mark.parametrize(
    "script",
    ["local s = 'x' while true do s = s .. s end", "local function f() return 1 + f() end return f()"],
    ids=["heap", "stack"],
)
def test_a_script_that_exhausts_its_memory_is_stopped(raw, script):
    assert raw("EVAL", script, 0).startswith("-")
    assert raw("EVAL", ONE_FROM_LUA, 0) == 1


def test_a_slow_reader_costs_the_node_bounded_memory(cluster, raw):
    node = cluster.nodes[0]
    raw("SET", "large", b"x" * MIB)
    before = resident_bytes(node)
    with Raw(node) as slow:
        slow.socket.sendall(encode("GET", "large") * 2000)
        for n in range(1, 41):
            assert raw("INCR", "counter") == n
            assert resident_bytes(node) - before < 400 * MIB
            time.sleep(0.05)
    assert raw("STRLEN", "large") == MIB


@pytest.mark.parametrize(
    ("command", "error"),
    [(("GET", "{t}large"), "exceed 64 MiB"), (("EVAL", "while true do end", 1, "{t}large"), "over 1 s")],
    ids=["replies", "time"],
)
def test_a_transaction_over_a_limit_is_discarded(raw, command, error):
    raw("SET", "{t}large", b"x" * (MIB // 2))
    assert error in raw.pipeline(("MULTI",), ("INCR", "{t}count"), *[command] * 1000, ("EXEC",))[-1]
    assert raw("GET", "{t}count") is None


def peak_bytes(node):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1]) << 10


APPEND = NEEDS_LUA + "return redis.call('append', KEYS[1], 'x')"


@pytest.mark.parametrize(
    "commands",
    [
        [("SETRANGE", f"{{t}}{n}", MIB - 10, "x") for n in range(2000)],
        [("EVAL", APPEND, 1, "{t}large")] * 2000,
        [("COMMAND",)] * 2000,
    ],
    ids=["padding", "appends", "descriptions"],
)
def test_a_short_transaction_costs_the_nodes_bounded_memory(cluster, raw, commands):
    raw("SET", "{t}large", b"x" * (MIB - 5000))
    for node in cluster.nodes:
        Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
    before = [peak_bytes(node) for node in cluster.nodes]

    reply = raw.transaction(*commands)
    assert reply.startswith("-ERR ") if isinstance(reply, str) else len(reply) == len(commands)
    limit = (40 if commands[0] == ("COMMAND",) else 300) * MIB
    assert max(peak_bytes(node) - it for node, it in zip(cluster.nodes, before, strict=True)) < limit


def test_many_patterns_cost_the_node_bounded_memory(cluster, raw):
    before, pattern = resident_bytes(cluster.nodes[0]), "[a]" * 680
    # A debug build needs many seconds of CPU time for these patterns.
    raw.socket.settimeout(180)
    assert raw("CONFIG", "GET", *[pattern] * 2000, "save", "sav?") == [b"save", b""]
    assert raw.pipeline(("MULTI",), *[("KEYS", pattern)] * 1500, ("EXEC",))[-1] == [[]] * 1500
    assert resident_bytes(cluster.nodes[0]) - before < 150 * MIB
