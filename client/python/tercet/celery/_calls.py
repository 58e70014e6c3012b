"""Waits for several native calls on one file descriptor, which an event loop can watch."""

import itertools
import select
from collections.abc import Hashable
from typing import Any, Generic, TypeVar

from .._native import Call, Wakeups
from ..errors import TercetError

K = TypeVar("K", bound=Hashable)

_NO_CALL = 0


class Calls(Generic[K]):
    """Calls in progress, at most one per key. Only `wake` is for other threads."""

    def __init__(self) -> None:
        self._wakeups, self._counter = Wakeups(), itertools.count(_NO_CALL + 1)
        self._tokens: dict[K, int] = {}
        self._calls: dict[int, tuple[K, Call[Any]]] = {}
        self._results: dict[K, Any] = {}

    def __contains__(self, key: K) -> bool:
        return key in self._tokens or key in self._results

    def fileno(self) -> int:
        return self._wakeups.fileno()

    def wake(self) -> None:
        self._wakeups.wake(_NO_CALL)

    def wait(self, timeout: float | None) -> None:
        """Returns once a call may have finished, after `wake`, or after the timeout."""
        poll = select.poll()
        poll.register(self.fileno(), select.POLLIN)
        poll.poll(None if timeout is None else min(timeout, 3600) * 1000)

    def add(self, key: K, call: Call[Any]) -> None:
        token = self._tokens[key] = next(self._counter)
        self._calls[token] = key, call
        if self._poll(token):
            self.wake()

    def discard(self, key: K) -> None:
        self._results.pop(key, None)
        if (token := self._tokens.pop(key, None)) is not None:
            self._calls.pop(token)[1].abandon()

    def finished(self) -> dict[K, Any]:
        """Removes the calls that have finished, and returns the result or the `TercetError` of each."""
        for token in self._wakeups.take():
            if token in self._calls:
                self._poll(token)
        results, self._results = self._results, {}
        return results

    def outcome(self, call: Call[Any]) -> tuple[Any] | None:
        """Polls a call once. If that returns `None`, the descriptor becomes readable when it should be polled again."""
        return self._outcome(call, _NO_CALL)

    def _outcome(self, call: Call[Any], token: int) -> tuple[Any] | None:
        try:
            return call.poll(self._wakeups, token)
        except TercetError as error:
            return (error,)

    def _poll(self, token: int) -> bool:
        key, call = self._calls[token]
        if (outcome := self._outcome(call, token)) is not None:
            del self._calls[token], self._tokens[key]
            self._results[key] = outcome[0]
        return outcome is not None
