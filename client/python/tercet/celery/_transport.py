"""kombu's transport, of which each connection has one. All connections of a process share one client."""

import contextlib
import functools
import importlib
import os
import sys
import time
from typing import Any, Self

from celery.exceptions import ImproperlyConfigured
from kombu.transport import base

from .._native import VERSION
from ..errors import Refused, TercetError
from ._channel import Channel, Declared
from ._cluster import UNAVAILABLE, Cluster, masked
from ._options import parse_options
from ._outbox import Outbox
from ._receiver import Receiver
from ._routing import EXCHANGE_TYPES, Router

_router = functools.cache(Router)


# A worker imports the transport before it starts. Other programs are spared the import of the worker's modules.
def _adapt_worker() -> None:
    if "celery.worker.worker" in sys.modules:
        importlib.import_module("._worker", __package__).adapt_worker()


_adapt_worker()


class Transport(base.Transport):
    """The transport for the URLs `tercet://` and `tercets://`."""

    driver_type = driver_name = "tercet"
    can_parse_url = True
    implements = base.Transport.implements.extend(asynchronous=True, exchange_type=EXCHANGE_TYPES)
    connection_errors = recoverable_connection_errors = *base.Transport.connection_errors, *UNAVAILABLE
    channel_errors = *base.Transport.channel_errors, Refused

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        self.channels: set[Channel] = set()
        self.queues: dict[str, Declared] = {}
        self.exchange_types: dict[str, str] = {}
        self._receiver: Receiver | None = None
        self._process, self._hub = os.getpid(), None
        _adapt_worker()

    def driver_version(self) -> str:
        return VERSION

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        return uri if include_password else masked(uri, mask)

    def establish_connection(self) -> Self:
        options = parse_options(self.client.transport_options)
        if len(self.client.alt) > 1:
            raise ImproperlyConfigured("name all nodes in one URL, as in tercet://HOST,HOST,HOST")
        if self.client.ssl and not self.client.hostname.strip().startswith("tercets://"):
            raise ImproperlyConfigured("broker_use_ssl does not turn on TLS here. Start the URL with tercets://")
        if self.client.userid or self.client.password:
            raise ImproperlyConfigured("Tercet takes no user or password. Put a token or a token-file in the URL")
        cluster = Cluster.of(self.client.hostname, options)
        self.router = _router(cluster, options)
        # A prefork child first connects within a task, which can be during an outage.
        cluster.call(cluster.client.connect)
        return self

    @property
    def receiver(self) -> Receiver:
        if self._receiver is None:
            self._receiver = Receiver(self.router.cluster)
        return self._receiver

    def is_inherited(self) -> bool:
        """True in a forked child, which must leave its parent's messages and subscriptions alone."""
        return self._process != os.getpid()

    def create_channel(self, connection: Self) -> Channel:
        self.channels.add(channel := Channel(self))
        return channel

    def close_channel(self, channel: Channel) -> None:
        channel.close()

    def end_temporary(self, queue: str) -> None:
        """Deletes a queue's subscriptions. If that fails, they end with the session."""
        with contextlib.suppress(TercetError):
            for listener in self.queues.pop(queue, Declared()).listeners.values():
                listener.end()

    def close_connection(self, connection: Self) -> None:
        for channel in list(self.channels):
            channel.close()
        receiver, self._receiver = self._receiver, None
        if self.is_inherited():
            return
        if (outbox := Outbox.current()) is not None:
            outbox.flush()
        for queue in list(self.queues):
            self.end_temporary(queue)
        if receiver is not None:
            receiver.flush()
            if self._hub is not None:
                self._hub.remove(receiver.calls.fileno())

    def register_with_event_loop(self, connection: Self, loop: Any) -> None:
        self._hub = loop
        loop.add_reader(self.receiver.calls.fileno(), self.receiver.deliver)

    def drain_events(self, connection: Self, timeout: float | None = None, **_: Any) -> None:
        until, receiver = None if timeout is None else time.monotonic() + timeout, self.receiver
        while not receiver.deliver():
            left = None if until is None else until - time.monotonic()
            if left is not None and left <= 0:
                raise TimeoutError
            receiver.calls.wait(left)
