//! Read barriers, which make a read linearizable, and reads that any replica may answer from its applied state.

use super::Replica;
use crate::ids::Index;
use crate::machine::{ReadAsk, ReadAt, View};
use crate::raft::Read;
use crate::shard::clients::caller::Caller;
use crate::shard::step::Step;
use crate::time::Time;
use wire::message::CacheRead;

/// A read barrier: the condition that a read waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadBarrier {
    /// Leadership was confirmed at this moment or later.
    Confirmed(Time),
    /// This index is applied.
    Applied(Index),
}

impl Replica {
    /// The condition on which a read that begins now is linearizable. `None` if this replica does not lead.
    #[inline]
    pub(in crate::shard) fn read_barrier(&mut self, step: &Step<'_>) -> Option<ReadBarrier> {
        match self.raft.read(step.now, step.reads()) {
            Read::NotLeader => None,
            Read::After(time) => Some(ReadBarrier::Confirmed(time)),
            Read::Ready => Some(ReadBarrier::Applied(self.raft.commit())),
        }
    }

    /// A test for barriers that have been passed by now.
    #[inline]
    pub(in crate::shard) fn passed(&self) -> impl Fn(ReadBarrier) -> bool + use<> {
        let (applied, commit) = (self.applied, self.raft.commit());
        let confirmed_at = self.raft.confirmed_at();
        move |until| match until {
            ReadBarrier::Confirmed(at) => applied >= commit && confirmed_at >= Some(at),
            ReadBarrier::Applied(index) => applied >= index,
        }
    }

    /// The shard's clock and the term at which a read is answered now. A leader's state is never replaced within its
    /// term.
    pub(in crate::shard) fn read_at(&self, now: Time) -> ReadAt {
        ReadAt { clock: self.raft.clock(now), tenure: self.raft.term().0 }
    }

    /// Answers a read that need not be linearizable, in any role. False if this replica is too far behind, or cannot
    /// return one of the keys now. The read then takes the linearizable path.
    #[inline(never)]
    pub(in crate::shard) fn read_as_applied(
        &self,
        step: &mut Step<'_>,
        caller: Caller,
        read: &CacheRead<'_>,
        ask: ReadAsk<'_>,
    ) -> bool {
        if read.at_least == 0
            || self.is_forming()
            || self.state.machine().mark() < read.at_least
            || self.state.machine().has_expiring_keys() && self.lacks_an_outage(step)
        {
            return false;
        }
        match self.state.read(None, ask, self.read_at(step.now)) {
            View::Entries { mark, entries } => step.responder().entries(caller, mark, &entries),
            _ => false,
        }
    }
}
