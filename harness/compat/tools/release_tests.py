"""Runs the last release's Python and Celery tests, unchanged, against this version's package and programs.

    python3 -m harness.compat.tools.release_tests TARGET PROGRAMS

A record of signatures misses changes of behaviour, which these tests find. They come from git with the rest of their
source tree, so the clone needs its history. harness/compat/differences.txt lists the cases that rightly fail.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

from harness.compat.tools.nodes import RELEASES, ROOT

DIFFERENCES = ROOT / "harness/compat/differences.txt"
RUNNERS = {"python": ROOT / "client/python/run", "celery": ROOT / "harness/celery/run"}
PYTEST_FINISHED = (0, 1)
"""The exit statuses with which pytest has run every case."""


def last_release() -> str:
    newest_first = ["git", "rev-list", "--max-count=1", *(it.name for it in RELEASES)]
    return subprocess.check_output(newest_first, cwd=ROOT, text=True).strip()


def extract(commit: str, tree: Path) -> None:
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "--extract", "--directory", tree], input=archive, check=True)


def listed_cases(text: str) -> set[str]:
    cases = set()
    for line in text.splitlines():
        if not line or line.startswith("#"):
            continue
        case, _, reason = line.partition("  # ")
        if not reason.strip():
            raise ValueError(f"{DIFFERENCES} gives no reason for {case}")
        cases.add(case)
    return cases


def outcomes(suite: str, report: str) -> dict[str, str]:
    """The outcome of each case in a JUnit report: `passed`, `skipped` or `failed`."""
    found: dict[str, str] = {}
    for case in ElementTree.fromstring(report).iter("testcase"):
        name = f"{suite} {case.attrib['classname']}::{case.attrib['name']}"
        tags = {it.tag for it in case}
        if tags & {"failure", "error"}:
            found[name] = "failed"
        else:
            found.setdefault(name, "skipped" if "skipped" in tags else "passed")
    return found


def run_suite(suite: str, tree: Path, target: str, programs: str) -> dict[str, str]:
    report = tree / f"{suite}.xml"
    command = [str(RUNNERS[suite]), target, "test", programs, f"--junitxml={report}"]
    status = subprocess.run(command, env=os.environ | {"TESTS_FROM": str(tree)}).returncode
    if status not in PYTEST_FINISHED or not report.exists():
        sys.exit(f"the release's {suite} tests did not finish: exit status {status}")
    return outcomes(suite, report.read_text())


def problems(results: dict[str, str], listed: set[str]) -> list[str]:
    failed = {case for case, outcome in results.items() if outcome == "failed"}
    unexplained = [f"{case} failed" for case in sorted(failed - listed)]
    outdated = [f"{case} is listed, but {results.get(case, 'does not exist')}" for case in sorted(listed - failed)]
    return unexplained + outdated


def main(target: str, programs: str) -> None:
    release = last_release()
    listed = listed_cases(DIFFERENCES.read_text())

    results: dict[str, str] = {}
    with tempfile.TemporaryDirectory(prefix="tercet-release-") as tree:
        extract(release, Path(tree))
        for suite in RUNNERS:
            results |= run_suite(suite, Path(tree), target, programs)

    if found := problems(results, listed):
        sys.exit("\n".join([*found, f"Fix the product, or correct {DIFFERENCES}"]))
    passed = list(results.values()).count("passed")
    print(f"release {release[:8]}: {passed} of {len(results)} cases passed, and {len(listed)} differ as listed")


if __name__ == "__main__":
    main(*sys.argv[1:])
