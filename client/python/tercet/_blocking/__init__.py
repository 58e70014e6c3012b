"""The blocking API. `client/python/unasync.py` generates all modules but `_runtime` from those in `tercet/asyncio`."""
