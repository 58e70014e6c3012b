"""Stores a payload of more than 1 MiB in the cache keys `PREFIX/piece/TOKEN/N`. Its *reference* is `TOKEN/COUNT`."""

import contextlib
import secrets

from ..errors import TercetError
from ._cluster import BYTES_MAX, Cluster, TooLarge

_PIECE_BYTES = 512 << 10
_PAYLOAD_BYTES_MAX = 64 << 20


def needs_pieces(what: str, size: int, is_allowed: bool) -> bool:
    """Returns whether `size` bytes exceed one message or value. Raises `TooLarge` if they cannot be stored."""
    if size <= BYTES_MAX:
        return False
    found = f"{what} has {size:,} bytes with its metadata"
    if not is_allowed:
        raise TooLarge(
            f"{found}, and Tercet takes up to 1 MiB ({BYTES_MAX:,} bytes). For up to 64 MiB, set large_payloads in "
            "broker_transport_options and result_backend_transport_options"
        )
    if size > _PAYLOAD_BYTES_MAX:
        raise TooLarge(f"{found}, and Tercet takes up to 64 MiB. Store the data elsewhere, and pass a reference to it")
    return True


class Pieces:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def keys(self, reference: str) -> list[str]:
        token, _, count = reference.partition("/")
        return [f"{self._cluster.prefix}piece/{token}/{number}" for number in range(int(count))]

    def store(self, data: bytes, ttl: float | None) -> str:
        """Returns the reference. After a failure it leaves no pieces, which would take the room that it waits for."""
        self._cluster.require_no_eviction()
        starts = range(0, len(data), _PIECE_BYTES)
        reference = f"{secrets.token_hex(16)}/{len(starts)}"
        try:
            for key, start in zip(self.keys(reference), starts, strict=True):
                self._cluster.cache.put(key, data[start : start + _PIECE_BYTES], ttl=ttl)
        except TercetError:
            self.delete(reference)
            raise
        return reference

    def load(self, reference: str) -> bytes | None:
        return joined(self._cluster.get_many(self.keys(reference)))

    def delete(self, reference: str) -> None:
        """What cannot be deleted now is left to expire."""
        with contextlib.suppress(TercetError):
            for key in self.keys(reference):
                self._cluster.cache.delete(key)


def joined(pieces: list[bytes | None]) -> bytes | None:
    """Returns the payload, or `None` if a piece is gone."""
    found = [it for it in pieces if it is not None]
    return b"".join(found) if len(found) == len(pieces) else None
