use super::fake::locks::party;
use super::fake::{Act, Fake};
use super::{config, connect, ms};
use std::collections::BTreeSet;
use std::time::Duration;
use wire::message::{CallCancel, LockConvert, LockList, LockRelease};

/// Sets up twenty locks, each with a different owner. Every second lock has a waiter.
fn twenty(shards: u32) -> std::sync::Arc<Fake> {
    let fake = Fake::new(1, shards);
    let mut memory = fake.memory.lock().unwrap();
    for n in 0..20 {
        let waits = [party(100 + n, 0, 50 + n, 0)];
        let wait_queue = if n % 2 == 0 { &waits[..] } else { &[] };
        memory.looks.set(&format!("a/{n}"), party(1 + n, 7, 20 + n, 1), wait_queue);
    }
    drop(memory);
    fake
}

#[test]
fn show_returns_a_locks_holders_and_waiters() {
    let fake = twenty(3);
    let client = connect(&fake);
    let seen = client.locks().show("a/4").wait().unwrap();
    assert_eq!((seen.holders, seen.waiters), (1, 1));
    let (holds, waits) = (&seen.held[0], &seen.line[0]);
    assert_eq!((holds.owner, holds.transaction, holds.number, holds.acquires), (5, 7, 24, 1));
    assert_eq!((waits.owner, waits.number, &waits.note[..]), (104, 54, &b"web-3 4711"[..]));
    assert_eq!((holds.since, holds.left), (Some(ms(1_500)), None));
    assert_eq!(client.locks().show("none").wait().unwrap().holders, 0);
}

#[test]
fn a_list_has_each_lock_once_also_when_leaders_change() {
    let fake = twenty(3);
    let client = connect(&fake);
    let (mut rest, mut seen) = (Some(client.locks().list().prefix("a/")), Vec::new());
    while let Some(list) = rest {
        let (page, before) = (list.page().wait().unwrap(), seen.len());
        seen.extend(page.locks.into_iter().map(|lock| lock.name));
        rest = page.rest;
        // Simulate a leader change, which restarts the listing of the current shard. Do so only
        // after a page with new locks, so that the listing still makes progress.
        if seen.len() > before && seen.len().is_multiple_of(2) {
            fake.memory.lock().unwrap().looks.tenure += 1;
        }
    }
    assert_eq!(seen.len(), 20);
    assert_eq!(seen.into_iter().collect::<BTreeSet<_>>().len(), 20);
}

#[test]
fn a_list_applies_its_filters() {
    let fake = twenty(3);
    let client = connect(&fake);
    let names =
        |list: crate::locks::List| list.each().collect::<Result<Vec<_>, _>>().unwrap().len();
    assert_eq!(names(client.locks().list().contended()), 10);
    assert_eq!(names(client.locks().list().waits().owner(104)), 1);
    assert_eq!(names(client.locks().list().prefix("b")), 0);
    let asked = fake.seen(LockList::KIND).len();
    assert_eq!(names(client.locks().list().prefix("b/{x}/")), 0);
    assert_eq!(fake.seen(LockList::KIND).len(), asked + 1, "all such names live in one shard");
}

#[test]
fn any_lock_is_acquired_while_the_shard_of_another_one_does_not_answer() {
    let fake = Fake::new(1, 2);
    let long = Duration::from_secs(600);
    let client = config(&fake).deadline(long).session_ttl(long).connect().unwrap();
    let in_shard = |shard| {
        (0..)
            .map(|n| format!("l{n}"))
            .find(|it| wire::name::shard(it.as_bytes(), 2) == shard)
            .unwrap()
    };
    fake.rule(|seen| if seen.header.shard == 1 { Act::Swallow } else { Act::Serve });
    for wait in [Duration::ZERO, long] {
        let locks = [1, 0].map(|shard| client.lock(in_shard(shard)));
        let any =
            std::thread::spawn(move || crate::locks::multi::any(locks.into(), wait, 0).wait());
        wait::until("one is acquired", || any.is_finished());
        assert_eq!(any.join().unwrap().unwrap().name(), in_shard(0).as_bytes());
    }
}

#[test]
fn a_release_does_not_overtake_a_conversion_that_was_given_up() {
    let fake = Fake::new(1, 1);
    let client = config(&fake).session_ttl(Duration::from_secs(600)).connect().unwrap();
    let guard = client.transaction().lock("l").shared().acquire().wait().unwrap();
    let fence = guard.fence();
    fake.rule(|seen| if seen.kind == LockConvert::KIND { Act::Close } else { Act::Serve });
    let upgrade = guard.upgrade(Duration::from_secs(600));
    wait::until("it is sent again", || fake.seen(LockConvert::KIND).len() > 1);
    drop(upgrade);
    wait::until("its wait is cancelled", || !fake.seen(CallCancel::KIND).is_empty());
    let sent = fake.seen(LockConvert::KIND).len();
    wait::until("it is still sent", || fake.seen(LockConvert::KIND).len() > sent);
    assert!(fake.seen(LockRelease::KIND).is_empty());
    fake.rule(|_| Act::Serve);
    wait::until("it is released", || fake.memory.lock().unwrap().released.contains(&fence));
}
