"""Has the installed package leave a Celery application half done, and archives the node's data directory.

    python3 -m harness.compat.tools.celery_state PROGRAMS celery.tar.xz

The directory has waiting tasks, results, a saved group, bindings, and a chord of which one part has returned. Nothing
in it expires. harness/celery/tests/test_releases.py checks that a later package finishes the work. It also checks that
a later package still writes the same state, because the callers and workers of several versions share a cluster.
"""

import json
import sys
import tarfile
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

from celery import chain, chord, group
from kombu import Exchange, Queue

from harness.celery.deployment import deployed
from harness.celery.tasks import add, fail, total
from harness.compat.tools import nodes, stored
from harness.compat.tools.nodes import TIMEOUT, Build
from tercet.celery import _cluster

# A data directory contains its node's address. No other archive has this one.
ADDRESS = "127.77.1.2:21400"
URL = f"tercet://{ADDRESS}"
PREFIXED_URL = f"{URL}/celery/zero-first"
FEEDS = Exchange("feeds", "topic")
# This name has characters that Tercet's names reserve.
FEED_QUEUE = "feeds#{1}"


def start(build: Build) -> nodes.Node:
    # The package keeps one client for each URL, and a client refuses another cluster at the same address.
    _cluster._shared.cache_clear()
    (node,) = build.cluster(1, address=build.reserve(ADDRESS))
    return node


def write_results() -> None:
    """Runs a worker for the queue `early`. The chord's second part stays in another queue."""
    with deployed(URL, result_expires=None) as deployment:
        succeeded = add.apply_async([1, 2], task_id="succeeded", queue="early")
        failed = fail.apply_async(["planned"], task_id="failed", queue="early")
        deployment.app.GroupResult("saved", [succeeded, failed]).save()

        parts = [add.s(1, 1).set(task_id="part-0", queue="early"), add.s(2, 2).set(task_id="part-1")]
        chord(group(parts, task_id="parts"), total.s().set(task_id="chord"), task_id="parts").apply_async()

        # The worker runs one task at a time, so the tasks above have ended when this one has.
        last = add.apply_async([0, 0], task_id="last", queue="early")
        worker = deployment.worker("--pool solo --queues early")
        last.get(TIMEOUT)
        worker.terminate()
        worker.wait(TIMEOUT)


def write_tasks() -> None:
    with deployed(URL):
        add.apply_async([3, 4], task_id="urgent", priority=9)
        add.apply_async([5, 6], task_id="due", eta=datetime(2020, 1, 1, tzinfo=UTC))
        add.apply_async([7, 8], task_id="routed", queue=Queue(FEED_QUEUE, FEEDS, "feed.#"), routing_key="feed.new")
        chain(add.s(1, 2).set(task_id="link"), add.s(10).set(task_id="chain")).apply_async()

    with deployed(PREFIXED_URL, broker_transport_options={"priority_zero_first": True}):
        add.apply_async([9, 10], task_id="prefixed", priority=9)


def key_facts(build: Build) -> Iterator[str]:
    """Each key with its value. Of a result, only the fields that are the same in every run."""
    for row in build.rows("cache ls celery/"):
        key = row["key"]
        value = build.tool(f"cache get '{key}'")["value"]
        if "/result/" in key:
            result = json.loads(value)
            value = [result[it] for it in ("task_id", "status", "result")]
        yield f"key {key} is {value!r}"


def message_facts(build: Build) -> Iterator[str]:
    """Each waiting task with its queue, its priority and its envelope. Most headers are Celery's, and are left out."""
    for queue in (it["queue"] for it in build.rows("queue ls celery/") if "/queue/" in it["queue"]):
        for message in build.rows(f"queue peek '{queue}'"):
            metadata, _, payload = message["payload"].partition("\n")
            content_type, encoding, headers, _, exchange, routing_key = json.loads(metadata)
            envelope = [content_type, encoding, exchange, routing_key, json.loads(payload)[0]]
            yield f"task {headers['id']} in {queue} has priority {message['priority']} and {envelope}"


def observe(build: Build) -> set[str]:
    return {*key_facts(build), *message_facts(build)}


def write(build: Build) -> nodes.Node:
    node = start(build)
    write_results()
    write_tasks()
    return node


def main(programs: Path, file: Path) -> None:
    with nodes.build(programs) as build:
        node = write(build)
        if node.stop() != 0:
            raise RuntimeError(node.log.read_text())

        with tarfile.open(file, "w:xz") as archive:
            archive.add(build.scratch / "node-1", "node-1", filter=stored.anonymous)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
