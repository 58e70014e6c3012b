//! The versions of removed entries, for [`Op::AbsentSince`](wire::cache::ops::Op::AbsentSince).
//!
//! `AbsentSince` checks that a key has stayed absent since an earlier read. An absent key has no
//! version, so comparing versions would miss a key that was written and then removed. A shard
//! therefore hashes keys into buckets, and keeps the highest version that was removed from each
//! bucket. Removing one key can fail the check of another key in the same bucket. The caller then
//! reads again and retries.
//!
//! The table is created by the shard's first `AbsentSince` check, so other workloads do not pay for
//! it. It is replicated state, and is stored in the head of a snapshot as
//! `length u32 | version u64 for each bucket`. The length is 0 if the table does not exist yet.

use crate::machine::cache::Cache;
use crate::machine::codec::{Corrupt, RowReader, put_count};
use crate::machine::sessions::SessionRegistry;
use alloc::vec::Vec;
use wire::bytes::Put;

const BUCKETS: usize = 1024;

/// The highest version of a removed entry, for each bucket of keys. Empty until the shard's first
/// `AbsentSince` check.
#[derive(Default)]
pub(in crate::machine::cache) struct Removals(Vec<u64>);

impl Removals {
    /// Allocates the buckets, unless they exist. Earlier removals were not recorded, so any key may
    /// just have been removed. Every bucket therefore starts at a number above all versions issued
    /// so far.
    pub(in crate::machine::cache) fn start(&mut self, registry: &mut SessionRegistry) {
        if self.0.is_empty() {
            self.0.resize(BUCKETS, registry.issue_number());
        }
    }

    #[inline]
    pub(in crate::machine::cache) fn is_started(&self) -> bool {
        !self.0.is_empty()
    }

    /// Records the removal of an entry.
    #[inline(never)]
    pub(in crate::machine::cache) fn note(&mut self, key: &[u8], version: u64) {
        let highest = &mut self.0[bucket(key)];
        *highest = version.max(*highest);
    }

    /// True if a key may have been written with a version above `mark`, and then removed.
    pub(in crate::machine::cache) fn may_have_removed(&self, key: &[u8], mark: u64) -> bool {
        self.0[bucket(key)] > mark
    }
}

/// A key's bucket. All replicas must agree on it, so the hash tables' per-process secret cannot be
/// used.
fn bucket(key: &[u8]) -> usize {
    wire::crc::sum(key) as usize % BUCKETS
}

impl Cache {
    pub(in crate::machine) fn put_removals(&self, out: &mut Vec<u8>) {
        put_count(out, self.removals.0.len());
        for version in &self.removals.0 {
            out.put_u64(*version);
        }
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
