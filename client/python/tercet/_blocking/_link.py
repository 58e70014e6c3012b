# Generated from tercet/asyncio/_link.py by client/python/unasync.py. Edit that file instead.
# ruff: noqa: I001, UP028
# fmt: off
"""A client's connection, which each process opens for itself at its first call."""

import atexit
import logging
import os
import time
import weakref
from collections.abc import Callable
from typing import TypeVar

from .._native import Connection
from ..errors import Closed, ConnectError, DeadlineExceeded, OutcomeUnknown, SessionLost, TercetError
from ._runtime import Mutex, mutex, run, sleep

T = TypeVar("T")

log = logging.getLogger("tercet")
TRANSIENT = DeadlineExceeded, OutcomeUnknown, SessionLost
"""The exceptions that an outage causes once a client has connected."""

# The time in seconds for which an exiting process waits for a session to close.
_EXIT_WAIT = 2
# The pause in seconds before a wait resumes, and the shortest interval between a client's warnings about that.
_RETRY_PAUSE = 0.1
_WARNING_INTERVAL = 30

_links: "weakref.WeakSet[Link]" = weakref.WeakSet()


class Link:
    def __init__(
        self, servers: list[str] | None, name: str, session_ttl: float, deadline: float, outlast_outages: bool = False
    ) -> None:
        self.deadline = deadline
        self._settings = servers, name, session_ttl, deadline, outlast_outages
        self._connection: Connection | None = None
        self._is_closed = False
        # There is one mutex per process, because a child may inherit its parent's in a locked state.
        self._connecting: dict[int, Mutex] = {}
        self._failure: TercetError | None = None
        self._warn_at = 0.0
        _links.add(self)

    def __reduce__(self) -> tuple[object, ...]:
        """A copy has the same settings, and opens its own connection."""
        return Link, self._settings

    def current(self) -> Connection | None:
        connection = self._connection
        return None if connection is None or connection.inherited else connection

    def open(self) -> Connection:
        return self.current() or self._connect()

    def _connect(self) -> Connection:
        earlier = self._failure
        with self._connecting.setdefault(os.getpid(), mutex()):
            # Callers share the failure of the attempt that they waited for, instead of each waiting for a deadline.
            if self._failure is not None and self._failure is not earlier:
                raise self._failure
            if not self._is_closed and self.current() is None:
                try:
                    self._connection = run(Connection.open(*self._settings))
                except TercetError as error:
                    self._failure = error
                    raise
            if self._is_closed or self._connection is None:
                self.close()
                raise Closed("the client is closed. Create a new one")
            return self._connection

    def pause_after(self, error: TercetError) -> None:
        """Logs an outage, and waits briefly before the caller tries again."""
        if self._is_closed:
            raise Closed("the client is closed. Create a new one") from error
        self.report_outage(error)
        sleep(_RETRY_PAUSE)

    def report_outage(self, error: TercetError) -> None:
        if (now := time.monotonic()) >= self._warn_at:
            self._warn_at = now + _WARNING_INTERVAL
            log.warning("the cluster is unavailable, and the client keeps waiting: %s", error)

    def through_outages(self, attempt: Callable[[], T]) -> T:
        while True:
            try:
                return attempt()
            except TRANSIENT as error:
                self.pause_after(error)

    def try_open(self) -> bool:
        """Connects. If the cluster is down, logs that and returns false after a pause."""
        try:
            self.open()
        except (*TRANSIENT, ConnectError) as error:
            self.pause_after(error)
            return False
        return True

    def close(self) -> None:
        self._is_closed = True
        connection, self._connection = self.current(), None
        if connection is not None:
            run(connection.close())


class _CloseAtExit:
    """Releases this process's locks at its exit, instead of at the end of their sessions' TTL.

    Hooks that were registered earlier, such as that of `logging`, run later and may still use a client. `atexit` drops
    its hooks once all of them have run, so the clients are closed then.
    """

    is_exiting = False

    def __call__(self) -> None:
        self.is_exiting = True

    def __del__(self) -> None:
        links = list(_links) if self.is_exiting else []
        for link in links:
            link._is_closed = True
        for call in [connection.close() for link in links if (connection := link.current())]:
            call.wait(_EXIT_WAIT)


atexit.register(_CloseAtExit())
