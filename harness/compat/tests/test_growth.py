"""An operator splits the shards of clusters with a non-voting node, a full disk, or TLS between unequal nodes."""

import contextlib
import http.client
import shutil
import ssl
import subprocess
import time
import unittest
import urllib.parse
from pathlib import Path

from harness.compat.tools import nodes

KEYS = [f"key-{number}" for number in range(12)]
PATIENT = "--election-timeout-min-ms 600 --election-timeout-max-ms 1200"
OWN_MOUNTS = ["unshare", "--map-root-user", "--mount"]


def put_keys(build):
    for key in KEYS:
        build.tool(f"cache put {key} value-of-{key}")


def missing_keys(build):
    return [key for key in KEYS if build.run(f"tercet cache get {key}").stdout != f"value-of-{key}".encode()]


class SecureNode(nodes.Node):
    """A node with the secret that `tercet init` has written, and as many cores as its id."""

    def __init__(self, build, node, address, flags):
        self.tls = ssl.create_default_context(cafile=build.scratch / "ca.pem")
        self.token = urllib.parse.urlsplit((build.scratch / "admin.tercet").read_text()).username
        size = f"--cores {node} --shards 3"
        super().__init__(build, node, address, f"--node-secret node-secret.pem {PATIENT} {flags}", size)

    def get(self, path):
        connection = http.client.HTTPSConnection(self.http, timeout=nodes.TIMEOUT, context=self.tls)
        with contextlib.closing(connection):
            connection.request("GET", path, headers={"Authorization": f"Bearer {self.token}"})
            answer = connection.getresponse()
            return answer.status, answer.read()


def entries_by_shard(node):
    return {it["shard"]: it["machine"]["lines"] for it in node.status()["groups"] if it["shard"] is not None}


class Growth(unittest.TestCase):
    def test_a_non_voting_node_gets_both_halves_even_if_it_is_down_during_the_split(self):
        with nodes.build() as build:
            (voter,) = build.cluster(1, PATIENT)
            address = build.address()
            flags = f"--peers 1={voter.address},2={address} --zone far --non-voting {PATIENT}"
            distant = nodes.Node(build, 2, address, flags)
            nodes.wait_for("node 2 to listen", distant.is_live)
            build.tool(f"cluster add-node {address}")
            put_keys(build)

            def await_copies(shards):
                def is_copied():
                    entries = entries_by_shard(voter)
                    is_whole = len(entries) == shards and sum(entries.values()) == len(KEYS)
                    return is_whole and distant.is_ready() and entries_by_shard(distant) == entries

                nodes.wait_for(f"the non-voting node to have {shards} shards", is_copied)
                groups = build.tool("cluster status")["groups"][1:]
                self.assertEqual([it["non_voting"] for it in groups], [[2]] * shards)

            self.assertEqual(build.tool("cluster split")["shards"], 4)
            await_copies(4)
            distant.stop()
            # Otherwise the command would wait until the new shards have their non-voting replicas.
            build.tool("cluster split --no-wait")
            nodes.wait_for("the split", lambda: voter.status()["shards"] == 8)
            distant = nodes.Node(build, 2, address, flags)
            await_copies(8)
            self.assertEqual(missing_keys(build), [])

    def test_a_split_is_refused_for_too_little_disk_space_and_succeeds_with_more(self):
        if subprocess.run([*OWN_MOUNTS, "true"]).returncode != 0:
            self.skipTest("a small file system needs root or user namespaces")
        with nodes.build() as build:
            plain = build.command
            mount = 'mkdir node-1 && mount -t tmpfs -o size=128m tmpfs node-1 && exec "$@"'
            build.command = lambda line: [*OWN_MOUNTS, "sh", "-c", mount, "sh", *plain(line)]
            (node,) = build.cluster(1, PATIENT)
            build.command = plain
            put_keys(build)
            for number in range(8):
                build.tool(f"cache put {{large}}/{number} -", bytes(500_000))

            filler = Path(f"/proc/{node.process.pid}/cwd/node-1/filler")

            def has_stopped_growing():
                before = shutil.disk_usage(filler.parent).free
                time.sleep(2)
                return shutil.disk_usage(filler.parent).free == before

            # The node prepares log segments in the background.
            nodes.wait_for("the node's files to stop growing", has_stopped_growing)

            # On a slow machine it may begin another one meanwhile, so measure before each step.
            with filler.open("wb", buffering=0) as file:
                while (spare := shutil.disk_usage(filler.parent).free - (4 << 20)) > 0:
                    file.write(bytes(min(spare, 1 << 20)))

            # The node measures its free space once a second.
            time.sleep(3)
            refused = build.run("tercet cluster split")
            self.assertEqual(refused.returncode, 1)
            self.assertRegex(refused.stderr.decode(), r"node 1 needs \d+ MiB of disk space to split shard \d")
            status = build.tool("cluster status")
            self.assertEqual((status["shards"], status["split"]), (2, None))

            filler.unlink()
            nodes.wait_for("the split", lambda: build.run("tercet cluster split --shards 4").returncode == 0)
            self.assertEqual(build.tool("cluster status")["shards"], 4)
            self.assertEqual(missing_keys(build), [])

    def test_nodes_with_1_2_and_3_engines_replicate_and_split_over_tls(self):
        with nodes.build() as build:
            addresses = {node: build.address() for node in (1, 2, 3)}
            build.rows(f"init --servers {','.join(addresses.values())}")
            build.servers = ["@admin.tercet"]
            cluster = [SecureNode(build, 1, addresses[1], f"--peers 1={addresses[1]}")]
            nodes.wait_for("node 1 to serve", cluster[0].is_ready)
            for node in (2, 3):
                flags = f"--peers 1={addresses[1]},{node}={addresses[node]}"
                cluster.append(SecureNode(build, node, addresses[node], flags))
                nodes.wait_for(f"node {node} to listen", cluster[-1].is_live)
                build.tool(f"cluster add-node {addresses[node]}")
            put_keys(build)

            self.assertEqual(build.tool("cluster split")["shards"], 6)
            for node in cluster:
                nodes.wait_for("every key", lambda node=node: sum(entries_by_shard(node).values()) == len(KEYS))
                self.assertEqual(node.status()["engines"], node.id)
                self.assertRegex(node.get("/metrics")[1].decode(), r"(?m)^tercet_peer_links_plain\S* 0(\.0)?$")

            # Every majority now consists of the nodes with 2 and 3 engines.
            cluster[0].stop()
            self.assertEqual(missing_keys(build), [])
            put_keys(build)
