"""Runs Celery's own canvas and task tests on Tercet and on Valkey, and compares: suites.py SOURCES [PYTEST FLAGS].

The tests use Redis's default port for their own bookkeeping, so this must run in a network namespace of its own.
It fails if a test passes on Valkey but not on Tercet, unless `differences.txt` explains that.
"""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from xml.etree import ElementTree

from celery.app.backends import BACKEND_ALIASES

from harness.celery.deployment import start_valkey
from harness.compat.tools.nodes import ROOT, build

FILES = ["t/integration/test_canvas.py", "t/integration/test_tasks.py"]
# Many tests skip themselves unless the backend's URL starts with `redis`. pytest loads this module as a plugin.
ALIAS = "redis-like"
BACKEND_ALIASES[ALIAS] = "tercet.celery:Backend"


def outcomes(sources: Path, name: str) -> dict[str, str]:
    """Runs the tests on one system, and returns the outcome of each."""
    with build() as built:
        address = built.address()
        broker = backend = start_valkey(built, address)
        if name == "tercet":
            built.cluster(3, "--election-timeout-min-ms 600 --election-timeout-max-ms 1200")
            broker = f"tercet://{','.join(built.servers)}"
            backend = f"{ALIAS}+{broker}"
        host, port = address.split(":")
        settings = {"TEST_BROKER": broker, "TEST_BACKEND": backend, "REDIS_HOST": host, "REDIS_PORT": port}
        report = sources / f"{name}.xml"
        flags = [
            "-p",
            "harness.celery.suites",
            "-p",
            "celery.contrib.pytest",
            "-v",
            f"--junitxml={report}",
            *sys.argv[2:],
        ]
        with (sources / f"{name}.log").open("w") as log:
            command, env = [sys.executable, "-m", "pytest", *FILES], os.environ | settings | {"PYTHONPATH": str(ROOT)}
            subprocess.run(command + flags, cwd=sources, env=env, stdout=log, stderr=log)
    cases = ElementTree.parse(report).iter("testcase")
    return {f"{it.attrib['classname'].rpartition('.')[2]}::{it.attrib['name']}": outcome(it) for it in cases}


def outcome(case: ElementTree.Element) -> str:
    return next((it.tag for it in case if it.tag in ("failure", "error", "skipped")), "passed")


def main() -> None:
    sources = Path(sys.argv[1])
    with ThreadPoolExecutor() as pool:
        tercet, valkey = pool.map(lambda name: outcomes(sources, name), ["tercet", "valkey"])
    for name, results in [("Tercet", tercet), ("Valkey", valkey)]:
        passed, skipped = (list(results.values()).count(it) for it in ["passed", "skipped"])
        print(f"{name}: {passed} of {len(results)} passed, and {skipped} were skipped")
    known = Path(__file__).with_name("differences.txt").read_text().splitlines()
    worse = [it for it in valkey if valkey[it] == "passed" != tercet.get(it) and it not in known]
    if worse or "passed" not in tercet.values():
        sys.exit("\n".join([f"See {sources / 'tercet.log'}. These pass only on Valkey:", *worse]))


if __name__ == "__main__":
    main()
