"""AMQP's queues, exchanges and bindings.

- A queue is the plain queue `PREFIX/queue/NAME`.
- The bindings of an exchange are in the cache key `PREFIX/bindings/NAME`. A publisher reads it, and sends a copy to
  each queue that matches.
- A queue that ends with its consumer, as for remote control and events, is a temporary subscription of the topic
  `PREFIX/exchange/NAME` instead, so that nothing remains after a crash.
"""

import contextlib
import functools
import json
import re
import secrets
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import ClassVar
from urllib.parse import quote

from .. import _native
from .._blocking._queues import Queue, Topic
from .._blocking._runtime import run
from ..errors import Refused, VersionMismatch
from ._cluster import TIME_MAX, Cluster
from ._envelope import PIECES_PROPERTY, ROUTING_HEADER, Envelope, routing_value
from ._options import Options
from ._pieces import Pieces, needs_pieces

EXCHANGE_TYPES = frozenset(["direct", "fanout", "topic"])
_CONDITIONS_MAX = 16


def matches(exchange_type: str, binding_key: str, routing_key: str) -> bool:
    if exchange_type == "topic":
        return _pattern(binding_key).fullmatch(f".{routing_key}") is not None
    return exchange_type == "fanout" or binding_key == routing_key


@functools.lru_cache(1024)
def _pattern(binding_key: str) -> re.Pattern[str]:
    """`*` matches one word, and `#` any number. Each word is preceded by a dot."""
    wildcards = {"*": r"\.[^.]*", "#": r"(?:\.[^.]*)*"}
    return re.compile("".join(wildcards.get(word) or re.escape(f".{word}") for word in binding_key.split(".")))


@dataclass
class Bindings:
    """The bindings of one exchange."""

    type: str = "direct"
    queues: list[list[str]] = field(default_factory=list)
    """Pairs of a queue's name and a binding key."""
    has_topic: bool = False


class Router:
    while_starting: ClassVar[Callable[[], None] | None] = None
    """Set in a worker until it is ready. It then waits for room to store its bindings, and calls this meanwhile."""

    def __init__(self, cluster: Cluster, options: Options) -> None:
        self.cluster = cluster
        self.pieces = Pieces(cluster)
        self._options = options
        # A handle caches its policy, which saves a round trip per message.
        self.queue = functools.lru_cache(1024)(self._queue)
        self.topic = functools.lru_cache(1024)(self._topic)

    def _name(self, kind: str, name: str) -> str:
        # `#`, `@` and braces have a meaning in Tercet's names.
        return f"{self.cluster.prefix}{kind}/{quote(name, safe=':')}"

    def _queue(self, name: str) -> Queue:
        return self.cluster.client.queue(self._name("queue", name))

    def _topic(self, exchange: str) -> Topic:
        return self.cluster.client.topic(self._name("exchange", exchange))

    def bindings(self, exchange: str) -> Bindings:
        value = self.cluster.cache.get(self._name("bindings", exchange))
        return Bindings() if value is None else Bindings(**json.loads(value))

    def change_bindings(self, exchange: str, change: Callable[[Bindings], None]) -> None:
        key, cache = self._name("bindings", exchange), self.cluster.cache
        self.cluster.require_no_eviction()
        check_shutdown = Router.while_starting
        while True:
            stored, version = cache.entry(key) or (json.dumps(asdict(Bindings())).encode(), None)
            change(bindings := Bindings(**json.loads(stored)))
            if (changed := json.dumps(asdict(bindings)).encode()) == stored:
                return

            try:
                cache.put(key, changed, if_absent=version is None, if_version=version)
                return
            except VersionMismatch:
                continue
            except Refused as error:
                if error.code != "state-full" or check_shutdown is None:
                    raise
                self.cluster.pause_for_room("the starting worker", error)
                check_shutdown()

    def bind(self, queue: str, exchange: str, exchange_type: str | None, key: str) -> None:
        def add(bindings: Bindings) -> None:
            bindings.type = exchange_type or bindings.type
            if [queue, key] not in bindings.queues:
                bindings.queues.append([queue, key])

        self.change_bindings(exchange, add)

    def unbind(self, exchange: str, is_removed: Callable[[str, str], bool]) -> None:
        def remove(bindings: Bindings) -> None:
            bindings.queues = [it for it in bindings.queues if not is_removed(*it)]

        self.change_bindings(exchange, remove)

    def create_topic(self, exchange: str) -> None:
        """Creates the exchange's topic, and then lets publishers use it."""

        def create(bindings: Bindings) -> None:
            if not bindings.has_topic:
                self.topic(exchange).declare(partitions=1)
                self.topic(exchange).subscription("default").delete()
                bindings.has_topic = True

        self.change_bindings(exchange, create)

    def targets(self, envelope: Envelope) -> list[str | None]:
        """Returns the queues that get a copy, and `None` if the exchange's topic gets one."""
        if not envelope.exchange:
            return [envelope.routing_key]
        bindings = self.bindings(envelope.exchange)
        queues = {it for it, key in bindings.queues if matches(bindings.type, key, envelope.routing_key)}
        return [*queues, None] if bindings.has_topic else [*queues]

    def fitted(self, envelope: Envelope) -> Envelope:
        """Moves a large payload to pieces, if that is allowed."""
        if not self._options.large_payloads or not needs_pieces(envelope.describe(), len(envelope.encode()), True):
            return envelope
        ttl = None if envelope.delay() > TIME_MAX / 2 else TIME_MAX
        reference = self.pieces.store(envelope.payload, ttl)
        return envelope._replace(payload=b"", properties=envelope.properties | {PIECES_PROPERTY: reference})

    def waiting_pieces(self, queue: str) -> list[str]:
        """Returns the references to the large payloads of a queue's messages that are not in flight."""
        if not self._options.large_payloads:
            return []
        bodies = run(_native.Manager(self.queue(queue)._open()).waiting_bodies(PIECES_PROPERTY))
        return [reference for it in bodies if (reference := Envelope.decode(it).pieces()) is not None]

    def send(self, queue: str | None, envelope: Envelope, dedup: str = "", deadline: float = 0) -> "_native.Call[str]":
        """Starts to send a copy to one of the `targets`. `deadline` replaces the client's, if it is longer."""
        body = envelope.encode()
        needs_pieces(envelope.describe(), len(body), is_allowed=False)
        outgoing = envelope.outgoing(body, self._options.priority_zero_first, dedup, has_routing_header=queue is None)
        target = self.topic(envelope.exchange) if queue is None else self.queue(queue)
        return target._open().with_deadline(deadline).send(outgoing)

    def publish_once(self, envelope: Envelope) -> None:
        """Makes one attempt to publish a transient message."""
        for queue in self.targets(envelope):
            run(self.send(queue, envelope))


class Listener:
    """The subscription through which a temporary queue gets the messages of one exchange."""

    def __init__(self, router: Router, exchange: str, exchange_type: str, ttl: float | None) -> None:
        self._router, self._exchange, self._type = router, exchange, exchange_type
        self._settings: dict[str, object] = {"ttl": ttl and min(ttl, TIME_MAX), "deliveries_max": 0, "dead_max": 1}
        self.subscription = router.topic(exchange).subscription(f"kombu-{secrets.token_hex(8)}")
        self.keys: set[str] = set()
        self.is_started = False

    def accepts(self, routing_key: str) -> bool:
        """The cluster filters by a prefix only, so the consumer checks the rest."""
        return any(matches(self._type, key, routing_key) for key in self.keys)

    def start(self) -> None:
        """Subscribes, or applies a change of the keys."""
        if not self.is_started:
            self._router.create_topic(self._exchange)
        run(self.subscribe())
        self.is_started = True

    def subscribe(self) -> "_native.Call[object]":
        conditions = [self._condition(key) for key in self.keys] if len(self.keys) <= _CONDITIONS_MAX else []
        manager = self._router.topic(self._exchange)._manager()
        name = str(self.subscription.name)
        return manager.subscribe(name, conditions, False, True, (True, False), self._settings)

    def _condition(self, key: str) -> tuple[str, bytes, bool]:
        literal = {"direct": key, "fanout": "", "topic": re.split(r"\.?[*#]", key)[0]}[self._type]
        return ROUTING_HEADER, routing_value(literal), self._type != "direct"

    def end(self) -> None:
        if self.is_started:
            self.is_started = False
            # It has already ended if the session was lost.
            with contextlib.suppress(Refused):
                self.subscription.delete()
