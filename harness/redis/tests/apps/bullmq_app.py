"""BullMQ: `work` is a worker, `check` tries its features, and `produce FIRST END` prints each acknowledged job."""

import asyncio
import sys

from bullmq import FlowProducer, Queue, QueueEvents, Worker
from common import TIMEOUT, URL, acknowledge, numbers, record, recorded

OPTIONS = {"connection": URL}


async def process(job, token):
    if job.name == "fail":
        raise ValueError("as planned")
    if job.name == "sum":
        await job.updateProgress(50)
        return sum((await job.getChildrenValues()).values())
    record(job.data["number"])
    return job.data["number"]


async def work():
    worker = Worker("jobs", process, OPTIONS | {"concurrency": 8, "autorun": False})
    worker.on("error", lambda *error: print("worker error:", error, flush=True))
    await worker.run()


async def until(condition):
    async with asyncio.timeout(TIMEOUT):
        while not await condition():
            await asyncio.sleep(0.02)


async def check():
    queue, flows = Queue("jobs", OPTIONS), FlowProducer(OPTIONS)
    events, completed = QueueEvents("jobs", OPTIONS | {"lastEventId": "0-0"}), asyncio.Queue()
    events.on("completed", lambda event, *_: completed.put_nowait(event["jobId"]))

    await queue.pause()
    jobs = await queue.addBulk([{"name": "record", "data": {"number": n}} for n in range(1, 9)])
    jobs.append(await queue.add("record", {"number": 9}, {"priority": 3}))
    jobs.append(await queue.add("record", {"number": 10}, {"delay": 300}))
    assert await queue.isPaused() and recorded() == []
    await queue.resume()
    failing = await queue.add("fail", {}, {"attempts": 3, "backoff": {"type": "fixed", "delay": 50}})
    children = [{"name": "record", "queueName": "jobs", "data": {"number": n}} for n in (11, 12)]
    await flows.add({"name": "sum", "queueName": "jobs", "data": {}, "children": children})

    async def has_ended():
        return await queue.getJobCounts("completed", "failed") == {"completed": 13, "failed": 1}

    await until(has_ended)
    assert recorded() == list(range(1, 13))
    (failed,) = await queue.getFailed()
    assert (failed.id, failed.attemptsMade, failed.failedReason) == (failing.id, 3, "as planned")
    assert [(it.returnvalue, it.progress) for it in await queue.getCompleted() if it.name == "sum"] == [(23, 50)]
    async with asyncio.timeout(TIMEOUT):
        assert {await completed.get() for _ in range(13)} > {job.id for job in jobs}

    await queue.trimEvents(0)
    assert len(await queue.clean(0, 100, "completed")) == 13
    for it in (events, flows, queue):
        await it.close()


async def produce():
    queue = Queue("jobs", OPTIONS)
    for number in numbers():
        await queue.add("record", {"number": number})
        acknowledge(number)
    await queue.close()


if __name__ == "__main__":
    asyncio.run({"work": work, "check": check, "produce": produce}[sys.argv[1]]())
