//! Chooses the subscription that must drop messages, among those that drop their oldest.
//!
//! One gives way when a tenant has reached its [share](crate::shard::leader::shares). One also does
//! while the shard's queues are nearly full, and such subscriptions hold more than is free. That is
//! before any queue is refused, so they do not stop the producers of other topics.

use crate::ids::Index;
use crate::limits::QUEUE_SHARE_OF_FREE;
use crate::machine::{Machine, Phase, SharedTable, Tally};
use crate::shard::replica::Replica;
use crate::share::Fill;
use crate::time::{Duration, Time};
use alloc::vec::Vec;

/// The pause after a count that has found too little to drop, for each of its steps.
const PAUSE_PER_STEP: Duration = Duration::from_millis(10);
/// The pause after a subscription has dropped nothing. The count is only an estimate.
const STALLED_PAUSE: Duration = Duration::from_secs(1);

/// The leader's search for a subscription that must give way.
#[derive(Default)]
pub struct Crowding {
    /// The log index of the last [`GIVE_WAY`](crate::entry::kind::GIVE_WAY) entry.
    pub proposed: Index,
    /// The name of the partition that a tenant's share has asked for.
    asked: Option<Vec<u8>>,
    /// The count of the queues' memory, and that of their disk space.
    counts: [Count; 2],
}

#[derive(Default)]
struct Count {
    tally: Tally,
    /// The earliest time of the next step.
    due_at: Time,
    /// The usage and its droppable part when a subscription was last told to give way.
    before_drop: Option<(u64, u64)>,
}

impl Crowding {
    /// Has a subscription's partition drop some of its messages, unless one is about to.
    pub fn ask_to_give_way(&mut self, replica: &Replica, partition: &[u8]) {
        if self.proposed <= replica.applied {
            self.asked = Some(partition.to_vec());
        }
    }

    /// Returns the name of a partition that must give way now, if any. A large shard needs several
    /// calls to find it.
    pub fn next(&mut self, machine: &Machine, now: Time) -> Option<Vec<u8>> {
        let asked = self.asked.take();

        // During a split, the usage includes the other half's queues.
        if !machine.rules().full_dropping || machine.phase() != Phase::Serving {
            return None;
        }

        let [memory, disk] = &mut self.counts;
        asked
            .or_else(|| memory.advance(machine, now, SharedTable::QueueMemory))
            .or_else(|| disk.advance(machine, now, SharedTable::QueueDisk))
    }
}

impl Count {
    /// Takes one step if `table` is nearly full. Returns the partition that must give way, once the
    /// count is complete.
    fn advance(&mut self, machine: &Machine, now: Time, table: SharedTable) -> Option<Vec<u8>> {
        let Fill { used, capacity } = machine.fill_of(table);
        if !is_nearly_full(used, capacity) {
            self.before_drop = None;
            return None;
        }
        if now < self.due_at {
            return None;
        }

        self.tally = machine.count_droppable(table, self.tally);
        if !self.tally.is_complete {
            return None;
        }

        let tally = core::mem::take(&mut self.tally);
        if self.before_drop.take() == Some((used, tally.droppable)) {
            self.due_at = now + STALLED_PAUSE;
            return None;
        }

        let holds_too_much = tally.droppable > capacity.saturating_sub(used);
        let name = machine.most_droppable(tally, None).filter(|_| holds_too_much);
        match name {
            Some(_) => self.before_drop = Some((used, tally.droppable)),
            None => self.due_at = now + PAUSE_PER_STEP * (1 + tally.full_steps()),
        }
        name.map(Vec::from)
    }
}

/// True if the queues are nearly full. A queue refuses pushes once `used / QUEUE_SHARE_OF_FREE`
/// reaches the free space. This is true from half of the free space, so that it comes first.
pub(super) fn is_nearly_full(used: u64, limit: u64) -> bool {
    let free = limit.saturating_sub(used);
    2 * used / QUEUE_SHARE_OF_FREE >= free
}
