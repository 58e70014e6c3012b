//! The table of queues, indexed by [`QueueId`] so that it accepts no slot of another table.
//!
//! The methods forward to [`Table`]. They are always inlined, so that the wrapper adds no call.

use super::Queue;
use crate::machine::collections::slab::Slab;
use crate::machine::collections::table::{Probe, Table};
use crate::machine::sessions::QueueId;
use crate::secret::Secret;
use alloc::boxed::Box;
use core::ops::{Index, IndexMut};

/// The rows of a shard's queues.
pub(super) struct QueuesById(Table<Box<Queue>>);

impl QueuesById {
    pub(super) fn new(secret: Secret) -> QueuesById {
        QueuesById(Table::new(secret))
    }

    #[inline(always)]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The number of slots used so far: an exclusive upper bound on every queue's id.
    #[inline(always)]
    pub(super) fn slots(&self) -> u32 {
        self.0.slots()
    }

    /// The id of every slot used so far, including the free ones. The table may change during the
    /// iteration.
    #[inline(always)]
    pub(super) fn ids(&self) -> impl Iterator<Item = QueueId> + use<> {
        (0..self.slots()).map(QueueId)
    }

    /// Every row with its id, in the order of the ids.
    #[inline(always)]
    pub(super) fn iter(&self) -> impl Iterator<Item = (QueueId, &Queue)> {
        self.0.iter().map(|(slot, row)| (QueueId(slot), &**row))
    }

    #[inline(always)]
    pub(super) fn probe(&self, name: &[u8]) -> Probe {
        self.0.probe(name)
    }

    #[inline(always)]
    pub(super) fn find(&self, name: &[u8]) -> Option<QueueId> {
        self.0.find(name).map(QueueId)
    }

    #[inline(always)]
    pub(super) fn find_at(&self, probe: &Probe, name: &[u8]) -> Option<QueueId> {
        self.0.find_at(probe, name).map(QueueId)
    }

    #[inline(always)]
    pub(super) fn get(&self, queue: QueueId) -> Option<&Queue> {
        self.0.get(queue.0).map(|row| &**row)
    }

    #[inline(always)]
    pub(super) fn insert_at(&mut self, probe: Probe, row: Box<Queue>) -> QueueId {
        QueueId(self.0.insert_at(probe, row))
    }

    /// Removes a row. If a running snapshot needs the row, the caller must save the row first.
    #[inline(always)]
    pub(super) fn remove_at(&mut self, probe: Probe, queue: QueueId) -> Box<Queue> {
        self.0.remove_at(probe, queue.0)
    }

    /// Borrows a row mutably. If a running snapshot needs the row, the caller must save the row
    /// first.
    #[inline(always)]
    pub(super) fn row_mut(&mut self, queue: QueueId) -> &mut Queue {
        self.0.row_mut(queue.0)
    }

    /// Borrows the storage mutably. Only fields that snapshots do not store may be changed through
    /// it.
    #[inline(always)]
    pub(super) fn rows_mut(&mut self) -> &mut impl IndexMut<QueueId, Output = Queue> {
        self.0.rows_mut()
    }

    /// The underlying table, for the snapshot code, which treats all tables alike.
    #[inline(always)]
    pub(super) fn by_slot(&mut self) -> &mut Table<Box<Queue>> {
        &mut self.0
    }
}

impl Index<QueueId> for QueuesById {
    type Output = Queue;
    #[inline(always)]
    fn index(&self, queue: QueueId) -> &Queue {
        &self.0[queue.0]
    }
}

impl Index<QueueId> for Slab<Box<Queue>> {
    type Output = Queue;
    #[inline(always)]
    fn index(&self, queue: QueueId) -> &Queue {
        &self[queue.0]
    }
}

impl IndexMut<QueueId> for Slab<Box<Queue>> {
    #[inline(always)]
    fn index_mut(&mut self, queue: QueueId) -> &mut Queue {
        &mut self[queue.0]
    }
}
