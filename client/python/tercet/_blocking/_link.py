# Generated from tercet/asyncio/_link.py by client/python/unasync.py. Edit that file instead.
# ruff: noqa: I001, UP028
# fmt: off
"""A client's connection, which each process opens for itself at its first call."""

import atexit
import os
import weakref

from .._native import Connection
from ..errors import Closed, TercetError
from ._runtime import Mutex, run

# The time in seconds for which an exiting process waits for a session to close.
_EXIT_WAIT = 2

_links: "weakref.WeakSet[Link]" = weakref.WeakSet()


class Link:
    def __init__(self, servers: list[str] | None, name: str, session_ttl: float, deadline: float) -> None:
        self.deadline = deadline
        self._settings = servers, name, session_ttl, deadline
        self._connection: Connection | None = None
        self._is_closed = False
        # There is one mutex per process, because a child may inherit its parent's in a locked state.
        self._connecting: dict[int, Mutex] = {}
        self._failure: TercetError | None = None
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
        with self._connecting.setdefault(os.getpid(), Mutex()):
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

    def close(self) -> None:
        self._is_closed = True
        connection, self._connection = self.current(), None
        if connection is not None:
            run(connection.close())


@atexit.register
def _close_all() -> None:
    """Releases this process's locks now, instead of at the end of their sessions' TTL."""
    for call in [connection.close() for link in list(_links) if (connection := link.current())]:
        call.wait(_EXIT_WAIT)
