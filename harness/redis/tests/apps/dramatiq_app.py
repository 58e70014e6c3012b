"""dramatiq: results, delays, retries, dead letters and a rate limiter."""

import time

import dramatiq
from common import TIMEOUT, URL, record, recorded, until
from dramatiq import rate_limits, results
from dramatiq.brokers.redis import RedisBroker
from dramatiq.rate_limits.backends import RedisBackend as Limits
from dramatiq.results.backends import RedisBackend as Results

broker = RedisBroker(url=URL)
# By default, the key of a result has no prefix that a permission could name.
broker.add_middleware(results.Results(backend=Results(url=URL, use_namespace_prefix_keys=True)))
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True)
def add(a, b):
    return a + b


@dramatiq.actor
def note(number):
    record(number)


@dramatiq.actor(max_retries=2, min_backoff=10, max_backoff=50)
def fail():
    record(-1)
    raise ValueError("as planned")


def check():
    assert add.send(2, 3).get_result(block=True, timeout=TIMEOUT * 1000) == 5
    for number in range(10):
        note.send(number)
    note.send_with_options(args=(10,), delay=300)
    failing = fail.send()

    until("the dead letter", lambda: broker.client.zcard("dramatiq:default.XQ"))
    broker.join("default", timeout=TIMEOUT * 1000)
    assert recorded() == [-1] * 3 + list(range(11))
    assert failing.message_id.encode() in broker.client.hvals("dramatiq:default.XQ.msgs")[0]

    mutex = rate_limits.ConcurrentRateLimiter(Limits(url=URL), "dramatiq-mutex", limit=1)
    with mutex.acquire(), mutex.acquire(raise_on_failure=False) as second:
        assert not second


def check_recovery():
    """The script that returns a dead worker's messages to their queue calls KEYS."""
    dead = RedisBroker(url=URL)
    message = note.send(1)
    assert next(dead.consume("default")).message_id == message.message_id
    time.sleep(0.05)
    heir = RedisBroker(url=URL, heartbeat_timeout=10, maintenance_chance=1_000_000)
    assert next(heir.consume("default")).message_id == message.message_id
    assert broker.client.zscore("dramatiq:__heartbeats__", dead.broker_id) is None
