//! Frees the queues' tables in slices, so that dropping a large state does not stall the thread.

use super::QueueTable;
use crate::machine::collections::slice::{Slice, charge_freed_row, free_map_slice};
use crate::machine::queues::{Queue, Queues};

impl Queues {
    /// Frees as many rows of a table as the work budget `slice` allows. Returns true once the table
    /// is cheap to drop.
    pub(in crate::machine) fn free_slice(&mut self, table: QueueTable, slice: &mut Slice) -> bool {
        match table {
            QueueTable::Common => {
                free_map_slice(&mut self.walk.saved, slice)
                    && free_map_slice(&mut self.due_partitions, slice)
            }
            QueueTable::Queues => {
                self.queues.by_slot().free_slice(slice, |row, slice| row.free_slice(slice))
            }
            QueueTable::Groups => {
                self.groups.free_slice(slice, |row, slice| row.pending.free_slice(slice))
            }
            QueueTable::Messages => self
                .message_rows
                .free_slice(slice, |row, slice| charge_freed_row(row.handle.bytes().into(), slice)),
            QueueTable::Memos => self.memos.free_slice(slice, |_, _| true),
            QueueTable::Schedules => self.schedules.table.free_slice(slice, |_, _| true),
        }
    }
}

impl Queue {
    /// Frees as much of the queue's collections as `slice` allows. Returns true once the queue is
    /// cheap to drop.
    fn free_slice(&mut self, slice: &mut Slice) -> bool {
        let is_freed = self.backlog.free_slice(slice)
            && self.ungrouped.free_slice(slice)
            && free_map_slice(&mut self.turns, slice);
        match &mut self.partition {
            Some(partition) if is_freed => free_map_slice(&mut partition.dead.groups, slice),
            _ => is_freed,
        }
    }
}
