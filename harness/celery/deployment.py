"""Runs the application of `tasks.py`: a caller in this process, and workers as processes."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness.celery import tasks
from harness.compat.tools.nodes import ROOT, Build, wait_for

Process = subprocess.Popen[bytes]


class Deployment:
    def __init__(self, settings: dict[str, Any], scratch: Path, cleanup: contextlib.ExitStack) -> None:
        self.settings, self.scratch, self._cleanup = settings, scratch, cleanup
        self.app = tasks.create(settings)
        self.app.set_default()
        cleanup.callback(self.app.close)
        self._runs = scratch / "runs"
        self._runs.touch()
        self._count = 0

    def spawn(self, arguments: str) -> tuple[Process, Path]:
        """Starts `celery ARGUMENTS` in a process group of its own. Also returns its log."""
        self._count += 1
        log = self.scratch / f"celery-{self._count}.log"
        command = ["setpriv", "--pdeathsig", "KILL", sys.executable, "-m", "celery", "-A", "harness.celery.tasks"]
        more = {"APP_SETTINGS": json.dumps(self.settings), "APP_RUNS": str(self._runs), "PYTHONPATH": str(ROOT)}
        with log.open("wb") as out:
            process = subprocess.Popen(
                command + arguments.split(),
                stdout=out,
                stderr=out,
                cwd=self.scratch,
                env=os.environ | more | {"PYTHONUNBUFFERED": "1"},
                start_new_session=True,
            )
        self._cleanup.callback(kill, process)
        return process, log

    def worker(self, flags: str = "--concurrency 2") -> Process:
        """Starts a worker, and waits until it answers."""
        name = f"worker{self._count}@test"
        process, log = self.spawn(f"worker --hostname {name} {flags}")

        def answers() -> bool:
            if process.poll() is not None:
                raise RuntimeError(f"the worker ended with {process.returncode}:\n{log.read_text()}")
            return bool(self.app.control.ping([name], timeout=0.5))

        wait_for("a worker", answers)
        return process

    def runs(self) -> Counter[str]:
        """How often the task `work` has started with each label."""
        return Counter(self._runs.read_text().split())

    def logs(self) -> str:
        return "\n".join(it.read_text() for it in sorted(self.scratch.glob("celery-*.log")))


def kill(process: Process) -> None:
    """Kills a worker and its children."""
    if process.returncode is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@contextlib.contextmanager
def deployed(url: str, **settings: Any) -> Iterator[Deployment]:
    with tempfile.TemporaryDirectory(prefix="tercet-celery-") as scratch, contextlib.ExitStack() as cleanup:
        deployment = Deployment({"broker_url": url, "result_backend": url} | settings, Path(scratch), cleanup)
        try:
            yield deployment
        finally:
            print(deployment.logs()[-10_000:], file=sys.stderr)


def start_valkey(built: Build, address: str) -> str:
    """Starts the `valkey-server` on the PATH, which syncs every write. Returns its URL."""
    host, port = address.split(":")
    flags = f"--bind {host} --port {port} --appendonly yes --appendfsync always --save".split()
    log = built.scratch / "valkey.log"
    command = ["setpriv", "--pdeathsig", "KILL", "valkey-server", *flags, "", "--logfile", str(log)]
    log.touch()
    process = subprocess.Popen(command, cwd=built.scratch)
    built.cleanup.callback(process.wait)
    built.cleanup.callback(process.kill)
    wait_for("Valkey", lambda: "Ready to accept" in log.read_text())
    return f"redis://{address}"
