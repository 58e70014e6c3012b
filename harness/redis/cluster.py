"""Three nodes on loopback that serve the Redis protocol, and a Valkey to compare them with."""

import contextlib
import http.client
import json
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from docs.examples.raw_client import shard_of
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
        self.command = f"tercetd --node {node} --data-dir node-{node} {addresses} {cluster.tuning} {flags}"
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
    """Running nodes. A secure cluster requires TLS and a credential."""

    def __init__(
        self, programs: Build, flags: str, secure: bool, layout: str, size: int = 3, tuning: str = f"{SMALL} {PATIENT}"
    ) -> None:
        self.layout, self.tuning = layout, tuning
        self.build, self.admin_token, self.ca = programs, "", programs.scratch / "ca.pem"
        addresses = programs.servers = [programs.address() for _ in range(size)]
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

    def groups(self) -> dict[int, Any]:
        """The status of each shard's Raft group."""
        (status,) = self.tool("cluster status")
        return {group["shard"]: group for group in status["groups"] if group["shard"] is not None}

    def group_of_database(self) -> Any:
        """The status of the group that has database 0 in the single layout."""
        groups = self.groups()
        return groups[shard_of(b"redis0/{db0}", len(groups))]  # type: ignore[no-untyped-call]

    def term_of_database(self) -> int:
        """The Raft term of that group, on the first node."""
        name = f'tercet_raft_term{{group="{self.group_of_database()["group"]}"}} '
        return int(float(self.nodes[0].request("GET", "/metrics")[1].decode().partition(name)[2].split()[0]))

    def make_leader(self, node: Node) -> None:
        """Has a node lead database 0 in the single layout, for as long as it runs."""
        self.tool(f"cluster transfer-leader {self.group_of_database()['group']} {node.id}")
        wait_for(f"node {node.id} to lead", lambda: self.group_of_database()["leader"] == node.id)

    def kill_leader(self, node: Node) -> None:
        """Kills a node, which must lead database 0 in the single layout."""
        leader = self.group_of_database()["leader"]
        if leader != node.id:
            raise RuntimeError(f"the leader is node {leader}, not node {node.id}")
        node.kill()

    def restart(self, *nodes: Node) -> None:
        for node in nodes:
            node.kill()
        for node in nodes:
            node.start()
        self.wait_until_ready()


@contextlib.contextmanager
def running(
    shards: int, flags: str = "", secure: bool = False, programs: Path | None = None, layout: str = "spread"
) -> Iterator[Cluster]:
    """A new cluster of the programs in a directory, by default `$TERCET_BIN`. It ends with the block."""
    with build(programs) as built:
        yield Cluster(built, f"--shards {shards} --resp-layout {layout} {flags}", secure, layout)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def running_valkey(server: Path, flags: str) -> Iterator[int]:
    """The port of a new Valkey that saves nothing. It ends with the block."""
    with build(server.parent) as built:
        port = port_of(built.address())
        built.spawn(f"{server.name} --bind 127.0.0.1 --port {port} --save '' {flags}", built.scratch / "valkey.log")
        wait_for("Valkey to listen", lambda: is_listening(port))
        yield port
