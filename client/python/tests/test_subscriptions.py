import re
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
from support import script

import tercet
from harness.compat.tools.nodes import TIMEOUT, wait_for

GUIDE = Path(__file__).parents[3] / "docs/guide/queues.md"


def example(cluster, heading):
    """The command that runs the first Python block under a heading of the queue guide."""
    code = re.search(f"\n## {heading}\n.*?```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)[1]
    assert code.count("\n") < 15
    return [sys.executable, "-u", "-c", code.replace('"127.0.0.1:7400"', repr(cluster.servers))]


def test_the_worker_of_the_guide_runs_until_sigterm(cluster):
    with subprocess.Popen(example(cluster, "A worker"), stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout.readline() == "resizing cat.jpg\n"
            process.terminate()
            assert process.wait(TIMEOUT) == 0
        finally:
            process.kill()


def test_the_fan_out_of_the_guide_runs(cluster):
    printed = subprocess.check_output(example(cluster, "Fan-out"), text=True, timeout=TIMEOUT)
    assert printed.splitlines() == ["billing got order 42", "shipping got order 42"]


def test_subscriptions_filter_and_have_their_own_dead_letters(client, name):
    topic = client.topic(name)
    topic.declare(partitions=1)
    topic.send("early", headers={"type": "order.old"})
    orders = topic.subscribe("orders", filter={"type": [tercet.Prefix("order."), "refund"]}, deliveries_max=1)
    everything = topic.subscribe("everything", from_retained=True)
    for kind in ["user.new", "refund"]:
        topic.send(kind, headers={"type": kind})
    orders.pop().nack()
    assert topic.subscriptions() == {"default": (3, 0, 0, 0), "everything": (3, 0, 0, 0), "orders": (0, 0, 0, 1)}
    (letter,) = orders.dead_letters()
    assert (letter.body, orders.redrive(letter), orders.pop().body) == (b"refund", 1, b"refund")
    assert everything.pop().body == b"early"
    everything.delete()
    with pytest.raises(tercet.TercetError, match="subscription"):
        everything.pop()


def test_totals_include_subscriptions_which_may_inherit_the_settings(client, name):
    topic = client.topic(name)
    topic.declare(partitions=1, deliveries_max=1)
    strict = topic.subscribe("strict", inherit=True)
    topic.subscribe("audit")
    topic.send("order")
    topic.pop().ack()
    strict.pop().nack()
    assert (topic.stats(), topic.totals()) == ((0, 0, 0, 0), (1, 0, 0, 1))


def test_an_empty_pop_warns_once_of_a_deleted_default(client, name, caplog):
    topic = client.topic(name)
    topic.subscribe("audit")
    topic.subscription("default").delete()
    assert [topic.pop(), topic.pop()] == [None, None]
    assert caplog.text.count("default subscription") == 1


def test_a_service_declares_its_topic_and_schedule_at_every_start(client, name):
    topic = client.topic(name)
    for partitions in (1, 1, 2):
        topic.declare(partitions=partitions, deliveries_max=3)
        topic.schedule("tick", "go", every=0.05)
    assert [it.name for it in topic.schedules()] == ["tick"]
    assert topic.pop(wait=TIMEOUT).body == b"go"
    topic.unschedule("tick")
    assert topic.schedules() == []
    with pytest.raises((TypeError, tercet.InvalidArgument), match="partitons"):
        topic.declare(partitons=4)


def test_a_consumed_message_is_extended_until_its_last_reference_is_dropped(other, name):
    topic = other.topic(name)
    topic.declare(partitions=1)
    ids = [topic.send("kept"), topic.send("dropped")]
    messages = topic.consume(visibility=3)
    kept = next(messages)
    next(messages)
    assert next(messages).id == ids[1]
    time.sleep(1)
    kept.ack()
    messages.close()


def test_a_worker_runs_jobs_at_once_and_retries_errors_and_overdue_jobs(other, name):
    topic, together, retried = other.topic(name), threading.Barrier(3), []
    topic.declare(partitions=2, backoff=0.01)
    for body in ["ok", "raises", "hangs"]:
        topic.send(body)

    def handle(message):
        if message.delivery > 1:
            retried.append(message.body)
            return worker.stop() if b"hangs" in retried else None
        together.wait(TIMEOUT)
        assert message.body != b"raises"
        wait_for("the retry", lambda: message.body == b"ok" or b"hangs" in retried)

    worker = topic.worker(handle, concurrency=3, time_limit=4)
    worker.run()
    assert (retried, topic.stats()) == ([b"raises", b"hangs"], (0, 0, 0, 0))


def test_a_blocking_worker_fails_a_job_whose_handler_returns_a_coroutine(cluster, name, caplog):
    async def never_runs():
        raise AssertionError

    def handle(message):
        return never_runs() if message.delivery == 1 else worker.stop()

    with tercet.Client(cluster.servers) as client:
        topic = client.topic(name)
        topic.declare(backoff=0.01)
        topic.send("job")
        worker = topic.worker(handle, idle=TIMEOUT)
        worker.run()

    assert "cannot await a callback" in caplog.text


BLOCKING = """
    import time
    def handle(message):
        print("begun\\n", end="")
        time.sleep(float(message.body))
    client.topic(NAME).worker(handle, concurrency=2, grace=4).run()
"""
ASYNCIO = """
    import asyncio, tercet.asyncio
    async def handle(message):
        print("begun")
        await asyncio.sleep(float(message.body))
    async def main():
        async with tercet.asyncio.Client(SERVERS) as client:
            await client.topic(NAME).worker(handle, concurrency=2, grace=4).run()
    asyncio.run(main())
"""


@pytest.mark.parametrize("program", [BLOCKING, ASYNCIO], ids=["blocking", "asyncio"])
def test_at_sigterm_a_worker_finishes_what_it_can_and_gives_the_rest_back(cluster, other, name, program):
    topic = other.topic(name)
    topic.declare(partitions=1, deliveries_max=1)
    for seconds in ["2", "600", "0"]:
        topic.send(seconds)
    with script(cluster, program.replace("NAME", repr(name)).replace("SERVERS", repr(cluster.servers))) as process:
        assert [process.stdout.readline() for _ in range(2)] == ["begun\n"] * 2
        process.send_signal(signal.SIGTERM)
        assert (process.wait(TIMEOUT), process.stdout.read()) == (0, "")
    assert (topic.stats(), topic.pop().body) == ((2, 0, 0, 0), b"600")
