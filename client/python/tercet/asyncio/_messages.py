"""Delivered messages, and the loop that receives them."""

import contextlib
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import TYPE_CHECKING, Any

from .. import _native
from .._values import Duration
from ..errors import Closed, TercetError
from ._link import Link
from ._runtime import run, when_cancelled

# The time in seconds for which an ending loop waits for its prefetched messages to be given back.
_DRAIN_WAIT = 1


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
        self._native, self._has_ended = native, False
        self.body, self.id, self.delivery, self.priority, self.group, headers = native.fields()
        self.headers = dict(headers)

    def __repr__(self) -> str:
        return f"<Message {self.id}, delivery {self.delivery}, {len(self.body)} bytes>"

    async def ack(self) -> None:
        """Acknowledges the message as processed."""
        await self._end(self._native.ack())

    async def nack(self, delay: Duration | None = None) -> None:
        """Records a failure. The message is ready again after `delay`, by default the policy's backoff."""
        await self._end(self._native.nack(delay))

    async def give_back(self) -> None:
        """Makes an unprocessed message ready again, without recording a failure."""
        await self._end(self._native.give_back())

    async def reject(self) -> None:
        """Dead-letters the message. A plain queue has no dead letters."""
        await self._end(self._native.reject())

    async def extend(self, visibility: Duration) -> None:
        """Restarts the visibility timeout: the message stays hidden for `visibility` from now."""
        await run(self._native.extend(visibility))

    def _stop_extending(self) -> None:
        self._native.stop_extending()

    async def _end(self, call: "_native.Call[object]") -> None:
        self._has_ended = True
        await run(call)


Opener = Callable[[], Awaitable[_native.Consumer]]


class Consumer(AsyncGenerator[Message, None]):
    """The generator that `consume` returns."""

    def __init__(self, link: Link, open_consumer: Opener, idle: Duration) -> None:
        self._link = link
        self._stop, self._is_waiting = _native.Stop(), False
        self._messages = _receive(link, open_consumer, idle, self._stop)

    # Programs and frameworks recognize a generator with `inspect`, which tests its class and reads its frame. A native
    # generator cannot have `stop`, so this object answers for the one that it wraps. Type checkers see neither member,
    # because they would then accept any attribute.
    if not TYPE_CHECKING:

        @property
        def __class__(self) -> type:
            return type(self._messages)

        def __getattr__(self, name: str) -> object:
            if not name.startswith(("gi_", "ag_", "__name__", "__qualname__")):
                raise AttributeError(f"'Consumer' object has no attribute {name!r}")
            return getattr(self._messages, name)

    def stop(self) -> None:
        """Ends the loop at its next step, or at once if it waits. A signal handler or another thread may call this."""
        self._stop.set()

    async def asend(self, value: None, /) -> Message:
        self._is_waiting = True
        try:
            return await self._messages.asend(value)
        finally:
            self._is_waiting = False

    async def athrow(self, *error: Any) -> Message:
        return await self._messages.athrow(*error)

    async def aclose(self) -> None:
        """Like `stop`. If the loop is not waiting, this also gives back its prefetched messages at once."""
        self.stop()
        if not self._is_waiting:
            await self._messages.aclose()


async def _receive(link: Link, opener: Opener, idle: Duration, stop: _native.Stop) -> AsyncGenerator[Message, None]:
    consumer = await opener()

    async def next_message() -> list[Message]:
        native = await link.through_outages(lambda: run(consumer.next(idle, stop)))
        return [] if native is None else [Message(native)]

    try:
        with contextlib.suppress(Closed):
            # The list keeps this frame from holding a message, whose extensions end with its last reference.
            while messages := await next_message():
                # A cancelled task keeps its frames, and with them the message that it was working on.
                when_cancelled(messages[0]._stop_extending)
                yield messages.pop()
                when_cancelled(None)
    finally:
        # A message that is not given back is delivered again after its visibility timeout.
        with contextlib.suppress(TercetError):
            await run(consumer.drain(), _DRAIN_WAIT)
