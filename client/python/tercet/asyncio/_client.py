"""The entry point."""

from collections.abc import Iterable
from typing import Self

from .._values import Data, Duration, seconds
from ._batch import Batch
from ._cache import Cache, NearCache
from ._election import Election
from ._link import Link
from ._locks import Lock, Options, Transaction
from ._queues import Queue, Topic


class Client:
    """A client of a cluster. Create one per process, and share it among threads and tasks.

    It connects at its first call, and again in each forked child, which has a session of its own. A duration is a
    number of seconds or a `timedelta`.

    `servers` is a list of `host:port`, a connection string such as `tercets://TOKEN@host:7400?ca=FINGERPRINT`, or
    `@FILE`. The default is the environment variable `TERCET_SERVERS`. `name` appears in the nodes' lists of
    connections. If the process crashes, its locks are released after `session_ttl`. A call is retried until its
    `deadline`, to which the time spent waiting for a lock or a message is added.

    With `outlast_outages`, the client keeps its session and its messages through a pause or an outage of the cluster
    that is longer than `session_ttl`, for up to 10 minutes. That ends with its first request for a lock.
    """

    def __init__(
        self,
        servers: str | Iterable[str] | None = None,
        *,
        name: str = "python",
        session_ttl: Duration = 10,
        deadline: Duration = 5,
        outlast_outages: bool = False,
    ) -> None:
        if servers is not None:
            servers = [servers] if isinstance(servers, str) else list(servers)
        self._link = Link(servers, name, seconds(session_ttl), seconds(deadline), outlast_outages)
        self.cache = Cache(self._link)

    async def connect(self) -> Self:
        """Connects now, instead of at the first call. Raises `ConnectError` if no node answers within the deadline."""
        await self._link.open()
        return self

    async def close(self) -> None:
        """Closes this process's session, which releases its locks and messages. Open and later calls fail."""
        await self._link.close()

    async def __aenter__(self) -> Self:
        return await self.connect()

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def lock(
        self,
        name: Data,
        *,
        wait: Duration | None = None,
        shared: bool = False,
        lease: Duration | None = None,
        hold_at_least: Duration = 0,
        note: str = "",
    ) -> Lock:
        """Returns a request for a lock. Use it in a `with` statement, or call `acquire`. It is not reentrant.

        `wait` is the client's deadline by default; 0 tries once, and `math.inf` waits forever. A grant with a `lease`
        ends after that time. `hold_at_least` keeps the lock closed for that long, even if it is released earlier.
        `note` is shown to anyone who inspects the lock.
        """
        return Lock(self._link, name, wait, Options(shared, lease, hold_at_least, note))

    def semaphore(
        self,
        name: Data,
        permits: int,
        *,
        weight: int = 1,
        wait: Duration | None = None,
        lease: Duration | None = None,
        note: str = "",
    ) -> Lock:
        """Returns a request for `weight` of a semaphore's `permits`. The other arguments are those of `lock`."""
        return Lock(self._link, name, wait, Options(lease=lease, note=note, permits=(weight, permits)))

    def transaction(self) -> Transaction:
        """Returns an owner of several locks, for use in a `with` statement."""
        return Transaction(self._link)

    def election(self, name: Data) -> Election:
        """Returns the election that uses the lock and the cache key with this name."""
        return Election(self._link, name)

    def queue(self, name: Data) -> Queue:
        """Returns the plain queue with this name."""
        return Queue(self._link, name)

    def topic(self, name: Data) -> Topic:
        """Returns the topic with this name."""
        return Topic(self._link, name)

    def near_cache(self, bytes_max: int = 64 << 20) -> NearCache:
        """Creates a near cache that keeps up to `bytes_max` bytes of entries in this process."""
        return NearCache(self._link, bytes_max)

    def batch(self) -> Batch:
        """Begins a batch of writes that are applied atomically."""
        return Batch(self._link)
