"""Pub/sub across nodes and leader changes, and the permissions of channels."""

import contextlib
import ssl

import pytest

from harness.compat.tools.nodes import wait_for
from harness.redis.cluster import running
from harness.redis.tests.support import MIB, SHARDS, Raw, add_tenant, logged_in, repeating


@pytest.fixture(scope="module")
def shared_cluster():
    with running(SHARDS, layout="single") as cluster:
        yield cluster


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def subscribed(raw, name, command="SUBSCRIBE"):
    assert raw(command, name)[:2] == [command.lower().encode(), name.encode()]
    return raw


def texts(subscriber, count):
    return [subscriber.read()[-1] for _ in range(count)]


def texts_until(subscriber, last):
    """The messages before the last one, and whether the connection has lasted until that."""
    found = []
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        while (text := subscriber.read()[-1]) != last:
            found.append(text)
        return found, True
    return found, False


def test_messages_reach_all_nodes_from_all_nodes_and_databases(cluster, stack):
    plain = [subscribed(stack.enter_context(Raw(node)), "news.a") for node in cluster.nodes]
    patterns = [subscribed(stack.enter_context(Raw(node)), "news.*", "PSUBSCRIBE") for node in cluster.nodes]
    for database, node in enumerate(cluster.nodes * 2):
        with Raw(node) as publisher:
            assert publisher("SELECT", database) == "+OK"
            # The reply counts the subscriptions at the publisher's node.
            replies = publisher.pipeline(*[("PUBLISH", it, database) for it in ("other", "news.b", "news.a")])
            assert replies == [0, 1, 2]
        text = b"%d" % database
        assert [it.read() for it in plain] == [[b"message", b"news.a", text]] * 3
        for channel in (b"news.b", b"news.a"):
            assert [it.read() for it in patterns] == [[b"pmessage", b"news.*", channel, text]] * 3


def test_a_subscriber_gets_exactly_the_messages_between_its_commands(cluster, raw):
    with Raw(cluster.nodes[1]) as subscriber:
        for n in range(10):
            assert raw("PUBLISH", "news", "before") == 0
            subscribed(subscriber, "news")
            raw("PUBLISH", "news", n)
            assert subscriber("UNSUBSCRIBE") == [b"message", b"news", b"%d" % n]
            assert subscriber.read() == [b"unsubscribe", b"news", 0]


def test_scripts_and_transactions_publish_only_after_their_commit(cluster, raw):
    script = "redis.call('publish', 'news', ARGV[1]) return redis.call('incr', 'count')"
    with subscribed(Raw(cluster.nodes[1]), "news") as subscriber, Raw(cluster.nodes[2]) as other:
        for n in range(1, 21, 2):
            raw.send("EVAL", script, 0, n)
            assert texts(subscriber, 1) == [other("GET", "count")] == [b"%d" % raw.read()]
            assert raw.transaction(("PUBLISH", "news", n + 1), ("INCR", "count"))[1] == n + 1
            assert texts(subscriber, 1) == [b"%d" % (n + 1)]

        assert (raw("WATCH", "count"), other("INCR", "count")) == ("+OK", 21)
        assert raw.transaction(("PUBLISH", "news", "aborted")) is None
        assert raw.pipeline(("MULTI",), ("PUBLISH", "news", "discarded"), ("DISCARD",))[-1] == "+OK"
        assert raw("EVAL", "redis.call('publish', 'news', 'stopped') while true do end", 0).startswith("-")
        raw("PUBLISH", "news", "end")
        assert texts_until(subscriber, b"end") == ([], True)


def test_messages_have_no_gap_or_duplicate_through_the_loss_of_the_leader(stack):
    with running(SHARDS, layout="single") as cluster, Raw(cluster.nodes[0]) as raw:
        *survivors, victim = cluster.nodes
        cluster.make_leader(victim)
        subscribers = [subscribed(stack.enter_context(Raw(node)), "news") for node in survivors]
        # A message has the number of its commit, so one whose outcome is unknown makes no gap.
        script, acknowledged = "local n = redis.call('incr', 'count') redis.call('publish', 'news', n) return n", [0]

        def publish():
            if isinstance(reply := raw("EVAL", script, 0), int):
                acknowledged.append(reply)

        def wait_for_messages():
            goal = acknowledged[-1] + 50
            wait_for("50 messages", lambda: acknowledged[-1] >= goal)

        with repeating([publish]):
            wait_for_messages()
            cluster.kill_leader(victim)
            wait_for_messages()
        raw("PUBLISH", "news", "end")
        expected = [b"%d" % n for n in range(1, int(raw("GET", "count")) + 1)]
        assert [texts_until(it, b"end") for it in subscribers] == [(expected, True)] * 2


def test_a_subscriber_that_does_not_read_is_disconnected_and_others_carry_on(cluster, raw):
    node, sent = cluster.nodes[1], []
    with subscribed(Raw(node), "news") as idle, subscribed(Raw(node), "news") as reader, Raw(node) as observer:
        while observer("PUBSUB", "NUMSUB", "news") == [b"news", 2]:
            assert len(sent) < 200
            sent.append(b"%3d" % len(sent) + b"x" * (MIB // 2))
            assert raw("PUBLISH", "news", sent[-1]) == 0
            assert texts(reader, 1) == sent[-1:]
        found, has_lasted = texts_until(idle, sent[-1])
        # The connection may end within a message.
        assert not has_lasted and found[:-1] == sent[: len(found)][:-1]
        raw("PUBLISH", "news", "end")
        assert texts(reader, 1) == [b"end"]


def test_no_permission_on_keys_or_scripts_covers_channels(secure_cluster):
    _, token = add_tenant(secure_cluster, ["cache:read,cache:write,cache:manage", "script:run"])
    with logged_in(secure_cluster.nodes[0], token) as raw:
        script = "return redis.call('publish', 'news', 1)"
        for command in [("PUBLISH", "news", 1), ("SUBSCRIBE", "news"), ("PSUBSCRIBE", "*"), ("EVAL", script, 0)]:
            assert str(raw(*command)).startswith("-NOPERM "), command
        assert raw.transaction(("SET", "key", 1), ("PUBLISH", "news", 1)).startswith("-EXECABORT ")
        assert raw("GET", "key") is None


def test_permissions_apply_to_the_start_of_a_channel_or_pattern(secure_cluster, stack):
    node = secure_cluster.nodes[0]
    _, token = add_tenant(secure_cluster, ["channel:publish=out.", "channel:subscribe=in.", "script:run"])
    tokens = [token, token, secure_cluster.admin_token, secure_cluster.admin_token]
    raw, subscriber, admin, witness = (stack.enter_context(logged_in(node, it)) for it in tokens)
    subscribed(subscribed(witness, "secret"), "*", "PSUBSCRIBE")
    script = "redis.call('publish', ARGV[1], 'scripted') return 'sent'"

    for command in [
        ("PUBLISH", "in.a", 1),
        ("EVAL", script, 0, "in.a"),
        ("SUBSCRIBE", "out.a"),
        ("SUBSCRIBE", "in.a", "secret"),
        *(("PSUBSCRIBE", it) for it in ("*", "in*", "i?.a", "[io]n.a")),
    ]:
        assert str(raw(*command)).startswith("-NOPERM "), command
    assert raw.pipeline(("PUBLISH", "out.a", "plain"), ("EVAL", script, 0, "out.b")) == [1, b"sent"]
    assert texts(witness, 2) == [b"plain", b"scripted"]

    subscribed(subscribed(subscriber, "in.a"), "in.b*", "PSUBSCRIBE")
    admin.pipeline(*[("PUBLISH", it, it) for it in ("secret", "in.a", "out.a", "in.bc")])
    assert texts(subscriber, 2) == [b"in.a", b"in.bc"]
    assert raw.pipeline(("PUBSUB", "CHANNELS"), ("PUBSUB", "NUMSUB", "secret")) == [[b"in.a"], [b"secret", 0]]


@pytest.mark.parametrize("change", ["auth role set {} --allow channel:subscribe=kept", "auth principal remove {}"])
def test_a_revocation_disconnects_a_subscriber(secure_cluster, change):
    name, token = add_tenant(secure_cluster, ["channel:subscribe"])
    with subscribed(logged_in(secure_cluster.nodes[1], token), "news") as subscriber:
        secure_cluster.tool(change.format(name))
        assert texts_until(subscriber, b"end") == ([], False)


def test_a_subscriber_that_keeps_its_permission_stays_connected(secure_cluster):
    name, token = add_tenant(secure_cluster, ["channel:subscribe"])
    node = secure_cluster.nodes[1]
    with subscribed(logged_in(node, token), "kept") as kept, subscribed(logged_in(node, token), "news") as revoked:
        secure_cluster.tool(f"auth role set {name} --allow channel:subscribe=kept")
        assert texts_until(revoked, b"end") == ([], False)
        with logged_in(node, secure_cluster.admin_token) as admin:
            assert admin("PUBLISH", "kept", "end") == 1
        assert texts_until(kept, b"end") == ([], True)


def test_a_delivery_that_takes_many_turns_reaches_each_subscription_once(cluster, raw, stack):
    channel = "a" * 500 + "b"
    patterns = ["*" + "a" * length + "b" for length in range(200, 300)]
    subscriber = subscribed(stack.enter_context(Raw(cluster.nodes[1])), channel)
    for pattern in patterns:
        subscribed(subscriber, pattern, "PSUBSCRIBE")

    raw.pipeline(("PUBLISH", channel, "first"), ("PUBLISH", channel, "second"))
    for text in (b"first", b"second"):
        messages = [subscriber.read() for _ in range(1 + len(patterns))]
        assert sorted(it[1].decode() for it in messages) == sorted([channel, *patterns])
        assert {it[-1] for it in messages} == {text}
