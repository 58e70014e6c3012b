//! What only the simulator and the tests look at.

use super::Shard;
use super::clients::caller::{CallId, Caller};
use super::leader::base::stage::Awaited;
use super::step::Step;
use crate::entry::kind;
use crate::ids::{GroupId, Index};
use crate::machine::Took;
use crate::time::{Elapsed, Time};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::bytes::Put;

impl Shard {
    /// The state, for a test to damage.
    #[cfg(test)]
    pub(crate) fn state_mut(&mut self) -> &mut super::state::State {
        &mut self.replica.state
    }

    /// What the group's clock shows here.
    pub fn clock(&self, now: Time) -> Elapsed {
        self.replica.raft.clock(now)
    }

    /// Whether the members are those that the placement wants.
    pub fn is_placed(&self) -> bool {
        self.replica.moves.is_done(&self.replica.raft)
    }

    /// Bytes of snapshots that lie in memory, but for a backup's.
    pub fn snapshot_bytes(&self) -> u64 {
        self.replica.snapshots.kept_bytes()
    }

    /// The journal's entries up to here are not needed.
    pub fn snapshot_index(&self) -> Index {
        self.replica.snapshots.durable()
    }

    /// The calls that wait to be proposed and what for, each with others that wait for the same, in the order in which those
    /// leave.
    pub fn staged(&self) -> impl Iterator<Item = (Awaited, Caller, CallId)> {
        self.leader.iter().flat_map(|leader| leader.base.stage.calls())
    }

    /// Who waits for something to be told of a lock: the bodies of their requests.
    pub fn watches(&self) -> impl Iterator<Item = &[u8]> {
        self.leader.iter().flat_map(|leader| leader.watches.bodies())
    }

    /// The callers of all watches.
    pub fn watchers(&self) -> impl Iterator<Item = Caller> {
        self.leader.iter().flat_map(|leader| leader.watches.callers())
    }

    /// Writes arbitrary mail to another group. False: it was not proposed.
    pub fn write_mail(&mut self, step: &mut Step<'_>, to: GroupId, mail: &[u8]) -> bool {
        let mut payload = Vec::new();
        payload.put_u32(to.0);
        payload.put(mail);
        if !self.leading().is_some_and(|cx| cx.takes_parcels()) || !step.has_room(payload.len()) {
            return false;
        }
        let time = self.replica.raft.clock(step.now);
        let proposed = self.replica.raft.propose(kind::MAIL_WRITE, 0, time, &payload).is_ok();
        if proposed {
            step.take_room(payload.len());
        }
        proposed
    }

    /// Sends a probe to another shard's leader. False if it was not sent.
    pub fn probe(&mut self, step: &mut Step<'_>, to: GroupId, bytes: &[u8]) -> bool {
        self.leading().is_some_and(|mut cx| cx.probe(step, to, bytes))
    }

    /// The mail that the state took since this was asked last.
    pub fn drain_took(&mut self) -> Vec<Took> {
        self.replica.state.drain_took()
    }

    /// What came from other groups' leaders that nobody keeps, since this was asked last.
    pub fn drain_probes(&mut self) -> Vec<(GroupId, Box<[u8]>)> {
        core::mem::take(&mut self.probes)
    }
}
