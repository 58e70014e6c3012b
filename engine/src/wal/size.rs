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

/// The size that a WAL would have if neither the disk nor the segments in use constrained it.
struct Wanted {
    /// The limit on segments.
    segments_max: u32,
    /// The number of full segments at which snapshots should start, or `u32::MAX` if the limit
    /// alone determines that number.
    log_segments: u32,
}

impl Sizing {
    /// The size that suits the state, for segments of `segment_bytes`.
    fn wanted(&self, segment_bytes: u64) -> Wanted {
        // Without a ceiling, the size does not follow the state.
        let Some(ceiling) = self.ceiling else {
            return Wanted { segments_max: self.usual, log_segments: u32::MAX };
        };

        // Add the current segment, which a snapshot does not free.
        let segments_for = |bytes: u64| capped_count(bytes.div_ceil(segment_bytes) + 1);

        // The log grows to a multiple of the state, as far as the usual limit allows. It grows
        // beyond that only to become as large as the state.
        let ample = segments_for(LOG_PER_STATE * self.state_bytes);
        let within_usual = ample.min(reclaim_above(self.usual));
        let log_segments = within_usual.max(segments_for(self.state_bytes));

        // Invert `reclaim_above`, to find the limit under which the log can reach that length.
        let needed = (4 * log_segments).div_ceil(3) + SEGMENTS_RESERVED;
        Wanted { segments_max: needed.min(ceiling).max(self.usual), log_segments }
    }
}

/// Converts a number of segments to `u32`, with a cap of 65,535.
fn capped_count(segments: u64) -> u32 {
    count(segments.min(u16::MAX.into()) as usize)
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
            self.sealed_bytes.shrink_to_fit();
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
    pub fn fit(&mut self, sizing: Sizing) -> bool {
        let segment_bytes = self.segments.bytes();
        let wanted = sizing.wanted(segment_bytes);

        // The limit must cover the segments in use, and fit the disk.
        let required = self.segments_min();
        let affordable = match sizing.spare_bytes {
            Some(spare) => capped_count((self.bytes_min() + spare) / segment_bytes),
            None => required,
        };
        let limit = wanted.segments_max.clamp(required, affordable);

        // Snapshots start at the wanted length, or earlier if the limit leaves no room for it.
        self.reclaim_above = wanted.log_segments.min(reclaim_above(limit));

        let has_changed = self.segments_max != limit;
        self.segments.max = limit;
        self.segments_max = limit;
        has_changed
    }
}
