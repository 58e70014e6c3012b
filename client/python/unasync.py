#!/usr/bin/env python3
"""Writes the blocking API in tercet/_blocking from the asyncio API in tercet/asyncio. With --check, only compares."""

import re
import sys
from pathlib import Path

PACKAGE = Path(__file__).parent / "tercet"
HANDWRITTEN = {"__init__.py", "_runtime.py", "_worker.py"}
HEADER = """\
# Generated from tercet/asyncio/{name} by client/python/unasync.py. Edit that file instead.
# ruff: noqa: I001, UP028
# fmt: off
"""
REPLACEMENTS = {
    r"\basync (def|with|for)\b": r"\1",
    r"\bawait ": "",
    r"__a(enter|exit|iter)__": r"__\1__",
    r"\bAsync(Generator|ExitStack)\b": r"\1",
    r"\ba(close|send|throw)\b": r"\1",
    r"\bpush_async_callback\b": "callback",
    r"\bAwaitable\[([\w.]+)\]": r"\1",
    r"\bAwaitable, ": "",
}


def convert(source: Path) -> str:
    text = source.read_text()
    for pattern, replacement in REPLACEMENTS.items():
        text = re.sub(pattern, replacement, text)
    return HEADER.format(name=source.name) + text


def main() -> None:
    for source in sorted((PACKAGE / "asyncio").glob("*.py")):
        if source.name in HANDWRITTEN:
            continue
        target, text = PACKAGE / "_blocking" / source.name, convert(source)
        if "--check" not in sys.argv:
            target.write_text(text)
        elif not target.exists() or target.read_text() != text:
            sys.exit(f"{target} is out of date. Run client/python/unasync.py")


if __name__ == "__main__":
    main()
