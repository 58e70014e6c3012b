//! Read barriers, which make a read linearizable, and reads that any replica may answer from its applied state.

use super::Replica;
use crate::ids::Index;
use crate::machine::{ReadAsk, ReadAt, View};
use crate::mutant::{self, Mutant};
use crate::raft::Read;
use crate::shard::clients::caller::Caller;
use crate::shard::step::Step;
use crate::time::Time;
use wire::message::CacheRead;

/// What a read waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Until {
    /// Leadership was confirmed at this moment or later.
    Confirmed(Time),
    /// This index is applied.
    Applied(Index),
}

impl Replica {
    /// The condition on which a read that begins now is linearizable. `None` if this replica does not lead.
    #[inline]
    pub(in crate::shard) fn read_barrier(&mut self, step: &Step<'_>) -> Option<Until> {
        match self.raft.read(step.now, step.reads()) {
            Read::NotLeader => None,
            Read::After(time) => Some(Until::Confirmed(time)),
            Read::Ready => Some(Until::Applied(self.raft.commit())),
        }
    }

    /// A test for barriers that have been passed by now.
    #[inline]
    pub(in crate::shard) fn passed(&self) -> impl Fn(Until) -> bool + use<> {
        let (applied, commit) = (self.applied, self.raft.commit());
        let confirmed_at = self.raft.confirmed_at();
        move |until| match until {
            Until::Confirmed(at) => applied >= commit && confirmed_at >= Some(at),
            Until::Applied(index) => applied >= index,
        }
    }

    /// The moment at which a read is answered now. Who leads keeps its state as long as its term lasts.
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
            || !has_come_to(read.at_least, self.state.lines().mark())
            || self.state.lines().has_expiring_keys() && self.lacks_an_outage(step)
        {
            return false;
        }
        match self.state.read(None, ask, self.read_at(step.now)) {
            View::Lines { mark, lines } => step.responder().lines(caller, mark, &lines),
            _ => false,
        }
    }
}

/// A replica shows nothing that is older than what was asked for.
fn has_come_to(at_least: u64, mark: u64) -> bool {
    mark >= at_least || mutant::on(Mutant::ReplicaReadsBehind)
}
