//! Borrows the room for a namespace's new budget before the request is proposed.
//!
//! The state machine refuses a budget that the shard's limit does not cover. The room may only be
//! lent to keys that can be evicted, so the leader first adds the budget to its reports, and has
//! the client retry. Other writes do not wait meanwhile.

use crate::budget::{CACHE, Report};
use crate::time::{Duration, Time};

/// The time for which a budget waits for a loan. It is then left to the state machine.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The time after its last attempt for which a budget counts in reports.
const REPORTED_FOR: Duration = Duration::from_secs(1);

/// The budget that waits for a loan. If there are several, the latest attempt counts.
#[derive(Default)]
pub struct Reserving(Option<Wanted>);

struct Wanted {
    bytes: u64,
    first_attempt: Time,
    last_attempt: Time,
}

impl Reserving {
    /// Notes an attempt to set a budget that claims `bytes` for which the shard has no room.
    /// Returns true if it should wait for a loan.
    pub fn waits(&mut self, now: Time, bytes: u64) -> bool {
        let first_attempt = self.wanted(now).map_or(now, |it| it.first_attempt);
        let waits = now < first_attempt + WAIT_MAX;
        self.0 = waits.then_some(Wanted { bytes, first_attempt, last_attempt: now });
        waits
    }

    /// Notes that a budget has its room, so that the next one may wait for the whole time. Reports
    /// go on, because the shard must keep that room until the budget is applied.
    pub fn on_covered(&mut self, now: Time) {
        if let Some(wanted) = &mut self.0 {
            wanted.first_attempt = now;
        }
    }

    /// Adds the waiting budget to a report.
    pub fn add_to(&self, now: Time, mut report: Report) -> Report {
        if let Some(wanted) = self.wanted(now) {
            // The common pool keeps its eighth. The rest is a margin for the plan's tolerance.
            let needed = wanted.bytes + wanted.bytes / 6;
            let demand = &mut report.demands[CACHE];
            demand.need += needed + demand.limit / 32;
            demand.want = demand.want.max(demand.need);
        }
        report
    }

    fn wanted(&self, now: Time) -> Option<&Wanted> {
        self.0.as_ref().filter(|it| now < it.last_attempt + REPORTED_FOR)
    }
}
