"""What the broker and the backend share: URLs, one client per process, the size limit, and waiting for the cluster."""

import functools
import re
import threading
import time
from collections.abc import Callable
from typing import TypeVar
from urllib.parse import unquote

from celery import current_task
from celery.exceptions import ImproperlyConfigured
from kombu.exceptions import EncodeError

from .._blocking._client import Client
from .._blocking._link import TRANSIENT, log
from .._blocking._runtime import run
from ..errors import AccessDenied, BulkError, ConnectError, TercetError
from ._options import Options
from ._time_limits import calling

T = TypeVar("T")

UNAVAILABLE = *TRANSIENT, ConnectError
"""The exceptions that an outage causes."""
TIME_MAX = 30 * 86400
"""The longest delay or TTL that the cluster accepts, in seconds."""

BYTES_MAX = (1 << 20) - 2048
"""The size of a message or a value, less room for its name and for the rest of its batch."""

_URL = re.compile(r"(?P<scheme>tercets?)://(?:(?P<token>[^/?]*)@)?(?P<hosts>[^/?]*)(?P<path>[^?]*)(?P<query>\?.*)?")
_DEFAULT_PREFIX = "celery"
# The time in seconds for which a task waits for the cluster before it fails.
_OUTAGE_WAIT = 300
# The pause in seconds between two attempts to write to a full store.
_FULL_PAUSE = 1
# The shortest time in seconds between two warnings of one kind.
_WARNING_INTERVAL = 30

_thread = threading.local()


class TooLarge(EncodeError):
    """A task or a result exceeds 1 MiB, or 64 MiB with the option `large_payloads`."""


def is_outage(error: TercetError) -> bool:
    """Also true for a token that has expired or was revoked, because its file may yet be renewed."""
    return isinstance(error, UNAVAILABLE) or error.code in ("credential-expired", "credential-revoked")


def be_patient() -> None:
    """Lets the calling thread wait through an outage, and for room, like a task."""
    _thread.is_patient = True


def masked(url: str, mask: str = "**") -> str:
    """Returns the URL without its token."""
    return re.sub(r"(?<=://)[^?]*@", lambda _: f"{mask}@", url)


class Cluster:
    """A client, and the prefix of the application's names."""

    def __init__(self, servers: str, prefix: str, session_ttl: float, deadline: float) -> None:
        connect = functools.partial(Client, servers, name="celery", session_ttl=session_ttl, deadline=deadline)
        self.client = connect(outlast_outages=True)
        # A client that takes locks loses its session in a long outage. This one connects at its first call.
        self.locks = connect()
        self.link, self.cache = self.client._link, self.client.cache
        self.prefix, self.session_ttl = f"{prefix}/", session_ttl
        self._never_evicts = False
        self._warn_at: dict[str, float] = {}

    @staticmethod
    def of(url: str, options: Options) -> "Cluster":
        """Returns the process's cluster for `tercet[s]://[TOKEN@]HOSTS[/PREFIX][?PARAMETERS]`."""
        parts = _URL.fullmatch(url.strip())
        if parts is None or ";" in parts["hosts"] + parts["path"]:
            raise ImproperlyConfigured(f"write the URL as tercet://HOST,HOST,HOST/PREFIX; got {masked(url)!r}")
        servers = (parts["hosts"] or "127.0.0.1") + (parts["query"] or "")
        token = (parts["token"] or "").removeprefix(":")
        if parts["scheme"] == "tercets":
            servers = f"tercets://{token}@{servers}" if token else f"tercets://{servers}"
        elif token:
            raise ImproperlyConfigured("a token needs TLS. Start the URL with tercets://")
        prefix = unquote(parts["path"]).strip("/") or _DEFAULT_PREFIX
        return _shared(servers, prefix, options.session_ttl, options.deadline)

    def require_no_eviction(self) -> None:
        """Makes sure that the cache keeps the keys. Only Celery's own namespace is changed, if it has no policy."""
        if self._never_evicts:
            return
        namespace, cache = self.prefix.partition("/")[0], self.link.open().cache
        advice = (
            f"the cache could evict Celery's results and bindings from the namespace {namespace!r}. Forbid that with "
            f"`tercet cache namespace set {namespace} --budget 64MiB --eviction never`"
        )
        never_evicts = run(cache.never_evicts(namespace))
        if never_evicts is None and namespace == _DEFAULT_PREFIX:
            try:
                run(cache.forbid_eviction(namespace))
            except AccessDenied as error:
                raise ImproperlyConfigured(advice) from error
        elif not never_evicts:
            raise ImproperlyConfigured(advice)
        self._never_evicts = True

    def get_many(self, keys: list[str]) -> list[bytes | None]:
        """Raises the error of the first read that failed, because a `BulkError` would hide an outage."""
        try:
            return self.cache.get_many(keys)
        except BulkError as error:
            raise next(it for it in error.results if isinstance(it, TercetError)) from None

    def through_outages(self, attempt: Callable[[], T]) -> T:
        """Repeats `attempt` through an outage. Within a task, it also waits without a limit for room in the store."""
        with calling():
            return self._repeat(attempt)

    def _repeat(self, attempt: Callable[[], T]) -> T:
        until = time.monotonic() + _OUTAGE_WAIT
        while True:
            try:
                return attempt()
            except TercetError as error:
                if is_outage(error) and time.monotonic() <= until:
                    self.link.pause_after(error)
                elif error.code == "state-full" and self.is_patient():
                    self.pause_for_room("a task", error)
                    until = time.monotonic() + _OUTAGE_WAIT
                else:
                    raise

    def pause_for_room(self, waiter: str, refusal: TercetError) -> None:
        self.warn("the store is full, and %s waits for room: %s", waiter, refusal)
        time.sleep(_FULL_PAUSE)

    def warn(self, template: str, *arguments: object) -> None:
        """Logs a warning, unless it has just logged one with this template."""
        if (now := time.monotonic()) >= self._warn_at.get(template, now):
            self._warn_at[template] = now + _WARNING_INTERVAL
            log.warning(template, *arguments)

    @staticmethod
    def is_patient() -> bool:
        return bool(current_task) or hasattr(_thread, "is_patient")

    def call(self, attempt: Callable[[], T]) -> T:
        """Waits through an outage within a task. Other callers, such as web requests, get the error."""
        return self.through_outages(attempt) if self.is_patient() else attempt()


_shared = functools.cache(Cluster)
