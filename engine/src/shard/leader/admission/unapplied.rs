//! An upper bound on what the admitted writes add to one limit until they are applied.

use crate::ids::Index;
use crate::shard::replica::Replica;

/// Two sums of amounts. The older one is dropped once all its writes are applied, and the newer one
/// then takes its place. So the bound is at most about twice too high, without a list of writes.
#[derive(Clone, Copy, Default)]
pub struct Unapplied {
    older: u64,
    /// The log index that the writes of `older` do not exceed.
    older_until: Index,
    newer: u64,
}

impl Unapplied {
    /// Adds a write that is about to be proposed.
    pub fn add(&mut self, replica: &Replica, amount: u64) {
        self.get(replica);
        self.newer += amount;
    }

    /// Returns the bound.
    pub fn get(&mut self, replica: &Replica) -> u64 {
        let last = replica.raft.last_index();
        if replica.applied >= self.older_until {
            self.older = if replica.applied == last { 0 } else { self.newer };
            self.older_until = last;
            self.newer = 0;
        }
        self.older + self.newer
    }
}
