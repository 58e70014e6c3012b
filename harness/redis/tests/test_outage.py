"""What clients see while their node has no majority, or no free Lua thread."""

import contextlib
import signal
import time

import pytest

from harness.compat.tools.nodes import pause, wait_for
from harness.redis.cluster import LAYOUTS, running
from harness.redis.tests.support import Raw, encode, in_parallel

SKIPPED = "-TRYAGAIN an earlier request timed out"
INCREMENT = "return redis.call('incr', KEYS[1])"
ALLOWED_VALUES = {"-TRYAGAIN": [None], "-TIMEOUT": [None, b"1"], "1": [b"1"]}


def check_outcomes(raw, replies):
    """Each key was incremented by one command. Its value must agree with that command's reply."""
    for key, reply in replies.items():
        assert raw("GET", key) in ALLOWED_VALUES[str(reply).split()[0]], (key, reply)


def test_a_pipeline_waits_once_in_an_outage_and_its_errors_are_true():
    with running(1) as cluster, contextlib.ExitStack() as stack:
        connections = [stack.enter_context(Raw(cluster.nodes[0])) for _ in range(24)]
        assert connections[0]("SET", "key", 1) == "+OK"
        for node in cluster.nodes[1:]:
            pause(node.process)

        unknown = []

        def send(n):
            # The first commands use up the requests that may be in flight. The last find a batch that has waited long.
            time.sleep(0.03 * n if n < 20 else 2.5)
            first = ("INCR", n) if n % 2 else ("EVAL", INCREMENT, 1, n)
            # This is longer than the node's first read.
            rest = [("GET", "key"), ("INCR", "key"), ("EVAL", INCREMENT, 1, "key"), ("DBSIZE",)] * 30
            failed, *replies, echo = connections[n].pipeline(first, *rest, ("ECHO", "local"))
            # The commands before the first DBSIZE may have been sent with the first one.
            assert all(it.startswith(("-TIMEOUT", "-TRYAGAIN")) for it in replies[:3]), replies
            assert all(it.startswith(SKIPPED) for it in replies[3:]), replies
            unknown.extend(it for it in replies[1:3] if it.startswith("-TIMEOUT"))
            assert echo == b"local"
            assert not connections[n]("GET", "key").startswith(SKIPPED)
            return n, failed

        replies = dict(in_parallel(send, range(len(connections))))
        for node in cluster.nodes[1:]:
            node.process.send_signal(signal.SIGCONT)
        wait_for("the cluster to take writes", lambda: connections[0]("SET", "other", 1) == "+OK")
        assert 1 <= int(connections[0]("GET", "key")) <= 1 + len(unknown)
        check_outcomes(connections[0], replies)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_long_pipeline_of_writes_waits_once_in_an_outage_and_its_errors_are_true(layout):
    with running(1, layout=layout) as cluster, Raw(cluster.nodes[0]) as raw:
        assert raw("GET", "key") is None
        for node in cluster.nodes[1:]:
            pause(node.process)
        replies = raw.pipeline(*[("INCR", n) for n in range(1500)], ("GET", "key"))
        assert replies[0].startswith(("-TIMEOUT", "-TRYAGAIN")) and replies[-1].startswith(SKIPPED)
        for node in cluster.nodes[1:]:
            node.process.send_signal(signal.SIGCONT)
        wait_for("the cluster to take writes", lambda: raw("SET", "other", 1) == "+OK")
        check_outcomes(raw, dict(enumerate(replies[:-1])))


def test_a_script_that_waited_too_long_gets_a_true_error(cluster, raw):
    with contextlib.ExitStack() as stack:
        busy = [stack.enter_context(Raw(cluster.nodes[0])) for _ in range(16)]
        slow = "redis.call('incr', KEYS[1]); while ARGV[1] == '1' do end; return 1"
        for n, connection in enumerate(busy):
            connection.socket.sendall(encode("EVAL", slow, 1, f"{{t}}{n}", n % 2))
        replies = [it.read() for it in busy]
    assert any(str(it).startswith(("-TRYAGAIN", "-TIMEOUT")) for it in replies)
    assert raw("EVAL", INCREMENT, 1, "{t}last") == 1
    check_outcomes(raw, {f"{{t}}{n}": replies[n] for n in range(0, 16, 2)})


def test_a_node_finds_the_new_leaders_while_one_that_it_has_never_reached_is_stalled():
    with running(3, layout="single") as cluster:
        stalled, serving, _ = cluster.nodes

        def write(database):
            with Raw(serving) as raw:
                assert raw("SELECT", database) == "+OK"
                wait_for("a write to succeed", lambda: raw("SET", "key", 1) == "+OK")

        pause(stalled.process)
        try:
            in_parallel(write, range(16))
        finally:
            stalled.process.send_signal(signal.SIGCONT)
