//! Tests of sessions: their lifecycle, the window of remembered outcomes, and validation.

use super::kit::*;
use crate::machine::{Applied, Outcome, Slice, SliceProgress};
use crate::time::Duration;
use wire::limits::{WINDOW_REPLIES_MAX, WINDOW_WAITS_MAX};
use wire::message::{CallCancel, LockAcquireFor};
use wire::{Call, Code};

#[test]
fn a_call_needs_an_open_session() {
    let mut kit = Kit::new();
    assert_eq!(kit.put(1, "k", b"v"), refused(Code::SessionUnknown));
    kit.open(1);
    token(kit.put(1, "k", b"v"));
}

#[test]
fn opening_again_is_harmless_and_an_ended_id_is_refused() {
    let mut kit = Kit::open_to(1);
    assert_eq!(kit.open(1), done(0));
    assert_eq!(kit.machine.session_ttl(id(1)), Some(Duration::from_secs(10)));
    assert_eq!(kit.close(1), done(0));
    assert_eq!(kit.close(1), done(0));
    assert_eq!(kit.open(1), refused(Code::SessionUnknown));
    assert!(kit.machine.session_ttl(id(1)).is_none());
}

#[test]
fn a_session_ends_at_five_quarters_of_its_ttl_after_its_last_renewal() {
    let mut kit = Kit::open_to(1);
    kit.tick(12_499);
    kit.renew(&[1]);
    kit.tick(12_499);
    assert!(kit.machine.session_ttl(id(1)).is_some());
    assert_eq!(kit.machine.next_deadline(), Some(at(12_499 + 12_500)));
    kit.tick(1);
    assert!(kit.machine.session_ttl(id(1)).is_none());
    assert_eq!(kit.machine.sessions_expired(), 1);
    kit.renew(&[1]);
    assert_eq!(kit.put(1, "k", b"v"), refused(Code::SessionUnknown));
}

#[test]
fn a_call_sent_again_is_answered_again_and_done_once() {
    let mut kit = Kit::open_to(1);
    let first = kit.put_as(1, 1, "k", b"v", 0, (1, 0));
    assert_eq!(kit.put_as(1, 1, "k", b"v", 0, (1, 0)), first);
    let missing = kit.delete(1, "other", (0, 0));
    assert_eq!(kit.sequences[&1], 1);
    assert_eq!(missing, first, "sequence 1 is remembered whatever is asked under it");
    kit.sequences.insert(1, 1);
    assert_eq!(refusal_code(kit.put_if(1, "k", b"w", 0, (1, 0))), Code::VersionMismatch);
    assert_eq!(refusal_code(kit.put_as(1, 2, "k", b"w", 0, (0, 0))), Code::VersionMismatch);
}

#[test]
fn a_call_below_what_was_answered_is_stale() {
    let mut kit = Kit::open_to(1);
    for sequence in 1..=3 {
        token(kit.put_as(1, sequence, "k", b"v", 0, (0, 0)));
    }
    kit.answered_below = 3;
    token(kit.put_as(1, 4, "k", b"v", 0, (0, 0)));
    kit.answered_below = 0;
    assert_eq!(kit.put_as(1, 2, "k", b"v", 0, (0, 0)), refused(Code::SequenceStale));
    token(kit.put_as(1, 3, "k", b"v", 0, (0, 0)));
}

#[test]
fn calls_may_come_in_any_order() {
    let mut kit = Kit::open_to(1);
    let third = kit.put_as(1, 3, "k", b"v", 0, (0, 0));
    let first = kit.put_as(1, 1, "k", b"v", 0, (0, 0));
    let second = kit.put_as(1, 2, "k", b"v", 0, (0, 0));
    assert_eq!(kit.put_as(1, 1, "k", b"v", 0, (0, 0)), first);
    assert_eq!(kit.put_as(1, 2, "k", b"v", 0, (0, 0)), second);
    assert_eq!(kit.put_as(1, 3, "k", b"v", 0, (0, 0)), third);
}

#[test]
fn a_window_is_bounded() {
    let mut kit = Kit::open_to(1);
    for sequence in 1..=WINDOW_REPLIES_MAX {
        token(kit.put_as(1, sequence, "k", b"v", 0, (0, 0)));
    }
    let ahead = kit.put_as(1, WINDOW_REPLIES_MAX + 1, "k", b"v", 0, (0, 0));
    assert_eq!(ahead, refused(Code::Busy));
    kit.answered_below = 2;
    token(kit.put_as(1, WINDOW_REPLIES_MAX + 1, "k", b"v", 0, (0, 0)));
}

#[test]
fn a_waiting_call_sent_again_waits_once() {
    let mut kit = Kit::open_to(2);
    let fence = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    assert_eq!(kit.acquire_as(2, 1, "l", EXCLUSIVE, 5_000, 0), Applied::Waiting);
    assert_eq!(kit.acquire_as(2, 1, "l", EXCLUSIVE, 5_000, 0), Applied::Waiting);
    assert_eq!(kit.machine.status().lock_waiters, 1);
    kit.release(1, "l", fence);
    let wakes = kit.wakes();
    let [(2, 1, outcome)] = &wakes[..] else { panic!("one is told") };
    let again = kit.acquire_as(2, 1, "l", EXCLUSIVE, 5_000, 0);
    assert_eq!(again, Applied::Done(outcome.clone()));
}

#[test]
fn saying_that_a_waiting_call_was_answered_cancels_it() {
    let mut kit = Kit::open_to(3);
    let fence = token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    assert_eq!(kit.acquire_as(2, 1, "l", EXCLUSIVE, 5_000, 0), Applied::Waiting);
    assert_eq!(kit.acquire(3, "l", EXCLUSIVE, 5_000, 0), Applied::Waiting);
    kit.answered_below = 2;
    token(kit.put_as(2, 2, "k", b"v", 0, (0, 0)));
    assert_eq!(kit.wakes(), [(2, 1, Outcome::refused(Code::SequenceStale))]);
    kit.answered_below = 0;
    kit.release(1, "l", fence);
    assert!(matches!(kit.wakes()[..], [(3, 1, Outcome::Done { .. })]));
}

#[test]
fn the_end_of_a_session_gives_back_all_that_it_had() {
    let mut kit = Kit::open_to(3);
    token(kit.acquire(1, "a", EXCLUSIVE, 0, 0));
    token(kit.acquire(2, "b", EXCLUSIVE, 0, 0));
    assert_eq!(kit.acquire(1, "b", EXCLUSIVE, 60_000, 0), Applied::Waiting);
    assert_eq!(kit.acquire(3, "a", EXCLUSIVE, 60_000, 0), Applied::Waiting);
    let message = token(kit.push(2, "q", 0, b"m"));
    assert_eq!(delivered(kit.pop(1, "q", 0, 60_000)), (message, 1));
    assert_eq!(kit.pop(3, "q", 60_000, 60_000), Applied::Waiting);
    kit.close(1);
    let wakes = kit.wakes();
    assert_eq!(wakes[0], (1, 2, Outcome::refused(Code::SessionUnknown)));
    assert!(matches!(wakes[1], (3, 1, Outcome::Done { .. })));
    assert_eq!(wakes[2], (3, 2, Outcome::Delivered { id: message, delivery: 2 }));
    assert_eq!(wakes.len(), 3);
}

/// An exclusive acquire that waits up to 60 s. Each `number` gives a different transaction.
fn acquire_for(number: u64) -> LockAcquireFor<'static> {
    LockAcquireFor {
        call: Call::NONE,
        transaction: 1_000 + number,
        begun_ms: 0,
        wait_ms: 60_000,
        lease_ms: 0,
        hold_min_ms: 0,
        ahead_max: u32::MAX,
        permits: 0,
        weight: 0,
        mode: EXCLUSIVE,
        name: b"",
        note: b"",
    }
}

/// Makes session `n` acquire the lock `name`. The call has position `number` in the session's
/// separate sequence range for waiting calls, which starts at `Call::WAIT_WINDOW_START`.
fn acquire_separate(kit: &mut Kit, n: u8, number: u64, name: &str) -> Applied {
    let call =
        Call { session: id(n).0, sequence: Call::WAIT_WINDOW_START + number, answered_below: 0 };
    let acquire = LockAcquireFor { call, name: name.as_bytes(), ..acquire_for(number) };
    let (kind, body) = body(LockAcquireFor::KIND, |out| acquire.encode(out));
    kit.apply(kind, &body)
}

#[test]
fn separately_numbered_calls_block_no_others_and_are_remembered() {
    let mut kit = Kit::open_to(2);
    let fence = token(kit.acquire(2, "l", EXCLUSIVE, 0, 0));
    for number in 1..=2 * WINDOW_REPLIES_MAX {
        assert_eq!(acquire_separate(&mut kit, 1, number, "l"), Applied::Waiting);
    }
    for number in 1..=2 * WINDOW_REPLIES_MAX {
        kit.answered_below = number;
        token(kit.put(1, "k", b"v"));
    }
    kit.answered_below = 0;
    assert_eq!(
        acquire_separate(&mut kit, 1, WINDOW_WAITS_MAX, "l"),
        refused(Code::Busy),
        "as far ahead as that none is remembered"
    );
    kit.release(2, "l", fence);
    let wakes = kit.wakes();
    let [(1, sequence, Outcome::Done { token })] = wakes[..] else { panic!("{wakes:?}") };
    assert_eq!(sequence, Call::WAIT_WINDOW_START + 1, "who came first is served first");
    assert_eq!(acquire_separate(&mut kit, 1, 1, "l"), done(token), "it is answered again");
}

#[test]
fn a_separately_numbered_wait_is_cancelled_by_a_cancel_call() {
    let mut kit = Kit::open_to(2);
    let fence = token(kit.acquire(2, "l", EXCLUSIVE, 0, 0));
    for number in 1..=3 {
        assert_eq!(acquire_separate(&mut kit, 1, number, "l"), Applied::Waiting);
    }
    let waits = Call::WAIT_WINDOW_START + 2;
    let cancel = |call| body(CallCancel::KIND, |out| CallCancel { call, waits }.encode(out));
    assert_eq!(kit.call(1, cancel), done(0));
    assert_eq!(kit.wakes(), [(1, waits, Outcome::refused(Code::SequenceStale))]);
    assert_eq!(kit.call(1, cancel), done(0), "it waits no more");
    assert_eq!(kit.wakes(), []);
    kit.release(2, "l", fence);
    let wakes = kit.wakes();
    let [(1, first, Outcome::Done { token })] = wakes[..] else { panic!("{wakes:?}") };
    kit.release(1, "l", token);
    let third = kit.wakes()[0].1;
    assert_eq!([first, third], [1, 3].map(|number| Call::WAIT_WINDOW_START + number));
}

#[test]
fn a_session_that_waits_a_thousand_times_ends_over_several_entries_and_none_of_its_waits_is_served()
{
    let mut kit = Kit::open_to(3);
    let fence = token(kit.acquire(3, "l", EXCLUSIVE, 0, 0));
    for number in 1..=1_000 {
        assert_eq!(acquire_separate(&mut kit, 1, number, "l"), Applied::Waiting);
    }
    assert_eq!(kit.acquire(2, "l", EXCLUSIVE, 60_000, 0), Applied::Waiting);
    kit.close(1);
    let ended = kit.wakes().len();
    assert!(ended < 600, "an entry takes so many steps: {ended}");
    let half_way = kit.snapshot();
    assert!(kit.sorted(&half_way) == half_way, "it is restored as it is");
    kit.release(3, "l", fence);
    let mut wakes = kit.wakes();
    for _ in 0..20 {
        kit.tick(1);
        wakes.extend(kit.wakes());
    }
    let served: Vec<u8> = wakes
        .iter()
        .filter(|wake| matches!(wake.2, Outcome::Done { .. }))
        .map(|wake| wake.0)
        .collect();
    assert_eq!(served, [2]);
    assert_eq!(ended + wakes.len(), 1_001, "each is told once");
}

#[test]
fn a_call_that_declares_a_wait_answered_cancels_it_and_is_applied() {
    let mut kit = Kit::open_to(2);
    kit.verify = Verify::Never;
    token(kit.acquire(2, "l", EXCLUSIVE, 0, 0));
    assert_eq!(acquire_separate(&mut kit, 1, 1, "l"), Applied::Waiting);
    for number in 2..=WINDOW_WAITS_MAX + 9 {
        let answered_below = Call::WAIT_WINDOW_START + number;
        let call = Call { session: id(1).0, sequence: answered_below, answered_below };
        let name = &number.to_be_bytes()[..];
        let (kind, body) = body(LockAcquireFor::KIND, |out| {
            LockAcquireFor { call, name, ..acquire_for(number) }.encode(out);
        });
        token(kit.apply(kind, &body));
    }
    assert_eq!(
        kit.wakes(),
        [(1, Call::WAIT_WINDOW_START + 1, Outcome::refused(Code::SequenceStale))]
    );
}

#[test]
fn a_snapshot_may_begin_while_a_lock_loses_those_who_waited_for_it() {
    let mut kit = Kit::open_to(1);
    token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    for number in 1..=1_000 {
        assert_eq!(acquire_separate(&mut kit, 1, number, "l"), Applied::Waiting);
    }
    kit.close(1);
    let (before, mut bytes) = (kit.snapshot(), Vec::new());
    kit.machine.snapshot_begin(&mut bytes);
    (0..20).for_each(|_| kit.tick(1));
    assert_eq!(kit.wakes().len(), 1_000);
    while kit.machine.snapshot_slice(Slice::WHOLE, &mut bytes) == SliceProgress::More {}
    assert!(kit.sorted(&bytes) == before, "it says what was there when it began");
}
