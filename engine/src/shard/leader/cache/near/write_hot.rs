//! Lines that are written more often than agents ask for them. A copy of one would cost its next writer a round trip, and serve nobody.
//!
//! A leader does not see what agents read from their copies. It sees their reads again as soon as it gives no copy out. So a line
//! that is read often after all is calm again after a few reads, and no clock is needed.

use crate::secret::Secret;
use alloc::vec::Vec;

/// Places that remember a line each. One that is written takes its place from whichever had it.
const PLACES: usize = 4096;
/// A line is restless from so many more writes than reads on.
const EXCESS_MIN: u8 = 6;
/// More count as so many.
const EXCESS_MAX: u8 = 10;

/// By how much lines were written more often than asked for lately.
pub struct WriteHot {
    /// A part of a key's hash, and its line's excess. Empty before a line was written beside agents.
    places: Vec<(u16, u8)>,
    secret: Secret,
}

impl WriteHot {
    /// No line is.
    pub fn new(secret: Secret) -> WriteHot {
        WriteHot { places: Vec::new(), secret }
    }

    /// Whether a line is restless.
    pub fn has(&self, key: &[u8]) -> bool {
        let (place, part) = self.place(key);
        self.places.get(place).is_some_and(|(of, excess)| *of == part && *excess >= EXCESS_MIN)
    }

    /// A line is written.
    pub fn on_written(&mut self, key: &[u8]) {
        self.places.resize(PLACES, (0, 0));
        let (place, part) = self.place(key);
        let (of, excess) = self.places[place];
        assert!(excess <= EXCESS_MAX, "a few reads make up for any number of writes");
        self.places[place] = (part, if of == part { EXCESS_MAX.min(excess + 1) } else { 1 });
    }

    /// An agent asks for a line. Whether it is restless still.
    pub fn on_asked(&mut self, key: &[u8]) -> bool {
        let (place, part) = self.place(key);
        let Some((_, excess)) = self.places.get_mut(place).filter(|(of, _)| *of == part) else {
            return false;
        };
        *excess = excess.saturating_sub(1);
        *excess >= EXCESS_MIN
    }

    fn place(&self, key: &[u8]) -> (usize, u16) {
        let hash = self.secret.hash(key);
        let place = usize::try_from(hash % PLACES as u64).expect("there are few places");
        (place, u16::try_from(hash >> 48).expect("16 bits are left"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_restless_while_it_is_written_more_often_than_asked_for() {
        let mut lines = WriteHot::new(Secret::new([7; 16]));
        for _ in 0..100 {
            [&b"calm"[..], b"busy", b"busy"].iter().for_each(|key| lines.on_written(key));
            assert!(!lines.on_asked(b"calm"));
            lines.on_asked(b"busy");
        }
        assert!(lines.has(b"busy"));
        assert_eq!((0..100).filter(|_| lines.on_asked(b"busy")).count(), 3);
    }
}
