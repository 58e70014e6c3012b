//! Decides when the leader of a splitting shard (the parent) may propose `SPLIT`. Each parent
//! replica copies its state and log to a replica of the new shard (the child) on its node, and
//! reports whether that child has caught up.
//!
//! A child that applies entries more slowly than its parent accepts them would never be ready, and
//! the log that the parent retains for it would outgrow its memory. So each report carries a
//! *pressure*, a number that rises with the child's lag. The highest one sets the rate to which the
//! [controller](crate::controller) holds the shard's writes.

use crate::ids::{Incarnation, NodeId};
use crate::raft::{Configuration, Member};
use crate::shard::replica::Replica;
use crate::time::{Duration, Time};
use alloc::collections::BTreeMap;
use wire::peer::SplitReady;

/// The time for which a readiness report stays valid.
const REPORT_COUNTS_FOR: Duration = Duration::from_millis(500);

/// Each replica's latest report on its readiness for a split.
#[derive(Default)]
pub(in crate::shard) struct Readiness {
    reports: BTreeMap<NodeId, (SplitReady, Time)>,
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

    /// The highest pressure in the reports.
    pub fn pressure(&self) -> u8 {
        self.reports.values().map(|(report, _)| report.pressure).max().unwrap_or(0)
    }
}
