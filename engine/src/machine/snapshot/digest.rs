//! A hash of the whole state, which is equal on all replicas that have applied the same entries.
//!
//! It is computed incrementally from the rows of a snapshot. Replicas write those rows in different
//! orders, so the rows' hashes are summed, which ignores order. Replicas also encode the queues'
//! rows differently, so [`QueueRows`] normalizes them first.
//!
//! The hash detects bugs and faulty memory. It is not cryptographic, and does not cover message
//! bodies in sealed pages, which have their own checksums.

use super::SECTIONS;
use crate::machine::Machine;
use crate::machine::codec::LENGTH_BYTES;
use crate::machine::collections::slice::{Slice, SliceProgress};
use crate::machine::queues::{QueueRows, QueueTable};
use alloc::vec::Vec;
use wire::bytes::Reader;
use xxhash_rust::xxh64::xxh64;

/// An incremental computation of the state machine's hash.
pub struct Digest {
    sum: u64,
    /// The first bytes of an incomplete row, whose remainder comes with a later slice.
    unread: Vec<u8>,
    queues: QueueRows,
}

impl Machine {
    /// Begins to hash the current state. Returns `None` if a snapshot is in progress. No snapshot
    /// may begin until the hash is done.
    pub fn digest_begin(&mut self) -> Option<Digest> {
        if self.snapshot_cursor.is_some() {
            return None;
        }

        let mut head = Vec::new();
        self.snapshot_begin(&mut head);
        assert!(self.snapshot_cursor.is_some(), "a hash keeps snapshots from beginning");
        Some(Digest { sum: xxh64(&head, 0), unread: Vec::new(), queues: QueueRows::default() })
    }

    /// Hashes as much of the state as the work budget `slice` allows. Returns the hash once it is
    /// complete.
    pub fn digest_slice(&mut self, digest: &mut Digest, mut slice: Slice) -> Option<u64> {
        let mut cursor = self.snapshot_cursor.take().expect("a hash was begun");

        while let Some(table) = SECTIONS.get(cursor.section) {
            let progress = (table.walk)(self, &mut slice, &mut digest.unread);
            digest.add_rows(cursor.section, table.queues);
            if progress == SliceProgress::More {
                self.snapshot_cursor = Some(cursor);
                return None;
            }

            assert!(digest.unread.is_empty(), "a table ends with a whole row");
            cursor.section += 1;
        }

        Some(digest.sum)
    }
}

impl Digest {
    /// Adds the complete rows in `unread` to the hash.
    fn add_rows(&mut self, section: usize, table: Option<QueueTable>) {
        let sum = &mut self.sum;
        let mut add = |row: &[u8]| *sum = sum.wrapping_add(xxh64(row, section as u64 + 1));

        let mut rest = &self.unread[..];
        while let Ok(length) = Reader::new(rest).u32()
            && let Some((row, later)) = rest[LENGTH_BYTES..].split_at_checked(length as usize)
        {
            match table {
                Some(table) => self.queues.normalize(table, row, &mut add),
                None => add(row),
            }
            rest = later;
        }

        self.unread.drain(..self.unread.len() - rest.len());
    }
}
