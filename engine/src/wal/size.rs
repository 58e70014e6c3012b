//! Fits the WAL's size to the state and to the disk.
//!
//! Snapshots start once the log has reached a target length. A longer log means fewer snapshots,
//! and a slower restart.

use super::segments::count;
use super::{SEGMENTS_MIN, SEGMENTS_RESERVED, Wal};

/// Within the usual number of segments, the log grows to this multiple of the state.
const LOG_PER_STATE: u64 = 16;

/// The facts that determine a WAL's size.
#[derive(Clone, Copy, Debug)]
pub struct Sizing {
    /// The usual limit on segments.
    pub usual: u32,
    /// The limit for a large state, or `None` if the operator has chosen `usual`.
    pub ceiling: Option<u32>,
    /// The size of the state that snapshots must write, in bytes.
    pub state_bytes: u64,
    /// The disk space that the WAL may take beyond [`Wal::bytes_min`], or `None` if it should give
    /// space back.
    pub spare_bytes: Option<u64>,
}

/// The number of full segments at which snapshots must start, so that they have the last 25 % of
/// the unreserved ones.
pub(super) fn reclaim_above(segments_max: u32) -> u32 {
    ((segments_max - SEGMENTS_RESERVED) * 3 / 4).max(1)
}

impl Wal {
    /// The disk space that the WAL needs if it stops growing now, in bytes.
    pub fn bytes_min(&self) -> u64 {
        u64::from(self.segments_min().max(self.segments.allocated())) * self.segments.bytes()
    }

    /// The size of the segments that the WAL may soon create without asking for room, in bytes.
    pub fn bytes_due(&self) -> u64 {
        let soon = (self.segments_min() + 1).min(self.segments_max);
        u64::from(soon.saturating_sub(self.segments.allocated())) * self.segments.bytes()
    }

    /// The lowest limit that leaves the reserved segments unused.
    fn segments_min(&self) -> u32 {
        let needed = self.segments.live_with(self.pending.len()) + SEGMENTS_RESERVED;
        needed.clamp(SEGMENTS_MIN, self.segments_max)
    }

    /// Frees the memory that earlier, larger batches have left in the buffers.
    pub fn shrink_buffers(&mut self) {
        self.pending.shrink_to_fit();
        if self.in_flight.is_none() {
            self.flight.shrink_to_fit();
        }
    }

    /// Gives up a free segment that the WAL no longer needs, and returns its slot. The caller
    /// should remove the file.
    pub fn take_surplus_segment(&mut self) -> Option<u32> {
        // Keep twice what the log needs, so that a changing state does not cause files to be
        // created again and again.
        let kept = (2 * (self.reclaim_above + SEGMENTS_RESERVED))
            .max(self.segments_min())
            .min(self.segments_max);

        let highest = (0..self.segments.ready.len()).max_by_key(|at| self.segments.ready[*at])?;
        let is_surplus = self.segments.allocated() > kept && self.segments.ready.len() > 1;
        if !is_surplus {
            return None;
        }
        self.segments.ready.remove(highest)
    }

    /// Sets the limit on segments, and the length at which snapshots start. Returns true if the
    /// limit has changed.
    pub fn fit(&mut self, Sizing { usual, ceiling, state_bytes, spare_bytes }: Sizing) -> bool {
        let segment_bytes = self.segments.bytes();
        let capped = |segments: u64| count(segments.min(u16::MAX.into()) as usize);
        // Add the current segment, which a snapshot does not free.
        let segments_for = |bytes: u64| capped(bytes.div_ceil(segment_bytes) + 1);

        // `log_target` is the number of full segments at which snapshots should start. Without a
        // ceiling, the size does not follow the state, and only the limit determines that number.
        let mut log_target = u32::MAX;
        let mut wanted = usual;
        if let Some(ceiling) = ceiling {
            // The log grows beyond what the usual limit allows only to become as large as the
            // state.
            let within_usual = segments_for(LOG_PER_STATE * state_bytes).min(reclaim_above(usual));
            log_target = within_usual.max(segments_for(state_bytes));

            // This is the inverse of `reclaim_above`.
            let needed = (4 * log_target).div_ceil(3) + SEGMENTS_RESERVED;
            wanted = needed.min(ceiling).max(usual);
        }

        // The limit must cover the segments in use, and fit the disk.
        let least = self.segments_min();
        let affordable = match spare_bytes {
            Some(spare) => capped((self.bytes_min() + spare) / segment_bytes),
            None => least,
        };
        let max = wanted.clamp(least, affordable);

        let has_changed = self.segments_max != max;
        self.reclaim_above = log_target.min(reclaim_above(max));
        self.segments.max = max;
        self.segments_max = max;
        has_changed
    }
}
