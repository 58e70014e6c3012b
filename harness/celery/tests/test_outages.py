"""Celery while no node answers, or the store is full."""

import itertools
import json
import signal
import threading
import time
import traceback

import pytest
from celery import chord, exceptions, group
from celery.app.task import Context

import tercet
from harness.celery.deployment import deployed
from harness.celery.tasks import add, echo, gated, work
from harness.compat.tools.nodes import TIMEOUT, wait_for
from harness.redis.cluster import running
from tercet._blocking._link import Link

QUEUE = "celery/queue/celery"


def test_workers_and_a_waiting_caller_ride_out_an_outage():
    with running(2) as cluster, deployed(f"tercet://{','.join(cluster.build.servers)}") as it:
        workers = [it.worker(f"--pool {pool} --concurrency 1") for pool in ["prefork", "threads", "gevent"]]
        running_chain = (work.s("before", 5) | echo.s())()
        wait_for("the task", it.runs)
        for node in cluster.nodes:
            node.kill()
        with pytest.raises(exceptions.TimeoutError):
            running_chain.get(timeout=30, propagate=False)
        for node in cluster.nodes:
            node.start()
        assert running_chain.get(TIMEOUT, propagate=False) == "before"
        wait_for("remote control", lambda: len(it.app.control.ping(timeout=2)) == 3)
        assert group(add.s(n, 1) for n in range(20))().get(TIMEOUT) == list(range(1, 21))
        assert [worker.poll() for worker in workers] == [None] * 3


def test_a_task_waits_through_an_outage_in_a_process_that_has_never_connected():
    # Celery's own retries would bridge this short outage.
    with running(2) as cluster, deployed(f"tercet://{','.join(cluster.build.servers)}", task_publish_retry=False) as it:
        cases = [
            (gated.s("chain") | echo.s(), "chain"),
            (gated.s("group") | group(echo.s(), echo.s()), ["group"] * 2),
            (gated.s("chord") | chord([echo.s(), echo.s()], echo.s()), ["chord"] * 2),
            (chord([gated.s("part")], echo.s()), ["part"]),
            *[(gated.s(action), action) for action in ["delay", "retry", "replace"]],
        ]
        # Each task gets a child of its own.
        it.worker(f"--pool prefork --concurrency {len(cases) + 1}")
        results = [signature.delay() for signature, _ in cases]
        gated.s("fail").on_error(work.si("errback")).delay()
        wait_for("the tasks", lambda: len(it.runs()) == len(cases) + 1)
        # A second delivery would hide a failure.
        with tercet.Client(cluster.build.servers, deadline=30) as client:
            wait_for("the acks", lambda: not any(client.queue(QUEUE).stats()))
        for node in cluster.nodes:
            node.kill()
        (it.scratch / "go").touch()
        time.sleep(15)
        for node in cluster.nodes:
            node.start()
        assert [result.get(TIMEOUT, propagate=False) for result in results] == [expected for _, expected in cases]
        wait_for("the other successors", lambda: it.runs()["delayed"] and it.runs()["errback"])


@pytest.mark.parametrize("outage", [signal.SIGKILL, signal.SIGSTOP])
def test_an_idle_worker_logs_an_outage_and_stops_at_sigterm(outage):
    with running(2) as cluster, deployed(f"tercet://{','.join(cluster.build.servers)}") as it:
        workers = [it.worker(f"--pool {pool} --concurrency 1") for pool in ["prefork", "threads", "gevent"]]
        for node in cluster.nodes:
            node.process.send_signal(outage)
        wait_for("the warnings", lambda: it.logs().count("the cluster is unavailable") >= len(workers))

        for worker in workers:
            worker.terminate()

        assert [worker.wait(TIMEOUT) for worker in workers] == [0] * len(workers)
        for node in cluster.nodes:
            node.kill()
            node.start()


def fill(cache, prefix):
    """Fills the namespace's budget in every shard."""
    numbers = itertools.count()
    for size in 20_000, 1_000, 1:
        refusals = 0
        while refusals < 40:
            try:
                cache.put(f"{prefix}/{next(numbers)}", bytes(size))
            except tercet.Refused:
                refusals += 1


def test_tasks_wait_for_room_in_a_full_result_store(cluster):
    cluster.tool("cache namespace set full --budget 1MiB --eviction never")
    url = f"tercet://{','.join(cluster.build.servers)}/full"
    with deployed(url, task_track_started=True) as it, tercet.Client(cluster.build.servers) as client:
        it.worker("--concurrency 3")
        parts = chord([gated.s("part")], echo.s())()
        wait_for("the part", it.runs)
        fill(client.cache, "full/old")
        with pytest.raises(tercet.Refused, match="state-full"):
            it.app.backend.store_result("outside", "a task", "SUCCESS")

        results = [work.delay("plain"), (work.s("chain") | echo.s())()]
        (it.scratch / "go").touch()
        wait_for("the warnings", lambda: it.logs().count("the store is full") >= 3)
        cluster.tool("cache namespace set full --budget 8MiB")

        assert [result.get(TIMEOUT) for result in [parts, *results]] == [["part"], "plain", "chain"]
        assert it.runs() == {"part": 1, "plain": 1, "chain": 1}


@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_time_limits_leave_out_the_wait_for_room_in_each_pool(cluster, pool):
    cluster.tool(f"cache namespace set {pool} --budget 1MiB --eviction never")
    url = f"tercet://{','.join(cluster.build.servers)}/{pool}"
    limits = {"task_soft_time_limit": 4, "task_time_limit": 5}
    with deployed(url, task_track_started=True, **limits) as it, tercet.Client(cluster.build.servers) as client:
        it.worker(f"--pool {pool} --concurrency 2")
        fill(client.cache, f"{pool}/old")
        short = work.delay("short")
        endless = work.delay("endless", 3600)
        wait_for("the warning", lambda: "the store is full" in it.logs())
        time.sleep(7)

        cluster.tool(f"cache namespace set {pool} --budget 8MiB")

        assert short.get(TIMEOUT) == "short"
        with pytest.raises((exceptions.SoftTimeLimitExceeded, exceptions.TimeLimitExceeded)):
            endless.get(TIMEOUT)
        assert it.runs() == {"short": 1, "endless": 1}


def test_a_first_worker_waits_for_room_to_store_its_bindings(cluster):
    cluster.tool("cache namespace set first --budget 1MiB --eviction never")
    url = f"tercet://{','.join(cluster.build.servers)}/first"
    with deployed(url) as it, tercet.Client(cluster.build.servers) as client:
        fill(client.cache, "first/old")
        stopped, _ = it.spawn("worker --hostname stopped@test --concurrency 1")
        it.spawn("worker --hostname patient@test --concurrency 1")
        wait_for("the warnings", lambda: it.logs().count("the starting worker waits for room") >= 2)

        stopped.terminate()
        assert stopped.wait(TIMEOUT) == 0

        cluster.tool("cache namespace set first --budget 8MiB")
        assert add.delay(1, 2).get(TIMEOUT) == 3


class Stalls:
    """Stops all nodes for a while, once for each place in `tercet.celery` that calls the cluster."""

    def __init__(self, cluster, seconds):
        self.nodes, self.seconds = cluster.nodes, seconds
        self.places, self.timer = set(), None

    def before_call(self):
        place = tuple((it.filename, it.lineno) for it in traceback.extract_stack() if "/tercet/celery/" in it.filename)
        if place not in self.places:
            self.places.add(place)
            self.wait()
            self.send(signal.SIGSTOP)
            self.timer = threading.Timer(self.seconds, self.send, [signal.SIGCONT])
            self.timer.start()

    def send(self, number):
        for node in self.nodes:
            node.process.send_signal(number)

    def wait(self):
        if self.timer is not None:
            self.timer.join()


def test_a_chords_last_part_rides_out_an_outage_at_each_of_its_calls(monkeypatch):
    deadline = 0.5
    options = {"deadline": deadline, "session_ttl": 60}
    settings = {"broker_transport_options": options, "result_backend_transport_options": options}
    settings["result_chord_join_timeout"] = deadline
    with running(2) as cluster, deployed(f"tercet://{','.join(cluster.build.servers)}", **settings) as it:
        app, stalls, open_link = it.app, Stalls(cluster, 3 * deadline), Link.open

        def finish(task, group_id):
            app.backend.mark_as_done(task, task, Context(id=task, group=group_id, group_index=0, chord=echo.s()))

        with monkeypatch.context() as patch:
            patch.setattr("tercet.celery._cluster.current_task", echo)
            app.backend.set_chord_size("flat", 1)
            app.backend.set_chord_size("nested", 2)
            header = [app.AsyncResult("b"), app.GroupResult("inner", [app.AsyncResult("c")])]
            app.backend.apply_chord(("nested", header), echo.s())
            finish("c", "nested")
            patch.setattr(Link, "open", lambda link: stalls.before_call() or open_link(link))
            try:
                finish("a", "flat")
                finish("b", "nested")
            finally:
                stalls.wait()
        assert len(stalls.places) > 10
        with tercet.Client(cluster.build.servers, deadline=30) as client:
            assert json.loads(client.cache.get("celery/result/{a}"))["result"] == "a"
            sent = [json.loads(task.body.partition(b"\n")[2])[0] for task in iter(client.queue(QUEUE).pop, None)]
        assert sent == [[["a"]], [["b", ["c"]]]]
