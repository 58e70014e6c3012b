"""Publishes a message once, however often kombu or a task retries that.

An attempt that times out leaves its call open, and the next attempt waits for the same call. The session applies a call
once, so the cluster stores no deduplication id. Between attempts only kombu's arguments refer to the call, so it ends
when the caller gives up.
"""

import collections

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

    @staticmethod
    def attempt(router: Router, envelope: Envelope) -> None:
        """Continues the publication that an earlier attempt began, or begins one."""
        publication: Publication | None = envelope.properties.pop(_PROPERTY, None)
        if publication is None or publication._router is not router:
            # With kombu's own properties it would be part of a reference cycle.
            publication = Publication(router, envelope._replace(properties=envelope.properties.copy()))

        try:
            router.cluster.call(publication._send_all)
        except Exception:
            envelope.properties[_PROPERTY] = publication
            raise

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
            raise OutcomeUnknown(f"the cluster has not confirmed the message within {deadline:g} s")
