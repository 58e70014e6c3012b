"""The blocking API. `client/python/unasync.py` generates all but `_runtime` and `_worker` from `tercet/asyncio`."""
