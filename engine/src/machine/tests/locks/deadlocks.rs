//! Tests of the log entry that breaks a cross-shard deadlock.

use crate::entry::kind;
use crate::machine::tests::kit::*;
use crate::machine::{Applied, Deadlock, LocalWait, Outcome, TransactionId, WaitId};
use std::borrow::Cow;
use wire::detail::Member;
use wire::message::{LockAcquireFor, LockMode};
use wire::{Call, Code, Detail};

fn transaction(session: u8) -> TransactionId {
    TransactionId { begun_ms: 70 + u64::from(session), session: id(session), number: 3 }
}

fn acquire(kit: &mut Kit, session: u8, sequence: u64, name: &str) -> Applied {
    acquire_as(kit, session, sequence, name, EXCLUSIVE)
}

/// Acquires a lock in the given mode. In counted mode, the semaphore has one permit.
fn acquire_as(kit: &mut Kit, session: u8, sequence: u64, name: &str, mode: LockMode) -> Applied {
    let TransactionId { begun_ms, number: transaction, .. } = transaction(session);
    let permits = u32::from(mode == LockMode::Counted);
    let acquire = LockAcquireFor {
        call: Call { session: id(session).0, sequence, answered_below: 1 },
        transaction,
        begun_ms,
        wait_ms: 9_000,
        lease_ms: 0,
        hold_min_ms: 0,
        ahead_max: u32::MAX,
        permits,
        weight: permits,
        mode,
        name: name.as_bytes(),
        note: &[],
    };
    let (kind, body) = body(LockAcquireFor::KIND, |b| acquire.encode(b));
    kit.apply(kind, &body)
}

fn cycle() -> Detail<'static> {
    let member = |owner| Member { owner, transaction: 3, lock: Cow::Borrowed(&b"lock"[..]) };
    Detail::cycle(vec![member(1), member(2)])
}

/// Applies a deadlock entry that names session 2's call as the victim, blocked by session `holder`.
fn break_cycle(kit: &mut Kit, sequence: u64, holder: u8) -> Vec<(u8, u64, Outcome)> {
    let wait = WaitId { by: transaction(2), sequence };
    let mut payload = Vec::new();
    Deadlock { wait, holder: transaction(holder), cycle: cycle() }.encode(&mut payload);
    assert_eq!(kit.apply(kind::DEADLOCK, &payload), Applied::Nothing);
    kit.wakes()
}

/// Sets up a lock that session 1 holds. Session 2 waits for it in call 5, and session 3 waits
/// behind session 2.
fn waiting() -> Kit {
    let mut kit = Kit::open_to(3);
    token(acquire(&mut kit, 1, 1, "lock"));
    assert_eq!(acquire(&mut kit, 2, 5, "lock"), Applied::Waiting);
    assert_eq!(acquire(&mut kit, 3, 1, "lock"), Applied::Waiting);
    kit
}

#[test]
fn an_entry_that_breaks_a_cycle_ends_the_wait_that_it_names_and_no_other() {
    let mut kit = waiting();
    assert_eq!(break_cycle(&mut kit, 4, 1), [], "another call");
    assert_eq!(break_cycle(&mut kit, 5, 3), [], "who holds nothing keeps nobody waiting");
    let detail = Some(Box::new(cycle()));
    let refused = Outcome::Refused { code: Code::Deadlock, detail };
    assert_eq!(break_cycle(&mut kit, 5, 1), [(2, 5, refused)]);
    assert_eq!(break_cycle(&mut kit, 5, 1), [], "it is over");
    assert_eq!(acquire(&mut kit, 2, 6, "lock"), Applied::Waiting);
    assert_eq!(break_cycle(&mut kit, 5, 1), [], "a later one is not meant");
}

#[test]
fn a_malformed_deadlock_entry_ends_no_wait() {
    let mut kit = waiting();
    let mut payload = Vec::new();
    let wait = WaitId { by: transaction(2), sequence: 5 };
    Deadlock { wait, holder: transaction(1), cycle: cycle() }.encode(&mut payload);
    let rest = payload.len() - WaitId::BYTES - TransactionId::BYTES;
    for cut in 0..payload.len() - rest + 3 {
        kit.apply(kind::DEADLOCK, &payload[..cut]);
        assert_eq!(kit.wakes(), [], "{cut} of {} bytes", payload.len());
    }
}

#[test]
fn a_shard_names_who_waits_and_who_keeps_them_waiting() {
    let mut kit = waiting();
    let waits: Vec<WaitId> = kit.machine.waits_after(0).map(|wait| wait.id).collect();
    let wait = |session, sequence| WaitId { by: transaction(session), sequence };
    assert_eq!(waits, [wait(2, 5), wait(3, 1)]);
    let both: Vec<LocalWait> = kit.machine.waits_after(0).collect();
    assert_eq!(kit.machine.waits_after(both[0].ticket).count(), 1);
    let (name, fence) = kit.machine.blocked_by(&waits[0], &transaction(1)).unwrap();
    assert_eq!(name, b"lock");
    assert_eq!(kit.machine.blocked_by(&waits[0], &transaction(3)), None);
    let mut turn = Default::default();
    let holders = kit.machine.blocking_holders(&waits[1], &mut turn, 8);
    assert_eq!(holders, [(transaction(1), fence)]);
    kit.sequences.insert(1, 1);
    kit.release(1, "lock", fence);
    let [first, second] = [both[0], both[1]].map(|wait| kit.machine.blocked_since(&wait));
    assert!(first.is_none() && second.is_some());
}

#[test]
fn a_semaphore_waiter_has_no_blocking_holder() {
    let mut kit = Kit::open_to(3);
    token(acquire_as(&mut kit, 1, 1, "pool", LockMode::Counted));
    assert_eq!(acquire_as(&mut kit, 2, 5, "pool", LockMode::Counted), Applied::Waiting);
    assert_eq!(acquire_as(&mut kit, 3, 1, "pool", EXCLUSIVE), Applied::Waiting);
    let waits: Vec<WaitId> = kit.machine.waits_after(0).map(|wait| wait.id).collect();
    let kept = |kit: &Kit, wait: &WaitId| {
        let holders = kit.machine.blocking_holders(wait, &mut Default::default(), 8);
        (kit.machine.blocked_by(wait, &transaction(1)).is_some(), holders.len())
    };
    assert_eq!(kept(&kit, &waits[0]), (false, 0));
    assert_eq!(break_cycle(&mut kit, 5, 1), []);
    assert_eq!(kept(&kit, &waits[1]), (true, 1), "who wants it alone waits for each holder");
}

#[test]
fn many_holders_are_reported_over_several_calls() {
    let mut kit = Kit::open_to(40);
    for session in 1..=39 {
        token(acquire_as(&mut kit, session, 1, "lock", SHARED));
    }
    assert_eq!(acquire(&mut kit, 40, 1, "lock"), Applied::Waiting);
    let wait = kit.machine.waits_after(0).next().unwrap().id;
    let (mut turn, mut named) = (Default::default(), Vec::new());
    for _ in 0..4 {
        let holders = kit.machine.blocking_holders(&wait, &mut turn, 10);
        assert_eq!(holders.len(), 10);
        named.extend(holders.into_iter().map(|(holder, _)| holder));
    }
    named.sort();
    named.dedup();
    assert_eq!(named.len(), 39, "each of them in four turns");
}
