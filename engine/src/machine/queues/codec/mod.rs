//! The queues' rows in a snapshot. Version 10 adds the fields in brackets, and all rows other than
//! queues and messages.
//!
//! ```text
//! common:    room | sealed pages u64 {| lost messages u64} | the open page {| count u32 | count x change} | quota...
//! quota:     namespace | `Quota` | the principal that set it u32, from version 17 on
//! change:    topic | attempt u64 | deletes u8 | first voter u32 | end u32 | phase u8 | missing votes or code u32 | due u64
//! phase:     0 = unsent, 1 = voting, 2 = refused, 3 = ended
//! queue:     name [| side u8 | count u32 | count x ( priority u8 | turn u64 ) {| held u8 | voided u64} <| subscribers> | partition, if it is one]
//! partition: number u64 | version u64 | index u32 | `Policy` | breaker: until u64, open u8, deliveries u64, failures u64
//!              | unmigrated keys: id u64, until u64 | longest dedup ms u32 {| incarnation u64 | managed u8 | due u64} <| subscriber>
//! group:     number u64 | queue u32 | name | turn u64 | weight u8 | served u8 | in flight max u32 | unique u8 | last u64
//!              | dead-letter through u64 | paused until u64
//! message:   id u64 | queue u32 | priority u8 [| body u64 | its size u32 | pushed u64 | group; most end here]
//!              | delivery u32 | state u8 | session 16 if in flight | deadline u64 unless ready [| sole or blocks u8 unless ready]
//!              | inline payload [| expires u64 | failures u32 | suspect u8 | history | tag | group that it was in], if it has any of it
//! state:     0 = ready, 1 = in flight, 2 = delayed
//! memo:      number u64 | queue u32 | kind and label | id u64 | until u64
//! schedule:  number u64 | queue u32 | `Schedule`
//! ```
//!
//! A row refers to its queue by that queue's position in the snapshot. Sealed (full) pages of
//! message bodies are stored outside the snapshot, which only refers to them. From version 11 on,
//! most messages are stored several to a row (`runs.rs`). Version 12 adds the fields in braces, and
//! two flags: `is_detached` is the second bit of a group's `unique` byte, and `keeps_group` that of
//! a message's `suspect` byte. Version 20 adds the fields in angle brackets
//! (`topics/subscriptions/codec.rs`), and lets several messages refer to one body.
//!
//! `walk.rs` writes a snapshot in slices, with the row encoders in `write.rs`. `read.rs` loads the
//! rows, and `free.rs` frees the tables in slices.

mod free;
pub(super) mod normal;
mod read;
pub(super) mod runs;
mod walk;
pub(super) mod write;

pub(super) use self::walk::QueuesWalk;

use super::{Counts, Queues};
use crate::machine::sessions::QueueId;
use alloc::vec::Vec;
use wire::bytes::{put_u32_at, u32_at};

/// The offset of the queue reference in an encoded row.
const QUEUE_AT: usize = 8;
/// The number that a run of messages (`runs.rs`) has in place of a message id. No message has it.
const RUN_MARKER: u64 = 0;

/// The snapshot tables that store queue state, in the order in which they are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::machine) enum QueueTable {
    Common,
    Queues,
    Groups,
    Messages,
    Memos,
    Schedules,
}

/// Maps each queue's slot to the queue's position in the snapshot being written.
#[derive(Default)]
pub(super) struct QueuePositions {
    by_slot: Vec<u32>,
    count: u32,
}

impl QueuePositions {
    /// Gives a queue the next position.
    pub(super) fn assign_next(&mut self, queue: QueueId) {
        let at = queue.0 as usize;
        if at >= self.by_slot.len() {
            self.by_slot.resize(at + 1, u32::MAX);
        }
        self.by_slot[at] = self.count;
        self.count += 1;
    }

    /// Replaces the queue's slot in an encoded row by the queue's position, because slots are local
    /// to a replica.
    pub(super) fn slot_to_position(&self, row: &mut [u8]) {
        put_u32_at(row, QUEUE_AT, self.by_slot[u32_at(row, QUEUE_AT) as usize]);
    }
}

impl Queues {
    /// The number of rows that a table has in a snapshot.
    pub(in crate::machine) fn rows(&self, table: QueueTable) -> usize {
        match table {
            QueueTable::Common => 1,
            QueueTable::Queues => self.queues.len(),
            QueueTable::Groups => self.groups.len(),
            QueueTable::Messages => self.counts.iter().map(Counts::messages).sum::<u64>() as usize,
            QueueTable::Memos => self.memos.len(),
            QueueTable::Schedules => self.schedules.table.len(),
        }
    }
}
