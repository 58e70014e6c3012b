//! The keys of a load, and the format of its cache values and message payloads. Each value says
//! which key or message it belongs to, so that a reader can verify it.
//!
//! ```text
//!  at        size  field
//!   0           8  what   the key's index, or the message's number
//!   8           8  stamp  a cache write's unique id, or the run's id in a message
//!  16           .  filling
//!  length-8     8  stamp  again, when the value has 24 bytes or more
//! ```

use super::keys::Keys;
use super::slot::MARKS_BYTES;

/// The minimum size of a value that has room for a second copy of its stamp (the write's unique
/// id).
const TWICE_BYTES: usize = MARKS_BYTES + 8;

/// The load's cache keys, and one reusable payload buffer. Each write puts a unique number, its
/// stamp, in the buffer.
#[derive(Clone, Debug)]
pub struct Dataset {
    /// The cache keys that the load reads and writes.
    pub keys: Keys,
    /// The run's random id. It is included in the payload of every queue message. It is also the
    /// initial value of `stamps`, the counter that gives each cache write a unique id.
    pub run: u64,
    payload: Vec<u8>,
    stamps: u64,
}

impl Dataset {
    /// Creates a dataset whose values have `payload_bytes` bytes, which must be at least
    /// [`MARKS_BYTES`].
    pub fn new(keys: Keys, run: u64, payload_bytes: usize) -> Dataset {
        assert!(payload_bytes >= MARKS_BYTES, "a value has room for its marks");
        let payload = (0..payload_bytes).map(|at| (at % 251) as u8).collect();
        Dataset { keys, run, payload, stamps: run }
    }

    /// Returns a new stamp: a number that uniquely identifies one write.
    pub fn new_stamp(&mut self) -> u64 {
        self.stamps = self.stamps.wrapping_add(1);
        self.stamps
    }

    /// Writes `what` (a key index or message number) and `stamp` into the shared payload buffer.
    pub fn stamp(&mut self, what: u64, stamp: u64) {
        mark(&mut self.payload, what, stamp);
    }

    /// Returns a copy of the payload, with `what` (a key index or message number) and `stamp`
    /// written into it.
    pub fn value(&self, what: u64, stamp: u64) -> Vec<u8> {
        let mut value = self.payload.clone();
        mark(&mut value, what, stamp);
        value
    }

    /// Like `stamp`, and returns the payload buffer.
    pub fn stamped(&mut self, what: u64, stamp: u64) -> &[u8] {
        self.stamp(what, stamp);
        &self.payload
    }

    /// Returns the payload buffer as the last call of `stamp` left it.
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// Returns a value's key index or message number, and its stamp. Returns `None` for a torn
    /// value.
    pub fn marks(&self, value: &[u8]) -> Option<(u64, u64)> {
        let what = u64::from_le_bytes(value.get(..8)?.try_into().ok()?);
        let stamp = u64::from_le_bytes(value.get(8..16)?.try_into().ok()?);
        if value.len() != self.payload.len() {
            return None;
        }
        let last = value.last_chunk::<8>().map(|last| u64::from_le_bytes(*last));
        let whole = value.len() < TWICE_BYTES || last == Some(stamp);
        whole.then_some((what, stamp))
    }
}

#[inline]
fn mark(payload: &mut [u8], what: u64, stamp: u64) {
    payload[..8].copy_from_slice(&what.to_le_bytes());
    payload[8..16].copy_from_slice(&stamp.to_le_bytes());
    if let Some(at) = payload.len().checked_sub(8).filter(|at| at + 8 >= TWICE_BYTES) {
        payload[at..].copy_from_slice(&stamp.to_le_bytes());
    }
}

/// Fills `payload` with a pattern that starts with `number` and is derived from it.
pub fn fill_pattern(number: u64, payload: &mut [u8]) {
    let (mut word, step) = (number, number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    for eight in payload.as_chunks_mut().0 {
        *eight = word.to_le_bytes();
        word = word.wrapping_add(step);
    }
}

/// Returns the number that a payload of `BYTES` bytes was derived from, if its whole pattern is
/// intact.
pub fn verify_pattern<const BYTES: usize>(payload: &[u8]) -> Option<u64> {
    let (number, mut whole) = (u64::from_le_bytes(*payload.first_chunk()?), [0; BYTES]);
    fill_pattern(number, &mut whole);
    (payload == whole).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::super::names::Names;
    use super::*;

    #[test]
    fn marks_are_read_back_and_a_torn_value_is_noticed() {
        for bytes in [16, 17, 23, 24, 128] {
            let mut dataset = Dataset::new(Keys::new(&Names::new(1), 1), 77, bytes);
            let stamp = dataset.new_stamp();
            let mut value = dataset.stamped(5, stamp).to_vec();
            assert_eq!(dataset.marks(&value), Some((5, stamp)), "{bytes} bytes");
            assert_eq!(dataset.marks(&value[..bytes - 1]), None);
            if bytes >= TWICE_BYTES {
                value[8] ^= 1;
                assert_eq!(dataset.marks(&value), None);
            }
        }
    }
}
