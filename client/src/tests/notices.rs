//! Tests of the notifications that a lock guard receives when its lock is contended or lost.

use super::fake::{Act, Fake, refuse};
use super::{config, connect, ms};
use crate::{Code, Error};
use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use wire::message::{LockWatch, SessionClose};

#[test]
fn a_guard_hears_at_once_that_its_lock_was_taken_away() {
    let fake = Fake::new(1, 1);
    let client = connect(&fake);
    let guard = client.lock("l").acquire().wait().unwrap();
    let (lost, awaited) = (guard.until_lost(), guard.until_contended());
    wait::until("both are asked for", || fake.seen(LockWatch::KIND).len() == 2);
    assert!(guard.is_valid() && guard.lost().is_none());
    fake.take_locks();
    let why = lost.wait().unwrap();
    assert_eq!(why.code(), Some(Code::Taken));
    assert_eq!(awaited.wait().unwrap_err().code(), Some(Code::Taken));
    assert_eq!(guard.lost(), Some(why));
    assert!(!guard.is_valid());
    assert_eq!(guard.until_lost().wait().unwrap().code(), Some(Code::Taken), "it stays so");
}

#[test]
fn repeated_waits_of_a_guard_share_one_poll() {
    let fake = Fake::new(1, 1);
    let client = connect(&fake);
    let guard = client.lock("l").acquire().wait().unwrap();
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..1_000 {
        // Poll each future once and drop it, like a `select!` loop in which another branch always
        // completes first.
        assert!(matches!(pin!(guard.until_lost()).poll(&mut context), Poll::Pending));
        assert!(matches!(pin!(guard.until_contended()).poll(&mut context), Poll::Pending));
    }
    let (one, other) = (guard.until_contended(), guard.until_contended());
    wait::until("both are asked for", || fake.seen(LockWatch::KIND).len() == 2);
    fake.tell_waiters(3);
    assert_eq!(one.wait().unwrap().waiters, 3);
    assert_eq!(other.wait().unwrap().since, Some(ms(1_500)));
    assert_eq!(fake.seen(LockWatch::KIND).len(), 2);
    // The notification has completed the `LockWatch` request, so a new wait sends another.
    let again = guard.until_contended();
    wait::until("it is asked for", || fake.seen(LockWatch::KIND).len() == 3);
    fake.tell_waiters(1);
    assert_eq!(again.wait().unwrap().waiters, 1);
    assert!(guard.is_valid());
}

#[test]
fn a_guard_hears_of_its_loss_when_packets_vanish() {
    let fake = Fake::new(1, 1);
    let client = config(&fake).session_ttl(wait::STALL_MAX).connect().unwrap();
    let guard = client.lock("l").acquire().wait().unwrap();
    let lost = guard.until_lost();
    fake.rule(|_| Act::Swallow);

    assert!(matches!(lost.wait(), Ok(Error::SessionLost { .. })));
    assert!(!guard.is_valid());
}

#[test]
fn a_guard_hears_that_its_lease_ran_out_also_from_an_older_cluster() {
    let fake = Fake::new(1, 1);
    let client = connect(&fake);
    for older in [false, true] {
        fake.rule(move |seen| match seen.kind {
            LockWatch::KIND if older => refuse(Code::UnknownKind),
            _ => Act::Serve,
        });
        let lock = client.lock("l").lease(ms(400));
        let guard = lock.acquire().wait().unwrap();
        let lost = guard.until_lost();
        assert!(guard.is_valid());
        assert!(matches!(lost.wait(), Ok(Error::SessionLost { why, .. }) if why.contains("lease")));
        assert!(!guard.lost().expect("it has expired").to_string().contains("session"));
        assert!(!guard.is_valid());
    }
    let guard = client.lock("l").acquire().wait().unwrap();
    assert_eq!(guard.until_contended().wait().unwrap_err().code(), Some(Code::UnknownKind));
    assert!(guard.is_valid());
}

#[test]
fn closing_the_client_ends_a_guards_watch() {
    let fake = Fake::new(1, 1);
    let client = connect(&fake);
    let guard = client.lock("l").acquire().wait().unwrap();
    let (lost, awaited) = (guard.until_lost(), guard.until_contended());
    client.close();
    assert!(matches!(lost.wait(), Ok(Error::SessionLost { .. })));
    assert!(awaited.wait().is_err());
    assert!(matches!(guard.until_lost().wait(), Ok(Error::SessionLost { .. })));
}

#[test]
fn a_guards_watch_does_not_keep_the_client_alive() {
    let fake = Fake::new(1, 1);
    let client = connect(&fake);
    let guard = client.lock("l").acquire().wait().unwrap();
    let lost = guard.until_lost();
    drop((guard, client));
    wait::until("the session is closed", || !fake.seen(SessionClose::KIND).is_empty());
    let why = lost.wait().unwrap();
    assert!(matches!(why, Error::SessionLost { .. } | Error::Refused { .. }), "{why:?}");
}

#[test]
fn a_guard_that_nobody_watches_learns_of_a_revocation_and_a_brief_one_costs_no_request() {
    let fake = Fake::new(1, 1);
    let client = config(&fake).session_ttl(ms(3_000)).connect().unwrap();
    fake.rule(|seen| if seen.kind == LockWatch::KIND { refuse(Code::Taken) } else { Act::Serve });
    let acquire = |_| client.lock("l").shared().acquire().wait().unwrap();
    let guards: Vec<_> = (0..100).map(acquire).collect();
    (0..100).map(acquire).for_each(drop);
    wait::until("all are lost", || !guards.iter().any(|it| it.is_valid()));
    assert!(guards.iter().all(|it| it.lost().unwrap().code() == Some(Code::Taken)));
    assert_eq!(fake.seen(LockWatch::KIND).len(), 100);
}
