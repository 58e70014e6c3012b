"""Large payloads, long chords, full queues and odd prefetch limits."""

import pytest
from celery import chord, exceptions
from celery.result import ResultSet

import tercet
from harness.celery.deployment import deployed
from harness.celery.tasks import echo, gated, length, nothing, work
from harness.compat.tools.nodes import TIMEOUT, wait_for
from tercet.celery import TooLarge

MIB = 1 << 20
LARGE = {"large_payloads": True}


@pytest.fixture
def client(cluster):
    with tercet.Client(cluster.build.servers, deadline=30) as client:
        yield client


def test_large_payloads_are_stored_in_pieces_that_go_with_them(url, prefix, client):
    with deployed(url, broker_transport_options=LARGE, result_backend_transport_options=LARGE) as it:
        it.worker()

        results = [
            echo.delay("x", 3 * MIB),
            (echo.s("x", 2 * MIB) | length.s())(),
            chord([echo.s("y", MIB // 4) for _ in range(5)] + [echo.s("z", 2 * MIB)], length.s())(),
        ]

        assert [len(results[0].get(TIMEOUT)), *(it.get(TIMEOUT) for it in results[1:])] == [3 * MIB, 2 * MIB, 6]
        with pytest.raises(TooLarge, match="up to 64 MiB"):
            echo.delay("x" * 65 * MIB)
        for result in results:
            result.forget()
        wait_for("the removal of the pieces", lambda: not list(client.cache.keys(f"{prefix}/piece/")))


def test_a_purge_deletes_the_pieces_of_its_tasks_alone(url, prefix, client):
    with deployed(url, broker_transport_options=LARGE) as it:
        kept = length.apply_async(["x" * 2 * MIB], queue="other")
        pieces_kept = list(client.cache.keys(f"{prefix}/piece/"))
        length.delay("x" * 2 * MIB)
        length.apply_async(["x" * 2 * MIB], countdown=3000)

        assert it.app.control.purge() == 2

        assert sorted(client.cache.keys(f"{prefix}/piece/")) == sorted(pieces_kept)
        it.worker("--queues other")
        assert kept.get(TIMEOUT) == 2 * MIB


def test_the_error_of_a_large_chord_names_the_option(url):
    with deployed(url) as it:
        it.worker()
        with pytest.raises(exceptions.ChordError, match="large_payloads"):
            chord([echo.s("y", MIB // 2) for _ in range(3)], length.s())().get(TIMEOUT)


def test_a_chord_outlives_its_ttl_while_parts_return(url):
    with deployed(url, result_expires=6, broker_transport_options=LARGE, result_backend_transport_options=LARGE) as it:
        it.worker("--concurrency 1")
        parts = [echo.s("x", 2 * MIB), *(work.s(str(number), 1) for number in range(12))]
        assert chord(parts, length.s())().get(TIMEOUT) == 13


def test_a_chord_whose_keys_are_gone_fails(url, prefix, client):
    with deployed(url) as it:
        it.worker()
        result = chord([echo.s("first"), gated.s("last")], length.s())()
        wait_for("the parts", lambda: it.runs() and any("/slot/" in it for it in client.cache.keys(f"{prefix}/chord/")))

        for key in client.cache.keys(f"{prefix}/chord/"):
            client.cache.delete(key)
        (it.scratch / "go").touch()

        with pytest.raises(exceptions.ChordError, match="has expired"):
            result.get(TIMEOUT)


def test_tasks_that_send_to_their_own_full_queue_finish(cluster):
    cluster.tool("cache namespace set crowded --budget 4MiB --eviction never")
    cluster.tool("queue quota crowded --messages 4")
    with deployed(f"tercet://{','.join(cluster.build.servers)}/crowded", task_acks_late=True) as it:
        results = [(work.s(str(number)) | echo.s())() for number in range(4)]
        with pytest.raises(Exception, match="namespace-full"):
            nothing.delay()

        it.worker("--concurrency 1")

        assert ResultSet(results).get(TIMEOUT) == ["0", "1", "2", "3"]
        assert "waits in the reserve" in it.logs()


def test_no_task_waits_behind_a_long_one_beside_an_idle_worker(url):
    with deployed(url, task_acks_late=True, worker_prefetch_multiplier=1) as it:
        for _ in range(2):
            it.worker("--concurrency 1 --queues reports,mail")
        gated.apply_async(["report"], queue="reports")
        wait_for("the report", it.runs)

        mails = [echo.apply_async([number], queue="mail") for number in range(6)]

        assert ResultSet(mails).get(TIMEOUT) == list(range(6))


@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_a_worker_without_a_prefetch_limit_drains_a_backlog(url, pool):
    with deployed(url, worker_prefetch_multiplier=0) as it:
        results = [echo.delay(number) for number in range(600)]
        it.worker(f"--pool {pool} --concurrency 2")
        assert ResultSet(results).get(TIMEOUT) == list(range(600))


def test_a_queue_counts_its_consumers(url):
    with deployed(url) as it, it.app.connection() as connection:

        def count():
            return connection.default_channel.queue_declare("celery", passive=True).consumer_count

        workers = [it.worker("--concurrency 1") for _ in range(2)]
        wait_for("both workers", lambda: count() == 2)

        workers[0].terminate()

        wait_for("one worker", lambda: count() == 1)
