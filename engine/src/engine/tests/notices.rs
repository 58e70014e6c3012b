//! Tests of lock watches, through which the leader notifies holders.

use super::*;
use crate::limits::WATCHES_CLIENT_MAX;
use wire::message::{LockConvert, LockNotice, LockRelease, LockWatch};

/// The session that competes for the lock.
const OTHER: [u8; 16] = [6; 16];

impl Node {
    /// Creates a node with one lock, held by [`SESSION`]. Returns the node and the lock's fencing
    /// token.
    fn with_a_lock() -> (Node, u64) {
        let mut node = Node::without_clients(config());
        node.open(CONN);
        for session in [SESSION, OTHER] {
            let open = SessionOpen { session, ttl_ms: 60_000 };
            node.send(SessionOpen::KIND, 0, |b| open.encode(b));
        }
        while node.engine.shards.iter().any(|shard| shard.state().level() < Level::NEWEST) {
            node.pass(Duration::from_millis(100));
        }
        node.acquire(SESSION, 0);
        let granted = node.answers().pop().expect("it is granted");
        (node, Done::decode(&granted.body).unwrap().token)
    }

    fn acquire(&mut self, session: [u8; 16], wait_ms: u32) {
        let call = Call { session, sequence: 1, answered_below: 1 };
        let (mode, name) = (LockMode::Exclusive, &b"lock"[..]);
        let acquire = LockAcquire { call, wait_ms, lease_ms: 0, mode, name };
        self.send(LockAcquire::KIND, 0, |b| acquire.encode(b));
    }

    fn watch(&mut self, fence: u64, wait_ms: u32) {
        let (session, waiters_min, name) = (SESSION, 1, &b"lock"[..]);
        let watch = LockWatch { session, fence, waiters_min, wait_ms, name };
        self.send(LockWatch::KIND, 0, |b| watch.encode(b));
    }

    /// Returns the waiter count reported by each `LockNotice` that was sent.
    fn notices(&mut self) -> Vec<u32> {
        let notices = self.answers().into_iter().filter(|it| it.kind == LockNotice::KIND);
        notices.map(|it| LockNotice::decode(&it.body).unwrap().waiters).collect()
    }
}

#[test]
fn a_holder_is_told_in_the_turn_in_which_somebody_begins_to_wait() {
    let (mut node, fence) = Node::with_a_lock();
    node.watch(fence, 60_000);
    node.pass(Duration::from_secs(5));
    assert!(node.notices().is_empty());
    node.acquire(OTHER, 30_000);
    assert_eq!(node.notices(), [1]);
    node.watch(fence, 60_000);
    assert_eq!(node.notices(), [1], "it is so already");
}

#[test]
fn a_watch_without_events_is_answered_at_its_timeout() {
    let (mut node, fence) = Node::with_a_lock();
    node.watch(fence, 0);
    assert_eq!(node.notices(), [0]);
    node.watch(fence, 400);
    node.pass(Duration::from_millis(390));
    assert!(node.notices().is_empty());
    node.pass(Duration::from_millis(20));
    assert_eq!(node.notices(), [0]);
}

#[test]
fn a_watch_is_answered_on_release_and_dropped_on_disconnect() {
    let (mut node, fence) = Node::with_a_lock();
    let waits = |node: &Node| node.engine.shards.iter().any(|shard| shard.has_clients());
    node.watch(fence, 60_000);
    node.turn();
    assert!(waits(&node));
    let call = Call { session: SESSION, sequence: 2, answered_below: 2 };
    node.send(LockRelease::KIND, 0, |b| LockRelease { call, fence, name: b"lock" }.encode(b));
    assert_eq!(node.codes(), [None, Some(Code::NotHolder)]);
    assert!(!waits(&node));
    node.acquire(OTHER, 0);
    let granted = node.answers().pop().expect("it is free");
    let (fence, name) = (Done::decode(&granted.body).unwrap().token, &b"lock"[..]);
    let watch = LockWatch { session: OTHER, fence, waiters_min: 1, wait_ms: 60_000, name };
    node.send(LockWatch::KIND, 0, |b| watch.encode(b));
    node.turn();
    assert!(waits(&node));
    node.engine.on(node.now, Input::Closed { conn: CONN }, &mut node.effects);
    assert!(!waits(&node));
}

#[test]
fn a_holder_that_begins_to_watch_while_its_upgrade_waits_is_told_when_its_fence_ends() {
    let (mut node, _) = Node::with_a_lock();
    let call = |session, sequence| Call { session, sequence, answered_below: sequence };
    let (name, wait_ms) = (&b"shared"[..], 60_000);
    let [fence, other] = [SESSION, OTHER].map(|session| {
        let (call, mode) = (call(session, 2), LockMode::Shared);
        let acquire = LockAcquire { call, wait_ms, lease_ms: 0, mode, name };
        node.send(LockAcquire::KIND, 0, |b| acquire.encode(b));
        Done::decode(&node.answers().pop().expect("it is granted").body).unwrap().token
    });
    let mode = LockMode::Exclusive;
    let upgrade = LockConvert { call: call(SESSION, 3), fence, wait_ms, mode, name };
    node.send(LockConvert::KIND, 0, |b| upgrade.encode(b));
    assert_eq!(node.codes(), []);
    let watch = LockWatch { session: SESSION, fence, waiters_min: u32::MAX, wait_ms, name };
    node.send(LockWatch::KIND, 0, |b| watch.encode(b));
    assert_eq!(node.codes(), []);
    // Release the other session's hold, which grants the upgrade under a new fencing token. The
    // watch on the old token must end at once with `NotHolder`. No later log entry refers to that
    // token, so nothing else would wake the watch.
    let release = LockRelease { call: call(OTHER, 3), fence: other, name };
    node.send(LockRelease::KIND, 0, |b| release.encode(b));
    assert_eq!(node.codes(), [None, None, Some(Code::NotHolder)]);
}

#[test]
fn watches_beyond_a_clients_limit_are_refused() {
    let (mut node, fence) = Node::with_a_lock();
    for _ in 0..WATCHES_CLIENT_MAX {
        node.watch(fence, 60_000);
    }
    assert_eq!(node.codes(), []);
    node.watch(fence, 60_000);
    assert_eq!(node.codes(), [Some(Code::Busy)]);
    // The client's other requests are not blocked, and every watch gets its notice.
    node.put(node.now, 2, 0, b"value");
    assert_eq!(node.codes(), [None]);
    node.acquire(OTHER, 30_000);
    let mut told = 0;
    while told < WATCHES_CLIENT_MAX {
        let notices = node.notices();
        assert!(
            !notices.is_empty() && node.engine.wake_at() <= node.now
                || told + notices.len() == WATCHES_CLIENT_MAX
        );
        told += notices.len();
    }
}
