"""Runs the worked examples through the raw client on a mock socket.

Takes the replies in hex, and prints the requests.
"""

import io
import runpy
import sys
from pathlib import Path
from unittest import mock

ADDRESS = "127.0.0.1:7400"
SESSION = bytes(range(0x40, 0x50))

raw_client = runpy.run_path(str(Path(__file__).resolve().parents[3] / "docs/examples/raw_client.py"))
replies = io.BytesIO(bytes.fromhex("".join(sys.argv[1:])))
socket = mock.Mock(recv=replies.read, sendall=lambda frame: print(frame.hex()))

with mock.patch("socket.create_connection", return_value=socket), mock.patch("os.urandom", return_value=SESSION):
    client = raw_client["Client"](ADDRESS)
    lock, queue, key = b"order/{3}", b"mail/{3}", b"user/{3}"

    client.release(lock, client.acquire(lock))

    client.call("QueuePush", queue, priority=128, name=queue, payload=b"hello")
    message = client.call("QueuePop", queue, wait_ms=5_000, visibility_ms=30_000, name=queue)
    client.call("QueueAck", queue, id=message["id"], delivery=message["delivery"], name=queue)

    client.put(key, b"Ada")
    assert client.get(key) == b"Ada"

    client.connect(ADDRESS, 0).ask("Heartbeat", session=SESSION)
    client.close()
