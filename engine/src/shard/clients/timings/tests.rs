//! Tests that take requests through their phases at known times.

use super::*;
use wire::Kind;
use wire::message::{CacheGet, CachePut, CacheWatch, Heartbeat, LockAcquireFor};

const CONN: ConnId = ConnId { index: 3, generation: 1 };
const ENTRY: (GroupId, Index) = (GroupId(1), Index(7));
const NO_ID: [u8; 16] = [0; 16];

fn at(ms: u64) -> Time {
    Time(ms * 1_000_000)
}

/// Creates a `Timings` that reports a request as slow if it takes 100 ms or more.
fn timings(traced: Traced) -> Timings {
    let slow_after = Some(Duration::from_millis(100));
    Timings::new(Observed { slow_after, traced }, 1, Secret::new([1; 16]))
}

/// Simulates the arrival of a request: its first byte at time 0, and its last byte at `whole_ms`.
fn arrive(timings: &mut Timings, whole_ms: u64, kind: Kind, id: [u8; 16]) -> Caller {
    let caller =
        Caller { kind, since: at(0), timing_state: TimingState::Arrived, ..Caller::of(CONN, 9) };
    Caller { timing_state: timings.on_frame(at(whole_ms), caller, &id), ..caller }
}

/// Answers a request, and describes its timing if one is reported.
fn answer(timings: &mut Timings, ms: u64, caller: Caller) -> Option<String> {
    timings.on_answered(at(ms), caller, None);
    assert!(timings.rows.is_empty(), "no row outlasts its request");
    let timing = timings.done.pop()?;
    let part = |(part, begin, end): (TimePart, Time, Time)| {
        format!("{} {}", part.name(), end.since(begin).as_millis())
    };
    let parts: Vec<_> = timing.parts().map(part).collect();
    Some(format!("{}{}", if timing.is_slow { "slow: " } else { "" }, parts.join(", ")))
}

#[test]
fn a_caller_with_its_timing_state_fits_in_32_bytes() {
    assert_eq!(size_of::<Caller>(), 32);
}

#[test]
fn a_fast_write_has_no_row_and_is_not_reported_despite_a_trace_id() {
    let timings = &mut timings(Traced::None);
    let caller = arrive(timings, 0, CachePut::KIND, [5; 16]);
    let caller = timings.on_proposed(at(0), caller);
    let caller = timings.on_applied(at(99), caller, ENTRY);
    assert_eq!(answer(timings, 99, caller), None);
    assert_eq!(timings.rows.capacity(), 0);
}

#[test]
fn each_part_of_a_slow_write_has_the_time_that_passed_in_it() {
    let timings = &mut timings(Traced::None);
    let caller = arrive(timings, 10, CachePut::KIND, NO_ID);
    let caller = timings.on_proposed(at(30), caller);
    let caller = timings.on_applied(at(60), caller, ENTRY);
    let caller = timings.on_deferred(at(60), caller);
    let report = answer(timings, 100, caller).unwrap();
    assert_eq!(report, "slow: edge 10, propose 20, commit 30, apply 0, reply 40");
}

#[test]
fn a_redirected_write_charges_its_time_to_its_last_phase() {
    let timings = &mut timings(Traced::None);
    let staged = arrive(timings, 0, CachePut::KIND, NO_ID);
    assert_eq!(answer(timings, 200, staged).unwrap(), "slow: edge 0, propose 200, reply 0");
    let proposed = timings.on_proposed(at(0), staged);
    let report = answer(timings, 200, proposed).unwrap();
    assert_eq!(report, "slow: edge 0, propose 0, commit 200, reply 0");
}

#[test]
fn a_wait_that_was_asked_for_is_not_slow_and_the_commit_before_it_may_be() {
    let timings = &mut timings(Traced::Carriers);
    let mut acquire = |id, commit_ms| {
        let caller = arrive(timings, 0, LockAcquireFor::KIND, id);
        let caller = timings.on_proposed(at(0), caller);
        let caller = Timings::on_waiting(timings.on_applied(at(commit_ms), caller, ENTRY));
        answer(timings, 5_000, caller)
    };
    assert_eq!(acquire(NO_ID, 2), None);
    assert_eq!(acquire([5; 16], 2).unwrap(), "edge 0, propose 0, commit 2, apply 4998, reply 0");
    let report = acquire(NO_ID, 1_000).unwrap();
    assert_eq!(report, "slow: edge 0, propose 0, commit 1000, apply 4000, reply 0");
}

#[test]
fn a_read_may_be_slow_and_a_watch_or_a_heartbeat_is_not() {
    let timings = &mut timings(Traced::None);
    let report = [CacheGet::KIND, CacheWatch::KIND, Heartbeat::KIND].map(|kind| {
        let caller = arrive(timings, 0, kind, NO_ID);
        answer(timings, 300, caller)
    });
    assert_eq!(report, [Some("slow: edge 0, read 300, reply 0".into()), None, None]);
}

#[test]
fn requests_are_sampled_at_about_the_configured_rate() {
    let timings = &mut timings(Traced::CarriersAndOneIn(10));
    let sampled = (0..10_000).filter_map(|_| {
        let caller = arrive(timings, 0, CacheGet::KIND, NO_ID);
        answer(timings, 0, caller)
    });
    assert!((900..1_100).contains(&sampled.count()));
}

#[test]
fn a_request_that_is_never_answered_leaves_no_row() {
    let timings = &mut timings(Traced::Carriers);
    let first = arrive(timings, 0, CacheGet::KIND, [5; 16]);
    let duplicate = arrive(timings, 0, CacheGet::KIND, [6; 16]);
    timings.on_abandoned(duplicate);
    assert_eq!(timings.rows.len(), 1, "a request of the same id does not take the row");
    timings.on_abandoned(first);
    assert!(timings.rows.is_empty());
    arrive(timings, 0, CacheGet::KIND, [5; 16]);
    timings.on_closed(CONN);
    assert!(timings.rows.is_empty());
}
