"""Celery's result backend. A result is the cache key `PREFIX/result/{ID}`, and a saved group `PREFIX/group/{ID}`."""

import contextlib
import functools
import math
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from celery import exceptions, maybe_signature, states
from celery.backends.base import KeyValueStoreBackend
from celery.exceptions import ChordError, ImproperlyConfigured
from celery.result import ResultSet, allow_join_result
from kombu.utils.encoding import bytes_to_str, ensure_bytes

from .._blocking._link import log
from ..errors import VersionMismatch
from ._chords import Chord
from ._cluster import TIME_MAX, UNAVAILABLE, Cluster, TooLarge, check_size, masked
from ._options import parse_options
from ._watching import Follower

Meta = dict[str, Any]


class Backend(KeyValueStoreBackend):
    """The result backend for the URLs `tercet://` and `tercets://`."""

    supports_autoexpire = supports_native_join = supports_result_compression = supports_failure_expires = True

    def __init__(self, url: str | None = None, **options: Any) -> None:
        super().__init__(url=url or "tercet://", **options)
        self.thread_safe = True
        self._cluster = Cluster.of(self.url, parse_options(self.app.conf.get("result_backend_transport_options") or {}))
        self._ttl = self._checked_ttl("result_expires", self.expires)
        self._failure_ttl, self._chord_ttl = (
            self._ttl if (value := self.app.conf.get(name)) is None else self._checked_ttl(name, value)
            for name in ["result_failure_expires", "result_chord_expires"]
        )

    def _checked_ttl(self, setting: str, value: Any) -> float | None:
        seconds: float | None = value and self.prepare_expires(value, float)
        if seconds and not 0 < seconds <= TIME_MAX:
            raise ImproperlyConfigured(f"{setting} must be at most 30 days, or None to keep results; got {seconds:g} s")
        return seconds or None

    def __reduce__(self, args: tuple[Any, ...] = (), kwargs: dict[str, Any] | None = None) -> Any:
        return super().__reduce__(args, {**(kwargs or {}), "url": self.url, "expires": self.expires})

    def as_uri(self, include_password: bool = False) -> str:
        return str(self.url) if include_password else masked(self.url)

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        return isinstance(exc, UNAVAILABLE)

    def get_key_for_task(self, task_id: object, key: str = "") -> str:
        return self._key("result", task_id) + key

    def get_key_for_group(self, group_id: object, key: str = "") -> str:
        return self._key("group", group_id) + key

    def _key(self, kind: str, name: object) -> str:
        if not name:
            raise ValueError(f"an id must not be empty; got {name!r}")
        # The hash tag lets a watch of the key stay in one shard.
        return f"{self._cluster.prefix}{kind}/{{{bytes_to_str(name)}}}"

    def get(self, key: str) -> bytes | None:
        return self._cluster.call(lambda: self._cluster.cache.get(key))

    def mget(self, keys: list[str]) -> list[bytes | None]:
        return self._cluster.call(lambda: self._cluster.get_many(keys))

    def set(self, key: str, value: str | bytes, ttl: float | None = None) -> None:
        data = check_size("the group", ensure_bytes(value))
        self._cluster.call(self._cluster.require_no_eviction)
        self._cluster.call(lambda: self._cluster.cache.put(key, data, ttl=ttl or self._ttl))

    def delete(self, key: str) -> None:
        self._cluster.call(lambda: self._cluster.cache.delete(key))

    def on_task_call(self, producer: object, task_id: str) -> None:
        """Reports a wrong setup to the caller, who would otherwise wait for a result that no worker can store."""
        with contextlib.suppress(*UNAVAILABLE):
            self._cluster.require_no_eviction()

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: str | None = None, request: Any = None, **_: Any
    ) -> Any:
        def encoded(result: Any, traceback: str | None, request: Any) -> bytes:
            meta = self._get_result_meta(result=result, state=state, traceback=traceback, request=request)
            data = ensure_bytes(self.encode(meta | {"task_id": bytes_to_str(task_id)}))
            return check_size(f"the result of the task {task_id}", data)

        try:
            value = encoded(result, traceback, request)
        except TooLarge as error:
            # Celery turns this error into a failure of the task, which must then fit.
            if state not in states.EXCEPTION_STATES:
                raise
            value = encoded(self.prepare_exception(error), None, None)
        ttl = self._failure_ttl if state == states.FAILURE else self._ttl
        self._cluster.through_outages(lambda: self._put_unless_succeeded(self.get_key_for_task(task_id), value, ttl))
        return result

    def _put_unless_succeeded(self, key: str, value: bytes, ttl: float | None) -> None:
        """A second delivery of a task must not replace its success."""
        self._cluster.require_no_eviction()
        cache, version = self._cluster.cache, None
        while True:
            with contextlib.suppress(VersionMismatch):
                cache.put(key, value, ttl=ttl, if_absent=version is None, if_version=version)
                return
            stored, version = cache.entry(key) or (None, None)
            if stored is not None and self.decode(stored)["status"] == states.SUCCESS:
                return

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = None,
        on_message: Callable[[Meta], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        max_iterations: int | None = None,
        READY_STATES: frozenset[str] = states.READY_STATES,
        **_: Any,
    ) -> Iterator[tuple[str, Meta]]:
        """Yields each result when it is ready. With `max_iterations`, it ends where that many polls would have."""
        ids, interval = {self.get_key_for_task(it): it for it in task_ids}, interval or 0.5
        limit = (max_iterations - 1) * interval if max_iterations else timeout
        follower = Follower(self._cluster, ids, limit, interval, on_interval)
        with contextlib.suppress(exceptions.TimeoutError) if max_iterations else contextlib.nullcontext():
            for key, value in follower:
                meta = self.decode_result(value)
                if on_message is not None:
                    on_message(meta)
                if meta["status"] in READY_STATES:
                    follower.drop(key)
                    yield ids[key], meta

    def wait_for(self, task_id: str, **options: Any) -> Meta:
        self._ensure_not_eager()
        return next(self.get_many([task_id], **options))[1]

    def wait_for_pending(self, result: Any, callback: Any = None, propagate: bool = True, **options: Any) -> Any:
        result._maybe_set_cache(meta := self.wait_for(result.id, **options))
        # Celery's callback raises the failure of a parent, such as a chord's header, which callers expect first.
        if meta["status"] in states.PROPAGATE_STATES and (on_interval := options.get("on_interval")):
            on_interval()
        return result.maybe_throw(propagate=propagate, callback=callback)

    def iter_native(self, result: Any, **options: Any) -> Iterator[tuple[str, Any]]:
        self._ensure_not_eager()
        pending: dict[str, Any] = {}
        for it in result.results:
            if isinstance(it, ResultSet):
                yield it.id, it.results
            elif it._cache:
                yield it.id, it._cache
            else:
                pending[it.id] = it
        for task_id, meta in self.get_many(pending, **options):
            yield task_id, pending[task_id]._maybe_set_cache(meta)

    def _chord(self, group_id: str) -> Chord:
        self._cluster.call(self._cluster.require_no_eviction)
        return Chord(self._cluster, group_id, self._chord_ttl)

    def apply_chord(self, header_result_args: tuple[str, Any], body: Any, **_: Any) -> None:
        """Saves the header if it has nested groups, because its parts do not show that shape."""
        # A header that is a generator has a subclass of list, and must not be consumed here.
        group_id, results = header_result_args
        if type(results) in (list, tuple) and any(isinstance(it, ResultSet) for it in results):
            header = self.app.GroupResult(group_id, results).as_tuple()
            self.set(self.get_key_for_group(group_id), self.encode({"result": header}), self._chord_ttl)

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self._cluster.call(lambda: self._chord(group_id).set_size(chord_size))

    def add_to_chord(self, group_id: str, result: Any) -> None:
        self._cluster.call(lambda: self._chord(group_id).add(result.id))

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        if not (request.id and request.group):
            return

        def encoded(result: Any) -> bytes:
            part = [request.group_index, request.id, state, self.encode_result(result, state)]
            return check_size(f"the result of the task {request.id}", ensure_bytes(self.encode(part)))

        try:
            part = encoded(result)
        except TooLarge as error:
            if state not in states.EXCEPTION_STATES:
                raise
            part = encoded(error)
        chord = self._cluster.through_outages(lambda: self._chord(request.group))
        self._cluster.through_outages(lambda: chord.record(request.id, request.group_index, part))
        chord.finish_if_due(functools.partial(self._send_callback, request))

    def _send_callback(self, request: Any, parts: list[bytes] | None) -> None:
        callback = maybe_signature(request.chord, app=self.app)
        try:
            results = self._join(request.group, parts)
            try:
                callback.delay(results)
            except Exception as error:
                raise ChordError(f"Callback error: {error!r}") from error
        except Exception as error:
            log.exception("the chord %s failed", request.group)
            reason = error if isinstance(error, ChordError) else ChordError(f"Join error: {error!r}")
            self.chord_error_from_stack(callback, reason)

    def _join(self, group_id: str, parts: list[bytes] | None) -> list[Any]:
        if (header := self.restore_group(group_id, cache=False)) is not None:
            # This reads and keeps the results, so that an outage cannot use up the join's timeout.
            header.ready()
            with allow_join_result():
                return list(header.join_native(timeout=self.app.conf.result_chord_join_timeout))
        if parts is None:
            raise ChordError("results of the chord's first tasks have expired. Raise result_expires")
        results = []
        for _, task_id, state, value in sorted(map(self.decode, parts), key=_place):
            result = self.exception_to_python(value) if state in states.EXCEPTION_STATES else value
            if state in states.PROPAGATE_STATES:
                raise ChordError(f"Dependency {task_id} raised {result!r}") from result
            results.append(result)
        return results


def _place(part: list[Any]) -> float:
    """A part that a task has added has no index, and goes last."""
    return math.inf if part[0] is None else float(part[0])
