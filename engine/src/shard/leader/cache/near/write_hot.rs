//! Detects write-hot keys: those that are written more often than near caches ask for them. Caching such a key would
//! cost its next writer a round trip, and save no read.
//!
//! The leader does not see the reads that near caches serve. It sees them again as soon as it stops granting the key. So
//! a key that is in fact read often stops being write-hot after a few reads, and no clock is needed.

use crate::secret::Secret;
use alloc::vec::Vec;

/// The number of slots. A key that is written displaces the one in its slot.
const SLOTS: usize = 4096;
/// The excess from which a key is write-hot.
const EXCESS_MIN: u8 = 6;
/// The excess at which counting saturates.
const EXCESS_MAX: u8 = 10;

/// A fixed-size table of recently written keys, each with its excess of writes over reads by near caches.
pub struct WriteHot {
    /// For each slot: 16 bits of the key's hash, and its excess. Empty until a key is written while near caches exist.
    slots: Vec<(u16, u8)>,
    secret: Secret,
}

impl WriteHot {
    /// An empty table.
    pub fn new(secret: Secret) -> WriteHot {
        WriteHot { slots: Vec::new(), secret }
    }

    /// True if a key is write-hot.
    pub fn has(&self, key: &[u8]) -> bool {
        let (slot, part) = self.slot(key);
        self.slots.get(slot).is_some_and(|(of, excess)| *of == part && *excess >= EXCESS_MIN)
    }

    /// Counts a write of a key.
    pub fn on_written(&mut self, key: &[u8]) {
        self.slots.resize(SLOTS, (0, 0));
        let (slot, part) = self.slot(key);
        let (of, excess) = self.slots[slot];
        assert!(excess <= EXCESS_MAX, "a few reads make up for any number of writes");
        self.slots[slot] = (part, if of == part { EXCESS_MAX.min(excess + 1) } else { 1 });
    }

    /// Counts a near cache's read of a key. True if the key is still write-hot.
    pub fn on_asked(&mut self, key: &[u8]) -> bool {
        let (slot, part) = self.slot(key);
        let Some((_, excess)) = self.slots.get_mut(slot).filter(|(of, _)| *of == part) else {
            return false;
        };
        *excess = excess.saturating_sub(1);
        *excess >= EXCESS_MIN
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
