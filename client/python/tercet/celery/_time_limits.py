"""Starts a task's time limits again after it has waited for the cluster.

Celery's limits include the writes of a task's state and result. Without this, an outage or a full store would fail
tasks that have finished, or have not begun.
"""

import contextlib
import functools
import mmap
import os
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from celery import signals
from kombu.asynchronous import get_event_loop

# A call that takes this many seconds is a wait.
_WAIT_MIN = 1
# Prefork processes whose ids are equal modulo this number share a record, which can only lengthen a limit.
_PROCESSES = 1 << 16
_RECORD_BYTES = 24
_CALL_BEGAN = 0
_WAIT_ENDED = 1
_GRACE_BEGAN = 2

_thread = threading.local()


class _Waits:
    """When a task's current call began, and when its last wait ended. A prefork child shares this with its parent."""

    def __init__(self, memory: memoryview) -> None:
        self._times = memory.cast("d")

    @contextlib.contextmanager
    def calling(self) -> Iterator[None]:
        outer_began = self._times[_CALL_BEGAN]
        self._times[_CALL_BEGAN] = outer_began or time.monotonic()
        try:
            yield
        finally:
            self._times[_WAIT_ENDED] = self._waited_until()
            self._times[_CALL_BEGAN] = outer_began

    def _waited_until(self) -> float:
        now = time.monotonic()
        began = self._times[_CALL_BEGAN]
        return now if began and now - began >= _WAIT_MIN else self._times[_WAIT_ENDED]

    def left_of(self, limit: float) -> float:
        """The seconds that remain of a limit that has run out, counted from the last wait."""
        now = time.monotonic()
        if (left := self._waited_until() + limit - now) > 0:
            return left

        # The current call may turn out to be a wait. A task that makes short calls forever gets this grace once.
        if self._times[_CALL_BEGAN] and now - self._times[_GRACE_BEGAN] > 2 * _WAIT_MIN:
            self._times[_GRACE_BEGAN] = now
            return _WAIT_MIN
        return 0


def calling() -> contextlib.AbstractContextManager[None]:
    """Marks a call to the cluster, if the caller is a task that can have a time limit."""
    waits: _Waits | None = getattr(_thread, "waits", None)
    return contextlib.nullcontext() if waits is None else waits.calling()


def adapt_prefork(pool_class: Any) -> None:
    """Must run before the pool forks."""
    shared = memoryview(mmap.mmap(-1, _PROCESSES * _RECORD_BYTES))

    def record_of(pid: int) -> memoryview:
        start = pid % _PROCESSES * _RECORD_BYTES
        return shared[start : start + _RECORD_BYTES]

    def on_process_start(**_: Any) -> None:
        record = record_of(os.getpid())
        record[:] = bytes(_RECORD_BYTES)
        _thread.waits = _Waits(record)

    def postponed(expire: Callable[..., None], limit_name: str) -> Callable[..., None]:
        def method(pool: Any, job_id: int, *arguments: Any) -> None:
            job = pool._cache.get(job_id)
            is_running = job is not None and job._worker_pid is not None
            left = _Waits(record_of(job._worker_pid)).left_of(getattr(job, limit_name)) if is_running else 0
            if left <= 0:
                return expire(pool, job_id, *arguments)
            pool._tref_for_id[job_id] = get_event_loop().call_later(left, method, pool, job_id, *arguments)

        return method

    signals.worker_process_init.connect(on_process_start, weak=False)
    pool_class._on_soft_timeout = postponed(pool_class._on_soft_timeout, "_soft_timeout")
    pool_class._on_hard_timeout = postponed(pool_class._on_hard_timeout, "_timeout")


def adapt_gevent(pool_module: Any) -> None:
    base: Any = pool_module.Timeout

    class Timeout(base):
        def start(self) -> None:
            self._waits = _thread.waits = _Waits(memoryview(bytearray(_RECORD_BYTES)))
            super().start()

        def _on_expiration(self, greenlet: Any, error: BaseException) -> None:
            if (left := self._waits.left_of(self.seconds)) <= 0:
                super()._on_expiration(greenlet, error)
                return
            self.close()
            self.timer = greenlet.parent.loop.timer(left)
            self.timer.start(self._on_expiration, greenlet, error)

    pool_module.apply_timeout = functools.partial(pool_module.apply_timeout, Timeout=Timeout)
