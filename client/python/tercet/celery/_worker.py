"""What the transport changes in a Celery worker."""

import functools
import importlib
import sys
from typing import Any

from celery import signals
from celery.concurrency.asynpool import AsynPool
from celery.worker import state
from celery.worker.consumer import connection, mingle

from .._blocking._link import log
from ._channel import Channel
from ._cluster import masked
from ._outbox import Outbox
from ._routing import Router
from ._time_limits import adapt_gevent, adapt_prefork


class _NotStarted(Exception):
    """Ends a pool's thread before it starts the task."""


@functools.cache
def adapt_worker() -> None:
    # Celery lets a new worker ask the others for revoked tasks only on the transports that it lists.
    mingle.Mingle.compatible_transports.add("tercet")
    _hide_token_in_stats()
    signals.worker_init.connect(_refuse_eventlet)
    signals.celeryd_after_setup.connect(_on_start)
    signals.worker_ready.connect(_on_ready)
    signals.task_received.connect(_guard_start)
    signals.task_received.connect(_acknowledge_directly)


def _hide_token_in_stats() -> None:
    """Masks the token in `inspect stats`, which has the whole URL as the broker's host name.

    kombu's own `info` must keep the token, for pickling.
    """
    original = connection.Connection.info

    def info(self: object, consumer: object) -> Any:
        stats = original(self, consumer)
        if isinstance(broker := stats["broker"], dict) and "tercets://" in str(broker["hostname"]):
            broker["hostname"] = masked(broker["hostname"])
        return stats

    connection.Connection.info = info


def _refuse_eventlet(sender: Any, **_: Any) -> None:
    # Celery would only log any other exception from a signal's handler.
    if "eventlet" in str(sender.pool_cls) and sender.app.connection_for_read().transport.driver_type == "tercet":
        raise SystemExit("Tercet does not support the eventlet pool. Use --pool gevent, threads or prefork")


def _on_start(instance: Any, **_: Any) -> None:
    Router.while_starting = state.maybe_shutdown

    if "gevent" in str(instance.pool_cls):
        adapt_gevent(importlib.import_module("celery.concurrency.gevent"))
    else:
        adapt_prefork(AsynPool)


def _on_ready(sender: Any, **_: Any) -> None:
    Router.while_starting = None

    if (transport := sender.connection.transport).driver_type == "tercet":
        Outbox.open(transport.router.cluster)


def _acknowledge_directly(sender: Any, request: Any, **_: Any) -> None:
    """In the gevent pool, Celery 5.3 defers an ack for up to 2 s, and drops it in a warm shutdown."""
    if sender.hub is None and isinstance(request.message.channel, Channel):
        request._on_ack = request.message.ack_log_error
        request._on_reject = request.message.reject_log_error


def _guard_start(sender: Any, request: Any, **_: Any) -> None:
    """Keeps a task from starting if its delivery is lost while it waits in this worker.

    Tasks of the prefork pool wait before `execute_using_pool`. Those of threads and gevent wait before `on_accepted`.
    """
    if not isinstance(request.message.channel, Channel):
        return
    request.execute_using_pool = functools.partial(_execute, sender.controller, request)
    if type(sender.pool).__module__ in ("celery.concurrency.thread", "celery.concurrency.gevent"):
        request.on_accepted = functools.partial(_accept, request)


def _execute(worker: Any, request: Any, *arguments: Any, **options: Any) -> object:
    del request.execute_using_pool
    if not _drop_if_lost(request):
        return request.execute_using_pool(*arguments, **options)
    if worker.process_task == worker._process_task_sem:
        # Releasing the slot starts the next task, which may be lost too, so a direct call could recurse deeply.
        worker.hub.call_soon(worker._quick_release)
    return None


def _accept(request: Any, *arguments: Any) -> None:
    del request.on_accepted
    if _drop_if_lost(request):
        # gevent would print any other exception.
        gevent = sys.modules.get("gevent")
        raise _NotStarted if gevent is None else gevent.GreenletExit
    request.on_accepted(*arguments)


def _drop_if_lost(request: Any) -> bool:
    message = request.message
    if message.channel.is_held(message.delivery_tag):
        return False
    log.warning("the task %s[%s] returns to its queue, because another worker may have it", request.name, request.id)
    message.channel.basic_reject(message.delivery_tag, requeue=True)
    state.task_ready(request)
    return True
