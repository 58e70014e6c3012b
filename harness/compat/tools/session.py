"""A session on the wire, for state that the tool cannot make or inspect. It is built on the documented raw client."""

import importlib.util
import socket
from typing import Any

from harness.compat.tools.nodes import ROOT, TIMEOUT, Build, wait_for

_spec = importlib.util.spec_from_file_location("raw_client", ROOT / "docs/examples/raw_client.py")
assert _spec and _spec.loader
raw: Any = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(raw)

LONGEST_MS = 600_000
"""The longest life of a silent session, and the longest wait."""
SHARED, EXCLUSIVE, COUNTED = 1, 2, 3
LEVEL_TOO_LOW = 16


class Session:
    """The session named `label`, on a cluster of one node."""

    def __init__(self, build: Build, label: str, sequence: int = 1, version: int = 2, token: str = "") -> None:
        """Its calls are numbered from `sequence` on. It speaks `version` of the protocol, and presents `token`."""
        self.id = label.encode().ljust(16, b".")
        self.sequence = sequence
        self.client = raw.Client(build.servers[0])
        self.connection = self.client.connect(build.servers[0], 0)
        # The raw client has greeted with its own version, so the connection is made again.
        peer = self.connection.socket.getpeername()
        self.connection.socket.close()
        self.connection.socket = build.cleanup.enter_context(socket.create_connection(peer, TIMEOUT))
        hello = {"version_min": 1, "version_max": version, "credentials": token.encode()}
        self.connection.ask("Hello", **self.numbered("Hello", "compat", hello))

    def shard(self, name: bytes) -> int:
        return int(raw.shard_of(name, self.client.shards))

    def everywhere(self, message: str, **fields: object) -> "Session":
        for shard in range(self.client.shards):
            self.client.ask(message, shard, session=self.id, **fields)
        return self

    def open(self) -> "Session":
        return self.everywhere("SessionOpen", ttl_ms=LONGEST_MS)

    def numbered(self, message: str, name: str, fields: dict[str, Any]) -> dict[str, Any]:
        names = dict(raw.fields_of(message))
        fields = {"name" if "name" in names else "key": name.encode()} | fields
        if "sequence" in names:
            fields |= {"session": self.id, "sequence": self.sequence, "answered_below": self.sequence}
            self.sequence += 1
        zero = {"bytes": b"", "id": bytes(16)}
        return {field: fields.get(field, zero.get(kind, 0)) for field, kind in names.items()}

    def ask(self, message: str, name: str, **fields: Any) -> Any:
        """Sends a request about a lock, queue or key, and returns the answer. Fields that are not given are zero."""
        numbered = self.numbered(message, name, fields)

        def answer() -> Any:
            try:
                return self.client.ask(message, self.shard(name.encode()), **numbered)
            except raw.Refused as refused:
                # A shard reaches a level a moment after its node has reported it.
                if refused.error["code"] != LEVEL_TOO_LOW:
                    raise
            return None

        return wait_for(f"the level of {message}", answer)

    def enclosed(self, message: str, name: str, **fields: Any) -> bytes:
        """The body of a request that another request encloses."""
        return bytes(raw.encode(message, **self.numbered(message, name, fields)))

    def token(self, message: str, name: str, **fields: Any) -> int:
        return int(self.ask(message, name, **fields)["token"])

    def refusal(self, message: str, name: str, **fields: Any) -> int | None:
        """The error code that a request is refused with."""
        try:
            self.ask(message, name, **fields)
        except raw.Refused as refused:
            return int(refused.error["code"])
        return None

    def leave_waiting(self, message: str, name: str, **fields: Any) -> None:
        """Sends a call that waits, and does not read its answer. A later call of this session would cancel it."""
        body = raw.encode(message, **self.numbered(message, name, fields | {"wait_ms": LONGEST_MS}))
        shard = self.shard(name.encode())
        self.connection.socket.sendall(raw.frame(raw.MESSAGES[message][0], 1 << 40, body, shard, 60_000))
        # Requests of one connection are applied in order, and opening a session again is harmless.
        self.open()
