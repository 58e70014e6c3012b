"""A program written against 98ed27b6. It takes a node's address. Once released, it is never edited."""

import asyncio
import contextlib
import hashlib
import sys
from collections.abc import Iterator

import tercet
import tercet.asyncio

LONG = 60


@contextlib.contextmanager
def raises(kind: type[tercet.TercetError], code: str | None = None) -> Iterator[None]:
    try:
        yield
    except kind as error:
        assert code is None or error.code == code, error.code
    else:
        raise AssertionError(f"{kind.__name__} was not raised")


def locks(client: tercet.Client) -> None:
    with client.lock("lock/{a}", note="first") as guard:
        assert guard.valid and guard.lost is None
        with raises(tercet.LockUnavailable, "lock-held"):
            client.lock("lock/{a}", wait=0).acquire()
        client.cache.put("guarded/{a}", "1", under=guard)
    with client.transaction() as transaction:
        outer = transaction.lock("lock/{a}").acquire()
        assert transaction.lock("lock/{a}").acquire().fence == outer.fence > guard.fence
    permits = client.semaphore("permits", 3, weight=2, wait=0)
    with permits, raises(tercet.LockUnavailable):
        permits.acquire()
    election = client.election("leader")
    with election.campaign("a.example:80") as term:
        assert election.leader() == tercet.Leader("a.example:80", term.fence)
    assert election.leader() is None


def queues(client: tercet.Client) -> None:
    queue = client.queue("mail")
    queue.push("later")
    urgent = queue.push(b"urgent", priority=0)
    message = queue.pop(wait=LONG, visibility=LONG)
    assert message and (message.id, message.body, message.delivery) == (urgent, b"urgent", 1)
    message.ack()
    assert queue.stats() == tercet.QueueStats(ready=1, in_flight=0, delayed=0, dead=0)

    topic = client.topic("jobs")
    topic.create(partitions=2, deliveries_max=1)
    sent = topic.send("job", group="ada", dedup="once", headers={"from": "shop"})
    assert topic.send("job", group="ada", dedup="once") == sent
    with contextlib.closing(topic.consume(idle=LONG)) as messages:
        message = next(messages)
        assert (message.group, message.headers) == ("ada", {"from": b"shop"})
        message.reject()
    dead = topic.pop(wait=LONG, dead=True)
    assert dead and dead.id == sent
    dead.ack()


def cache(client: tercet.Client) -> None:
    watch = client.cache.watch("state/")
    version = client.cache.put("state/{b}", "new", ttl=3600, if_absent=True)
    assert watch.next(LONG) == tercet.Change("state/{b}", "written", b"new", version)
    assert client.cache.read(["state/{b}", "absent/{b}"]) == [tercet.Entry(b"new", version), None]
    with raises(tercet.VersionMismatch, "version-mismatch"):
        client.cache.put("state/{b}", "again", if_absent=True)
    with raises(tercet.InvalidArgument):
        client.cache.put("", "no key")
    client.batch().put("state/{b}", "paid", if_version=version).increment("count/{b}", 41).commit()
    assert client.cache.increment("count/{b}") == 42
    near = client.near_cache(1 << 20)
    assert near.get("state/{b}") == b"paid"
    assert client.cache.delete("state/{b}")
    assert near.get("state/{b}") is None


def cached_results(client: tercet.Client) -> None:
    """Processes with different versions share results, so the key and the encoding must not change."""
    calls = []

    @client.cache.cached()
    def price(item: str) -> list[int]:
        calls.append(item)
        return [1, 2]

    assert price("tea") == price(item="tea") == [1, 2]
    assert calls == ["tea"]
    digest = hashlib.sha256(b"dict(tuple('item','tea'))").hexdigest()[:32]
    assert client.cache.get(f"cached/program.cached_results.<locals>.price/{digest}") == b"[1, 2]"


async def with_asyncio(address: str) -> None:
    async with tercet.asyncio.Client([address], deadline=LONG, session_ttl=LONG) as client:
        async with client.lock("async/{c}") as guard:
            await client.queue("async/{c}").push("task", under=guard)
        message = await client.queue("async/{c}").pop(wait=LONG)
        assert message and message.body == b"task"
        await client.batch().ack(message).put("async/{c}", "40").commit()
        assert sorted(await asyncio.gather(*(client.cache.increment("async/{c}") for _ in range(2)))) == [41, 42]
        assert [key async for key in client.cache.keys("async/")] == ["async/{c}"]


def main(address: str) -> None:
    with tercet.Client(address, name="compat", deadline=LONG, session_ttl=LONG) as client:
        for part in (locks, queues, cache, cached_results):
            part(client)
    with raises(tercet.Closed):
        client.cache.get("count/{b}")
    asyncio.run(with_asyncio(address))


if __name__ == "__main__":
    main(sys.argv[1])
