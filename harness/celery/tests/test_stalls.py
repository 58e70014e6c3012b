"""No task runs twice when the cluster is paused, or a worker is."""

import contextlib
import os
import signal
import threading
import time

import kombu
import pytest

import tercet
from harness.celery.deployment import deployed
from harness.celery.tasks import gated, work
from harness.compat.tools.nodes import TIMEOUT, wait_for
from harness.redis.cluster import running


@pytest.fixture(scope="module")
def cluster():
    """These tests pause their nodes, so they do not share those of the others."""
    with running(2) as cluster:
        yield cluster


def send(processes, number):
    for process in processes:
        process.send_signal(number)
        if number == signal.SIGSTOP:
            os.waitid(os.P_PID, process.pid, os.WSTOPPED)


@contextlib.contextmanager
def paused(processes):
    send(processes, signal.SIGSTOP)
    try:
        yield
    finally:
        send(processes, signal.SIGCONT)


def nodes_of(cluster):
    return [node.process for node in cluster.nodes]


def options(**values):
    return {"broker_transport_options": values, "result_backend_transport_options": values}


def test_a_publish_that_is_retried_in_a_stall_queues_one_task(cluster, url):
    with deployed(url) as it:
        work.delay("before")
        send(nodes_of(cluster), signal.SIGSTOP)
        threading.Timer(13, send, [nodes_of(cluster), signal.SIGCONT]).start()

        work.delay("stalled")

        it.worker("--concurrency 1")
        work.delay("after").get(TIMEOUT)
        assert it.runs() == {"before": 1, "stalled": 1, "after": 1}


def test_a_task_whose_caller_gave_up_is_not_queued_later(cluster, url, prefix):
    with deployed(url, **options(deadline=2)) as it, tercet.Client(cluster.build.servers, deadline=30) as client:
        work.delay("before")
        for node in cluster.nodes:
            node.kill()
        # A call that is sent before the client has noticed the outage stays open.
        with pytest.raises(tercet.DeadlineExceeded):
            it.app.backend.get_state("any")
        with contextlib.suppress(kombu.exceptions.OperationalError):
            work.delay("given up")

        for node in cluster.nodes:
            node.start()
        cluster.wait_until_ready()
        work.apply_async(["after"], retry_policy={"max_retries": None})

        assert client.queue(f"{prefix}/queue/celery").stats().ready == 2


def test_running_and_reserved_tasks_run_once_through_a_stall(cluster, url, prefix):
    with deployed(url, **options(session_ttl=6)) as it, tercet.Client(cluster.build.servers, deadline=30) as client:
        for pool in ["prefork", "threads", "gevent"]:
            it.worker(f"--pool {pool} --concurrency 1")
        labels = [str(number) for number in range(12)]
        results = [work.delay(label, 2) for label in labels]
        wait_for("the first tasks", lambda: len(it.runs()) >= 3)

        with paused(nodes_of(cluster)):
            time.sleep(10)

        assert [result.get(TIMEOUT) for result in results] == labels
        wait_for("the acks", lambda: not any(client.queue(f"{prefix}/queue/celery").stats()))
        assert it.runs() == dict.fromkeys(labels, 1)


@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_a_worker_that_lost_its_deliveries_adopts_what_it_runs_and_starts_nothing_twice(cluster, url, prefix, pool):
    with deployed(url, **options(session_ttl=2)) as it, tercet.Client(cluster.build.servers, deadline=30) as client:
        queue = client.queue(f"{prefix}/queue/celery")
        worker = it.worker(f"--pool {pool} --concurrency 1")
        results = [work.delay("running", 3), work.delay("reserved")]
        wait_for("the deliveries", lambda: it.runs() and queue.stats().in_flight == 2)

        with paused([worker]):
            wait_for("the loss", lambda: queue.stats().ready == 2)

        assert [result.get(TIMEOUT) for result in results] == ["running", "reserved"]
        wait_for("the acks", lambda: not any(queue.stats()))
        assert it.runs() == {"running": 1, "reserved": 1}


@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_a_worker_starts_no_task_that_another_consumer_has_taken_over(cluster, url, prefix, pool):
    with deployed(url, **options(session_ttl=2)) as it, tercet.Client(cluster.build.servers, deadline=30) as client:
        queue = client.queue(f"{prefix}/queue/celery")
        worker = it.worker(f"--pool {pool} --concurrency 1")
        work.delay("running", 3)
        work.delay("reserved")
        wait_for("the deliveries", lambda: it.runs() and queue.stats().in_flight == 2)

        with paused([worker]), kombu.Connection(url) as other:
            wait_for("the loss", lambda: queue.stats().ready == 2)
            assert other.default_channel.queue_purge("celery") == 2

        assert work.delay("later").get(TIMEOUT) == "later"
        assert it.runs() == {"running": 1, "later": 1}


@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_a_warm_shutdown_acknowledges_its_last_task_in_each_pool(cluster, url, prefix, pool):
    with deployed(url) as it, tercet.Client(cluster.build.servers, deadline=30) as client:
        worker = it.worker(f"--pool {pool} --concurrency 1")
        result = work.delay("last", 5)
        wait_for("the task", it.runs)

        worker.terminate()

        assert worker.wait(TIMEOUT) == 0
        assert result.get(TIMEOUT) == "last"
        assert not any(client.queue(f"{prefix}/queue/celery").stats())


def test_a_new_child_that_sends_a_task_in_a_stall_outlasts_its_time_limit(cluster, url):
    with deployed(url, task_soft_time_limit=5) as it:
        it.worker("--pool prefork --concurrency 1")
        result = gated.delay("delay")
        wait_for("the task", it.runs)

        with paused(nodes_of(cluster)):
            (it.scratch / "go").touch()
            time.sleep(8)

        assert result.get(TIMEOUT) == "delay"
        wait_for("the task that it sent", lambda: it.runs()["delayed"])
