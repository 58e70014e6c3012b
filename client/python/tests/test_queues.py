import ctypes
import inspect
import time

import pytest
from support import script, unwrap

import tercet
from harness.compat.tools.nodes import TIMEOUT, wait_for


@pytest.fixture(params=["queue", "topic"])
def source(request, client, other, name):
    """A queue or a topic, the function that adds to it, and another session's view of it."""
    mine, theirs = getattr(client, request.param)(name), getattr(other, request.param)(name)
    return mine, mine.push if request.param == "queue" else mine.send, theirs


def test_the_example_of_the_guide_runs(cluster):
    program = """
        def send(body):
            print(body.decode(), client.cache.get("invoice/{42}").decode())
        client.queue("mail").push("thanks")

        with client.lock("billing/42", wait=10) as lock:
            client.cache.put("invoice/{42}", b"paid", ttl=3600)
        for message in client.queue("mail").consume():
            send(message.body); message.ack()
    """
    with script(cluster, program) as process:
        assert process.stdout.readline() == "thanks paid\n"


def test_messages_arrive_by_priority_until_they_are_acked(source):
    queue, add, _ = source
    assert queue.pop() is None
    ids = [add("late", priority=200), add("urgent", priority=0)]
    first = queue.pop()
    assert (first.body, first.id, first.priority, first.delivery) == (b"urgent", ids[1], 0, 1)
    assert queue.stats() == (1, 1, 0, 0)
    first.nack(0)
    again = queue.pop(wait=10)
    assert (again.id, again.delivery) == (first.id, 2)
    with pytest.raises(tercet.DeliveryLost):
        first.ack()
    again.ack()
    queue.pop().give_back()
    assert queue.pop().body == b"late"


def test_a_worker_waits_for_a_queue_that_does_not_exist_yet(source, threads):
    queue, add, _ = source
    received = threads.submit(next, queue.consume())
    time.sleep(0.3)
    add("first")
    assert received.result(TIMEOUT).body == b"first"


@pytest.mark.parametrize("prefetch", [0, 64])
def test_a_worker_gets_every_message_and_ends_when_idle(source, prefetch):
    queue, add, _ = source
    for number in range(20):
        add(str(number))
    bodies = []
    for message in queue.consume(prefetch=prefetch, idle=1):
        bodies.append(int(message.body))
        message.ack()
    assert sorted(bodies) == list(range(20)) and queue.stats() == (0, 0, 0, 0)


def test_a_worker_extends_visibility_even_while_it_holds_the_gil(source):
    queue, add, theirs = source
    add("slow")
    messages = queue.consume(visibility=2)
    message = next(messages)
    with pytest.raises(tercet.InvalidArgument):
        message.nack(86_400)
    # A function of a PyDLL runs with the GIL.
    ctypes.PyDLL(None).sleep(3)
    assert theirs.pop() is None
    message.ack()
    messages.close()


def test_an_ended_worker_stops_extending_and_gives_back_its_prefetch(client, other, name):
    for body in "abc":
        client.queue(name).push(body)
    messages = client.queue(name).consume(visibility=2, prefetch=8)
    assert next(messages).body == b"a"
    messages.close()
    theirs = other.queue(name)
    assert [theirs.pop().body, theirs.pop().body, theirs.pop(wait=TIMEOUT).body] == [b"b", b"c", b"a"]


def test_inspect_takes_a_consumer_for_a_native_generator(client, name):
    client.queue(name).push("only")
    messages = client.queue(name).consume()
    consumer = unwrap(messages)
    is_blocking = isinstance(client, tercet.Client)

    assert isinstance(consumer, tercet.Consumer if is_blocking else tercet.asyncio.Consumer)
    assert (inspect.isgenerator(consumer), inspect.isasyncgen(consumer)) == (is_blocking, not is_blocking)
    assert not inspect.isawaitable(consumer)

    frame = "gi_frame" if is_blocking else "ag_frame"
    next(messages).ack()
    assert inspect.isframe(getattr(consumer, frame))
    messages.close()
    assert getattr(consumer, frame) is None


def test_closing_the_client_ends_its_workers_and_watches(client, name, threads):
    client.queue(name).push("only")
    messages = client.queue(name).consume()
    next(messages).ack()
    rest = [threads.submit(list, it) for it in (messages, client.cache.watch(name))]
    time.sleep(0.2)
    client.close()
    assert [it.result(TIMEOUT) for it in rest] == [[], []]


def test_a_topic_carries_headers_groups_delays_and_deduplication(client, name):
    topic = client.topic(name)
    ids = {topic.send("a", group="g", dedup="once", headers={"trace": "7"}) for _ in range(2)}
    topic.send("later", delay=600)
    message = topic.pop()
    assert ({message.id}, message.group, message.headers) == (ids, "g", {"trace": b"7"})
    assert topic.pop() is None and topic.stats() == (0, 1, 1, 0)


def test_failed_and_rejected_messages_become_dead_letters(client, name):
    topic = client.topic(name)
    topic.create(partitions=2, deliveries_max=2, backoff=0.01)
    sent = {topic.send("fails"): b"fails"}
    for _ in range(2):
        topic.pop(wait=TIMEOUT).nack()
    sent[topic.send("rejected")] = b"rejected"
    topic.pop().reject()
    wait_for("two dead letters", lambda: topic.stats().dead == 2)
    assert {it.id: it.body for it in [topic.pop(dead=True), topic.pop(dead=True)]} == sent
