"""What only the asyncio API does. The other files run their tests with both APIs."""

import asyncio
import gc
import os
import random
import threading

import pytest
from support import DEADLINE, waiters

import tercet.asyncio
from harness.compat.tools.nodes import TIMEOUT, wait_for


@pytest.fixture
def client(cluster):
    client = tercet.asyncio.Client(cluster.servers, deadline=DEADLINE)
    yield client
    asyncio.run(client.close())


def until(what, condition):
    return asyncio.to_thread(wait_for, what, condition)


def test_concurrent_first_calls_share_one_connection(client, name):
    async def main():
        assert sorted(await asyncio.gather(*(client.cache.increment(name) for _ in range(500)))) == [*range(1, 501)]

    before = len(os.listdir("/proc/self/task"))
    asyncio.run(main())
    assert len(os.listdir("/proc/self/task")) <= before + 1


def test_event_loops_in_several_threads_can_make_the_first_call(client, name, threads):
    barrier = threading.Barrier(8)

    async def count():
        barrier.wait()
        return await asyncio.wait_for(client.cache.increment(name), DEADLINE)

    assert sorted(threads.map(asyncio.run, [count() for _ in range(8)])) == [*range(1, 9)]


def test_finished_event_loops_leave_no_descriptors(client, name):
    def descriptors_after(loops):
        for _ in range(loops):
            asyncio.run(client.cache.get(name))
        gc.collect()
        return len(os.listdir("/proc/self/fd"))

    assert descriptors_after(1) >= descriptors_after(20)


def test_a_cancelled_acquire_leaves_the_wait_queue(cluster, client, other, name):
    async def main():
        task = asyncio.create_task(client.lock(name, wait=600).acquire())
        await until("the waiter", lambda: waiters(cluster, name) == 1)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        await until("the waiter to leave", lambda: waiters(cluster, name) == 0)

    with other.lock(name):
        asyncio.run(main())


def test_cancellation_at_any_moment_leaves_no_lock_held(client, other, name):
    async def hold():
        async with client.lock(name, wait=600):
            await asyncio.sleep(0.001)

    async def main():
        await client.connect()
        rng, tasks = random.Random(1), []
        for _ in range(200):
            tasks.append(asyncio.create_task(hold()))
            await asyncio.sleep(rng.uniform(0, 0.01))
            tasks[-1].cancel()
        results = await asyncio.gather(*tasks, return_exceptions=True)
        assert {type(it) for it in results} - {type(None)} == {asyncio.CancelledError}
        (await asyncio.to_thread(other.lock(name, wait=20).acquire)).release()

    asyncio.run(main())


def test_a_cancelled_pop_loses_no_message(client, other, name):
    async def main():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.queue(name).pop(wait=600, visibility=600), 0.5)

    asyncio.run(main())
    other.queue(name).push("kept")
    assert other.queue(name).pop(wait=20).body == b"kept"


def test_a_cancelled_worker_stops_extending(client, other, name):
    async def work(began):
        async for _ in client.queue(name).consume(visibility=1):
            began.set()
            await asyncio.sleep(600)

    async def main():
        began = asyncio.Event()
        task = asyncio.create_task(work(began))
        await began.wait()
        task.cancel()
        assert (await asyncio.to_thread(other.queue(name).pop, wait=20)).delivery == 2

    other.queue(name).push("interrupted")
    asyncio.run(main())


def test_a_loss_can_cancel_the_holder(cluster, client, name):
    async def main():
        async with client.lock(name) as guard:
            task = asyncio.current_task()
            guard.on_lost(lambda _: task.cancel())
            await asyncio.to_thread(cluster.tool, f"lock revoke {name} --reason test")
            await asyncio.sleep(TIMEOUT)

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())


def test_a_loss_callback_can_be_a_coroutine_function(cluster, client, name):
    async def main():
        reasons = asyncio.Queue()
        (await client.lock(name).acquire()).on_lost(reasons.put)
        await asyncio.to_thread(cluster.tool, f"lock revoke {name} --reason test")
        assert (await asyncio.wait_for(reasons.get(), TIMEOUT)).code == "taken"

    asyncio.run(main())


def test_tasks_compute_once_and_take_over_from_a_cancelled_one(client, name):
    calls, began = [], asyncio.Event()

    @client.cache.cached(ttl=60)
    async def report(name):
        calls.append(name)
        began.set()
        await asyncio.sleep(600 if len(calls) == 1 else 0.2)
        return [len(calls)]

    async def main():
        first = asyncio.create_task(report(name))
        await began.wait()
        rest = asyncio.gather(*(report(name) for _ in range(8)))
        first.cancel()
        assert await rest == [[2]] * 8

    asyncio.run(main())


def test_the_first_sends_of_a_topic_share_one_lookup_of_its_policy(cluster, name):
    async def burst():
        async with tercet.asyncio.Client(cluster.servers, deadline=TIMEOUT) as client:
            topic = client.topic(name)
            # With a lookup each, these would exceed the client's limit of open calls.
            return await asyncio.gather(*(topic.send("job") for _ in range(4_000)))

    assert len(set(asyncio.run(burst()))) == 4_000
