//! What holds for the cache lines of a namespace, and the rows of [`CachePolicies`](crate::message::CachePolicies).
//!
//! ```text
//! policy:  bytes_max u64 | ttl_ms u32 | jitter_ms u32 | sharing u8 | eviction u8
//! row:     policy | bytes u64 | hits u64 | misses u64 | length u16 | name
//! ```

use crate::bytes::{Put, Reader};
use crate::layout::WireError;
use crate::lines::put_key;
use crate::message::{CacheConfigure, CacheSetPolicy, Eviction, OnFull, Sharing};
use crate::request::Call;
use alloc::vec::Vec;

/// What holds for the lines of a namespace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policy {
    /// What its lines may take of each shard's budget, in bytes; 0 = they share what other namespaces leave.
    pub bytes_max: u64,
    /// How long a line lives that is written without a time to live, in milliseconds; 0 = until it is replaced.
    pub ttl_ms: u32,
    /// By how much longer at most, in milliseconds.
    pub jitter_ms: u32,
    /// What agents may do.
    pub sharing: Sharing,
    /// Which lines go when its own budget runs out.
    pub eviction: Eviction,
}

/// A namespace in a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// Its policy.
    pub policy: Policy,
    /// What its lines take of its own budget, in bytes.
    pub bytes: u64,
    /// Reads that found their line, at the replica that tells it.
    pub hits: u64,
    /// Those that did not.
    pub misses: u64,
}

impl Policy {
    /// That of a namespace of which nothing was said.
    pub const DEFAULT: Policy = Policy {
        bytes_max: 0,
        ttl_ms: 0,
        jitter_ms: 0,
        sharing: Sharing::WriteThrough,
        eviction: Eviction::S3Fifo,
    };

    /// The one that a request sets.
    pub fn of(request: &CacheConfigure<'_>) -> Policy {
        let &CacheConfigure { bytes_max, ttl_ms, jitter_ms, sharing, eviction, .. } = request;
        Policy { bytes_max, ttl_ms, jitter_ms, sharing, eviction }
    }

    /// The request that sets it.
    pub fn request(self, call: Call, namespace: &[u8]) -> CacheConfigure<'_> {
        let Policy { bytes_max, ttl_ms, jitter_ms, sharing, eviction } = self;
        CacheConfigure { call, bytes_max, ttl_ms, jitter_ms, sharing, eviction, namespace }
    }

    /// The one that a [`CacheSetPolicy`] sets.
    pub fn set_by(request: &CacheSetPolicy<'_>) -> Policy {
        let &CacheSetPolicy { bytes_max, ttl_ms, jitter_ms, sharing, eviction, .. } = request;
        Policy { bytes_max, ttl_ms, jitter_ms, sharing, eviction }
    }

    /// The request that sets it, and what the namespace does when it is full.
    pub fn request_with(self, on_full: OnFull, call: Call, namespace: &[u8]) -> CacheSetPolicy<'_> {
        let Policy { bytes_max, ttl_ms, jitter_ms, sharing, eviction } = self;
        CacheSetPolicy { call, bytes_max, ttl_ms, jitter_ms, sharing, eviction, on_full, namespace }
    }

    /// How long a line lives that is written without a time to live at a moment of its shard's clock, in milliseconds; 0 = until
    /// it is replaced. Every replica draws the same.
    pub fn lives_ms(&self, key: &[u8], clock: u64) -> u32 {
        if self.ttl_ms == 0 {
            return 0;
        }
        let drawn = xxhash_rust::xxh64::xxh64(key, clock) % (u64::from(self.jitter_ms) + 1);
        self.ttl_ms.saturating_add(u32::try_from(drawn).expect("it is at most the jitter"))
    }

    /// Appends its bytes.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(self.bytes_max);
        out.put_u32(self.ttl_ms);
        out.put_u32(self.jitter_ms);
        out.put_u8(self.sharing.number());
        out.put_u8(self.eviction.number());
    }

    /// Reads them.
    ///
    /// # Errors
    /// [`WireError::Malformed`] when the bytes are no policy.
    pub fn read(from: &mut Reader<'_>) -> Result<Policy, WireError> {
        let (bytes_max, ttl_ms, jitter_ms) = (from.u64()?, from.u32()?, from.u32()?);
        let sharing = Sharing::from_number(from.u8()?).ok_or(WireError::Malformed)?;
        let eviction = Eviction::from_number(from.u8()?).ok_or(WireError::Malformed)?;
        Ok(Policy { bytes_max, ttl_ms, jitter_ms, sharing, eviction })
    }
}

impl Row<'_> {
    /// Appends its row.
    pub fn write(&self, out: &mut Vec<u8>) {
        self.policy.write(out);
        [self.bytes, self.hits, self.misses].into_iter().for_each(|number| out.put_u64(number));
        put_key(out, self.name);
    }
}

/// Reads the rows of namespaces.
///
/// # Errors
/// [`WireError::Malformed`] when the bytes are no such rows.
pub fn read_rows(rows: &[u8]) -> Result<Vec<Row<'_>>, WireError> {
    let (mut from, mut rows) = (Reader::new(rows), Vec::new());
    while !from.is_empty() {
        let policy = Policy::read(&mut from)?;
        let (bytes, hits, misses, length) = (from.u64()?, from.u64()?, from.u64()?, from.u16()?);
        rows.push(Row { name: from.take(length.into())?, policy, bytes, hits, misses });
    }
    Ok(rows)
}

/// The row of a namespace in an example.
pub(crate) fn example_row() -> Vec<u8> {
    let (mut out, policy) = (Vec::new(), Policy { ttl_ms: 60_000, ..Policy::DEFAULT });
    Row { name: b"user", policy, bytes: 0, hits: 9, misses: 1 }.write(&mut out);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn lines_that_are_written_together_end_all_over_their_jitter() {
        let policy = Policy { ttl_ms: 100, jitter_ms: 9, ..Policy::DEFAULT };
        let lives: BTreeSet<u32> = (0..200).map(|key| policy.lives_ms(&[key], 7)).collect();
        assert_eq!(lives, (100..=109).collect());
        assert_eq!(Policy { ttl_ms: 0, ..policy }.lives_ms(b"k", 7), 0);
    }
}
