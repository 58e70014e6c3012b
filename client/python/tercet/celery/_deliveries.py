"""The messages that a connection holds, and those that it has just finished.

A consumer that was cut off loses its deliveries, and may get the same messages again. It recognises them by their queue
and message id. A task's id would not do, because `retry()` sends a new message with the same one.
"""

import itertools
from dataclasses import dataclass

from .. import _native

# The number of finished messages that are remembered while the cluster has not confirmed their acks.
_FINISHED_MAX = 10_000

Key = tuple[str, str]
"""The name of a queue, and a message's id."""


@dataclass(eq=False)
class Delivery:
    key: Key | None
    """`None` for a message of a temporary subscription, which is not delivered again after its session."""
    native: _native.Message
    pieces: str | None = None
    """The reference to the pieces of a large payload."""


class Ledger:
    def __init__(self) -> None:
        self._held: dict[Key, Delivery] = {}
        self._finished: dict[Key, None] = {}

    def hold(self, delivery: Delivery) -> None:
        if delivery.key is not None:
            self._held[delivery.key] = delivery

    def release(self, delivery: Delivery, is_finished: bool) -> None:
        if delivery.key is None:
            return
        if is_finished:
            self._finished[delivery.key] = None
        self._held.pop(delivery.key, None)

        for oldest in list(itertools.islice(self._finished, max(len(self._finished) - _FINISHED_MAX, 0))):
            self.forget(oldest)

    def forget(self, key: Key) -> None:
        """Forgets a finished message, which cannot be delivered again."""
        self._finished.pop(key, None)

    def adopt(self, delivery: Delivery) -> bool:
        """Lets a new delivery replace the lost one of a message that is held. Returns whether there is one."""
        if delivery.key is None or (held := self._held.get(delivery.key)) is None:
            return False
        held.native = delivery.native
        return True

    def is_finished(self, delivery: Delivery) -> bool:
        return delivery.key in self._finished
