"""Keeps what a task sends to a full queue, so that the task can finish and its worker can drain the queue.

Each message is the cache key `PREFIX/reserve/{tasks}/QUEUE/TOKEN`, until a worker has moved it to its queue.
"""

import secrets
from urllib.parse import quote, unquote

from .._blocking._runtime import run
from ..errors import Refused
from ._envelope import Envelope
from ._routing import Router

FULL_CODES = frozenset(["namespace-full", "queue-disk", "queue-full", "queue-memory", "state-full"])


class Reserve:
    def __init__(self, router: Router) -> None:
        self._router = router
        self._cluster = router.cluster
        self._prefix = f"{router.cluster.prefix}reserve/{{tasks}}/"

    def _prefix_of(self, queue: str) -> str:
        return f"{self._prefix}{quote(queue, safe='')}/"

    def add(self, queue: str, envelope: Envelope, refusal: Refused) -> None:
        self._cluster.warn("the queue %s is full, and what tasks send to it waits in the reserve: %s", queue, refusal)
        key = self._prefix_of(queue) + secrets.token_hex(16)
        self._cluster.call(self._cluster.require_no_eviction)
        self._cluster.call(lambda: self._cluster.cache.put(key, envelope.encode()))

    def forward(self) -> None:
        """Moves the messages to their queues, as far as those have room."""
        full: set[str] = set()
        for key in self._cluster.cache.keys(self._prefix):
            name, _, token = key.removeprefix(self._prefix).partition("/")
            if name in full or (body := self._cluster.cache.get(key)) is None:
                continue
            try:
                # Other processes forward the same message.
                run(self._router.send(unquote(name), Envelope.decode(body), dedup=token))
            except Refused as error:
                if error.code not in FULL_CODES:
                    raise
                full.add(name)
            else:
                self._cluster.cache.delete(key)

    def purge(self, queue: str) -> int:
        count = 0
        for key in self._cluster.cache.keys(self._prefix_of(queue)):
            reference = Envelope.decode(self._cluster.cache.get(key) or b"").pieces()
            count += self._cluster.cache.delete(key)
            if reference is not None:
                self._router.pieces.delete(reference)
        return count
