"""Three nodes on loopback that serve the Redis protocol."""

import contextlib
import http.client
import json
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness.compat.tools.nodes import SMALL, TIMEOUT, Build, build, wait_for

# With the default timeouts, unoptimized nodes on a busy machine hold elections that no test asked for.
PATIENT = "--election-timeout-min-ms 600 --election-timeout-max-ms 1200"
LAYOUTS = ["single", "spread"]


def port_of(address: str) -> int:
    return int(address.rpartition(":")[2])


class Node:
    """A `tercetd` that keeps its addresses and its data directory when it is restarted."""

    def __init__(self, cluster: "Cluster", node: int, address: str, flags: str) -> None:
        self.cluster, self.id = cluster, node
        self.http, self.resp = cluster.build.address(), cluster.build.address()
        self.port = port_of(self.resp)
        self.log = cluster.build.scratch / f"node-{node}.log"
        addresses = f"--listen {address} --http {self.http} --resp {self.resp}"
        self.command = f"tercetd --node {node} --data-dir node-{node} {addresses} {SMALL} {PATIENT} {flags}"
        self.start()

    def start(self) -> None:
        self.process = self.cluster.build.spawn(self.command, self.log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def check_alive(self) -> None:
        if self.process.poll() is not None:
            raise RuntimeError(f"node {self.id} ended with {self.process.returncode}:\n{self.log.read_text()[-4000:]}")

    def request(self, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
        """The status and body of an HTTP request. A secure node is asked as `admin`."""
        connection, headers = http.client.HTTPConnection(self.http, timeout=TIMEOUT), {}
        if self.cluster.admin_token:
            context = ssl.create_default_context(cafile=self.cluster.ca)
            connection = http.client.HTTPSConnection(self.http, timeout=TIMEOUT, context=context)
            headers = {"Authorization": f"Bearer {self.cluster.admin_token}"}
        with contextlib.closing(connection):
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return response.status, response.read()

    def is_ready(self) -> bool:
        """Whether it serves, at its highest feature level and in the cluster's layout."""
        self.check_alive()
        try:
            if self.request("GET", "/readyz")[0] != 200:
                return False
        except OSError:
            return False
        status = json.loads(self.request("GET", "/status")[1])
        return bool(status["level"] == status["level_max"] and status["resp_layout"]["serving"] == self.cluster.layout)


def token_of(connection_string: str) -> str:
    return connection_string.removeprefix("tercets://").partition("@")[0]


class Cluster:
    """Three running nodes. A secure cluster requires TLS and a credential."""

    def __init__(self, programs: Build, flags: str, secure: bool, layout: str) -> None:
        self.layout = layout
        self.build, self.admin_token, self.ca = programs, "", programs.scratch / "ca.pem"
        addresses = programs.servers = [programs.address() for _ in range(3)]
        flags += " --peers " + ",".join(f"{n}={address}" for n, address in enumerate(addresses, 1))
        if secure:
            programs.run(f"tercet init --dir . --servers {','.join(addresses)}").check_returncode()
            programs.servers = ["@admin.tercet"]
            self.admin_token = token_of((programs.scratch / "admin.tercet").read_text())
            flags += " --node-secret node-secret.pem"
        self.nodes = [Node(self, n, address, flags) for n, address in enumerate(addresses, 1)]
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        for node in self.nodes:
            wait_for(f"node {node.id} to serve", node.is_ready)

    def check_alive(self) -> None:
        for node in self.nodes:
            node.check_alive()

    def tool(self, line: str) -> list[Any]:
        """Runs `tercet --json LINE`, which must succeed, and returns the documents that it prints."""
        return self.build.rows(line)


@contextlib.contextmanager
def running(
    shards: int, flags: str = "", secure: bool = False, programs: Path | None = None, layout: str = "spread"
) -> Iterator[Cluster]:
    """A new cluster of the programs in a directory, by default `$TERCET_BIN`. It ends with the block."""
    with build(programs) as built:
        yield Cluster(built, f"--shards {shards} --resp-layout {layout} {flags}", secure, layout)
