"""A Celery application. `APP_SETTINGS` has its settings as JSON, and `APP_RUNS` names a file with a line per run."""

import json
import os
import time
from collections.abc import Sized
from typing import Any

from celery import Celery, shared_task


def create(settings: dict[str, Any]) -> Any:
    app = Celery("tasks")
    app.conf.update(settings)
    return app


app = create(json.loads(os.environ.get("APP_SETTINGS", "{}")))


def note(label: str) -> None:
    with open(os.environ["APP_RUNS"], "a") as runs:
        runs.write(f"{label}\n")


@shared_task(name="nothing")
def nothing() -> None:
    pass


@shared_task(name="add")
def add(a: int, b: int) -> int:
    return a + b


@shared_task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


@shared_task(name="length")
def length(value: Sized) -> int:
    return len(value)


@shared_task(name="echo")
def echo(value: object, times: int | None = None) -> object:
    return value if times is None else str(value) * times


@shared_task(name="fail")
def fail(text: str, times: int = 1) -> None:
    raise KeyError(text * times)


@shared_task(name="work", acks_late=True, reject_on_worker_lost=True)
def work(label: str, seconds: float = 0) -> str:
    note(label)
    time.sleep(seconds)
    return label


@shared_task(name="gated", bind=True)
def gated(task: Any, action: str) -> object:
    """Waits until the worker's directory has the file `go`. Then it does what `action` names, or returns it."""
    note(action)
    while not os.path.exists("go"):
        time.sleep(0.05)
    if action == "delay":
        work.delay("delayed")
    elif action == "retry" and not task.request.retries:
        raise task.retry(countdown=0)
    elif action == "replace":
        return task.replace(echo.s(action))
    elif action == "fail":
        raise KeyError(action)
    return action


@shared_task(name="flaky", bind=True)
def flaky(task: Any, failures: int) -> int:
    if task.request.retries < failures:
        raise task.retry(countdown=0.1)
    return int(task.request.retries)


@shared_task(name="report", bind=True)
def report(task: Any) -> str:
    task.update_state(state="PROGRESS", meta={"done": 1})
    time.sleep(1)
    return str(task.request.delivery_info["routing_key"])
