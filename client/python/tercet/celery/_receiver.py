"""Receives the messages of all consumers of one connection, without blocking and without a thread of its own.

The thread that drains the connection runs `deliver`. Other threads may acknowledge, which only wakes it.
"""

import collections
import contextlib
import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from .. import _native
from .._blocking._link import log
from .._blocking._queues import Queue, Subscription
from .._blocking._runtime import run
from ..errors import DeadlineExceeded, OutcomeUnknown, TercetError
from ._calls import Calls
from ._cluster import Cluster, is_outage
from ._deliveries import Delivery, Ledger
from ._routing import Listener

# The most messages that one request fetches.
_BATCH_MAX = 64
# The age in seconds at which an ack's outcome is examined. By then it is almost always known, and costs no wake-up.
_ACK_AGE = 1
# The time in seconds for which a closing connection waits for the cluster.
_CLOSE_WAIT = 2
# The time in seconds after which a source that was refused asks again.
_RETRY_PAUSE = 1
# The visibility timeout in session TTLs, which a live worker keeps extending. It is below 1 so that a killed worker's
# tasks reach another within one TTL. The session itself can last for 1.5 TTLs.
_VISIBILITY_TTLS = 0.95

Continuation = Callable[[Any], None]
"""Gets the result or the `TercetError` of a call."""


class Window:
    """A channel's prefetch limit, and its unacknowledged messages by their delivery tags."""

    def __init__(self) -> None:
        self.limit = 0
        self.unacked: dict[int, Delivery] = {}

    def room(self) -> int:
        return self.limit - len(self.unacked) if self.limit else _BATCH_MAX


@dataclass(eq=False)
class Source:
    """A queue or a subscription that a consumer receives from."""

    origin: Queue | Subscription
    window: Window
    handle: Callable[[Delivery], None]
    listener: Listener | None = None
    consumer: _native.Consumer = field(init=False)
    paused_until: float = 0

    def delivery(self, native: _native.Message) -> Delivery:
        return Delivery(None if self.listener else (str(self.origin.name), native.id), native)


class _Ending(NamedTuple):
    """An ack, or the return of a message to its queue, whose outcome is not examined yet."""

    sent_at: float
    call: "_native.Call[object]"
    delivery: Delivery
    is_ack: bool


class Receiver:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.visibility = _VISIBILITY_TTLS * cluster.session_ttl
        self.calls = Calls[Source | Continuation]()
        self.ledger = Ledger()
        self._sources: list[Source] = []
        self._arrived: collections.deque[tuple[Source, Delivery]] = collections.deque()
        self._endings: collections.deque[_Ending] = collections.deque()

    def add(self, source: Source) -> None:
        self._open(source)
        self._sources.append(source)
        self.calls.wake()

    def _open(self, source: Source) -> None:
        source.consumer = source.origin._open().consumer(self.visibility, 0, False)

    def remove(self, source: Source) -> None:
        self._sources.remove(source)
        self.calls.discard(source)
        for owner, delivery in self._arrived:
            if owner is source:
                self.end(delivery, is_ack=False)
        self._arrived = collections.deque(it for it in self._arrived if it[0] is not source)
        with contextlib.suppress(TercetError):
            run(source.consumer.drain(), _CLOSE_WAIT)

    def after(self, call: "_native.Call[Any]", then: Continuation) -> None:
        """Lets `deliver` pass the outcome of `call` to `then`."""
        self.calls.add(then, call)

    def end(self, delivery: Delivery, is_ack: bool) -> None:
        """Sends an ack or gives a message back, and does not wait for the reply."""
        self.ledger.release(delivery, is_finished=is_ack)
        self._send_ending(delivery, is_ack)

    def _send_ending(self, delivery: Delivery, is_ack: bool) -> None:
        call = delivery.native.ack() if is_ack else delivery.native.give_back()
        self._endings.append(_Ending(time.monotonic(), call, delivery, is_ack))
        self.calls.wake()

    def flush(self) -> None:
        """Waits briefly until the cluster has all acks."""
        until = time.monotonic() + _CLOSE_WAIT
        while self._endings:
            ending = self._endings.popleft()
            try:
                run(ending.call, max(until - time.monotonic(), 0))
            except TercetError as error:
                _report(ending, error)

    def deliver(self) -> bool:
        """Passes the messages that have arrived to their consumers, and asks for more. Returns whether it had any."""
        try:
            has_delivered = self._collect()
            self._examine_endings()
            while self._arrived:
                source, delivery = self._arrived.popleft()
                if source.window.room() <= 0:
                    # Together the sources can fetch more than their window. Another worker may be idle.
                    self.end(delivery, is_ack=False)
                    continue
                has_delivered = True
                source.handle(delivery)
                # Remote control counts the replies by the calls of `drain_events`.
                if source.listener and self._arrived:
                    self.calls.wake()
                    break
        except BaseException:
            self.calls.wake()
            raise
        self._fetch()
        return has_delivered

    def _collect(self) -> bool:
        """Handles the calls that have finished. Returns whether it ran a continuation."""
        continuations = []
        failure: TercetError | None = None
        for key, result in self.calls.finished().items():
            if not isinstance(key, Source):
                continuations.append((key, result))
            elif isinstance(result, list):
                self._on_messages(key, result)
            elif not isinstance(result, TercetError):
                # It has subscribed again.
                self._open(key)
            elif not self._recover(key, result):
                failure = result

        for then, result in continuations:
            then(result)
        if failure is not None:
            raise failure
        return bool(continuations)

    def _on_messages(self, source: Source, messages: list[_native.Message]) -> None:
        for delivery in map(source.delivery, messages):
            if self.ledger.is_finished(delivery):
                self._send_ending(delivery, is_ack=True)
            elif not self.ledger.adopt(delivery):
                self._arrived.append((source, delivery))

    def _recover(self, source: Source, error: TercetError) -> bool:
        """Returns whether a source goes on after an error."""
        if source.listener and error.code == "subscription-unknown":
            # A temporary subscription ends with its session.
            self.calls.add(source, source.listener.subscribe())
            return True

        # With `subscription-owned`, it still has the subscription of a session that has yet to expire.
        if error.code != "subscription-owned":
            if not is_outage(error):
                return False
            self._cluster.warn("the cluster does not serve this consumer, which keeps waiting: %s", error)
        self._open(source)
        source.paused_until = time.monotonic() + _RETRY_PAUSE
        alarm = threading.Timer(_RETRY_PAUSE, self.calls.wake)
        alarm.daemon = True
        alarm.start()
        return True

    def _fetch(self) -> None:
        now = time.monotonic()
        waiting = {source for source, _ in self._arrived}
        for source in self._sources:
            if source in self.calls or source in waiting or now < source.paused_until:
                continue
            if (room := source.window.room()) > 0:
                sharers = sum(it.window is source.window for it in self._sources)
                self.calls.add(source, source.consumer.next_batch(min(math.ceil(room / sharers), _BATCH_MAX)))

    def _examine_endings(self) -> None:
        now = time.monotonic()
        while self._endings and now - self._endings[0].sent_at > _ACK_AGE:
            outcome: tuple[Any] | None = self.calls.outcome(self._endings[0].call)
            if outcome is None:
                return
            ending = self._endings.popleft()
            if isinstance(outcome[0], DeadlineExceeded | OutcomeUnknown):
                self._send_ending(ending.delivery, ending.is_ack)
            elif isinstance(outcome[0], TercetError):
                _report(ending, outcome[0])
            elif ending.is_ack and ending.delivery.key is not None:
                self.ledger.forget(ending.delivery.key)


def _report(ending: _Ending, error: TercetError) -> None:
    if ending.is_ack:
        log.warning("a message may be delivered again: %s", error)
