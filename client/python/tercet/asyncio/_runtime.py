"""The parts of the asyncio API that differ from the blocking API.

The client's I/O thread never takes the GIL. It wakes an event loop through a socket, and the waiting task then polls
its own call. So a cancelled task either has the result or abandons the call.
"""

import asyncio
import inspect
import os
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar, cast

from .._native import Call, Wakeups
from .._values import Duration, refuse_generator, seconds
from ..errors import InvalidArgument

T = TypeVar("T")

# The interval in seconds at which a task tries a held mutex again.
_MUTEX_INTERVAL = 0.01

caller = asyncio.current_task
sleep = asyncio.sleep


class Mutex:
    """A mutex for rare use by the tasks of several event loops. An `asyncio.Lock` can wake only those of one."""

    def __init__(self) -> None:
        self._lock = threading.Lock()

    async def __aenter__(self) -> None:
        while not self._lock.acquire(blocking=False):
            await asyncio.sleep(_MUTEX_INTERVAL)

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()


mutex = Mutex


class _Reactor:
    """The calls that the tasks of one event loop wait for, by their tokens."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.wakeups = Wakeups()
        self.waiting: dict[int, asyncio.Future[None]] = {}
        loop.add_reader(self.wakeups.fileno(), self.on_readable)

    def on_readable(self) -> None:
        for token in self.wakeups.take():
            future = self.waiting.get(token)
            if future is not None and not future.done():
                future.set_result(None)


_reactors: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Reactor] = weakref.WeakKeyDictionary()
os.register_at_fork(after_in_child=_reactors.clear)
# An event loop references its tasks only weakly.
_tasks: set[asyncio.Task[None]] = set()


async def run(call: Call[T], timeout: Duration | None = None) -> T:
    """Returns the call's result. A call with a timeout must have `None` among its results, which a timeout gives."""
    if timeout is not None:
        return cast(T, await _run_within(call, seconds(timeout)))
    loop, token = asyncio.get_running_loop(), id(call)
    reactor = _reactors.get(loop) or _reactors.setdefault(loop, _Reactor(loop))
    try:
        while (result := call.poll(reactor.wakeups, token)) is None:
            future = reactor.waiting[token] = loop.create_future()
            await future
        return result[0]
    finally:
        reactor.waiting.pop(token, None)
        call.abandon()


async def _run_within(call: Call[T], timeout: float) -> T | None:
    if not timeout >= 0:
        raise InvalidArgument(f"a duration must be at least 0 s; got {timeout}")
    try:
        async with asyncio.timeout(timeout) as limit:
            return await run(call)
    except TimeoutError:
        if not limit.expired():
            raise
        return None


def as_callback(function: Callable[[T], object]) -> Callable[[T], Awaitable[None]]:
    """Accepts a plain function or a coroutine function."""
    refuse_generator(function)

    async def callback(argument: T) -> None:
        if inspect.isawaitable(result := function(argument)):
            await result

    return callback


def spawn(function: Callable[[], Coroutine[Any, Any, None]]) -> None:
    task = asyncio.create_task(function())
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)


_on_cancel: weakref.WeakKeyDictionary[asyncio.Task[Any], weakref.WeakMethod[Callable[[], None]] | None]
_on_cancel = weakref.WeakKeyDictionary()


def when_cancelled(method: Callable[[], None] | None) -> None:
    """Sets the bound method to call if the current task ends by cancellation. Its object is not kept alive."""
    if (task := asyncio.current_task()) is not None:
        if task not in _on_cancel:
            task.add_done_callback(_task_ended)
        _on_cancel[task] = None if method is None else weakref.WeakMethod(method)


def _task_ended(task: asyncio.Task[Any]) -> None:
    if (weak := _on_cancel.pop(task)) and task.cancelled() and (method := weak()):
        method()


def tracked_exit(method: T) -> T:
    """An event loop handles signals between the steps of its tasks, so `async with` never skips its exit."""
    return method


def pending_exit() -> object | None:
    return None
