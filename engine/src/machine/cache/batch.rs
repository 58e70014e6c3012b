//! The cache's part in an atomic batch: finding out beforehand whether a write would be refused.

use super::budget::Growth;
use super::compat::writes_evict;
use super::{Cache, LINE_OVERHEAD_BYTES, NUMBER_BYTES_MAX, Precondition};
use crate::machine::Outcome;
use crate::machine::sessions::Ledger;
use crate::mutant::{self, Mutant};
use alloc::vec::Vec;
use wire::Code;
use wire::message::{CacheIncrement, CachePut, CacheRequest, CacheTouch};

impl Cache {
    /// Whether the line that a write leaves has room beside those of the writes before it. `taken`: what those take of each pool.
    pub(in crate::machine) fn has_room(
        &self,
        write: &CacheRequest<'_>,
        taken: &mut Vec<u64>,
    ) -> bool {
        let (key, value_bytes) = match *write {
            CacheRequest::CachePut(CachePut { key, value, .. }) => (key, value.len()),
            CacheRequest::CacheIncrement(CacheIncrement { key, .. }) => (key, NUMBER_BYTES_MAX),
            // Without budgets of namespaces a line that is there has its room.
            CacheRequest::CacheTouch(CacheTouch { key, .. }) if self.pools.len() > 1 => {
                (key, self.lines.find(key).map_or(0, |slot| self.lines[slot].value().len()))
            }
            _ => return true,
        };
        let pool = self.pool_of(key, u64::MAX);
        taken.resize(self.pools.len(), 0);
        taken[pool] += (key.len() + value_bytes) as u64 + LINE_OVERHEAD_BYTES;
        taken[pool] <= self.pools[pool].bytes_max
    }

    /// Whether a write would be done now, beside what the `earlier` ones add.
    ///
    /// # Errors
    /// What it would be refused with.
    pub(in crate::machine) fn vet(
        &mut self,
        ledger: &mut Ledger,
        write: &CacheRequest<'_>,
        earlier: &mut Growth,
    ) -> Result<(), Outcome> {
        if self.awaits_owner(write) {
            return Err(Outcome::refused(Code::Busy));
        }
        let (key, expect, is_needed) = match write {
            CacheRequest::CachePut(it) => (it.key, Precondition::of(it.expect, it.version), false),
            CacheRequest::CacheDelete(it) => {
                (it.key, Precondition::of(it.expect, it.version), true)
            }
            CacheRequest::CacheCheck(it) => (it.key, checked(it.expect, it.version), false),
            CacheRequest::CacheTouch(it) => (it.key, Precondition::Any, true),
            CacheRequest::CacheIncrement(it) => (it.key, Precondition::Any, false),
            _ => return Err(Outcome::refused(Code::UnknownKind)),
        };
        let found = self.live_line(ledger, &self.lines.probe(key), key);
        if let Some(refused) = self.refusal(ledger, found, expect) {
            return Err(refused);
        }
        if is_needed && found.is_none() {
            return Err(Outcome::refused(Code::KeyUnknown));
        }
        let value_bytes = match write {
            CacheRequest::CachePut(it) => it.value.len(),
            CacheRequest::CacheIncrement(it) => match self.sum(found, it.by.cast_signed()) {
                Some(sum) => alloc::format!("{sum}").len(),
                None => return Err(Outcome::refused(Code::NotANumber)),
            },
            _ => return Ok(()),
        };
        match self.is_full_beside(ledger, found, (key, value_bytes), Some(earlier)) {
            true => Err(Outcome::refused(Code::StateFull)),
            false => Ok(()),
        }
    }

    /// Several writes begin, each of which was vetted.
    pub(in crate::machine) fn begin_batch(&mut self) {
        assert!(!self.is_batch, "one batch ends before the next begins");
        self.is_batch = true;
    }

    /// All of them are done.
    pub(in crate::machine) fn end_batch(&mut self, ledger: &mut Ledger) {
        assert!(self.is_batch, "it was begun");
        self.is_batch = false;
        if writes_evict(ledger) {
            (0..self.pools.len()).for_each(|pool| self.make_room(ledger, pool, 0));
        }
    }
}

/// What is only checked is looked at as what is written is.
pub(super) fn checked(expect: wire::message::Expect, version: u64) -> Precondition {
    if mutant::on(Mutant::BatchUnchecked) {
        return Precondition::Any;
    }
    Precondition::of(expect, version)
}
