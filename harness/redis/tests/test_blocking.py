"""Blocking commands across nodes, leader changes and disconnections."""

import contextlib
import select
import time

import pytest

from harness.compat.tools.nodes import wait_for
from harness.redis.cluster import running
from harness.redis.tests.support import SHARDS, Raw, add_tenant, in_parallel, logged_in

# A command that waits, and one that gives it an element.
LIST = (("BLPOP", "jobs", 0), lambda n: ("RPUSH", "jobs", n))
MOVE = (("BLMOVE", "jobs", "taken", "LEFT", "RIGHT", 0), LIST[1])
SORTED = (("BZPOPMIN", "absent", "jobs", 0), lambda n: ("ZADD", "jobs", n, n))
each_kind = pytest.mark.parametrize(("wait", "push"), [LIST, MOVE, SORTED], ids=["list", "move", "sorted"])


@pytest.fixture(scope="module")
def shared_cluster():
    with running(SHARDS, layout="single") as cluster:
        yield cluster


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def count_blocked(node):
    with Raw(node) as raw:
        return int(raw.info("clients")["blocked_clients"])


def block(stack, node, command):
    """A new connection that waits in a command."""
    before, waiter = count_blocked(node), stack.enter_context(Raw(node))
    waiter.send(*command)
    wait_for("the command to block", lambda: count_blocked(node) > before)
    # A command counts as blocked just before its shard learns of the wait.
    time.sleep(0.05)
    return waiter


def element_of(reply):
    return int(reply[1] if isinstance(reply, list) else reply)


def are_silent(waiters, seconds=0):
    return not select.select([it.socket for it in waiters], [], [], seconds)[0]


@each_kind
def test_waiters_of_all_nodes_are_served_in_order(cluster, raw, stack, wait, push):
    waiters = [block(stack, node, wait) for node in cluster.nodes * 3]
    for n in range(3):
        assert raw(*push(n)) == 1
        assert element_of(waiters[n].read()) == n
    assert are_silent(waiters[3:])
    raw.transaction(*map(push, range(3, 9)))
    assert [element_of(it.read()) for it in waiters[3:]] == list(range(3, 9))
    assert raw("EXISTS", "jobs") == 0


@each_kind
def test_a_waiter_that_has_disconnected_takes_nothing(cluster, raw, stack, wait, push):
    gone = [block(stack, node, wait) for node in cluster.nodes]
    last = block(stack, cluster.nodes[1], wait)
    for waiter in gone:
        waiter.close()
    wait_for("the nodes to notice", lambda: sum(map(count_blocked, cluster.nodes)) == 1)
    assert raw(*push(0)) == 1
    assert element_of(last.read()) == 0
    assert raw(*push(1)) == 1
    time.sleep(0.3)
    assert element_of(raw(*wait)) == 1


def test_a_disconnection_is_noticed_behind_a_long_pipeline(cluster, raw, stack):
    node = cluster.nodes[1]
    waiter = block(stack, node, LIST[0])
    waiter.socket.sendall(b"PING\r\n" * 150_000)
    waiter.close()

    wait_for("the node to notice", lambda: count_blocked(node) == 0)
    assert raw("RPUSH", "jobs", 1) == 1
    time.sleep(0.3)
    assert raw("LLEN", "jobs") == 1


def test_a_wait_ends_when_its_caller_loses_a_permission(secure_cluster):
    node = secure_cluster.nodes[1]
    name, token = add_tenant(secure_cluster, ["cache:read,cache:write"])
    with logged_in(node, token) as waiter, logged_in(node, token) as other:
        waiter.send(*MOVE[0])
        wait_for("the command to block", lambda: other.info("clients")["blocked_clients"] == "1")

        secure_cluster.tool(f"auth role set {name} --allow cache:read,cache:write=redis0/{{db0}}jobs")
        assert waiter.read().startswith("-NOPERM")


def test_a_script_wakes_a_waiter_and_an_element_that_it_takes_back_does_not(cluster, raw, stack):
    waiter = block(stack, cluster.nodes[1], LIST[0])
    assert raw("EVAL", "redis.call('rpush', 'jobs', 1) return redis.call('lpop', 'jobs')", 0) == b"1"
    assert are_silent([waiter], 0.2)
    assert raw("EVAL", "return redis.call('rpush', 'jobs', 2)", 0) == 1
    assert waiter.read() == [b"jobs", b"2"]


def test_a_pop_that_races_its_timeout_loses_nothing(cluster):
    def work(n):
        with Raw(cluster.nodes[n % 3]) as raw:
            if n == 0:
                for number in range(200):
                    assert raw("RPUSH", "jobs", number) > 0
                assert raw("SET", "ended", 1) == "+OK"
            taken = []
            while raw.transaction(("EXISTS", "ended"), ("LLEN", "jobs")) != [1, 0]:
                taken += [element_of(it) for it in [raw("BLPOP", "jobs", 0.004)] if it]
            return taken

    assert sorted(sum(in_parallel(work, range(6)), [])) == list(range(200))


def test_waiters_keep_their_order_through_the_loss_of_the_leader(stack):
    with running(SHARDS, layout="single") as cluster, Raw(cluster.nodes[0]) as raw:
        *survivors, victim = cluster.nodes
        cluster.make_leader(victim)
        assert raw("XADD", "events", "1-1", "old", 1) == b"1-1"
        doomed = block(stack, victim, LIST[0])
        waiters = [block(stack, node, LIST[0]) for node in survivors * 3]
        readers = [block(stack, node, ("XREAD", "BLOCK", 0, "STREAMS", "events", "$")) for node in survivors]
        limited = block(stack, survivors[0], ("BLPOP", "absent", 3))

        cluster.kill_leader(victim)
        with pytest.raises(ConnectionError):
            doomed.read()
        assert limited.read() is None
        wait_for("a new leader", lambda: raw("SET", "key", 1) == "+OK")
        # In all, they wait for longer than any other command may take.
        assert are_silent(waiters + readers, 2)

        assert raw("RPUSH", "jobs", *range(7)) == 7
        assert [element_of(it.read()) for it in waiters] == list(range(6))
        assert raw("LRANGE", "jobs", 0, -1) == [b"6"]
        assert raw("XADD", "events", "2-1", "new", 2) == b"2-1"
        assert [it.read() for it in readers] == [[[b"events", [[b"2-1", [b"new", b"2"]]]]]] * 2


def test_a_waiter_follows_its_key_through_a_split(stack):
    with running(1, layout="single") as cluster, Raw(cluster.nodes[0]) as raw:
        waiters = [block(stack, node, LIST[0]) for node in cluster.nodes]
        cluster.tool("cluster split --shards 4")
        assert are_silent(waiters)
        assert raw("RPUSH", "jobs", 0, 1, 2) == 3
        assert sorted(element_of(it.read()) for it in waiters) == [0, 1, 2]
