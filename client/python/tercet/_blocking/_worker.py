"""A worker that runs its jobs on threads.

The calling thread receives the messages, and hands each to a free thread. A job's thread, the thread that enforces the
time limit, and the stopping worker compete for the job, and the first of them ends the delivery.
"""

import contextlib
import math
import queue
import threading
import time
from collections.abc import Callable

from .._signals import stopping
from ..errors import TercetError
from ._link import log
from ._messages import Consumer, Message
from ._runtime import as_callback

# The interval in seconds at which a worker checks its time limits, and whether it must stop.
_CHECK_INTERVAL = 0.05
# The time in seconds for which a stopping worker waits until the cluster has its last acks and returned messages.
_LAST_WAIT = 2
# The number of handlers that may still run after their time limit, before they count against the concurrency.
_OVERDUE_MAX = 16


class _Job:
    def __init__(self, message: Message) -> None:
        self.message, self.begun = message, time.monotonic()
        self._claim = threading.Lock()

    def claim(self) -> bool:
        """Returns true to the first caller, who must then end the job."""
        return self._claim.acquire(blocking=False)


class Worker:
    """Runs a handler for each message. `worker` of a queue, a topic or a subscription creates it.

    A thread cannot be interrupted. After the time limit its message is retried and another thread takes its place, but
    the handler runs on until it returns or the process exits.
    """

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
        self._jobs: set[_Job] = set()
        self._overdue: set[_Job] = set()
        self._replacing = threading.Lock()
        self._threads = 0
        self._has_finished = False
        # Jobs for the threads, or `None` to end one; and a token for each thread that is free.
        self._queued: queue.Queue[_Job | None] = queue.Queue()
        self._free = threading.Semaphore(0)

    def stop(self) -> None:
        """Makes `run` take no more messages, and return within the grace period. A second call ends that period.

        A signal handler or another thread may call this.
        """
        self._deadline = time.monotonic() + (self._grace if self._deadline == math.inf else 0)
        self._messages.stop()

    def run(self) -> None:
        """Works until it is stopped or idle, or the client is closed. Signals stop it if the main thread runs one."""
        with stopping(self.stop):
            if self._time_limit < math.inf:
                _spawn(self._enforce_time_limit)
            try:
                self._start_jobs()
            except BaseException:
                self.stop()
                raise
            finally:
                self._finish()

    def _start_jobs(self) -> None:
        with contextlib.closing(self._messages):
            while self._deadline == math.inf and not self._messages._link.try_open():
                pass

            while self._deadline == math.inf:
                if not self._free.acquire(blocking=False):
                    if self._threads < self._concurrency:
                        self._threads += 1
                        _spawn(self._work)
                    if not self._free.acquire(timeout=_CHECK_INTERVAL):
                        continue
                if (message := next(self._messages, None)) is None:
                    return
                job = _Job(message)
                self._jobs.add(job)
                self._queued.put(job)

    def _finish(self) -> None:
        self._wait_for_jobs(lambda: self._deadline)
        for job in list(self._jobs):
            if job.claim():
                _spawn(self._end, job, job.message.give_back)
        last = time.monotonic() + _LAST_WAIT
        self._wait_for_jobs(lambda: last)
        self._has_finished = True
        for _ in range(self._threads):
            self._queued.put(None)

    def _wait_for_jobs(self, until: Callable[[], float]) -> None:
        while self._jobs and time.monotonic() < until():
            time.sleep(_CHECK_INTERVAL / 5)

    def _work(self) -> None:
        self._free.release()
        while (job := self._queued.get()) is not None:
            try:
                self._handler(job.message)
                how: Callable[[], None] = job.message.ack
            except BaseException:
                log.exception("the job of message %s failed", job.message.id)
                how = job.message.nack
            if job.claim():
                self._end(job, how)
            elif self._leaves(job):
                return
            self._free.release()

    def _enforce_time_limit(self) -> None:
        while not self._has_finished:
            time.sleep(_CHECK_INTERVAL)
            for job in list(self._jobs):
                if time.monotonic() - job.begun > self._time_limit:
                    self._fail_overdue(job)

    def _fail_overdue(self, job: _Job) -> None:
        with self._replacing:
            if not job.claim():
                return
            if len(self._overdue) < _OVERDUE_MAX:
                self._overdue.add(job)
                _spawn(self._work)
        log.error("the job of message %s exceeded its time limit of %g s", job.message.id, self._time_limit)
        _spawn(self._end, job, job.message.nack)

    def _leaves(self, job: _Job) -> bool:
        """Returns true if another thread has replaced the one that ran this job."""
        with self._replacing:
            was_replaced = job in self._overdue
            self._overdue.discard(job)
            return was_replaced

    def _end(self, job: _Job, how: Callable[[], None]) -> None:
        """Ends a delivery, unless the handler has done so."""
        try:
            if not job.message._has_ended:
                how()
        except TercetError as error:
            log.warning("message %s may be delivered again: %s", job.message.id, error)
        finally:
            self._jobs.discard(job)


def _spawn(function: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=function, args=arguments, name="tercet-worker", daemon=True).start()
