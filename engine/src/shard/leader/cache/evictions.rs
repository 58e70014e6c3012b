//! Cache eviction. Only the leader sees reads, so the leader chooses the keys to evict and lists
//! them in a log entry.
//!
//! Only one eviction entry is in flight at a time. If writes fill the cache faster than eviction
//! frees it, the leader delays them in its [stage](crate::shard::leader::base::stage), in their
//! order of arrival. So writes cannot outrun the eviction policy. Memory use exceeds a budget by at
//! most 1/16 of it, plus the writes that were already proposed. A pool for which the shard can
//! [borrow](Admission::borrow_for_keys) waits for the loan in the same way, and loses no key.

use super::near::Directory;
use crate::entry::kind;
use crate::ids::Index;
use crate::machine::EvictionRound;
use crate::shard::leader::admission::Admission;
use crate::shard::leader::base::Context;
use crate::shard::leader::base::stage::{Awaited, Proposal};
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use wire::Kind;
use wire::bytes::Put;
use wire::command::Command;

/// The pause after an eviction round that found nothing to evict, or whose log entry was refused.
const ROUND_RETRY: Duration = Duration::from_millis(10);
/// The time for which eviction waits to see which keys are read, so that it does not evict keys in
/// use. The wait starts at the election, because a new leader has seen no reads. The leader does
/// not see reads from near caches either, so eviction invalidates cached keys to test whether
/// clients fetch them again. That restarts the wait.
const READERS_GRACE: Duration = Duration::from_secs(1);
/// The size of the first field of an eviction log entry, which is the leader's last applied index.
const APPLIED_BYTES: usize = size_of::<u64>();

/// The leader's eviction state.
pub struct Evictions {
    /// True if the applied state has cache entries to evict, or to move under their namespace's
    /// budget. A cached result of `Machine::needs_eviction`.
    pub is_crowded: bool,
    /// True if writes may be waiting for [`Awaited::Room`].
    has_waiters: bool,
    /// The log index of the last proposed `EVICT` or `ADOPT` entry.
    proposed: Index,
    /// The earliest time of the next eviction round.
    round_at: Time,
    /// The time at which [`READERS_GRACE`], counted from this leader's election, ends.
    readers_due: Time,
}

impl Evictions {
    /// Creates the eviction state for a newly elected leader.
    pub fn new(state: &mut State, now: Time) -> Evictions {
        state.begin_leading();
        Evictions {
            is_crowded: state.is_crowded(),
            has_waiters: false,
            proposed: Index::ZERO,
            round_at: Time::ZERO,
            readers_due: now + READERS_GRACE,
        }
    }

    #[inline]
    fn is_active(&self) -> bool {
        self.is_crowded | self.has_waiters
    }

    /// Returns true if a write must wait for eviction. In that case the write has been queued in
    /// the leader's `Stage`, or refused because the `Stage` is full.
    #[inline]
    pub fn awaits_room(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        self.is_active() && self.await_room(cx, step, proposal, command)
    }

    #[cold]
    fn await_room(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        let is_closed = self.has_waiters || cx.replica.state.machine().is_overfull();
        if !is_closed || command.keys_written().next().is_none() {
            return false;
        }

        self.has_waiters = true;
        cx.hold_back(step, Awaited::Room, proposal);
        true
    }

    /// The next time at which eviction must run even if no input arrives.
    #[inline]
    pub fn wake_at(&self, replica: &Replica) -> Time {
        match self.is_active() {
            false => Time::MAX,
            true if self.may_admit(replica) => Time::ZERO,
            true => self.next_round(replica).unwrap_or(Time::MAX),
        }
    }

    fn may_admit(&self, replica: &Replica) -> bool {
        self.has_waiters && !replica.state.machine().is_overfull()
    }

    /// The start time of the next eviction round. `None` if none is needed, or if the previous
    /// round is not applied yet.
    fn next_round(&self, replica: &Replica) -> Option<Time> {
        let Evictions { is_crowded, proposed, round_at, .. } = *self;
        (is_crowded && proposed <= replica.applied && replica.rules().leader_eviction)
            .then_some(round_at)
    }

    /// Runs a round of eviction if one is due. Returns true if staged writes were waiting for cache
    /// space and may now be proposed.
    #[inline]
    pub fn evict_if_needed(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        directory: &mut Directory,
        admission: &mut Admission,
    ) -> bool {
        self.is_active() && self.make_room(cx, step, directory, admission)
    }

    #[cold]
    fn make_room(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        directory: &mut Directory,
        admission: &mut Admission,
    ) -> bool {
        assert!(self.proposed <= cx.replica.raft.last_index(), "a leader's log is never cut");

        if self.next_round(cx.replica).is_some_and(|at| at <= step.now) {
            let evicts_more = self.evict(cx, step, directory, admission);
            let adopts_more = self.adopt(cx, step);
            self.round_at =
                if evicts_more || adopts_more { step.now } else { step.now + ROUND_RETRY };
        }

        let admits = self.may_admit(cx.replica);
        if admits {
            self.has_waiters = false;
        }
        admits
    }

    /// Runs one round of eviction. Returns true if the next round may start immediately.
    fn evict(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        directory: &mut Directory,
        admission: &mut Admission,
    ) -> bool {
        assert!(self.proposed <= cx.replica.applied, "one round is under way at a time");

        let awaits_readers = step.now < self.readers_due;
        let borrowing = admission.borrow_for_keys(cx, step, self.has_waiters);
        let mut choice = EvictionRound {
            awaits_readers,
            borrowing,
            victims: self.begin_payload(cx.replica, step),
            ..EvictionRound::default()
        };
        cx.replica.state.machine_mut().choose_victims(|key| directory.is_cached(key), &mut choice);

        // Reads from near caches are invisible here. Invalidate these keys to see whether clients
        // fetch them again.
        for key in &choice.probed {
            directory.revoke(step.now, key);
            self.readers_due = step.now + READERS_GRACE;
        }

        self.propose_round(cx, step, kind::EVICT, choice.victims).unwrap_or(choice.is_cut_short)
    }

    /// Runs one round of adoption, which moves keys from the common memory budget to their
    /// namespace's own budget. Returns true if the next round may start immediately.
    fn adopt(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) -> bool {
        let mut payload = self.begin_payload(cx.replica, step);
        let adopts = cx.replica.state.machine_mut().choose_adopted(&mut payload);
        self.propose_round(cx, step, kind::ADOPT, payload).unwrap_or(adopts)
    }

    fn begin_payload(&self, replica: &Replica, step: &mut Step<'_>) -> Vec<u8> {
        let mut payload = core::mem::take(&mut step.shared.scratch);
        payload.clear();
        payload.put_u64(replica.applied.0);
        payload
    }

    /// Proposes the log entry for one eviction round, and returns whether the proposal was
    /// accepted. Returns `None` if the round chose no keys.
    fn propose_round(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        kind: Kind,
        payload: Vec<u8>,
    ) -> Option<bool> {
        assert!(payload.len() >= APPLIED_BYTES, "a payload begins with the applied index");
        if payload.len() == APPLIED_BYTES {
            step.shared.scratch = payload;
            return None;
        }

        let proposed = cx.propose_own(step, kind, &payload);
        step.shared.scratch = payload;
        if let Some(index) = proposed {
            assert!(index <= cx.replica.raft.last_index(), "it was just proposed");
            self.proposed = index;
        }
        Some(proposed.is_some())
    }
}
