"""python-redis-lock, whose waiters block on a list."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import redis_lock
from common import URL

client = redis.Redis.from_url(URL)


def check():
    inside = set()

    def enter(name):
        with redis_lock.Lock(client, "report", expire=60):
            inside.add(name)
            time.sleep(0.02)
            seen = set(inside)
            inside.remove(name)
        return seen

    with ThreadPoolExecutor(6) as pool:
        assert list(pool.map(enter, range(12))) == [{name} for name in range(12)]

    held = redis_lock.Lock(client, "report", expire=60)
    assert held.acquire(blocking=False)
    held.extend(120)
    rival = redis_lock.Lock(client, "report")
    assert not rival.acquire(timeout=1)
    assert rival.get_owner_id() == held.id
    rival.reset()
    with pytest.raises(redis_lock.NotAcquired):
        held.release()


def check_reset():
    """The script that frees all locks calls KEYS."""
    assert redis_lock.Lock(client, "report").acquire(blocking=False)
    redis_lock.reset_all(client)
    assert redis_lock.Lock(client, "report").acquire(blocking=False)
