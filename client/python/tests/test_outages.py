"""The loops and long waits of both APIs go on through an outage of the whole cluster."""

import contextlib
import math
import time

import pytest
from support import asyncio_clients, waiters

import tercet
from harness.compat.tools.nodes import TIMEOUT, Node, build, wait_for

OUTAGE = 30


def waits_through_an_outage(cluster, client, name, threads):
    """Pauses once while the cluster goes down, and once while it comes back."""
    election, queue = client.election(f"{name}/leader"), client.queue(name)
    term, guard = election.campaign("first:80").acquire(), client.lock(name).acquire()
    leaders, changes = election.observe(), iter(client.cache.watch(f"{name}/config"))
    for number in range(5):
        queue.push(str(number))
    messages = queue.consume(idle=1)
    next(messages).ack()
    assert next(leaders).address == "first:80"

    def in_transaction():
        with client.transaction() as transaction:
            transaction.lock(name, wait=math.inf).acquire()

    standby = threads.submit(election.campaign("standby:80").acquire)
    waiter, transaction = threads.submit(client.lock(name, wait=500).acquire), threads.submit(in_transaction)
    observed, changed = threads.submit(next, filter(None, leaders)), threads.submit(next, changes)
    popped = threads.submit(client.queue(f"{name}/quiet").pop, wait=math.inf)
    wait_for("the waiters", lambda: (waiters(cluster, election.name), waiters(cluster, name)) == (1, 2))
    yield

    consumed = threads.submit(lambda: [it.ack() or it.body for it in messages])
    yield

    client.cache.put(f"{name}/config", "red")
    client.queue(f"{name}/quiet").push("late")
    assert (changed.result(TIMEOUT).value, popped.result(TIMEOUT).body) == (b"red", b"late")
    assert consumed.result(TIMEOUT) == [b"1", b"2", b"3", b"4"]
    assert standby.result(TIMEOUT).valid and waiter.result(TIMEOUT).valid and not term.valid and not guard.valid
    assert observed.result(TIMEOUT).address == "standby:80"
    with pytest.raises((tercet.OutcomeUnknown, tercet.SessionLost)):
        transaction.result(TIMEOUT)
    client.close()
    yield


def test_loops_and_long_waits_survive_an_outage(threads, caplog):
    with build() as cluster, asyncio_clients() as asyncio_client, contextlib.ExitStack() as stack:
        (node,) = cluster.cluster(1)
        clients = [stack.enter_context(create(cluster.servers)) for create in (tercet.Client, asyncio_client)]
        scenarios = [waits_through_an_outage(cluster, it, f"app{n}", threads) for n, it in enumerate(clients)]
        steps = zip(*scenarios, strict=True)
        next(steps)
        node.process.kill()
        node.process.wait()
        next(steps)
        time.sleep(OUTAGE)
        wait_for("the node", Node(cluster, 1, node.address, f"--peers 1={node.address}").is_ready)
        next(steps)
    assert 2 <= caplog.text.count("the cluster is unavailable") <= 6


def test_a_watch_with_a_timeout_reports_an_outage(new_client):
    with build() as cluster:
        (node,) = cluster.cluster(1)
        watch = new_client(cluster.servers, deadline=3).cache.watch("config/")
        assert watch.next(0.1) is None
        node.process.kill()
        node.process.wait()
        with pytest.raises(tercet.DeadlineExceeded):
            watch.next(1)


def test_a_worker_waits_for_a_cluster_that_is_down_at_its_start(threads, caplog):
    with build() as cluster:
        (node,) = cluster.cluster(1)
        with tercet.Client(cluster.servers) as client:
            client.queue("jobs").push("job")
        node.stop()

        with contextlib.closing(tercet.Client(cluster.servers, deadline=1)) as client:
            worker = client.queue("jobs").worker(lambda message: worker.stop())
            running = threads.submit(worker.run)
            wait_for("the warning", lambda: "the cluster is unavailable" in caplog.text)
            wait_for("the node", Node(cluster, 1, node.address, f"--peers 1={node.address}").is_ready)
            running.result(TIMEOUT)
