"""A kombu message as a Tercet message. Its body is a line of JSON with the metadata, followed by the payload."""

import contextlib
import re
import time
from datetime import UTC, datetime
from typing import Any, NamedTuple

from kombu.utils import json

from .. import _native
from ._cluster import TIME_MAX

ROUTING_HEADER = "routing-key"
PIECES_PROPERTY = "tercet-pieces"
_REFERENCE = re.compile(r"[0-9a-f]{32}/[0-9]{1,3}")
_PRIORITY_MAX = 255
# The largest offset of a time zone from UTC, in seconds.
_OFFSET_MAX = 14 * 3600


def routing_value(routing_key: str) -> bytes:
    """The value of `ROUTING_HEADER`, which is never empty."""
    return f"={routing_key}".encode()


class Envelope(NamedTuple):
    payload: bytes
    content_type: str | None
    content_encoding: str | None
    headers: dict[str, Any]
    properties: dict[str, Any]
    exchange: str = ""
    routing_key: str = ""

    @staticmethod
    def decode(body: bytes) -> "Envelope":
        """Anything that this transport did not send becomes a payload without metadata."""
        line, _, payload = body.partition(b"\n")
        with contextlib.suppress(ValueError, TypeError, RecursionError):
            match json.loads(line):
                case [str() | None, str() | None, dict(), dict(), str(), str()] as metadata:
                    return Envelope(payload, *metadata)
        return Envelope(body, None, None, {}, {})

    def encode(self) -> bytes:
        return b"\n".join([json.dumps(self[1:]).encode(), self.payload])

    def describe(self) -> str:
        return f"the task {self.headers['task']}" if "task" in self.headers else "the message"

    def pieces(self) -> str | None:
        """The reference to the payload, if that is stored in pieces."""
        reference = self.properties.get(PIECES_PROPERTY)
        return reference if isinstance(reference, str) and _REFERENCE.fullmatch(reference) else None

    def with_payload(self, payload: bytes) -> "Envelope":
        """Replaces the reference with the payload."""
        properties = {name: value for name, value in self.properties.items() if name != PIECES_PROPERTY}
        return self._replace(payload=payload, properties=properties)

    def delay(self) -> float:
        """The seconds until a task's ETA. Without a time zone it assumes the earliest, and the worker waits on."""
        if not isinstance(text := self.headers.get("eta"), str):
            return 0
        try:
            eta = datetime.fromisoformat(text)
        except ValueError:
            return 0
        due = eta.timestamp() if eta.tzinfo else eta.replace(tzinfo=UTC).timestamp() - _OFFSET_MAX
        return max(due - time.time(), 0)

    def outgoing(self, body: bytes, is_zero_first: bool, dedup: str, has_routing_header: bool) -> _native.Outgoing:
        priority = min(max(int(self.properties.get("priority") or 0), 0), _PRIORITY_MAX)
        # An expired task is delivered all the same, so that a worker marks it as revoked.
        expiration = None if "task" in self.headers else self.properties.get("expiration")
        ttl = None if expiration is None else max(int(expiration), 1) / 1000
        return _native.Outgoing(
            body,
            priority if is_zero_first else _PRIORITY_MAX - priority,
            min(self.delay(), TIME_MAX),
            ttl,
            "",
            dedup,
            [(ROUTING_HEADER, routing_value(self.routing_key))] if has_routing_header else [],
        )
