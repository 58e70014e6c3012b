"""Receives the messages of all consumers of one connection, without blocking and without a thread of its own.

The thread that drains the connection runs `deliver`. Other threads may acknowledge, which only wakes it.
"""

import collections
import contextlib
import math
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from amqp.exceptions import RecoverableConnectionError

from .. import _native
from .._blocking._link import log
from .._blocking._queues import Queue, Subscription
from .._blocking._runtime import run
from ..errors import DeadlineExceeded, OutcomeUnknown, TercetError
from ._calls import Calls
from ._cluster import UNAVAILABLE
from ._routing import Listener

# The most messages that one request fetches.
_BATCH_MAX = 64
# The age in seconds at which an ack's outcome is examined. By then it is almost always known, and costs no wake-up.
_ACK_AGE = 1
# The time in seconds for which a closing connection waits for the cluster.
_CLOSE_WAIT = 2

Ending = Callable[[], "_native.Call[object]"]


class Window:
    """A channel's prefetch limit, and its unacknowledged messages by their delivery tags."""

    def __init__(self) -> None:
        self.limit = 0
        self.unacked: dict[int, _native.Message] = {}

    def room(self) -> int:
        return self.limit - len(self.unacked) if self.limit else _BATCH_MAX


@dataclass(eq=False)
class Source:
    """A queue or a subscription that a consumer receives from."""

    origin: Queue | Subscription
    window: Window
    handle: Callable[[_native.Message], None]
    listener: Listener | None = None
    consumer: _native.Consumer = field(init=False)


class Receiver:
    def __init__(self, visibility: float) -> None:
        self.visibility = visibility
        self.calls = Calls[Source]()
        self._sources: list[Source] = []
        # Messages that have arrived. Each source fetches by itself, so together they can exceed their window.
        self._arrived: list[tuple[Source, _native.Message]] = []
        self._endings: collections.deque[tuple[float, _native.Call[object], Ending]] = collections.deque()

    def add(self, source: Source) -> None:
        self._open(source)
        self._sources.append(source)
        self.calls.wake()

    def _open(self, source: Source) -> None:
        source.consumer = source.origin._open().consumer(self.visibility, 0, False)

    def remove(self, source: Source) -> None:
        self._sources.remove(source)
        self.calls.discard(source)
        for owner, message in self._arrived:
            if owner is source:
                self.end(message.give_back)
        self._arrived = [it for it in self._arrived if it[0] is not source]
        with contextlib.suppress(TercetError):
            run(source.consumer.drain(), _CLOSE_WAIT)

    def end(self, how: Ending) -> None:
        """Sends an ack or gives a message back, and does not wait for the reply."""
        self._endings.append((time.monotonic(), how(), how))
        self.calls.wake()

    def flush(self) -> None:
        """Waits briefly until the cluster has all acks."""
        until = time.monotonic() + _CLOSE_WAIT
        while self._endings:
            try:
                run(self._endings.popleft()[1], max(until - time.monotonic(), 0))
            except TercetError as error:
                log.warning("a message may be delivered again: %s", error)

    def deliver(self) -> bool:
        """Passes the messages that have arrived to their consumers, and asks for more. Returns whether it had any."""
        has_delivered = False
        try:
            self._collect()
            self._examine_endings()
            while (at := self._next_with_room()) is not None:
                source, message = self._arrived.pop(at)
                has_delivered = True
                source.handle(message)
                # Remote control counts the replies by the calls of `drain_events`.
                if source.listener and self._arrived:
                    self.calls.wake()
                    break
        except BaseException:
            self.calls.wake()
            raise
        self._fetch()
        return has_delivered

    def _next_with_room(self) -> int | None:
        return next((at for at, (source, _) in enumerate(self._arrived) if source.window.room() > 0), None)

    def _collect(self) -> None:
        failure: TercetError | None = None
        for source, result in self.calls.finished().items():
            if isinstance(result, list):
                self._arrived += [(source, message) for message in result]
            elif not isinstance(result, TercetError) or result.code == "subscription-owned":
                # It has subscribed again, or still has the subscription of a session that has yet to expire.
                self._open(source)
            elif source.listener and (result.code == "subscription-unknown" or isinstance(result, UNAVAILABLE)):
                # A temporary subscription ends with its session.
                self.calls.add(source, source.listener.subscribe())
            else:
                failure = result
        if failure is not None and (failure.code or "").startswith("credential-"):
            raise RecoverableConnectionError(str(failure)) from failure
        if failure is not None:
            raise failure

    def _fetch(self) -> None:
        waiting = {source for source, _ in self._arrived}
        for source in self._sources:
            if source not in self.calls and source not in waiting and (room := source.window.room()) > 0:
                sharers = sum(it.window is source.window for it in self._sources)
                self.calls.add(source, source.consumer.next_batch(min(math.ceil(room / sharers), _BATCH_MAX)))

    def _examine_endings(self) -> None:
        now = time.monotonic()
        while self._endings and now - self._endings[0][0] > _ACK_AGE:
            outcome: tuple[Any] | None = self.calls.outcome(self._endings[0][1])
            if outcome is None:
                return
            how = self._endings.popleft()[2]
            if isinstance(outcome[0], DeadlineExceeded | OutcomeUnknown):
                self.end(how)
            elif isinstance(outcome[0], TercetError):
                log.warning("a message may be delivered again: %s", outcome[0])
