"""Removes from a release's record what it cannot share with another release.

    python3 -m harness.compat.tools.superseded DIR

Each line of DIR/superseded.txt is a comment, or a regular expression for the beginning of recorded lines.
The lines taken out of api.rs are kept in superseded.rs, where a test sees each of them fail.
"""

import re
import sys
from pathlib import Path


def take_out(record: Path, patterns: list[str]) -> list[str]:
    lines = record.read_text().splitlines(keepends=True)
    taken = [it for it in lines if any(re.match(pattern, it.removeprefix("/* ")) for pattern in patterns)]
    record.write_text("".join(it for it in lines if it not in taken))
    return taken


def main(release: Path) -> None:
    listed = release / "superseded.txt"
    lines = listed.read_text().splitlines() if listed.exists() else []
    patterns = [line for line in lines if line and not line.startswith("#")]
    take_out(release / "surface.txt", patterns)
    if taken := take_out(release / "api.rs", patterns):
        (release / "superseded.rs").write_text("".join(taken))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
