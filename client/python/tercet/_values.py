"""The plain values that the blocking and the asyncio API share."""

import inspect
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Literal, NamedTuple, Protocol, TypeAlias, TypedDict

Data: TypeAlias = str | bytes | bytearray
"""A name or a value. A `str` is sent as UTF-8."""

Duration: TypeAlias = float | timedelta
"""A number of seconds, or a `timedelta`."""

ChangeKind: TypeAlias = Literal["written", "superseded", "deleted", "expired", "evicted", "lost", "other"]

PRIORITY = 128
"""The default priority of a message. Priority 0 is delivered first and 255 last."""


def seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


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


class Outgoing(NamedTuple):
    """A message for `Topic.send_many`, with the options of `Topic.send`."""

    body: Data
    priority: int = PRIORITY
    delay: Duration = 0
    ttl: Duration | None = None
    group: Data = ""
    dedup: Data = ""
    headers: Mapping[str, Data] | None = None


class QueueStats(NamedTuple):
    """The number of messages in each state."""

    ready: int
    in_flight: int
    delayed: int
    dead: int


class Settings(TypedDict, total=False):
    """The settings of a topic or a subscription, as keyword arguments. The queue guide's "Policy" explains each."""

    partitions: int
    deliveries_max: int
    backoff: Duration
    backoff_max: Duration
    ageing: Duration
    dedup: Duration
    ttl: Duration
    retain: Duration
    group_in_flight_max: int
    on_failure: Literal["block", "skip", "dead-letter"]
    when_full: Literal["reject", "wait"]
    messages_max: int
    bytes_max: int
    dead_max: int


class Prefix(NamedTuple):
    """In a subscription's filter, matches a header whose value starts with this."""

    value: Data


class DeadLetter(NamedTuple):
    """A message that failed too often, was rejected or expired."""

    body: bytes
    id: str
    """The id that `send` returned."""
    group: str
    failures: int
    reason: str
    """The last failure, such as `nacked`, `timed-out`, `rejected` or `expired`."""
    headers: dict[str, bytes]
    position: str
    """The id among the dead letters, which `tercet queue dlq` shows."""


class Schedule(NamedTuple):
    """A schedule that sends a message at each tick."""

    name: str
    body: bytes
    when: str
    zone: str
    next: float | None
    """The time of the next tick, like that of `time.time()`."""
    sent: int
    skipped: int


class NearStats(NamedTuple):
    """The reads of a near cache in this process."""

    hits: int
    misses: int


class Codec(Protocol):
    """A serializer, such as the module `json` or `pickle`."""

    def dumps(self, value: Any, /) -> Data: ...

    def loads(self, data: bytes, /) -> Any: ...


def refuse_generator(callback: object) -> None:
    if inspect.isgeneratorfunction(callback) or inspect.isasyncgenfunction(callback):
        raise TypeError("a callback must not contain `yield`, because calling it would not run it")
