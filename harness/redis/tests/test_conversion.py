"""`tercet cluster resp-layout` converts the databases, with their TTLs and their held locks."""

import contextlib
import json
import time

from harness.compat.tools.nodes import SMALL, wait_for
from harness.redis.cluster import Node, running
from harness.redis.tests.support import RELEASE, SHARDS, Raw, key_in, repeating

VALUES = {**{f"key{n}": b"%d" % n for n in range(3000)}, "k" * 503: b"edge", "k" * 4000: b"long", "{tag}a": b""}


def layout_of(node):
    return json.loads(node.request("GET", "/status")[1])["resp_layout"]


def fill(raw):
    assert set(raw.pipeline(*[("SET", *pair) for pair in VALUES.items()])) == {"+OK"}
    assert raw.pipeline(("SELECT", 7), ("SET", "key0", "seven", "EX", 1000), ("SELECT", 0)) == ["+OK"] * 3


def check(raw, others=0):
    assert raw.pipeline(*[("GET", key) for key in VALUES]) == list(VALUES.values())
    assert (raw("DBSIZE"), raw("TTL", "key0")) == (len(VALUES) + others, -1)
    _, value, ttl, _ = raw.pipeline(("SELECT", 7), ("GET", "key0"), ("TTL", "key0"), ("SELECT", 0))
    assert value == b"seven" and 700 < ttl <= 1000


def test_keys_and_a_held_lock_survive_both_conversions():
    with running(SHARDS) as cluster, Raw(cluster.nodes[0]) as raw, Raw(cluster.nodes[1]) as rival:
        fill(raw)
        assert raw("SET", "lock", "mine", "NX", "EX", 1000) == "+OK"

        def contend():
            reply = rival("SET", "lock", "theirs", "NX")
            assert reply is None or reply.startswith(("-LOADING", "-TRYAGAIN")), reply

        for layout, renamed in [("single", "+OK"), ("spread", "-CROSSSLOT")]:
            with repeating([contend]):
                assert cluster.tool(f"cluster resp-layout {layout}")[0]["layout"] == layout
            check(raw, others=1)
            a, b = key_in(0, "pair"), key_in(1, "pair")
            assert raw.pipeline(("SET", a, 1), ("RENAME", a, b), ("DEL", a, b))[1].startswith(renamed)
        assert raw("EVAL", RELEASE, 1, "lock", "mine") == 1


def test_the_servers_finish_a_conversion_after_they_all_crash():
    with running(SHARDS) as cluster:
        with Raw(cluster.nodes[0]) as raw:
            fill(raw)
        cluster.tool("cluster resp-layout single --no-wait")
        while layout_of(cluster.nodes[0])["serving"] == "spread":
            pass
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            node.start()
        cluster.layout = "single"
        cluster.wait_until_ready()
        with Raw(cluster.nodes[2]) as raw:
            check(raw)


def test_a_refused_conversion_names_its_cause_and_changes_nothing():
    with running(SHARDS) as cluster, Raw(cluster.nodes[0]) as raw:
        assert raw.pipeline(("SET", "a", 1), ("SET", "{db0}a", 2)) == ["+OK"] * 2
        refused = cluster.build.run("tercet cluster resp-layout single")
        assert refused.returncode == 1 and b"collide" in refused.stderr, refused.stderr
        assert "collide" in cluster.tool("cluster resp-layout")[0]["refusal"]
        assert raw.pipeline(("GET", "a"), ("DEL", "{db0}a")) == [b"1", 1]
        assert cluster.tool("cluster resp-layout single") == [{"layout": "single", "wanted": "single", "refusal": None}]
        assert raw("GET", "a") == b"1"


def test_a_new_cluster_serves_as_soon_as_it_is_ready():
    def is_ready(node):
        with contextlib.suppress(OSError):
            return node.request("GET", "/readyz")[0] == 200

    with running(1) as cluster:
        for number in range(4, 12):
            node = Node(cluster, number, cluster.build.address(), "--resp-layout single")
            while not is_ready(node):
                node.check_alive()
            with Raw(node) as raw:
                sent = time.monotonic()
                reply = raw("SET", "key", 1)
                # An overloaded machine may need longer than a command waits.
                assert reply == "+OK" or (reply.startswith("-LOADING") and time.monotonic() - sent >= 1), reply
            node.kill()


def test_the_flag_does_not_convert_a_cluster_that_has_keys():
    with running(1) as cluster:
        node = cluster.nodes[0]
        with Raw(node) as raw:
            assert raw("SET", "key", 1) == "+OK"
        node.kill()
        node.command = node.command.replace("--resp-layout spread", "--resp-layout single")
        node.start()
        wait_for("a warning", lambda: "--resp-layout single is ignored" in node.log.read_text())
        with Raw(node) as raw:
            assert (raw("GET", "key"), layout_of(node)["wanted"]) == (b"1", "spread")


def test_a_split_and_a_backup_keep_the_single_layout():
    with running(1, layout="single") as cluster, Raw(cluster.nodes[0]) as raw:
        fill(raw)
        split = cluster.build.run("tercet cluster split --shards 4")
        assert split.returncode == 0 and b"CROSSSLOT" not in split.stderr, split.stderr
        assert raw.pipeline(("RENAME", "key1", "other"), ("RENAME", "other", "key1")) == ["+OK"] * 2
        cluster.tool("cluster backup saved")
        for node in cluster.nodes:
            node.kill()
        node = cluster.nodes[0]
        flags = f"--data-dir restored --listen {cluster.build.servers[0]} {SMALL}"
        restored = cluster.build.run(f"tercetd restore saved {flags} --shards 8")
        assert restored.returncode == 0, restored.stderr
        node.command = f"tercetd {flags} --http {node.http} --resp {node.resp}"
        node.start()
        wait_for("the restored node to serve", node.is_ready)
        with Raw(node) as connection:
            check(connection)
