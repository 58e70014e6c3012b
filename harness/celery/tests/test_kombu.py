"""kombu's integration tests for all transports, which `harness/celery/run` installs, and cases that they lack."""

import contextlib
import time
from datetime import timedelta

import kombu
import pytest
from celery.exceptions import ImproperlyConfigured
from t.integration import common

import tercet
import tercet.celery


@pytest.fixture
def connection(url):
    with kombu.Connection(url) as connection:
        yield connection


@pytest.fixture
def invalid_connection(cluster):
    return kombu.Connection(f"tercet://{cluster.build.address()}", transport_options={"deadline": 0.2})


class TestBasic(common.BasicFunctionality):
    pass


class TestExchanges(common.BaseExchangeTypes):
    pass


class TestTimeToLive(common.BaseTimeToLive):
    pass


class TestPriority(common.BasePriority):
    pass


class TestPriorityAsInRedis(common.BasePriority):
    PRIORITY_ORDER = "desc"

    @pytest.fixture
    def connection(self, url):
        return kombu.Connection(url, transport_options={"priority_zero_first": True})


class TestMessage(common.BaseMessage):
    pass


class TestEventLoop(common.BaseEventLoop):
    pass


class TestFailover(common.BaseFailover):
    @pytest.fixture
    def failover_connection(self, cluster, url):
        return kombu.Connection(url.replace("://", f"://{cluster.build.address()},"))

    # These test how kombu itself switches among several URLs. One URL names all of Tercet's nodes.
    test_failover_switches_to_alternate_url = test_failover_rejects_dotted_alternate = None
    test_failover_to_dotted_alternate_keeps_transport = test_failover_to_alias_alternate_is_allowed = None


def received(connection, queue, count, **options):
    messages = []
    with kombu.Consumer(connection, [queue], on_message=messages.append, **options):
        while len(messages) < count:
            connection.drain_events(timeout=60)
        with contextlib.suppress(TimeoutError):
            connection.drain_events(timeout=0.5)
    return messages


@pytest.mark.parametrize("exclusive", [False, True])
@pytest.mark.parametrize(
    ("pattern", "expected"), [("a.#", "a a.b a.b.c"), ("*.b", "a.b x.b"), ("a.*.c", "a.b.c"), ("a+.#", "a+")]
)
def test_a_topic_binding_routes_the_messages_of_another_connection(connection, url, exclusive, pattern, expected):
    queue = kombu.Queue("odd#1 {x}@é/", kombu.Exchange("events", "topic"), pattern, exclusive=exclusive)
    queue(connection.default_channel).declare()
    with kombu.Connection(url) as other:
        for key in ["a", "a+", "a.b", "a.b.c", "ab", "x.b"]:
            other.Producer().publish(key, exchange="events", routing_key=key)
    messages = received(connection, queue, len(expected.split()))
    assert [it.payload for it in messages] == expected.split()


def test_the_prefetch_limit_holds_and_a_closed_connection_returns_its_messages(connection, url):
    queue = kombu.Queue("jobs")
    for number in range(5):
        connection.Producer().publish(number, routing_key="jobs")
    with kombu.Connection(url) as first:
        messages = received(first, queue, 2, prefetch_count=2)
        assert [it.payload for it in messages] == [0, 1]
        messages[0].ack()
    again = received(connection, queue, 4)
    assert [(it.payload, it.delivery_info["redelivered"]) for it in again][:2] == [(1, True), (2, False)]


def test_a_busy_queue_does_not_starve_another(connection):
    for name in ["a", "b"] * 20:
        connection.Producer().publish(name, routing_key=name)
    order = []

    def handle(message):
        order.append(message.payload)
        message.ack()

    with kombu.Consumer(connection, [kombu.Queue("a"), kombu.Queue("b")], on_message=handle, prefetch_count=1):
        while len(order) < 20:
            connection.drain_events(timeout=60)
    assert set(order) == {"a", "b"}


def test_a_temporary_queue_leaves_no_subscription(cluster, connection, prefix):
    queue = kombu.Queue("mine", kombu.Exchange("all", "fanout"), exclusive=True)
    with tercet.Client(cluster.build.servers) as client:
        topic = client.topic(f"{prefix}/exchange/all")
        with kombu.Consumer(connection, [queue]):
            assert len(topic.subscriptions()) == 1
        assert topic.subscriptions() == {}


def test_a_foreign_message_arrives_without_metadata(cluster, connection, prefix):
    with tercet.Client(cluster.build.servers) as client:
        client.queue(f"{prefix}/queue/jobs").push(b"[1]\n\xff")
    assert [(it.body, it.headers) for it in received(connection, kombu.Queue("jobs"), 1)] == [(b"[1]\n\xff", {})]


def test_a_task_beyond_the_longest_delay_returns_to_the_cluster(cluster, connection, prefix):
    eta = time.strftime("%Y-%m-%dT%H:%M:%S+00:00", time.gmtime(time.time() + 45 * 86400))
    connection.Producer().publish("later", routing_key="jobs", headers={"task": "work", "eta": eta})
    cluster.tool(f"queue reschedule {prefix}/queue/jobs --state delayed --delay 0s")
    with tercet.Client(cluster.build.servers) as client, connection.SimpleQueue("jobs") as queue:
        assert client.queue(f"{prefix}/queue/jobs").stats().ready == 1
        with pytest.raises(queue.Empty):
            queue.get_nowait()
        assert client.queue(f"{prefix}/queue/jobs").stats() == (0, 0, 1, 0)


@pytest.mark.parametrize(
    ("url", "cause"), [("tercet://secret@127.0.0.1:1", "needs TLS"), ("tercet://127.0.0.1:1;tercet://b", "one URL")]
)
def test_a_wrong_url_is_explained(url, cause):
    with pytest.raises(ImproperlyConfigured, match=cause):
        kombu.Connection(url).connect()


@pytest.mark.parametrize(("setting", "cause"), [({"ssl": True}, "tercets://"), ({"password": "x"}, "token")])
def test_the_security_settings_of_other_brokers_are_refused(url, setting, cause):
    with pytest.raises(ImproperlyConfigured, match=cause):
        kombu.Connection(url, **setting).connect()


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"global_keyprefix": "shop"}, "HOST/PREFIX"),
        ({"session-ttl": 3}, "Did you mean 'session_ttl'"),
        ({"DEADLINE": 3}, "Did you mean 'deadline'"),
        ({"session_ttl": "10s"}, "session_ttl must be a number of seconds"),
        ({"priority_zero_first": "perhaps"}, "true or false"),
    ],
)
def test_a_wrong_option_is_explained(url, options, cause):
    with pytest.raises(ImproperlyConfigured, match=cause):
        kombu.Connection(url, transport_options=options).connect()


def test_options_may_be_text_and_those_of_other_transports_are_ignored(url):
    options = {"session_ttl": timedelta(seconds=20), "deadline": "30", "priority_zero_first": "false"}
    others = {"visibility_timeout": 3600, "max_retries": 3, "priority_steps": [0, 1], "socket_timeout": 1}
    with kombu.Connection(url, transport_options=options | others) as connection:
        for priority in [0, 9]:
            connection.Producer().publish(priority, routing_key="jobs", priority=priority)
        assert [it.payload for it in received(connection, kombu.Queue("jobs"), 2)] == [9, 0]


def test_an_expiration_above_the_limit_is_refused(connection):
    with pytest.raises(tercet.InvalidArgument, match="30 days"):
        connection.Producer().publish("late", routing_key="jobs", expiration=31 * 86400)
