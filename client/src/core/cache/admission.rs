//! The policy that stops a near cache from caching while that costs more than it saves.
//!
//! A hit saves one request. An invalidation costs about as much as two requests, because it delays a write and wakes
//! the client, which must acknowledge it. The policy keeps a running balance of savings minus costs.
//!
//! While the balance is negative, most misses are sent as ordinary reads, which are not cached and cause no
//! invalidations. A small sample of misses is still cached, so that hits on keys that rarely change can restore the
//! balance.
//!
//! The policy affects only speed. An ordinary read is always linearizable.

/// The value of one request, in points of the balance that decides whether misses are cached. Each cache hit saves a
/// request, and adds this much. Each uncached read adds 1 point, so that a negative balance eventually recovers.
const REQUEST: i64 = 128;
/// The cost of one invalidation, in balance points.
const INVALIDATION: i64 = 2 * REQUEST;
/// The maximum balance. It limits how long caching continues once it costs more than it saves.
const CREDIT_MAX: i64 = 256 * REQUEST;
/// The maximum amount by which the balance can fall below zero.
const DEBT_MAX: i64 = 256 * REQUEST;
/// While the admission balance is negative, only one in this many misses is cached.
const SAMPLE_EVERY: u32 = 256;

/// The admission policy's state. Each cache hit raises its balance, and each invalidation lowers it.
#[derive(Clone, Copy)]
pub(super) struct Admission {
    balance: i64,
    /// The number of hits that have already been credited to `balance`.
    hits: u64,
    /// The number of misses that were not cached since the last sample.
    skipped: u32,
}

impl Admission {
    pub const NEW: Admission = Admission { balance: CREDIT_MAX, hits: 0, skipped: 0 };

    /// Subtracts the cost of `keys` invalidations from the balance.
    pub fn on_invalidated(&mut self, keys: usize) {
        let cost = i64::try_from(keys).unwrap_or(i64::MAX).saturating_mul(INVALIDATION);
        self.balance = self.balance.saturating_sub(cost).max(-DEBT_MAX);
    }

    /// Decides whether the result of a miss is cached. `hits` returns the near cache's total number of hits. It is
    /// called only when `balance` is not positive, to credit the hits since it was last called.
    pub fn admits(&mut self, hits: impl FnOnce() -> u64) -> bool {
        if self.balance > 0 {
            return true;
        }
        let hits = hits();
        let new = hits.saturating_sub(core::mem::replace(&mut self.hits, hits));
        let saved = i64::try_from(new).unwrap_or(i64::MAX).saturating_mul(REQUEST);
        self.balance = (self.balance + 1).saturating_add(saved).min(CREDIT_MAX);
        self.skipped = (self.skipped + 1) % SAMPLE_EVERY;
        self.balance > 0 || self.skipped == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of `misses` are cached, if each entry has `reuse` hits and is then
    /// invalidated.
    fn cached(admission: &mut Admission, misses: u32, reuse: u64) -> u32 {
        let (mut hits, mut cached) = (admission.hits, 0);
        for _ in 0..misses {
            if admission.admits(|| hits) {
                (hits, cached) = (hits + reuse, cached + 1);
                admission.on_invalidated(1);
            }
        }
        cached
    }

    #[test]
    fn entries_that_are_read_again_are_all_cached() {
        assert_eq!(cached(&mut { Admission::NEW }, 100_000, 3), 100_000);
    }

    #[test]
    fn few_entries_are_cached_while_none_is_read_again_and_all_once_they_are() {
        let mut admission = Admission::NEW;
        assert!(cached(&mut admission, 100_000, 0) < 1_500);
        admission.on_invalidated(usize::MAX);
        assert!(cached(&mut admission, 100_000, 10) > 60_000);
    }
}
