"""Waits for calls under gevent, while the thread's other greenlets run. It works like `asyncio/_runtime.py`."""

import importlib
import os
import sys
import weakref
from typing import Any, TypeVar

from .._native import Call, Wakeups
from .._values import Duration, seconds
from ..errors import InvalidArgument

T = TypeVar("T")

_READABLE = 1
# The longest timeout in seconds, as in the native module.
_TIMEOUT_MAX = 2**32


class _Reactor:
    """The calls that the greenlets of one hub wait for, by their tokens."""

    def __init__(self, hub: Any) -> None:
        self.wakeups = Wakeups()
        self.waiting: dict[int, Any] = {}
        self.watcher = hub.loop.io(self.wakeups.fileno(), _READABLE)
        self.new_event = importlib.import_module("gevent.event").Event

    def wait(self, call: Call[T]) -> T:
        token = id(call)
        try:
            while (result := call.poll(self.wakeups, token)) is None:
                event = self.waiting[token] = self.new_event()
                if not self.watcher.active:
                    self.watcher.start(self.on_readable)
                event.wait()
            return result[0]
        finally:
            call.abandon()
            self.waiting.pop(token, None)
            # An active watcher would keep `gevent.wait()` from returning.
            if not self.waiting:
                self.watcher.stop()

    def on_readable(self) -> None:
        for token in self.wakeups.take():
            if (event := self.waiting.get(token)) is not None:
                event.set()


_reactors: weakref.WeakKeyDictionary[Any, _Reactor] = weakref.WeakKeyDictionary()


def _forget_reactors() -> None:
    for reactor in list(_reactors.values()):
        reactor.watcher.stop()
    _reactors.clear()


os.register_at_fork(after_in_child=_forget_reactors)


def can_yield() -> bool:
    """Returns whether gevent has patched this process, and the caller is not its hub, in which signal handlers run."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or sys.is_finalizing() or not monkey.is_module_patched("socket"):
        return False
    gevent = sys.modules["gevent"]
    return gevent.getcurrent() is not gevent.get_hub()


def mutex() -> Any:
    return importlib.import_module("gevent.lock").BoundedSemaphore()


def run(call: Call[T], timeout: Duration | None) -> T | None:
    gevent = sys.modules["gevent"]
    hub = gevent.get_hub()
    reactor = _reactors.get(hub) or _reactors.setdefault(hub, _Reactor(hub))
    if timeout is None:
        return reactor.wait(call)
    if not (limit := seconds(timeout)) >= 0:
        raise InvalidArgument(f"a duration must be at least 0 s; got {timeout}")
    result: T | None = gevent.with_timeout(min(limit, _TIMEOUT_MAX), reactor.wait, call, timeout_value=None)
    return result
