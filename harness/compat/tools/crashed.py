"""Has a build write the data directory of a node that lost power while its engines committed in groups.

    python3 -m harness.compat.tools.crashed PROGRAMS

The result is harness/compat/stored/crashed-N.tar.xz, named after the build's feature level. Its last writes are only in
the journal: the segments are put back as they were before those writes, as after a power failure.
"""

import json
import shutil
import signal
import sys
import tarfile
import time
from pathlib import Path

from harness.compat.tools import nodes, stored
from harness.compat.tools.nodes import Build, Node
from harness.compat.tools.session import Session

KEYS = [f"key-{n}" for n in range(8)]
SETTLE_SECONDS = 6
"""The time in which the high-water marks come to name the journal, and idle engines sync their segments."""


def start(build: Build, level: int, flags: str = "") -> Node:
    """Starts the node of an archive, with two engines."""
    address = f"127.77.1.{level}:21400"
    if not build.servers:
        build.servers = [build.reserve(address)]
    return Node(build, 1, address, flags, size="--cores 2 --shards 2")


def write(build: Build) -> Path:
    level = stored.newest_level(build)
    data, synced = build.scratch / "node-1", build.scratch / "synced"
    node = start(build, level, "--group-commit on")
    nodes.wait_for("the node to serve", node.is_ready)
    writer = Session(build, "writer").open()
    time.sleep(SETTLE_SECONDS)

    nodes.pause(node.process)
    shutil.copytree(data, synced, ignore=shutil.ignore_patterns("JOURNAL"))
    node.process.send_signal(signal.SIGCONT)
    versions = {key: writer.token("CachePut", key, value=key.encode()) for key in KEYS}
    node.process.kill()
    node.process.wait()

    shutil.copytree(synced, data, dirs_exist_ok=True)
    (build.scratch / "written.json").write_text(json.dumps(versions, indent=1))

    file = stored.STORED / f"crashed-{level}.tar.xz"
    with tarfile.open(file, "w:xz", preset=6) as archive:
        for name in ["written.json", "node-1"]:
            archive.add(build.scratch / name, name, filter=stored.anonymous)
    return file


if __name__ == "__main__":
    with nodes.build(Path(sys.argv[1])) as programs:
        print(file := write(programs), file.stat().st_size, "bytes")
