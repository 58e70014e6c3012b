//! Tests that each checker catches violations and accepts correct histories.

use super::*;
use std::sync::atomic::AtomicU64;
use wire::message::LockMode;

fn rule(verdict: Result<(), Violation>) -> &'static str {
    verdict.err().map_or("fine", |v| v.rule)
}

fn grant(holder: u32, fence: u64, at_ns: u64) -> Grant {
    let mode = LockMode::Exclusive;
    Grant { name: 0, holder, mode, fence, at_ns, until_ns: at_ns + 1_000 }
}

fn shared(holder: u32, fence: u64, at_ns: u64) -> Grant {
    Grant { mode: LockMode::Shared, ..grant(holder, fence, at_ns) }
}

#[test]
fn grants_one_after_the_other_pass() {
    let mut check = LockCheck::new(1, 9);
    for turn in 1..100 {
        assert_eq!(rule(check.granted(grant(turn, u64::from(turn), 10))), "fine");
        check.given_up(0, turn);
    }
}

#[test]
fn a_second_grant_before_the_release_left_is_an_overlap() {
    let mut check = LockCheck::new(1, 9);
    assert_eq!(rule(check.granted(grant(1, 1, 10))), "fine");
    assert_eq!(rule(check.granted(grant(2, 2, 20))), "lock-overlap");
}

#[test]
fn a_grant_after_the_holders_session_must_have_ended_is_no_overlap() {
    let mut check = LockCheck::new(1, 9);
    assert_eq!(rule(check.granted(grant(1, 1, 10))), "fine");
    assert_eq!(rule(check.granted(grant(2, 2, 5_000))), "fine");
}

#[test]
fn a_release_by_another_does_not_end_the_claim() {
    let mut check = LockCheck::new(1, 9);
    assert_eq!(rule(check.granted(grant(1, 1, 10))), "fine");
    check.given_up(0, 2);
    assert_eq!(rule(check.granted(grant(3, 2, 20))), "lock-overlap");
}

#[test]
fn a_fence_that_comes_back_is_caught() {
    let mut check = LockCheck::new(1, 9);
    assert_eq!(rule(check.granted(grant(1, 7, 10))), "fine");
    check.given_up(0, 1);
    assert_eq!(rule(check.granted(grant(2, 7, 20))), "fence-not-rising");
}

#[test]
fn shared_grants_may_arrive_in_any_order() {
    let mut check = LockCheck::new(1, 9);
    assert_eq!(rule(check.granted(grant(1, 1, 10))), "fine");
    check.given_up(0, 1);
    for (holder, fence) in [(2, 4), (3, 2), (4, 3)] {
        assert_eq!(rule(check.granted(shared(holder, fence, 20))), "fine");
    }
    (2..=4).for_each(|holder| check.given_up(0, holder));
    assert_eq!(rule(check.granted(grant(1, 5, 30))), "fine");
}

#[test]
fn exclusive_and_shared_grants_overlap_in_either_order() {
    let mut check = LockCheck::new(1, 9);
    assert_eq!(rule(check.granted(shared(1, 1, 10))), "fine");
    assert_eq!(rule(check.granted(shared(2, 2, 10))), "fine");
    check.given_up(0, 1);
    assert_eq!(rule(check.granted(grant(3, 3, 20))), "lock-overlap");
    check.given_up(0, 2);
    assert_eq!(rule(check.granted(shared(4, 4, 30))), "lock-overlap");
}

#[test]
fn a_sharer_whose_session_must_have_ended_overlaps_with_nobody() {
    let mut check = LockCheck::new(1, 9);
    assert_eq!(rule(check.granted(shared(1, 1, 10))), "fine");
    assert_eq!(rule(check.granted(grant(2, 2, 5_000))), "fine");
}

#[test]
fn a_shared_fence_must_be_above_the_last_exclusive_one() {
    let mut check = LockCheck::new(1, 9);
    assert_eq!(rule(check.granted(grant(1, 7, 10))), "fine");
    check.given_up(0, 1);
    assert_eq!(rule(check.granted(shared(2, 7, 20))), "fence-not-rising");
}

#[test]
fn the_youngest_of_a_cycle_is_its_one_victim() {
    let mut check = CycleCheck::new(2);
    for _ in 0..3 {
        check.closes(1, 7);
        assert_eq!(rule(check.refused(1, 7)), "fine");
    }
    assert_eq!(rule(check.timed_out(1)), "fine");
    assert_eq!((check.closed(), check.victims()), (3, 3));
}

#[test]
fn victims_that_are_too_many_too_old_or_in_no_cycle_are_caught() {
    let mut check = CycleCheck::new(1);
    assert_eq!(rule(check.refused(0, 7)), "deadlock-without-circle");
    check.closes(0, 7);
    assert_eq!(rule(check.refused(0, 6)), "deadlock-wrong-victim");
    assert_eq!(rule(check.refused(0, 7)), "deadlock-two-victims");
}

#[test]
fn a_cycle_that_nobody_breaks_is_caught_unless_somebody_left_it() {
    let mut check = CycleCheck::new(1);
    check.closes(0, 7);
    assert_eq!(rule(check.timed_out(0)), "deadlock-stayed");
    check.closes(0, 7);
    check.left(0);
    assert_eq!(rule(check.refused(0, 6)), "fine");
    assert_eq!(rule(check.timed_out(0)), "fine");
}

#[test]
fn a_write_under_a_lower_fence_is_late_and_its_writer_must_know_why() {
    let mut check = FenceCheck::new(1);
    let [first, next] = [1, 2].map(|holder| Writer { holder, grant: 1 });
    for (fence, who, written) in [
        (5, first, Written::Taken),
        (5, first, Written::Taken),
        (7, next, Written::Taken),
        (5, first, Written::Late),
    ] {
        assert_eq!(check.write(0, fence, who), Ok(written));
    }
    assert_eq!(rule(check.check_late_writer(0, 5, Belief::Lost)), "fine");
    assert_eq!(rule(check.check_late_writer(0, 5, Belief::Held)), "late-holder");
    assert_eq!((check.grants(), check.writes(), check.late()), (2, 3, 1));
}

#[test]
fn two_grants_that_write_with_one_fence_are_caught() {
    let mut check = FenceCheck::new(1);
    let [first, next] = [1, 2].map(|grant| Writer { holder: 1, grant });
    assert_eq!(check.write(0, 5, first), Ok(Written::Taken));
    assert_eq!(rule(check.write(0, 5, next).map(drop)), "fence-twice");
}

#[test]
fn a_message_goes_in_and_out_once() {
    let mut check = QueueCheck::new(4);
    let number = check.new_message();
    assert_eq!(
        rule(check.delivered(number, 1)),
        "fine",
        "a pop may be heard before the push's end"
    );
    check.pushed(number);
    check.acked(number);
    assert_eq!(rule(check.drained()), "fine");
}

#[test]
fn a_push_that_was_not_acknowledged_may_be_lost() {
    let mut check = QueueCheck::new(4);
    check.new_message();
    assert_eq!(rule(check.drained()), "fine");
}

#[test]
fn an_acknowledged_push_that_never_came_out_is_lost() {
    let mut check = QueueCheck::new(4);
    let number = check.new_message();
    check.pushed(number);
    assert_eq!(rule(check.drained()), "message-lost");
}

#[test]
fn a_message_that_comes_after_its_ack_is_caught() {
    let mut check = QueueCheck::new(4);
    let number = check.new_message();
    check.pushed(number);
    assert_eq!(rule(check.delivered(number, 1)), "fine");
    check.acked(number);
    assert_eq!(rule(check.delivered(number, 2)), "message-after-ack");
}

#[test]
fn a_message_that_two_callers_got_as_one_delivery_is_caught() {
    let mut check = QueueCheck::new(4);
    let number = check.new_message();
    assert_eq!(rule(check.delivered(number, 1)), "fine");
    assert_eq!(rule(check.delivered(number, 1)), "message-twice");
}

#[test]
fn a_redelivery_is_counted_and_no_violation() {
    let mut check = QueueCheck::new(4);
    let number = check.new_message();
    assert_eq!(rule(check.delivered(number, 1)), "fine");
    assert_eq!(rule(check.delivered(number, 2)), "fine");
    assert_eq!(check.redelivered(), 1);
}

#[test]
fn a_message_that_nobody_pushed_is_caught() {
    let mut check = QueueCheck::new(4);
    assert_eq!(rule(check.delivered(9, 1)), "message-invented");
    assert_eq!(rule(check.delivered(u64::MAX, 1)), "message-invented");
}

#[test]
fn a_read_beside_a_write_may_give_either() {
    let mut check = CacheCheck::new(1);
    assert_eq!(rule(check.put(0, 0, 5, 50)), "fine");
    let floor = check.floor(0);
    assert_eq!(rule(check.got(0, floor, 5, 50)), "fine");
    assert_eq!(rule(check.got(0, floor, 6, 60)), "fine");
    assert_eq!(rule(check.put(0, floor, 6, 60)), "fine");
}

#[test]
fn a_read_older_than_an_acknowledged_write_is_stale() {
    let mut check = CacheCheck::new(1);
    assert_eq!(rule(check.put(0, 0, 5, 50)), "fine");
    assert_eq!(rule(check.put(0, 5, 6, 60)), "fine");
    let floor = check.floor(0);
    assert_eq!(rule(check.got(0, floor, 5, 50)), "stale-read");
}

#[test]
fn a_read_older_than_an_earlier_read_is_stale() {
    let mut check = CacheCheck::new(1);
    assert_eq!(rule(check.got(0, 0, 6, 60)), "fine");
    assert_eq!(rule(check.got(0, check.floor(0), 5, 50)), "stale-read");
}

#[test]
fn a_key_that_vanished_is_lost() {
    let mut check = CacheCheck::new(1);
    assert_eq!(rule(check.missing(0, check.floor(0))), "fine");
    assert_eq!(rule(check.put(0, 0, 5, 50)), "fine");
    assert_eq!(rule(check.missing(0, check.floor(0))), "line-lost");
}

#[test]
fn excusing_missing_keys_leaves_the_other_violations() {
    let mut check = CacheCheck::new(1);
    let mut violations = super::Violations::default();
    (0..100).for_each(|_| violations.take_for_key(0, check.missing(0, 5)));
    violations.take(check.got(0, 5, 4, 40));

    assert!(violations.excuse_misses(1));
    assert_eq!(violations.total, 1);
    assert_eq!(Vec::from_iter(violations.first.iter().map(|it| it.rule)), ["stale-read"]);
}

#[test]
fn more_missing_keys_than_evictions_are_not_excused() {
    let mut violations = super::Violations::default();
    for key in [0, 1, 2, 2] {
        violations.take_for_key(key, Err(super::Violation::key_lost(key)));
    }

    assert!(!violations.excuse_misses(2));
    assert_eq!(violations.total, 4);
    assert!(violations.excuse_misses(3));
}

#[test]
fn a_version_with_two_values_is_caught() {
    let mut check = CacheCheck::new(1);
    assert_eq!(rule(check.put(0, 0, 5, 50)), "fine");
    assert_eq!(rule(check.got(0, 5, 5, 51)), "version-two-values");
}

#[test]
fn a_put_that_was_applied_twice_is_caught() {
    let mut check = CacheCheck::new(1);
    assert_eq!(rule(check.put(0, 0, 5, 50)), "fine");
    assert_eq!(rule(check.got(0, 5, 6, 50)), "applied-twice");
}

#[test]
fn a_version_that_goes_back_is_caught() {
    let mut check = CacheCheck::new(1);
    assert_eq!(rule(check.put(0, 0, 5, 50)), "fine");
    assert_eq!(rule(check.put(0, check.floor(0), 4, 40)), "version-not-rising");
}

#[test]
fn no_thread_falls_behind_what_another_one_saw() {
    let check = SeenCheck::new(2);
    assert_eq!(rule(check.missing(0, check.floor(0))), "fine");
    assert_eq!(rule(check.wrote(0, check.floor(0), 5)), "fine");
    assert_eq!(rule(check.saw(0, 0, 6)), "fine");
    assert_eq!((check.floor(0), check.floor(1)), (6, 0));
    assert_eq!(rule(check.saw(0, 5, 5)), "fine");
    assert_eq!(rule(check.saw(0, check.floor(0), 5)), "stale-read");
    assert_eq!(rule(check.wrote(0, check.floor(0), 6)), "version-not-rising");
    assert_eq!(rule(check.missing(0, check.floor(0))), "line-lost");
}

#[test]
fn a_watcher_receives_each_change_once() {
    let written = [3, 4, 7, 9];
    let mut check = ChangeCheck::new(&written, 1);
    assert_eq!(check.received(3), Ok(Some(0)));
    assert_eq!(rule(check.received(3).map(drop)), "change-twice");
    assert_eq!(rule(check.ended()), "change-missed");
    assert_eq!(rule(check.received(7).map(drop)), "change-missed");
    assert_eq!(rule(check.received(4).map(drop)), "change-twice");
    assert_eq!(check.received(8), Ok(None), "a write whose outcome is not known may be told");
    assert_eq!(check.received(9), Ok(Some(3)));
    assert_eq!(rule(check.ended()), "fine");
    assert_eq!(rule(check.received(10).map(drop)), "change-invented");
}

#[test]
fn violations_are_all_counted_and_the_first_ones_kept() {
    let mut all = Violations::default();
    for _ in 0..VIOLATIONS_KEPT_MAX + 5 {
        all.take(CacheCheck::new(1).torn(0, 1));
    }
    assert_eq!(all.first.len(), VIOLATIONS_KEPT_MAX);
    assert_eq!(all.total, VIOLATIONS_KEPT_MAX as u64 + 5);
}

#[test]
fn a_read_lies_between_the_highest_known_and_the_highest_attempted_write() {
    let numbers = [(); 4].map(|()| AtomicU64::new(0));
    let check = RisingCheck::new(&numbers);
    assert_eq!(rule(check.read(1, check.floor(1), 0)), "fine", "nothing was written");
    let (begun, first) = (check.floor(1), check.begin_write(1));
    check.confirm(1, first);
    assert_eq!(rule(check.read(1, begun, 0)), "fine", "it began before the write was acknowledged");
    assert_eq!(rule(check.read(1, check.floor(1), first)), "fine");
    assert_eq!(rule(check.read(1, check.floor(1), 0)), "stale-read");
    assert_eq!(rule(check.read(1, check.floor(1), first + 1)), "read-unasked");
    assert_eq!(check.floor(0), 0, "keys are independent");
}

#[test]
fn once_somebody_read_a_number_nobody_reads_less_though_its_write_was_not_acknowledged() {
    let numbers = [(); 2].map(|()| AtomicU64::new(0));
    let check = RisingCheck::new(&numbers);
    check.confirm(0, check.begin_write(0));
    let second = check.begin_write(0);
    assert_eq!(rule(check.read(0, check.floor(0), 1)), "fine", "the second may not be there yet");
    assert_eq!(rule(check.read(0, check.floor(0), second)), "fine");
    assert_eq!(rule(check.read(0, check.floor(0), 1)), "stale-read");
}
