"""The parts of the blocking API that differ from the asyncio API."""

import inspect
import threading
from collections.abc import Callable
from typing import TypeVar

from .._native import Call

T = TypeVar("T")

run = Call.wait
Mutex = threading.Lock
caller = threading.get_ident


def as_callback(function: Callable[[T], object]) -> Callable[[T], object]:
    if inspect.iscoroutinefunction(function):
        raise TypeError("a blocking client cannot await a callback. Pass a plain function, or use tercet.asyncio")
    return function


def spawn(function: Callable[[], None]) -> None:
    threading.Thread(target=function, name="tercet-lost", daemon=True).start()
