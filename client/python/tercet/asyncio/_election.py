"""Leader election. The leader holds a lock with its address in the note, and writes the key of that name."""

import math
from collections.abc import AsyncGenerator

from .._values import Data, Leader
from ..errors import InvalidArgument
from ._cache import Cache
from ._link import Link
from ._locks import Guard, Lock, Options
from ._runtime import run

# The host name and the process id precede the address in the lock's note, which has 128 bytes.
_ADDRESS_BYTES_MAX = 50
# The interval in seconds at which an observer checks for a vacancy, which changes no key.
_VACANCY_INTERVAL = 1


class Election:
    """An election of one leader among the processes that campaign."""

    def __init__(self, link: Link, name: Data) -> None:
        self.name, self._link = name, link

    def campaign(self, address: str, *, wait: float = math.inf) -> Lock:
        """Returns a request for the leadership. Its guard leads while it is valid, and resigns when it is released.

        Others find the leader at `address`, which has 1 to 50 bytes and no white space.
        """
        if address.split() != [address] or len(address.encode()) > _ADDRESS_BYTES_MAX:
            raise InvalidArgument(f"an address has 1 to {_ADDRESS_BYTES_MAX} bytes and no white space; got {address!r}")
        return _Campaign(self._link, self.name, wait, Options(note=address))

    async def leader(self) -> Leader | None:
        """Returns the current leader, if there is one."""
        holder = await run((await self._link.open()).holder(self.name))
        return None if holder is None else Leader(holder[0].rpartition(" ")[2], holder[1])

    async def observe(self) -> AsyncGenerator[Leader | None, None]:
        """Yields the current leader, then each different one that it finds. A very short term can be missed."""
        watch = await Cache(self._link).watch(self.name)
        known = await self.leader()
        yield known
        while True:
            await watch.next(_VACANCY_INTERVAL)
            if (leader := await self.leader()) != known:
                known = leader
                yield leader


class _Campaign(Lock):
    async def acquire(self) -> Guard:
        guard = await super().acquire()
        try:
            await Cache(self._link).put(self.name, b"", under=guard)
        except BaseException as error:
            await guard.__aexit__(type(error))
            raise
        return guard
