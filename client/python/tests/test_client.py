"""Connections, errors, failover, security and type information."""

import functools
import math
import pickle
import signal
import subprocess
import sys
import time
from datetime import timedelta

import pytest
from support import PATIENT

import tercet
from harness.compat.tools.nodes import TIMEOUT, Node, build, pause, wait_for


def test_the_environment_names_the_default_servers(new_client, cluster, name, monkeypatch):
    monkeypatch.delenv("TERCET_SERVERS", raising=False)
    with pytest.raises(tercet.InvalidArgument, match="TERCET_SERVERS"):
        new_client().connect()
    monkeypatch.setenv("TERCET_SERVERS", ",".join(cluster.servers))
    assert new_client().cache.increment(name) == 1


def test_callers_share_a_failure_to_connect(new_client, cluster, name, threads):
    client, begun = new_client(cluster.address(), deadline=1), time.monotonic()
    errors = [call.exception() for call in [threads.submit(client.cache.get, name) for _ in range(16)]]
    assert all(isinstance(error, tercet.ConnectError) and isinstance(error, ConnectionError) for error in errors)
    assert time.monotonic() - begun < 8


def test_closing_releases_locks_and_refuses_calls(client, other, name):
    guard = client.lock(name).acquire()
    client.close()
    other.lock(name, wait=0).acquire().release()
    assert not guard.valid
    with pytest.raises(tercet.Closed):
        client.cache.get(name)


def test_bad_arguments_raise_exceptions(client, name):
    out_of_range = [
        lambda: client.cache.get(""),
        lambda: client.cache.put(name, b"x" * (2**20 + 1)),
        lambda: client.cache.put(name, "", if_absent=True, if_version=1),
        lambda: client.cache.read([]),
        lambda: client.cache.watch(name).next(-1),
        lambda: client.batch().commit(),
        lambda: next(client.queue(name).consume(visibility=0)),
        *(lambda ttl=ttl: client.cache.put(name, "", ttl=ttl) for ttl in (-1, 0, math.nan, math.inf)),
        *(lambda wait=wait: client.lock(name, wait=wait).acquire() for wait in (-1, math.nan)),
    ]
    for call in out_of_range:
        with pytest.raises(tercet.InvalidArgument):
            call()
    for value in 7, None, [1, 2]:
        with pytest.raises(TypeError, match="str or bytes"):
            client.cache.put(name, value)
    assert client.cache.get(name) is None


def test_the_version_is_that_of_the_programs(cluster):
    assert tercet.__version__ in cluster.run("tercet --version").stdout.decode().split()


def test_exceptions_survive_pickling(other, name):
    version = other.cache.put(name, "")
    with pytest.raises(tercet.TercetError) as refused:
        other.cache.put(name, "", if_absent=True)
    copy = pickle.loads(pickle.dumps(refused.value))
    assert (type(copy), copy.code, copy.version) == (tercet.VersionMismatch, "version-mismatch", version)
    assert str(copy) == str(refused.value)


def test_locks_workers_and_watches_survive_a_killed_leader(new_client, name):
    with build() as cluster:
        nodes = cluster.cluster(3, PATIENT)
        client = new_client(cluster.servers, session_ttl=30)
        guard, watch, queue = client.lock(name).acquire(), client.cache.watch(name), client.queue(name)
        messages = queue.consume()
        peers = ",".join(f"{node.id}={node.address}" for node in nodes)

        def leader_of(shard):
            return next(it["leader"] for it in cluster.tool("status")["shards"] if it["shard"] == shard)

        # The name is in one of the two shards.
        for shard in 0, 1:
            queue.push(f"before {shard}", under=guard)
            message = next(messages)
            killed = nodes[wait_for("a leader", functools.partial(leader_of, shard)) - 1]
            killed.process.kill()
            killed.process.wait()

            assert client.cache.increment(name) == shard + 1 == int(watch.next().value)
            assert message.body == f"before {shard}".encode()
            message.ack()

            nodes[killed.id - 1] = restarted = Node(cluster, killed.id, killed.address, f"--peers {peers} {PATIENT}")
            wait_for("the restarted node", restarted.is_ready)
        queue.push("after", under=guard)
        assert next(messages).body == b"after"
        guard.release()
        client.close()


def test_an_unreachable_cluster_loses_locks_and_fails_calls(new_client, name):
    with build() as cluster:
        (node,) = cluster.cluster(1)
        client = new_client(cluster.servers, session_ttl=2, deadline=2)
        guard = client.lock(name).acquire()
        pause(node.process)
        with pytest.raises(tercet.OutcomeUnknown):
            client.cache.put(name, "unanswered")
        assert isinstance(guard.wait_lost(TIMEOUT), tercet.LockLost)
        with pytest.raises(tercet.DeadlineExceeded):
            client.cache.get(name)
        node.process.send_signal(signal.SIGCONT)


@pytest.fixture(scope="module")
def secure():
    with build() as cluster:
        address = cluster.address()
        cluster.run(f"tercet init --dir . --servers {address}").check_returncode()
        cluster.servers = [f"@{cluster.scratch}/admin.tercet"]
        Node(cluster, 1, address, f"--peers 1={address} --node-secret node-secret.pem")
        add = "tercet auth principal add app --allow cache:write=app/"
        wait_for("the node", lambda: cluster.run(add).returncode == 0)
        yield cluster, address


def test_tls_and_tokens_are_enforced(new_client, secure):
    cluster, address = secure
    new_client(cluster.servers).cache.put("admin/key", "secret")
    servers = cluster.run("tercet auth token create app").stdout.decode().strip()
    app = new_client(servers)
    app.cache.put("app/key", "allowed")
    with pytest.raises(tercet.AccessDenied):
        app.cache.get("admin/key")
    with pytest.raises(tercet.AccessDenied):
        new_client("tercets://" + servers.partition("@")[2]).connect()
    with pytest.raises((tercet.AccessDenied, tercet.ConnectError)):
        new_client(address, deadline=1).connect()


def test_cached_results_stay_under_the_prefix_of_their_tenant(secure):
    cluster, _ = secure
    calls = []

    def count():
        calls.append(None)
        return len(calls)

    for number, tenant in enumerate(["shop", "blog"], 1):
        allow = f"lock:use,cache:read,cache:write={tenant}/"
        cluster.run(f"tercet auth principal add {tenant} --allow {allow}").check_returncode()
        servers = cluster.run(f"tercet auth token create {tenant}").stdout.decode().strip()
        with tercet.Client(servers, deadline=TIMEOUT) as client:
            cached = client.cache.cached(keep_stale=60)(count)
            assert cached() == cached() == number
            keys = sorted(client.cache.keys())
            assert [key.split("/")[:3] for key in keys] == [[tenant, ".tercet", it] for it in ("cached", "fill")]


def test_the_installed_package_has_types(tmp_path):
    (tmp_path / "use.py").write_text(
        "import tercet, tercet.asyncio\n"
        "async def main(blocking: tercet.Client, other: tercet.asyncio.Client) -> None:\n"
        "    value: bytes | None = blocking.cache.get('a') or await other.cache.get('a')\n"
        "    fence: str = blocking.lock('a').acquire().fence\n"
    )

    def run(*command):
        return subprocess.run([sys.executable, "-m", *command], cwd=tmp_path, capture_output=True, text=True).stdout

    errors = [line for line in run("mypy", "--strict", "use.py").splitlines() if ": error:" in line]
    assert len(errors) == 1 and errors[0].startswith("use.py:4: error: Incompatible types")
    assert run("mypy.stubtest", "tercet._native").startswith("Success")


def test_bad_arguments_name_their_fault(client, name):
    for call in [
        lambda: client.queue(name).push("body", priority=256),
        lambda: client.semaphore(name, -1).acquire(),
        lambda: next(client.queue(name).consume(prefetch=-1)),
        lambda: client.cache.put(name, "value", if_version=-1),
        lambda: client.cache.increment(name, 1 << 63),
    ]:
        with pytest.raises(tercet.InvalidArgument, match="expected an integer from"):
            call()
    for ttl, shown in [(timedelta(days=60), "60d"), (float("inf"), "more than 136 years")]:
        with pytest.raises(tercet.InvalidArgument, match=f"1ms to 30d; got {shown}"):
            client.cache.put(name, "value", ttl=ttl)
    with pytest.raises(TypeError, match="needs the guard"):
        client.cache.put(name, "value", under=client.lock(name))
    with pytest.raises(TypeError, match="list of keys"):
        client.cache.read(name)


def test_a_timedelta_is_a_duration(new_client, cluster, name):
    minute, moment = timedelta(minutes=1), timedelta(milliseconds=50)
    client = new_client(cluster.servers, session_ttl=minute, deadline=minute)
    with client.lock(name, wait=minute, lease=minute / 2) as guard:
        assert guard.wait_lost(moment) is None and 0 < guard.remaining < 30
    assert list(client.queue(name).consume(visibility=minute, idle=moment)) == []
    client.cache.put(name, "brief", ttl=moment)
    wait_for("the expiry", lambda: client.cache.get(name) is None)
    with pytest.raises(tercet.InvalidArgument):
        client.cache.put(name, "", ttl=-minute)
