//! A partition's summary of its dead letters, beyond their count. It is derived from them, and is in no snapshot.

use crate::limits::DEAD_GROUPS_LOOKED_MAX;
use crate::machine::queues::Queues;
use crate::machine::queues::messages::Rare;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use wire::queues::{Event, Failure, Row, Side, partition};

#[derive(Default, PartialEq, Eq, Debug)]
pub(in crate::machine::queues) struct DeadLetters {
    /// How many are there because their time to live ran out.
    pub(in crate::machine::queues) expired: u64,
    /// How many keep each group in this partition, so that a redrive finds the group here.
    pub(in crate::machine::queues) groups: BTreeMap<Box<[u8]>, u64>,
}

impl DeadLetters {
    /// Counts a dead letter that comes (1) or goes (-1).
    pub(in crate::machine::queues) fn count(&mut self, rare: &Rare, by: i64) {
        let reason = Failure::each(&rare.history).flatten().last();
        if reason.is_some_and(|it| it.event == Event::Expired) {
            self.expired = self.expired.checked_add_signed(by).expect("it was counted");
        }
        if !rare.keeps_group {
            return;
        }
        match self.groups.get_mut(&rare.group) {
            Some(1) if by < 0 => drop(self.groups.remove(&rare.group)),
            Some(count) => *count = count.wrapping_add_signed(by),
            None => {
                assert!(by > 0, "a dead letter comes before it goes");
                self.groups.insert(rare.group.clone(), 1);
            }
        }
    }

    /// Whether one of the groups may belong to another partition than this one of so many.
    pub(in crate::machine::queues) fn has_strays(&self, place: u32, partitions: u32) -> bool {
        self.groups.len() > DEAD_GROUPS_LOOKED_MAX
            || self.groups.keys().any(|group| partition::of(group, partitions) != place)
    }
}

impl Queues {
    /// A message comes to a queue (1) or leaves it (-1). It is counted if it is a dead letter.
    pub(in crate::machine::queues) fn count_dead(&mut self, queue: u32, rare: &Rare, by: i64) {
        let row = &self.queues[queue];
        if let Some(live) = row.side(Side::Live).filter(|_| row.side == Side::Dead) {
            let it = self.queues.rows_mut()[live].partition.as_mut().expect("it has sides");
            it.dead.count(rare, by);
        }
    }
}
