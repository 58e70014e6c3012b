"""huey: results, retries, the schedule, revocation, locks and pipelines."""

import os

import pytest
from common import TIMEOUT, URL, record, recorded, until
from huey import RedisHuey
from huey.exceptions import TaskException, TaskLockedException

huey = RedisHuey("jobs", url=URL, acks="HUEY_ACKS" in os.environ)


@huey.task()
def add(a, b):
    return a + b


@huey.task()
def note(number):
    record(number)


@huey.task(retries=2)
def fail():
    record(-1)
    raise ValueError("as planned")


def check():
    assert add(2, 3).get(blocking=True, timeout=TIMEOUT) == 5
    assert huey.enqueue(add.s(1, 2).then(add, 10)).get(blocking=True, timeout=TIMEOUT) == [3, 13]
    revoked = note.s(99)
    huey.revoke(revoked)
    huey.enqueue(revoked)
    note.map(range(10))
    note.schedule((10,), delay=0.5)
    failing = fail()

    until("all tasks", lambda: len(recorded()) >= 14)
    assert recorded() == [-1] * 3 + list(range(11))
    with pytest.raises(TaskException, match="as planned"):
        failing.get(blocking=True, timeout=TIMEOUT)
    with huey.lock_task("report"), pytest.raises(TaskLockedException), huey.lock_task("report"):
        pass
    assert (huey.pending_count(), huey.scheduled_count()) == (0, 0)
