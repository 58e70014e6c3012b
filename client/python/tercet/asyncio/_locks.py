"""Locks, semaphores and lock transactions."""

import contextlib
import sys
import warnings
from collections.abc import Callable
from types import FrameType
from typing import NamedTuple, Self, TypeVar

from .. import _native
from .._native import Call
from .._values import Data
from ..errors import Closed, LockUnavailable, TercetError
from ._link import Link
from ._runtime import as_callback, caller, run, spawn

T = TypeVar("T")

# The cluster's longest wait in seconds. A longer one joins the wait queue again after each such period.
_WAIT_MAX = 600


async def run_waiting(start: Callable[[float], Call[T]], wait: float) -> T:
    """Runs a call that waits for a lock for up to `wait`, which may exceed the cluster's longest wait."""
    while True:
        try:
            return await run(start(min(wait, _WAIT_MAX)))
        except LockUnavailable as error:
            wait -= _WAIT_MAX
            if wait <= 0 or error.code != "lock-timeout":
                raise


class Options(NamedTuple):
    shared: bool = False
    lease: float | None = None
    hold_at_least: float = 0
    note: str = ""
    permits: tuple[int, int] | None = None
    """A semaphore's weight and its total number of permits."""


class Guard:
    """A held lock. It is released by `release`, at the end of a `with` block, or with a warning when it is collected.

    A process can pause for any time after it checks `valid`. For safety, pass `fence` to the protected resource, and
    make the resource reject tokens below the highest that it has seen.
    """

    def __init__(self, name: Data, native: _native.Guard) -> None:
        self.name = name
        self.fence = native.fence
        """The fencing token, which is higher than that of any earlier grant of this lock."""
        self._native, self._is_released = native, False

    def __del__(self) -> None:
        if self.valid:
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
        """Whether this process is certain to hold the lock. It does not contact the cluster."""
        return self._native.remaining > 0

    @property
    def lost(self) -> TercetError | None:
        """The reason why the lock was lost, or `None` if it is held or was released."""
        return None if self._is_released else self._native.lost

    async def wait_lost(self, timeout: float | None = None) -> TercetError | None:
        """Waits until the lock is lost, and returns the reason. Returns `None` on a timeout or a release."""
        return None if self._is_released else await run(self._native.until_lost(), timeout)

    def on_lost(self, callback: Callable[[TercetError], object]) -> None:
        """Calls `callback` with the reason if the lock is lost, from a new thread or, with asyncio, a new task.

        With asyncio, it may be a coroutine function. The guard is not collected until it is released or lost.
        """
        notify, call = as_callback(callback), self._native.until_lost()

        async def watch(_kept: Guard = self) -> None:
            if (reason := await run(call)) is not None:
                await notify(reason)

        spawn(watch)

    async def release(self) -> None:
        """Releases the lock, unless that was done before. Raises `LockLost` if it was not held until now."""
        if not self._is_released:
            call, self._is_released = self._native.release(), True
            await run(call)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._native.inherited:
            return
        try:
            await self.release()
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

    def __init__(self, link: Link, name: Data, wait: float | None, options: Options) -> None:
        self.name = name
        self._link, self._options = link, options
        self._wait = link.deadline if wait is None else wait
        self._blocks: list[_Block] = []

    def __getstate__(self) -> dict[str, object]:
        return vars(self) | {"_blocks": []}

    async def acquire(self) -> Guard:
        """Waits for the lock. Raises `LockUnavailable` if it is not granted within the wait time."""
        owner = await self._owner()
        native = await run_waiting(lambda wait: owner.acquire(self.name, wait, self._options), self._wait)
        return Guard(self.name, native)

    async def _owner(self) -> _native.Connection | _native.Transaction:
        return await self._link.open()

    async def __aenter__(self) -> Guard:
        guard = await self.acquire()
        self._blocks.append(_Block(sys._getframe().f_back, caller(), guard))
        return guard

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        # A generator can leave its block in another thread or task, and an exit stack leaves it from another frame.
        frame, me = sys._getframe().f_back, caller()
        block = max(self._blocks[::-1], key=lambda it: (it.frame is frame, it.caller == me))
        self._blocks.remove(block)
        await block.guard.__aexit__(kind)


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
        self, name: Data, *, wait: float | None = None, shared: bool = False, lease: float | None = None, note: str = ""
    ) -> Lock:
        """Returns a request for a lock within this transaction. The arguments are those of `Client.lock`."""
        return _TransactionLock(self, name, wait, Options(shared, lease, note=note))

    async def __aenter__(self) -> Self:
        self._native = (await self._link.open()).transaction()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        guards, self._guards, self._native = self._guards, [], None
        async with contextlib.AsyncExitStack() as stack:
            for guard in guards:
                stack.push_async_callback(guard.__aexit__, kind)


class _TransactionLock(Lock):
    def __init__(self, transaction: Transaction, name: Data, wait: float | None, options: Options) -> None:
        super().__init__(transaction._link, name, wait, options)
        self._transaction = transaction

    async def _owner(self) -> _native.Transaction:
        if self._transaction._native is None:
            raise Closed("the transaction is not open. Acquire its locks inside its with block")
        return self._transaction._native

    async def acquire(self) -> Guard:
        owner = await self._owner()
        guard = await super().acquire()
        if self._transaction._native is not owner:
            await guard.__aexit__(Closed)
            raise Closed("the transaction ended before the lock was granted")
        self._transaction._guards.append(guard)
        return guard
