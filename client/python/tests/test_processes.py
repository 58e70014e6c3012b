"""The GIL, signals, forks and exits."""

import ctypes
import multiprocessing
import pickle
import signal
import sys
import time

import pytest
from support import DEADLINE, script, waiters

import tercet
from harness.compat.tools.nodes import TIMEOUT, wait_for


def test_a_waiting_thread_lets_others_run(other, name, threads):
    with other.lock(name):
        granted = threads.submit(other.lock(name, wait=TIMEOUT).acquire)
        time.sleep(0.2)
        begun = time.monotonic()
        for _ in range(200):
            time.sleep(0.001)
        # A waiter that kept the GIL between its checks for signals would add 50 ms to each sleep.
        assert time.monotonic() - begun < 5 and not granted.done()
    granted.result(TIMEOUT).release()


def test_a_near_cache_hit_keeps_the_gil(other, name, threads):
    near, turns, interval = other.near_cache(), [], sys.getswitchinterval()
    other.cache.put(name, "hot")
    wait_for("a hit", lambda: near.get(name) and near.stats.hits)

    def take_turns():
        while None not in turns[-2:]:
            turns.append(1)
            time.sleep(0.0001)

    def hits_ran_alone():
        misses, before = near.stats.misses, len(turns)
        for _ in range(20_000):
            near.get(name)
        return (len(turns) == before,) if near.stats.misses == misses else None

    sys.setswitchinterval(TIMEOUT)
    try:
        threads.submit(take_turns)
        assert wait_for("a run without misses", hits_ran_alone) == (True,)
    finally:
        turns.append(None)
        sys.setswitchinterval(interval)


def test_heartbeats_continue_while_python_holds_the_gil(cluster, name):
    with tercet.Client(cluster.servers, session_ttl=3, deadline=DEADLINE) as client, client.lock(name) as guard:
        ctypes.PyDLL(None).sleep(4)
        assert guard.valid


@pytest.mark.parametrize(
    "wait",
    [
        "client.lock(name, wait=600).acquire()",
        "next(client.queue(name).consume())",
        "client.cache.watch(name).next()",
        "asyncio.run(tercet.asyncio.Client(servers).lock(name, wait=600).acquire())",
    ],
)
def test_ctrl_c_interrupts_a_wait(cluster, other, name, wait):
    program = f"""
        import asyncio, signal, tercet.asyncio
        signal.signal(signal.SIGINT, signal.default_int_handler)
        name, servers = {name!r}, {cluster.servers!r}
        client.connect()
        try:
            print("waiting")
            {wait}
        except KeyboardInterrupt as error:
            print("interrupted", client.cache.get(name))
            input()
    """
    with other.lock(name), script(cluster, program) as process:
        assert process.stdout.readline() == "waiting\n"
        time.sleep(0.5)
        if "lock" in wait:
            wait_for("the waiter", lambda: waiters(cluster, name) == 1)
        process.send_signal(signal.SIGINT)
        begun = time.monotonic()
        assert process.stdout.readline() == "interrupted None\n" and time.monotonic() - begun < 10
        wait_for("the waiter to leave", lambda: waiters(cluster, name) == 0)


def test_ctrl_c_just_before_a_result_loses_no_message_or_change(cluster, name):
    program = f"""
        import signal, threading, time
        name = {name!r}
        queue, watch = client.queue(name), client.cache.watch(name)

        def interrupt(wait, write):
            written = threading.Event()
            def interrupt_and_write():
                time.sleep(0.31)
                signal.raise_signal(signal.SIGINT)
                write()
                written.set()
            try:
                threading.Thread(target=interrupt_and_write).start()
                wait()
            except KeyboardInterrupt:
                written.wait()

        signal.signal(signal.SIGINT, signal.default_int_handler)
        for turn in range(4):
            interrupt(lambda: queue.pop(wait=600, visibility=600), lambda: queue.push("popped"))
            queue.pop(wait=10).ack()
            interrupt(lambda: next(queue.consume(visibility=600)), lambda: queue.push("consumed"))
            queue.pop(wait=10).ack()
            interrupt(watch.next, lambda: client.cache.put(name, str(turn)))
            resumed = client.cache.watch(name, position=watch.position)
            assert watch.next(10).value == resumed.next(10).value == b"%d" % turn
    """
    with script(cluster, program) as process:
        assert process.wait(TIMEOUT) == 0


def test_an_exit_releases_locks_before_the_session_expires(cluster, other, name):
    program = f"""
        import ctypes
        guard = client.lock({name!r}).acquire()
        # The interpreter never collects this guard.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(guard))
    """
    with script(cluster, program) as process:
        assert process.wait(TIMEOUT) == 0
    other.lock(name, wait=10).acquire().release()


def test_an_exit_with_open_workers_prints_nothing(cluster, name, capfd):
    program = f"""
        import threading, time
        queue = client.queue({name!r})
        queue.push("unfinished")
        messages = queue.consume()
        next(messages)
        guard = client.lock({name!r}).acquire()
        guard.on_lost(lambda reason: None)
        for loop in queue.consume(), client.cache.watch({name!r}):
            threading.Thread(target=list, args=[loop], daemon=True).start()
        time.sleep(0.3)
    """
    with script(cluster, program) as process:
        assert (process.communicate(timeout=TIMEOUT)[0], process.returncode) == ("", 0)
    assert capfd.readouterr().err == ""


def test_a_signal_handler_can_end_a_worker(cluster, name):
    program = f"""
        import signal
        signal.signal(signal.SIGTERM, lambda *_: client.close())
        client.queue({name!r}).push("only")
        for message in client.queue({name!r}).consume():
            message.ack()
            print("idle")
    """
    with script(cluster, program) as process:
        assert process.stdout.readline() == "idle\n"
        process.terminate()
        assert process.wait(TIMEOUT) == 0


@pytest.mark.parametrize("ending", ["pass", "client.close()", "del guard, dropped, client; gc.collect()"])
def test_a_child_never_releases_the_locks_of_its_parent(cluster, other, name, ending):
    program = f"""
        import gc, os, sys
        name = {name!r}
        dropped = client.lock(name + "a").acquire()
        with client.lock(name + "b") as guard, client.transaction() as transaction:
            transaction.lock(name + "c").acquire()
            if (child := os.fork()) == 0:
                assert not guard.valid
                try:
                    guard.release()
                except tercet.Forked:
                    {ending}
                    sys.exit(0)
                sys.exit(1)
            print(os.waitpid(child, 0)[1], guard.valid, client.cache.increment(name))
            input()
    """
    with script(cluster, program) as process:
        assert process.stdout.readline() == "0 True 1\n"
        for it in "abc":
            with pytest.raises(tercet.LockUnavailable):
                other.lock(name + it, wait=0.2).acquire()
        process.communicate("\n", TIMEOUT)
        assert process.returncode == 0


def test_children_use_the_handles_of_their_parent(other, name, threads):
    lock, near, topic = other.lock(name, wait=TIMEOUT), other.near_cache(), other.topic(name)
    topic.send("parent")
    message, watch = topic.pop(visibility=600), other.cache.watch(name)
    other.cache.put(name, "0")
    wait_for("a hit", lambda: near.get(name) and near.stats.hits)

    def work():
        for inherited in message.ack, watch.next:
            with pytest.raises(tercet.Forked):
                inherited()
        for _ in range(5):
            with lock as guard:
                other.cache.put(name, str(int(near.get(name)) + 1), under=guard)
        topic.send("child")
        other.close()

    children = [multiprocessing.get_context("fork").Process(target=work, daemon=True) for _ in range(4)]
    # Other threads are inside the client during the forks.
    busy = [threads.submit(lambda: [other.cache.get(name) for _ in range(200)]) for _ in range(2)]
    for child in children:
        child.start()
    for child in children:
        child.join(TIMEOUT)
    assert [child.exitcode for child in children] == [0] * 4 and all(it.result(TIMEOUT) for it in busy)
    assert near.get(name) == b"20" and topic.stats().ready == 4
    message.ack()


def test_handles_that_are_in_use_can_be_pickled(other, name):
    lock, near, topic = other.lock(name, wait=0), other.near_cache(), other.topic(name)
    topic.send("sent")
    near.put(name, "cached")
    with lock:
        client, lock_copy, near_copy, topic_copy = pickle.loads(pickle.dumps((other, lock, near, topic)))
        with client:
            assert (near_copy.get(name), topic_copy.pop().body) == (b"cached", b"sent")
            with pytest.raises(tercet.LockUnavailable):
                lock_copy.acquire()


def test_an_asyncio_client_works_in_a_child(cluster, name):
    program = f"""
        import asyncio, os, tercet.asyncio
        cache = tercet.asyncio.Client({cluster.servers!r}, deadline={DEADLINE}).cache
        def count():
            print(asyncio.run(cache.increment({name!r})))
        count()
        if os.fork():
            os.wait()
        count()
    """
    with script(cluster, program) as process:
        assert process.communicate(timeout=TIMEOUT)[0].split() == ["1", "2", "3"]


def test_raising_an_exception_runs_no_python_code_below_the_native_module(other):
    cache, called = other._link.open().cache, []
    sys.setprofile(lambda frame, event, _: event == "call" and called.append(frame.f_code.co_name))
    try:
        cache.get("").wait()
    except tercet.InvalidArgument:
        called.append("raised")
    finally:
        sys.setprofile(None)
    assert called == ["raised"]


def test_logging_can_flush_to_a_queue_at_exit(cluster, other, name):
    program = f"""
        import logging, logging.handlers
        class ToQueue(logging.Handler):
            def emit(self, record):
                client.queue({name!r}).push(record.getMessage(), under=guard)
        guard = client.lock({name!r}).acquire()
        logging.getLogger().addHandler(logging.handlers.MemoryHandler(100, target=ToQueue()))
        logging.warning("finished")
    """
    with script(cluster, program) as process:
        assert process.wait(TIMEOUT) == 0
    assert other.queue(name).pop().body == b"finished"


@pytest.mark.filterwarnings("ignore:the lock .* was discarded")
def test_an_exception_at_any_step_of_a_with_statement_frees_the_lock(other, name):
    lock, interrupted = other.lock(name, wait=10), set()

    def interrupt(frame, event, _):
        """Raises at the next place where a signal handler could."""
        place = frame.f_code.co_qualname, frame.f_lasti, event
        is_ours = frame.f_globals["__name__"].startswith("tercet") and frame.f_code.co_name != "__del__"
        if is_ours and event in ("call", "c_return") and place not in interrupted:
            interrupted.add(place)
            raise InterruptedError

    while True:
        try:
            sys.setprofile(interrupt)
            with lock:
                pass
            break
        except InterruptedError:
            pass
        finally:
            sys.setprofile(None)
        other.lock(name, wait=10).acquire().release()
    assert {"Lock.__enter__", "Lock.__exit__", "Guard.release"} <= {it[0] for it in interrupted}


def test_greenlets_run_while_a_call_waits(cluster, other, name):
    program = f"""
        from gevent import monkey; monkey.patch_all()
        import gevent, os, time
        name, lock = {name!r}, client.lock({name!r}, wait=30)

        def request():
            with lock as guard:
                guard.on_lost(print)
                assert guard.wait_lost(0.01) is None
                return client.cache.increment(name)

        def serve():
            print(max(it.value for it in gevent.joinall([gevent.spawn(request) for _ in range(10)], raise_error=True)))

        serve()
        with lock:
            killed = gevent.spawn(lock.acquire)
            time.sleep(0.2)
            killed.kill()
        if child := os.fork():
            os.waitpid(child, 0)
        serve()
        assert gevent.wait(timeout=30)
    """
    with script(cluster, program) as process:
        assert (process.communicate(timeout=TIMEOUT)[0].split(), process.returncode) == (["10", "20", "30"], 0)
