//! Checks the latency breakdowns (`Timing`) that engines report for slow or traced requests.
//!
//! Engines report them only in runs with an even seed. The choice is computed from the seed, so it
//! does not disturb the run's sequence of random numbers.

use engine::time::{Duration, Time};
use engine::timing::{Observed, TimePart, Timing, Trace, Traced};

/// The threshold for a slow request. Most requests are faster, but many exceed it under faults.
const SLOW_AFTER: Duration = Duration::from_millis(20);

/// Chooses, from the seed, the requests whose timings the engines report.
pub(crate) fn observed(seed: u64) -> Observed {
    match seed % 4 {
        0 => Observed { slow_after: Some(SLOW_AFTER), traced: Traced::CarriersAndOneIn(3) },
        2 => Observed { slow_after: Some(SLOW_AFTER), traced: Traced::None },
        _ => Observed::NOTHING,
    }
}

/// Checks a request's timing breakdown against the rules in docs/operate/monitoring.md.
pub(crate) fn check(timing: Timing) {
    let mut at: Time = timing.began();
    for (_, begin, end) in timing.parts() {
        assert!(begin == at && begin <= end, "parts follow each other: {timing:?}");
        at = end;
    }
    assert_eq!(at, timing.ended, "the parts are the whole: {timing:?}");
    assert_eq!(timing.is_slow, timing.latency_without_wait() >= SLOW_AFTER, "{timing:?}");
    assert!(timing.is_slow || timing.trace != Trace::None, "it is told for a reason: {timing:?}");

    let came_to = |part| timing.spent(part).is_some();
    assert!(
        came_to(TimePart::Edge) && came_to(TimePart::Reply),
        "it came and was answered: {timing:?}"
    );
    assert_eq!(came_to(TimePart::Read), timing.facts.reads, "{timing:?}");
    assert_eq!(came_to(TimePart::Propose), !timing.facts.reads, "{timing:?}");
    assert_eq!(came_to(TimePart::Apply), timing.entry.is_some(), "{timing:?}");
    assert!(
        came_to(TimePart::Commit) || !came_to(TimePart::Apply),
        "it was committed first: {timing:?}"
    );

    // Scripts that have only read need no entry.
    let writes = !timing.facts.reads && timing.facts.kind() != wire::message::CacheScripts::KIND;
    if timing.trace != Trace::None && writes && timing.refusal.is_none() {
        assert!(came_to(TimePart::Apply), "a write is answered from its entry: {timing:?}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::message::CachePut;

    #[test]
    #[should_panic(expected = "parts follow each other")]
    fn a_commit_before_its_proposal_is_caught() {
        let facts = wire::Request::facts_of(CachePut::KIND).unwrap();
        let mut timing = Timing::new(facts, Time(1), Time(5));
        timing.enter(Time(3), TimePart::Commit);
        check(timing);
    }
}
