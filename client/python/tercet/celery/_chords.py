"""Counts the parts of a chord. A part counts once, however often its task is delivered.

All keys are below `PREFIX/chord/{GROUP}/`, in one shard:

- `size` is the number of parts, `added` the number that tasks have added since, and `count` the number that returned.
- `slots` numbers the attempts to record a part, and `slot/N` has the part if attempt N succeeded.
- `part/INDEX/TASK` exists once that part is recorded.
- `done` exists once the callback was sent. The lock of the same name is held while that happens, so if a worker dies
  meanwhile, the next delivery of its task takes over.
"""

import contextlib
import math
from collections.abc import Callable
from urllib.parse import quote

from ..errors import LockLost, TercetError, VersionMismatch
from ._cluster import UNAVAILABLE, Cluster

_COUNTERS = ["size", "added", "count", "slots"]
_BATCH_MAX = 64
# The time in seconds for which `done` stays, if nothing else expires.
_DONE_TTL = 86400


class Chord:
    def __init__(self, cluster: Cluster, group_id: str, ttl: float | None) -> None:
        self._cluster, self._cache, self._ttl = cluster, cluster.cache, ttl
        self._prefix = f"{cluster.prefix}chord/{{{quote(str(group_id))}}}/"

    def set_size(self, size: int) -> None:
        # A frozen chord keeps its id, and can be applied again.
        self._cache.delete(self._prefix + "done")
        self._cache.put(self._prefix + "size", str(size), ttl=self._ttl)

    def add(self, task_id: str) -> None:
        batch = self._cluster.client.batch().put(f"{self._prefix}added/{task_id}", "", ttl=self._ttl, if_absent=True)
        with contextlib.suppress(VersionMismatch):
            batch.increment(self._prefix + "added", ttl=self._ttl).commit()

    def record(self, task_id: str, index: int | None, part: bytes) -> None:
        marker = f"part/{index}/{quote(str(task_id))}"
        slot = self._cache.increment(self._prefix + "slots", ttl=self._ttl)
        batch = self._cluster.client.batch().check(self._prefix + "done", None)
        batch.put(self._prefix + marker, "", ttl=self._ttl, if_absent=True)
        batch.put(f"{self._prefix}slot/{slot}", f"{marker}\n".encode() + part, ttl=self._ttl)
        with contextlib.suppress(VersionMismatch):
            batch.increment(self._prefix + "count", ttl=self._ttl).commit()

    def _due(self) -> tuple[int, int] | None:
        """Returns the numbers of parts and of slots, if all parts have returned and the callback was not sent."""
        entries = self._cache.read(self._prefix + it for it in ["done", *_COUNTERS])
        size, added, count, slots = (int(it.value) if it else 0 for it in entries[1:])
        return (count, slots) if entries[0] is None and entries[1] and count >= size + added else None

    def finish_if_due(self, finish: Callable[[list[bytes] | None], object]) -> None:
        """Calls `finish` with the parts, or with `None` if some have expired, unless that was done or is not due."""
        patiently = self._cluster.through_outages
        if patiently(self._due) is None:
            return
        guard = self._cluster.client.lock(self._prefix + "done", wait=math.inf).acquire()
        try:
            if (due := patiently(self._due)) is None:
                return
            names = [f"slot/{it + 1}" for it in range(due[1])]
            slots = zip(names, self._read(names), strict=True)
            found = {name: value.split(b"\n", 1) for name, value in slots if value is not None}
            finish([part for _, part in found.values()] if len(found) == due[0] else None)
            patiently(lambda: self._cache.put(self._prefix + "done", "", ttl=self._ttl or _DONE_TTL))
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
            for name in _COUNTERS:
                self._cache.delete(self._prefix + name)
            for at in range(0, len(existing), _BATCH_MAX):
                batch = self._cluster.client.batch()
                for name in existing[at : at + _BATCH_MAX]:
                    batch.delete(self._prefix + name)
                batch.commit()
