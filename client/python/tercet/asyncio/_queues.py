"""Plain queues and topics. Both are durable, and deliver each message at least once."""

import contextlib
import math
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping

from .. import _native
from .._values import PRIORITY, Data, Duration, Outgoing, QueueStats
from ..errors import Closed, TercetError
from ._link import Link
from ._locks import Guard, native_guard
from ._runtime import run

# The time in seconds for which an ending worker loop waits for its prefetched messages to be given back.
_DRAIN_WAIT = 1


def _native_message(message: Data | Outgoing) -> _native.Outgoing:
    body, priority, delay, ttl, group, dedup, headers = message if isinstance(message, Outgoing) else Outgoing(message)
    return _native.Outgoing(body, priority, delay, ttl, group, dedup, list((headers or {}).items()))


class Message:
    """A delivered message. It is delivered again unless it is acknowledged within its visibility timeout.

    Its methods raise `DeliveryLost` if the delivery has ended.
    """

    body: bytes
    id: str
    """The id that `push` or `send` returned. It is the same in every delivery, and in a dead letter."""
    delivery: int
    """The number of deliveries, including this one."""
    priority: int
    group: str
    headers: dict[str, bytes]

    def __init__(self, native: _native.Message) -> None:
        self._native = native
        self.body, self.id, self.delivery, self.priority, self.group, headers = native.fields()
        self.headers = dict(headers)

    def __repr__(self) -> str:
        return f"<Message {self.id}, delivery {self.delivery}, {len(self.body)} bytes>"

    async def ack(self) -> None:
        """Acknowledges the message as processed."""
        await run(self._native.ack())

    async def nack(self, delay: Duration | None = None) -> None:
        """Records a failure. The message is ready again after `delay`, by default the policy's backoff."""
        await run(self._native.nack(delay))

    async def give_back(self) -> None:
        """Makes an unprocessed message ready again, without recording a failure."""
        await run(self._native.give_back())

    async def reject(self) -> None:
        """Dead-letters the message. A plain queue has no dead letters."""
        await run(self._native.reject())

    async def extend(self, visibility: Duration) -> None:
        """Restarts the visibility timeout: the message stays hidden for `visibility` from now."""
        await run(self._native.extend(visibility))


class _Source:
    """The receiving side of a queue or a topic."""

    _create: Callable[[_native.Connection, Data], _native.Topic]

    def __init__(self, link: Link, name: Data) -> None:
        self.name, self._link = name, link
        self._native: _native.Topic | None = None

    def __getstate__(self) -> dict[str, object]:
        return vars(self) | {"_native": None}

    async def _open(self) -> _native.Topic:
        connection = await self._link.open()
        if self._native is None or self._native.inherited:
            self._native = self._create(connection, self.name)
        return self._native

    async def pop(self, *, wait: Duration = 0, visibility: Duration = 30, dead: bool = False) -> Message | None:
        """Receives one message, or returns `None` if none arrives within `wait`. `dead` selects dead letters."""
        received = await run((await self._open()).pop(visibility, wait, dead))
        return None if received is None else Message(received)

    async def consume(
        self, *, visibility: Duration = 30, prefetch: int = 0, idle: Duration = math.inf, dead: bool = False
    ) -> AsyncGenerator[Message, None]:
        """The worker loop: yields messages until none arrives for `idle` seconds, or the client is closed.

        A native thread extends the current message's visibility timeout until the message is acked or nacked, or the
        loop continues or ends. It waits through elections and outages, and is idle only if the queue is empty.
        """
        consumer = (await self._open()).consumer(visibility, prefetch, dead)
        try:
            with contextlib.suppress(Closed):
                while (received := await self._link.through_outages(lambda: run(consumer.next(idle)))) is not None:
                    yield Message(received)
        finally:
            # A message that is not given back is delivered again after its visibility timeout.
            with contextlib.suppress(TercetError):
                await run(consumer.drain(), _DRAIN_WAIT)

    async def stats(self) -> QueueStats:
        """Returns the number of messages in each state."""
        return QueueStats(*await run((await self._open()).stats()))


class Queue(_Source):
    """A plain queue, which is in one shard and has no policy."""

    _create = staticmethod(_native.Connection.queue)

    async def push(self, body: Data, *, priority: int = PRIORITY, under: Guard | None = None) -> str:
        """Appends a message, and returns its id. Priority 0 is delivered first and 255 last.

        With `under`, it raises `LockLost` unless that lock is still held. The lock and the queue need the same `{tag}`.
        """
        return await run((await self._link.open()).push(self.name, body, priority, native_guard(under)))


class Topic(_Source):
    """A partitioned work queue with retries and dead letters. Each message goes to one consumer.

    Its first use creates it with the default policy. Reuse this object, because it caches the policy.
    """

    _create = staticmethod(_native.Connection.topic)

    async def create(
        self, *, partitions: int = 16, deliveries_max: int = 16, backoff: Duration = 1, backoff_max: Duration = 300
    ) -> None:
        """Creates the topic. It is refused with the code `topic-changed` if it exists with another policy.

        A message is dead-lettered after `deliveries_max` failures. The backoff doubles with each failure.
        """
        await run((await self._open()).create(partitions, deliveries_max, backoff, backoff_max))

    async def send(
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
        return await run((await self._open()).send(message))

    async def send_many(self, messages: Iterable[Data | Outgoing]) -> list[str]:
        """Sends any number of messages, and returns their ids in order. A group's messages keep their order.

        If a message is invalid, nothing is sent. If some fail later, `BulkError` has the result of each.
        """
        if isinstance(messages, Data | Outgoing):
            raise TypeError("send_many() needs a list of messages. For one message, use send()")
        return await run((await self._open()).send_many([_native_message(it) for it in messages]))
