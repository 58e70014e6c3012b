"""Leader election: the leader holds a lock, and observers follow that lock's holder.

with campaign(api, "scheduler", "host-a:9000") as term:    # on each candidate
    while not term.lease.wait_lost(1):
        schedule(fence=term.fence)

for leader in observe(api, "scheduler"):                   # anywhere
    print(leader)
"""

import json
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException

from lock import Lock, hold
from retry import RETRIED, Api, Refused, escape

# A node writes to an idle stream every 15 s, so a longer silence means that the connection is dead.
SILENCE = 20


@dataclass(frozen=True)
class Leader:
    identity: str
    fence: int


def campaign(api: Api, name: str, identity: str, ttl: float = 10) -> AbstractContextManager[Lock]:
    """Waits to be elected, and resigns after the block. `identity` is up to 45 bytes without spaces or `%`."""
    return hold(api, name, ttl, note=identity)


def observe(api: Api, name: str) -> Iterator[Leader | None]:
    """Yields the current leader and then each change, or None while there is no leader. A short term may be missed."""
    last: Leader | None = Leader("", 0)
    while True:
        with suppress(OSError, HTTPException):
            for leader in _watch(api, name):
                if leader != last:
                    last = leader
                    yield leader
        time.sleep(0.5)


def _watch(api: Api, name: str) -> Iterator[Leader | None]:
    """Reads one event stream until it ends. Each event has the lock's whole state, so a new stream needs no cursor."""
    with closing(HTTPConnection(api.address, timeout=SILENCE)) as connection:
        connection.request("GET", f"/v1/locks/{escape(name)}/watch")
        response = connection.getresponse()
        if response.status in RETRIED:
            return
        if response.status != 200:
            raise Refused(response.status, response.read())
        event = b""
        for line in response:
            if line.startswith(b"event:"):
                event = line[6:].strip()
            elif line.startswith(b"data:") and line.endswith(b"\n") and event == b"lock":
                held = json.loads(line[5:])["held"]
                # A node puts its own words before the caller's note.
                yield Leader(held[0]["note"].split()[-1], int(held[0]["fence"])) if held else None
