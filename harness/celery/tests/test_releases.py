"""What each release left in a cluster still works. harness/compat/tools/celery_state.py says what that is."""

import tarfile

import pytest

from harness.celery.deployment import deployed
from harness.celery.tasks import add
from harness.compat.tools import celery_state, nodes
from harness.compat.tools.celery_state import FEED_QUEUE, FEEDS, PREFIXED_URL, URL
from harness.compat.tools.nodes import TIMEOUT

each_release = pytest.mark.parametrize("archive", nodes.records("celery.tar.xz"), ids=lambda it: it.parent.name)


def open_archive(build, archive):
    with tarfile.open(archive) as files:
        files.extractall(build.scratch)
    celery_state.start(build)


@pytest.fixture
def application(archive):
    with nodes.build() as build:
        open_archive(build, archive)
        with deployed(URL) as deployment:
            yield deployment


@each_release
def test_stored_results_and_groups_are_read(application):
    succeeded, failed = application.app.GroupResult.restore("saved").results
    assert (succeeded.id, succeeded.get(TIMEOUT)) == ("succeeded", 3)
    with pytest.raises(KeyError, match="planned"):
        failed.get(TIMEOUT)


@each_release
def test_a_worker_finishes_the_stored_tasks_and_the_chord(application):
    application.worker(f"--pool solo --queues celery,{FEED_QUEUE}")
    expected = {"urgent": 7, "due": 11, "routed": 15, "chain": 13, "chord": 6}
    assert {name: application.app.AsyncResult(name).get(TIMEOUT) for name in expected} == expected

    with deployed(PREFIXED_URL) as prefixed:
        prefixed.worker("--pool solo")
        assert prefixed.app.AsyncResult("prefixed").get(TIMEOUT) == 19


@each_release
def test_a_stored_binding_routes_a_new_task(application):
    add.apply_async([1, 1], task_id="new", exchange=FEEDS, routing_key="feed.other", declare=[])
    with application.app.connection() as connection:
        messages = [connection.default_channel.basic_get(FEED_QUEUE, no_ack=True) for _ in range(2)]
    assert [it.headers["id"] for it in messages] == ["routed", "new"]


@each_release
def test_this_package_writes_the_names_and_formats_that_the_release_reads(archive):
    with nodes.build() as build:
        open_archive(build, archive)
        recorded = celery_state.observe(build)
    assert len(recorded) > 15

    with nodes.build() as build:
        celery_state.write(build)
        assert recorded - celery_state.observe(build) == set()
