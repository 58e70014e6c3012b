"""Runs the installed test suites of redis-py and Redis against a server on loopback."""

import collections
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from xml.etree import ElementTree

Results = dict[str, str | None]
"""The reason why each case did not pass, or None if it passed."""

REDIS_PY_FILES = [
    f"tests/test_{name}.py" for name in ("commands", "lock", "scripting", "pipeline", "encoding", "pubsub")
]
REDIS_PY_MARKS = "not onlycluster and not redismod and not ssl and not replica and not fixed_client"

TCL_UNITS = ["type/string", "type/incr", "keyspace", "expire", "scan", "multi", "scripting"]
TCL_TYPE_UNITS = [f"type/{it}" for it in ("hash", "set", "zset", "list", "list-2", "list-3", "stream")] + ["pubsub"]
TCL_PRELUDE = Path(__file__).resolve().with_name("prelude.tcl")
TCL_TAGS = "-needs:debug -needs:repl -needs:save -needs:config-maxmemory -large-memory"
TCL_FLAGS = ["--singledb", "--ignore-encoding", "--ignore-digest", "--durable", "--clients", "1"]
TCL_FLAGS += ["--timeout", "900" if "FULL" in os.environ else "120"]
TCL_RECORD = re.compile(r"^\[(ok|err|exception|TIMEOUT)\]: (.*?)(?=^\[|\Z)", re.MULTILINE | re.DOTALL)


def output_of(command: list[str], directory: Path) -> str:
    """What a suite prints. Its exit status is ignored, because it fails whenever one case does."""
    # redis-py's suite takes the address of a remote server from these variables, and Tcl's uses colours on an xterm.
    env = {name: value for name, value in os.environ.items() if not name.startswith(("RE_", "REDIS_"))}
    done = subprocess.run(
        command, cwd=directory, env=env | {"TERM": "dumb"}, stdin=subprocess.DEVNULL, capture_output=True, timeout=1800
    )
    return (done.stdout + done.stderr).decode(errors="backslashreplace")


def one_line(text: str) -> str:
    return " ".join(re.sub(r" \(context: .*", "", text).split())[:300]


def run_redis_py(tools: Path, port: int, cases: list[str] | None) -> Results:
    """Runs these cases, or all. A case is named by its pytest node id."""
    with tempfile.NamedTemporaryFile(suffix=".xml") as report:
        options = ["-p", "no:cacheprovider", "--tb=line", f"--junitxml={report.name}", "-m", REDIS_PY_MARKS]
        command = [sys.executable, "-m", "pytest", *options, f"--redis-url=redis://127.0.0.1:{port}/0"]
        output = output_of(command + (cases or REDIS_PY_FILES), tools / "redis-py")
        xml = report.read()
    results: Results = {}
    for case in ElementTree.fromstring(xml or "<none/>").iter("testcase"):
        file, _, group = case.attrib["classname"].removeprefix("tests.").partition(".")
        name = "::".join(filter(None, [f"tests/{file}.py", group, case.attrib["name"]]))
        problems = [f"{it.tag}: {it.get('message')}" for it in case if it.tag in ("failure", "error", "skipped")]
        # A case that also fails in its teardown is listed twice.
        results[name] = results.get(name) or one_line("; ".join(problems)) or None
    return results or dict.fromkeys(cases or [], f"not reached: {one_line(output[-300:])}")


def parse_tcl(unit: str, output: str) -> tuple[Results, str]:
    """The results of a unit's cases, and the first error outside of a case."""
    results: Results = {}
    seen: collections.Counter[str] = collections.Counter()
    stray_errors = []
    for status, text in TCL_RECORD.findall(output.partition(" The End\n")[0]):
        name, in_case, reason = text.partition(f" in tests/unit/{unit}.tcl\n")
        if status == "ok":
            name = re.sub(r" \(\d+ ms\)$", "", text.splitlines()[0])
        elif status != "err" or not in_case:
            stray_errors.append(f"{status}: {one_line(text)}")
            continue
        seen[name] += 1
        case = f"{unit}: {name}" + (f" [{seen[name]}]" if seen[name] > 1 else "")
        # After an unexpected error the suite prints a truncated message, and then a backtrace with the complete one.
        lines = reason.splitlines()
        message = lines[1] if "while executing" in reason and len(lines) > 1 else reason
        results[case] = None if status == "ok" else one_line(message) or "failed"
    return results, stray_errors[0] if stray_errors else "no error was reported"


def run_tcl(units: list[str], tags: str, tools: Path, port: int, cases: list[str] | None) -> Results:
    """Runs these cases, or all. A case is named `UNIT: NAME`, followed by ` [N]` for the Nth use of that name."""
    results: Results = {}
    # The suite sources the file `tests/NAME.tcl` for each `--single NAME`, in one interpreter.
    prelude = os.path.relpath(TCL_PRELUDE.with_suffix(""), (tools / "redis/tests").resolve())
    for unit in units:
        command = ["tclsh", "tests/test_helper.tcl", "--host", "127.0.0.1", "--port", str(port), *TCL_FLAGS]
        command += ["--tags", tags, "--single", prelude, "--single", f"unit/{unit}"]
        wanted = [case for case in cases or [] if case.startswith(f"{unit}: ")]
        for case in wanted:
            command += ["--only", re.sub(r" \[\d+\]$", "", case.removeprefix(f"{unit}: "))]
        found, stray_error = parse_tcl(unit, output_of(command, tools / "redis"))
        results |= dict.fromkeys(wanted, f"not reached: {stray_error}") | found
    return results


@dataclass(frozen=True)
class Suite:
    name: str
    run: Callable[[Path, int, list[str] | None], Results]
    required: int
    """The number of cases in scope that must pass in the single layout."""
    required_in_spread: int | None = None
    """The same for the spread layout with one shard, or None if the suite does not run in that layout."""

    @property
    def scope_file(self) -> Path:
        return Path(__file__).parent / "scope" / f"{self.name}.txt"

    def scope(self) -> list[str]:
        return [line for line in self.scope_file.read_text().splitlines() if not line.startswith("#")]

    def failures(self, tools: Path, port: int, cases: list[str]) -> dict[str, str]:
        """Runs the cases, and returns those that failed, were skipped or were not reached, each with its reason."""
        results = self.run(tools, port, cases)
        return {case: reason for case in cases if (reason := results.get(case, "not reached"))}


SUITES = [
    Suite("redis-py", run_redis_py, required=505, required_in_spread=450),
    Suite("tcl", partial(run_tcl, TCL_UNITS, f"{TCL_TAGS} -slow"), required=272, required_in_spread=266),
    Suite("tcl-types", partial(run_tcl, TCL_TYPE_UNITS, TCL_TAGS), required=743),
]
SPREAD_SUITES = [it for it in SUITES if it.required_in_spread is not None]
