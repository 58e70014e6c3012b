"""What health checks and monitors learn about a node."""

import signal

from harness.compat.tools.nodes import wait_for
from harness.redis.cluster import running
from harness.redis.tests.support import Raw


def test_a_node_fails_its_health_check_only_without_a_majority():
    with running(1) as cluster, Raw(cluster.nodes[0]) as raw:
        assert raw("ROLE") == [b"master", 0, []]
        cluster.nodes[2].kill()
        cluster.nodes[1].process.send_signal(signal.SIGSTOP)
        wait_for("the check to fail", lambda: raw("PING").startswith("-MASTERDOWN"))
        assert raw("ROLE").startswith("-MASTERDOWN")
        assert raw("CONFIG", "GET", "databases") == [b"databases", b"16"]
        assert raw("CONFIG", "GET", "maxmemory-policy").startswith("-MASTERDOWN")
        cluster.nodes[1].process.send_signal(signal.SIGCONT)
        wait_for("the check to pass with two nodes", lambda: raw("PING") == "+PONG")


def test_wait_reports_the_copies_of_a_majority(raw):
    assert raw.pipeline(("SET", "key", 1), ("WAIT", 1, 0), ("WAIT", 5, 0)) == ["+OK", 1, 1]
    assert raw("WAIT", 1, -1) == "-ERR timeout is negative"


def test_config_reports_the_eviction_policy_of_the_selected_database():
    with running(1) as cluster, Raw(cluster.nodes[0]) as raw:

        def policy(database):
            return raw.pipeline(("SELECT", database), ("CONFIG", "GET", "maxmemory-policy"))[1][1]

        assert raw("SET", "key", 1) == "+OK"
        assert policy(0) == b"noeviction"
        for flags, expected in [("s3fifo", b"allkeys-lfu"), ("lru --budget 1MiB", b"allkeys-lru")]:
            cluster.tool(f"cache namespace set redis0 --eviction {flags}")
            assert (policy(0), policy(1)) == (expected, b"noeviction")


def test_info_counts_keys_memory_and_hits(raw):
    def hits_and_misses():
        stats = raw.info("stats")
        return int(stats["keyspace_hits"]), int(stats["keyspace_misses"])

    raw.pipeline(("SET", "a", "x" * 10_000), ("SET", "b", 1, "EX", 100), ("SET", "c", 1))
    keys, expires, average = raw.info("keyspace")["db0"].split(",")[:3]
    assert (keys, expires) == ("keys=3", "expires=1") and 90_000 <= int(average.partition("=")[2]) <= 100_000
    memory = raw.info("memory")
    assert 10_000 < int(memory["used_memory"]) < 20_000 < int(memory["maxmemory"])
    assert memory["maxmemory_policy"] == "noeviction"
    hits, misses = hits_and_misses()
    raw.pipeline(("GET", "a"), ("GET", "b"), ("GET", "absent"))
    assert hits_and_misses() == (hits + 2, misses + 1)
