# Generated from tercet/asyncio/_batch.py by client/python/unasync.py. Edit that file instead.
# ruff: noqa: I001, UP028
# fmt: off
"""Batches of writes that are applied atomically."""

from collections.abc import Callable
from typing import Any, Self, TypeVarTuple

from .. import _native
from .._values import PRIORITY, Data, Duration
from ._link import Link
from ._locks import Guard, native_guard
from ._messages import Message
from ._runtime import run

Arguments = TypeVarTuple("Arguments")


class Batch:
    """Up to 64 writes that `commit` applies atomically. All names must have the same `{tag}`."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._writes: list[Callable[[_native.Batch], None]] = []

    def _add(self, write: Callable[[_native.Batch, *Arguments], None], *arguments: *Arguments) -> Self:
        # The caller may reuse its buffers before the commit.
        kept: Any = [bytes(it) if isinstance(it, bytearray) else it for it in arguments]
        self._writes.append(lambda batch: write(batch, *kept))
        return self

    def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        if_absent: bool = False,
        if_version: int | None = None,
    ) -> Self:
        """Adds a put, with the conditions of `Cache.put`."""
        return self._add(_native.Batch.put, key, value, (ttl, if_absent, if_version))

    def delete(self, key: Data, *, if_version: int | None = None) -> Self:
        """Adds a deletion. The batch fails if the key is missing."""
        return self._add(_native.Batch.delete, key, if_version)

    def check(self, key: Data, version: int | None) -> Self:
        """Makes the batch conditional on a key having this version or, with `None`, being absent."""
        return self._add(_native.Batch.check, key, version)

    def increment(self, key: Data, by: int = 1, *, ttl: Duration | None = None) -> Self:
        """Adds an increment of a counter."""
        return self._add(_native.Batch.increment, key, by, ttl)

    def push(self, queue: Data, body: Data) -> Self:
        """Adds a push to the plain queue with this name."""
        return self._add(_native.Batch.push, queue, body)

    def send(self, topic: Data, body: Data, *, delay: Duration = 0, group: Data = "") -> Self:
        """Adds a send to the topic with this name."""
        return self._add(_native.Batch.send, topic, _native.Outgoing(body, PRIORITY, delay, None, group, "", []))

    def ack(self, message: Message) -> Self:
        """Adds an acknowledgement. The batch fails if the delivery has ended."""
        return self._add(_native.Batch.ack, message._native)

    def commit(self, *, under: Guard | None = None) -> None:
        """Applies all writes or none. With `under`, it raises `LockLost` unless that lock is still held."""
        batch = (self._link.open()).batch()
        for write in self._writes:
            write(batch)
        run(batch.commit(native_guard(under)))
