"""Follows cache keys until their caller has seen enough. Each key has a watch of its own, in its own shard."""

import collections
import contextlib
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Any

from celery import exceptions

from .. import _native
from ..errors import BulkError, ChangesForgotten, TercetError
from ._calls import Calls
from ._cluster import UNAVAILABLE, Cluster

# The most keys that are watched at once. Later ones are read when their turn comes.
_WATCHES_MAX = 128

_Steps = Generator["_native.Call[Any]", Any, None]


class Follower:
    """Iterates over the keys' current and later values, until `drop` was called for each key."""

    def __init__(
        self,
        cluster: Cluster,
        keys: Iterable[str],
        timeout: float | None,
        interval: float,
        on_interval: Callable[[], object] | None,
    ) -> None:
        self._cluster, self._queued = cluster, collections.deque(keys)
        self._until = None if timeout is None else time.monotonic() + timeout
        self._interval, self._on_interval = interval, on_interval
        # The keys whose turn has come, with the last value of each.
        self._followed: dict[str, bytes | None] = {}
        self._steps: dict[str, _Steps] = {}
        self._seen: list[tuple[str, bytes | None]] = []
        self._calls: Calls[str] | None = None

    def drop(self, key: str) -> None:
        del self._followed[key]
        if self._steps.pop(key, None) is not None and self._calls is not None:
            self._calls.discard(key)

    def __iter__(self) -> Iterator[tuple[str, bytes]]:
        tick_at = time.monotonic() + self._interval
        while self._queued or self._followed:
            if self._queued and len(self._followed) <= _WATCHES_MAX // 2:
                self._admit()
            else:
                tick_at = self._wait(tick_at)
            seen, self._seen = self._seen, []
            for key, value in seen:
                if value is not None and self._followed.get(key, value) != value:
                    self._followed[key] = value
                    yield key, value

    def _admit(self) -> None:
        """Reads the next keys. Those that are finished then need no watch."""
        count = min(_WATCHES_MAX - len(self._followed), len(self._queued))
        keys = [self._queued.popleft() for _ in range(count)]
        self._followed |= dict.fromkeys(keys)
        # The read that follows the start of a watch makes up for a failure, or reports it.
        with contextlib.suppress(BulkError, *UNAVAILABLE):
            self._seen += zip(keys, self._cluster.cache.get_many(keys), strict=True)

    def _wait(self, tick_at: float) -> float:
        now = time.monotonic()
        if now >= tick_at:
            tick_at = now + self._interval
            if self._on_interval is not None:
                # Celery's callback reads the states of a chain's earlier tasks.
                with contextlib.suppress(*UNAVAILABLE):
                    self._on_interval()
        if self._until is not None and now >= self._until:
            raise exceptions.TimeoutError("The operation timed out.")
        calls = self._calls = self._calls or Calls()
        if len(self._steps) < len(self._followed):
            try:
                cache = self._cluster.link.open().cache
            except UNAVAILABLE:
                return tick_at
            for key in self._followed.keys() - self._steps.keys():
                self._steps[key] = self._follow(cache, key)
                calls.add(key, next(self._steps[key]))
        calls.wait(max(min(tick_at, self._until or tick_at) - time.monotonic(), 0))
        for key, result in calls.finished().items():
            steps = self._steps[key]
            calls.add(key, steps.throw(result) if isinstance(result, TercetError) else steps.send(result))
        return tick_at

    def _follow(self, cache: _native.Cache, key: str) -> _Steps:
        """Yields each call, and gets its result."""
        while True:
            with contextlib.suppress(ChangesForgotten, *UNAVAILABLE):
                watch = yield cache.watch(key, None)
                value = yield cache.get(key)
                self._seen.append((key, value))
                while True:
                    changed, _, value, _ = yield watch.next()
                    if changed == key:
                        self._seen.append((key, value))
