"""A program written against 05ac4e72. It takes a node's address. Once released, it is never edited."""

import asyncio
import sys
import threading
from datetime import timedelta

import tercet
import tercet.asyncio

LONG = 60
EMPTY = tercet.QueueStats(ready=0, in_flight=0, delayed=0, dead=0)


def drain(source: tercet.Topic | tercet.Subscription) -> list[bytes]:
    """Receives and acknowledges all messages that are ready, and returns their bodies."""
    bodies = []
    while message := source.pop():
        bodies.append(message.body)
        message.ack()
    return bodies


def subscriptions(client: tercet.Client) -> None:
    topic = client.topic("events")
    topic.declare(partitions=1)
    topic.send("order.early", headers={"type": "order.early"})

    orders = topic.subscribe("orders", filter={"type": [tercet.Prefix("order."), "refund"]})
    topic.subscribe("audit", from_retained=True)
    listener = topic.subscribe()
    topic.send_many(tercet.Outgoing(it, headers={"type": it}) for it in ["order.new", "user.new", "refund"])

    everything = [b"order.early", b"order.new", b"user.new", b"refund"]
    assert set(topic.subscriptions()) == {"audit", "default", "orders", listener.name}
    assert drain(orders) == [b"order.new", b"refund"]
    assert drain(listener) == everything[1:]
    assert drain(topic.subscription("audit")) == drain(topic) == everything

    orders.delete()
    try:
        topic.subscription("orders").pop()
    except tercet.Refused as error:
        assert error.code == "subscription-unknown", error.code
    else:
        raise AssertionError("a deleted subscription was not refused")


def dead_letters_and_schedules(client: tercet.Client) -> None:
    topic = client.topic("reports")
    billing = topic.subscribe("billing", deliveries_max=1)
    sent = topic.send("monthly")
    message = billing.pop(wait=timedelta(seconds=LONG))
    assert message is not None
    message.nack()

    (letter,) = billing.dead_letters()
    assert (letter.id, letter.body, letter.reason) == (sent, b"monthly", "nacked")
    assert billing.redrive(letter) == 1

    topic.schedule("yearly", "go", cron="0 0 1 1 *")
    assert [it.name for it in topic.schedules()] == ["yearly"]
    topic.unschedule("yearly")
    assert topic.schedules() == []


def consumers(client: tercet.Client) -> None:
    queue = client.queue("mail")
    for body in ["first", "second"]:
        queue.push(body)

    messages = queue.consume()
    assert isinstance(messages, tercet.Consumer)
    for message in messages:
        message.ack()
        messages.stop()
    assert queue.stats() == EMPTY._replace(ready=1)


def workers(client: tercet.Client) -> None:
    """Runs two jobs at once. One fails and is retried."""
    topic = client.topic("jobs")
    topic.declare(partitions=1, backoff=0.01)
    topic.send_many(["succeeds", "fails"])
    together = threading.Barrier(2)
    retried = []

    def handle(message: tercet.Message) -> None:
        if message.delivery > 1:
            retried.append(message.body)
            worker.stop()
            return
        together.wait(LONG)
        if message.body == b"fails":
            raise RuntimeError("the first delivery fails on purpose")

    worker = topic.worker(handle, concurrency=2, time_limit=LONG, grace=LONG)
    worker.run()
    assert (retried, topic.stats()) == ([b"fails"], EMPTY)


def bulk_calls(client: tercet.Client) -> None:
    versions = client.cache.put_many({"user/1": "Ada", "user/2": "Alan"}, ttl=timedelta(hours=1))
    assert client.cache.get_many(["user/2", "absent", "user/1"]) == [b"Alan", None, b"Ada"]
    assert client.cache.entry("user/2") == tercet.Entry(b"Alan", versions[1])


async def with_asyncio(address: str) -> None:
    async with tercet.asyncio.Client(address, deadline=LONG, session_ttl=LONG) as client:
        topic = client.topic("images")
        thumbnails = await topic.subscribe("thumbnails")
        await topic.send("cat.jpg")
        handled = []

        async def handle(message: tercet.asyncio.Message) -> None:
            handled.append(message.body)
            worker.stop()

        worker = thumbnails.worker(handle)
        await worker.run()
        assert (handled, await thumbnails.stats()) == ([b"cat.jpg"], EMPTY)


def main(address: str) -> None:
    with tercet.Client(address, deadline=LONG, session_ttl=LONG) as client:
        for part in (subscriptions, dead_letters_and_schedules, consumers, workers, bulk_calls):
            part(client)
    asyncio.run(with_asyncio(address))


if __name__ == "__main__":
    main(sys.argv[1])
