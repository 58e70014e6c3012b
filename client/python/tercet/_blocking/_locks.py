# Generated from tercet/asyncio/_locks.py by client/python/unasync.py. Edit that file instead.
# ruff: noqa: I001, UP028
# fmt: off
"""Locks, semaphores and lock transactions."""

import contextlib
import sys
import time
import warnings
import weakref
from collections.abc import Callable
from types import FrameType
from typing import NamedTuple, Self, TypeVar

from .. import _native
from .._values import Data, Duration, seconds
from ..errors import Closed, ConnectError, DeadlineExceeded, LockLost, LockUnavailable, TercetError
from ._link import TRANSIENT, Link
from ._runtime import as_callback, caller, pending_exit, run, sleep, spawn, tracked_exit

T = TypeVar("T")

# The cluster's longest wait in seconds. A longer one joins the wait queue again after each such period.
_WAIT_MAX = 600
_WAIT_MIN = 0.001
_FULL_QUEUE_PAUSE = 0.25


def run_waiting(link: Link, attempt: Callable[[float], T], wait: Duration, resumes: bool) -> T:
    """Waits for a lock for up to `wait`, which may exceed the cluster's longest wait.

    It waits for a place in a full wait queue. If it `resumes`, an outage ends the wait only when its time is over.
    """
    left = seconds(wait)
    until = time.monotonic() + left
    while True:
        is_last = left <= _WAIT_MIN
        try:
            return attempt(min(left, _WAIT_MAX))
        except LockUnavailable as error:
            if error.code == "waiters-full" and not is_last:
                sleep(min(left, _FULL_QUEUE_PAUSE))
            elif error.code == "waiters-full":
                error.code = "lock-timeout"
                raise
            elif left <= _WAIT_MAX or error.code != "lock-timeout":
                raise
        except (*TRANSIENT, ConnectError, LockLost) as error:
            # After a lost session or reply the outage may be over, and one more attempt tells if the lock is taken.
            is_down = isinstance(error, DeadlineExceeded | ConnectError)
            if not resumes or is_last or (is_down and time.monotonic() >= until):
                raise
            link.pause_after(error)
        left = max(until - time.monotonic(), _WAIT_MIN)


class Options(NamedTuple):
    shared: bool = False
    lease: Duration | None = None
    hold_at_least: Duration = 0
    note: str = ""
    permits: tuple[int, int] | None = None
    """A semaphore's weight and its total number of permits."""


class Guard:
    """A held lock. It is released by `release`, at the end of a `with` block, or with a warning when it is collected.

    A process can pause for any time after it checks `valid`. For safety, pass `fence` to the protected resource, and
    make the resource reject tokens below the highest that it has seen.
    """

    # It applies if a signal handler interrupts `__init__`.
    _is_released = True
    # Further locks, which are dropped, and thus released, with this one.
    _companions: tuple[_native.Guard, ...] = ()

    def __init__(self, name: Data, native: _native.Guard) -> None:
        self.name = name
        self.fence = native.fence
        """The fencing token, which is higher than that of any earlier grant of this lock."""
        self._native, self._is_released = native, False

    def __del__(self) -> None:
        if not self._is_released and self.valid:
            text = f"the lock {self.name!r} is released because its guard was discarded. Keep the result of acquire()"
            warnings.warn(text, RuntimeWarning, stacklevel=2)

    def __repr__(self) -> str:
        return f"<Guard of {self.name!r}, fence {self.fence}>"

    @property
    def remaining(self) -> float:
        """The seconds for which the lock is certain to be held if no further heartbeat is confirmed."""
        return self._native.remaining

    @property
    def valid(self) -> bool:
        """Whether this process is certain to hold the lock. It does not contact the cluster.

        The exception is a revocation, which shows within one session TTL, or immediately during `wait_lost`.
        """
        return self._native.remaining > 0

    @property
    def lost(self) -> TercetError | None:
        """The reason why the lock was lost, or `None` if it is held or was released."""
        return None if self._is_released else self._native.lost

    def wait_lost(self, timeout: Duration | None = None) -> TercetError | None:
        """Waits until the lock is lost, and returns the reason. Returns `None` on a timeout or a release."""
        return None if self._is_released else run(self._native.until_lost(), timeout)

    def on_lost(self, callback: Callable[[TercetError], object]) -> None:
        """Calls `callback` with the reason if the lock is lost, from a new thread or, with asyncio, a new task.

        With asyncio, it may be a coroutine function. The guard is not collected until it is released or lost.
        """
        notify, call = as_callback(callback), self._native.until_lost()

        def watch(_kept: Guard = self) -> None:
            if (reason := run(call)) is not None:
                notify(reason)

        spawn(watch)

    def release(self) -> None:
        """Releases the lock, unless that was done before. Raises `LockLost` if it was not held until now."""
        if not self._is_released:
            run(self._begin_release())

    def _begin_release(self) -> _native.Call[object]:
        call, self._is_released, self._companions = self._native.release(), True, ()
        return call

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._native.inherited:
            return
        try:
            self.release()
        except TercetError:
            # The block's own exception takes precedence.
            if kind is None:
                raise


def native_guard(under: Guard | None) -> _native.Guard | None:
    """Checks the argument `under`."""
    if under is not None and not isinstance(under, Guard):
        raise TypeError(f"under= needs the guard that `with` or acquire() returns; got {type(under).__name__}")
    return None if under is None else under._native


class _Block(NamedTuple):
    """An open `with` block of a lock request."""

    frame: FrameType | None
    caller: object
    guard: Guard


class Lock:
    """A request for a lock or for permits. Threads and tasks may share it, and each acquire has its own guard."""

    _resumes = True

    def __init__(self, link: Link, name: Data, wait: Duration | None, options: Options) -> None:
        self.name = name
        self._link, self._options = link, options
        self._wait = link.deadline if wait is None else wait
        self._blocks: list[_Block] = []
        # For each open block, the weak reference whose callback reports the end of its `with` statement.
        self._unfinished: dict[_Block, weakref.ref[object]] = {}

    def __getstate__(self) -> dict[str, object]:
        return vars(self) | {"_blocks": [], "_unfinished": {}}

    def __setstate__(self, state: dict[str, object]) -> None:
        # A request that version 0.3 pickled lacks this attribute.
        vars(self).update(state, _unfinished={})

    def acquire(self) -> Guard:
        """Waits for the lock. Raises `LockUnavailable` if it is not granted within the wait time.

        Outside a transaction, the wait goes on after an outage, from the end of the wait queue.
        """
        # A wait beyond the deadline also covers a cluster that is down at the first call.
        if not self._resumes or seconds(self._wait) <= self._link.deadline:
            self._owner()
        return run_waiting(self._link, self._attempt, self._wait, self._resumes)

    def _attempt(self, wait: float) -> Guard:
        return Guard(self.name, run((self._owner()).acquire(self.name, wait, self._options)))

    def _owner(self) -> _native.Connection | _native.Transaction:
        return self._link.open()

    def __enter__(self) -> Guard:
        statement = pending_exit()
        try:
            block = _Block(sys._getframe().f_back, caller(), self.acquire())
            if statement is not None:
                self._unfinished[block] = weakref.ref(statement, lambda _: self._finish(block))
        finally:
            # A traceback would keep it alive.
            del statement
        self._blocks.append(block)
        return block.guard

    @tracked_exit
    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        # A generator can leave its block in another thread or task, and an exit stack leaves it from another frame.
        frame, me = sys._getframe().f_back, caller()
        block = max(self._blocks[::-1], key=lambda it: (it.frame is frame, it.caller == me))
        self._blocks.remove(block)
        block.guard.__exit__(kind)
        self._unfinished.pop(block, None)

    def _finish(self, block: _Block) -> None:
        """Releases the lock of a block that has ended without a complete exit. The client sends a dropped call."""
        del self._unfinished[block]
        with contextlib.suppress(ValueError):
            self._blocks.remove(block)
        with contextlib.suppress(TercetError):
            block.guard._begin_release()


class Transaction:
    """An owner of several locks, and the unit of deadlock detection. It writes no data.

    Its locks are reentrant. If transactions wait for each other in a cycle, the youngest gets `Deadlock`. The end of a
    `with` block releases all its locks.
    """

    def __init__(self, link: Link) -> None:
        self._link = link
        self._native: _native.Transaction | None = None
        self._guards: list[Guard] = []

    def lock(
        self,
        name: Data,
        *,
        wait: Duration | None = None,
        shared: bool = False,
        lease: Duration | None = None,
        note: str = "",
    ) -> Lock:
        """Returns a request for a lock within this transaction. The arguments are those of `Client.lock`."""
        return _TransactionLock(self, name, wait, Options(shared, lease, note=note))

    def __enter__(self) -> Self:
        self._native = (self._link.open()).transaction()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        guards, self._guards, self._native = self._guards, [], None
        with contextlib.ExitStack() as stack:
            for guard in guards:
                stack.callback(guard.__exit__, kind)


class _TransactionLock(Lock):
    # The end of the session is also the end of the transaction's other locks.
    _resumes = False

    def __init__(self, transaction: Transaction, name: Data, wait: Duration | None, options: Options) -> None:
        super().__init__(transaction._link, name, wait, options)
        self._transaction = transaction

    def _owner(self) -> _native.Transaction:
        if self._transaction._native is None:
            raise Closed("the transaction is not open. Acquire its locks inside its with block")
        return self._transaction._native

    def acquire(self) -> Guard:
        owner = self._owner()
        guard = super().acquire()
        if self._transaction._native is not owner:
            guard.__exit__(Closed)
            raise Closed("the transaction ended before the lock was granted")
        self._transaction._guards.append(guard)
        return guard
