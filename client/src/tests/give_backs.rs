//! Tests that releases, acks and nacks are retried for as long as the session lasts.

use super::fake::{Act, Fake, refuse};
use super::{DEADLINE, connect, connect_with_deadline, ms};
use crate::{Client, Code};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use wire::message::{LockConvert, LockRelease, QueueAck, QueueNack};

/// Returns three things: a client that can send no further write, its guard of lock "a", and its
/// pending upgrade of lock "b". A session may use only a limited window of sequence numbers after
/// its oldest unanswered call. The upgrade is never answered, and later calls have filled the
/// window.
fn with_a_full_window(fake: &Fake) -> (Client, crate::LockGuard, crate::Pending<crate::LockGuard>) {
    let client = connect_with_deadline(fake, DEADLINE);
    let guard = client.lock("a").acquire().wait().unwrap();
    let shares = client.lock("b").shared().acquire().wait().unwrap();
    fake.rule(|seen| match seen.kind {
        LockConvert::KIND => Act::Swallow,
        _ => Act::Serve,
    });
    let waits = shares.upgrade(Duration::from_secs(60));
    for n in 0..300 {
        if client.cache().put(format!("k{n}"), "v").wait().is_err() {
            return (client, guard, waits);
        }
    }
    panic!("the window is never full");
}

#[test]
fn a_guard_that_is_dropped_while_the_window_is_full_is_released() {
    let fake = Fake::new(1, 1);
    let (_client, guard, _waits) = with_a_full_window(&fake);
    let fence = guard.fence();
    drop(guard);
    wait::until("it is released", || fake.memory.lock().unwrap().released == [fence]);
}

#[test]
fn a_message_is_acknowledged_while_the_window_is_full() {
    let fake = Fake::new(1, 1);
    let (client, guard, _waits) = with_a_full_window(&fake);
    client.queue("q").ack(1, 1).wait().unwrap();
    client.queue("q").nack(2, 1, Duration::ZERO).wait().unwrap();
    guard.release().wait().unwrap();
}

#[test]
fn a_release_is_retried_beyond_its_deadline() {
    for kind in [LockRelease::KIND, QueueAck::KIND, QueueNack::KIND] {
        let fake = Fake::new(1, 1);
        let client = connect_with_deadline(&fake, DEADLINE);
        client.queue("q").push("x").wait().unwrap();
        let guard = client.lock("a").acquire().wait().unwrap();
        let message = client.queue("q").pop(ms(60_000), Duration::ZERO).wait().unwrap().unwrap();
        fake.rule(move |seen| if seen.kind == kind { refuse(Code::Busy) } else { Act::Serve });
        let given_back = match kind {
            LockRelease::KIND => guard.release(),
            QueueAck::KIND => message.ack(),
            _ => message.nack(Duration::ZERO),
        };
        let error = given_back.wait().unwrap_err();
        assert!(error.is_outcome_unknown(), "the client goes on trying: {error}");
        fake.rule(|_| Act::Serve);
        let applied = || fake.memory.lock().unwrap().given_back();
        wait::until("it is given back", || applied() == 1);
    }
}

#[test]
fn a_release_that_nobody_waits_for_is_sent() {
    let fake = Fake::new(1, 1);
    let client = connect(&fake);
    let guard = client.lock("a").acquire().wait().unwrap();
    let refused = Arc::new(AtomicBool::new(false));
    let seen_it = Arc::clone(&refused);
    fake.rule(move |seen| match seen.kind {
        LockRelease::KIND if !seen_it.swap(true, Ordering::SeqCst) => {
            Act::Refuse { code: Code::Busy, retry_ms: 50, node: 0 }
        }
        _ => Act::Serve,
    });
    let release = guard.release();
    wait::until("it was refused once", || refused.load(Ordering::SeqCst));
    std::thread::sleep(ms(10));
    drop(release);
    wait::until("it is released", || fake.memory.lock().unwrap().released.len() == 1);
}
