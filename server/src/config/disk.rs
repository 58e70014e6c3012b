//! The division of a node's disk. By default the WALs take at most a third of the available space,
//! and leave the rest to snapshots and message bodies.

use super::{Config, SEGMENT_BYTES_DEFAULT, SEGMENT_BYTES_MIN, SEGMENTS_MAX_DEFAULT, SEGMENTS_MIN};

/// The available space that each byte of WAL needs.
const DISK_PER_WAL: u64 = 3;
/// The available space that an engine with the smallest WAL needs, in bytes.
pub(super) const DISK_BYTES_PER_ENGINE: u64 =
    DISK_PER_WAL * SEGMENTS_MIN as u64 * SEGMENT_BYTES_MIN;

/// The number of segments beyond which no state makes a WAL grow.
const SEGMENTS_CEILING: u64 = 256;

/// The default space for one engine's WAL, in bytes.
#[derive(Clone, Copy)]
pub struct WalSpace(u64);

impl WalSpace {
    /// Divides the `available` bytes, which are those that are free or already belong to the WALs.
    pub fn of(available: u64, engines: u32) -> WalSpace {
        WalSpace(available / DISK_PER_WAL / u64::from(engines.max(1)))
    }

    /// The default of `--segment-size`, a whole number of MiB. Segments shrink before their number
    /// does, because two of them are a reserve.
    pub(super) fn segment_bytes(self) -> u64 {
        let mib = (self.0 / u64::from(SEGMENTS_MAX_DEFAULT)) >> 20;
        (mib << 20).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_DEFAULT)
    }

    /// The default of `--segments-max`. A WAL keeps its `existing` fully allocated segments, which
    /// take their space anyway.
    pub(super) fn segments(self, segment_bytes: u64, existing: u32) -> u32 {
        self.ceiling(segment_bytes).clamp(SEGMENTS_MIN, SEGMENTS_MAX_DEFAULT).max(existing)
    }

    /// The number of segments that fit.
    pub fn ceiling(self, segment_bytes: u64) -> u32 {
        (self.0 / segment_bytes.max(1)).min(SEGMENTS_CEILING) as u32
    }
}

impl Config {
    /// The maximum number of segments of a WAL that has `space`: `--segments-max`, or its default.
    pub fn segments_in(&self, space: WalSpace, segment_bytes: u64, existing: u32) -> u32 {
        if self.has_segments_max {
            self.segments_max
        } else {
            space.segments(segment_bytes, existing)
        }
    }

    /// The disk budget for queues in bytes, given the sizes of the `disk` and of the full WALs.
    pub fn queue_disk_bytes(&self, disk: u64, wal_bytes: u64) -> u64 {
        self.queue_disk.unwrap_or_else(|| {
            // Give queues a third of the space that the WALs leave, but at least 1/12 of the disk.
            // On a small disk this minimum may overcommit space, on the assumption that the WALs
            // stay below their maximum size.
            disk.saturating_sub(wal_bytes).max(disk / 4) / 3
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_wal_takes_a_third_of_a_small_volume() {
        for (mib, engines, expected) in [
            (100, 1, (4, 17)),
            (256, 1, (5, 17)),
            (1024, 1, (12, 28)),
            (1024, 4, (5, 17)),
            (1 << 20, 4, (12, 64)),
        ] {
            let space = WalSpace::of(mib << 20, engines);
            let bytes = space.segment_bytes();
            assert_eq!((space.segments(bytes, 0), bytes >> 20), expected, "{mib} MiB");
        }
    }

    #[test]
    fn a_wal_that_is_too_large_for_its_volume_stops_growing() {
        let segments = |existing| WalSpace::of(512 << 20, 1).segments(64 << 20, existing);
        assert_eq!([2, 7, 20].map(segments), [4, 7, 20]);
    }
}
