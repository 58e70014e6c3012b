"""Has a build write its security files, and a data directory and an encrypted backup that contain a policy.

    python3 -m harness.compat.tools.security PROGRAMS security.tar.xz

The node secret is in the middle of a rotation, so it has two CAs. `written.json` has the node's address, and the policy
as the tool showed it. harness/compat/tests/test_security.py checks the archive. Its keys protect nothing else.

The check does not depend on the date. One token has already expired, and the others never do. A node issues its own
certificate when it starts. The CAs last 10 years, but rustls ignores the dates of a trust anchor. OpenSSL does not,
so the check must connect with the tool and not with Python.
"""

import json
import subprocess
import sys
import tarfile
from pathlib import Path

from harness.compat.tools import nodes, stored
from harness.compat.tools.nodes import Build

# A data directory and a connection string contain the node's address. No archive of stored.py has this one.
ADDRESS = "127.77.1.1:21400"
POLICY = [
    "role set reader --allow cache:read=prices/ --allow cluster:read",
    "role set operator --allow lock:inspect,lock:force,queue:inspect,queue:manage,cache:manage,cluster:backup",
    "principal add app --role reader --allow lock:use,queue:push,queue:pop,cache:write=app/ --allow script:run",
    "principal add ops --role operator --allow cluster:admin",
    "quota app --connections 70 --requests 7000 --bytes 7MiB --locks 7 --waiters 7",
]
VIEWS = ["auth role list", "auth token list", "auth principal show app", "auth principal show ops"]


def start(build: Build, address: str) -> nodes.Node:
    """Starts a node that requires a credential, and makes the tool its administrator."""
    node = nodes.Node(build, 1, build.reserve(address), f"--peers 1={address} --node-secret node-secret.pem")
    build.servers = ["@admin.tercet"]
    nodes.wait_for("the node to serve", lambda: node.passes("/readyz"))
    return node


def write_tokens(build: Build) -> None:
    for name, flags in [("expired", "--expires 1s"), ("app", ""), ("revoked", "")]:
        token = build.tool(f"auth token create app {flags}")
        (build.scratch / f"{name}.tercet").write_text(token["connection_string"] + "\n")
        if name == "revoked":
            build.rows(f"auth token revoke {token['id']}")


def write(build: Build, file: Path) -> None:
    for flags in [f"--servers {ADDRESS}", "--add-ca", "--promote-ca"]:
        build.rows(f"init {flags}")
    node, level = start(build, ADDRESS), stored.newest_level(build)
    nodes.wait_for("the newest feature level", lambda: build.tool("cluster status")["level"] == level)
    for change in POLICY:
        build.rows(f"auth {change}")
    write_tokens(build)
    build.rows("cache put prices/tea 3")
    written = {"address": ADDRESS, "views": {view: build.rows(view) for view in VIEWS}}
    (build.scratch / "written.json").write_text(json.dumps(written, indent=1))

    identity = build.scratch / "backup.key"
    subprocess.run(["age-keygen", "-o", identity], check=True, capture_output=True)
    recipient = subprocess.check_output(["age-keygen", "-y", identity], text=True)
    build.rows(f"cluster backup backup.age --encrypt-to {recipient}")
    if node.stop() != 0:
        raise RuntimeError(node.log.read_text())
    with tarfile.open(file, "w:xz") as archive:
        for path in sorted(set(build.scratch.iterdir()) - {node.log}):
            archive.add(path, path.name, filter=stored.anonymous)


if __name__ == "__main__":
    with nodes.build(Path(sys.argv[1])) as programs:
        write(programs, Path(sys.argv[2]))
