"""The background work of a process that consumes: it announces its consumers, and forwards the reserve.

A consumer is the cache key `PREFIX/consumers/{QUEUE}/TOKEN`, which expires with its process.
"""

import contextlib
import functools
import os
import secrets
import threading
import time
from urllib.parse import quote

from ..errors import AccessDenied, Closed, TercetError
from ._cluster import is_outage
from ._reserve import Reserve
from ._routing import Router

# The time in seconds between two looks at the reserve.
_INTERVAL = 1
_ANNOUNCEMENTS_PER_TTL = 3


def _prefix(router: Router, queue: str) -> str:
    return f"{router.cluster.prefix}consumers/{{{quote(queue, safe='')}}}/"


def consumer_count(router: Router, queue: str) -> int:
    """A program that uses only the default exchange needs no rights on the cache, and then counts none."""
    with contextlib.suppress(AccessDenied):
        return sum(1 for _ in router.cluster.cache.keys(_prefix(router, queue)))
    return 0


class Keeper:
    def __init__(self, router: Router) -> None:
        self._router = router
        self._wanted: set[str] = set()
        # The keys that were written, each with the time at which it is written again.
        self._announced: dict[str, float] = {}
        self._changed = threading.Event()
        threading.Thread(target=self._run, name="tercet-keeper", daemon=True).start()

    @staticmethod
    def of(router: Router) -> "Keeper":
        return _of_process(router, os.getpid())

    def add(self, queue: str) -> str:
        """Announces a consumer, and returns the key for `remove`."""
        key = _prefix(self._router, queue) + secrets.token_hex(8)
        self._wanted.add(key)
        self._changed.set()
        return key

    def remove(self, key: str) -> None:
        self._wanted.discard(key)
        self._changed.set()

    def _run(self) -> None:
        interval = min(_INTERVAL, self._router.cluster.session_ttl / _ANNOUNCEMENTS_PER_TTL)
        while True:
            self._changed.wait(interval if self._wanted or self._announced else None)
            self._changed.clear()
            for step in self._announce, Reserve(self._router).forward:
                try:
                    step()
                except Closed:
                    return
                except TercetError as error:
                    # The next round repeats the step.
                    if is_outage(error):
                        self._router.cluster.link.report_outage(error)

    def _announce(self) -> None:
        cache = self._router.cluster.cache
        ttl = self._router.cluster.session_ttl
        wanted = self._wanted.copy()

        for key in self._announced.keys() - wanted:
            del self._announced[key]
            cache.delete(key)

        for key in wanted:
            if (now := time.monotonic()) >= self._announced.get(key, now):
                cache.put(key, "", ttl=ttl)
                self._announced[key] = now + ttl / _ANNOUNCEMENTS_PER_TTL


@functools.cache
def _of_process(router: Router, pid: int) -> Keeper:
    return Keeper(router)
