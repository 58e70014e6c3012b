"""A time-limited claim, such as a lock or a delivery, that a background thread renews."""

import math
import threading
import time
from collections.abc import Mapping

from retry import Api, Refused

# The share of a TTL that is not relied on, because this clock may run slower than the cluster's.
DRIFT = 0.05


class Lease:
    """Posts to `path` after each third of `ttl`. Without a renewal, it ends at the `time.monotonic()` value `until`."""

    def __init__(self, api: Api, path: str, query: Mapping[str, str], ttl: float, until: float) -> None:
        self._ttl = ttl
        self._until = until - DRIFT * ttl
        self._ended = threading.Event()
        threading.Thread(target=self._renew, args=(api, path, query), daemon=True).start()

    def held(self) -> bool:
        """Reads the clock itself, so the answer is right even if the renewing thread is stuck. A loss is final."""
        if self._left() <= 0:
            self.end()
        return not self._ended.is_set()

    def wait_lost(self, timeout: float = math.inf) -> bool:
        """Returns True as soon as the lease is lost, or False after `timeout` seconds."""
        deadline = time.monotonic() + timeout
        while self.held() and time.monotonic() < deadline:
            self._ended.wait(min(self._until, deadline) - time.monotonic())
        return not self.held()

    def end(self) -> None:
        self._ended.set()

    def _left(self) -> float:
        return self._until - time.monotonic()

    def _renew(self, api: Api, path: str, query: Mapping[str, str]) -> None:
        try:
            while not self.wait_lost(self._left() - self._ttl * 2 / 3):
                # A short timeout leaves time to try another node.
                reply = api.call("POST", path, query, timeout=self._ttl / 4, retry_for=self._left())
                # The new TTL began at some time after the send, however late the reply came.
                self._until = reply.sent + (1 - DRIFT) * self._ttl
        except (Refused, TimeoutError):
            self.end()
