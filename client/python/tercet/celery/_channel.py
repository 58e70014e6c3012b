"""kombu's channel, whose methods are those of AMQP."""

import contextlib
import functools
import itertools
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from amqp.protocol import queue_declare_ok_t
from kombu.exceptions import ChannelError
from kombu.transport import base

from .. import _native
from .._blocking._link import log
from .._blocking._queues import Queue, Subscription
from .._blocking._runtime import run
from ..errors import TercetError
from ._envelope import Envelope
from ._receiver import Source, Window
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


class Channel(base.StdChannel):
    def __init__(self, transport: "Transport") -> None:
        self.connection: Transport | None = transport
        self.channel_id, self.closed = next(_numbers), False
        self._transport, self._router, self._window = transport, transport.router, Window()
        self._consumers: dict[str, tuple[str, list[Source]]] = {}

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
        return queue_declare_ok_t(queue, 0 if auto_delete and not passive else self._size(queue), 0)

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
        return sum(run(it._open().cancel_all()) for it, _ in self._origins(queue))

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
        publish = functools.partial(self._router.publish, envelope)
        if envelope.properties.get("delivery_mode") != _TRANSIENT_MODE or "task" in envelope.headers:
            self._router.cluster.call(publish)
        elif (outbox := self._transport.outbox) is not None:
            outbox.add(publish)
        else:
            publish()

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        self._window.limit = prefetch_count
        self._transport.receiver.calls.wake()

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[[Any], object], consumer_tag: str, **_: Any
    ) -> str:
        for it in self._transport.queues.get(queue, Declared()).listeners.values():
            if not it.is_started:
                it.start()

        def handle(listener: Listener | None, native: _native.Message) -> None:
            if (message := self._accept(queue, listener, native, no_ack)) is not None:
                callback(message)

        sources = self._consumers.setdefault(consumer_tag, (queue, []))[1]
        for origin, listener in self._origins(queue):
            source = Source(origin, Window() if no_ack else self._window, functools.partial(handle, listener), listener)
            self._transport.receiver.add(source)
            sources.append(source)
        return consumer_tag

    def basic_cancel(self, consumer_tag: str, **_: Any) -> None:
        queue, sources = self._consumers.pop(consumer_tag, ("", []))
        for source in sources:
            self._transport.receiver.remove(source)
            if source.listener is not None:
                self._transport.end_temporary(queue)

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        receiver = self._transport.receiver
        receiver.flush()
        for origin, listener in self._origins(queue):
            consumer = origin._open().consumer(receiver.visibility, 0, False)
            while (native := run(consumer.next(0, _native.Stop()))) is not None:
                if (message := self._accept(queue, listener, native, no_ack)) is not None:
                    return message
        return None

    def _accept(self, queue: str, listener: Listener | None, native: _native.Message, no_ack: bool) -> Any:
        """Returns kombu's message, or `None` if the consumer must not get it."""
        body, _, delivery, *_ = native.fields()
        envelope, receiver, tag = Envelope.decode(body), self._transport.receiver, next(_numbers)
        is_wanted = listener.accepts(envelope.routing_key) if listener else not self._postpone(queue, envelope)
        if no_ack or not is_wanted:
            receiver.end(native.ack)
        else:
            self._window.unacked[tag] = native
        if not is_wanted:
            return None
        return base.Message(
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
                "redelivered": delivery > 1,
            },
        )

    def _postpone(self, queue: str, envelope: Envelope) -> bool:
        """Sends a task again if its ETA is beyond the longest delay. Returns whether it did."""
        if envelope.delay() > _EARLY_MAX:
            try:
                self._router.send(queue, envelope)
                return True
            except TercetError as error:
                log.warning("a task waits for its ETA in this worker: %s", error)
        return False

    def message_to_python(self, message: Any) -> Any:
        return message

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        tags = [it for it in list(self._window.unacked) if it <= delivery_tag] if multiple else [delivery_tag]
        for tag in tags:
            self.basic_reject(tag, requeue=False)

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        """Without `requeue` the message is deleted, as in RabbitMQ without a dead-letter exchange."""
        if (native := self._window.unacked.pop(delivery_tag, None)) is not None:
            self._transport.receiver.end(native.give_back if requeue else native.ack)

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
