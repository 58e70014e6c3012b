//! The shard's expiry clock, as any replica has it. [`crate::outage`] describes how outages are measured.

use super::Replica;
use crate::entry::kind;
use crate::ids::{Index, Term};
use crate::shard::step::Step;
use crate::time::{Elapsed, Time};

impl Replica {
    /// The group's expiry clock, as this replica has it.
    pub(in crate::shard) fn expiry_clock(&self, now: Time) -> Elapsed {
        self.raft.clock(now) + self.state.downtime()
    }

    /// Whether no leader after `term` has served, as far as this replica's log shows. A later one may have counted less
    /// of an outage than a reading of `term` says, and the TTLs that it set would then end early by that reading.
    pub(crate) fn was_last_served_in(&self, term: Term) -> bool {
        let log = self.raft.log();
        for index in (0..=log.last_index().0).rev().map(Index) {
            if log.term_at(index).is_some_and(|there| there <= term) {
                return true;
            }
            let kind = log.entry(index).map(|entry| entry.header.kind);
            if !matches!(kind, Some(kind::NOOP | kind::MEMBERS | kind::OUTAGE)) {
                break;
            }
        }
        false
    }

    /// Whether this node measured an outage that the applied state has not counted.
    pub(in crate::shard) fn lacks_an_outage(&self, step: &Step<'_>) -> bool {
        step.shared.readings.measure(self.group, step.now) > self.expiry_clock(step.now)
    }
}
