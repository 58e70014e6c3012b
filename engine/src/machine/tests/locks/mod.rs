//! Tests of locks: order, modes, re-entrance, leases and fences.

mod contention;
mod deadlocks;
mod history;
mod notices;
mod show;

use super::kit::*;
use crate::entry::kind;
use crate::level::Level;
use crate::limits::{LOCK_PARTIES_SHOWN_MAX, REVOKED_GRANTS_REMEMBERED_MAX};
use crate::machine::{Applied, Outcome};
use crate::time::Duration;
use wire::limits::{HOLD_MS_MAX, LEASE_MS_MAX};
use wire::message::{LockAcquireFor, LockHandOver, LockResume, LockTake};
use wire::{Call, Code, Request};

#[test]
fn an_exclusive_lock_has_one_holder() {
    let mut kit = Kit::open_to(2);
    let first = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    assert_eq!(refusal_code(kit.acquire(2, "l", EXCLUSIVE, 0, 0)), Code::LockHeld);
    assert_eq!(refusal_code(kit.acquire(2, "l", SHARED, 0, 0)), Code::LockHeld);
    assert_eq!(kit.release(1, "l", first), done(0));
    let second = token(kit.acquire(2, "l", EXCLUSIVE, 0, 0));
    assert!(second > first, "fences rise");
}

#[test]
fn shared_holders_stand_beside_each_other() {
    let mut kit = Kit::open_to(3);
    token(kit.acquire(1, "l", SHARED, 0, 0));
    token(kit.acquire(2, "l", SHARED, 0, 0));
    assert_eq!(refusal_code(kit.acquire(3, "l", EXCLUSIVE, 0, 0)), Code::LockHeld);
}

#[test]
fn a_shared_acquire_behind_a_waiting_exclusive_one_waits() {
    let mut kit = Kit::open_to(4);
    let one = token(kit.acquire(1, "l", SHARED, 0, 0));
    assert_eq!(kit.acquire(2, "l", EXCLUSIVE, 9_000, 0), Applied::Waiting);
    assert_eq!(kit.acquire(3, "l", SHARED, 9_000, 0), Applied::Waiting);
    assert_eq!(refusal_code(kit.acquire(4, "l", SHARED, 0, 0)), Code::LockHeld);
    kit.release(1, "l", one);
    let [(2, 1, Outcome::Done { token: two })] = kit.wakes()[..] else { panic!("2 is next") };
    kit.release(2, "l", two);
    assert!(matches!(kit.wakes()[..], [(3, 1, Outcome::Done { .. })]));
}

#[test]
fn all_shared_waiters_in_a_row_are_granted_together() {
    let mut kit = Kit::open_to(5);
    let one = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    for (n, mode) in [(2, SHARED), (3, SHARED), (4, EXCLUSIVE), (5, SHARED)] {
        assert_eq!(kit.acquire(n, "l", mode, 9_000, 0), Applied::Waiting);
    }
    kit.release(1, "l", one);
    let granted: Vec<u8> = kit.wakes().iter().map(|wake| wake.0).collect();
    assert_eq!(granted, [2, 3]);
}

#[test]
fn a_wait_ends_with_its_timeout_and_those_behind_move_up() {
    let mut kit = Kit::open_to(3);
    token(kit.acquire(1, "l", SHARED, 0, 0));
    assert_eq!(kit.acquire(2, "l", EXCLUSIVE, 1_000, 0), Applied::Waiting);
    assert_eq!(kit.acquire(3, "l", SHARED, 9_000, 0), Applied::Waiting);
    kit.tick(1_000);
    let wakes = kit.wakes();
    assert!(matches!(wakes[0], (2, 1, Outcome::Refused { code: Code::LockTimeout, .. })));
    assert!(matches!(wakes[1..], [(3, 1, Outcome::Done { .. })]));
}

#[test]
fn a_session_gets_again_what_it_holds_and_releases_it_as_often() {
    let mut kit = Kit::open_to(2);
    let fence = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    assert_eq!(kit.acquire(2, "l", EXCLUSIVE, 9_000, 0), Applied::Waiting);
    assert_eq!(kit.acquire(1, "l", EXCLUSIVE, 0, 0), done(fence));
    assert_eq!(kit.acquire(1, "l", SHARED, 0, 0), done(fence));
    for _ in 0..2 {
        assert_eq!(kit.release(1, "l", fence), done(0));
        assert_eq!(kit.wakes(), []);
    }
    assert_eq!(kit.release(1, "l", fence), done(0));
    assert_eq!(kit.wakes().len(), 1);
    assert_eq!(kit.release(1, "l", fence), refused(Code::NotHolder));
}

#[test]
fn a_shared_holder_that_asks_for_exclusive_is_refused() {
    let mut kit = Kit::open_to(1);
    token(kit.acquire(1, "l", SHARED, 0, 0));
    assert_eq!(refusal_code(kit.acquire(1, "l", EXCLUSIVE, 9_000, 0)), Code::LockHeld);
}

#[test]
fn a_grant_answers_all_waiting_calls_of_its_session() {
    let mut kit = Kit::open_to(3);
    let fence = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    assert_eq!(kit.acquire(2, "l", EXCLUSIVE, 9_000, 0), Applied::Waiting);
    assert_eq!(kit.acquire(3, "l", EXCLUSIVE, 9_000, 0), Applied::Waiting);
    assert_eq!(kit.acquire(2, "l", SHARED, 9_000, 0), Applied::Waiting);
    kit.release(1, "l", fence);
    let wakes = kit.wakes();
    assert_eq!(wakes.len(), 2);
    assert_eq!((wakes[0].0, wakes[0].1), (2, 1));
    assert_eq!(wakes[1], (2, 2, wakes[0].2.clone()), "the same fence");
}

#[test]
fn a_lease_ends_the_grant_although_the_session_lives() {
    let mut kit = Kit::open_to(2);
    let fence = token(kit.acquire(1, "l", EXCLUSIVE, 0, 1_000));
    assert_eq!(kit.acquire(2, "l", EXCLUSIVE, 9_000, 0), Applied::Waiting);
    kit.tick(999);
    assert_eq!(kit.wakes(), []);
    kit.tick(1);
    assert!(matches!(kit.wakes()[..], [(2, 1, Outcome::Done { token })] if token > fence));
    assert_eq!(kit.release(1, "l", fence), refused(Code::NotHolder));
}

#[test]
fn the_longer_lease_counts() {
    let mut kit = Kit::open_to(1);
    let fence = token(kit.acquire(1, "l", EXCLUSIVE, 0, 1_000));
    assert_eq!(kit.acquire(1, "l", EXCLUSIVE, 0, 3_000), done(fence));
    assert_eq!(kit.acquire(1, "l", EXCLUSIVE, 0, 500), done(fence));
    kit.tick(2_999);
    assert_eq!(kit.machine.status().locks, 1);
    kit.tick(1);
    assert_eq!(kit.machine.status().locks, 0);
}

#[test]
fn a_release_needs_the_holder_and_its_fence() {
    let mut kit = Kit::open_to(2);
    assert_eq!(kit.release(1, "l", 1), refused(Code::NotHolder));
    let old = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    assert_eq!(kit.release(2, "l", old), refused(Code::NotHolder));
    kit.release(1, "l", old);
    let new = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    assert_eq!(kit.release(1, "l", old), refused(Code::StaleFence));
    assert_eq!(kit.release(1, "l", new), done(0));
}

#[test]
fn a_waiter_whose_session_is_over_is_not_granted() {
    let mut kit = Kit::open_to(1);
    kit.open_for(2, 1_000);
    kit.open_for(3, 60_000);
    // Session 1's lock lease and session 2 expire in the same entry. The lease's timer fires first,
    // so the lock is freed while session 2 is overdue but still queued. The lock must go to
    // session 3.
    token(kit.acquire(1, "l", EXCLUSIVE, 0, 1_000));
    assert_eq!(kit.acquire(2, "l", EXCLUSIVE, 60_000, 0), Applied::Waiting);
    assert_eq!(kit.acquire(3, "l", EXCLUSIVE, 60_000, 0), Applied::Waiting);
    kit.tick(2_000);
    let wakes = kit.wakes();
    assert_eq!(wakes[0], (2, 1, Outcome::refused(Code::SessionUnknown)));
    assert!(matches!(wakes[1..], [(3, 1, Outcome::Done { .. })]));
}

#[test]
fn no_record_remains_of_a_free_lock() {
    let mut kit = Kit::open_to(1);
    let fence = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    assert_eq!(kit.machine.status().locks, 1);
    kit.release(1, "l", fence);
    assert_eq!(kit.machine.status().locks, 0);
}

#[test]
fn a_session_remembers_the_last_locks_that_were_taken_from_it() {
    let mut kit = Kit::open_to(2);
    let take = LockTake { call: Call::NONE, fence: 0, name: b"l", reason: b"why" };
    let lose = |kit: &mut Kit| {
        let fence = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
        let taken =
            kit.call(2, |call| body(LockTake::KIND, |out| LockTake { call, ..take }.encode(out)));
        assert_eq!(taken, done(fence));
        fence
    };
    let fences: Vec<u64> = (0..=REVOKED_GRANTS_REMEMBERED_MAX).map(|_| lose(&mut kit)).collect();
    assert_eq!(kit.release(1, "l", fences[0]), refused(Code::NotHolder));
    for fence in &fences[1..] {
        let Applied::Done(Outcome::Refused { code, .. }) = kit.release(1, "l", *fence) else {
            panic!("it holds nothing")
        };
        assert_eq!(code, Code::Taken);
    }
}

#[test]
fn resuming_one_of_many_shared_grants_moves_only_that_grant() {
    const CROWD: u8 = 20;
    let mut kit = Kit::open_to(CROWD + 1);
    let fences: Vec<u64> = (1..=CROWD).map(|n| token(kit.acquire(n, "l", SHARED, 0, 0))).collect();
    let resume = |kit: &mut Kit, by: u8, from: u8| {
        let (fence, from, transaction) = (fences[usize::from(from) - 1], id(from).0, 1);
        let (begun_ms, lease_ms, name, note) = (0, 0, &b"l"[..], &b""[..]);
        #[rustfmt::skip]
        let with = |call| LockResume { call, from, fence, transaction, begun_ms, lease_ms, name, note };
        kit.call(by, |call| body(LockResume::KIND, |out| with(call).encode(out)))
    };
    let new = token(resume(&mut kit, CROWD + 1, 7));
    assert_eq!(resume(&mut kit, CROWD + 1, 8), refused(Code::HeldAgain));
    assert_eq!(kit.release(8, "l", fences[7]), done(0));
    assert_eq!(kit.release(CROWD + 1, "l", new), done(0));
    assert_eq!(kit.machine.status().lock_grants, u64::from(CROWD) - 2);
}

#[test]
fn a_lock_is_handed_over_to_one_of_the_first_who_wait_and_to_none_behind_them() {
    const WAITERS: u8 = 70;
    let mut kit = Kit::open_to(WAITERS + 1);
    let fence = token(kit.acquire(WAITERS + 1, "l", EXCLUSIVE, 0, 0));
    for n in 1..=WAITERS {
        assert_eq!(kit.acquire(n, "l", EXCLUSIVE, 9_000, 0), Applied::Waiting);
    }
    let hand_over = |kit: &mut Kit, n: u8| {
        let (to, name) = (wire::detail::owner(id(n).0), &b"l"[..]);
        let with = |call| LockHandOver { call, fence, to, name };
        kit.call(WAITERS + 1, |call| body(LockHandOver::KIND, |out| with(call).encode(out)))
    };
    let first = u8::try_from(LOCK_PARTIES_SHOWN_MAX).unwrap();
    assert_eq!(hand_over(&mut kit, first + 1), refused(Code::NotWaiting));
    assert_eq!(hand_over(&mut kit, first), done(0));
    assert!(matches!(kit.wakes()[..], [(n, 1, Outcome::Done { .. })] if n == first));
}

/// Builds an acquire request for the lock `l`, with a minimum hold time.
fn held_at_least(call: Call, hold_min_ms: u32) -> LockAcquireFor<'static> {
    let (transaction, begun_ms, wait_ms, lease_ms, ahead_max) = (1, 0, 0, 0, u32::MAX);
    let (permits, weight, mode, name, note) = (0, 0, EXCLUSIVE, &b"l"[..], &b""[..]);
    #[rustfmt::skip]
    let acquire = LockAcquireFor {
        call, transaction, begun_ms, wait_ms, lease_ms, hold_min_ms, ahead_max, permits, weight, mode, name, note,
    };
    acquire
}

#[test]
fn a_minimum_hold_of_over_twelve_hours_needs_its_level() {
    let level = |ms| Level(Request::from(held_at_least(Call::NONE, ms)).level());
    assert_eq!(level(LEASE_MS_MAX), Level::EXTENDED_LOCKS);
    assert_eq!([LEASE_MS_MAX + 1, HOLD_MS_MAX].map(level), [Level::MINIMUM_HOLDS; 2]);
}

#[test]
fn an_outage_counts_towards_a_minimum_hold_from_its_level_on() {
    let cases = [(Level::SUBSCRIPTIONS, 60_000), (Level::HOLDS_COUNT_OUTAGES, 20_000)];
    for ((level, left_ms), releases_first) in
        cases.into_iter().flat_map(|it| [(it, true), (it, false)])
    {
        let mut kit = Kit::at(level, CONFIG);
        kit.open_for(1, 600_000);
        let held = |call| body(LockAcquireFor::KIND, |b| held_at_least(call, 60_000).encode(b));
        token(kit.call(1, held));
        kit.open_for(2, 600_000);

        let outage = (kit.now + Duration::from_secs(40)).0.to_le_bytes();
        if releases_first {
            kit.close(1);
            kit.apply(kind::OUTAGE, &outage);
        } else {
            kit.apply(kind::OUTAGE, &outage);
            kit.close(1);
        }

        kit.tick(left_ms - 1);
        assert_eq!(refusal_code(kit.acquire(2, "l", EXCLUSIVE, 0, 0)), Code::LockHeld);
        kit.tick(1);
        token(kit.acquire(2, "l", EXCLUSIVE, 0, 0));
    }
}

#[test]
fn below_its_level_breaking_a_lock_leaves_its_minimum_hold() {
    let mut kit = Kit::at(Level::BACKLOG_BUDGETS, CONFIG);
    kit.open(1);
    let take = |kit: &mut Kit| {
        let (fence, name, reason) = (0, &b"l"[..], &b"why"[..]);
        kit.call(1, |call| {
            body(LockTake::KIND, |b| LockTake { call, fence, name, reason }.encode(b))
        })
    };
    let held = |call| body(LockAcquireFor::KIND, |b| held_at_least(call, 60_000).encode(b));
    let fence = token(kit.call(1, held));
    assert_eq!(take(&mut kit), done(fence));
    assert_eq!(take(&mut kit), refused(Code::NotHolder));
    kit.raise(Level::MINIMUM_HOLDS);
    assert_eq!(refusal_code(kit.acquire(1, "l", EXCLUSIVE, 0, 0)), Code::LockHeld);
    assert_eq!(take(&mut kit), done(fence));
    token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
}
