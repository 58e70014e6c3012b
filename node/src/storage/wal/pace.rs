//! The speed at which a new segment is zero-filled.
//!
//! A WAL sync waits for the zeros that the disk has accepted before it, so a burst of them slows
//! every write. Filling therefore follows the WAL: it is evenly spread, and only a little faster
//! than the WAL uses its segments.

use super::PAGE_BYTES;
use std::io;
use std::time::Duration;

/// The sizes of one write of zeros, in bytes.
const PIECE_BYTES_MIN: u64 = 64 << 10;
pub(super) const PIECE_BYTES_MAX: u64 = 1 << 20;
const PAUSE: Duration = Duration::from_millis(4);
/// The number of pieces without a WAL write after which the WAL counts as idle, or as waiting for
/// the segment.
const IDLE_AFTER_PIECES: u32 = 8;

/// The speed at which a segment is zero-filled.
#[derive(Clone, Copy)]
pub enum Pace<'a> {
    /// At full speed, because the caller is waiting.
    AtOnce,
    /// At 1.5 times the speed of the WAL, for a segment that is prepared in advance.
    Throttled {
        /// Returns the bytes that the WAL has written so far.
        written: &'a dyn Fn() -> u64,
        /// Returns true if the WAL needs this segment next. It is then filled at full speed while
        /// the WAL writes nothing.
        is_urgent: &'a dyn Fn() -> bool,
    },
}

impl Pace<'_> {
    /// Divides the range `0..bytes` into pieces, and calls `write` with the offset and length of
    /// each. A throttled pace uses smaller pieces and sleeps after each, unless it has to hurry.
    pub(super) fn fill(
        self,
        bytes: u64,
        mut write: impl FnMut(u64, usize) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut offset = 0;
        let mut throttle = Throttle::default();

        while offset < bytes {
            let piece_bytes = self.next_piece_bytes(&mut throttle, offset);
            write(offset, piece_bytes.min(bytes - offset) as usize)?;
            offset += piece_bytes;

            let is_full_speed = piece_bytes == PIECE_BYTES_MAX;
            if !is_full_speed {
                std::thread::sleep(PAUSE);
            }
        }
        Ok(())
    }

    /// Updates `throttle`, and returns the size of the piece at `offset`. The size is the maximum
    /// only if somebody may be waiting for the segment, or filling has fallen far behind the WAL.
    fn next_piece_bytes(self, throttle: &mut Throttle, offset: u64) -> u64 {
        let Pace::Throttled { written, is_urgent } = self else { return PIECE_BYTES_MAX };
        throttle.on_wal_progress(written());

        // An idle WAL that needs this segment next may be waiting for it.
        let wal_may_be_waiting = throttle.is_wal_idle() && is_urgent();
        if wal_may_be_waiting { PIECE_BYTES_MAX } else { throttle.piece_bytes(offset) }
    }
}

/// The progress of the WAL during a throttled fill, which determines the size of each piece.
#[derive(Default)]
struct Throttle {
    /// The offset that filling should have reached, at 1.5 times the speed of the WAL.
    due: u64,
    /// The bytes that the WAL had written before the latest piece.
    last_wal_bytes: Option<u64>,
    /// The number of consecutive pieces before which the WAL had written nothing new.
    idle_pieces: u32,
}

impl Throttle {
    /// Records that the WAL has written `wal_bytes` in total. Call this once before each piece.
    fn on_wal_progress(&mut self, wal_bytes: u64) {
        let grown = self.last_wal_bytes.map_or(0, |last| wal_bytes - last);
        self.last_wal_bytes = Some(wal_bytes);
        self.due += grown + grown / 2;
        self.idle_pieces = if grown == 0 { self.idle_pieces + 1 } else { 0 };
    }

    fn is_wal_idle(&self) -> bool {
        self.idle_pieces > IDLE_AFTER_PIECES
    }

    /// Returns the size of the piece at `offset`: enough whole pages to catch up with `due`,
    /// within the limits on a piece's size.
    fn piece_bytes(&self, offset: u64) -> u64 {
        let behind = self.due.saturating_sub(offset).next_multiple_of(PAGE_BYTES as u64);
        behind.clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// The sizes of the pieces, in KiB, if the WAL grows by `wal_kib` during each.
    fn pieces(segment_kib: u64, wal_kib: u64, is_urgent: bool) -> Vec<usize> {
        let (written, mut pieces) = (Cell::new(1 << 40), Vec::new());
        let pace = Pace::Throttled { written: &|| written.get(), is_urgent: &|| is_urgent };
        let write = |offset, length| {
            assert_eq!(offset as usize >> 10, pieces.iter().sum::<usize>());
            written.update(|it| it + (wal_kib << 10));
            pieces.push(length >> 10);
            Ok(())
        };
        pace.fill(segment_kib << 10, write).unwrap();
        pieces
    }

    #[test]
    fn filling_follows_the_wal() {
        assert_eq!(pieces(1_024, 4, true), [64; 16]);
        assert_eq!(pieces(1_024, 200, true), [64, 236, 300, 300, 124]);
        assert_eq!(pieces(2_048, 9_000, false), [64, 1_024, 960]);
    }

    #[test]
    fn a_wal_that_may_be_waiting_gets_its_segment_at_full_speed() {
        assert_eq!(pieces(2_048, 0, true)[7..], [64, 1_024, 512]);
        assert_eq!(pieces(1_024, 0, false), [64; 16]);
    }
}
