//! Proposes the log entries of a shard split, one at a time. The next entry is determined from the
//! applied state, so a new leader can continue a split that its predecessor began.

use super::readiness::Readiness;
use crate::budget::log::split_rate;
use crate::controller::Cause;
use crate::entry::kind;
use crate::ids::{GroupId, Index};
use crate::machine::{Cut, Phase, SplitCursor};
use crate::shard::replica::Replica;
use crate::shard::step::{ENTRY_ROOM_BYTES, Step};
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use wire::Kind;
use wire::bytes::Put;
use wire::peer::SplitAsk;

/// The retry interval for a refused proposal. After `SPLIT`, the parent shard's leader also asks at
/// this interval whether the child shard has applied `SPLIT_TAKE`.
const RETRY: Duration = Duration::from_millis(5);

/// The state with which a shard's leader drives a split. It lasts for one Raft term.
#[derive(Default)]
pub(in crate::shard) struct Driver {
    pub readiness: Readiness,
    /// The newest child shard that is known to have applied its `SPLIT_TAKE` entry.
    pub live_child: Option<GroupId>,
    /// The next time at which the split has work to do even if no input arrives.
    pub wake_at: Time,
    ask_at: Time,
    cursor: SplitCursor,
    /// The log index of the last proposed entry. No further entry is proposed until this index is
    /// applied.
    proposed: Index,
}

impl Driver {
    /// True if a `SPLIT` entry is proposed but not yet applied.
    pub fn is_cutting(&self, replica: &Replica) -> bool {
        self.proposed > replica.applied && replica.state.machine().phase() == Phase::Serving
    }

    /// Proposes the split's next log entry, if it is due. Proposes nothing if `may_propose` is
    /// false, which is the case while a new leader is still measuring how long the shard was down
    /// (see `outage.rs`).
    pub fn drive(&mut self, replica: &mut Replica, step: &mut Step<'_>, may_propose: bool) {
        self.wake_at = Time::MAX;

        // The other replicas send their readiness reports. The leader's own is in its feeder.
        if let Some(report) = replica.feeder.as_ref().and_then(|it| it.report) {
            self.readiness.note(step.now, replica.node, report);
        }
        self.readiness.review(replica, step.now);
        if replica.is_preparing_split() {
            let rate = split_rate(self.readiness.pressure());
            step.shared.controller.set_rate(step.now, Cause::Split, rate);
        }

        // Propose nothing until an entry of this term is applied. Before that, the log may have
        // split entries from earlier leaders that the applied state does not reflect yet.
        let has_applied_this_term =
            replica.raft.log().term_at(replica.applied) == Some(replica.raft.term());
        if !may_propose || !has_applied_this_term || self.awaits_last_proposal(replica) {
            return;
        }

        // Each arm writes the next entry's payload and returns its kind, or `None` if none is due.
        let mut payload = Vec::new();
        let kind = match replica.state.machine().phase() {
            Phase::Serving => self.encode_cut_if_ready(replica, step.now, &mut payload),
            Phase::Frozen => self.encode_take_or_ask_child(replica, step, &mut payload),
            // Dropping the other half's rows takes many steps, so continue in the next loop
            // iteration.
            Phase::Clearing | Phase::Sweeping => {
                self.wake_at = step.now;
                replica.state.machine().next_split_entry(&mut self.cursor, &mut payload)
            }
        };
        if let Some(kind) = kind {
            self.propose(replica, step, kind, &payload);
        }
    }

    /// True if the last entry that this driver proposed is not applied yet.
    fn awaits_last_proposal(&self, replica: &Replica) -> bool {
        self.proposed > replica.applied
    }

    /// Writes to `payload` the `SPLIT` entry, which names the child's replicas. Returns `None` if
    /// the shard may not split now, its members are changing, or those replicas are not ready.
    fn encode_cut_if_ready(
        &self,
        replica: &Replica,
        now: Time,
        payload: &mut Vec<u8>,
    ) -> Option<Kind> {
        assert!(replica.state.machine().phase() == Phase::Serving, "one split at a time");
        let range = replica.feeder.as_ref()?.range;
        if !replica.state.machine().may_split() || replica.raft.change_in_flight().is_some() {
            return None;
        }

        let mut members = Vec::new();
        self.readiness.child_members(replica, now)?.encode(&mut members);
        Cut::encode(range, replica.raft.term().0, &members, payload);
        Some(kind::SPLIT)
    }

    /// Writes to `payload` the `SPLIT_TAKE` entry, which narrows the shard to its half of the hash
    /// range. In the child shard, this succeeds at once. In the parent, it returns `None` until the
    /// child has applied its own `SPLIT_TAKE`.
    fn encode_take_or_ask_child(
        &mut self,
        replica: &Replica,
        step: &mut Step<'_>,
        payload: &mut Vec<u8>,
    ) -> Option<Kind> {
        assert!(replica.state.machine().phase() == Phase::Frozen, "only a frozen state is divided");
        let cut = replica.state.machine().cut().expect("a frozen state has a cut");
        let [_, child_range] = cut.range.halves();
        let child = GroupId::of_shard(child_range.shard);
        let has_child_taken_its_half = self.live_child == Some(child);
        if replica.group == child || has_child_taken_its_half {
            payload.put_u32(replica.group.shard().expect("the meta shard is never split"));
            return Some(kind::SPLIT_TAKE);
        }

        // Ask the child repeatedly whether it has done so. Its answer sets `live_child`.
        if step.now >= self.ask_at {
            self.ask_at = step.now + RETRY;
            let ask = SplitAsk { parent: replica.group.0 };
            step.shared.envelopes.put(child, SplitAsk::KIND, |b| ask.encode(b));
        }
        self.wake_at = self.ask_at;
        None
    }

    fn propose(&mut self, replica: &mut Replica, step: &mut Step<'_>, kind: Kind, payload: &[u8]) {
        assert!(self.proposed <= replica.applied, "the previous entry of the split is applied");
        let applied_term = replica.raft.log().term_at(replica.applied);
        assert!(applied_term == Some(replica.raft.term()), "earlier terms are applied");

        let room = step.shared.proposed_bytes + payload.len() + ENTRY_ROOM_BYTES;
        self.wake_at = step.now + RETRY;
        if step.shared.wal.has_internal_room(room)
            && let Ok(index) = replica.raft.propose_internal(step.now, kind, payload)
        {
            assert!(index > replica.applied, "the next entry waits for this one");
            step.take_room(payload.len());
            // Wake at once, so that the next loop iteration flushes the entry.
            self.wake_at = step.now;
            self.proposed = index;
        }
    }
}
