//! The policy that stops a near cache from caching a key while that costs more than it saves.
//!
//! A hit saves one request. An invalidation costs about as much as two requests, because it delays
//! a write and wakes the client, which must acknowledge it. A miss is therefore sent as an ordinary
//! read, which is not cached and causes no invalidation, in two cases:
//!
//! - The key's last entries were each invalidated before their first hit. One such entry is
//!   tolerated, because it also happens by chance to keys that are worth caching.
//! - The running balance of savings minus costs, over all keys, is negative.
//!
//! In both cases the key is cached again once several ordinary reads in a row have returned the
//! same version. Those reads would have been hits, so the policy learns which keys are stable
//! without causing an invalidation.
//!
//! The policy affects only speed. An ordinary read is always linearizable.

use alloc::collections::BTreeMap;
use siphasher::sip::SipHasher13;

/// The value of one request, in points of the balance that decides whether misses are cached. Each
/// cache hit saves a request, and adds this much. Each uncached read adds 1 point, so that a
/// negative balance eventually recovers.
const REQUEST: i64 = 128;
/// The cost of one invalidation, in balance points.
const INVALIDATION: i64 = 2 * REQUEST;
/// The maximum balance. It limits how long caching continues once it costs more than it saves.
const CREDIT_MAX: i64 = 256 * REQUEST;
/// The maximum amount by which the balance can fall below zero.
const DEBT_MAX: i64 = 256 * REQUEST;
/// The number of reads of an unchanged version after which any key is cached.
const REPEATS_MAX: u8 = 8;
/// The maximum number of keys with a history. A key replaces any other key that hashes to the same
/// slot.
const SLOTS: u64 = 4_096;

/// The admission policy's state.
#[derive(Clone)]
pub(super) struct Admission {
    balance: i64,
    /// The number of hits that have already been credited to `balance`.
    hits: u64,
    histories: BTreeMap<u64, History>,
}

/// The recent use of one key.
#[derive(Clone, Copy, Default)]
struct History {
    hash: u64,
    /// The number of consecutive entries that were invalidated without a hit.
    wasted: u8,
    /// The version that the last uncached read returned.
    version: Option<u64>,
    /// The number of consecutive uncached reads that returned the same version as the read before.
    repeats: u8,
}

impl Admission {
    pub const NEW: Admission =
        Admission { balance: CREDIT_MAX, hits: 0, histories: BTreeMap::new() };

    /// Records the invalidation of a key, whose entry `had_hit` or not.
    pub fn on_invalidated(&mut self, key: &[u8], had_hit: bool) {
        self.balance = (self.balance - INVALIDATION).max(-DEBT_MAX);
        let history = self.history(key);
        history.wasted = if had_hit { 0 } else { REPEATS_MAX.min(history.wasted + 1) };
        history.repeats = 0;
    }

    /// Records the version that an uncached read has returned.
    pub fn on_uncached_read(&mut self, key: &[u8], version: u64) {
        let history = self.history(key);
        let is_repeat = history.version == Some(version);
        history.version = Some(version);
        history.repeats = if is_repeat { history.repeats.saturating_add(1) } else { 0 };
    }

    /// Decides whether the result of a miss of `key` is cached. `hits` is as in
    /// [`Admission::is_in_credit`].
    pub fn admits(&mut self, key: &[u8], hits: impl FnOnce() -> u64) -> bool {
        let hash = SipHasher13::new().hash(key);
        let history = self.histories.get(&(hash % SLOTS)).filter(|it| it.hash == hash);
        let History { wasted, repeats, .. } = history.copied().unwrap_or_default();

        let is_in_credit = self.is_in_credit(hits);
        match is_in_credit {
            true => wasted <= 1 || repeats >= wasted,
            false => repeats >= REPEATS_MAX,
        }
    }

    /// Counts a miss, and returns whether the balance is positive. `hits` returns the near cache's
    /// total number of hits. It is called only when the balance is not positive, to credit the hits
    /// since it was last called.
    pub fn is_in_credit(&mut self, hits: impl FnOnce() -> u64) -> bool {
        if self.balance <= 0 {
            let hits = hits();
            let new = hits.saturating_sub(self.hits);
            self.hits = hits;
            let saved = i64::try_from(new).unwrap_or(i64::MAX).saturating_mul(REQUEST);
            self.balance = (self.balance + 1).saturating_add(saved).min(CREDIT_MAX);
        }
        self.balance > 0
    }

    fn history(&mut self, key: &[u8]) -> &mut History {
        let hash = SipHasher13::new().hash(key);
        let history = self.histories.entry(hash % SLOTS).or_default();
        if history.hash != hash {
            *history = History { hash, ..History::default() };
        }
        history
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A model of a near cache that asks the policy about each miss.
    struct Model {
        admission: Admission,
        hits: u64,
        version: u64,
    }

    impl Model {
        fn new() -> Model {
            Model { admission: Admission::NEW, hits: 0, version: 1 }
        }

        /// Reads a key `reads` times, and then writes it. Returns whether the key was cached.
        fn cycle(&mut self, key: u32, reads: u64) -> bool {
            let key = key.to_le_bytes();
            self.version += 1;
            for reads_left in (0..reads).rev() {
                if self.admission.admits(&key, || self.hits) {
                    self.hits += reads_left;
                    self.admission.on_invalidated(&key, reads_left > 0);
                    return true;
                }
                self.admission.on_uncached_read(&key, self.version);
            }
            false
        }
    }

    #[test]
    fn entries_that_are_read_again_are_all_cached() {
        let mut model = Model::new();
        assert!((0..20_000).all(|key| model.cycle(key, 4)));
        assert!(model.admission.histories.len() as u64 <= SLOTS);
    }

    #[test]
    fn a_key_that_changes_before_its_second_read_is_not_cached_until_it_is_stable() {
        let (mut model, stable, changing) = (Model::new(), 1, 2);
        for round in 0..1_000 {
            assert!(model.cycle(stable, 100));
            assert_eq!(model.cycle(changing, 1), round < 2);
        }
        assert!(model.cycle(changing, 5) && model.cycle(changing, 1));
    }

    #[test]
    fn few_entries_are_cached_while_none_is_read_again_and_all_once_they_are() {
        let mut model = Model::new();
        assert!((0..20_000).filter(|key| model.cycle(*key, 1)).count() < 300);
        model.admission.balance = -DEBT_MAX;
        assert!((0..100).all(|key| model.cycle(key, 20)));
        assert!((100..1_000).all(|key| model.cycle(key, 4)));
    }
}
