"""The parts of the blocking API that differ from the asyncio API."""

import threading
from collections.abc import Callable

from .._native import Call

run = Call.wait
Mutex = threading.Lock
caller = threading.get_ident


def spawn(function: Callable[[], None]) -> None:
    threading.Thread(target=function, name="tercet-lost", daemon=True).start()
