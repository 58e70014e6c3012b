//! Bit rot under a running engine, which scrubbing must find and repair.
//!
//! Only scrubbing and its checker see the flipped bit. A restart forgets it, because other faults
//! cover damage at startup.

use super::{Disk, Extent, File, PAGE};
use engine::cluster::regroup::WalShape;
use engine::effects::FileCheck;
use engine::engine::Engine;
use engine::wal::SegmentVerifier;
use engine::wal::high_water_mark::HIGH_WATER_MARK_COPIES;
use wire::random::Random;

/// The place of a flipped bit, until that place is written again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rot {
    /// A byte of a file.
    Byte(File, usize),
    /// A copy of the high-water mark.
    HighWaterMark(usize),
}

impl Disk {
    /// Flips a bit, in place of any earlier one.
    pub fn rot(&mut self, rng: &mut Random) {
        let mut places = self.places();
        places.retain(|it| it.length > 0);
        if rng.bool() {
            places.retain(|it| matches!(it.file, File::Snapshot(..)));
        }
        self.has_rotted = true;
        self.rot = Some(match rng.choice(places) {
            Some(Extent { file, at, length }) => Rot::Byte(file, at + rng.usize(..length)),
            None => Rot::HighWaterMark(rng.usize(..HIGH_WATER_MARK_COPIES)),
        });
    }

    /// Ends the rot if it lies in a range that is written or removed.
    pub(super) fn refresh(&mut self, written: File, range: std::ops::Range<usize>) {
        self.rot.take_if(
            |rot| matches!(rot, Rot::Byte(file, at) if *file == written && range.contains(at)),
        );
    }

    /// Verifies a file, as the server does.
    pub fn is_intact(&self, check: FileCheck) -> bool {
        match check {
            FileCheck::HighWaterMark => !matches!(self.rot, Some(Rot::HighWaterMark(_))),
            FileCheck::Snapshot { group, index } => {
                let is_rotten = self.rot_in(File::Snapshot(group, index)).is_some();
                self.snapshots.contains_key(&(group, index)) && !is_rotten
            }
            FileCheck::Segment(segment) => {
                let Some(bytes) = self.segments.get(&segment.slot) else { return false };
                let mut bytes = bytes[..segment.end as usize].to_vec();
                self.hide_unsynced_pages(segment.slot, &mut bytes);
                let rotten = self.rot_in(File::Segment(segment.slot));
                rotten.and_then(|at| bytes.get_mut(at)).into_iter().for_each(|byte| *byte ^= 1);

                let mut verifier = SegmentVerifier::new(segment);
                bytes.chunks(3 * PAGE).for_each(|piece| verifier.feed(piece));
                verifier.is_intact()
            }
        }
    }

    fn rot_in(&self, wanted: File) -> Option<usize> {
        match self.rot {
            Some(Rot::Byte(file, at)) if file == wanted => Some(at),
            _ => None,
        }
    }

    /// True if a restart would notice the flipped bit.
    pub fn needs_repair(&self, engine: &Engine, shape: WalShape) -> bool {
        match self.rot {
            None => false,
            Some(Rot::HighWaterMark(_)) => !engine.shards().is_empty(),
            Some(Rot::Byte(File::Snapshot(group, index), _)) => {
                engine.shards().iter().any(|it| (it.group(), it.snapshot_index()) == (group, index))
            }
            Some(Rot::Byte(file, at)) => {
                let mut rotten = self.clone();
                rotten.bytes(file)[at] ^= 1;
                Disk::records([&rotten], shape) != Disk::records([self], shape)
            }
        }
    }
}
