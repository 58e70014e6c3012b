"""kombu's channel, whose methods are those of AMQP."""

import contextlib
import functools
import itertools
import secrets
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from amqp.protocol import queue_declare_ok_t
from kombu.exceptions import ChannelError
from kombu.transport import base

from .. import _native
from .._blocking._link import log
from .._blocking._queues import Queue, Subscription
from .._blocking._runtime import run
from ..errors import AccessDenied, TercetError
from ._deliveries import Delivery
from ._envelope import Envelope
from ._keeper import Keeper, consumer_count
from ._outbox import Outbox
from ._pieces import joined
from ._publishing import Publication
from ._receiver import Continuation, Source, Window
from ._reserve import Reserve
from ._routing import EXCHANGE_TYPES, Listener

if TYPE_CHECKING:
    from ._transport import Transport

_TRANSIENT_MODE = 1
# A task that arrives more than this many seconds before its ETA returns to the cluster.
_EARLY_MAX = 3600

_numbers = itertools.count(1)


@dataclass
class Declared:
    """A queue that this connection has declared."""

    is_exclusive: bool = False
    is_auto_deleted: bool = False
    expires: bool = False
    ttl: float | None = None
    exchanges: set[str] = field(default_factory=set)
    listeners: dict[str, Listener] = field(default_factory=dict)

    def is_temporary(self, exchange_type: str) -> bool:
        """Other auto-delete queues, such as that of `worker_direct`, keep their messages for a later consumer."""
        return self.is_exclusive or (self.is_auto_deleted and (self.expires or exchange_type == "fanout"))


class Consuming(NamedTuple):
    queue: str
    sources: list[Source]
    announcement: str | None


class Taker(NamedTuple):
    """A consumer or a `basic_get`."""

    queue: str
    listener: Listener | None
    no_ack: bool
    callback: Callable[[Any], object]
    after: "Callable[[_native.Call[Any], Continuation], None]"
    """Passes on the outcome of a call. A consumer does not wait for it."""


def _wait_for(call: "_native.Call[Any]", then: Continuation) -> None:
    try:
        result = run(call)
    except TercetError as error:
        result = error
    then(result)


class Channel(base.StdChannel):
    def __init__(self, transport: "Transport") -> None:
        self.connection: Transport | None = transport
        self.channel_id, self.closed = next(_numbers), False
        self._transport, self._router, self._window = transport, transport.router, Window()
        self._consumers: dict[str, Consuming] = {}

    def _origins(self, queue: str) -> list[tuple[Queue | Subscription, Listener | None]]:
        listeners = self._transport.queues.get(queue, Declared()).listeners.values()
        return [(it.subscription, it) for it in listeners if it.is_started] or [(self._router.queue(queue), None)]

    def exchange_declare(self, exchange: str = "", type: str | None = None, passive: bool = False, **_: Any) -> None:
        if (type := type or "direct") not in EXCHANGE_TYPES:
            raise ChannelError(f"the exchange {exchange!r} has the type {type}. Tercet has direct, fanout and topic")
        if not passive:
            self._transport.exchange_types[exchange] = type

    def exchange_delete(self, exchange: str, **_: Any) -> None:
        self._router.unbind(exchange, lambda queue, key: True)

    def prepare_queue_arguments(self, arguments: dict[str, Any], **options: Any) -> Any:
        return base.to_rabbitmq_queue_arguments(arguments, **options)

    def queue_declare(
        self,
        queue: str = "",
        passive: bool = False,
        exclusive: bool = False,
        auto_delete: bool = False,
        arguments: dict[str, Any] | None = None,
        **_: Any,
    ) -> Any:
        """Every queue exists, so this only notes how it ends."""
        queue, arguments = queue or f"amq.gen-{secrets.token_hex(8)}", arguments or {}
        if not passive and queue not in self._transport.queues:
            ttl = None if arguments.get("x-message-ttl") is None else arguments["x-message-ttl"] / 1000
            self._transport.queues[queue] = Declared(exclusive, auto_delete, "x-expires" in arguments, ttl)
        # Celery declares an auto-delete queue for each message that it publishes.
        if auto_delete and not passive:
            return queue_declare_ok_t(queue, 0, 0)
        consumers = self._router.cluster.call(lambda: consumer_count(self._router, queue))
        return queue_declare_ok_t(queue, self._size(queue), consumers)

    def _size(self, queue: str) -> int:
        return self._router.cluster.call(lambda: sum(it.stats().ready for it, _ in self._origins(queue)))

    def queue_bind(self, queue: str, exchange: str = "", routing_key: str = "", **_: Any) -> None:
        if not exchange:
            return
        declared, key = self._transport.queues.setdefault(queue, Declared()), routing_key or ""
        declared_type = self._transport.exchange_types.get(exchange)
        if not declared.is_temporary(exchange_type := declared_type or "direct"):
            declared.exchanges.add(exchange)
            return self._router.cluster.call(lambda: self._router.bind(queue, exchange, declared_type, key))
        listener = declared.listeners.setdefault(
            exchange, Listener(self._router, exchange, exchange_type, declared.ttl)
        )
        is_new = key not in listener.keys
        listener.keys.add(key)
        # Publishers declare a broadcast queue too, so only a consumer subscribes for it.
        is_wanted = declared.is_exclusive or exchange_type != "fanout"
        if is_new if listener.is_started else is_wanted:
            self._router.cluster.call(listener.start)

    def queue_unbind(self, queue: str, exchange: str = "", routing_key: str = "", **_: Any) -> None:
        if listener := self._transport.queues.get(queue, Declared()).listeners.get(exchange):
            listener.keys.discard(routing_key)
        else:
            self._router.unbind(exchange, lambda *binding: binding == (queue, routing_key))

    def queue_purge(self, queue: str, **_: Any) -> int:
        reserved = 0
        with contextlib.suppress(AccessDenied):
            reserved = Reserve(self._router).purge(queue)

        references = self._router.waiting_pieces(queue)
        cancelled = sum(run(it._open().cancel_all()) for it, _ in self._origins(queue))
        for reference in references:
            self._router.pieces.delete(reference)
        return reserved + cancelled

    def queue_delete(self, queue: str, if_empty: bool = False, **_: Any) -> None:
        if if_empty and self._size(queue):
            return
        declared = self._transport.queues.pop(queue, Declared())
        for listener in declared.listeners.values():
            listener.end()
        for exchange in declared.exchanges:
            self._router.unbind(exchange, lambda name, key: name == queue)
        if not declared.listeners:
            self.queue_purge(queue)

    def prepare_message(
        self,
        body: str | bytes,
        priority: int | None = None,
        content_type: str | None = None,
        content_encoding: str | None = None,
        headers: dict[str, Any] | None = None,
        properties: dict[str, Any] | None = None,
    ) -> Envelope:
        # kombu may still change the properties, so they are not copied.
        properties = {} if properties is None else properties
        properties["priority"] = priority
        payload = body.encode() if isinstance(body, str) else bytes(body)
        return Envelope(payload, content_type, content_encoding, headers or {}, properties)

    def basic_publish(self, message: Envelope, exchange: str = "", routing_key: str = "", **_: Any) -> None:
        envelope = message._replace(exchange=exchange or "", routing_key=routing_key or "")
        if envelope.properties.get("delivery_mode") != _TRANSIENT_MODE or "task" in envelope.headers:
            Publication.attempt(self._router, envelope)
        elif (outbox := Outbox.current()) is not None:
            outbox.add_transient(functools.partial(self._router.publish_once, envelope))
        else:
            self._router.publish_once(envelope)

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        self._window.limit = prefetch_count
        self._transport.receiver.calls.wake()

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[[Any], object], consumer_tag: str, **_: Any
    ) -> str:
        for it in self._transport.queues.get(queue, Declared()).listeners.values():
            if not it.is_started:
                it.start()

        receiver = self._transport.receiver
        sources = []
        for origin, listener in self._origins(queue):
            handle = functools.partial(self._accept, Taker(queue, listener, no_ack, callback, receiver.after))
            sources.append(Source(origin, Window() if no_ack else self._window, handle, listener))
            receiver.add(sources[-1])

        is_plain = sources[0].listener is None
        announcement = Keeper.of(self._router).add(queue) if is_plain else None
        self._consumers[consumer_tag] = Consuming(queue, sources, announcement)
        return consumer_tag

    def basic_cancel(self, consumer_tag: str, **_: Any) -> None:
        queue, sources, announcement = self._consumers.pop(consumer_tag, Consuming("", [], None))
        if announcement is not None:
            Keeper.of(self._router).remove(announcement)
        for source in sources:
            self._transport.receiver.remove(source)
            if source.listener is not None:
                self._transport.end_temporary(queue)

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        receiver = self._transport.receiver
        receiver.flush()
        got: list[Any] = []
        for origin, listener in self._origins(queue):
            consumer = origin._open().consumer(receiver.visibility, 0, False)
            while not got and (native := run(consumer.next(0, _native.Stop()))) is not None:
                self._accept(Taker(queue, listener, no_ack, got.append, _wait_for), Delivery(None, native))
        return got[0] if got else None

    def _accept(self, taker: Taker, delivery: Delivery) -> None:
        """Passes a message on, unless the consumer must not get it."""
        envelope = Envelope.decode(delivery.native.fields()[0])
        if taker.listener and not taker.listener.accepts(envelope.routing_key):
            return self._transport.receiver.end(delivery, is_ack=True)

        tag = next(_numbers)
        self._window.unacked[tag] = delivery
        self._transport.receiver.ledger.hold(delivery)

        if not taker.listener and envelope.delay() > _EARLY_MAX:
            # The task's ETA is beyond the longest delay.
            sent = self._router.send(taker.queue, envelope)
            taker.after(sent, functools.partial(self._on_postponed, taker, tag, envelope))
        else:
            self._load(taker, tag, envelope)

    def _on_postponed(self, taker: Taker, tag: int, envelope: Envelope, outcome: object) -> None:
        if isinstance(outcome, TercetError):
            log.warning("a task waits for its ETA in this worker: %s", outcome)
            self._load(taker, tag, envelope)
        else:
            self.basic_ack(tag)

    def _load(self, taker: Taker, tag: int, envelope: Envelope) -> None:
        if (reference := envelope.pieces()) is None:
            return self._pass_on(taker, tag, envelope)
        pieces = self._router.cluster.link.open().cache.get_many(list(self._router.pieces.keys(reference)))
        taker.after(pieces, functools.partial(self._on_loaded, taker, tag, envelope))

    def _on_loaded(self, taker: Taker, tag: int, envelope: Envelope, outcome: Any) -> None:
        if isinstance(outcome, TercetError):
            self._router.cluster.warn("a large task returns to its queue, because it cannot be read: %s", outcome)
            return self.basic_reject(tag, requeue=True)

        if (payload := joined(outcome)) is None:
            log.error("%s is dropped: it has run already, or its large payload has expired", envelope.describe())
            return self.basic_ack(tag)

        if (delivery := self._window.unacked.get(tag)) is not None:
            delivery.pieces = envelope.pieces()
        self._pass_on(taker, tag, envelope.with_payload(payload))

    def _pass_on(self, taker: Taker, tag: int, envelope: Envelope) -> None:
        if (delivery := self._window.unacked.get(tag)) is None:
            return
        if taker.no_ack:
            self.basic_ack(tag)
        message = base.Message(
            envelope.payload,
            channel=self,
            delivery_tag=tag,
            content_type=envelope.content_type,
            content_encoding=envelope.content_encoding,
            headers=envelope.headers,
            properties=envelope.properties,
            delivery_info={
                "exchange": envelope.exchange,
                "routing_key": envelope.routing_key,
                "redelivered": delivery.native.delivery > 1,
            },
        )
        taker.callback(message)

    def is_held(self, delivery_tag: int) -> bool:
        """Returns whether no other consumer can have an unacknowledged message."""
        delivery = self._window.unacked.get(delivery_tag)
        return delivery is not None and delivery.native.is_held

    def message_to_python(self, message: Any) -> Any:
        return message

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        tags = [it for it in list(self._window.unacked) if it <= delivery_tag] if multiple else [delivery_tag]
        for tag in tags:
            self.basic_reject(tag, requeue=False)

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        """Without `requeue` the message is deleted, as in RabbitMQ without a dead-letter exchange."""
        if (delivery := self._window.unacked.pop(delivery_tag, None)) is None:
            return
        self._transport.receiver.end(delivery, is_ack=not requeue)
        if delivery.pieces is not None and not requeue:
            threading.Thread(target=self._router.pieces.delete, args=[delivery.pieces], daemon=True).start()

    def basic_recover(self, requeue: bool = False) -> None:
        for tag in list(self._window.unacked):
            self.basic_reject(tag, requeue=True)

    def close(self) -> None:
        if self.closed:
            return
        self.closed, self.connection = True, None
        self._transport.channels.discard(self)
        if self._transport.is_inherited():
            return
        with contextlib.suppress(TercetError):
            for tag in list(self._consumers):
                self.basic_cancel(tag)
            self.basic_recover()
