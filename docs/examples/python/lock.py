"""A lock that is renewed in the background, and signals when it is lost.

with hold(api, "nightly") as lock:
    for row in rows:
        if not lock.lease.held():
            break
        store.write(row, fence=lock.fence)
"""

import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from lease import Lease
from retry import Api, Refused, Reply, duration, escape

# The length of one long poll in seconds. Nodes allow at most 55.
POLL = 20


@dataclass(frozen=True)
class Lock:
    fence: int
    """Pass it to the protected resource: a process can pause between checking the lease and writing."""
    lease: Lease


@contextmanager
def hold(api: Api, name: str, ttl: float = 10, note: str = "") -> Iterator[Lock]:
    """Waits for the lock, and releases it after the block. Raises `TimeoutError` if the cluster stays unreachable."""
    path = f"/v1/locks/{escape(name)}"
    reply = _acquire(api, path, ttl, note)
    grant = reply.json()
    token = {"token": grant["token"]}
    lease = Lease(api, f"{path}/renew", token, ttl, until=reply.sent + grant["held_for_ms"] / 1000)
    try:
        yield Lock(int(grant["fence"]), lease)
    finally:
        lease.end()
        # A refusal means that the lock is already released or lost. If no node answers, it expires.
        with suppress(Refused, TimeoutError):
            api.call("POST", f"{path}/release", token, retry_for=ttl)


def _acquire(api: Api, path: str, ttl: float, note: str) -> Reply:
    query = {"ttl": duration(ttl), "note": note, "wait": duration(POLL), "keep_place": "10s"}
    # With one key, each poll takes over the place in the wait queue, or a grant whose response was lost.
    key = str(uuid.uuid4())
    while True:
        try:
            return api.call("POST", path, query, key=key, timeout=POLL + 10)
        except Refused as refusal:
            if refusal.title in ("sequence-stale", "session-unknown"):
                # The key's wait or grant expired while no node was reachable.
                key = str(uuid.uuid4())
            elif refusal.title != "lock-timeout":
                raise
