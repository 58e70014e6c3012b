"""Runs the recipes of docs/examples/python against ADDRESS, while `proxies.rs` kills a node, and checks them."""

import faulthandler
import logging
import os
import socket
import sys
import threading
import time
import traceback
import uuid
from collections import Counter
from contextlib import suppress

import lock as lock_recipe
from election import Leader, campaign, observe
from lease import Lease
from lock import hold
from retry import Api, Refused
from worker import work_once

TTLS = (2, 6, 18)

api = Api(sys.argv[1])
mutex = threading.Lock()
stopping = threading.Event()
# Rounds completed, by worker.
rounds = Counter()


def fail(hook):
    traceback.print_exception(hook.exc_value)
    os._exit(1)


def start(target, *args):
    thread = threading.Thread(target=target, args=args, daemon=True)
    thread.start()
    return thread


def until(what, is_done):
    deadline = time.monotonic() + 90
    while not is_done():
        assert time.monotonic() < deadline, f"timed out: {what}; {rounds}, leader {terms[-1:]}, observed {observed}"
        time.sleep(0.02)


def repeat(name, step):
    while not stopping.wait(0.02):
        step()
        rounds[name] += 1


def break_lock(name, fence):
    try:
        api.call("POST", f"/v1/locks/{name}/break", {"reason": "test", "fence": str(fence)})
    except Refused as refusal:
        # An earlier attempt succeeded, or the lock expired.
        assert refusal.status == 409, refusal


sums = []


def increment():
    key = str(uuid.uuid4())
    first, again = (api.call("POST", "/v1/cache/count/increment", key=key).json()["value"] for _ in range(2))
    assert first == again, f"one key added twice: {first}, {again}"
    sums.extend([int(first), int(api.write("POST", "/v1/cache/count/increment").json()["value"])])


holders = []


def take_turn():
    with hold(api, "turns/1", ttl=6) as lock:
        with mutex:
            if not lock.lease.held():
                return
            if holders:
                assert not holders[-1].lease.held(), f"two holders: {holders[-1]}, {lock}"
                assert holders[-1].fence < lock.fence, f"the fence fell: {holders[-1]}, {lock}"
            holders.append(lock)
        time.sleep(0.02)


pushed, handled, failed = set(), set(), set()


def push():
    # Not UTF-8, so it is delivered in base64.
    payload = b"\xff" + uuid.uuid4().bytes
    api.write("POST", "/v1/queues/jobs/push", payload)
    pushed.add(payload)
    time.sleep(0.1)


def handle(payload, _lease):
    if not failed:
        failed.add(payload)
        raise RuntimeError("the first job fails once")
    handled.add(payload)


def work():
    while True:
        work_once(api, "jobs", handle, visibility=3, wait=1)


terms = []
observed = [None] * 3


def stand(identity):
    while True:
        with campaign(api, "leader", identity, ttl=6) as term:
            terms.append(Leader(identity, term.fence))
            term.lease.wait_lost()


def follow(observer):
    for leader in observe(api, "leader"):
        observed[observer] = leader


def observers_agree():
    return terms and all(leader == terms[-1] for leader in observed)


def a_deposed_leader_is_replaced():
    until("the observers see the leader", observers_agree)
    deposed = terms[-1]
    break_lock("leader", deposed.fence)
    until("the observers see a new leader", lambda: terms[-1].fence > deposed.fence and observers_agree())


def a_lock_outlives_its_ttl_and_signals_a_revocation():
    # A slow machine may miss a renewal, which the recipe must then report. The next round has a longer TTL.
    for ttl in TTLS:
        with hold(api, "long", ttl) as lock:
            if lock.lease.wait_lost(ttl + 1):
                continue
            shown = api.call("GET", "/v1/locks/long").json()["held"]
            assert [int(it["fence"]) for it in shown] == [lock.fence] or not lock.lease.held(), shown
            break_lock("long", lock.fence)
            assert lock.lease.wait_lost(30), "a revoked lock counts as held"
            return
    raise AssertionError("renewals never kept the lock")


def a_lease_ends_on_time_while_its_renewal_hangs():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        ends = time.monotonic() + 3.5
        lease = Lease(Api(f"127.0.0.1:{silent.getsockname()[1]}"), "/renew", {}, ttl=60, until=ends)
        time.sleep(max(0, ends - time.monotonic()))
        assert not lease.held() and lease.wait_lost()


def a_slow_job_stays_hidden():
    kept = []

    def slow(_payload, lease):
        stolen = api.call("POST", f"/v1/queues/{queue}/pop", {"wait": f"{visibility + 1}s"}, timeout=60).body
        # As with the lock, a slow machine may miss an extension.
        assert not stolen or lease.wait_lost(30), "a redelivered message counts as held"
        kept.append(lease.held())

    for visibility in TTLS:
        queue = f"slow-{visibility}"
        api.write("POST", f"/v1/queues/{queue}/push", b"slow")
        work_once(api, queue, slow, visibility)
        if any(kept):
            # An empty plain queue may have ceased to exist.
            with suppress(Refused):
                assert not api.call("GET", f"/v1/queues/{queue}/messages").json()["messages"], "there was no ack"
            return
    raise AssertionError("extensions never kept the message")


def main():
    threading.excepthook = fail
    faulthandler.dump_traceback_later(240, exit=True)
    logging.disable()
    # Waiters then need several polls.
    lock_recipe.POLL = 1

    singles = [
        start(a_lock_outlives_its_ttl_and_signals_a_revocation),
        start(a_lease_ends_on_time_while_its_renewal_hangs),
        start(a_slow_job_stays_hidden),
    ]
    steps = [increment] * 3 + [take_turn] * 3 + [push]
    workers = {f"{step.__name__}-{at}": step for at, step in enumerate(steps)}
    threads = [start(repeat, name, step) for name, step in workers.items()]
    for at in range(len(observed)):
        start(follow, at)
    for identity in ("host-a:9000", "host-b:9000"):
        start(stand, identity)
        start(work)

    a_deposed_leader_is_replaced()
    until("all workers run", lambda: all(rounds[name] >= 3 for name in workers))
    until("the single checks end", lambda: not any(it.is_alive() for it in singles))
    print("working", flush=True)
    assert sys.stdin.readline() == "killed\n"
    before, turns = rounds.copy(), len(holders)
    until("all workers continue", lambda: all(rounds[name] >= before[name] + 5 for name in workers))
    until("the lock is granted again", lambda: len(holders) >= turns + 5)
    a_deposed_leader_is_replaced()

    stopping.set()
    until("the workers stop", lambda: not any(it.is_alive() for it in threads))
    assert sorted(sums) == list(range(1, len(sums) + 1)), f"an increment was lost or repeated: {sorted(sums)}"
    assert api.call("GET", "/v1/cache/count").body == str(len(sums)).encode()
    until("every job is handled", lambda: handled == pushed)


main()
