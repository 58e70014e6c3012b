//! Read barriers for linearizable reads. Also the weaker reads, which any replica may answer from
//! its applied state.

use super::Replica;
use crate::ids::Index;
use crate::machine::{ReadAt, View};
use crate::raft::Read;
use crate::shard::clients::caller::Caller;
use crate::shard::step::Step;
use crate::time::Time;
use wire::command;
use wire::message::CacheRead;

/// A read barrier: the condition that a read waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadBarrier {
    /// The read waits until leadership has been confirmed at or after this time.
    Confirmed(Time),
    /// The read waits until this log index is applied.
    Applied(Index),
}

impl Replica {
    /// Returns the condition that a read starting now must wait for to be linearizable, or `None`
    /// if this replica is not the leader.
    #[inline]
    pub(in crate::shard) fn read_barrier(&mut self, step: &Step<'_>) -> Option<ReadBarrier> {
        match self.raft.read(step.now, step.reads()) {
            Read::NotLeader => None,
            Read::After(time) => Some(ReadBarrier::Confirmed(time)),
            Read::Ready => Some(ReadBarrier::Applied(self.raft.commit())),
        }
    }

    /// Returns a predicate that tells whether a read barrier has been passed as of this call.
    #[inline]
    pub(in crate::shard) fn barrier_test(&self) -> impl Fn(ReadBarrier) -> bool + use<> {
        let applied = self.applied;
        let commit = self.raft.commit();
        let confirmed_at = self.raft.confirmed_at();
        move |barrier| match barrier {
            ReadBarrier::Confirmed(at) => applied >= commit && confirmed_at >= Some(at),
            ReadBarrier::Applied(index) => applied >= index,
        }
    }

    /// Returns the shard's clock and term for a read that is answered now. The term is used as
    /// `tenure`, which ties a list cursor to the state machine instance that issued it. That works
    /// because a leader never replaces its state machine within a term.
    pub(in crate::shard) fn read_at(&self, now: Time) -> ReadAt {
        ReadAt { clock: self.raft.clock(now), tenure: self.raft.term().0 }
    }

    /// Tries to answer a cache read from the applied state, without a read barrier. Any replica may
    /// do so.
    ///
    /// Returns false, so that the read takes the linearizable path, in these cases:
    ///
    /// - The client asked for a linearizable read (`at_least` is 0).
    /// - The state has not reached version `at_least`, or is still being copied from the parent
    ///   shard in a split.
    /// - The state differs from the majority's.
    /// - Keys may have expired while the shard was down, and the state's expiry clock does not
    ///   include that time yet.
    /// - The cache entries cannot be read or sent now.
    #[inline(never)]
    pub(in crate::shard) fn read_as_applied(
        &self,
        step: &mut Step<'_>,
        caller: Caller,
        read: &CacheRead<'_>,
    ) -> bool {
        if read.at_least == 0 || self.is_forming() || self.has_diverged() {
            return false;
        }
        if self.state.machine().mark() < read.at_least {
            return false;
        }
        if self.state.machine().has_expiring_keys() && self.lacks_an_outage(step) {
            return false;
        }

        match self.state.read(None, &command::Read::Entries(*read), self.read_at(step.now)) {
            View::Entries { mark, entries } => step.responder().entries(caller, mark, &entries),
            _ => false,
        }
    }
}
