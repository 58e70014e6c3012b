//! Performs the engines' checks of their files, and flips bits for those to find.

use crate::layout::EngineId;
use crate::world::World;
use crate::world::events::{Event, Incoming};
use engine::cluster::regroup::WalShape;
use engine::effects::{FileCheck, FileJob};
use engine::time::Duration;

/// One in this many passes begins with a flipped bit.
const ROTS_ONE_IN: u32 = 3;
/// The longest check of one file, in milliseconds.
const CHECK_MILLIS_MAX: u64 = 100;

impl World {
    pub(in crate::world) fn begin_file_job(&mut self, at: EngineId, job: FileJob) {
        let FileJob::Check(file) = job else {
            panic!("node {} reports a conflict or a diverged replica: {job:?}", at.node + 1)
        };
        let mut rng = self.damage.rng.fork();
        if file == FileCheck::HighWaterMark && self.is_faulty() && rng.u32(..ROTS_ONE_IN) == 0 {
            self.slot_mut(at).disk.rot(&mut rng);
        }

        let incarnation = self.nodes[at.node as usize].incarnation;
        let takes = Duration::from_millis(rng.u64(1..CHECK_MILLIS_MAX));
        self.schedule(takes, Event::Checked { engine_id: at, incarnation, file: Box::new(file) });
    }

    pub(in crate::world) fn check_file(&mut self, at: EngineId, incarnation: u64, file: FileCheck) {
        if self.nodes[at.node as usize].incarnation == incarnation {
            let is_intact = self.slot(at).disk.is_intact(file);
            self.deliver(at, Incoming::Checked(Box::new(file), is_intact));
        }
    }

    /// Counts a report of a damaged file, which must be true.
    pub(in crate::world) fn on_file_damaged(&mut self, at: EngineId, file: FileCheck) {
        assert!(self.slot(at).disk.has_rotted, "{file:?} is wrongly reported as damaged");
        let kind = match file {
            FileCheck::HighWaterMark => "a high-water mark",
            FileCheck::Segment(_) => "a segment",
            FileCheck::Snapshot { .. } => "a snapshot",
        };
        self.cells.add("scrubbing finds", kind);
    }

    /// Describes an engine that still needs a damaged file, if there is one.
    pub(in crate::world) fn unrepaired_rot(&self) -> Option<String> {
        let segment_bytes = self.conditions.segment_bytes;
        let shape = WalShape { segment_bytes, segments_max: self.conditions.segments_max, seed: 0 };
        let (at, _) =
            self.engines().find(|(at, it)| self.slot(*at).disk.needs_repair(it, shape))?;
        Some(format!("\n  engine {} of node {} needs a damaged file", at.engine, at.node + 1))
    }
}
