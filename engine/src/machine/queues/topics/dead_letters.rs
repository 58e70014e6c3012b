//! Counts of a partition's dead letters: how many expired, and how many belong to each message
//! group. The counts are derived from the dead letters, and are not stored in snapshots.

use crate::limits::DEAD_GROUPS_SCANNED_MAX;
use crate::machine::queues::Queues;
use crate::machine::queues::messages::MessageExtras;
use crate::machine::sessions::QueueId;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use wire::queues::{Event, Failure, Row, SubQueue, partition};

#[derive(Default, PartialEq, Eq, Debug)]
pub(in crate::machine::queues) struct DeadLetters {
    /// The number of messages that were dead-lettered because their time to live ended.
    pub(in crate::machine::queues) expired: u64,
    /// The number of dead letters in each message group. A group with dead letters stays in this
    /// partition, so that a redrive finds the group here.
    pub(in crate::machine::queues) groups: BTreeMap<Box<[u8]>, u64>,
}

impl MessageExtras {
    /// True if a dead letter is one because its time to live ended.
    pub(super) fn has_expired(&self) -> bool {
        let reason = Failure::each(&self.history).flatten().last();
        reason.is_some_and(|it| it.event == Event::Expired)
    }
}

impl DeadLetters {
    /// Updates the counts for a dead letter. `by` is 1 when it is added, and -1 when it is removed.
    pub(in crate::machine::queues) fn count(&mut self, extras: &MessageExtras, by: i64) {
        if extras.has_expired() {
            self.expired = self.expired.checked_add_signed(by).expect("it was counted");
        }

        if !extras.keeps_group {
            return;
        }
        match self.groups.get_mut(&extras.group) {
            Some(1) if by < 0 => {
                self.groups.remove(&extras.group);
            }
            Some(count) => *count = count.wrapping_add_signed(by),
            None => {
                assert!(by > 0, "a dead letter comes before it goes");
                self.groups.insert(extras.group.clone(), 1);
            }
        }
    }

    /// True if a group with dead letters here maps to a partition other than `partition_index`, in
    /// a topic of `partitions` partitions. Also true if there are too many groups to check.
    pub(in crate::machine::queues) fn has_unmigrated_keys(
        &self,
        partition_index: u32,
        partitions: u32,
    ) -> bool {
        self.groups.len() > DEAD_GROUPS_SCANNED_MAX
            || self.groups.keys().any(|group| partition::of(group, partitions) != partition_index)
    }
}

impl Queues {
    /// Updates the dead-letter counts when a message enters (1) or leaves (-1) `queue`. Does
    /// nothing unless `queue` is a dead-letter queue.
    pub(in crate::machine::queues) fn count_dead(
        &mut self,
        queue: QueueId,
        extras: &MessageExtras,
        by: i64,
    ) {
        let row = &self.queues[queue];
        if let Some(live) = row.sub_queue(SubQueue::Live).filter(|_| row.side == SubQueue::Dead) {
            let partition =
                self.queues.rows_mut()[live].partition.as_mut().expect("the queue is a partition");
            partition.dead.count(extras, by);
        }
    }
}
