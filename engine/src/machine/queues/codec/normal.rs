//! The queues' snapshot rows in a form that is equal on all replicas, for the state's hash.
//!
//! A row names its queue by that queue's position in the snapshot, and a run ends wherever a slice does. In the normal form, a row
//! names its queue by a hash, and each message has its own row.

use super::runs::RunReader;
use super::{QUEUE_AT, QueueTable};
use crate::machine::codec::{RowReader, VERSION, put_bytes};
use alloc::vec::Vec;
use wire::bytes::{Put, u32_at, u64_at};
use xxhash_rust::xxh64::xxh64;

/// The offset of the first byte after a row's queue reference.
const AFTER_QUEUE: usize = QUEUE_AT + 4;

/// Converts the rows of one snapshot, which come in the order in which they were written.
#[derive(Default)]
pub(in crate::machine) struct QueueRows {
    /// The hash of each queue's row, by its position.
    queues: Vec<u64>,
    scratch: Vec<u8>,
}

impl QueueRows {
    /// Passes the normal form of a row to `each`, or that of each message if the row is a run.
    pub(in crate::machine) fn normalize(
        &mut self,
        table: QueueTable,
        row: &[u8],
        each: &mut impl FnMut(&[u8]),
    ) {
        if table == QueueTable::Queues {
            self.queues.push(xxh64(row, 0));
        }
        if matches!(table, QueueTable::Common | QueueTable::Queues) {
            return each(row);
        }
        assert!(row.len() >= AFTER_QUEUE, "a row begins with its number and its queue");
        let (number, queue) = (u64_at(row, 0), self.queues[u32_at(row, QUEUE_AT) as usize]);
        let (out, rest) = (&mut self.scratch, &row[AFTER_QUEUE..]);
        let begin = |out: &mut Vec<u8>, number| {
            out.clear();
            out.put_u64(number);
            out.put_u64(queue);
        };
        if table != QueueTable::Messages || number != 0 {
            begin(out, number);
            out.put(rest);
            return each(out);
        }
        let (mut from, mut run, mut group) =
            (RowReader::new(rest, VERSION), RunReader::new(), &[][..]);
        while from.left() > 0 {
            let (handle, named) = run.next(&mut from).expect("this replica has just written it");
            group = named.unwrap_or(group);
            begin(out, handle.id);
            out.put_u8(handle.priority());
            out.put_u64(handle.body.0);
            out.put_u32(handle.bytes());
            out.put_u64(handle.pushed.0);
            put_bytes(out, group);
            each(out);
        }
    }
}
