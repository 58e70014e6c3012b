# Generated from tercet/asyncio/_queues.py by client/python/unasync.py. Edit that file instead.
# ruff: noqa: I001, UP028
# fmt: off
"""Plain queues and topics. Both are durable, and deliver each message at least once."""

import contextlib
import math
import secrets
from collections.abc import Callable, Iterable, Mapping
from typing import Literal, Unpack

from .. import _native
from .._values import (
    PRIORITY,
    Data,
    DeadLetter,
    Duration,
    Outgoing,
    Prefix,
    QueueStats,
    Schedule,
    Settings,
    seconds,
)
from ..errors import InvalidArgument, TercetError
from ._link import Link, log
from ._locks import Guard, native_guard
from ._messages import Consumer, Message
from ._runtime import run
from ._worker import Worker

Filter = Mapping[str, Data | Prefix | list[Data | Prefix]]


def _native_message(message: Data | Outgoing) -> _native.Outgoing:
    body, priority, delay, ttl, group, dedup, headers = message if isinstance(message, Outgoing) else Outgoing(message)
    return _native.Outgoing(body, priority, delay, ttl, group, dedup, list((headers or {}).items()))


def _conditions(filter: Filter) -> list[tuple[str, bytes, bool]]:
    conditions = []
    for header, alternatives in filter.items():
        if alternatives == []:
            raise InvalidArgument(f"the filter has no value for the header {header!r}")
        for it in alternatives if isinstance(alternatives, list) else [alternatives]:
            value = it.value if isinstance(it, Prefix) else it
            if not isinstance(value, Data):
                raise TypeError(f"a filter takes str, bytes, tercet.Prefix or a list of them; got {value!r}")
            conditions.append((header, value.encode() if isinstance(value, str) else bytes(value), value is not it))
    return conditions


class _Source:
    """The receiving side of a queue, a topic or a subscription."""

    _create: Callable[[_native.Connection, Data], _native.Topic]

    def __init__(self, link: Link, name: Data) -> None:
        self.name, self._link = name, link
        self._native: _native.Topic | None = None

    def __getstate__(self) -> dict[str, object]:
        return vars(self) | {"_native": None}

    def _open(self) -> _native.Topic:
        connection = self._link.open()
        if self._native is None or self._native.inherited:
            self._native = self._create(connection, self.name)
        return self._native

    def pop(self, *, wait: Duration = 0, visibility: Duration = 30, dead: bool = False) -> Message | None:
        """Receives one message, or returns `None` if none arrives within `wait`. `dead` selects dead letters."""
        received = run((self._open()).pop(visibility, wait, dead))
        if received is None:
            self._warn_if_deleted()
            return None
        return Message(received)

    def _warn_if_deleted(self) -> None:
        """Logs a warning, once, if this receives from a default subscription that was deleted."""

    def consume(
        self, *, visibility: Duration = 30, prefetch: int = 0, idle: Duration = math.inf, dead: bool = False
    ) -> Consumer:
        """Yields messages until none arrives for `idle` seconds, or the loop or the client is closed.

        A native thread extends each message's visibility timeout until the message is acked or nacked, or the program
        drops its last reference to it. It waits through elections and outages, and is idle only if the queue is empty.
        """

        def open_consumer() -> _native.Consumer:
            consumer = (self._open()).consumer(visibility, prefetch, dead)
            self._warn_if_deleted()
            return consumer

        return Consumer(self._link, open_consumer, idle)

    def worker(
        self,
        handler: Callable[[Message], object],
        *,
        concurrency: int = 1,
        time_limit: Duration | None = None,
        grace: Duration = 25,
        visibility: Duration = 30,
        prefetch: int = 0,
        idle: Duration = math.inf,
    ) -> Worker:
        """Returns a worker, whose `run` calls `handler` for up to `concurrency` messages at once.

        A message is extended while its handler runs, and acknowledged when that returns. After an exception or
        `time_limit`, it is retried with the policy's backoff. At SIGTERM or SIGINT the worker takes no more messages,
        waits up to `grace` for its jobs, and gives the rest back without a failure.
        """
        limit = math.inf if time_limit is None else seconds(time_limit)
        if not (concurrency >= 1 and limit > 0 and seconds(grace) >= 0):
            raise InvalidArgument("concurrency must be at least 1, time_limit above 0, and grace at least 0")
        messages = self.consume(visibility=visibility, prefetch=prefetch, idle=idle)
        return Worker(messages, handler, concurrency, limit, seconds(grace))

    def stats(self) -> QueueStats:
        """Returns the number of messages in each state."""
        return QueueStats(*run((self._open()).stats()))


class Queue(_Source):
    """A plain queue, which is in one shard and has no policy."""

    _create = staticmethod(_native.Connection.queue)

    def push(self, body: Data, *, priority: int = PRIORITY, under: Guard | None = None) -> str:
        """Appends a message, and returns its id. Priority 0 is delivered first and 255 last.

        With `under`, it raises `LockLost` unless that lock is still held. The lock and the queue need the same `{tag}`.
        """
        return run((self._link.open()).push(self.name, body, priority, native_guard(under)))


class _WithPolicy(_Source):
    """A topic or a subscription. Both have dead letters."""

    def _manager(self) -> _native.Manager:
        return _native.Manager(self._open())

    def dead_letters(self, limit: int = 100) -> list[DeadLetter]:
        """Returns up to `limit` dead letters, and leaves them where they are."""
        rows = run((self._manager()).dead_letters(limit))
        return [DeadLetter(*it[:5], dict(it[5]), it[6]) for it in rows]

    def redrive(self, letter: DeadLetter | None = None, *, group: Data | None = None, rate: int = 0) -> int:
        """Queues all dead letters again, or only one, or a group's, at most `rate` per second. Returns their number."""
        position = None if letter is None else letter.position
        return run((self._manager()).change_dead_letters(False, position, group, rate))

    def purge_dead_letters(self, letter: DeadLetter | None = None, *, group: Data | None = None) -> int:
        """Deletes all dead letters, or only one, or a group's. Returns their number."""
        position = None if letter is None else letter.position
        return run((self._manager()).change_dead_letters(True, position, group, 0))

    def delete(self) -> None:
        """Deletes it with all its messages."""
        run((self._manager()).delete())


class Subscription(_WithPolicy):
    """A subscription of a topic. It has its own copy of each message, which goes to one of its consumers."""

    def __init__(self, link: Link, topic: Data, name: str) -> None:
        super().__init__(link, name)
        self.topic = topic

    def _create(self, connection: _native.Connection, name: Data) -> _native.Topic:
        return _native.Manager(connection.topic(self.topic)).subscription(str(name))


class Topic(_WithPolicy):
    """A partitioned queue with retries and dead letters. Each message goes to one consumer of each subscription.

    Receiving from the topic itself uses its default subscription. Its first use creates it with the default policy.
    Reuse this object, because it caches the policy.
    """

    _create = staticmethod(_native.Connection.topic)
    _has_checked_default = False

    def create(
        self, *, partitions: int = 16, deliveries_max: int = 16, backoff: Duration = 1, backoff_max: Duration = 300
    ) -> None:
        """Creates the topic. One that exists with the default policy, as after its first use, gets the settings.

        It is refused with the code `topic-changed` if the topic has another value for one of them. See `declare`.
        """
        settings = Settings(
            partitions=partitions, deliveries_max=deliveries_max, backoff=backoff, backoff_max=backoff_max
        )
        run((self._manager()).create(dict(settings)))

    def declare(self, **settings: Unpack[Settings]) -> None:
        """Creates the topic, or gives it the settings. Others keep their values, so call this at every start."""
        run((self._manager()).declare(dict(settings)))

    def subscribe(
        self,
        name: str | None = None,
        *,
        filter: Filter | None = None,
        from_retained: bool = False,
        drop_oldest: bool | None = None,
        temporary: bool = False,
        inherit: bool = False,
        **settings: Unpack[Settings],
    ) -> Subscription:
        """Creates a subscription, which gets every later message, or gives an existing one the named settings.

        `filter` maps each header to a value, a `Prefix`, or a list of alternatives. `from_retained` starts with the
        messages that the topic still has. A full subscription makes sends fail, unless it has `drop_oldest`. It starts
        from the default settings, or with `inherit` from the topic's.

        A `temporary` subscription ends with this process's session, and drops its oldest messages by default. One
        without a name is always temporary, so each process that calls `subscribe()` gets every message.
        """
        if name is None:
            name, temporary = f"session-{secrets.token_hex(8)}", True
        conditions, manager = None if filter is None else _conditions(filter), self._manager()
        run(manager.subscribe(name, conditions, from_retained, drop_oldest, (temporary, inherit), dict(settings)))
        return self.subscription(name)

    def subscription(self, name: str) -> Subscription:
        """Returns an existing subscription. Its calls are refused with the code `subscription-unknown` otherwise."""
        return Subscription(self._link, self.name, name)

    def totals(self) -> QueueStats:
        """Returns the number of messages in each state, in all subscriptions. `stats` counts only the default one."""
        return QueueStats(*run((self._manager()).totals()))

    def _warn_if_deleted(self) -> None:
        if self._has_checked_default:
            return
        self._has_checked_default = True
        with contextlib.suppress(TercetError):
            if run((self._manager()).lacks_default()):
                log.warning("the default subscription of %r was deleted, so it gets no messages", self.name)

    def subscriptions(self) -> dict[str, QueueStats]:
        """Returns each subscription's name and message counts. The default subscription is named `default`."""
        return {name: QueueStats(*counts) for name, counts in run((self._manager()).subscriptions())}

    def schedule(
        self,
        name: str,
        body: Data,
        *,
        cron: str | None = None,
        every: Duration | None = None,
        zone: str = "UTC",
        missed: Literal["skip", "once", "all"] = "once",
        priority: int = PRIORITY,
    ) -> None:
        """Sends `body` at each tick of a cron expression, or at an interval. Replaces the schedule with this name."""
        if (cron is None) == (every is None):
            raise InvalidArgument("a schedule needs either cron or every")
        when = cron or "" if every is None else f"@every {round(seconds(every) * 1000)}"
        run((self._manager()).schedule(name, body, when, zone, missed, priority))

    def unschedule(self, name: str) -> None:
        """Deletes a schedule."""
        run((self._manager()).unschedule(name))

    def schedules(self) -> list[Schedule]:
        """Returns the topic's schedules."""
        return [Schedule(*it) for it in run((self._manager()).schedules())]

    def send(
        self,
        body: Data,
        *,
        priority: int = PRIORITY,
        delay: Duration = 0,
        ttl: Duration | None = None,
        group: Data = "",
        dedup: Data = "",
        headers: Mapping[str, Data] | None = None,
    ) -> str:
        """Sends a message, and returns its id.

        A group's messages are delivered in order. A message whose `dedup` id was seen within the policy's window is
        not queued again, and gets the id of the first one.
        """
        message = _native.Outgoing(body, priority, delay, ttl, group, dedup, list((headers or {}).items()))
        return run((self._open()).send(message))

    def send_many(self, messages: Iterable[Data | Outgoing]) -> list[str]:
        """Sends any number of messages, and returns their ids in order. A group's messages keep their order.

        If a message is invalid, nothing is sent. If some fail later, `BulkError` has the result of each.
        """
        if isinstance(messages, Data | Outgoing):
            raise TypeError("send_many() needs a list of messages. For one message, use send()")
        return run((self._open()).send_many([_native_message(it) for it in messages]))
