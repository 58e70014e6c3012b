"""The moving window of `limits`, which keeps a list for each user."""

import limits
from common import URL, until


def check():
    limiter = limits.strategies.MovingWindowRateLimiter(limits.storage.storage_from_string(URL))
    hourly, brief = limits.parse("5/hour"), limits.parse("2/second")
    assert limiter.hit(hourly, "ada", cost=2)
    assert limiter.get_window_stats(hourly, "ada").remaining == 3
    assert [limiter.hit(hourly, "ada") for _ in range(5)] == [True, True, True, False, False]
    assert limiter.test(hourly, "bob") and not limiter.test(hourly, "ada")
    limiter.clear(hourly, "ada")
    assert limiter.get_window_stats(hourly, "ada").remaining == 5

    assert limiter.hit(brief, "ada", cost=2)
    until("the window to move", lambda: limiter.hit(brief, "ada"))


def check_reset():
    """The script that removes all windows calls KEYS."""
    storage, limit = limits.storage.storage_from_string(URL), limits.parse("1/hour")
    limiter = limits.strategies.MovingWindowRateLimiter(storage)
    assert limiter.hit(limit, "ada") and limiter.hit(limit, "bob")
    assert storage.reset() == 2
    assert limiter.hit(limit, "ada")
