//! Tests that an acquire of a contended lock shares the commit of the next write.

use super::*;
use wire::message::LockRelease;

const CLIENTS: u8 = 4;

fn call(client: u8, sequence: u64) -> Call {
    Call { session: [100 + client; 16], sequence, answered_below: 1 }
}

fn acquire(node: &mut Node, call: Call, wait_ms: u32) {
    let mode = LockMode::Exclusive;
    let acquire = LockAcquire { call, wait_ms, lease_ms: 0, mode, name: b"lock" };
    node.send(LockAcquire::KIND, 0, |b| acquire.encode(b));
}

/// Returns a node on which client 0 holds the lock and client 1 waits, and the holder's fence.
fn contended() -> (Node, u64) {
    let mut node = Node::new();
    for client in 0..CLIENTS {
        let open = SessionOpen { session: call(client, 1).session, ttl_ms: 60_000 };
        node.send(SessionOpen::KIND, 0, |b| open.encode(b));
    }
    node.answers();

    // A session's first call also renews it, which takes a commit. So each client makes one here.
    for client in 0..CLIENTS {
        acquire(&mut node, call(client, 1), if client == 1 { 10_000 } else { 0 });
    }
    let fence = Done::decode(&node.answers()[0].body).unwrap().token;
    (node, fence)
}

/// Runs iterations until the engine is idle, and returns the number of its WAL writes.
fn commits(node: &mut Node) -> usize {
    core::iter::from_fn(|| node.half_turn().then_some(())).count()
}

fn waiters(node: &Node) -> u64 {
    node.engine.status(node.now).groups.iter().map(|it| it.machine.lock_waiters).sum()
}

#[test]
fn a_handover_and_the_acquires_before_it_take_one_commit() {
    let (mut node, fence) = contended();
    for client in [2, 3] {
        acquire(&mut node, call(client, 2), 10_000);
        assert_eq!(commits(&mut node), 0);
    }

    let release = LockRelease { call: call(0, 2), fence, name: b"lock" };
    node.send(LockRelease::KIND, 0, |b| release.encode(b));

    assert_eq!(commits(&mut node), 1);
    assert_eq!(node.codes(), [None, None], "the release and the next grant are answered");
    assert_eq!(waiters(&node), 2);
}

#[test]
fn an_acquire_lingers_for_a_millisecond_at_most() {
    let (mut node, _) = contended();
    acquire(&mut node, call(2, 2), 10_000);
    assert_eq!((commits(&mut node), waiters(&node)), (0, 1));

    node.now = node.now + Duration::from_millis(1);
    assert!(node.engine.wake_at() <= node.now);
    node.engine.on(node.now, Input::Tick, &mut node.effects);
    assert_eq!((commits(&mut node), waiters(&node)), (1, 2));
}

#[test]
fn an_acquire_that_does_not_wait_is_answered_at_once() {
    let (mut node, _) = contended();
    acquire(&mut node, call(2, 2), 0);
    assert_eq!(node.codes(), [Some(Code::LockHeld)]);
}
