"""Unchanged libraries that need collections work on an open cluster, and as a tenant with least permissions."""

import itertools
import re

import pytest

from harness.redis.applications import BULLMQ, IN_PYTHON, IN_RUBY_OR_PHP, RQ_WITHOUT_FORKS, SIDEKIQ, Application
from harness.redis.cluster import running
from harness.redis.tests.support import SHARDS, TIMEOUT, add_tenant, logged_in

LIBRARIES = [
    *(pytest.param(it, id=it.name) for it in IN_PYTHON),
    *(pytest.param(it, id=it.name, marks=pytest.mark.extended) for it in IN_RUBY_OR_PHP),
]
# A worker logs the errors of its background threads, and carries on.
SERVER_ERROR = re.compile(r".*(redis\.exceptions|Redis::\w+Error|NOPERM|unknown command|worker error).*")
JOBS, KILLS, PRODUCERS = 10_000, 5, 4


@pytest.fixture(scope="module")
def shared_cluster():
    with running(SHARDS, layout="single") as cluster:
        yield cluster


def check(library, url, ca=None):
    with Application(library, url, ca) as application:
        application.check()
        assert not SERVER_ERROR.search(application.log()), application.log()[-6000:]


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_library_works_on_an_open_cluster(cluster, library):
    check(library, f"redis://{cluster.nodes[1].resp}/0")


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_library_works_as_a_tenant(secure_cluster, library):
    node = secure_cluster.nodes[1]
    with logged_in(node, secure_cluster.admin_token) as admin:
        assert admin("FLUSHALL") == "+OK"
    _, token = add_tenant(secure_cluster, library.permissions())
    with logged_in(node, token):
        check(library, f"rediss://:{token}@localhost:{node.port}/0", secure_cluster.ca)


@pytest.mark.extended
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    ("library", "workers"), [(SIDEKIQ, 2), (BULLMQ, 2), (RQ_WITHOUT_FORKS, 6)], ids=["sidekiq", "bullmq", "rq"]
)
def test_no_job_is_lost_while_leaders_are_killed(library, workers):
    with running(SHARDS, layout="single") as cluster:
        survivor, *others = cluster.nodes
        with Application(library, f"redis://{survivor.resp}/0") as application:
            for _ in range(workers):
                application.start_worker()
            # Each kill has its own jobs, so that it meets running producers.
            batch, share = JOBS // KILLS, JOBS // KILLS // PRODUCERS
            for first, victim in zip(range(0, JOBS, batch), itertools.cycle(others)):
                cluster.make_leader(victim)
                for start in range(first, first + batch, share):
                    application.start_producer(start, start + share)
                application.wait_until_done(first + batch // 100)
                cluster.kill_leader(victim)
                assert len(application.acknowledged()) < first + batch, "the producers have ended before the kill"
                application.wait_until_done(first + batch // 2)
                cluster.restart(victim)
                application.wait_until_done(first + batch)

            assert {it.wait(TIMEOUT) for it in application.producers} == {0}
            application.check_alive()
            cluster.check_alive()
            done, errors = application.done(), SERVER_ERROR.findall(application.log())
            print(f"{library.name}: {KILLS} kills, {done.total() - JOBS} repeated jobs, {len(errors)} logged errors")
            assert sorted(done) == sorted(application.acknowledged()) == list(range(JOBS))
