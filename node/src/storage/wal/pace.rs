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
    /// each.
    pub(super) fn fill(
        self,
        bytes: u64,
        mut write: impl FnMut(u64, usize) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut at = 0;
        // The offset that filling should have reached, at 1.5 times the speed of the WAL.
        let mut due = 0;
        let mut last_wal_bytes = None;
        let mut idle_pieces = 0;

        while at < bytes {
            let mut piece = PIECE_BYTES_MAX;
            if let Pace::Throttled { written, is_urgent } = self {
                let wal_bytes = written();
                let grown = wal_bytes - last_wal_bytes.unwrap_or(wal_bytes);
                last_wal_bytes = Some(wal_bytes);
                due += grown + grown / 2;
                idle_pieces = if grown == 0 { idle_pieces + 1 } else { 0 };

                // An idle WAL that needs this segment next may be waiting for it, so the piece then
                // keeps its full size.
                let wal_may_be_waiting = idle_pieces > IDLE_AFTER_PIECES && is_urgent();
                if !wal_may_be_waiting {
                    let owed = due.saturating_sub(at).next_multiple_of(PAGE_BYTES as u64);
                    piece = owed.clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX);
                }
            }

            write(at, piece.min(bytes - at) as usize)?;
            at += piece;

            // Pause only after a throttled piece. A full one means that filling has to hurry.
            if piece < PIECE_BYTES_MAX {
                std::thread::sleep(PAUSE);
            }
        }
        Ok(())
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
        let write = |at, length| {
            assert_eq!(at as usize >> 10, pieces.iter().sum::<usize>());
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
