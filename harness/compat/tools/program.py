"""Runs a program against a fresh node: python3 -m harness.compat.tools.program PROGRAMS PROGRAM"""

import subprocess
import sys
from pathlib import Path

from harness.compat.tools import nodes


def run(build: nodes.Build, program: Path, flags: str = "") -> None:
    """Raises an error unless the program succeeds. `flags` are the node's."""
    (node,) = build.cluster(1, flags)
    interpreter = [sys.executable] if program.suffix == ".py" else []
    subprocess.run([*interpreter, program, node.address], check=True, timeout=nodes.TIMEOUT)


if __name__ == "__main__":
    with nodes.build(Path(sys.argv[1])) as programs:
        run(programs, Path(sys.argv[2]))
