"""No task is lost while leaders and workers are killed."""

import itertools
import json
import time
from concurrent.futures import ThreadPoolExecutor

from celery import chord
from celery.result import ResultSet

from harness.celery.deployment import deployed, kill
from harness.celery.tasks import echo, work
from harness.redis.cluster import running

TASKS, CHORDS, PARTS = 10_000, 100, 10
POOLS = ["prefork", "threads", "gevent"]


def leader_of(cluster, shard):
    shards = json.loads(cluster.nodes[0].request("GET", "/status")[1])["groups"]
    leader = next(it["leader"] for it in shards if it["shard"] == shard)
    return cluster.nodes[(leader or 1) - 1]


def test_ten_thousand_tasks_survive_kills():
    settings = {"task_acks_late": True, "task_reject_on_worker_lost": True}
    with running(2) as cluster, deployed(f"tercet://{','.join(cluster.build.servers)}", **settings) as it:
        workers = {pool: it.worker(f"--pool {pool} --concurrency 2") for pool in POOLS}
        labels = [str(number) for number in range(TASKS)]
        headers = [labels[at : at + PARTS] for at in range(0, CHORDS * PARTS, PARTS)]

        def call():
            singles, results = iter(labels[CHORDS * PARTS :]), []
            for header in headers:
                results.append((header, chord([work.s(label, 0.05) for label in header], echo.s())()))
                results += [(label, work.delay(label, 0.05)) for label in itertools.islice(singles, 90)]
            assert ResultSet([result for _, result in results]).get(500) == [expected for expected, _ in results]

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
        assert set(runs) == set(labels) and kills >= 5
