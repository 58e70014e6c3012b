"""The Redis port has the same TLS, credentials and permissions as the other ports."""

import contextlib
import select
import ssl
import time
import uuid

import pytest
import redis

from harness.compat.tools.nodes import wait_for
from harness.redis.cluster import running, token_of
from harness.redis.tests.support import MIB, ONE_FROM_LUA, RELEASE, SHARDS, TIMEOUT, Raw, connect, encode


@pytest.fixture(scope="module")
def cluster():
    with running(SHARDS, "--memory 4GiB", secure=True) as cluster:
        yield cluster
        cluster.check_alive()


def open_tls(cluster):
    return Raw(cluster.nodes[0], ssl.create_default_context(cafile=cluster.ca))


@pytest.fixture
def raw(cluster):
    with open_tls(cluster) as connection:
        yield connection


@pytest.fixture
def admin(cluster):
    with open_tls(cluster) as connection:
        assert connection("AUTH", cluster.admin_token) == "+OK"
        assert connection("FLUSHALL") == "+OK"
        yield connection


def log_in(cluster, raw, permissions):
    """Authenticates the connection as a new principal, and returns its name."""
    name = f"app-{uuid.uuid4().hex}"
    cluster.tool(f"auth principal add {name} " + " ".join(f"--allow {it}" for it in permissions))
    authenticate(cluster, [raw], name)
    return name


def authenticate(cluster, connections, name):
    token = token_of(cluster.build.run(f"tercet auth token create {name}").stdout.decode())
    wait_for("the node to learn of the token", lambda: all(it("AUTH", token) == "+OK" for it in connections))


def test_plain_text_is_refused(cluster, admin):
    with Raw(cluster.nodes[0]) as plain, contextlib.suppress(ConnectionError):
        plain.socket.sendall(f"AUTH {cluster.admin_token}\r\nSET key 1\r\n".encode())
        assert b"+OK" not in plain.input.read()
    assert admin("GET", "key") is None


def test_the_eviction_policy_needs_a_permission_on_its_database(cluster, raw):
    log_in(cluster, raw, ["cache:read=redis1/pages/"])
    assert raw("CONFIG", "GET", "maxmemory-policy").startswith("-NOPERM")
    assert raw.pipeline(("SELECT", 1), ("CONFIG", "GET", "maxmemory-policy"))[1][1] == b"noeviction"


def test_commands_need_a_valid_token(cluster, raw):
    assert raw("GET", "key").startswith("-NOAUTH ")
    assert raw("HELLO", 3).startswith("-NOAUTH ")
    for attempt in [("AUTH", "wrong"), ("AUTH", "admin", "wrong"), ("HELLO", 3, "AUTH", "admin", "wrong")]:
        assert raw(*attempt).startswith("-WRONGPASS ")
    for command in [("SET", "key", 1), ("EVAL", "return 1", 0), ("KEYS", "*"), ("FLUSHALL",), ("INFO",)]:
        assert raw(*command).startswith("-NOAUTH "), command
    assert raw.pipeline(("AUTH", cluster.admin_token), ("SET", "key", 1)) == ["+OK", "+OK"]
    assert raw("RESET") == "+RESET"
    assert raw("GET", "key").startswith("-NOAUTH ")


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("username", [None, "admin"])
def test_redis_py_connects_with_tls_and_a_token(cluster, protocol, username):
    options = {"ssl": True, "ssl_ca_certs": str(cluster.ca), "protocol": protocol, "username": username}
    with connect(cluster.nodes[1], password=cluster.admin_token, **options) as client, client.lock("job", timeout=60):
        client.set("large", b"x" * 500_000)
        assert client.get("large") == b"x" * 500_000
    with connect(cluster.nodes[1], password="wrong", **options) as client, pytest.raises(redis.AuthenticationError):
        client.ping()


def test_permissions_apply_to_the_stored_key(cluster, raw, admin):
    admin("MSET", "theirs", 1, "shared/a", 2)
    log_in(cluster, raw, ["cache:read,cache:write=redis0/mine/", "cache:read=redis0/shared/"])
    assert raw("SET", "mine/a", 3) == "+OK"
    assert raw("MGET", "mine/a", "shared/a") == [b"3", b"2"]
    for command in [
        ("GET", "theirs"),
        ("TTL", "theirs"),
        ("MGET", "mine/a", "theirs"),
        ("DEL", "shared/a"),
        ("EXPIRE", "shared/a", 0),
        ("MSET", "mine/a", 0, "theirs", 0),
        ("FLUSHDB",),
    ]:
        assert str(raw(*command)).startswith("-NOPERM "), command
    assert b"theirs" not in raw("KEYS", "*")
    assert raw("SELECT", 1) == "+OK"
    assert raw("SET", "mine/a", 1).startswith("-NOPERM ")
    assert admin("MGET", "theirs", "shared/a", "mine/a") == [b"1", b"2", b"3"]


def test_a_refused_command_does_not_affect_its_pipeline(cluster, raw, admin):
    log_in(cluster, raw, ["cache:read,cache:write=redis0/{t}mine"])
    first, refused, last = raw.pipeline(("INCR", "{t}mine"), ("INCR", "{t}theirs"), ("INCR", "{t}mine"))
    assert (first, refused[:7], last) == (1, "-NOPERM", 2)


def test_a_principal_that_may_only_write_learns_no_value(cluster, raw, admin):
    admin("SET", "key", "secret")
    log_in(cluster, raw, ["cache:write=redis0/"])
    for command in [("GET", "key"), ("GETSET", "key", 1), ("SET", "key", 1, "GET"), ("GETDEL", "key")]:
        assert raw(*command).startswith("-NOPERM "), command
    assert raw("SET", "key", 1) == "+OK"


def test_scripts_need_their_own_permission_and_gain_no_other(cluster, raw, admin):
    script, keys = "return redis.call('incr', KEYS[1])", "cache:read,cache:write=redis0/mine/"
    sha = admin("SCRIPT", "LOAD", script)
    log_in(cluster, raw, [keys])
    for command in [("EVAL", script, 1, "mine/a"), ("EVALSHA", sha, 1, "mine/a"), ("SCRIPT", "LOAD", script)]:
        assert raw(*command).startswith("-NOPERM "), command
    log_in(cluster, raw, [keys, "script:run"])
    assert raw("EVALSHA", sha, 1, "mine/a") == 1
    assert raw("EVALSHA", sha, 1, "theirs").startswith("-NOPERM ")
    assert admin("MGET", "mine/a", "theirs") == [b"1", None]


def test_undeclared_keys_need_permissions_too(cluster, raw, admin):
    admin("MSET", "{t}shared", 1, "{t}inbox", 2, "{t}theirs", 3)
    log_in(cluster, raw, ["cache:read=redis0/{t}shared", "cache:write=redis0/{t}inbox", "script:run"])
    call = ("EVAL", "return redis.call(ARGV[1], ARGV[2])", 1, "{t}shared-declared")
    assert raw(*call, "GET", "{t}shared") == b"1"
    for command in [("DEL", "{t}shared"), ("DEL", "{t}inbox"), ("GET", "{t}theirs")]:
        assert raw(*call, *command).startswith("-NOPERM "), command
    assert admin("DBSIZE") == 3


def test_permissions_apply_to_long_keys(cluster, raw, admin):
    mine, theirs = (owner + "/" + "x" * 1000 + "{t}" for owner in ("mine", "theirs"))
    admin("SET", theirs, 1)
    log_in(cluster, raw, ["cache:read,cache:write=redis0/mine/"])
    assert raw.pipeline(("INCR", mine), ("KEYS", "*")) == [1, [mine.encode()]]
    assert raw("GET", theirs).startswith("-NOPERM ")


def test_removing_a_principal_reaches_its_open_connection(cluster, raw):
    def is_refused():
        try:
            return raw("SET", "key", 1).startswith(("-NOAUTH ", "-NOPERM ", "-WRONGPASS "))
        except ConnectionError:
            return True

    name = log_in(cluster, raw, ["cache:write"])
    assert not is_refused()
    cluster.tool(f"auth principal remove {name}")
    assert wait_for("the revocation", is_refused)


def test_a_refused_command_discards_its_transaction(cluster, raw, admin):
    log_in(cluster, raw, ["cache:read,cache:write=redis0/{t}mine"])
    result = raw.pipeline(("MULTI",), ("INCR", "{t}mine"), ("INCR", "{t}theirs"), ("EXEC",))[-1]
    assert result.startswith("-EXECABORT Transaction discarded because of: NOPERM ")
    assert admin("GET", "{t}mine") is None


def test_a_busy_client_must_authenticate_in_time_too(raw):
    began = time.monotonic()
    with pytest.raises((ConnectionError, ssl.SSLError)):
        while True:
            raw.socket.sendall(b"PING\r\n" * 1000)
    assert time.monotonic() - began < 18


@contextlib.contextmanager
def crowd(cluster, count):
    """Connections of one new principal."""
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(open_tls(cluster)) for _ in range(count)]
        name = log_in(cluster, connections[0], ["cache:read,cache:write", "script:run"])
        authenticate(cluster, connections, name)
        yield connections


def test_endless_scripts_of_one_principal_do_not_delay_those_of_another(cluster, admin):
    assert admin("EVAL", ONE_FROM_LUA, 1, "key") == 1
    with crowd(cluster, 24) as busy:
        for n, connection in enumerate(busy):
            connection.socket.sendall(encode("EVAL", "while true do end", 1, f"busy{n}"))
        assert select.select([it.socket for it in busy], [], [], TIMEOUT)[0]
        assert admin("EVAL", ONE_FROM_LUA, 1, "key") == 1
        # In the order of arrival, 17 of them would have had to end first.
        assert len(select.select([it.socket for it in busy], [], [], 0)[0]) <= 12
        assert all(it.read().startswith("-") for it in busy)


def test_the_buffers_of_one_principal_do_not_disconnect_another(cluster, admin):
    value = b"x" * MIB
    assert admin("SET", "large", value) == "+OK"
    with crowd(cluster, 12) as greedy:

        def queue_mib(connection, count):
            """Returns whether the connection has survived."""
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                return all(connection("SET", "key", value) == "+QUEUED" for _ in range(count))

        assert all(it("MULTI") == "+OK" for it in greedy)
        survivors = [it for it in greedy if queue_mib(it, 50)]
        assert 0 < len(survivors) < len(greedy)
        assert admin("MULTI") == "+OK"
        assert queue_mib(admin, 50)
        assert admin("DISCARD") == "+OK"
        assert admin("GET", "large") == value


def test_a_connection_checks_each_key_and_notices_a_revoked_token(cluster, raw, admin):
    name = log_in(cluster, raw, ["cache:read=redis0/mine/", "cache:write=redis0/mine/own/"])
    for command in [("GET", "theirs"), ("SET", "mine/shared", 1), ("EVAL", RELEASE, 1, "mine/own/lock", "token")]:
        assert raw("SET", "mine/own/key", 1) == "+OK"
        assert raw(*command).startswith("-NOPERM"), command
    assert admin("KEYS", "*") == [b"mine/own/key"]
    assert raw("GET", "mine/key") is None
    cluster.tool(f"auth principal remove {name}")

    def is_refused():
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            return raw("GET", "mine/key") is not None
        return True

    wait_for("the node to learn of the removal", is_refused)


def test_info_shows_only_the_databases_that_the_caller_may_see(cluster, raw, admin):
    admin.pipeline(("SET", "key", 1), ("SELECT", 1), ("SET", "key", 1))
    log_in(cluster, raw, ["cache:read=redis1/"])
    assert raw("SELECT", 1) == "+OK"
    assert (list(raw.info("keyspace")), list(admin.info("keyspace"))) == (["db1"], ["db0", "db1"])
