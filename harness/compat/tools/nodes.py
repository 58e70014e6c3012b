"""Runs the server and the tool of one build, on loopback."""

import contextlib
import errno
import http.client
import json
import os
import shlex
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[3]
RELEASES = sorted((ROOT / "harness/compat/releases").iterdir())
TIMEOUT = 120
"""Seconds that anything may take on a busy machine."""
LIGHT = "--pin none --wal mapped --segment-size 17MiB --segments-max 4"
SMALL = f"--cores 1 {LIGHT}"

T = TypeVar("T")
Finished = subprocess.CompletedProcess[bytes]


def records(name: str) -> list[Path]:
    """The files with this name in the releases that have one."""
    found = [release / name for release in RELEASES if (release / name).exists()]
    assert found, f"no release has a record named {name}"
    return found


def wait_for(what: str, look: Callable[[], T | None]) -> T:
    """The first true result of `look`."""
    until = time.monotonic() + TIMEOUT
    while not (found := look()):
        if time.monotonic() > until:
            raise TimeoutError(f"waited {TIMEOUT} s for {what}")
        time.sleep(0.05)
    return found


def pause(process: subprocess.Popen[bytes]) -> None:
    """Sends SIGSTOP, and waits until every thread has stopped. Until then, a node can still answer."""
    process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WNOWAIT)


class Build:
    """A directory with `tercetd` and `tercet`, and the nodes started from it."""

    def __init__(self, programs: Path, scratch: Path, cleanup: contextlib.ExitStack) -> None:
        self.programs, self.scratch, self.cleanup = programs.resolve(), scratch, cleanup
        self.servers: list[str] = []

    def command(self, line: str) -> list[str]:
        program, *arguments = shlex.split(line)
        # A test that is killed leaves no process behind.
        return ["setpriv", "--pdeathsig", "KILL", str(self.programs / program), *arguments]

    def environment(self) -> dict[str, str]:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("TERCET_")}
        servers = {"TERCET_SERVERS": ",".join(self.servers)} if self.servers else {}
        return inherited | servers | {"TERCET_DEADLINE": "30s"}

    def run(self, line: str, stdin: bytes = b"", more: dict[str, str] | None = None) -> Finished:
        """Runs a command line whose first word is a program of this build. `more` is added to its environment."""
        command, env = self.command(line), self.environment() | (more or {})
        return subprocess.run(command, input=stdin, capture_output=True, cwd=self.scratch, env=env, timeout=TIMEOUT)

    def rows(self, line: str, stdin: bytes = b"") -> list[Any]:
        """The JSON documents that a command of the tool prints. The command must succeed."""
        done = self.run(f"tercet --json {line}", stdin)
        if done.returncode != 0:
            raise RuntimeError(f"tercet {line}: exit status {done.returncode}: {done.stderr.decode()}")
        return [json.loads(row) for row in done.stdout.splitlines()]

    def tool(self, line: str, stdin: bytes = b"") -> Any:
        (document,) = self.rows(line, stdin)
        return document

    def spawn(self, line: str, output: Path) -> subprocess.Popen[bytes]:
        """Starts a program that runs until the build is closed."""
        with output.open("ab") as out:
            command, env = self.command(line), self.environment()
            child = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, cwd=self.scratch, env=env
            )
        self.cleanup.callback(child.wait)
        self.cleanup.callback(child.kill)
        return child

    def address(self) -> str:
        """A free address. It stays bound, but not listening, so that the kernel gives its port to nobody else."""
        held = self.cleanup.enter_context(socket.socket())
        held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        held.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{held.getsockname()[1]}"

    def reserve(self, address: str) -> str:
        """Waits until no other build uses a fixed address, and reserves it until this build is closed."""
        # The name of an abstract socket has the same scope as the address, and is freed when its process ends.
        lock = self.cleanup.enter_context(socket.socket(socket.AF_UNIX))

        def try_lock() -> bool:
            try:
                lock.bind(f"\0tercet-compat-{address}")
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                return False
            return True

        wait_for(f"another test to release {address}", try_lock)
        return address

    def cluster(self, count: int, flags: str = "", address: str | None = None) -> list["Node"]:
        """Starts nodes with two shards, and waits until they serve at the highest level that they may reach."""
        self.servers = [address or self.address() for _ in range(count)]
        peers = ",".join(f"{n}={it}" for n, it in enumerate(self.servers, 1))
        nodes = [Node(self, n, it, f"--peers {peers} {flags}") for n, it in enumerate(self.servers, 1)]
        for node in nodes:
            wait_for(f"node {node.id} to serve", node.is_ready)
        return nodes


class Node:
    """A running `tercetd`, with the data directory `node-ID`."""

    def __init__(self, build: Build, node: int, address: str, flags: str, size: str = "--cores 1 --shards 2") -> None:
        self.id, self.address, self.http = node, address, build.address()
        self.log = build.scratch / f"node-{node}.log"
        identity = f"--node {node} --data-dir node-{node} --listen {address} --http {self.http}"
        self.process = build.spawn(f"tercetd {identity} {size} {LIGHT} {flags}", self.log)

    def get(self, path: str) -> tuple[int, bytes]:
        with contextlib.closing(http.client.HTTPConnection(self.http, timeout=TIMEOUT)) as connection:
            connection.request("GET", path)
            answer = connection.getresponse()
            return answer.status, answer.read()

    def status(self) -> Any:
        return json.loads(self.get("/status")[1])

    def passes(self, probe: str) -> bool:
        if self.process.poll() is not None:
            raise RuntimeError(f"node {self.id} ended with {self.process.returncode}:\n{self.log.read_text()}")
        try:
            return self.get(probe)[0] == 200
        except OSError:
            return False

    def is_live(self) -> bool:
        return self.passes("/livez")

    def is_ready(self) -> bool:
        if not self.passes("/readyz"):
            return False
        status = self.status()
        return bool(status["level"] == status["level_max"])

    def stop(self) -> int:
        """Stops it in order, and returns its exit status."""
        self.process.terminate()
        return self.process.wait(TIMEOUT)


@contextlib.contextmanager
def build(programs: Path | None = None) -> Iterator[Build]:
    """The programs in a directory, by default `$TERCET_BIN`. Their processes and files end with the block."""
    programs = programs or Path(os.environ.get("TERCET_BIN", ROOT / "target/debug"))
    with tempfile.TemporaryDirectory(prefix="tercet-compat-") as scratch, contextlib.ExitStack() as cleanup:
        yield Build(programs, Path(scratch).resolve(), cleanup)
