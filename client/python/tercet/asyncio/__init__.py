"""The client for asyncio. It has the same API as the blocking client, and the same exceptions and values.

```python
async with tercet.asyncio.Client("127.0.0.1:7400") as client, client.lock("billing/{42}", wait=10) as lock:
    await client.cache.put("invoice/{42}", b"paid", under=lock)
```
"""

from ._batch import Batch
from ._cache import Cache, NearCache, Watch
from ._client import Client
from ._election import Election
from ._locks import Guard, Lock, Transaction
from ._messages import Consumer, Message
from ._queues import Queue, Subscription, Topic
from ._worker import Worker

__all__ = [
    "Batch",
    "Cache",
    "Client",
    "Consumer",
    "Election",
    "Guard",
    "Lock",
    "Message",
    "NearCache",
    "Queue",
    "Subscription",
    "Topic",
    "Transaction",
    "Watch",
    "Worker",
]
