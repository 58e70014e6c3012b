"""Unchanged libraries work against one node, through a load balancer, and across the loss of a node.

Each library has a function that configures it for a URL and returns a check, which can be run repeatedly.
"""

import asyncio
import contextlib
import itertools
import shutil
import threading
import time
import uuid

import flask
import flask_caching
import limits
import pytest
import redis
import redis.asyncio
from django.conf import settings
from django.core.cache import CacheHandler

from docs.examples.raw_client import shard_of
from harness.compat.tools.nodes import wait_for
from harness.redis.cluster import LAYOUTS, is_listening, port_of, running
from harness.redis.tests.support import SHARDS, connect, key_in, repeating

settings.configure()

PAGES = {f"page{n}": {"number": n} for n in range(12)}


def check_django(cache):
    cache.set("user", {"name": "ada"}, 600)
    assert cache.get("user") == {"name": "ada"}
    assert not cache.add("user", "other")
    assert cache.add("visits", 1)
    assert cache.incr("visits", 5) == 6
    assert cache.decr("visits") == 5
    with pytest.raises(ValueError):
        cache.incr("absent")
    assert cache.get_or_set("computed", lambda: 42) == 42
    assert cache.touch("user", None)
    assert not cache.touch("absent", 10)

    cache.set_many(PAGES, 600)
    assert cache.get_many([*PAGES, "absent"]) == PAGES
    cache.delete_many(list(PAGES)[1:])
    assert list(cache.get_many(PAGES)) == ["page0"]
    assert cache.delete("page0")
    cache.set("gone", 1, 0)
    assert not cache.has_key("gone")
    cache.clear()
    assert cache.get("user") is None


def django_cache(backend, url):
    return CacheHandler({"default": {"BACKEND": backend, "LOCATION": url}})["default"]


def django_builtin(url):
    cache = django_cache("django.core.cache.backends.redis.RedisCache", url)
    return lambda: check_django(cache)


def django_redis(url):
    cache = django_cache("django_redis.cache.RedisCache", url)

    def check():
        cache.set_many(PAGES, 600)
        assert 500 < cache.ttl("page0") <= 600
        assert cache.persist("page0")
        assert cache.ttl("page0") is None
        assert sorted(cache.keys("page*")) == sorted(cache.iter_keys("page*")) == sorted(PAGES)
        assert cache.delete_pattern("page1*") == 3
        with cache.lock("report", timeout=60):
            assert not cache.lock("report").acquire(blocking=False)
        check_django(cache)

    return check


def flask_cache(url):
    app, calls = flask.Flask(__name__), itertools.count()
    cache = flask_caching.Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url})

    @app.route("/")
    @cache.cached(timeout=600)
    def view():
        return str(next(calls))

    @cache.memoize(600)
    def memoized(argument):
        return argument, next(calls)

    def check():
        browser = app.test_client()
        page, result = browser.get("/").text, memoized(1)
        assert browser.get("/").text == page
        assert memoized(1) == result != memoized(2)
        cache.delete_memoized(memoized)
        assert memoized(1) != result
        assert cache.add("once", 1, 600)
        assert not cache.add("once", 2, 600)
        assert cache.cache.inc("visits", 3) == 3
        cache.set_many(PAGES)
        assert cache.get_many(*PAGES) == list(PAGES.values())
        assert cache.clear()
        assert not cache.has("once")
        assert browser.get("/").text != page

    return check


def rate_limiter(strategy, url):
    limiter, limit = strategy(limits.storage.storage_from_string(url)), limits.parse("5/hour")

    def check():
        user = uuid.uuid4().hex
        assert limiter.hit(limit, user, cost=2)
        assert limiter.get_window_stats(limit, user).remaining == 3
        assert [limiter.hit(limit, user) for _ in range(5)] == [True, True, True, False, False]
        assert limiter.get_window_stats(limit, user).reset_time > time.time()
        limiter.clear(limit, user)
        assert limiter.test(limit, user)

    return check


def fixed_window(url):
    return rate_limiter(limits.strategies.FixedWindowRateLimiter, url)


def sliding_window(url):
    return rate_limiter(limits.strategies.SlidingWindowCounterRateLimiter, url)


def lock(url):
    client, rival = redis.Redis.from_url(url), redis.Redis.from_url(url)

    def check():
        with client.lock("job", timeout=60) as held:
            assert not rival.lock("job").acquire(blocking=False)
            assert held.extend(60)
            assert 60 < rival.ttl("job") <= 120
            assert held.reacquire()
            assert rival.ttl("job") <= 60
        expiring = client.lock("job", timeout=0.1)
        assert expiring.acquire(blocking=False)
        with rival.lock("job", timeout=60, blocking_timeout=30), pytest.raises(redis.exceptions.LockNotOwnedError):
            expiring.release()

    return check


def asyncio_lock(url):
    async def contend():
        inside, entries = set(), []

        async def enter(client, name):
            async with client.lock("job", timeout=60, sleep=0.01, blocking_timeout=30) as held:
                inside.add(name)
                assert await held.extend(10)
                entries.append(set(inside))
                inside.remove(name)

        async with redis.asyncio.Redis.from_url(url) as client:
            await asyncio.gather(*(enter(client, name) for name in range(6)))
        assert sorted(entries, key=min) == [{name} for name in range(6)]

    return lambda: asyncio.run(contend())


LIBRARIES = [django_builtin, django_redis, flask_cache, fixed_window, sliding_window, lock, asyncio_lock]

HAPROXY = """
listen redis
    bind {address}
    mode tcp
    balance roundrobin
    retries 3
    option redispatch 1
    timeout connect 2s
    timeout client 1m
    timeout server 1m
"""


def balance(cluster):
    """Starts a balancer that sends each new connection to the next node, and returns its URL."""
    address, scratch = cluster.build.address(), cluster.build.scratch
    servers = "".join(f"    server node{node.id} {node.resp}\n" for node in cluster.nodes)
    (scratch / "haproxy.cfg").write_text("global\n    maxconn 256\n" + HAPROXY.format(address=address) + servers)
    cluster.build.spawn(f"{shutil.which('haproxy')} -db -f haproxy.cfg", scratch / "haproxy.log")
    wait_for("HAProxy to listen", lambda: is_listening(port_of(address)))
    return f"redis://{address}"


@pytest.fixture(scope="module", params=LAYOUTS)
def shared_cluster(request):
    with running(SHARDS, layout=request.param) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def balancer(shared_cluster):
    return balance(shared_cluster)


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_library_works_against_one_node(cluster, library):
    library(f"redis://{cluster.nodes[1].resp}/0")()


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_library_works_through_a_balancer(cluster, balancer, library):
    library(f"{balancer}/1")()


def test_a_sliding_window_moves_on(cluster):
    storage = limits.storage.storage_from_string(f"redis://{cluster.nodes[0].resp}")
    limiter, limit = limits.strategies.SlidingWindowCounterRateLimiter(storage), limits.parse("2/second")
    while limiter.hit(limit, "user"):
        pass
    # The script renames the current window's key once that window has ended.
    assert wait_for("the next window", lambda: limiter.hit(limit, "user"))


def leader_of(cluster, shard):
    return cluster.nodes[cluster.groups()[shard]["leader"] - 1]


class Contenders:
    """Clients that take turns in a lock, and write a key in each turn."""

    def __init__(self, url, name):
        self.client, self.name = redis.Redis.from_url(url), name
        self.inside, self.acknowledged = threading.Lock(), []

    def take_turn(self):
        token = uuid.uuid4().hex
        held = self.client.lock(self.name, timeout=600)
        with contextlib.suppress(redis.ConnectionError):
            if held.acquire(blocking=False, token=token):
                assert self.inside.acquire(blocking=False), "the lock has two holders"
                try:
                    self.client.set(token, "written")
                    self.acknowledged.append(token)
                finally:
                    self.inside.release()
        # An acquire or a release whose connection broke may or may not have taken effect.
        while True:
            with contextlib.suppress(redis.ConnectionError):
                with contextlib.suppress(redis.exceptions.LockNotOwnedError):
                    held.do_release(token)
                break
        time.sleep(0.01)

    def wait_for_turns(self, count):
        goal = len(self.acknowledged) + count
        wait_for(f"{count} turns in the lock", lambda: len(self.acknowledged) >= goal)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_libraries_locks_and_writes_survive_the_loss_of_a_node(layout):
    with running(SHARDS, layout=layout) as cluster:
        url = balance(cluster)
        checks = [library(f"{url}/{database}") for database, library in enumerate(LIBRARIES, 1)]
        for check in checks:
            check()
        held = redis.Redis.from_url(url).lock(key_in(0, "held"), timeout=600)
        assert held.acquire(blocking=False)
        shard = shard_of(b"redis0/{db0}", SHARDS) if layout == "single" else 0
        contenders, victim = Contenders(url, key_in(0, "contended")), leader_of(cluster, shard)

        with repeating([contenders.take_turn] * 4):
            contenders.wait_for_turns(5)
            victim.kill()
            for check in checks:
                check()
            contenders.wait_for_turns(5)

        victim.start()
        cluster.wait_until_ready()
        with connect(victim) as client:
            assert set(client.mget(contenders.acknowledged)) == {b"written"}
            assert not client.lock(held.name).acquire(blocking=False)
        held.release()
