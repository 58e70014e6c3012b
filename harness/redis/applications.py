"""Runs the programs in `tests/apps`, each of which uses one unchanged library."""

import contextlib
import dataclasses
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from harness.compat.tools.nodes import TIMEOUT

APPS = Path(__file__).resolve().parent / "tests/apps"

Process = subprocess.Popen[bytes]


@dataclasses.dataclass(frozen=True)
class Library:
    """The command lines of an application, and the least permissions that it needs."""

    name: str
    check: str
    keys: str
    """The prefixes of the keys that it reads and writes."""
    others: str = ""
    """Its other permissions."""
    worker: str = ""
    producer: str = ""
    requirements: str = ""
    """A file of packages that conflict with the other libraries."""
    variables: tuple[str, ...] = ()
    """The environment variables that it runs with, set to 1."""

    def permissions(self) -> list[str]:
        return [f"cache:read,cache:write=redis0/{{db0}}{it}" for it in self.keys.split(" ")] + self.others.split()


def python_check(module: str, function: str = "check") -> str:
    return f"python -c 'import {module}; {module}.{function}()'"


SCRIPTS = "script:run"
RQ = Library(
    "rq",
    "python -m rq_app check",
    "rq:",
    "channel:publish,channel:subscribe=rq:pubsub: script:run",
    worker="python -m rq.cli worker --with-scheduler --url {url}",
    producer="python -m rq_app produce",
)
BULLMQ = Library(
    "bullmq",
    "python -m bullmq_app check",
    "bull:",
    SCRIPTS,
    worker="python -m bullmq_app work",
    producer="python -m bullmq_app produce",
)
SIDEKIQ = Library(
    "sidekiq",
    "ruby {apps}/sidekiq_app.rb check",
    # Some of its keys start with the worker's host name.
    "",
    SCRIPTS,
    worker="sidekiq --require {apps}/sidekiq_app.rb --concurrency 8",
    producer="ruby {apps}/sidekiq_app.rb produce",
)
HUEY = Library(
    "huey",
    python_check("huey_app"),
    "huey.",
    SCRIPTS,
    worker="python -m huey.bin.huey_consumer huey_app.huey --workers 2",
)
# RQ's default worker forks for each job, which takes longer than the job's commands.
RQ_WITHOUT_FORKS = dataclasses.replace(RQ, worker="python -m rq.cli worker -w rq.worker.SimpleWorker --url {url}")

IN_PYTHON = [
    RQ,
    BULLMQ,
    HUEY,
    dataclasses.replace(HUEY, name="huey-acks", variables=("HUEY_ACKS",)),
    Library(
        "dramatiq",
        python_check("dramatiq_app"),
        "dramatiq",
        SCRIPTS,
        worker="python -m dramatiq dramatiq_app --processes 1 --threads 2",
    ),
    Library(
        "arq",
        python_check("arq_app"),
        "arq:",
        worker="python -m arq arq_app.Settings",
        requirements="arq-requirements.txt",
    ),
    Library("dramatiq-recovery", python_check("dramatiq_app", "check_recovery"), "dramatiq", SCRIPTS),
    Library("limits-reset", python_check("limits_app", "check_reset"), "LIMITS:", SCRIPTS),
    Library("python-redis-lock-reset", python_check("redis_lock_app", "check_reset"), "lock: lock-signal:", SCRIPTS),
    Library("limits", python_check("limits_app"), "LIMITS:", SCRIPTS),
    Library("python-redis-lock", python_check("redis_lock_app"), "lock: lock-signal:", SCRIPTS),
    # Its scripts declare the empty key, whose permission covers the whole database.
    Library("django-cacheops", python_check("cacheops_app"), "q: conj: schemes:", SCRIPTS + " cache:read=redis0/{db0}"),
]
IN_RUBY_OR_PHP = [
    SIDEKIQ,
    Library("symfony-tags", "php {apps}/symfony_app.php tags", "app: {app:", SCRIPTS),
    Library("symfony-lock", "php {apps}/symfony_app.php lock", "app: symfony_check_support_time", SCRIPTS),
    Library("laravel-queue", "php {apps}/laravel_app.php queue", "app:", SCRIPTS),
    Library("laravel-tags", "php {apps}/laravel_app.php tags", "app:"),
    Library("laravel-throttle", "php {apps}/laravel_app.php throttle", "app:", SCRIPTS),
]


def installed(requirements: str) -> Path:
    """A directory in the virtual environment with the packages of a file in `APPS`."""
    wanted, target = APPS / requirements, Path(sys.prefix, requirements).with_suffix("")
    stamp = target / requirements
    if not stamp.exists() or stamp.read_text() != wanted.read_text():
        shutil.rmtree(target, ignore_errors=True)
        flags = ["--quiet", "--no-deps", "--target", str(target), "--requirement", str(wanted)]
        subprocess.run([sys.executable, "-m", "pip", "install", *flags], check=True)
        shutil.copy(wanted, stamp)
    return target


class Numbers:
    """Follows a file to which programs append a number on each line."""

    def __init__(self, path: Path) -> None:
        path.touch()
        self.path, self.offset = path, 0
        self.counts: Counter[int] = Counter()

    def __call__(self) -> Counter[int]:
        with self.path.open("rb") as file:
            file.seek(self.offset)
            lines, end, _ = file.read().rpartition(b"\n")
        self.offset += len(lines + end)
        self.counts.update(map(int, lines.split()))
        return self.counts


class Application(contextlib.ExitStack):
    """The processes and files of one application. They end with the block."""

    def __init__(self, library: Library, url: str, ca: Path | None = None) -> None:
        super().__init__()
        self.library, self.url = library, url
        paths = [APPS, *([installed(library.requirements)] if library.requirements else [])]
        self.environment = os.environ | {"REDIS_URL": url, "PYTHONPATH": ":".join(map(str, paths))}
        self.environment |= dict.fromkeys(library.variables, "1")
        self.environment |= {"SSL_CERT_FILE": str(ca)} if ca else {}
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="tercet-app-")))
        self.workers: list[Process] = []
        self.producers: list[Process] = []
        self.done, self.acknowledged = Numbers(self.directory / "done"), Numbers(self.directory / "acknowledged")

    def start(self, line: str, output: str = "log") -> Process:
        program, *arguments = (word.format(url=self.url, apps=APPS) for word in shlex.split(line))
        command = ["setpriv", "--pdeathsig", "KILL", sys.executable if program == "python" else program, *arguments]
        with (self.directory / output).open("ab") as out, (self.directory / "log").open("ab") as log:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=log,
                cwd=self.directory,
                env=self.environment,
                process_group=0,
            )

        @self.callback
        def end() -> None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

        return process

    def start_worker(self) -> None:
        self.workers.append(self.start(self.library.worker))

    def start_producer(self, first: int, end: int) -> None:
        self.producers.append(self.start(f"{self.library.producer} {first} {end}", "acknowledged"))

    def check(self) -> None:
        """Runs the library's check beside its worker."""
        if self.library.worker:
            self.start_worker()
        assert self.start(self.library.check).wait(TIMEOUT) == 0, self.log()[-6000:]
        self.check_alive()

    def check_alive(self) -> None:
        statuses = [it.poll() for it in self.workers] + [it.poll() or None for it in self.producers]
        assert set(statuses) <= {None}, self.log()[-6000:]

    def wait_until_done(self, count: int) -> None:
        """Waits until this many different jobs have run, for as long as their number grows."""
        done, grown_at = 0, time.monotonic()
        while done < count:
            time.sleep(0.005)
            self.check_alive()
            if (now_done := len(self.done())) > done:
                done, grown_at = now_done, time.monotonic()
            assert time.monotonic() < grown_at + TIMEOUT, f"only {done} of {count} jobs ran:\n{self.log()[-6000:]}"

    def log(self) -> str:
        return (self.directory / "log").read_text(errors="replace")
