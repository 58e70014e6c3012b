"""A worker that runs its jobs as tasks."""

import asyncio
import contextlib
import math
import time
from collections.abc import Awaitable, Callable

from .._signals import stopping
from ..errors import TercetError
from ._link import log
from ._messages import Consumer, Message
from ._runtime import as_callback

# The interval in seconds at which a worker checks whether it must stop.
_CHECK_INTERVAL = 0.05
# The time in seconds for which a stopping worker waits for its cancelled jobs.
_LAST_WAIT = 2


class Worker:
    """Runs a handler for each message. `worker` of a queue, a topic or a subscription creates it."""

    def __init__(
        self,
        messages: Consumer,
        handler: Callable[[Message], object],
        concurrency: int,
        time_limit: float,
        grace: float,
    ) -> None:
        self._messages, self._handler = messages, as_callback(handler)
        self._concurrency, self._time_limit, self._grace = concurrency, time_limit, grace
        self._deadline = math.inf
        self._jobs: dict[asyncio.Task[None], Message] = {}

    def stop(self) -> None:
        """Makes `run` take no more messages, and return within the grace period. A second call ends that period.

        A signal handler or another thread may call this.
        """
        self._deadline = time.monotonic() + (self._grace if self._deadline == math.inf else 0)
        self._messages.stop()

    async def run(self) -> None:
        """Works until it is stopped or idle. If it is cancelled, it cancels its jobs and gives their messages back."""
        with stopping(self.stop):
            try:
                await self._start_jobs()
            except asyncio.CancelledError:
                self._deadline = 0
                raise
            except Exception:
                self.stop()
                raise
            finally:
                await self._finish()

    async def _start_jobs(self) -> None:
        async with contextlib.aclosing(self._messages):
            while self._deadline == math.inf and not await self._messages._link.try_open():
                pass

            while self._deadline == math.inf:
                if len(self._jobs) >= self._concurrency:
                    await self._wait_for_a_job()
                elif (message := await anext(self._messages, None)) is not None:
                    job = asyncio.create_task(self._work(message))
                    self._jobs[job] = message
                    job.add_done_callback(self._jobs.pop)
                else:
                    return

    async def _wait_for_a_job(self) -> None:
        await asyncio.wait(self._jobs, timeout=_CHECK_INTERVAL, return_when=asyncio.FIRST_COMPLETED)

    async def _finish(self) -> None:
        try:
            while self._jobs and time.monotonic() < self._deadline:
                await self._wait_for_a_job()
        finally:
            # A job whose message has ended is only waiting for the answer to its ack or nack.
            unfinished = {job: message for job, message in self._jobs.items() if not message._has_ended}
            returns = [asyncio.create_task(_end(message, message.give_back)) for message in unfinished.values()]
            for job in unfinished:
                job.cancel()
            if self._jobs:
                await asyncio.wait([*self._jobs, *returns], timeout=_LAST_WAIT)

    async def _work(self, message: Message) -> None:
        limit = asyncio.timeout(None if self._time_limit == math.inf else self._time_limit)
        try:
            async with limit:
                await self._handler(message)
        except Exception:
            what = f"exceeded its time limit of {self._time_limit:g} s" if limit.expired() else "failed"
            log.exception("the job of message %s %s", message.id, what)
            await _end(message, message.nack)
        else:
            await _end(message, message.ack)


async def _end(message: Message, how: Callable[[], Awaitable[None]]) -> None:
    """Ends a delivery, unless the handler or the worker has done so."""
    try:
        if not message._has_ended:
            await how()
    except TercetError as error:
        log.warning("message %s may be delivered again: %s", message.id, error)
