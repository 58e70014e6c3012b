//! Entries that a leader proposes by itself: session renewals, clock ticks, the agreed period of leader stickiness, the
//! meta shard's bootstrap entries, and feature level changes. The services propose theirs by [`Context::propose_own`].
//!
//! An entry that is refused remains due, and is proposed again shortly afterwards.

use super::Context;
use crate::entry::kind;
use crate::ids::Index;
use crate::level::Level;
use crate::mutant::{self, Mutant};
use crate::raft::configuration::MEMBERS_BYTES_MAX;
use crate::shard::step::{ENTRY_ROOM_BYTES, Step};
use crate::time::{Duration, Time};
use wire::Kind;

/// How long a leader waits with a tick or a renewal that was refused.
const OWN_RETRY: Duration = Duration::from_millis(5);
/// How often a leader tells what the clock shows, while something is due some day and nothing else is proposed.
pub const TIME_TOLD_EVERY: Duration = Duration::from_secs(10);
/// Ended sessions that a leader's memory may hold beside as many as live.
const SESSIONS_FORGOTTEN_LATE: usize = 1024;

impl Context<'_> {
    /// Proposes the entries that are due: renewals first, then a tick, the stickiness period, and bootstrap entries.
    pub fn keep_time(&mut self, step: &mut Step<'_>) {
        if self.base.renewals.is_due() {
            let mut renewals = core::mem::take(&mut step.shared.scratch);
            self.base.renewals.write_due(&mut renewals);
            let proposed = self.propose_own(step, kind::RENEW, &renewals);
            step.shared.scratch = renewals;
            if are_renewals_done(proposed) {
                self.base.renewals.on_proposed();
            } else {
                self.base.retry_at = step.now + OWN_RETRY;
            }
        }
        // Sessions that ended are forgotten once they are the most of what is remembered.
        let remembered = self.base.renewals.len();
        if remembered > SESSIONS_FORGOTTEN_LATE
            && remembered > SESSIONS_FORGOTTEN_LATE + 2 * self.replica.state.sessions()
        {
            let state = &self.replica.state;
            self.base.renewals.sweep(|session| state.session_ttl(session).is_some());
        }
        let time = self.replica.raft.clock(step.now);
        let due =
            self.replica.due.is_some_and(|due| due <= time || self.is_time_to_be_told(step.now));
        if due && step.now >= self.base.retry_at && ticks_by_itself() {
            self.propose_tick(step);
        }
        if self.replica.state.level() >= Level::LOYALTY && self.replica.raft.is_to_agree() {
            self.agree(step);
        }
        if step.now >= self.replica.checks.due_at()
            && self.replica.plan_check(step)
            && self.replica.is_at(Level::GROWTH)
        {
            self.propose_own(step, kind::STATE_CHECK, &[]);
        }
        if self.replica.raft.last_index() == self.replica.applied {
            for (kind, payload) in self.replica.state.founding() {
                assert!(
                    step.shared.kinds.since(*kind) == Some(Level::OLDEST),
                    "a group begins at that"
                );
                self.replica.raft.propose_own(step.now, *kind, payload).ok();
            }
        }
    }

    /// Proposes the duration of leader stickiness. A refused proposal is tried again.
    fn agree(&mut self, step: &mut Step<'_>) {
        if step
            .shared
            .journal
            .has_own_room(step.shared.proposed + MEMBERS_BYTES_MAX + ENTRY_ROOM_BYTES)
            && self.replica.raft.agree().is_ok()
        {
            step.take_room(MEMBERS_BYTES_MAX);
        }
    }

    /// Whether something is due some day, and no entry has told the clock for [`TIME_TOLD_EVERY`]: what is not told
    /// is lost when all nodes fall.
    fn is_time_to_be_told(&self, now: Time) -> bool {
        let told = self.replica.raft.log().last_time();
        self.replica.due.is_some() && self.replica.raft.clock(now) >= told + TIME_TOLD_EVERY
    }

    /// Proposes a tick to replicate the clock, if the state has any deadline. A replica that restarts takes its clock
    /// from the newest entry of its log, which may be old.
    pub fn tell_time(&mut self, step: &mut Step<'_>) {
        if self.replica.due.is_some() {
            self.propose_tick(step);
        }
    }

    /// Proposes that the clock move on, unless that was done already. If it is refused, it is tried
    /// again a little later: there may be no room for a while.
    pub fn propose_tick(&mut self, step: &mut Step<'_>) {
        if self.base.ticked > self.replica.applied {
            return;
        }
        match self.propose_own(step, kind::TICK, &[]) {
            Some(index) => self.base.ticked = index,
            None => self.base.retry_at = step.now + OWN_RETRY,
        }
    }

    /// Proposes a higher feature level, unless that is in progress. If it is refused, the caller tries again.
    pub fn raise_level(&mut self, step: &mut Step<'_>, level: Level) {
        assert!(self.base.raised <= self.replica.raft.last_index(), "a leader's log is never cut");
        if self.base.raised <= self.replica.applied
            && let Some(index) = self.propose_own(step, kind::LEVEL, &level.encode())
        {
            self.base.raised = index;
        }
    }

    /// Proposes an entry that no client asked for. `None` if it is refused, and the caller must try again: there is no
    /// room, the feature level is too low, an outage is still to be counted, or Raft does not accept it now.
    pub fn propose_own(
        &mut self,
        step: &mut Step<'_>,
        kind: Kind,
        payload: &[u8],
    ) -> Option<Index> {
        if !step
            .shared
            .journal
            .has_own_room(step.shared.proposed + payload.len() + ENTRY_ROOM_BYTES)
        {
            return None;
        }
        let since =
            step.shared.kinds.since(kind).expect("a build knows what it proposes by itself");
        if !self.replica.is_at(since) || self.base.outage.is_pending() && kind != kind::OUTAGE {
            return None;
        }
        if !self.has_room_of_its_own() {
            return Some(Index::ZERO);
        }
        let index = self.replica.raft.propose_own(step.now, kind, payload).ok()?;
        assert!(index > self.replica.applied, "what is proposed is still to be applied");
        step.take_room(payload.len());
        Some(index)
    }

    /// A leader's own entries have room of their own: clients' entries may fill theirs.
    fn has_room_of_its_own(&self) -> bool {
        !(mutant::on(Mutant::OwnEntryDroppedUnderLoad) && self.replica.raft.is_full())
    }
}

/// Renewals that are refused stay due.
fn are_renewals_done(proposed: Option<Index>) -> bool {
    proposed.is_some() || mutant::on(Mutant::RenewalsForgotten)
}

/// A due timer fires without waiting for the next call.
fn ticks_by_itself() -> bool {
    !mutant::on(Mutant::TicksIdle)
}
