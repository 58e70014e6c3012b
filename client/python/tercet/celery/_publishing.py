"""Publishes a message once, however often kombu or a task retries that.

An attempt that times out leaves its call open, and the next attempt waits for the same call. The session applies a call
once, so the cluster stores no deduplication id.
"""

import collections
import threading

from .. import _native
from .._blocking._runtime import run
from ..errors import OutcomeUnknown, Refused
from ._envelope import Envelope
from ._reserve import FULL_CODES, Reserve
from ._routing import Router

# kombu passes the same properties to each attempt. Between attempts, this one has the publication.
_PROPERTY = "tercet-publication"
# The time in seconds for which the client retries one send.
_SEND_DEADLINE = 600


class Publication:
    def __init__(self, router: Router, envelope: Envelope) -> None:
        self._router = router
        self._envelope = envelope
        # The queues that still lack their copy, once they are known. `None` stands for the exchange's topic.
        self._targets: collections.deque[str | None] | None = None
        # The first target's copy, and the call that sends it.
        self._copy: Envelope | None = None
        self._call: _native.Call[str] | None = None
        self._giving_up: threading.Timer | None = None

    @staticmethod
    def of(router: Router, envelope: Envelope) -> "Publication":
        """Returns the publication that an earlier attempt began, or a new one."""
        earlier: Publication | None = envelope.properties.pop(_PROPERTY, None)
        return earlier if earlier is not None and earlier._router is router else Publication(router, envelope)

    def attempt(self) -> None:
        if self._giving_up is not None:
            self._giving_up.cancel()
        try:
            self._router.cluster.call(self._send_all)
        except Exception:
            self._await_retry()
            raise

    def _await_retry(self) -> None:
        """Keeps the open call for one deadline. A task whose caller has given up must not be queued much later."""
        self._envelope.properties[_PROPERTY] = self
        if self._call is not None:
            self._giving_up = threading.Timer(self._router.cluster.link.deadline, self._give_up)
            self._giving_up.daemon = True
            self._giving_up.start()

    def _give_up(self) -> None:
        self._call = None

    def _send_all(self) -> None:
        if self._targets is None:
            self._targets = collections.deque(self._router.targets(self._envelope))
        while self._targets:
            self._send(self._targets[0])
            self._targets.popleft()
            self._copy = None

    def _send(self, queue: str | None) -> None:
        if self._copy is None:
            self._copy = self._envelope if queue is None else self._router.fitted(self._envelope)
        try:
            self._wait_for_send(queue, self._copy)
        except Refused as error:
            if queue is not None and error.code in FULL_CODES and self._router.cluster.is_patient():
                return Reserve(self._router).add(queue, self._copy, error)
            if (reference := self._copy.pieces()) is not None:
                self._router.pieces.delete(reference)
            self._copy = None
            raise

    def _wait_for_send(self, queue: str | None, copy: Envelope) -> None:
        call, self._call = self._call, None
        if call is None:
            call = self._router.send(queue, copy, deadline=_SEND_DEADLINE)
            call.keep()

        deadline = self._router.cluster.link.deadline
        if run(call, deadline) is None:
            self._call = call
            del call
            raise OutcomeUnknown(f"the cluster has not confirmed the message within {deadline:g} s")
