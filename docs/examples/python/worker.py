"""A queue worker that extends a message's visibility timeout while it works.

api.write("POST", "/v1/queues/mail/push", b"welcome")

while True:
    work_once(api, "mail", lambda payload, lease: send_mail(payload))

Delivery is at least once, so the handler must be idempotent.
"""

import base64
import logging
import time
from collections.abc import Callable
from contextlib import suppress

from lease import Lease
from retry import Api, Refused, duration, escape


def work_once(
    api: Api, queue: str, handle: Callable[[bytes, Lease], None], visibility: float = 30, wait: float = 20
) -> bool:
    """Handles one message, or returns False if none arrives within `wait` seconds.

    The message is redelivered if `handle` raises or the lease is lost. A long handler should stop when its
    lease is lost, because another worker may then have the message.
    """
    path, timeout = f"/v1/queues/{escape(queue)}", {"visibility": duration(visibility)}
    # A pop takes no idempotency key. If its response is lost, the message returns after the visibility timeout.
    reply = api.call("POST", f"{path}/pop", {"wait": duration(wait), **timeout}, timeout=wait + 10)
    if not reply.body:
        return False
    message = reply.json()["messages"][0]
    payload = base64.b64decode(message["payload"]) if message["encoding"] == "base64" else message["payload"].encode()
    receipt = {"receipt": message["receipt"]}
    # The delivery's time within the long poll is unknown, so the first deadline is late by the response's transit time.
    lease = Lease(api, f"{path}/extend", receipt | timeout, visibility, until=time.monotonic() + visibility)
    try:
        handle(payload, lease)
        verdict = "ack" if lease.held() else "nack"
    except Exception:
        logging.exception("message %s of %s failed", message["id"], queue)
        verdict = "nack"
    finally:
        lease.end()
    # A refusal means that an earlier attempt succeeded, or that the message was redelivered.
    with suppress(Refused):
        api.call("POST", f"{path}/{verdict}", receipt)
    return True
