"""Requests to Tercet through a load balancer, retried until a node gives a definite answer.

api = Api("127.0.0.1:8480")
visits = api.write("POST", f"/v1/cache/{escape('visits')}/increment").json()["value"]
"""

import json
import random
import time
import uuid
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from typing import Any
from urllib.parse import quote, urlencode

# After 429 nothing was applied. After the others, and after a broken connection, assume that the outcome is unknown.
RETRIED = {429, 502, 503, 504}


def escape(name: str) -> str:
    """Encodes the name of a lock, queue or key as one path segment."""
    return quote(name, safe="")


def duration(seconds: float) -> str:
    return f"{round(seconds * 1000)}ms"


class Refused(Exception):
    """A definite refusal. `title` is the error code's name, such as "lock-timeout"."""

    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(f"{status} {body.decode(errors='replace')}")
        self.status = status
        # A proxy's own error page is not a problem document.
        self.title: str = json.loads(body)["title"] if body.startswith(b"{") else ""


@dataclass(frozen=True)
class Reply:
    body: bytes
    sent: float
    """The `time.monotonic()` just before the answered attempt was sent."""

    def json(self) -> Any:
        return json.loads(self.body)


@dataclass(frozen=True)
class Api:
    """The load balancer's `host:port`. Each request has its own connection, so threads can share an `Api`."""

    address: str

    def write(self, method: str, path: str, body: bytes = b"", **query: str) -> Reply:
        """Applies a push, or a write to one cache key, exactly once: all attempts have the same idempotency key."""
        return self.call(method, path, query, body, key=str(uuid.uuid4()))

    def call(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None = None,
        body: bytes = b"",
        *,
        key: str | None = None,
        timeout: float = 10,
        retry_for: float = 60,
    ) -> Reply:
        """Sends a request that is safe to repeat. Raises `Refused`, or `TimeoutError` if the outcome is unknown.

        `timeout` limits one attempt. Keep `retry_for` below the 2 minutes for which a write's key is remembered.
        """
        target = f"{path}?{urlencode(query, quote_via=quote)}" if query else path
        headers = {"Idempotency-Key": key} if key else {}
        deadline, backoff = time.monotonic() + retry_for, 0.05
        while True:
            sent = time.monotonic()
            try:
                with closing(HTTPConnection(self.address, timeout=timeout)) as connection:
                    connection.request(method, target, body, headers)
                    response = connection.getresponse()
                    status, answer = response.status, response.read()
                if status < 300:
                    return Reply(answer, sent)
                if status not in RETRIED:
                    raise Refused(status, answer)
                failure = f"{status} {answer.decode(errors='replace')}"
            except (OSError, HTTPException) as error:
                failure = repr(error)
            if time.monotonic() + backoff > deadline:
                raise TimeoutError(f"{method} {path}: the outcome is unknown. The last failure: {failure}")
            time.sleep(random.uniform(backoff / 2, backoff))
            backoff = min(2 * backoff, 1)
