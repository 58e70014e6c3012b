//! The speed at which a new segment is zero-filled, and whether it is filled at all.
//!
//! A write to blocks that are only allocated must also sync the file's metadata, so zeros make
//! small WAL writes faster. But they double the bytes written, and a sync waits for the zeros that
//! the disk has accepted before it. Filling therefore stays only a little ahead of the WAL, keeps
//! within the node's [budget](crate::storage::budget), and ends early where it does not pay. The
//! rest of the file then reads as zeros all the same.

use crate::storage::budget::WriteBudget;
use std::io;
use std::thread::sleep;
use std::time::Duration;

/// The size of one write of zeros, in bytes. Fewer, larger pieces delay fewer WAL writes.
pub(super) const PIECE_BYTES: u64 = 1 << 20;
/// The interval at which a fill that is ahead of the WAL checks it again.
const CHECK_EVERY: Duration = Duration::from_millis(4);
/// The bytes that become due at each check, even if the WAL is idle: 1 MiB per second.
const IDLE_BYTES_PER_CHECK: u64 = 4 << 10;
/// WAL writes of this average size lose more by the zeros than by the syncs of metadata.
const LARGE_WRITE_BYTES: u64 = 64 << 10;
/// The number of checks for which a fill pauses after large writes.
const PAUSE_CHECKS: u32 = 25;
/// A fill that falls behind by `1 / LAG_PART` of a segment ends, so that the WAL never waits
/// for it.
const LAG_PART: u64 = 4;

/// The speed at which a segment is zero-filled.
#[derive(Clone, Copy)]
pub enum Pace<'a> {
    /// At full speed, because the caller is waiting.
    AtOnce,
    /// In the background, for a segment that is prepared in advance.
    Background {
        /// Returns the present state of the WAL.
        observe: &'a dyn Fn() -> WalActivity,
        /// The node's budget for background writes.
        budget: &'a WriteBudget,
    },
}

/// The state of the WAL for which a segment is being prepared.
#[derive(Clone, Copy, Debug)]
pub struct WalActivity {
    /// The number of writes since the node started.
    pub writes: u64,
    /// The total size of those writes, in bytes.
    pub bytes: u64,
    /// The WAL's need for the segment's zeros.
    pub need: Need,
}

/// A WAL's need for the zeros of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// The WAL has another segment to use first.
    Later,
    /// The WAL will use this segment next.
    Next,
    /// The node is stopping, or syncs its segments too rarely to gain from zeros.
    Never,
}

impl Pace<'_> {
    /// Calls `write` with the offset and length of consecutive pieces of the range `0..bytes`. A
    /// fill in the background may end early.
    pub(super) fn fill(
        self,
        bytes: u64,
        mut write: impl FnMut(u64, usize) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut pieces = (0..bytes).step_by(PIECE_BYTES as usize);
        let mut write_piece = |offset: u64| write(offset, PIECE_BYTES.min(bytes - offset) as usize);
        let Pace::Background { observe, budget } = self else {
            return pieces.try_for_each(write_piece);
        };

        let mut throttle = Throttle::new(observe(), bytes);
        let mut offset = 0;
        while offset < bytes {
            match throttle.next_step(offset, observe()) {
                Step::End => break,
                Step::Wait => sleep(CHECK_EVERY),
                Step::Write => {
                    budget.wait_for(PIECE_BYTES as usize);
                    write_piece(offset)?;
                    offset += PIECE_BYTES;
                }
            }
        }
        Ok(())
    }
}

/// The next step of a fill in the background.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Write,
    Wait,
    End,
}

/// Decides the steps of one fill in the background.
struct Throttle {
    /// The state of the WAL when the fill began, and at the last step.
    start: WalActivity,
    last: WalActivity,
    lag_bytes_max: u64,
    /// The bytes that have become due merely by waiting.
    idle_credit: u64,
    /// The number of steps for which the fill still pauses.
    pause_left: u32,
}

impl Throttle {
    fn new(start: WalActivity, segment_bytes: u64) -> Throttle {
        let lag_bytes_max = segment_bytes / LAG_PART;
        Throttle { start, last: start, lag_bytes_max, idle_credit: 0, pause_left: 0 }
    }

    /// Returns the next step of a fill that has written `filled` bytes.
    fn next_step(&mut self, filled: u64, wal: WalActivity) -> Step {
        let written = wal.bytes - self.start.bytes;
        let has_fallen_behind = written > filled + self.lag_bytes_max;
        if wal.need == Need::Never || has_fallen_behind {
            return Step::End;
        }

        // Large writes only pause the fill, because small ones may follow a short burst. If they
        // last, the fill falls behind, and ends.
        let last = std::mem::replace(&mut self.last, wal);
        let average_bytes = (wal.bytes - last.bytes).checked_div(wal.writes - last.writes);
        if average_bytes.is_some_and(|bytes| bytes >= LARGE_WRITE_BYTES) {
            self.pause_left = PAUSE_CHECKS;
        }
        if self.pause_left > 0 {
            self.pause_left -= 1;
            return Step::Wait;
        }

        // Unless the segment is needed next, fill at 1.5 times the speed of the WAL.
        let due = written + written / 2 + self.idle_credit;
        if wal.need == Need::Next || due >= filled + PIECE_BYTES {
            return Step::Write;
        }

        self.idle_credit += IDLE_BYTES_PER_CHECK;
        Step::Wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT_BYTES: u64 = 64 << 20;

    /// Runs 1,000 steps, in each of which the WAL makes one write of `write_kib`. Returns the MiB
    /// of zeros, and the step at which the fill has ended, if any.
    fn run(write_kib: u64, need: Need) -> (u64, Option<u64>) {
        let mut wal = WalActivity { writes: 77, bytes: 1 << 40, need };
        let mut throttle = Throttle::new(wal, SEGMENT_BYTES);
        let mut filled = 0;
        for step in 0..1_000 {
            match throttle.next_step(filled, wal) {
                Step::Write => filled += PIECE_BYTES,
                Step::Wait => {}
                Step::End => return (filled >> 20, Some(step)),
            }
            wal.writes += u64::from(write_kib > 0);
            wal.bytes += write_kib << 10;
        }
        (filled >> 20, None)
    }

    #[test]
    fn filling_follows_the_wal_unless_the_segment_is_needed_next() {
        assert_eq!(run(0, Need::Later), (3, None));
        assert_eq!(run(16, Need::Later), (27, None));
        assert_eq!(run(16, Need::Next), (1_000, None));
    }

    #[test]
    fn filling_ends_where_zeros_do_not_pay() {
        assert_eq!(run(64, Need::Next), (1, Some(273)));
        assert_eq!(run(4, Need::Never), (0, Some(0)));
    }

    #[test]
    fn filling_goes_on_after_a_burst_of_large_writes() {
        let start = WalActivity { writes: 0, bytes: 0, need: Need::Next };
        let after_burst = WalActivity { writes: 16, bytes: 4 << 20, ..start };
        let mut throttle = Throttle::new(start, SEGMENT_BYTES);
        for _ in 0..PAUSE_CHECKS {
            assert_eq!(throttle.next_step(0, after_burst), Step::Wait);
        }
        assert_eq!(throttle.next_step(0, after_burst), Step::Write);
    }

    #[test]
    fn filling_ends_before_the_wal_would_wait_for_it() {
        let start = WalActivity { writes: 0, bytes: 0, need: Need::Next };
        let far_ahead = WalActivity { writes: 10_000, bytes: 40 << 20, ..start };
        let mut throttle = Throttle::new(start, SEGMENT_BYTES);
        assert_eq!(throttle.next_step(30 << 20, far_ahead), Step::Write);
        assert_eq!(throttle.next_step(20 << 20, far_ahead), Step::End);
    }
}
