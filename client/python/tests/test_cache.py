import functools
import hashlib
import importlib.machinery
import pickle
import threading
import time

import pytest

import tercet
from harness.compat.tools.nodes import TIMEOUT, wait_for


def test_values_are_written_read_and_deleted(client, name):
    cache = client.cache
    assert cache.get(name) is None and cache.entry(name) is None
    for value, stored in (
        ("é", b"\xc3\xa9"),
        (b"", b""),
        (bytearray(b"\0\xff"), b"\0\xff"),
        (b"x" * 2**20, b"x" * 2**20),
    ):
        version = cache.put(name, value)
        assert cache.get(name.encode()) == stored
        assert cache.read([name, name + "missing"]) == [(stored, version), None]
    assert cache.delete(name) is True and cache.delete(name) is False


def test_a_failed_condition_reports_the_version(client, name):
    with pytest.raises(tercet.VersionMismatch) as refused:
        client.cache.put(name, "a", if_version=1)
    assert refused.value.version is None
    version = client.cache.put(name, "a", if_absent=True)
    for condition in {"if_absent": True}, {"if_version": version + 1}:
        with pytest.raises(tercet.VersionMismatch) as refused:
            client.cache.put(name, "b", **condition)
        assert refused.value.version == version
    with pytest.raises(tercet.VersionMismatch):
        client.cache.delete(name, if_version=version + 1)
    assert client.cache.put(name, "c", if_version=version) > version


def test_keys_expire_unless_their_ttl_is_removed(client, name):
    client.cache.put(name + "kept", "a", ttl=2)
    assert client.cache.touch(name + "kept", None) and not client.cache.touch(name + "missing", 1)
    client.cache.put(name, "a", ttl=2)
    wait_for("the key to expire", lambda: client.cache.get(name) is None)
    assert client.cache.get(name + "kept") == b"a"


def test_increments_and_appends_change_a_value(client, name):
    assert [client.cache.increment(name), client.cache.increment(name, -5)] == [1, -4]
    client.cache.append(name, "x")
    assert client.cache.get(name) == b"-4x"
    with pytest.raises(tercet.Refused) as refused:
        client.cache.increment(name)
    assert refused.value.code == "not-a-number"


def test_a_listing_covers_all_shards_and_binary_keys(client, name):
    prefix = name.replace("{", "").replace("}", "")
    keys = {f"{prefix}/{number}" for number in range(20)}
    for key in keys:
        client.cache.put(key, "")
    client.cache.put(prefix.encode() + b"\xff", "binary")
    (binary,) = set(client.cache.keys(prefix)) ^ keys
    assert client.cache.get(binary) == b"binary"


def test_a_watch_reports_changes_and_resumes_at_its_position(client, other, name):
    watch = client.cache.watch(name)
    assert watch.next(0.05) is None
    version = other.cache.put(name + "a", "1")
    assert watch.next() == (name + "a", "written", b"1", version)
    position = watch.position
    other.cache.delete(name + "a")
    for changes in watch, client.cache.watch(name, position=position):
        assert next(iter(changes))[:3] == (name + "a", "deleted", None)
    with pytest.raises(tercet.InvalidArgument):
        client.cache.watch(name, position="nonsense")


def test_a_batch_applies_all_or_nothing(client, name):
    queue, topic = client.queue(name + "in"), client.topic(name + "topic")
    queue.push("order")
    message, version = queue.pop(), client.cache.put(name + "old", "")

    def batch(version):
        writes = client.batch().ack(message).put(name, "paid").increment(name + "total", 25).delete(name + "old")
        return writes.check(name + "absent", version).push(name + "out", "next").send(name + "topic", "event")

    with pytest.raises(tercet.VersionMismatch):
        batch(version).commit()
    assert client.cache.get(name) is None and queue.stats().in_flight == 1
    batch(None).commit()
    assert [client.cache.get(name + it) for it in ("", "total", "old")] == [b"paid", b"25", None]
    assert queue.stats().in_flight == 0
    assert (client.queue(name + "out").pop().body, topic.pop().body) == (b"next", b"event")


def test_a_near_cache_hits_and_is_never_stale(client, other, name):
    near = client.near_cache()

    def is_hit(value):
        before = near.stats
        assert near.get(name) == value
        return near.stats == (before.hits + 1, before.misses)

    assert near.state(name) == "invalid"
    wait_for("a hit of a missing key", lambda: is_hit(None))
    wait_for("the state", lambda: is_hit(None) and near.state(name) == "shared")
    for value in b"1", b"2":
        other.cache.put(name, value)
        wait_for("a hit", lambda value=value: is_hit(value))
    near.put(name, "3", ttl=60)
    near.flush()
    assert other.cache.get(name) == near.get(name) == b"3"
    assert near.delete(name) and near.get(name) is None
    client.close()
    with pytest.raises(tercet.Closed):
        near.get(name)


def test_concurrent_callers_compute_once(other, name, threads):
    calls = []

    @other.cache.cached(ttl=60)
    def report(name, pages=2):
        calls.append(pages)
        time.sleep(0.3)
        return {"pages": (pages,)}

    assert list(threads.map(report, [name] * 8)) == [{"pages": [2]}] * 8
    assert report(pages=2, name=name) == {"pages": [2]} and report(name, "2") == {"pages": ["2"]}
    assert calls == [2, "2"] and report.__name__ == "report"
    with pytest.raises(TypeError, match="key="):
        report(object())


def test_different_functions_do_not_share_results(other, name):
    def loader(tenant):
        @other.cache.cached(ttl=60)
        def load(key):
            return tenant

        return load

    assert [loader(tenant)(name) for tenant in "aba"] == ["a", "b", "a"]
    for unnamed in lambda: 1, functools.partial(loader, "a"), other.cache.get:
        with pytest.raises(TypeError, match="key="):
            other.cache.cached()(unnamed)


def test_scripts_do_not_share_results(other, name):
    def load_in(script):
        scope = {"__name__": "__main__"}
        exec(compile(f"def load(key): return {script!r}", script, "exec"), scope)
        return other.cache.cached(ttl=60)(scope["load"])(name)

    assert [load_in(script) for script in ("a.py", "b.py")] == ["a.py", "b.py"]


def test_packages_that_run_as_programs_do_not_share_results(other, name):
    def load_in(file, module):
        spec = module and importlib.machinery.ModuleSpec(module, None)
        scope = {"__name__": "__main__", "__spec__": spec}
        exec(compile(f"def load(key): return {file!r}", file, "exec"), scope)
        return other.cache.cached(ttl=60)(scope["load"])(name)

    for package in "billing", "shop":
        for file, module in (
            (f"{package}/__main__.py", f"{package}.__main__"),
            (f"{package}/cli.py", f"{package}.cli"),
            (f"{package}_folder/__main__.py", "__main__"),
            (f"{package}_script/__main__.py", None),
        ):
            assert load_in(file, module) == file


def price(item):
    return 10


def closure_of(rate):
    return functools.wraps(price)(lambda item: price(item) * rate)


def default_of(rate):
    return functools.wraps(price)(lambda item, *, times=rate: price(item) * times)


def partial_of(rate):
    return functools.wraps(price)(functools.partial(lambda times, item: price(item) * times, rate))


@pytest.mark.parametrize("factory", [closure_of, default_of, partial_of])
def test_wrappers_from_one_factory_do_not_share_results(other, name, factory):
    assert [other.cache.cached(ttl=60)(factory(rate))(name) for rate in (1, 160, 1)] == [10, 1600, 10]


def test_a_wrapper_without_scalars_keeps_its_key_and_a_collision_is_refused(other, name):
    def base(item):
        return 10

    def converted(rates):
        calls = []

        @functools.wraps(base)
        def wrapper(item):
            calls.append(item)
            return base(item) * rates["yen"]

        return other.cache.cached(ttl=60)(wrapper)

    assert converted({"yen": 160})(name) == converted({"yen": 160})(name) == 1600
    digest = hashlib.sha256(f"dict(tuple('item',{name!r}))".encode()).hexdigest()[:32]
    assert other.cache.get(f"cached/{__name__}.{base.__qualname__}/{digest}") == b"1600"
    for collides in lambda: converted({"yen": 1}), lambda: other.cache.cached()(base):
        with pytest.raises(TypeError, match="key="):
            collides()


def test_a_batch_copies_its_buffers(client, name):
    buffer = bytearray(b"first")
    batch = client.batch().put(name, buffer).push(name, buffer)
    buffer[:] = b"second"
    batch.commit()
    assert client.cache.get(name) == client.queue(name).pop().body == b"first"


def test_a_key_function_and_a_codec_replace_the_defaults(other, name):
    @other.cache.cached(key=lambda number: f"{name}/{number}", codec=pickle)
    def moment(number):
        return {number, time.monotonic_ns()}

    first = moment(7)
    assert moment(7) == first == pickle.loads(other.cache.get(f"{name}/7"))
    other.cache.delete(f"{name}/7")
    assert moment(7) != first


def test_the_next_caller_fills_after_a_failure(other, name):
    with pytest.raises(ZeroDivisionError) as kept_traceback:
        other.cache.get_or_fill(name, lambda: str(1 / 0))
    assert other.cache.get_or_fill(name, lambda: "second", wait=10) == b"second"
    assert kept_traceback.tb is not None


def test_a_write_during_a_fill_is_not_undone(client, other, name):
    def compute():
        other.cache.delete(name)
        return "old"

    assert other.cache.get_or_fill(name, compute, keep_stale=60) == b"old"
    assert client.cache.get(name) is None


def test_a_caller_waits_for_a_fill_beyond_the_longest_wait_of_a_lock(other, name, threads, monkeypatch):
    monkeypatch.setattr("tercet._blocking._locks._WAIT_MAX", 0.1)
    began = threading.Event()

    def compute():
        began.set()
        time.sleep(1)
        return "slow"

    filled = threads.submit(other.cache.get_or_fill, name, compute)
    assert began.wait(TIMEOUT)
    assert other.cache.get_or_fill(name, lambda: "unused", wait=600) == filled.result(TIMEOUT) == b"slow"


def test_a_stale_copy_is_served_during_a_fill(other, name, threads):
    other.cache.get_or_fill(name, lambda: "old", keep_stale=60)
    other.cache.delete(name)
    began, may_end = threading.Event(), threading.Event()

    def compute():
        began.set()
        may_end.wait(TIMEOUT)
        return "new"

    def fill():
        # The first fill releases its lock in the background, and until then this caller gets the stale copy too.
        return wait_for("the fill", lambda: other.cache.get_or_fill(name, compute) == b"new")

    filled = threads.submit(fill)
    assert began.wait(TIMEOUT)
    assert other.cache.get_or_fill(name, lambda: "unused") == b"old"
    may_end.set()
    assert filled.result(TIMEOUT)


def test_a_result_that_cannot_be_stored_is_returned_and_computed_once(other, name, caplog):
    calls = []

    @other.cache.cached(key=lambda key, size: key)
    def export(key, size):
        calls.append(key)
        return "x" * size if size else other.cache.get("")

    assert len(export(name, 2 << 20)) == 2 << 20 and export("a}b", 1) == "x"
    with pytest.raises(tercet.InvalidArgument):
        export(name, 0)
    assert calls == [name, "a}b", name] and caplog.text.count("is not cached") == 2


@pytest.mark.parametrize("base", [str, int, float, bytes])
def test_arguments_with_a_masked_repr_have_their_own_results(other, name, base):
    masked, results = type("Masked", (base,), {"__repr__": lambda _: "***"}), iter(range(3))

    @other.cache.cached()
    def lookup(scope, secret):
        return next(results)

    assert [lookup(name, masked(it)) for it in (1, 2, 1)] == [0, 1, 0]
