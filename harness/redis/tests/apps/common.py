"""What the Python applications share. Each runs in its own directory, and takes its server from `REDIS_URL`."""

import os
import sys
import time
from pathlib import Path

URL = os.environ["REDIS_URL"]
TIMEOUT = 60


def record(number):
    """Notes that a job has run, in a file, so that the record does not depend on the server."""
    with open("done", "a") as done:
        done.write(f"{number}\n")


def recorded():
    return sorted(map(int, Path("done").read_text().split()))


def until(what, condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"waited {TIMEOUT} s for {what}"
        time.sleep(0.02)


def numbers():
    """The jobs of `produce FIRST END`."""
    return range(*map(int, sys.argv[2:4]))


def acknowledge(number):
    """Prints a job that the server has acknowledged, in one write, because producers share their output."""
    os.write(sys.stdout.fileno(), b"%d\n" % number)
