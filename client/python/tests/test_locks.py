import contextlib
import math
import queue
import time

import pytest
from support import waiters

import tercet
from harness.compat.tools.nodes import TIMEOUT, wait_for


def test_a_lock_excludes_others_and_its_fence_rises(client, other, name):
    with client.lock(name) as first:
        assert first.valid and first.remaining > 0 and first.lost is None
        with pytest.raises(tercet.LockUnavailable) as refused:
            other.lock(name, wait=0).acquire()
        assert refused.value.code == "lock-held"
    assert not first.valid and first.lost is None
    with other.lock(name, wait=0) as second:
        assert second.fence > first.fence
        with pytest.raises(tercet.LockUnavailable) as refused:
            client.lock(name, wait=0.1).acquire()
        assert refused.value.code == "lock-timeout"


def test_an_endless_wait_ends_with_the_grant(cluster, client, other, name, threads):
    with other.lock(name):
        granted = threads.submit(client.lock(name, wait=math.inf).acquire)
        wait_for("the waiter", lambda: waiters(cluster, name) == 1)
    granted.result(TIMEOUT).release()


def test_shared_holders_exclude_only_an_exclusive_one(client, other, name):
    with client.lock(name, shared=True), client.lock(name, shared=True, wait=0), pytest.raises(tercet.LockUnavailable):
        other.lock(name, wait=0).acquire()


def test_an_exception_in_the_block_releases_the_lock(client, other, name):
    with pytest.raises(KeyError), client.lock(name):
        raise KeyError
    other.lock(name, wait=0).acquire().release()


def test_a_guard_may_be_released_inside_its_block(client, other, name):
    with client.lock(name) as guard:
        guard.release()
        held = other.lock(name, wait=0).acquire()
        with pytest.raises(tercet.Closed):
            client.cache.put(name, "late", under=guard)
    held.release()


def test_a_discarded_guard_releases_its_lock_and_warns(other, name):
    with pytest.warns(RuntimeWarning, match="Keep the result of acquire"):
        other.lock(name).acquire()
    other.lock(name, wait=10).acquire().release()


def test_a_minimum_hold_time_outlasts_the_release(client, name):
    client.lock(name, hold_at_least=600).acquire().release()
    with pytest.raises(tercet.LockUnavailable):
        client.lock(name, wait=0).acquire()


def test_a_revocation_is_signalled_and_fences_writes(cluster, client, name):
    with pytest.raises(tercet.LockLost), client.lock(name) as guard:
        client.cache.put(name, "mine", under=guard)
        assert guard.wait_lost(0.05) is None
        cluster.tool(f"lock revoke {name} --reason maintenance")
        reason = guard.wait_lost()
        assert isinstance(reason, tercet.LockLost) and "maintenance" in str(reason)
        assert not guard.valid and guard.lost.code == "taken"
        with pytest.raises(tercet.LockLost):
            client.cache.put(name, "stale", under=guard)
        with pytest.raises(tercet.LockLost):
            client.cache.delete(name, under=guard)
        with pytest.raises(tercet.LockLost):
            client.queue(name).push("stale", under=guard)
        with pytest.raises(tercet.LockLost):
            client.batch().put(name, "stale").commit(under=guard)
        assert client.cache.get(name) == b"mine"


def test_the_end_of_a_lease_is_a_loss(client, name):
    guard = client.lock(name, lease=0.3).acquire()
    assert isinstance(guard.wait_lost(TIMEOUT), tercet.LockLost)
    assert isinstance(guard.lost, tercet.LockLost) and guard.remaining == 0


def test_a_loss_does_not_hide_the_exception_of_the_block(cluster, client, name):
    with pytest.raises(KeyError), client.lock(name):
        cluster.tool(f"lock revoke {name} --reason test")
        raise KeyError


def test_a_release_ends_the_wait_for_a_loss(client, name, threads):
    with client.lock(name) as guard:
        lost = threads.submit(guard.wait_lost)
        time.sleep(0.2)
    assert lost.result(10) is None


def test_a_callback_reports_a_loss_but_no_release(cluster, other, name):
    reasons = queue.Queue()
    with other.lock(name) as released:
        released.on_lost(reasons.put)
    other.lock(name).acquire().on_lost(reasons.put)
    cluster.tool(f"lock revoke {name} --reason test")
    assert reasons.get(timeout=TIMEOUT).code == "taken" and reasons.empty()


def test_a_blocking_client_refuses_a_callback_that_it_cannot_run(other, name):
    async def stop(reason): ...

    with other.lock(name) as guard, pytest.raises(TypeError, match="cannot await"):
        guard.on_lost(stop)


def test_a_generator_is_no_callback(other, name):
    def stop(reason):
        yield

    with other.lock(name) as guard, pytest.raises(TypeError, match="yield"):
        guard.on_lost(stop)


def test_closing_the_client_is_a_loss(client, name):
    with pytest.raises(tercet.LockLost), client.lock(name):
        client.close()


def test_a_block_that_ends_in_another_thread_releases_its_own_guard(other, name, threads):
    request = other.semaphore(name, 3)

    def hold():
        with request as guard:
            yield guard

    blocks = [hold(), hold(), hold()]
    guards = [threads.submit(next, block).result(TIMEOUT) for block in blocks]
    with contextlib.ExitStack() as stack:
        for block in blocks:
            stack.callback(block.close)
        next(blocks[0], None)
        assert [guard.valid for guard in guards] == [False, True, True]


def test_threads_that_share_a_request_release_their_own_guards(other, name, threads):
    request = other.semaphore(name, 3, wait=TIMEOUT)

    def hold(turn):
        with request as guard:
            time.sleep(0.01 * (turn % 4))
            assert guard.valid
        assert not guard.valid

    list(threads.map(hold, range(24)))


def test_a_semaphore_admits_up_to_its_permits(client, name):
    with client.semaphore(name, 3, weight=2):
        with client.semaphore(name, 3, wait=0), pytest.raises(tercet.LockUnavailable):
            client.semaphore(name, 3, wait=0).acquire()
        client.semaphore(name, 3, wait=0).acquire().release()


def test_a_transaction_is_reentrant_and_releases_all_at_its_end(client, other, name):
    with client.transaction() as transaction:
        guards = [transaction.lock(name + it, wait=0).acquire() for it in "aab"]
        with pytest.raises(tercet.LockUnavailable):
            other.lock(name + "a", wait=0).acquire()
    assert not any(guard.valid for guard in guards)
    for it in "ab":
        other.lock(name + it, wait=0).acquire().release()
    with pytest.raises(tercet.Closed):
        transaction.lock(name).acquire()


def test_a_lock_that_is_granted_after_its_transaction_is_released(cluster, client, other, name, threads):
    with other.lock(name), client.transaction() as transaction:
        late = threads.submit(transaction.lock(name, wait=TIMEOUT).acquire)
        wait_for("the waiter", lambda: waiters(cluster, name) == 1)
    with pytest.raises(tercet.Closed, match="transaction ended"):
        late.result(TIMEOUT)
    other.lock(name, wait=10).acquire().release()


def test_the_younger_transaction_of_a_deadlock_fails(cluster, client, other, name, threads):
    with other.transaction() as older:
        older.lock(name + "a").acquire()
        time.sleep(0.01)
        with pytest.raises(tercet.Deadlock), client.transaction() as younger:
            younger.lock(name + "b").acquire()
            granted = threads.submit(older.lock(name + "b").acquire)
            wait_for("the older transaction to wait", lambda: waiters(cluster, name + "b") == 1)
            younger.lock(name + "a").acquire()
        assert granted.result(TIMEOUT).valid


def test_observers_follow_an_election(cluster, client, other, name, threads):
    leaders = client.election(name).observe()
    assert next(leaders) is None
    with client.election(name).campaign("10.0.0.1:80") as first:
        assert next(leaders) == other.election(name).leader() == ("10.0.0.1:80", first.fence)
        elected = threads.submit(other.election(name).campaign("10.0.0.2:80").acquire)
        wait_for("the second candidate", lambda: waiters(cluster, name) == 1)
    with elected.result(TIMEOUT) as second:
        assert next(leaders) == ("10.0.0.2:80", second.fence)
    assert next(leaders) is None
    for address in ("", "a b", "x" * 301, "é" * 26):
        with pytest.raises(tercet.InvalidArgument):
            client.election(name).campaign(address)


def test_a_campaign_wakes_watchers_and_keeps_the_value_of_its_key(client, name):
    client.cache.put(name, "kept")
    watch = client.cache.watch(name)
    with client.election(name).campaign("10.0.0.1:80"):
        assert watch.next(TIMEOUT).key == name
        assert client.cache.get(name) == b"kept"


@pytest.mark.parametrize("length", [50, 51, 300])
def test_a_leader_can_have_a_long_address(cluster, client, other, name, length):
    address = ".".join(f"label{it}" for it in range(50))[:length]
    with client.election(name).campaign(address) as term:
        assert other.election(name).leader() == (address, term.fence)
    assert other.election(name).leader() is None
    other.lock(f"{name}/address/{term.fence}/0", wait=10).acquire().release()


def test_a_revocation_shows_without_a_watch(cluster, name):
    with tercet.Client(cluster.servers, session_ttl=6) as client:
        guard = client.lock(name).acquire()
        cluster.tool(f"lock revoke {name} --reason stuck")
        wait_for("the loss", lambda: not guard.valid)
        assert guard.lost.code == "taken"
