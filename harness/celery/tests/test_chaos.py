"""No task is lost while leaders and workers are killed, and none runs twice while only the cluster fails."""

import itertools
import json
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from celery import chord
from celery.result import ResultSet

from harness.celery.deployment import deployed, kill
from harness.celery.tasks import echo, work
from harness.compat.tools.nodes import wait_for
from harness.redis.cluster import running

TASKS, CHORDS, PARTS = 10_000, 100, 10
LABELS = [str(number) for number in range(TASKS)]
POOLS = ["prefork", "threads", "gevent"]


def leader_of(cluster, shard):
    shards = json.loads(cluster.nodes[0].request("GET", "/status")[1])["groups"]
    leader = next(it["leader"] for it in shards if it["shard"] == shard)
    return cluster.nodes[(leader or 1) - 1]


def call():
    """Sends the tasks, some of them in chords, and checks their results."""
    headers = [LABELS[at : at + PARTS] for at in range(0, CHORDS * PARTS, PARTS)]
    singles, results = iter(LABELS[CHORDS * PARTS :]), []
    for header in headers:
        results.append((header, chord([work.s(label, 0.05) for label in header], echo.s())()))
        results += [(label, work.delay(label, 0.05)) for label in itertools.islice(singles, 40)]
    # The chords come first, because a full store refuses to begin one.
    results += [(label, work.delay(label, 0.05)) for label in singles]
    assert ResultSet([result for _, result in results]).get(500) == [expected for expected, _ in results]


def test_ten_thousand_tasks_survive_kills():
    settings = {"task_acks_late": True, "task_reject_on_worker_lost": True}
    with running(2) as cluster, deployed(f"tercet://{','.join(cluster.build.servers)}", **settings) as it:
        workers = {pool: it.worker(f"--pool {pool} --concurrency 2") for pool in POOLS}

        kills = 0
        with ThreadPoolExecutor(1) as threads:
            caller = threads.submit(call)
            while not caller.done():
                node, pool = leader_of(cluster, kills % 2), POOLS[kills % 3]
                node.kill()
                time.sleep(1)
                kill(workers[pool])
                node.start()
                cluster.wait_until_ready()
                workers[pool] = it.worker(f"--pool {pool} --concurrency 2")
                kills += 1
            caller.result()
        runs = it.runs()
        print(f"{len(runs)} tasks ran, {runs.total() - len(runs)} runs repeated; {kills} leaders and workers killed")
        assert set(runs) == set(LABELS) and kills >= 5


def stall(cluster, it):
    for node in cluster.nodes:
        node.process.send_signal(signal.SIGSTOP)
    time.sleep(15)
    for node in cluster.nodes:
        node.process.send_signal(signal.SIGCONT)


def restart(cluster, it):
    for node in cluster.nodes:
        node.kill()
    time.sleep(15)
    for node in cluster.nodes:
        node.start()


def fill_store(cluster, it):
    cluster.tool("cache namespace set celery --budget 1MiB --eviction never")
    wait_for("the warning", lambda: "the store is full" in it.logs())
    time.sleep(15)
    cluster.tool("cache namespace set celery --budget 32MiB --eviction never")


def test_ten_thousand_tasks_run_once_through_stalls_a_restart_and_a_full_store():
    settings = {"task_acks_late": True, "task_reject_on_worker_lost": True}
    with running(2) as cluster, deployed(f"tercet://{','.join(cluster.build.servers)}", **settings) as it:
        for pool in POOLS:
            it.worker(f"--pool {pool} --concurrency 3")

        with ThreadPoolExecutor(1) as threads:
            caller = threads.submit(call)
            for after, fault in [(3_500, stall), (5_000, restart), (6_500, fill_store), (8_000, stall)]:
                while len(it.runs()) < after and not caller.done():
                    time.sleep(0.2)
                assert not caller.done(), caller.exception()
                fault(cluster, it)
            caller.result()

        assert it.runs() == dict.fromkeys(LABELS, 1)
