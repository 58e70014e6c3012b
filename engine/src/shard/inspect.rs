//! Access to a shard's internals, for the simulator and the tests only.

use super::Shard;
use super::clients::caller::{CallId, Caller};
use super::leader::base::stage::Awaited;
use super::step::Step;
use crate::entry::kind;
use crate::ids::GroupId;
use crate::machine::AcceptedMessage;
use crate::time::{Elapsed, Time};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::bytes::Put;

impl Shard {
    /// Returns the replicated state mutably, so that a test can corrupt it.
    pub(crate) fn state_mut(&mut self) -> &mut super::state::State {
        &mut self.replica.state
    }

    /// The shard's clock on this replica.
    pub fn clock(&self, now: Time) -> Elapsed {
        self.replica.raft.clock(now)
    }

    /// True if the shard's Raft membership matches its target placement.
    pub fn is_placed(&self) -> bool {
        self.replica.moves.is_done(&self.replica.raft)
    }

    /// Returns the size of the snapshots kept in memory, in bytes, excluding the snapshot for a
    /// backup.
    pub fn snapshot_bytes(&self) -> u64 {
        self.replica.snapshots.kept_bytes()
    }

    /// Returns the staged calls, which the leader has not proposed yet. They are grouped by the
    /// condition that they wait for, and each group is in arrival order.
    pub fn staged(&self) -> impl Iterator<Item = (Awaited, Caller, CallId)> {
        self.leader.iter().flat_map(|leader| leader.base.stage.calls())
    }

    /// The request bodies of the lock watches that are not queued for evaluation.
    pub fn watches(&self) -> impl Iterator<Item = &[u8]> {
        self.leader.iter().flat_map(|leader| leader.watches.bodies())
    }

    /// Returns the caller of each pending watch request.
    pub fn watchers(&self) -> impl Iterator<Item = Caller> {
        self.leader.iter().flat_map(|leader| leader.watches.callers())
    }

    /// Proposes an arbitrary cross-shard message. False if it was not proposed.
    pub fn write_to_outbox(&mut self, step: &mut Step<'_>, to: GroupId, message: &[u8]) -> bool {
        let mut payload = Vec::new();
        payload.put_u32(to.0);
        payload.put(message);
        if !self.leading().is_some_and(|cx| cx.allows_cross_shard())
            || !step.has_room(payload.len())
        {
            return false;
        }

        let time = self.replica.raft.clock(step.now);
        let proposed = self.replica.raft.propose(kind::OUTBOX_SEND, 0, time, &payload).is_ok();
        if proposed {
            step.take_room(payload.len());
        }
        proposed
    }

    /// Sends a probe to another shard's leader. False if it was not sent.
    pub fn probe(&mut self, step: &mut Step<'_>, to: GroupId, bytes: &[u8]) -> bool {
        let Some(mut cx) = self.leading() else { return false };
        cx.probe(step, to, bytes)
    }

    /// Takes the cross-shard messages that the state machine has accepted since the last call.
    pub fn drain_accepted(&mut self) -> Vec<AcceptedMessage> {
        self.replica.state.drain_accepted()
    }

    /// Takes the probes of unknown kinds that have arrived since the last call.
    pub fn drain_probes(&mut self) -> Vec<(GroupId, Box<[u8]>)> {
        core::mem::take(&mut self.probes)
    }
}
