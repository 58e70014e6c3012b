//! The shard's expiry clock, which every replica keeps. [`crate::outage`] describes how outages are
//! measured.

use super::Replica;
use crate::entry::kind;
use crate::ids::{Index, Term};
use crate::outage::Readings;
use crate::shard::step::Step;
use crate::time::{Elapsed, Time};

impl Replica {
    /// This replica's value of the expiry clock: the shard's clock plus the total duration of the
    /// logged outages.
    pub(in crate::shard) fn expiry_clock(&self, now: Time) -> Elapsed {
        self.raft.clock(now) + self.state.downtime()
    }

    /// True if this replica's log shows that no leader after `term` has served requests.
    ///
    /// Only then is it safe to advance the expiry clock (which times TTLs) to a reading that was
    /// extrapolated from the leader of `term`. Suppose that the reading implies an outage of 60 s,
    /// but a later leader counted only 10 s and then set TTLs. Adding the other 50 s now would make
    /// those TTLs expire 50 s early.
    pub(crate) fn was_last_served_in(&self, term: Term) -> bool {
        let log = self.raft.log();
        for index in (0..=log.last_index().0).rev().map(Index) {
            if log.term_at(index).is_some_and(|there| there <= term) {
                return true;
            }

            // These kinds of entries do not show that their leader has served requests.
            let kind = log.entry(index).map(|entry| entry.header.kind);
            if !matches!(kind, Some(kind::NOOP | kind::MEMBERS | kind::OUTAGE)) {
                break;
            }
        }
        false
    }

    /// This voter's measurement of the expiry clock. It is zero if the node missed the reports of a
    /// later leader that has served requests.
    pub(crate) fn measurement(&self, readings: &Readings, now: Time) -> Elapsed {
        let reading = readings.get(self.group).filter(|it| self.was_last_served_in(it.term));
        reading.map_or(Elapsed::ZERO, |_| readings.measure(self.group, now))
    }

    /// True if this node measured an outage that the state machine's expiry clock does not include
    /// yet.
    pub(in crate::shard) fn lacks_an_outage(&self, step: &Step<'_>) -> bool {
        step.shared.readings.measure(self.group, step.now) > self.expiry_clock(step.now)
    }
}
