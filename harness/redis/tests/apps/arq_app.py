"""arq: results, unique and deferred jobs, retries and aborts."""

import asyncio

import pytest
from arq import Retry, create_pool
from arq.connections import RedisSettings
from arq.jobs import JobStatus
from common import TIMEOUT, URL, record, recorded


async def note(context, number):
    record(number)
    return number


async def succeed_at_last(context):
    if context["job_try"] < 3:
        raise Retry(defer=0.01)
    return context["job_try"]


async def fail(context):
    raise ValueError("as planned")


async def sleep(context):
    await asyncio.sleep(600)


class Settings:
    functions = [note, succeed_at_last, fail, sleep]
    redis_settings = RedisSettings.from_dsn(URL)
    allow_abort_jobs = True
    poll_delay = 0.05


async def run_jobs():
    pool, patience = await create_pool(Settings.redis_settings), {"timeout": TIMEOUT, "poll_delay": 0.02}
    jobs = [await pool.enqueue_job("note", n, _job_id=f"job{n}") for n in range(10)]
    assert await pool.enqueue_job("note", 99, _job_id="job0") is None
    jobs.append(await pool.enqueue_job("note", 10, _defer_by=0.3))
    assert [await job.result(**patience) for job in jobs] == recorded() == list(range(11))
    assert await (await pool.enqueue_job("succeed_at_last")).result(**patience) == 3
    with pytest.raises(ValueError, match="as planned"):
        await (await pool.enqueue_job("fail")).result(**patience)

    endless = await pool.enqueue_job("sleep")
    while await endless.status() != JobStatus.in_progress:
        await asyncio.sleep(0.02)
    assert await endless.abort(**patience)
    assert await pool.queued_jobs() == []
    await pool.aclose()


def check():
    asyncio.run(run_jobs())
