"""Runs the writes of a worker's event loop on threads, so that an outage or a full store does not block the loop."""

import contextlib
import queue
import threading
import time
from collections.abc import Callable
from typing import ClassVar

from .._blocking._link import log
from ..errors import Closed, TercetError
from ._cluster import Cluster, be_patient, is_outage

# The number of events and control replies that may wait. Further ones are dropped.
_TRANSIENT_MAX = 10_000
# The time in seconds for which a closing connection waits for its writes.
_CLOSE_WAIT = 2

Write = Callable[[], object]


class Outbox:
    """The writes of the thread that creates it, with all its greenlets. Those of each kind are made in order."""

    _of_loop: ClassVar["Outbox | None"] = None

    def __init__(self, cluster: Cluster) -> None:
        self._link = cluster.link
        self._owner = threading.get_native_id()
        self._transient: queue.Queue[Write] = queue.Queue(_TRANSIENT_MAX)
        self._lasting: queue.Queue[Write] = queue.Queue()
        for waiting in self._transient, self._lasting:
            threading.Thread(target=self._write_all, args=[waiting], name="tercet-outbox", daemon=True).start()

    @classmethod
    def open(cls, cluster: Cluster) -> None:
        """Gives the calling thread, which runs a worker's event loop, its outbox."""
        cls._of_loop = Outbox(cluster)

    @classmethod
    def current(cls) -> "Outbox | None":
        """The outbox, if a worker's event loop is the caller. Tasks of the solo and gevent pools share its thread."""
        outbox = cls._of_loop
        if outbox is None or outbox._owner != threading.get_native_id() or Cluster.is_patient():
            return None
        return outbox

    def add_transient(self, write: Write) -> None:
        """Adds an event or a control reply, which gets one attempt."""
        with contextlib.suppress(queue.Full):
            self._transient.put_nowait(write)

    def add_lasting(self, write: Write) -> None:
        """Adds a write that waits through an outage, and for room, like that of a task."""
        self._lasting.put_nowait(write)

    def flush(self) -> None:
        """Waits briefly until the writes so far are made."""
        until = time.monotonic() + _CLOSE_WAIT
        for add in self.add_lasting, self.add_transient:
            written = threading.Event()
            add(written.set)
            written.wait(max(until - time.monotonic(), 0))

    def _write_all(self, waiting: queue.Queue[Write]) -> None:
        if waiting is self._lasting:
            be_patient()
        with contextlib.suppress(Closed):
            while True:
                self._write(waiting.get())

    def _write(self, write: Write) -> None:
        try:
            write()
        except Closed:
            raise
        except Exception as error:
            if isinstance(error, TercetError) and is_outage(error):
                self._link.pause_after(error)
            else:
                log.warning("an event, a control reply or a task's state is dropped: %s", error)
