//! The policy of a cache namespace, and the rows of
//! [`CachePolicies`](crate::message::CachePolicies).
//!
//! ```text
//! policy:  bytes_max u64 | ttl_ms u32 | jitter_ms u32 | sharing u8 | eviction u8
//! row:     policy | bytes u64 | hits u64 | misses u64 | length u16 | name
//! ```

use super::put_key;
use crate::bytes::{Put, Reader};
use crate::choices::{Eviction, NearCacheMode, OnFull};
use crate::error::WireError;
use alloc::vec::Vec;

/// The policy for the cache entries of a namespace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policy {
    /// The bytes of each shard's cache budget that are reserved for this namespace. With 0, the
    /// namespace shares the space that no namespace has reserved.
    pub bytes_max: u64,
    /// The default TTL of entries written without one, in milliseconds; 0 = no expiry.
    pub ttl_ms: u32,
    /// The maximum jitter added to the default TTL, in milliseconds.
    pub jitter_ms: u32,
    /// The near cache mode.
    pub sharing: NearCacheMode,
    /// The eviction algorithm within the namespace's own budget.
    pub eviction: Eviction,
}

/// The way in which a full namespace makes room.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum EvictionPolicy {
    /// It evicts by [`Eviction::S3Fifo`].
    S3Fifo,
    /// It evicts by [`Eviction::Lru`].
    Lru,
    /// It evicts by whichever of the two has lately had more hits. Needs feature level 24.
    Auto,
    /// It never evicts, as with [`OnFull::Refuse`].
    Never,
}

impl EvictionPolicy {
    /// All policies.
    pub const ALL: &[EvictionPolicy] = &[Self::S3Fifo, Self::Lru, Self::Auto, Self::Never];

    /// Returns the policy of a namespace that does not choose its algorithm by itself.
    pub fn fixed(eviction: Eviction, on_full: OnFull) -> EvictionPolicy {
        match (on_full, eviction) {
            (OnFull::Refuse, _) => EvictionPolicy::Never,
            (OnFull::Evict, Eviction::S3Fifo) => EvictionPolicy::S3Fifo,
            (OnFull::Evict, Eviction::Lru) => EvictionPolicy::Lru,
        }
    }

    /// Returns the value of [`Policy::eviction`] that goes with this policy.
    pub fn algorithm(self) -> Eviction {
        if self == EvictionPolicy::Lru { Eviction::Lru } else { Eviction::S3Fifo }
    }

    /// Returns whether [`Policy::eviction`] alone expresses this policy.
    pub fn is_algorithm(self) -> bool {
        matches!(self, EvictionPolicy::S3Fifo | EvictionPolicy::Lru)
    }

    /// Returns the behaviour of a full namespace under this policy.
    pub fn on_full(self) -> OnFull {
        if self == EvictionPolicy::Never { OnFull::Refuse } else { OnFull::Evict }
    }

    /// Returns the policy's name, as the command line and HTTP spell it.
    pub const fn name(self) -> &'static str {
        match self {
            EvictionPolicy::S3Fifo => "s3fifo",
            EvictionPolicy::Lru => "lru",
            EvictionPolicy::Auto => "auto",
            EvictionPolicy::Never => "never",
        }
    }
}

/// A namespace in a listing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row<'a> {
    /// The namespace's name.
    pub name: &'a [u8],
    /// The namespace's policy.
    pub policy: Policy,
    /// The number of bytes used of the namespace's own memory budget.
    pub bytes: u64,
    /// The number of cache hits at the replica that answered.
    pub hits: u64,
    /// The number of reads that found no entry, at the replica that answered.
    pub misses: u64,
}

impl Policy {
    /// The policy that applies to a namespace with no configured policy.
    pub const DEFAULT: Policy = Policy {
        bytes_max: 0,
        ttl_ms: 0,
        jitter_ms: 0,
        sharing: NearCacheMode::WriteThrough,
        eviction: Eviction::S3Fifo,
    };

    /// Returns the default TTL plus jitter for `key`, in milliseconds; 0 = no expiry. `clock` is
    /// the shard's time at the write. The jitter is a hash of `key` and `clock`, so all replicas
    /// compute the same result.
    pub fn default_ttl_ms(&self, key: &[u8], clock: u64) -> u32 {
        if self.ttl_ms == 0 {
            return 0;
        }
        let drawn = xxhash_rust::xxh64::xxh64(key, clock) % (u64::from(self.jitter_ms) + 1);
        self.ttl_ms.saturating_add(u32::try_from(drawn).expect("it is at most the jitter"))
    }

    /// Appends the encoded policy to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(self.bytes_max);
        out.put_u32(self.ttl_ms);
        out.put_u32(self.jitter_ms);
        out.put_u8(self.sharing.number());
        out.put_u8(self.eviction.number());
    }

    /// Decodes a policy from the front of `from`.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the bytes are not a valid policy.
    pub fn read(from: &mut Reader<'_>) -> Result<Policy, WireError> {
        let bytes_max = from.u64()?;
        let ttl_ms = from.u32()?;
        let jitter_ms = from.u32()?;
        let sharing = NearCacheMode::from_number(from.u8()?).ok_or(WireError::Malformed)?;
        let eviction = Eviction::from_number(from.u8()?).ok_or(WireError::Malformed)?;
        Ok(Policy { bytes_max, ttl_ms, jitter_ms, sharing, eviction })
    }
}

impl Row<'_> {
    /// Appends the encoded row to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        self.policy.write(out);
        out.put_u64(self.bytes);
        out.put_u64(self.hits);
        out.put_u64(self.misses);
        put_key(out, self.name);
    }
}

/// Decodes the rows of a namespace listing.
///
/// # Errors
/// [`WireError::Malformed`] if the bytes are not valid rows.
pub fn read_rows(rows: &[u8]) -> Result<Vec<Row<'_>>, WireError> {
    let mut from = Reader::new(rows);
    let mut rows = Vec::new();
    while !from.is_empty() {
        let policy = Policy::read(&mut from)?;
        let bytes = from.u64()?;
        let hits = from.u64()?;
        let misses = from.u64()?;
        let length = from.u16()?;
        rows.push(Row { name: from.take(length.into())?, policy, bytes, hits, misses });
    }
    Ok(rows)
}

/// The encoded row of an example namespace.
pub(crate) fn example_row() -> Vec<u8> {
    let mut out = Vec::new();
    let policy = Policy { ttl_ms: 60_000, ..Policy::DEFAULT };
    Row { name: b"user", policy, bytes: 0, hits: 9, misses: 1 }.write(&mut out);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn entries_written_together_expire_across_the_whole_jitter_range() {
        let policy = Policy { ttl_ms: 100, jitter_ms: 9, ..Policy::DEFAULT };
        let lives: BTreeSet<u32> = (0..200).map(|key| policy.default_ttl_ms(&[key], 7)).collect();
        assert_eq!(lives, (100..=109).collect());
        assert_eq!(Policy { ttl_ms: 0, ..policy }.default_ttl_ms(b"k", 7), 0);
    }
}
