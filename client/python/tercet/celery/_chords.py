"""Counts the parts of a chord. A part counts once, however often its task is delivered.

All keys are below `PREFIX/chord/{GROUP}/`, in one shard:

- `begun` exists from before the first part is sent. Without it, the chord has expired.
- `size` is the number of parts, `added` the number that tasks have added since, and `count` the number that returned.
- `slots` numbers the attempts to record a part, and `slot/N` has the part if attempt N succeeded.
- `part/INDEX/TASK` exists once that part is recorded.
- `kept/TASK` lists the keys of a large result, which its part only refers to. They are renewed with the chord.
- `renewed` lasts for half of the chord's TTL. A part that finds it gone renews all keys, which last for 1.5 TTLs. So a
  chord lives for as long as a part returns within each TTL.
- `done` exists once the callback was sent. The lock of the same name is held while that happens, so if a worker dies
  meanwhile, the next delivery of its task takes over.
"""

import contextlib
import json
import math
from collections.abc import Callable
from typing import NamedTuple
from urllib.parse import quote

from ..errors import LockLost, TercetError, VersionMismatch
from ._cluster import TIME_MAX, UNAVAILABLE, Cluster
from ._time_limits import calling

_COUNTERS = ["size", "added", "count", "slots"]
_BATCH_MAX = 64
# The time in seconds for which `done` stays, if nothing else expires.
_DONE_TTL = 86400


class _Due(NamedTuple):
    parts: int | None
    """The number of parts, or `None` if the chord has expired."""
    slots: int


class Chord:
    def __init__(self, cluster: Cluster, group_id: str, ttl: float | None) -> None:
        self._cluster = cluster
        self._cache = cluster.cache
        self._prefix = f"{cluster.prefix}chord/{{{quote(str(group_id))}}}/"
        self._renewal_interval = ttl and ttl / 2
        self.ttl = ttl and min(1.5 * ttl, TIME_MAX)

    def begin(self) -> None:
        # A frozen chord keeps its id, and can be applied again.
        self._cache.delete(self._prefix + "done")
        batch = self._cluster.client.batch().put(self._prefix + "begun", "", ttl=self.ttl)
        batch.put(self._prefix + "renewed", "", ttl=self._renewal_interval).commit()

    def set_size(self, size: int) -> None:
        """Never lowers the size. Celery 5.3 also sets it to that of a group which ends one of the chord's parts."""
        self._cache.delete(self._prefix + "done")
        key = self._prefix + "size"
        try:
            self._cache.put(key, str(size), ttl=self.ttl, if_absent=True)
        except VersionMismatch:
            self._cache.put(key, str(max(size, int(self._cache.get(key) or 0))), ttl=self.ttl)

    def add(self, task_id: str) -> None:
        batch = self._cluster.client.batch().put(f"{self._prefix}added/{task_id}", "", ttl=self.ttl, if_absent=True)
        with contextlib.suppress(VersionMismatch):
            batch.increment(self._prefix + "added", ttl=self.ttl).commit()

    def record(self, task_id: str, index: int | None, part: bytes) -> None:
        marker = f"part/{index}/{quote(str(task_id))}"
        slot = self._cache.increment(self._prefix + "slots", ttl=self.ttl)
        batch = self._cluster.client.batch().check(self._prefix + "done", None)
        batch.put(self._prefix + marker, "", ttl=self.ttl, if_absent=True)
        batch.put(f"{self._prefix}slot/{slot}", f"{marker}\n".encode() + part, ttl=self.ttl)
        with contextlib.suppress(VersionMismatch):
            batch.increment(self._prefix + "count", ttl=self.ttl).commit()

    def keep(self, task_id: str, keys: list[str]) -> None:
        """Lets the keys of a part's result last for as long as the chord."""
        if self.ttl is None:
            return
        self._cache.put(f"{self._prefix}kept/{quote(str(task_id))}", json.dumps(keys), ttl=self.ttl)
        for key in keys:
            self._cache.touch(key, self.ttl)

    def renew_if_due(self, header_key: str) -> None:
        """Renews the chord's keys, and `header_key`, which has its header if that has nested groups."""
        if self.ttl is None or self._cache.get(self._prefix + "renewed") is not None:
            return
        own_keys = list(self._cache.keys(self._prefix))
        lists = self._cluster.get_many([it for it in own_keys if it.startswith(self._prefix + "kept/")])
        kept_keys = [key for it in lists if it is not None for key in json.loads(it)]

        for key in [header_key, *own_keys, *kept_keys]:
            self._cache.touch(key, self.ttl)
        self._cache.put(self._prefix + "renewed", "", ttl=self._renewal_interval)

    def _due(self, was_begun: bool) -> _Due | None:
        """Returns `None` unless all parts have returned or the chord has expired, and the callback was not sent."""
        done, begun, *counters = self._cache.read(self._prefix + it for it in ["done", "begun", *_COUNTERS])
        size, added, count, slots = (int(it.value) if it else 0 for it in counters)
        if done is not None:
            return None
        if counters[0] and count >= size + added:
            return _Due(count, slots)
        return _Due(None, slots) if was_begun and begun is None else None

    def finish_if_due(self, finish: Callable[[list[bytes] | None], object], was_begun: bool = False) -> None:
        """Calls `finish` with the parts, or with `None` if some have expired, unless that was done or is not due.

        `was_begun` is true if `begin` was called, which callers of version 0.4 do not do.
        """
        patiently = self._cluster.through_outages
        if patiently(lambda: self._due(was_begun)) is None:
            return
        with calling():
            guard = self._cluster.locks.lock(self._prefix + "done", wait=math.inf).acquire()
        try:
            if (due := patiently(lambda: self._due(was_begun))) is None:
                return
            names = [f"slot/{it + 1}" for it in range(due.slots)]
            slots = zip(names, self._read(names), strict=True)
            found = {name: value.split(b"\n", 1) for name, value in slots if value is not None}
            finish([part for _, part in found.values()] if len(found) == due.parts else None)
            patiently(lambda: self._cache.put(self._prefix + "done", "", ttl=self.ttl or _DONE_TTL))
            self._delete([*found, *(marker.decode() for marker, _ in found.values())])
        finally:
            # The client repeats an unanswered release until the session ends.
            with contextlib.suppress(LockLost, *UNAVAILABLE):
                guard.release()

    def _read(self, names: list[str]) -> list[bytes | None]:
        return self._cluster.through_outages(lambda: self._cluster.get_many([self._prefix + it for it in names]))

    def _delete(self, existing: list[str]) -> None:
        """What cannot be deleted now is left to expire."""
        with contextlib.suppress(TercetError):
            for name in ["begun", "renewed", *_COUNTERS]:
                self._cache.delete(self._prefix + name)
            for at in range(0, len(existing), _BATCH_MAX):
                batch = self._cluster.client.batch()
                for name in existing[at : at + _BATCH_MAX]:
                    batch.delete(self._prefix + name)
                batch.commit()
