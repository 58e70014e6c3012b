"""Celery's features, with real workers."""

import json
import re
import subprocess
import sys
import time

import pytest
from celery import chain, chord, exceptions, group
from celery.app.task import Context
from celery.utils import worker_direct
from kombu import Exchange
from kombu.common import Broadcast

import tercet
from harness.celery.deployment import deployed, kill
from harness.celery.tasks import add, echo, fail, flaky, report, total, work
from harness.compat.tools.nodes import ROOT, TIMEOUT, wait_for
from harness.redis.cluster import running
from tercet.celery import TooLarge

MIB = 1 << 20


@pytest.fixture
def client(cluster):
    with tercet.Client(cluster.build.servers, deadline=30) as client:
        yield client


@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_the_features_work_in_each_pool(url, pool):
    with deployed(url, task_routes={"report": {"queue": "reports"}}) as it:
        ranked = [work.apply_async([f"p{priority}"], priority=priority) for priority in [1, 9, 5]]
        worker = it.worker(f"--pool {pool} --concurrency 1 --prefetch-multiplier 1 --queues celery,reports --events")
        assert [result.get(TIMEOUT) for result in ranked] == ["p1", "p9", "p5"]
        assert list(it.runs()) == ["p9", "p5", "p1"]

        assert flaky.delay(2).get(TIMEOUT) == 2
        assert chain(add.s(1, 2), add.s(3), add.s(4))().get(TIMEOUT) == 10
        assert group(add.s(n, n) for n in range(200))().get(TIMEOUT) == list(range(0, 400, 2))
        assert chord([add.s(n, 0) for n in range(20)], echo.s())().get(TIMEOUT) == list(range(20))
        assert chord([add.s(1, 1), add.s(1, 2) | group(add.s(1), add.s(2))], echo.s())().get(TIMEOUT) == [2, [4, 5]]
        failed = chord([add.s(1, 1), fail.s("no")], total.s())()
        with pytest.raises(KeyError):
            failed.get(TIMEOUT)
        assert isinstance(failed.get(TIMEOUT, propagate=False), exceptions.ChordError)
        states = []
        assert report.delay().get(TIMEOUT, on_message=lambda meta: states.append(meta["status"])) == "reports"
        assert states[-1] == "SUCCESS"

        (queues,) = it.app.control.inspect(timeout=TIMEOUT, limit=1).active_queues().values()
        assert {queue["name"] for queue in queues} == {"celery", "reports"}
        it.app.control.revoke("unwanted", reply=True, timeout=TIMEOUT, limit=1)
        with pytest.raises(exceptions.TaskRevokedError):
            work.apply_async(["revoked"], task_id="unwanted").get(TIMEOUT)

        last = work.delay("last", 2)
        wait_for("the last task", lambda: it.runs()["last"])
        worker.terminate()
        assert (worker.wait(TIMEOUT), last.get(TIMEOUT), it.runs()["revoked"]) == (0, "last", 0)
        with it.app.connection() as connection:
            assert connection.default_channel.queue_declare("celery", passive=True).message_count == 0


def test_beat_events_and_a_new_worker_that_learns_of_revoked_tasks(url):
    with deployed(url, beat_schedule={"tick": {"task": "work", "schedule": 0.5, "args": ["tick"]}}) as it:
        it.worker("--concurrency 1 --events")
        _, events = it.spawn("events --dump")
        it.spawn("beat")
        wait_for("ticks and events", lambda: it.runs()["tick"] >= 3 and "succeeded" in events.read_text())
        it.app.control.revoke("unwanted", reply=True, timeout=TIMEOUT, limit=1)
        it.worker()
        assert list(it.app.control.inspect(timeout=TIMEOUT, limit=2).revoked().values()) == [["unwanted"]] * 2


def test_broadcast_and_direct_queues_and_a_topic_exchange(url):
    with deployed(url, worker_direct=True) as it:
        workers = [it.worker("--concurrency 1 --include harness.celery.tests.broadcast") for _ in range(2)]
        names = sorted(name for reply in it.app.control.ping(timeout=TIMEOUT, limit=2) for name in reply)
        assert work.apply_async(["direct"], queue=worker_direct(names[1])).get(TIMEOUT) == "direct"
        binding = {"exchange": "feeds", "exchange_type": "topic", "routing_key": "feed.#"}
        it.app.control.add_consumer("feeds", **binding, reply=True, timeout=TIMEOUT, limit=2)
        routed = report.apply_async(exchange=Exchange("feeds", "topic"), routing_key="feed.rss.new")
        assert routed.get(TIMEOUT) == "feed.rss.new"
        work.apply_async(["everyone"], queue=Broadcast("everyone"))
        wait_for("a run in each worker", lambda: it.runs()["everyone"] == len(workers))


def test_a_long_task_runs_once_and_a_killed_workers_task_returns_within_the_ttl(cluster, url, prefix):
    ttl = 5
    with deployed(url, broker_transport_options={"session_ttl": ttl}) as it:
        first = it.worker()
        long = work.delay("long", 3 * ttl)
        work.delay("orphan", 3600)
        wait_for("both tasks", lambda: len(it.runs()) == 2)
        it.worker()
        assert (long.get(TIMEOUT), it.runs()) == ("long", {"long": 1, "orphan": 1})
        assert 0 < max(task["due_ms"] for task in cluster.tool(f"queue peek {prefix}/queue/celery")) <= ttl * 1000
        kill(first)
        wait_for("a second delivery", lambda: it.runs()["orphan"] == 2)


def test_a_countdown_waits_in_the_cluster(url, prefix, client):
    with deployed(url) as it:
        it.worker()
        work.apply_async(["later"], countdown=3 * 86400)
        began = time.time()
        assert work.apply_async(["soon"], countdown=2).get(TIMEOUT) == "soon" and time.time() - began >= 2
        queue = client.queue(f"{prefix}/queue/celery")
        wait_for("the ack", lambda: queue.stats() == (0, 0, 1, 0))
        assert list(it.app.control.inspect(timeout=TIMEOUT, limit=1).scheduled().values()) == [[]]
        assert it.app.control.purge() == 1


def test_what_is_too_large_fails_at_the_caller(url):
    with deployed(url) as it:
        it.worker()
        assert len(echo.delay("x" * (MIB - 8192)).get(TIMEOUT)) == MIB - 8192
        with pytest.raises(TooLarge, match="the task echo has 1,0.* up to 1 MiB"):
            echo.delay("x" * MIB)
        for signature in [echo.s("x", MIB), fail.s("x", MIB), echo.s("x", MIB) | echo.s()]:
            with pytest.raises(TooLarge, match="1 MiB"):
                signature.delay().get(TIMEOUT)
        for header in [[echo.s("x", MIB)], [fail.s("x", MIB)], [echo.s("x", MIB // 2)] * 3]:
            result = chord([part.clone() for part in [*header, echo.s(1)]], echo.s())()
            assert "1 MiB" in str(result.get(TIMEOUT, propagate=False)) and result.failed()


def test_results_expire_and_a_waiting_caller_does_not_poll(cluster, url, prefix, client):
    def reads():
        metrics = "".join(node.request("GET", "/metrics")[1].decode() for node in cluster.nodes)
        return sum(map(int, re.findall(r"^tercet_cache_(?:hits|misses)_total\S* (\d+)", metrics, re.MULTILINE)))

    with deployed(url, result_expires=2) as it:
        before = reads()
        with pytest.raises(exceptions.TimeoutError):
            it.app.AsyncResult("nobody").get(timeout=2, interval=0.01)
        assert reads() - before in (1, 2)
        it.app.backend.mark_as_done("short", 1)
        it.app.backend.mark_as_failure("short", KeyError())
        assert it.app.backend.get_state("short") in ("SUCCESS", "PENDING")
        wait_for("the expiry", lambda: not list(client.cache.keys(f"{prefix}/result/")))
    with pytest.raises(exceptions.ImproperlyConfigured, match="30 days"), deployed(url, result_expires=1e7) as it:
        add.delay(1, 2)


def test_a_chord_counts_a_part_once_and_survives_a_crash_before_its_callback(url, prefix, client, monkeypatch):
    with deployed(url) as it:
        backend, queue = it.app.backend, client.queue(f"{prefix}/queue/celery")

        def part_returns(index):
            request = Context(id=f"part{index}", group="g", group_index=index, chord=echo.s())
            backend.on_chord_part_return(request, "SUCCESS", index)

        backend.set_chord_size("g", 2)
        part_returns(1)
        part_returns(1)
        with monkeypatch.context() as patch, pytest.raises(SystemExit):
            patch.setattr(backend, "_send_callback", lambda *_: sys.exit())
            part_returns(0)
        assert queue.stats().ready == 0
        part_returns(0)
        assert list(client.cache.keys(f"{prefix}/chord/")) == [f"{prefix}/chord/{{g}}/done"]
        part_returns(0)
        assert json.loads(queue.pop().body.partition(b"\n")[2])[0] == [[0, 1]] and queue.pop() is None


def test_a_tenant_works_under_its_prefix_with_tls_and_through_a_rotation():
    with running(2, secure=True) as cluster:
        verbs = "queue:push,queue:pop,queue:manage,cache:read,cache:write,lock:use"
        cluster.tool(f"auth principal add shop --allow {verbs}=shop/")

        def new_token():
            created = cluster.build.run("tercet auth token create shop")
            return created.stdout.decode().strip()

        first, token_file = new_token(), cluster.build.scratch / "shop.tercet"
        token_file.write_text(first)
        token, _, address = first.removeprefix("tercets://").partition("@")
        url = f"tercets://:{token}@{address.replace('?', '/shop/jobs?')}"
        with deployed(url) as it:
            with pytest.raises(exceptions.ImproperlyConfigured, match="namespace set shop .* --eviction never"):
                add.delay(1, 2)
            cluster.tool("cache namespace set shop --budget 4MiB --eviction never")
            it.worker()
            assert chord([add.s(1, 2), add.s(3, 4)], total.s())().get(TIMEOUT) == 10
            assert "tercets://**@" in it.logs() and token not in it.logs() + it.app.bugreport()
            stats = str(wait_for("the statistics", it.app.control.inspect(limit=1).stats))
            assert "tercets://**@" in stats and token not in stats
        with deployed(url.replace("/shop/", "/other/"), result_backend=None), pytest.raises(tercet.AccessDenied):
            add.apply_async([1, 2], declare=[])

        with deployed(f"{url.replace(f':{token}@', '')}&token-file={token_file}") as it:
            it.worker()
            (old,) = cluster.tool("auth token ls")[-1:]
            cluster.tool(f"auth token revoke {old['id']}")
            wait_for("the warning", lambda: "keeps waiting" in it.logs())
            token_file.write_text(new_token())
            assert add.delay(1, 2).get(TIMEOUT) == 3
            wait_for("remote control", it.app.control.ping)


def test_the_eventlet_pool_is_refused_at_the_start(url):
    with deployed(url) as it:
        worker, log = it.spawn("worker --pool eventlet")
        assert worker.wait(TIMEOUT) == 1
        assert "does not support the eventlet pool" in log.read_text()


def test_the_guide_runs(cluster, tmp_path):
    guide = (ROOT / "docs/guide/celery.md").read_text()
    program = re.search(r"```python\n(.*?)```", guide, re.DOTALL)[1]
    (tmp_path / "tasks.py").write_text(program.replace("127.0.0.1:7400", cluster.build.servers[0]))
    worker, call, expected = re.search(r"```console\n.*?\$ (celery .*) &\n\$ python (.*)\n(.*)\n", guide).groups()
    with subprocess.Popen([sys.executable, "-m", *worker.split()], cwd=tmp_path) as process:
        try:
            printed = subprocess.check_output(f"{sys.executable} {call}", shell=True, cwd=tmp_path, timeout=TIMEOUT)
        finally:
            process.terminate()
    assert printed.decode().strip() == expected
