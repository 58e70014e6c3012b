"""Leader election. The leader holds a lock with its address in the note, and appends nothing to the key of that name.

A longer address is divided among the notes of further locks, `NAME/address/FENCE/N`, which the leader also holds.
Unlike a key, they cannot be evicted. The main note then ends with `COUNT long-address`.
"""

import contextlib
import math
from collections.abc import AsyncGenerator

from .._values import Data, Duration, Leader
from ..errors import ChangesForgotten, InvalidArgument
from ._cache import Cache, _as_bytes
from ._link import TRANSIENT, Link
from ._locks import Guard, Lock, Options
from ._runtime import run

# The host name and the process id precede the address in a lock's note, which has 128 bytes.
_PART_BYTES = 50
# A DNS name has up to 253 characters. The rest is for a scheme and a port.
_ADDRESS_MAX = 300
_LONG = "long-address"
# The interval in seconds at which an observer checks for a vacancy, which changes no key.
_VACANCY_INTERVAL = 1


class Election:
    """An election of one leader among the processes that campaign."""

    def __init__(self, link: Link, name: Data) -> None:
        self.name, self._link = name, link

    def campaign(self, address: str, *, wait: Duration = math.inf) -> Lock:
        """Returns a request for the leadership. Its guard leads while it is valid, and resigns when it is released.

        Others find the leader at `address`, which has no white space, and up to 300 ASCII characters or 50 other bytes.
        """
        limit = _ADDRESS_MAX if address.isascii() else _PART_BYTES
        if address.split() != [address] or len(address.encode()) > limit:
            raise InvalidArgument(f"an address has 1 to {limit} bytes and no white space; got {address!r}")
        return _Campaign(self._link, self.name, wait, address)

    async def leader(self) -> Leader | None:
        """Returns the current leader, if there is one."""
        connection = await self._link.open()
        if (holder := await run(connection.holder(self.name))) is None:
            return None
        words, fence = holder[0].split(" "), holder[1]
        if words[3:] != [_LONG]:
            return Leader(words[-1], fence)
        address = ""
        for number in range(int(words[2])):
            # A part is missing before `campaign` returns, and after the term.
            if (part := await run(connection.holder(_part_name(self.name, fence, number)))) is None:
                return None
            address += part[0].rpartition(" ")[2]
        return Leader(address, fence)

    async def observe(self) -> AsyncGenerator[Leader | None, None]:
        """Yields the current leader, then each different one that it finds. A very short term can be missed.

        It waits through outages.
        """
        link, known = self._link, list[Leader | None]()
        while True:
            watch = await link.through_outages(lambda: Cache(link).watch(self.name))
            with contextlib.suppress(ChangesForgotten):
                while True:
                    if (leader := await link.through_outages(self.leader)) not in known:
                        known = [leader]
                        yield leader
                    with contextlib.suppress(*TRANSIENT):
                        # `Watch.next` would delay the check while an unrelated shard is down.
                        await run(watch._native.next(), _VACANCY_INTERVAL)


def _part_name(name: Data, fence: int, number: int) -> bytes:
    return b"%b/address/%d/%d" % (_as_bytes(name), fence, number)


class _Campaign(Lock):
    _parts: tuple[str, ...] = ()

    def __init__(self, link: Link, name: Data, wait: Duration, address: str) -> None:
        if len(address) > _PART_BYTES:
            self._parts = tuple(address[at : at + _PART_BYTES] for at in range(0, len(address), _PART_BYTES))
        super().__init__(link, name, wait, Options(note=f"{len(self._parts)} {_LONG}" if self._parts else address))

    async def _attempt(self, wait: float) -> Guard:
        guard = await super()._attempt(wait)
        try:
            connection = await self._link.open()
            for number, part in enumerate(self._parts):
                name = _part_name(self.name, guard.fence, number)
                guard._companions += (await run(connection.acquire(name, 0, Options(note=part))),)
            # This wakes the observers, and leaves an existing value as it is.
            await Cache(self._link).append(self.name, b"")
        except BaseException as error:
            await guard.__aexit__(type(error))
            raise
        return guard
