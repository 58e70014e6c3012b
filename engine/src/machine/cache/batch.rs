//! Cache support for atomic batches: checks whether a write would be refused, before any write is
//! applied.

use super::budget::Growth;
use super::compat::writes_evict;
use super::{Cache, ENTRY_OVERHEAD_BYTES, NUMBER_BYTES_MAX, Precondition};
use crate::machine::Outcome;
use crate::machine::sessions::SessionRegistry;
use alloc::vec::Vec;
use wire::Code;
use wire::command::CacheOp;
use wire::message::{CacheIncrement, CachePut, CacheTouch};

impl Cache {
    /// True if the entry that `write` stores fits its pool's budget, together with the entries of
    /// the batch's earlier writes. `taken` accumulates the bytes written to each pool.
    pub(in crate::machine) fn has_room(&self, write: &CacheOp<'_>, taken: &mut Vec<u64>) -> bool {
        let (key, value_bytes) = match *write {
            CacheOp::Put(CachePut { key, value, .. }) => (key, value.len()),
            CacheOp::Increment(CacheIncrement { key, .. }) => (key, NUMBER_BYTES_MAX),
            // A touch rewrites the entry, which may move it into its namespace's pool, so it needs
            // room there. With a single pool, the entry already fits.
            CacheOp::Touch(CacheTouch { key, .. }) if self.pools.len() > 1 => {
                (key, self.entries.find(key).map_or(0, |slot| self.entries[slot].value().len()))
            }
            _ => return true,
        };

        let pool = self.pool_of_write(key);
        taken.resize(self.pools.len(), 0);
        taken[pool] += (key.len() + value_bytes) as u64 + ENTRY_OVERHEAD_BYTES;
        taken[pool] <= self.pools[pool].write_bytes_max
    }

    /// Checks that a write would succeed now, counting the cache growth that the batch's `earlier`
    /// writes will cause.
    ///
    /// # Errors
    /// The refusal that the write would get.
    pub(in crate::machine) fn validate_write(
        &mut self,
        registry: &mut SessionRegistry,
        write: &CacheOp<'_>,
        earlier: &mut Growth,
    ) -> Result<(), Outcome> {
        if self.must_wait(write) {
            return Err(Outcome::refused(Code::Busy));
        }

        let (key, expect, must_exist) = match write {
            CacheOp::Put(it) => (it.key, Precondition::of(it.expect, it.version), false),
            CacheOp::Delete(it) => (it.key, Precondition::of(it.expect, it.version), true),
            CacheOp::Check(it) => (it.key, Precondition::of(it.expect, it.version), false),
            CacheOp::Touch(it) => (it.key, Precondition::Any, true),
            CacheOp::Increment(it) => (it.key, Precondition::Any, false),
            _ => return Err(Outcome::refused(Code::UnknownKind)),
        };

        let found = self.live_entry(registry, &self.entries.probe(key), key);
        if let Some(refused) = self.precondition_refusal(registry, found, expect) {
            return Err(refused);
        }
        if must_exist && found.is_none() {
            return Err(Outcome::refused(Code::KeyUnknown));
        }

        // Only a put or an increment can make an entry larger.
        let value_bytes = match write {
            CacheOp::Put(it) => it.value.len(),
            CacheOp::Increment(increment) => match self.sum(found, increment.by.cast_signed()) {
                Ok(sum) => alloc::format!("{sum}").len(),
                Err(code) => return Err(Outcome::refused(code)),
            },
            _ => return Ok(()),
        };
        let is_full = self.is_full_after(registry, found, key, value_bytes, Some(earlier));
        if is_full { Err(Outcome::refused(Code::StateFull)) } else { Ok(()) }
    }

    /// Begins a batch of validated writes.
    pub(in crate::machine) fn begin_batch(&mut self) {
        assert!(!self.is_batch, "one batch ends before the next begins");
        self.is_batch = true;
    }

    /// Ends the batch, and runs any eviction that its writes postponed.
    pub(in crate::machine) fn end_batch(&mut self, registry: &mut SessionRegistry) {
        assert!(self.is_batch, "a batch is in progress");
        self.is_batch = false;
        if writes_evict(registry) {
            for pool in 0..self.pools.len() {
                self.make_room(registry, pool, 0);
            }
        }
    }
}
