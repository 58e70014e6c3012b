//! Decides when the leader of a splitting shard (the parent) may propose `SPLIT`. Each parent
//! replica copies its state and log to a replica of the new shard (the child) on its node, and
//! reports whether that child has caught up. The leader collects these reports, and throttles
//! client writes while a child lags.
//!
//! Without the throttle, a child that applies entries more slowly than its parent accepts them
//! would never be ready. The log that the parent retains for the child would also grow past its
//! size limit. So each report carries a *pressure*, a number that rises with the child's lag, and
//! the leader uses the highest one. Each increase by one halves the allowed write rate. The
//! pressure is capped, so writes never stop.

use crate::entry::ENTRY_HEADER_BYTES;
use crate::ids::{Incarnation, NodeId};
use crate::raft::{Configuration, Member};
use crate::shard::replica::Replica;
use crate::time::{Duration, Time};
use alloc::collections::BTreeMap;
use wire::peer::SplitReady;

/// The time for which a readiness report stays valid.
const REPORT_COUNTS_FOR: Duration = Duration::from_millis(500);
/// The throttle's cost per byte of log at pressure 1, in nanoseconds. It allows about 32 MB/s.
const BYTE_NANOS: u64 = 32;
/// The cap on the pressure in a report. At this pressure, writes are throttled to about 1 MB/s.
const PRESSURE_MAX: u8 = 6;
/// The throttle's burst allowance, as a duration at the throttled rate.
const BURST: Duration = Duration::from_millis(10);

/// Each replica's latest report on its readiness for a split, and the write throttle that these
/// reports control.
#[derive(Default)]
pub(in crate::shard) struct Readiness {
    reports: BTreeMap<NodeId, (SplitReady, Time)>,
    /// The state of the write rate limiter: the time at which the writes admitted so far would
    /// finish at the allowed rate. Each admitted write advances it by `bytes / rate`. Writes are
    /// refused while it is more than `BURST` in the future.
    spent_until: Time,
}

impl Readiness {
    pub fn note(&mut self, now: Time, from: NodeId, report: SplitReady) {
        self.reports.insert(from, (report, now));
    }

    /// A member's readiness report, if it is recent and concerns the split that the leader is
    /// preparing.
    fn report_of(&self, replica: &Replica, member: &Member, now: Time) -> Option<SplitReady> {
        let own = replica.feeder.as_ref()?.report?;
        let (report, at) = self.reports.get(&member.node)?;
        let is_current = report.child == own.child && report.replica == member.incarnation.0;
        (is_current && now < *at + REPORT_COUNTS_FOR).then_some(*report)
    }

    /// Returns the voters whose replica of the child shard is not ready for the split's cutover.
    pub fn unready(&self, replica: &Replica, now: Time) -> impl Iterator<Item = NodeId> {
        let is_ready = |it: SplitReady| it.ready == 1;
        let voters = replica.raft.configuration().voters();
        let unready =
            voters.filter(move |it| !self.report_of(replica, it, now).is_some_and(is_ready));
        unready.map(|member| member.node)
    }

    /// The child shard's initial Raft configuration, or `None` until every voter of the parent
    /// reports that its child replica is ready. Learners do not delay the split: a learner that has
    /// not reported a child replica is left out.
    pub fn child_members(&self, replica: &Replica, now: Time) -> Option<Configuration> {
        if self.unready(replica, now).next().is_some() {
            return None;
        }

        let parent = replica.raft.configuration();
        let members = parent.members().iter().filter_map(|member| {
            let incarnation = Incarnation(self.report_of(replica, member, now)?.incarnation);
            Some(Member { incarnation, ..*member })
        });

        let child = Configuration::new(members.collect()).with_stickiness(parent.stickiness());
        assert!(child.voters().count() == parent.voters().count(), "each voter has a child");
        Some(child)
    }

    /// Drops expired readiness reports, or all of them once the split has paused the shard. Also
    /// zeroes the backpressure level in non-voters' reports, so that non-voters cannot throttle
    /// writes.
    pub fn review(&mut self, replica: &Replica, now: Time) {
        for (node, (report, _)) in &mut self.reports {
            if !replica.raft.configuration().is_voter(*node, Incarnation(report.replica)) {
                report.pressure = 0;
            }
        }

        self.reports
            .retain(|_, (_, at)| now < *at + REPORT_COUNTS_FOR && !replica.state.is_paused());
        assert!(self.reports.is_empty() || !replica.state.is_paused(), "no report outlives a cut");
    }

    /// Returns true if the throttle allows a write of this size now, and if so charges the write to
    /// the throttle.
    pub fn admit(&mut self, now: Time, bytes: usize) -> bool {
        let pressure = self.reports.values().map(|(report, _)| report.pressure).max();
        let Some(halvings) = pressure.unwrap_or(0).min(PRESSURE_MAX).checked_sub(1) else {
            return true;
        };
        if self.spent_until > now + BURST {
            return false;
        }

        let nanos = ((ENTRY_HEADER_BYTES + bytes) as u64 * BYTE_NANOS) << halvings;
        self.spent_until = self.spent_until.max(now) + Duration::from_nanos(nanos);
        assert!(self.spent_until > now, "every admitted write uses some of the rate");
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the kilobytes of writes admitted in one second of overload, when a replica reports
    /// this `pressure`.
    fn admitted(pressure: u8) -> usize {
        let mut readiness = Readiness::default();
        let (replica, incarnation) = ([1; 16], [2; 16]);
        let report = SplitReady { replica, incarnation, child: 2, ready: 0, pressure };
        readiness.note(Time::ZERO, NodeId(1), report);
        let times = (0..100_000).map(|at| Time(at * 10_000));
        times.filter(|now| readiness.admit(*now, 1_000 - ENTRY_HEADER_BYTES)).count()
    }

    #[test]
    fn each_step_of_pressure_halves_the_rate_of_writes_down_to_a_floor() {
        assert_eq!(admitted(0), 100_000);
        assert!((31_000..32_000).contains(&admitted(1)));
        assert!((15_500..16_000).contains(&admitted(2)));
        assert!((950..1_000).contains(&admitted(u8::MAX)));
    }
}
