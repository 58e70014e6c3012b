//! Entries that a leader proposes by itself: session renewals, clock ticks, the stickiness period
//! (for which followers refuse votes), the meta shard's bootstrap entries, and feature level
//! changes. Locks, queues and the cache propose their internal entries through
//! [`Context::propose_own`].
//!
//! An entry that is refused remains due, and is proposed again shortly afterwards.

use super::Context;
use crate::entry::kind;
use crate::ids::Index;
use crate::level::Level;
use crate::raft::configuration::MEMBERS_BYTES_MAX;
use crate::shard::step::{ENTRY_ROOM_BYTES, Step};
use crate::time::{Duration, Time};
use wire::Kind;

/// The delay before the leader proposes a tick or session renewal entry again, after Raft refused
/// it.
const OWN_RETRY: Duration = Duration::from_millis(5);
/// The interval at which an idle leader proposes a tick to replicate its clock, while the state
/// machine has a pending deadline.
pub const CLOCK_REPLICATED_EVERY: Duration = Duration::from_secs(10);
/// Ended sessions are removed from the renewal table once it has more than
/// `2 * live sessions + RENEWAL_TABLE_SLACK` rows.
const RENEWAL_TABLE_SLACK: usize = 1024;

impl Context<'_> {
    /// Proposes the entries that are due: renewals first, then a tick, the stickiness period, a
    /// state check, and bootstrap entries. Also removes ended sessions from the renewal table.
    pub fn propose_due_entries(&mut self, step: &mut Step<'_>) {
        if self.base.renewals.is_due() {
            self.propose_renewals(step);
        }
        self.sweep_renewal_table();

        // Timers fire only when an entry is applied. So propose a tick at the next deadline,
        // instead of waiting for a client call. Before that deadline, ticks also keep the log's
        // record of the clock recent.
        let clock = self.replica.raft.clock(step.now);
        let needs_tick = self
            .replica
            .next_deadline
            .is_some_and(|deadline| deadline <= clock || self.is_clock_replication_due(step.now));

        // After a refused proposal, the next tick waits for `retry_at`.
        if needs_tick && step.now >= self.base.retry_at {
            self.propose_tick(step);
        }

        if self.replica.rules().leader_stickiness && self.replica.raft.needs_stickiness_update() {
            self.propose_stickiness(step);
        }

        if step.now >= self.replica.checks.due_at() {
            self.on_state_check_due(step);
        }

        // The meta shard has bootstrap entries to propose until they are applied. Wait until the
        // whole log is applied, because it may already contain them.
        if self.replica.raft.last_index() == self.replica.applied {
            self.propose_bootstrap_entries(step);
        }
    }

    /// Proposes the session renewals that are due, in one entry. If it is refused, they remain due.
    #[inline]
    fn propose_renewals(&mut self, step: &mut Step<'_>) {
        // The scratch buffer is moved out of `step` for a moment, because `propose_own` needs both.
        let mut payload = core::mem::take(&mut step.shared.scratch);
        self.base.renewals.write_due(&mut payload);
        let proposed = self.propose_own(step, kind::RENEW, &payload);
        step.shared.scratch = payload;

        if proposed.is_some() {
            self.base.renewals.on_proposed();
        } else {
            self.base.retry_at = step.now + OWN_RETRY;
        }
    }

    /// Removes ended sessions from the renewal table once they make up most of it.
    #[inline]
    fn sweep_renewal_table(&mut self) {
        // A small table is never swept, and this test spares the access to the state machine.
        let rows = self.base.renewals.len();
        if rows <= RENEWAL_TABLE_SLACK {
            return;
        }

        let state = &self.replica.state;
        if rows > RENEWAL_TABLE_SLACK + 2 * state.sessions() {
            self.base.renewals.sweep(|session| state.session_ttl(session).is_some());
        }
    }

    /// Schedules the next state check, and proposes the current one if it is needed and the feature
    /// level allows it. A state check is an entry without a payload, at which each replica hashes
    /// its state.
    fn on_state_check_due(&mut self, step: &mut Step<'_>) {
        let needs_check = self.replica.plan_check(step);
        if needs_check && self.replica.rules().scaling {
            self.propose_own(step, kind::STATE_CHECK, &[]);
        }
    }

    /// Proposes the bootstrap entries that the state machine still lacks, if any.
    #[inline]
    fn propose_bootstrap_entries(&mut self, step: &Step<'_>) {
        for (kind, payload) in self.replica.state.bootstrap_entries() {
            assert!(
                step.shared.kinds.since(*kind) == Some(Level::OLDEST),
                "bootstrap entries exist at the oldest level"
            );
            self.replica.raft.propose_internal(step.now, *kind, payload).ok();
        }
    }

    /// Proposes the stickiness period: the time for which a follower refuses votes after hearing
    /// from its leader. A refused proposal is retried later.
    fn propose_stickiness(&mut self, step: &mut Step<'_>) {
        let bytes = step.shared.proposed_bytes + MEMBERS_BYTES_MAX + ENTRY_ROOM_BYTES;
        if !step.shared.wal.has_internal_room(bytes) {
            return;
        }

        let proposed = self.replica.raft.propose_stickiness();
        if proposed.is_ok() {
            step.take_room(MEMBERS_BYTES_MAX);
        }
    }

    /// True if a tick is needed to record the clock in the log: the state machine has a pending
    /// deadline, and the newest entry is at least [`CLOCK_REPLICATED_EVERY`] old. If all nodes
    /// fail, the clock resumes from the newest entry's timestamp, so the tick limits how far the
    /// clock can fall back.
    fn is_clock_replication_due(&self, now: Time) -> bool {
        let replicated = self.replica.raft.log().last_time();
        self.replica.next_deadline.is_some()
            && self.replica.raft.clock(now) >= replicated + CLOCK_REPLICATED_EVERY
    }

    /// Proposes a tick to record the clock in the log, if the state machine has a pending deadline.
    /// A restarted replica's clock resumes from its newest log entry, so it would be far behind if
    /// that entry were old.
    pub fn replicate_clock(&mut self, step: &mut Step<'_>) {
        if self.replica.next_deadline.is_some() {
            self.propose_tick(step);
        }
    }

    /// Proposes a tick, which advances the state's clock, unless one is in flight. A refused tick
    /// is retried after a delay, because the log may stay full for a while.
    pub fn propose_tick(&mut self, step: &mut Step<'_>) {
        if self.base.ticked > self.replica.applied {
            return;
        }
        match self.propose_own(step, kind::TICK, &[]) {
            Some(index) => self.base.ticked = index,
            None => self.base.retry_at = step.now + OWN_RETRY,
        }
    }

    /// Proposes a higher feature level, unless an earlier level proposal is not applied yet. If the
    /// proposal is refused, the caller must retry.
    pub fn raise_level(&mut self, step: &mut Step<'_>, level: Level) {
        assert!(self.base.raised <= self.replica.raft.last_index(), "a leader's log is never cut");
        if self.base.raised <= self.replica.applied
            && let Some(index) = self.propose_own(step, kind::LEVEL, &level.encode())
        {
            self.base.raised = index;
        }
    }

    /// Proposes an internal entry. Returns `None` if the WAL is full, the feature level is too low,
    /// an `OUTAGE` entry must come first, or Raft refuses. The caller must then retry.
    pub fn propose_own(
        &mut self,
        step: &mut Step<'_>,
        kind: Kind,
        payload: &[u8],
    ) -> Option<Index> {
        let bytes = step.shared.proposed_bytes + payload.len() + ENTRY_ROOM_BYTES;
        if !step.shared.wal.has_internal_room(bytes) {
            return None;
        }

        let needed_level =
            step.shared.kinds.since(kind).expect("a build knows what it proposes by itself");
        let awaits_outage = self.base.outage.is_pending() && kind != kind::OUTAGE;
        if !self.replica.has_level(needed_level) || awaits_outage {
            return None;
        }

        // Raft reserves log space for `propose_internal`, so client entries cannot crowd out this
        // entry.
        let index = self.replica.raft.propose_internal(step.now, kind, payload).ok()?;
        assert!(index > self.replica.applied, "what is proposed is still to be applied");
        step.take_room(payload.len());
        Some(index)
    }
}
