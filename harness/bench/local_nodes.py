"""Tercet nodes on loopback, with the server's default settings."""

import contextlib
import ctypes
import http.client
import json
import signal
import socket
import subprocess
import time
from pathlib import Path

# The limit for a start or a reply, in seconds.
TIMEOUT = 60
PR_SET_PDEATHSIG = 1


class Failure(Exception):
    """The measurement cannot continue."""


def die_with_parent() -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def get(address: str, path: str) -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


def start(tercetd: Path, count: int, directory: Path, stack: contextlib.ExitStack) -> tuple[list[str], list[str]]:
    """Starts nodes that run until the stack is closed. Returns their client addresses and their HTTP addresses."""
    servers, web = ([reserve_address(stack) for _ in range(count)] for _ in range(2))
    peers = ",".join(f"{node}={address}" for node, address in enumerate(servers, 1))
    log, processes = directory / "nodes.log", []
    output = stack.enter_context(log.open("ab"))
    for node in range(1, count + 1):
        identity = f"--node {node} --data-dir node-{node} --listen {servers[node - 1]} --http {web[node - 1]}"
        command = [str(tercetd), *f"{identity} --peers {peers} --cores 1 --pin none".split()]
        # The environment is empty, because tercetd also takes settings from it.
        process = subprocess.Popen(
            command, cwd=directory, env={}, stdout=output, stderr=output, preexec_fn=die_with_parent
        )
        processes.append(stack.enter_context(process))
        stack.callback(process.kill)
    deadline = time.monotonic() + TIMEOUT
    while not all(map(is_serving, web)):
        if time.monotonic() > deadline or any(it.poll() is not None for it in processes):
            raise Failure(f"the nodes did not become ready:\n{log.read_text()[-2000:]}")
        time.sleep(0.05)
    return servers, web


def reserve_address(stack: contextlib.ExitStack) -> str:
    """Binds a port without listening, which keeps it free for a server that also sets SO_REUSEADDR."""
    reserved = stack.enter_context(socket.socket())
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{reserved.getsockname()[1]}"


def is_serving(address: str) -> bool:
    """Whether a node is ready, and has reached its highest feature level."""
    with contextlib.suppress(OSError):
        if get(address, "/readyz")[0] == 200:
            status = json.loads(get(address, "/status")[1])
            return bool(status["level"] == status["level_max"])
    return False
