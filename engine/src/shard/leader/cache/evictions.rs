//! Evictions: the leader names the cache entries that are to go, since it alone knows which are read.
//!
//! One round of victims is under way at a time. Where writes are faster than that, they wait in the [stage](crate::shard::leader::base::stage), in their
//! order. So the policy decides at any write rate, and a budget is exceeded only by a sixteenth and by what was already proposed.

use super::near::lines_written;
use crate::entry::kind;
use crate::ids::Index;
use crate::level::Level;
use crate::machine::EvictionRound;
use crate::shard::clients::responder::Hint;
use crate::shard::leader::base::stage::Awaited;
use crate::shard::{Proposal, Shard, Step};
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use wire::bytes::Put;
use wire::{Code, Kind};

/// The pause after a round that found nothing to do, or whose entry was refused.
const ROUND_RETRY: Duration = Duration::from_millis(10);
/// How long readers get to show which keys they want, after a change of leaders and after their copies were dropped.
const READERS_GRACE: Duration = Duration::from_secs(1);
/// Size of an entry's first field: the last index that the leader had applied.
const APPLIED_BYTES: usize = size_of::<u64>();

/// What a leader remembers of evictions.
pub(in crate::shard) struct Evictions {
    /// [`Machine::is_crowded`](crate::machine::Machine::is_crowded) of the applied state.
    pub is_crowded: bool,
    /// Writes may be waiting for [`Awaited::Room`].
    has_waiters: bool,
    /// The last entry proposed that evicts or adopts.
    proposed: Index,
    /// No round begins before then.
    round_at: Time,
    /// The end of [`READERS_GRACE`].
    readers_due: Time,
}

impl Evictions {
    pub const NONE: Evictions = Evictions {
        is_crowded: false,
        has_waiters: false,
        proposed: Index::ZERO,
        round_at: Time::ZERO,
        readers_due: Time::ZERO,
    };

    #[inline]
    fn is_active(&self) -> bool {
        self.is_crowded | self.has_waiters
    }
}

impl Shard {
    /// This replica leads from now on.
    pub(in crate::shard) fn begin_evicting(&mut self, now: Time) {
        self.state.begin_leading();
        let (is_crowded, readers_due) = (self.state.is_crowded(), now + READERS_GRACE);
        self.evictions = Evictions { is_crowded, readers_due, ..Evictions::NONE };
    }

    /// Whether a request has to wait until entries are evicted. Then it does so, or was refused.
    #[inline]
    pub(in crate::shard) fn awaits_room(
        &mut self,
        step: &mut Step<'_>,
        request: &Proposal<'_>,
    ) -> bool {
        self.evictions.is_active() && self.await_room(step, request)
    }

    #[cold]
    fn await_room(&mut self, step: &mut Step<'_>, request: &Proposal<'_>) -> bool {
        let is_closed = self.evictions.has_waiters || self.state.lines().is_overfull();
        if !is_closed || lines_written(request.kind, request.body).next().is_none() {
            return false;
        }
        assert!(self.raft.is_leader(), "only a leader has a stage");
        self.evictions.has_waiters = true;
        if self.stage.put(Awaited::Room, request).is_err() {
            step.desk().error(request.caller, Code::Busy, Hint::retry(5));
        }
        true
    }

    /// When a leader has to go on with evictions, without any input.
    #[inline]
    pub(in crate::shard) fn evictions_wake_at(&self) -> Time {
        match self.evictions.is_active() {
            false => Time::MAX,
            true if self.may_admit() => Time::ZERO,
            true => self.next_round().unwrap_or(Time::MAX),
        }
    }

    fn may_admit(&self) -> bool {
        self.evictions.has_waiters && !self.state.lines().is_overfull()
    }

    /// When the next round begins, if one is needed and the last one is applied.
    fn next_round(&self) -> Option<Time> {
        let Evictions { is_crowded, proposed, round_at, .. } = self.evictions;
        (is_crowded && proposed <= self.applied && self.is_at(Level::CHOSEN)).then_some(round_at)
    }

    /// Names the entries that are to go while little room is left, and proposes the writes that waited for room.
    #[inline]
    pub(in crate::shard) fn keep_room(&mut self, step: &mut Step<'_>) {
        if self.evictions.is_active() {
            self.make_room(step);
        }
    }

    #[cold]
    fn make_room(&mut self, step: &mut Step<'_>) {
        // Whoever waits in another's term is sent there.
        self.note_leader(step);
        if self.leads.is_none() {
            self.evictions.has_waiters = false;
            return;
        }
        if self.next_round().is_some_and(|at| at <= step.now) {
            let goes_on = self.evict(step) | self.adopt(step);
            self.evictions.round_at = if goes_on { step.now } else { step.now + ROUND_RETRY };
        }
        if self.may_admit() {
            self.evictions.has_waiters = false;
            self.propose_staged(step, Awaited::Room);
        }
    }

    /// One round of evictions. Whether the next one may follow at once.
    fn evict(&mut self, step: &mut Step<'_>) -> bool {
        assert!(self.evictions.proposed <= self.applied, "the last round's victims are gone");
        assert!(self.evictions.proposed <= self.applied, "one round is under way at a time");
        let awaits_readers = step.now < self.evictions.readers_due;
        let mut choice = EvictionRound {
            awaits_readers,
            victims: self.begin_payload(step),
            ..EvictionRound::default()
        };
        self.state.lines_mut().choose_lines(|key| self.copies.has_copy(key), &mut choice);
        for key in &choice.probed {
            self.copies.revoke(step.now, key);
            self.evictions.readers_due = step.now + READERS_GRACE;
        }
        self.propose_lines(step, kind::EVICT, choice.victims).unwrap_or(choice.is_cut_short)
    }

    /// One round of adoption. Whether the next one may follow at once.
    fn adopt(&mut self, step: &mut Step<'_>) -> bool {
        assert!(self.leads.is_some(), "only a leader names entries");
        let mut payload = self.begin_payload(step);
        let adopts = self.state.lines_mut().choose_adopted(&mut payload);
        self.propose_lines(step, kind::ADOPT, payload).unwrap_or(adopts)
    }

    fn begin_payload(&self, step: &mut Step<'_>) -> Vec<u8> {
        let mut payload = core::mem::take(&mut step.shared.scratch);
        payload.clear();
        payload.put_u64(self.applied.0);
        payload
    }

    /// Proposes a payload. Whether it was taken; none if it says nothing.
    fn propose_lines(&mut self, step: &mut Step<'_>, kind: Kind, payload: Vec<u8>) -> Option<bool> {
        assert!(payload.len() >= APPLIED_BYTES, "a payload begins with the applied index");
        let index = (payload.len() > APPLIED_BYTES).then(|| self.propose_own(step, kind, &payload));
        step.shared.scratch = payload;
        if let Some(Some(index)) = index {
            assert!(index <= self.raft.last_index(), "it was just proposed");
            self.evictions.proposed = index;
        }
        index.map(|index| index.is_some())
    }
}
