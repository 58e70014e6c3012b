"""Publishes a worker's events and control replies on a thread, so that an outage does not block its event loop."""

import contextlib
import os
import queue
import threading
from collections.abc import Callable

from .._blocking._link import log
from ..errors import Closed
from ._cluster import UNAVAILABLE, Cluster

# The number of messages that may wait. Further ones are dropped.
_WAITING_MAX = 10_000
# The time in seconds for which a closing connection waits for its messages.
_CLOSE_WAIT = 2


class Outbox:
    """The transient messages of the thread that creates it. Each gets one attempt, in order."""

    def __init__(self, cluster: Cluster) -> None:
        self._link = cluster.link
        self._owner = os.getpid(), threading.get_ident()
        self._waiting: queue.Queue[Callable[[], None]] = queue.Queue(_WAITING_MAX)
        threading.Thread(target=self._publish_all, name="tercet-outbox", daemon=True).start()

    def is_for_this_thread(self) -> bool:
        return self._owner == (os.getpid(), threading.get_ident())

    def add(self, publish: Callable[[], None]) -> None:
        with contextlib.suppress(queue.Full):
            self._waiting.put_nowait(publish)

    def flush(self) -> None:
        """Waits briefly until the messages so far are published."""
        published = threading.Event()
        self.add(published.set)
        published.wait(_CLOSE_WAIT)

    def _publish_all(self) -> None:
        with contextlib.suppress(Closed):
            while True:
                self._publish(self._waiting.get())

    def _publish(self, publish: Callable[[], None]) -> None:
        try:
            publish()
        except Closed:
            raise
        except UNAVAILABLE as error:
            self._link.pause_after(error)
        except Exception as error:
            log.warning("an event or a control reply is dropped: %s", error)
