"""Stops all running workers at SIGTERM and SIGINT. Python lets only the main thread install a signal handler."""

import contextlib
import signal
import threading
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

_stops: list[Callable[[], None]] = []
# The handlers that were replaced, and the number of workers in the main thread.
_replaced: dict[int, Any] = {}
_installers = 0


def _on_signal(number: int, frame: FrameType | None) -> None:
    for stop in list(_stops):
        stop()
    # The usual handlers of SIGINT would interrupt the jobs, so only the program's handler of SIGTERM is called.
    if number == signal.SIGTERM and callable(handler := _replaced.get(number)):
        handler(number, frame)


@contextlib.contextmanager
def stopping(stop: Callable[[], None]) -> Iterator[None]:
    """Calls `stop` at each signal, while any worker runs in the main thread."""
    global _installers
    installs = threading.current_thread() is threading.main_thread()
    _stops.append(stop)
    if installs and (_installers := _installers + 1) == 1:
        for number in (signal.SIGTERM, signal.SIGINT):
            if signal.getsignal(number) not in (signal.SIG_IGN, None):
                _replaced[number] = signal.signal(number, _on_signal)
    try:
        yield
    finally:
        _stops.remove(stop)
        if installs and (_installers := _installers - 1) == 0:
            while _replaced:
                signal.signal(*_replaced.popitem())
