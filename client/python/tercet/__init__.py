"""The client for Tercet's distributed locks, durable queues and cache. `tercet.asyncio` has the same API for asyncio.

```python
with tercet.Client("127.0.0.1:7400") as client, client.lock("billing/{42}", wait=10) as lock:
    client.cache.put("invoice/{42}", b"paid", under=lock)
```
"""

from ._blocking._batch import Batch
from ._blocking._cache import Cache, NearCache, Watch
from ._blocking._client import Client
from ._blocking._election import Election
from ._blocking._locks import Guard, Lock, Transaction
from ._blocking._messages import Consumer, Message
from ._blocking._queues import Queue, Subscription, Topic
from ._blocking._worker import Worker
from ._native import VERSION as __version__
from ._values import (
    Change,
    Codec,
    Data,
    DeadLetter,
    Duration,
    Entry,
    Leader,
    NearStats,
    Outgoing,
    Prefix,
    QueueStats,
    Schedule,
    Settings,
)
from .errors import (
    AccessDenied,
    BulkError,
    ChangesForgotten,
    Closed,
    ConnectError,
    DeadlineExceeded,
    Deadlock,
    DeliveryLost,
    Forked,
    InvalidArgument,
    LockLost,
    LockUnavailable,
    OutcomeUnknown,
    Refused,
    SessionLost,
    TercetError,
    TooManyCalls,
    VersionMismatch,
    WritesLost,
)

__all__ = [
    "AccessDenied",
    "Batch",
    "BulkError",
    "Cache",
    "Change",
    "ChangesForgotten",
    "Client",
    "Closed",
    "Codec",
    "ConnectError",
    "Consumer",
    "Data",
    "DeadLetter",
    "DeadlineExceeded",
    "Deadlock",
    "DeliveryLost",
    "Duration",
    "Election",
    "Entry",
    "Forked",
    "Guard",
    "InvalidArgument",
    "Leader",
    "Lock",
    "LockLost",
    "LockUnavailable",
    "Message",
    "NearCache",
    "NearStats",
    "OutcomeUnknown",
    "Outgoing",
    "Prefix",
    "Queue",
    "QueueStats",
    "Refused",
    "Schedule",
    "SessionLost",
    "Settings",
    "Subscription",
    "TercetError",
    "TooManyCalls",
    "Topic",
    "Transaction",
    "VersionMismatch",
    "Watch",
    "Worker",
    "WritesLost",
    "__version__",
]
