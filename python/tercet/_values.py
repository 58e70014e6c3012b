"""The plain values that the blocking and the asyncio API share."""

import datetime
import decimal
import enum
import uuid
from typing import Any, Literal, NamedTuple, Protocol, TypeAlias

Data: TypeAlias = str | bytes | bytearray
"""A name or a value. A `str` is sent as UTF-8."""

ChangeKind: TypeAlias = Literal["written", "superseded", "deleted", "expired", "evicted", "lost", "other"]

PRIORITY = 128
"""The default priority of a message. Priority 0 is delivered first and 255 last."""


class Entry(NamedTuple):
    """A key's value, and a version that is higher than that of any earlier write to the key."""

    value: bytes
    version: int


class Change(NamedTuple):
    """A change to a key. Only the kind `written` has a value: a `superseded` write is followed by a later change."""

    key: str
    kind: ChangeKind
    value: bytes | None
    number: int
    """It increases within a shard. For a write, it is the new version."""


class Leader(NamedTuple):
    """The winner of an election, with the fencing token of its term."""

    address: str
    fence: int


class QueueStats(NamedTuple):
    """The number of messages in each state."""

    ready: int
    in_flight: int
    delayed: int
    dead: int


class NearStats(NamedTuple):
    """The reads of a near cache in this process."""

    hits: int
    misses: int


class Codec(Protocol):
    """A serializer, such as the module `json` or `pickle`."""

    def dumps(self, value: Any, /) -> Data: ...

    def loads(self, data: bytes, /) -> Any: ...


# The types whose `repr` identifies a value, and is the same in every process.
_SCALARS = (
    str,
    bytes,
    int,
    float,
    type(None),
    datetime.date,
    datetime.timedelta,
    decimal.Decimal,
    enum.Enum,
    uuid.UUID,
)


def canonical(value: object) -> str:
    """Returns a text that identifies a function's argument in every process."""
    if isinstance(value, _SCALARS):
        return repr(value)
    if isinstance(value, list | tuple):
        return f"{type(value).__name__}({','.join(map(canonical, value))})"
    if isinstance(value, set | frozenset):
        return f"set({','.join(sorted(map(canonical, value)))})"
    if isinstance(value, dict):
        return f"dict({','.join(sorted(map(canonical, value.items())))})"
    raise TypeError(f"an argument of type {type(value).__name__} cannot be part of a cache key. Pass key= to cached()")
