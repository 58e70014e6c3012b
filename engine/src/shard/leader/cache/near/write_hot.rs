//! Detects write-hot keys: those that are written more often than near caches request them. Caching
//! such a key would cost its next writer a round trip to invalidate it, and save no read.
//!
//! The leader does not see the reads that near caches serve locally, so it may mistake a frequently
//! read key for a write-hot one. The mistake corrects itself without a timer: once the key may not
//! be cached, its reads reach the leader again, and after a few of them it is no longer write-hot.

use crate::secret::Secret;
use alloc::vec::Vec;

/// The number of slots in the table. A written key replaces any other key that hashes to the same
/// slot.
const SLOTS: usize = 4096;
/// A key is write-hot once its writes outnumber its reads by near caches by this much.
const EXCESS_MIN: u8 = 6;
/// The value at which a key's count of writes minus reads saturates.
const EXCESS_MAX: u8 = 10;

/// A fixed-size table of recently written keys. For each key it counts the writes minus the reads
/// by near caches.
pub struct WriteHot {
    /// A table indexed by key hash. Empty until a key is written while near caches exist.
    slots: Vec<Slot>,
    secret: Secret,
}

#[derive(Clone, Copy)]
struct Slot {
    /// 16 bits of the hash of the key that uses the slot.
    tag: u16,
    /// That key's count of writes minus reads.
    excess: u8,
}

impl WriteHot {
    /// Creates an empty table.
    pub fn new(secret: Secret) -> WriteHot {
        WriteHot { slots: Vec::new(), secret }
    }

    /// Returns true if a key is write-hot: it has recently been written more often than near caches
    /// have read it.
    pub fn has(&self, key: &[u8]) -> bool {
        let (at, tag) = self.slot(key);
        self.slots.get(at).is_some_and(|slot| slot.tag == tag && slot.excess >= EXCESS_MIN)
    }

    /// Counts a write of a key.
    pub fn on_written(&mut self, key: &[u8]) {
        self.slots.resize(SLOTS, Slot { tag: 0, excess: 0 });
        let (at, tag) = self.slot(key);
        let slot = &mut self.slots[at];
        assert!(slot.excess <= EXCESS_MAX, "a few reads make up for any number of writes");

        let excess = if slot.tag == tag { EXCESS_MAX.min(slot.excess + 1) } else { 1 };
        *slot = Slot { tag, excess };
    }

    /// Counts a near cache's read of a key. Returns true if the key is still write-hot, meaning
    /// that its writes exceed its reads by at least `EXCESS_MIN`.
    pub fn on_asked(&mut self, key: &[u8]) -> bool {
        let (at, tag) = self.slot(key);
        let Some(slot) = self.slots.get_mut(at).filter(|slot| slot.tag == tag) else {
            return false;
        };
        slot.excess = slot.excess.saturating_sub(1);
        slot.excess >= EXCESS_MIN
    }

    fn slot(&self, key: &[u8]) -> (usize, u16) {
        let hash = self.secret.hash(key);
        let slot = usize::try_from(hash % SLOTS as u64).expect("there are few places");
        (slot, u16::try_from(hash >> 48).expect("16 bits are left"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_write_hot_while_it_is_written_more_often_than_read() {
        let mut table = WriteHot::new(Secret::new([7; 16]));
        for _ in 0..100 {
            [&b"calm"[..], b"busy", b"busy"].iter().for_each(|key| table.on_written(key));
            assert!(!table.on_asked(b"calm"));
            table.on_asked(b"busy");
        }
        assert!(table.has(b"busy"));
        assert_eq!((0..100).filter(|_| table.on_asked(b"busy")).count(), 3);
    }
}
