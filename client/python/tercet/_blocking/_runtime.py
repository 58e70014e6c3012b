"""The parts of the blocking API that differ from the asyncio API.

gevent may patch the standard library after this module is imported, so its functions are looked up at each use.
"""

import functools
import inspect
import sys
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, TypeVar, cast

from .._native import Call
from .._values import Duration, refuse_generator
from . import _gevent

T = TypeVar("T")
Mutex = AbstractContextManager[object, None]

# This thread's last lookup of a tracked `__exit__`: its place in the code, and a weak reference to its result.
_lookups = threading.local()


def run(call: Call[T], timeout: Duration | None = None) -> T:
    """Returns the call's result. A call with a timeout must have `None` among its results, which a timeout gives."""
    if "gevent.monkey" in sys.modules and _gevent.can_yield():
        return cast(T, _gevent.run(call, timeout))
    return call.wait(timeout)


def sleep(duration: float) -> None:
    time.sleep(duration)


def caller() -> int:
    return threading.get_ident()


def mutex() -> Mutex:
    return _gevent.mutex() if _gevent.can_yield() else threading.Lock()


def as_callback(function: Callable[[T], object]) -> Callable[[T], object]:
    """Refuses a coroutine function at once, and any other function once it returns a coroutine."""
    refusal = "a blocking client cannot await a callback. Pass a plain function, or use tercet.asyncio"
    if inspect.iscoroutinefunction(function):
        raise TypeError(refusal)
    refuse_generator(function)

    def callback(argument: T) -> None:
        if inspect.iscoroutine(result := function(argument)):
            result.close()
            raise TypeError(refusal)

    return callback


def spawn(function: Callable[[], None]) -> None:
    threading.Thread(target=function, name="tercet-lost", daemon=True).start()


class _TrackedExit:
    def __init__(self, method: Any) -> None:
        self._method = method

    def __get__(self, instance: object, owner: object = None) -> Any:
        if instance is None:
            return self._method
        bound, frame = functools.partial(self._method, instance), sys._getframe(1)
        _lookups.last = (id(frame), frame.f_lineno), weakref.ref(bound)
        return bound


def when_cancelled(method: Callable[[], None] | None) -> None:
    """Does nothing, because a thread cannot be cancelled."""


def tracked_exit(method: T) -> T:
    """Decorates an `__exit__`, so that its `__enter__` can call `pending_exit`.

    An exception from a signal handler can end `__exit__` before its first line, where no `try` catches it. But a `with`
    statement looks `__exit__` up before it calls `__enter__`, and drops it however the block ends. So a weak reference
    to it reports that end.
    """
    return cast(T, _TrackedExit(method))


def pending_exit() -> object | None:
    """Called by `__enter__`: returns the `__exit__` that its `with` statement holds, if there is such a statement."""
    place, bound = vars(_lookups).pop("last", (None, None))
    frame = sys._getframe(1).f_back
    return bound() if frame is not None and place == (id(frame), frame.f_lineno) else None
