//! Tests that applying one log entry takes bounded work at feature level [`Level::BOUNDED_WORK`]
//! and above. The tests count steps, not time.

use super::kit::*;
use crate::entry::kind;
use crate::level::Level;
use crate::limits::{STEPS_PER_CALL_MAX, STEPS_PER_ENTRY_MAX, STEPS_PER_TICK_MAX};
use crate::machine::{Applied, Machine, Outcome, Slice, SliceProgress, View};
use std::collections::BTreeSet;
use wire::limits::{SESSION_ENDED_MS, WINDOW_REPLIES_MAX};
use wire::message::{
    LockAcquire, LockAcquireFor, LockAcquireIn, LockMode, SessionClose, SessionOpen,
};
use wire::{Call, Code};

/// The maximum number of steps for a request's log entry. It is the sum of the budget for due
/// timers and deferred jobs, the budget for the request, and an allowance for the waits of the last
/// session that the entry ends.
const ENTRY: u32 = STEPS_PER_ENTRY_MAX + STEPS_PER_CALL_MAX + 2 * WINDOW_REPLIES_MAX as u32;
const TICK: u32 = STEPS_PER_TICK_MAX + 2 * WINDOW_REPLIES_MAX as u32;

fn bounded(sessions: u8) -> Kit {
    let mut kit = Kit::open_to(sessions);
    kit.verify = Verify::Never;
    kit
}

fn session(n: u32) -> [u8; 16] {
    let mut id = [0xee; 16];
    id[..4].copy_from_slice(&n.to_be_bytes());
    id
}

fn open(kit: &mut Kit, n: u32, ttl_ms: u32) -> Applied {
    let mut b = Vec::new();
    SessionOpen { session: session(n), ttl_ms }.encode(&mut b);
    kit.apply(SessionOpen::KIND, &b)
}

fn close(kit: &mut Kit, n: u32) {
    let mut b = Vec::new();
    SessionClose { session: session(n) }.encode(&mut b);
    assert_eq!(kit.apply(SessionClose::KIND, &b), done(0));
}

fn acquire(kit: &mut Kit, n: u32, name: &[u8], mode: LockMode, wait_ms: u32) -> Applied {
    let (session, sequence, answered_below) = (session(n), 1, 1);
    let mut b = Vec::new();
    LockAcquire {
        call: Call { session, sequence, answered_below },
        wait_ms,
        lease_ms: 0,
        mode,
        name,
    }
    .encode(&mut b);
    kit.apply(LockAcquire::KIND, &b)
}

/// Makes session 1 hold `locks` locks.
fn hold_many(kit: &mut Kit, locks: u32) {
    for n in 0..locks {
        kit.answered_below = u64::from(n);
        token(kit.acquire(1, &n.to_string(), EXCLUSIVE, 0, 0));
    }
    kit.answered_below = 0;
}

/// Makes `sessions` sessions share the lock "l". The first half have a long TTL, and the others
/// expire after a second.
fn share_many(kit: &mut Kit, sessions: u32) {
    for n in 0..sessions {
        assert_eq!(open(kit, n, if n < sessions / 2 { 600_000 } else { 1_000 }), done(0));
        token(acquire(kit, n, b"l", SHARED, 0));
    }
}

/// Ticks until no timer or deferred work is due, and checks that each tick is bounded. Returns the
/// number of ticks.
fn tick_until_idle(kit: &mut Kit) -> u32 {
    let mut ticks = 0;
    while kit.machine.next_deadline().is_some_and(|due| due <= kit.now) {
        kit.machine.most_steps = 0;
        kit.apply(kind::TICK, &[]);
        assert!(kit.machine.most_steps <= TICK, "{} steps", kit.machine.most_steps);
        ticks += 1;
    }
    kit.machine.verify();
    ticks
}

#[test]
fn a_session_with_many_locks_has_ended_for_everybody_with_the_first_entry() {
    let mut kit = bounded(3);
    hold_many(&mut kit, 20_000);
    assert_eq!(kit.acquire(2, "19000", EXCLUSIVE, 60_000, 0), Applied::Waiting);
    kit.machine.most_steps = 0;
    assert_eq!(kit.close(1), done(0));
    assert!(kit.machine.most_steps <= ENTRY, "{} steps", kit.machine.most_steps);
    kit.machine.verify();
    assert!(kit.machine.session_ttl(id(1)).is_none());
    assert_eq!(kit.machine.sessions(), 2);
    kit.answered_below = 20_000;
    assert_eq!(kit.put(1, "k", b"v"), refused(Code::SessionUnknown));
    kit.answered_below = 0;
    assert_eq!(kit.open(1), refused(Code::SessionUnknown));
    assert!(kit.machine.status().locks > 10_000, "most of it is still to be given back");
    // Session 1 has ended, but its cleanup has not reached lock "18000" yet. Session 3 must still
    // get it at once.
    token(kit.acquire(3, "18000", EXCLUSIVE, 0, 0));
    assert!(kit.machine.most_steps <= ENTRY, "{} steps", kit.machine.most_steps);
    // Finish the cleanup. Session 2, which waits for another of session 1's locks, must then have
    // been woken.
    let ticks = tick_until_idle(&mut kit);
    assert!(ticks >= 15, "{ticks} ticks");
    let wakes: BTreeSet<u8> = kit.wakes().into_iter().map(|(session, ..)| session).collect();
    assert_eq!(wakes, BTreeSet::from([2]));
    assert_eq!(kit.machine.status().locks, 2);
}

#[test]
fn sessions_with_many_locks_that_end_together_end_side_by_side() {
    let mut kit = bounded(3);
    hold_many(&mut kit, 20_000);
    token(kit.acquire(2, "small", EXCLUSIVE, 0, 0));
    assert_eq!(kit.acquire(3, "small", EXCLUSIVE, 60_000, 0), Applied::Waiting);
    kit.pass(8_000);
    kit.renew(&[3]);
    kit.pass(5_000);
    kit.apply(kind::TICK, &[]);
    let wakes = kit.wakes();
    assert!(matches!(wakes[..], [(3, 1, Outcome::Done { .. })]), "{wakes:?}");
    tick_until_idle(&mut kit);
    assert_eq!(kit.machine.status().locks, 1);
}

#[test]
fn a_lock_that_lets_thousands_in_does_so_over_entries_and_in_their_order() {
    let mut kit = bounded(2);
    let fence = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    for n in 0..5_000 {
        open(&mut kit, n, 60_000);
        assert_eq!(acquire(&mut kit, n, b"l", SHARED, 60_000), Applied::Waiting);
    }
    kit.machine.most_steps = 0;
    assert_eq!(kit.release(1, "l", fence), done(0));
    assert!(kit.machine.most_steps <= ENTRY, "{} steps", kit.machine.most_steps);
    kit.machine.verify();
    // The release admitted only some of the 5,000 waiters. Session 2's new calls must not overtake
    // the rest.
    assert_eq!(kit.acquire(2, "l", EXCLUSIVE, 0, 0), refused(Code::Busy));
    assert_eq!(kit.acquire(2, "l", SHARED, 60_000, 0), Applied::Waiting);
    tick_until_idle(&mut kit);
    let order: Vec<[u8; 16]> = kit.wakes.iter().map(|wake| wake.session.0).collect();
    let wait_order = (0..5_000).map(session).chain([id(2).0]);
    assert_eq!(order, wait_order.collect::<Vec<_>>());
}

#[test]
fn a_call_refused_during_deferred_work_succeeds_on_retry() {
    let mut kit = bounded(1);
    share_many(&mut kit, 10_000);
    (0..5_000).for_each(|n| close(&mut kit, n));
    kit.pass(1_250);
    kit.machine.most_steps = 0;
    assert_eq!(kit.acquire_as(1, 1, "l", EXCLUSIVE, 0, 0), refused(Code::Busy));
    assert!(kit.machine.most_steps <= ENTRY, "{} steps", kit.machine.most_steps);
    tick_until_idle(&mut kit);
    token(kit.acquire_as(1, 1, "l", EXCLUSIVE, 0, 0));
}

#[test]
fn an_acquire_does_not_pay_for_all_expired_holders() {
    let mut kit = bounded(1);
    share_many(&mut kit, 10_000);
    kit.pass(1_250);
    kit.machine.most_steps = 0;
    token(kit.acquire(1, "l", SHARED, 0, 0));
    assert_eq!(refusal_code(kit.acquire(1, "l", EXCLUSIVE, 0, 0)), Code::LockHeld);
    assert!(kit.machine.most_steps <= ENTRY, "{} steps", kit.machine.most_steps);
    tick_until_idle(&mut kit);
    assert_eq!(kit.machine.sessions(), 5_001);
}

#[test]
fn waiters_precede_new_pops_while_an_ended_session_returns_messages() {
    let mut kit = bounded(3);
    for n in 0..3_000u32 {
        kit.answered_below = u64::from(2 * n);
        token(kit.push(1, "q", 0, b"m"));
        delivered(kit.pop(1, "q", 0, 600_000));
    }
    kit.answered_below = 0;
    assert_eq!(kit.pop(2, "q", 60_000, 1_000), Applied::Waiting);
    kit.machine.most_steps = 0;
    assert_eq!(kit.close(1), done(0));
    assert!(kit.machine.most_steps <= ENTRY, "{} steps", kit.machine.most_steps);
    let wakes = kit.wakes();
    assert!(matches!(wakes[..], [(2, 1, Outcome::Delivered { .. })]), "{wakes:?}");
    tick_until_idle(&mut kit);
    assert_eq!(kit.machine.status().messages_ready, 2_999);
}

#[test]
fn a_snapshot_resumes_a_half_finished_session_end() {
    let mut kit = bounded(3);
    hold_many(&mut kit, 3_000);
    assert_eq!(kit.acquire(2, "2999", EXCLUSIVE, 60_000, 0), Applied::Waiting);
    kit.close(1);
    let mut bytes = Vec::new();
    kit.machine.snapshot_begin(&mut bytes);
    let whole = kit.snapshot();
    let mut sliced = kit.machine.snapshot_slice(Slice { rows: 100, ..Slice::WHOLE }, &mut bytes);
    while sliced == SliceProgress::More {
        kit.apply(kind::TICK, &[]);
        sliced = kit.machine.snapshot_slice(Slice { rows: 100, ..Slice::WHOLE }, &mut bytes);
    }
    let mut replica = Kit::with(CONFIG);
    replica.machine = Machine::restore(CONFIG, &bytes).expect("it is a snapshot");
    replica.machine.verify();
    assert_eq!(replica.snapshot(), whole);
    tick_until_idle(&mut kit);
    tick_until_idle(&mut replica);
    assert_eq!(replica.snapshot(), kit.snapshot());
    assert_eq!(replica.machine.status().locks, 1, "who waited has it");
}

#[test]
fn an_ended_id_is_refused_for_its_time_however_many_end_after_it() {
    let mut kit = bounded(2);
    token(kit.push(1, "q", 0, b"payload"));
    assert_eq!(kit.close(1), done(0));
    for n in 0..5_000 {
        assert_eq!(open(&mut kit, n, 1_000), done(0));
        close(&mut kit, n);
    }
    assert_eq!(kit.open(1), refused(Code::SessionUnknown));
    let mut left = SESSION_ENDED_MS;
    while left > 1_000 {
        kit.pass(1_000);
        kit.renew(&[2]);
        left -= 1_000;
    }
    kit.tick(999);
    assert_eq!(kit.open(1), refused(Code::SessionUnknown));
    kit.tick(1);
    assert_eq!(kit.open(1), done(0), "nobody may ask so late");
    tick_until_idle(&mut kit);
    assert_eq!(kit.machine.status().messages_ready, 1);
}

#[test]
fn ids_that_ended_before_the_level_are_remembered_by_time_after_it() {
    let mut kit = Kit::open_at(Level::OLDEST, 1);
    kit.close(1);
    kit.raise(Level::BOUNDED_WORK);
    assert_eq!(kit.open(1), refused(Code::SessionUnknown));
    kit.tick(SESSION_ENDED_MS - 1);
    assert_eq!(kit.open(1), refused(Code::SessionUnknown));
    kit.tick(1);
    assert_eq!(kit.open(1), done(0));
}

#[test]
fn a_key_expired_by_the_log_clock_reads_missing_without_another_tick() {
    let mut kit = bounded(1);
    for n in 0..2_000u64 {
        kit.answered_below = n;
        token(kit.put_if(1, &n.to_string(), b"v", 1_000, (0, 0)));
    }
    kit.pass(1_000);
    assert_eq!(kit.machine.get(b"1999", kit.now), View::Due, "its end is in no entry yet");
    kit.apply(kind::TICK, &[]);
    assert!(kit.machine.status().cache_entries > 900, "its timer did not fire");
    assert_eq!(kit.machine.get(b"1999", kit.now), View::Refused(Code::KeyUnknown));
}

#[test]
fn a_snapshot_that_was_begun_below_the_level_stays_one_that_older_builds_read() {
    let mut kit = Kit::open_at(Level::OLDEST, 3);
    kit.raise(Level(2));
    kit.close(3);
    token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    let (whole, mut bytes) = (kit.snapshot(), Vec::new());
    kit.machine.snapshot_begin(&mut bytes);
    kit.raise(Level::BOUNDED_WORK);
    kit.close(1);
    kit.renew(&[2]);
    while kit.machine.snapshot_slice(Slice::SHORT, &mut bytes) == SliceProgress::More {}
    let mut replica = Kit::with(CONFIG);
    replica.machine = Machine::restore(CONFIG, &bytes).expect("it is a snapshot");
    assert_eq!(replica.snapshot(), whole);
    assert_eq!(bytes[4..8], 3u32.to_le_bytes());
    replica.raise(Level::BOUNDED_WORK);
    replica.close(1);
    replica.renew(&[2]);
    assert_eq!(replica.snapshot(), kit.snapshot());
}

// ---- Requests that arrive while deferred work is pending ----

/// Applies an acquire request from a transaction that may hold several locks.
fn acquire_within(
    kit: &mut Kit,
    n: u32,
    sequence: u64,
    name: &[u8],
    mode: LockMode,
    wait_ms: u32,
) -> Applied {
    let call = Call { session: session(n), sequence, answered_below: 1 };
    let (transaction, begun_ms, lease_ms, ahead_max) = (1, u64::from(n) + 1, 0, u32::MAX);
    let mut b = Vec::new();
    LockAcquireIn { call, transaction, begun_ms, wait_ms, lease_ms, ahead_max, mode, name }
        .encode(&mut b);
    kit.apply(LockAcquireIn::KIND, &b)
}

#[test]
fn an_ended_session_from_which_others_took_the_last_lock_is_finished() {
    // The test needs session 1 to be left with exactly one lock after it is closed, so that session
    // 4 takes the last one. Cleaning up sessions 2 and 3 uses part of each entry's step budget, so
    // only some of session 1's locks are released. The exact number depends on the budget, so try a
    // range of lock counts.
    for locks in 170..190 {
        let mut kit = Kit::open_to(4);
        kit.verify = Verify::Never;
        for (n, locks) in [(1, locks), (2, 1_000_u32), (3, 1_000)] {
            for lock in 0..locks {
                kit.answered_below = u64::from(lock);
                token(kit.acquire(n, &format!("{n}/{lock}"), EXCLUSIVE, 0, 0));
            }
            kit.answered_below = 0;
        }
        for lock in 0..2_000 {
            assert_eq!(open(&mut kit, lock, 60_000), done(0));
            let name = format!("{}/{}", 2 + lock / 1_000, lock % 1_000);
            let waits = acquire(&mut kit, lock, name.as_bytes(), EXCLUSIVE, 60_000);
            assert_eq!(waits, Applied::Waiting);
        }
        [2, 3, 1].into_iter().for_each(|n| assert_eq!(kit.close(n), done(0)));
        token(kit.acquire(4, &format!("1/{}", locks - 1), EXCLUSIVE, 0, 0));
        kit.machine.verify();
    }
}

#[test]
fn a_try_gets_a_permit_whose_release_is_deferred() {
    let mut kit = Kit::open_to(3);
    kit.verify = Verify::Never;
    let try_permit = |kit: &mut Kit, n| {
        kit.call(n, |call| {
            let (transaction, begun_ms, wait_ms, lease_ms, hold_min_ms) = (9, 0, 0, 0, 0);
            let (ahead_max, permits, weight, mode) = (0, 2, 1, LockMode::Counted);
            let (name, note) = (&b"s"[..], &b""[..]);
            #[rustfmt::skip]
            let acquire = LockAcquireFor {
                call, transaction, begun_ms, wait_ms, lease_ms, hold_min_ms, ahead_max, permits, weight, mode, name, note,
            };
            body(LockAcquireFor::KIND, |b| acquire.encode(b))
        })
    };
    token(try_permit(&mut kit, 2));
    hold_many(&mut kit, 400);
    kit.answered_below = 400;
    token(try_permit(&mut kit, 1));
    kit.answered_below = 0;
    assert_eq!(kit.close(1), done(0));
    token(try_permit(&mut kit, 3));
}

#[test]
fn a_wait_queue_that_is_being_served_causes_no_deadlock() {
    let mut kit = Kit::open_to(1);
    kit.verify = Verify::Never;
    let (last, sharers) = (600, 600);
    (0..=last).for_each(|n| assert_eq!(open(&mut kit, n, 60_000), done(0)));
    let fence = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    token(acquire_within(&mut kit, last, 1, b"m", EXCLUSIVE, 0));
    for n in 0..sharers {
        assert_eq!(
            acquire_within(&mut kit, n, 1, b"l", LockMode::Shared, 60_000),
            Applied::Waiting
        );
    }
    assert_eq!(acquire_within(&mut kit, last, 2, b"l", LockMode::Shared, 60_000), Applied::Waiting);
    assert_eq!(kit.release(1, "l", fence), done(0));
    // Session 0 now shares "l", and asks for "m". The last session holds "m" and still waits for
    // "l", but only because the waiters ahead of it take several entries to admit. This must not be
    // reported as a deadlock.
    let wants = acquire_within(&mut kit, 0, 2, b"m", EXCLUSIVE, 60_000);
    assert_eq!(wants, Applied::Waiting);
    tick_until_idle(&mut kit);
    let refused = |(_, _, outcome): &(u8, u64, Outcome)| matches!(outcome, Outcome::Refused { .. });
    assert_eq!(kit.wakes().iter().filter(|wake| refused(wake)).count(), 0);
}
