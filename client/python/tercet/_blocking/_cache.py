# Generated from tercet/asyncio/_cache.py by client/python/unasync.py. Edit that file instead.
# ruff: noqa: I001, UP028
# fmt: off
"""The cache, with watches, near caches and a decorator that fills once."""

import contextlib
import functools
import json
import math
from collections.abc import Generator, Callable, Iterable, Mapping
from typing import Literal, ParamSpec, TypeVar

from .. import _native
from .._keys import default_key
from .._native import Call
from .._values import Change, Codec, Data, Duration, Entry, NearStats, seconds
from ..errors import Closed, InvalidArgument, TercetError
from ._link import Link, log
from ._locks import Guard, native_guard, run_waiting
from ._runtime import run

K = TypeVar("K", bound=Data)
P = ParamSpec("P")
R = TypeVar("R")


def _as_bytes(value: Data) -> bytes:
    return value.encode(errors="surrogateescape") if isinstance(value, str) else bytes(value)


class Watch:
    """The changes to the keys with a prefix, for one reader at a time. Those of one `{tag}` arrive in order.

    Iteration waits through outages, and ends when the client is closed.
    """

    def __init__(self, link: Link, native: _native.Watch) -> None:
        self._link, self._native = link, native

    @property
    def position(self) -> str:
        """The position after the last change returned, from which any process can resume with `Cache.watch`."""
        return self._native.position

    def next(self, timeout: Duration | None = None) -> Change | None:
        """Returns the next change, or `None` after `timeout`. A timeout or a cancellation loses no change.

        Without a timeout it waits through outages. With one, an outage raises `DeadlineExceeded`, at most the client's
        deadline after the timeout. The call can then be retried.
        """
        if timeout is None or timeout == math.inf:
            change = self._link.through_outages(lambda: run(self._native.next()))
        else:
            change = run(self._native.next(), timeout) or run(self._native.confirm())
        return None if change is None else Change(*change)

    def __iter__(self) -> Generator[Change, None]:
        with contextlib.suppress(Closed):
            while (change := self.next()) is not None:
                yield change


class Cache:
    """The cluster's cache. Reads are linearizable, and a write returns once it is on disk at a majority."""

    def __init__(self, link: Link) -> None:
        self._link = link

    def get(self, key: Data) -> bytes | None:
        """Returns a key's value, or `None` if the key does not exist."""
        return run((self._link.open()).cache.get(key))

    def entry(self, key: Data) -> Entry | None:
        """Returns a key's value and version, or `None` if the key does not exist."""
        return (self.read([key]))[0]

    def get_many(self, keys: Iterable[Data]) -> list[bytes | None]:
        """Returns what `get` would return for each of any number of keys, in order. The values are no snapshot.

        If some reads fail, `BulkError` has the result of each.
        """
        if isinstance(keys, Data):
            raise TypeError("get_many() needs a list of keys. For one key, use get()")
        return run((self._link.open()).cache.get_many(list(keys)))

    def read(self, keys: Iterable[Data]) -> list[Entry | None]:
        """Reads up to 64 keys with the same `{tag}` as one snapshot."""
        if isinstance(keys, Data):
            raise TypeError("read() needs a list of keys. For one key, use get() or entry()")
        entries = run((self._link.open()).cache.read(list(keys)))
        return [None if entry is None else Entry(*entry) for entry in entries]

    def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        if_absent: bool = False,
        if_version: int | None = None,
        under: Guard | None = None,
    ) -> int:
        """Writes a key, and returns its new version. Raises `VersionMismatch` if a condition fails.

        With `under`, it raises `LockLost` unless that lock is still held. The lock and the key need the same `{tag}`.
        """
        cache = (self._link.open()).cache
        return run(cache.put(key, value, (ttl, if_absent, if_version), native_guard(under)))

    def put_many(
        self, entries: Mapping[K, Data] | Iterable[tuple[Data, Data]], *, ttl: Duration | None = None
    ) -> list[int]:
        """Writes any number of keys, and returns their new versions in order. The writes are not atomic.

        If some writes fail, `BulkError` has the result of each.
        """
        pairs: Iterable[tuple[Data, Data]] = entries.items() if isinstance(entries, Mapping) else entries
        return run((self._link.open()).cache.put_many(list(pairs), ttl))

    def delete(self, key: Data, *, if_version: int | None = None, under: Guard | None = None) -> bool:
        """Deletes a key, and returns whether it existed. The conditions are those of `put`."""
        return run((self._link.open()).cache.delete(key, if_version, native_guard(under)))

    def increment(self, key: Data, by: int = 1, *, ttl: Duration | None = None) -> int:
        """Adds to a decimal counter, and returns the sum. A missing key counts as 0, and is created with `ttl`."""
        return run((self._link.open()).cache.increment(key, by, ttl))

    def append(self, key: Data, value: Data) -> int:
        """Appends to a key's value, and returns its new version."""
        return run((self._link.open()).cache.append(key, value))

    def touch(self, key: Data, ttl: Duration | None) -> bool:
        """Replaces a key's TTL, or removes it with `None`. Returns whether the key exists."""
        return run((self._link.open()).cache.touch(key, ttl))

    def keys(self, prefix: Data = "") -> Generator[str, None]:
        """Yields the keys with a prefix, in no particular order. A key that exists throughout appears once."""
        listing: _native.Listing | None = (self._link.open()).cache.listing(prefix)
        while listing is not None:
            keys, listing = run(listing.page())
            for key in keys:
                yield key

    def watch(self, prefix: Data, *, position: str | None = None) -> Watch:
        """Starts watching the keys with a prefix, from now or from an earlier `Watch.position`."""
        return Watch(self._link, run((self._link.open()).cache.watch(prefix, position)))

    def get_or_fill(
        self,
        key: Data,
        compute: Callable[[], Data],
        *,
        ttl: Duration | None = None,
        wait: Duration = 60,
        keep_stale: Duration | None = None,
    ) -> bytes:
        """Returns a key's value. If it is missing, one caller in the cluster computes it, and the others wait.

        If that caller fails, the next one takes over, and after a second failure all compute at once. A caller that
        waits for longer than `wait` gets `LockUnavailable`. `keep_stale` keeps a copy for that many seconds, which
        callers get instead of waiting. If the key is written or deleted meanwhile, the computed value is returned but
        not stored.
        """
        cache = (self._link.open()).cache
        value, filler = run_waiting(
            self._link, lambda left: run(cache.get_or_fill(key, left)), wait, resumes=wait == math.inf
        )
        if value is not None:
            return value
        if filler is None:
            # A client in another language cached a negative result, which this function cannot return.
            return _as_bytes(compute())
        try:
            return run(filler.put(compute(), ttl, keep_stale))
        finally:
            filler.discard()

    def cached(
        self,
        *,
        ttl: Duration | None = None,
        key: Callable[..., Data] | None = None,
        codec: Codec = json,
        wait: Duration = 60,
        keep_stale: Duration | None = None,
    ) -> Callable[[Callable[P, R]], Callable[P, R]]:
        """Returns a decorator that caches a function's results with `get_or_fill`.

        `key` gets the function's arguments, and returns the cache key. The default is `cached/MODULE.NAME/HASH`, which
        needs a named function with plain values as arguments. Every caller gets the result as `codec` decodes it.
        A principal that may not write that key gets `PREFIX.tercet/cached/...` under its own prefix.
        A result that cannot be stored is returned all the same, with a warning to the logger `tercet`.
        """
        for duration in (ttl, wait, keep_stale):
            if duration is not None and not seconds(duration) >= 0:
                raise InvalidArgument(f"a duration must be at least 0 s; got {duration}")

        def decorate(function: Callable[P, R]) -> Callable[P, R]:
            key_of = key or default_key(function)

            @functools.wraps(function)
            def cached_function(*args: P.args, **kwargs: P.kwargs) -> R:
                has_run, computed = False, list[Data]()

                def compute() -> Data:
                    nonlocal has_run
                    has_run = True
                    computed.append(codec.dumps(function(*args, **kwargs)))
                    return computed[0]

                name = key_of(*args, **kwargs)
                connection = self._link.open()
                if key is None:
                    name = self._own_key(connection.cache, name, wait)
                try:
                    value = self.get_or_fill(name, compute, ttl=ttl, wait=wait, keep_stale=keep_stale)
                except TercetError as error:
                    is_unfit_key = isinstance(error, InvalidArgument) and not has_run
                    if not computed and not is_unfit_key:
                        raise
                    log.warning("a result is not cached: %s", error)
                    value = _as_bytes(computed[0] if computed else compute())
                result: R = codec.loads(value)
                return result

            return cached_function

        return decorate

    def _own_key(self, cache: _native.Cache, key: Data, wait: Duration) -> bytes:
        if wait == math.inf:
            return self._link.through_outages(lambda: run(cache.own_key(key)))
        return run(cache.own_key(key))


class NearCache:
    """An in-process cache that is as fresh as the cluster. Threads and tasks should share one.

    A write from any client waits until all near caches have invalidated the key. In a forked child it starts empty.
    """

    def __init__(self, link: Link, bytes_max: int) -> None:
        self._link, self._bytes_max = link, bytes_max
        self._native: _native.NearCache | None = None

    def __getstate__(self) -> dict[str, object]:
        return vars(self) | {"_native": None}

    def _open(self) -> _native.NearCache:
        connection = self._link.open()
        if self._native is None or self._native.inherited:
            self._native = connection.near_cache(self._bytes_max)
        return self._native

    def get(self, key: Data) -> bytes | None:
        """Returns a key's value, or `None` if it does not exist. A hit neither waits nor releases the GIL."""
        near = self._native
        if near is None or near.inherited:
            near = self._open()
        found = near.get(key)
        return run(found) if isinstance(found, Call) else found

    def put(self, key: Data, value: Data, *, ttl: Duration | None = None) -> None:
        """Writes a key. In a write-back namespace, a write without a TTL may stay in memory for up to 0.4 s."""
        run((self._open()).put(key, value, ttl))

    def delete(self, key: Data) -> bool:
        """Deletes a key, and returns whether it existed."""
        return run((self._open()).delete(key))

    def flush(self) -> None:
        """Writes back all buffered writes. Raises `WritesLost` if some may have been lost since the last flush."""
        run((self._open()).flush())

    def state(self, key: Data) -> Literal["modified", "exclusive", "shared", "invalid"]:
        """Returns a key's MESI state in this process. It sends no request, and does not count as a read."""
        near = self._native
        return "invalid" if near is None or near.inherited else near.state(key)

    @property
    def stats(self) -> NearStats:
        """The numbers of hits and misses in this process."""
        near = self._native
        return NearStats(0, 0) if near is None or near.inherited else NearStats(*near.stats())
