//! Converts the queues' snapshot rows to a normal form that is equal on all replicas, so that they
//! can be hashed.
//!
//! The rows as written differ between replicas in two ways:
//!
//! - A row refers to its queue by the queue's position in the snapshot. The normal form uses a hash
//!   of the queue's row.
//! - Several messages can share a row (a run, see `runs.rs`), and replicas may end their runs at
//!   different messages. In the normal form, each message has its own row.

use super::runs::RunReader;
use super::{QUEUE_AT, QueueTable, RUN_MARKER};
use crate::machine::codec::{RowReader, VERSION, put_bytes};
use alloc::vec::Vec;
use wire::bytes::{Put, u32_at, u64_at};
use xxhash_rust::xxh64::xxh64;

/// The offset of the first byte after a row's queue reference.
const AFTER_QUEUE: usize = QUEUE_AT + 4;

/// Converts one snapshot's queue rows to a form that is equal on all replicas. Rows must be passed
/// in the order in which they were written.
#[derive(Default)]
pub(in crate::machine) struct QueueRows {
    /// The hash of each queue's snapshot row, in the order of the rows.
    queue_hashes: Vec<u64>,
    scratch: Vec<u8>,
}

impl QueueRows {
    /// Passes a snapshot row to `each` in a normal form that is equal on all replicas, so that it
    /// can be hashed. If the row encodes a run of messages, passes each message separately.
    pub(in crate::machine) fn normalize(
        &mut self,
        table: QueueTable,
        row: &[u8],
        each: &mut impl FnMut(&[u8]),
    ) {
        // The later tables refer to a queue by its position, which differs between replicas. Keep a
        // hash of each queue's row, to replace that position.
        if table == QueueTable::Queues {
            self.queue_hashes.push(xxh64(row, 0));
        }

        // The rows of these two tables refer to no queue, so they are already in normal form.
        if matches!(table, QueueTable::Common | QueueTable::Queues) {
            return each(row);
        }

        assert!(row.len() >= AFTER_QUEUE, "a row begins with its number and its queue");
        let number = u64_at(row, 0);
        let queue_position = u32_at(row, QUEUE_AT) as usize;
        let queue_hash = self.queue_hashes[queue_position];
        let rest = &row[AFTER_QUEUE..];

        let out = &mut self.scratch;
        let begin_row = |out: &mut Vec<u8>, number| {
            out.clear();
            out.put_u64(number);
            out.put_u64(queue_hash);
        };

        let is_run = table == QueueTable::Messages && number == RUN_MARKER;
        if !is_run {
            begin_row(out, number);
            out.put(rest);
            return each(out);
        }

        // Give each message of the run the row that `put_message` would write for it. A run names a
        // group only where the group changes.
        let mut from = RowReader::new(rest, VERSION);
        let mut run = RunReader::new();
        let mut group = &[][..];
        while from.left() > 0 {
            let (handle, new_group) =
                run.next(&mut from).expect("this replica has just written it");
            group = new_group.unwrap_or(group);

            begin_row(out, handle.id);
            out.put_u8(handle.priority());
            out.put_u64(handle.body.0);
            out.put_u32(handle.bytes());
            out.put_u64(handle.pushed.0);
            put_bytes(out, group);
            each(out);
        }
    }
}
