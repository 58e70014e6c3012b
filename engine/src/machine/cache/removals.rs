//! The versions of removed entries, for [`Op::AbsentSince`](wire::cache::ops::Op::AbsentSince).
//!
//! An absent key has no version, so a check of versions misses a key that was written and removed again. A shard therefore keeps
//! the highest removed version of each bucket of keys. Keys that share a bucket can fail each other's checks; the caller then reads
//! again and retries.
//!
//! The table starts with a shard's first such check, so other workloads pay nothing. It is replicated state, and is stored in the
//! head of a snapshot as `length u32 | version u64 for each bucket`, with length 0 before that.

use super::Cache;
use crate::machine::codec::{Corrupt, RowReader, put_count};
use crate::machine::sessions::SessionRegistry;
use alloc::vec::Vec;
use wire::bytes::Put;

const BUCKETS: usize = 1024;

/// Empty, or a version for each bucket.
#[derive(Default)]
pub(super) struct Removals(Vec<u64>);

impl Removals {
    /// Starts the table unless it exists. Earlier removals are unknown, so every bucket gets a number above all marks so far.
    pub(super) fn start(&mut self, registry: &mut SessionRegistry) {
        if self.0.is_empty() {
            self.0.resize(BUCKETS, registry.issue());
        }
    }

    #[inline]
    pub(super) fn is_started(&self) -> bool {
        !self.0.is_empty()
    }

    /// Records the removal of an entry.
    #[inline(never)]
    pub(super) fn note(&mut self, key: &[u8], version: u64) {
        let highest = &mut self.0[bucket(key)];
        *highest = version.max(*highest);
    }

    /// True if a key may have been written with a version above `mark`, and then removed.
    pub(super) fn may_have_removed(&self, key: &[u8], mark: u64) -> bool {
        self.0[bucket(key)] > mark
    }
}

/// A key's bucket. All replicas must agree on it, so the hash tables' per-process secret cannot be used.
fn bucket(key: &[u8]) -> usize {
    crc32c::crc32c(key) as usize % BUCKETS
}

impl Cache {
    pub(in crate::machine) fn put_removals(&self, out: &mut Vec<u8>) {
        put_count(out, self.removals.0.len());
        self.removals.0.iter().for_each(|version| out.put_u64(*version));
    }

    pub(in crate::machine) fn read_removals(
        &mut self,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let buckets @ (0 | BUCKETS) = from.u32()? as usize else { return Err(Corrupt::Malformed) };
        self.removals.0 = (0..buckets).map(|_| from.u64()).collect::<Result<_, _>>()?;
        Ok(())
    }
}
