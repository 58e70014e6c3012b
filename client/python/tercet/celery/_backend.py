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
from ._cluster import BYTES_MAX, TIME_MAX, UNAVAILABLE, Cluster, TooLarge, masked
from ._options import parse_options
from ._outbox import Outbox
from ._pieces import Pieces, needs_pieces
from ._time_limits import calling
from ._watching import Follower

Meta = dict[str, Any]

# A value that is stored in pieces consists of this and their reference.
_IN_PIECES = b"\0tercet-pieces "
# The field of a chord's callback which says that `Chord.begin` was called.
_BEGUN_FIELD = "tercet_begun"
# The state of a chord's part whose result is too large for it, and is read from the result's own key.
_BY_REFERENCE = "tercet-reference"


def _off_the_loop(name: str) -> Callable[..., Any]:
    """Wraps a method that a worker's event loop calls for a task that was revoked, timed out or lost its process."""

    def method(self: "Backend", *arguments: Any, **options: Any) -> Any:
        write = functools.partial(getattr(super(Backend, self), name), *arguments, **options)
        outbox = Outbox.current()
        return write() if outbox is None else outbox.add_lasting(write)

    return method


class Backend(KeyValueStoreBackend):
    """The result backend for the URLs `tercet://` and `tercets://`."""

    supports_autoexpire = supports_native_join = supports_result_compression = supports_failure_expires = True

    mark_as_failure = _off_the_loop("mark_as_failure")
    mark_as_retry = _off_the_loop("mark_as_retry")
    mark_as_revoked = _off_the_loop("mark_as_revoked")

    def __init__(self, url: str | None = None, **options: Any) -> None:
        super().__init__(url=url or "tercet://", **options)
        self.thread_safe = True
        self._options = parse_options(self.app.conf.get("result_backend_transport_options") or {})
        self._cluster = Cluster.of(self.url, self._options)
        self._pieces = Pieces(self._cluster)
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
        return self._cluster.call(lambda: self._whole(key, self._cluster.cache.get(key)))

    def mget(self, keys: list[str]) -> list[bytes | None]:
        return self._cluster.call(lambda: list(map(self._whole, keys, self._cluster.get_many(keys))))

    def _whole(self, key: str, stored: bytes | None) -> bytes | None:
        """Reads the pieces of a large value. They are gone if the value has been replaced, or is about to expire."""
        while (reference := _reference(stored)) is not None:
            if (value := self._pieces.load(reference)) is not None:
                return value
            if (current := self._cluster.cache.get(key)) == stored:
                return None
            stored = current
        return stored

    def _fitted(self, what: str, value: bytes, ttl: float | None) -> bytes:
        """Returns what the value's own key stores."""
        if not needs_pieces(what, len(value), self._options.large_payloads):
            return value
        return _IN_PIECES + self._cluster.call(lambda: self._pieces.store(value, ttl)).encode()

    def _delete_pieces(self, stored: bytes | None) -> None:
        if (reference := _reference(stored)) is not None:
            self._pieces.delete(reference)

    def set(self, key: str, value: str | bytes, ttl: float | None = None) -> None:
        data = self._fitted("the group", ensure_bytes(value), ttl or self._ttl)
        self._cluster.call(self._cluster.require_no_eviction)
        self._cluster.call(lambda: self._cluster.cache.put(key, data, ttl=ttl or self._ttl))

    def delete(self, key: str) -> None:
        stored = self._cluster.call(lambda: self._cluster.cache.get(key))
        self._cluster.call(lambda: self._cluster.cache.delete(key))
        self._delete_pieces(stored)

    def on_task_call(self, producer: object, task_id: str) -> None:
        """Reports a wrong setup to the caller, who would otherwise wait for a result that no worker can store."""
        with calling(), contextlib.suppress(*UNAVAILABLE):
            self._cluster.require_no_eviction()

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: str | None = None, request: Any = None, **_: Any
    ) -> Any:
        ttl = self._failure_ttl if state == states.FAILURE else self._ttl

        def encoded(result: Any, traceback: str | None, request: Any) -> bytes:
            meta = self._get_result_meta(result=result, state=state, traceback=traceback, request=request)
            data = ensure_bytes(self.encode(meta | {"task_id": bytes_to_str(task_id)}))
            return self._fitted(f"the result of the task {task_id}", data, ttl)

        try:
            value = encoded(result, traceback, request)
        except TooLarge as error:
            # Celery turns this error into a failure of the task, which must then fit.
            if state not in states.EXCEPTION_STATES:
                raise
            value = encoded(self.prepare_exception(error), None, None)
        self._cluster.through_outages(lambda: self._put_unless_succeeded(self.get_key_for_task(task_id), value, ttl))
        return result

    def _put_unless_succeeded(self, key: str, value: bytes, ttl: float | None) -> None:
        """A second delivery of a task must not replace its success."""
        self._cluster.require_no_eviction()
        cache = self._cluster.cache
        stored, version = None, None
        while True:
            with contextlib.suppress(VersionMismatch):
                cache.put(key, value, ttl=ttl, if_absent=version is None, if_version=version)
                return self._delete_pieces(stored)

            stored, version = cache.entry(key) or (None, None)
            if stored == value:
                return
            if (whole := self._whole(key, stored)) is not None and self.decode(whole)["status"] == states.SUCCESS:
                return self._delete_pieces(value)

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
            for key, stored in follower:
                if (value := self._cluster.through_outages(functools.partial(self._whole, key, stored))) is None:
                    continue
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
        """Begins the chord. Saves the header if it has nested groups, because its parts do not show that shape."""
        group_id, results = header_result_args
        chord = self._chord(group_id)
        self._cluster.call(chord.begin)
        body[_BEGUN_FIELD] = True

        # A header that is a generator has a subclass of list, and must not be consumed here.
        if type(results) in (list, tuple) and any(isinstance(it, ResultSet) for it in results):
            header = self.app.GroupResult(group_id, results).as_tuple()
            self.set(self.get_key_for_group(group_id), self.encode({"result": header}), chord.ttl)

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self._cluster.call(lambda: self._chord(group_id).set_size(chord_size))

    def add_to_chord(self, group_id: str, result: Any) -> None:
        self._cluster.call(lambda: self._chord(group_id).add(result.id))

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        if not (request.id and request.group):
            return

        chord = self._cluster.through_outages(lambda: self._chord(request.group))
        part = self._encode_part(chord, request, state, result)
        self._cluster.through_outages(lambda: chord.renew_if_due(self.get_key_for_group(request.group)))
        self._cluster.through_outages(lambda: chord.record(request.id, request.group_index, part))

        was_begun = isinstance(request.chord, dict) and _BEGUN_FIELD in request.chord
        chord.finish_if_due(functools.partial(self._send_callback, request), was_begun)

    def _encode_part(self, chord: Chord, request: Any, state: str, result: Any) -> bytes:
        def encoded(state: str, value: Any) -> bytes:
            part: bytes = ensure_bytes(self.encode([request.group_index, request.id, state, value]))
            return part

        part = encoded(state, self.encode_result(result, state))
        if len(part) <= BYTES_MAX:
            return part
        try:
            needs_pieces(f"the result of the task {request.id}", len(part), self._options.large_payloads)
        except TooLarge as error:
            if state not in states.EXCEPTION_STATES:
                raise
            return encoded(state, self.encode_result(error, state))

        self._cluster.through_outages(lambda: chord.keep(request.id, self._keys_of_result(request.id)))
        return encoded(_BY_REFERENCE, None)

    def _keys_of_result(self, task_id: str) -> list[str]:
        key = self.get_key_for_task(task_id)
        reference = _reference(self._cluster.cache.get(key))
        return [key] if reference is None else [key, *self._pieces.keys(reference)]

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
            raise ChordError("the chord has expired, because no part returned for too long. Raise result_expires")
        results = []
        for _, task_id, state, value in sorted(map(self.decode, parts), key=_place):
            if state == _BY_REFERENCE:
                state, value = self._large_part(task_id)
            result = self.exception_to_python(value) if state in states.EXCEPTION_STATES else value
            if state in states.PROPAGATE_STATES:
                raise ChordError(f"Dependency {task_id} raised {result!r}") from result
            results.append(result)
        return results

    def _large_part(self, task_id: str) -> tuple[str, Any]:
        if (value := self.get(self.get_key_for_task(task_id))) is None:
            raise ChordError(f"the large result of the task {task_id} has expired. Raise result_expires")
        meta = self.decode(value)
        return meta["status"], meta["result"]


def _reference(stored: bytes | None) -> str | None:
    """The reference to the pieces of a value, if it is stored in pieces."""
    return stored.removeprefix(_IN_PIECES).decode() if stored and stored.startswith(_IN_PIECES) else None


def _place(part: list[Any]) -> float:
    """A part that a task has added has no index, and goes last."""
    return math.inf if part[0] is None else float(part[0])
