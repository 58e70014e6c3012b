//! Nodes that restart with another number of engines.
//!
//! In some seeds, a starting node asks for a random engine count. It then *regroups*: it
//! redistributes its Raft groups' data over one WAL per new engine, with the same functions as the
//! server. The new WALs must replay exactly the records of the old ones. Each node chooses by
//! itself, so this also tests clusters whose nodes have unequal engine counts.

use super::World;
use super::disk::Disk;
use crate::layout::{ENGINES_MAX_REGROUPED, EngineId, Layout};
use crate::{Failure, Feature, Options, Shape};
use engine::cluster::NodeRecord;
use engine::cluster::regroup::{RegroupError, WalShape, Wanted, decide};
use engine::engine::EngineConfig;
use wire::random::Random;

/// Nodes change their engine count in one of every `SEEDS_ONE_IN` simulation runs.
const SEEDS_ONE_IN: u32 = 3;

/// Returns the random generator for changes of the engine count, or `None` if this run has no such
/// changes.
pub(super) fn rng_of(options: &Options, layout: Layout) -> Option<Random> {
    let mut rng = Random::new(options.seed ^ 0x7265_6772_6f75_7000);
    // The disk of a tight run has no room for further WALs.
    let may_regroup =
        options.shape == Shape::Drawn && layout.is_small() && !options.has(Feature::Tight);
    (may_regroup && rng.u32(..SEEDS_ONE_IN) == 0).then_some(rng)
}

impl World {
    /// Sometimes changes the engine count of a node that is about to start.
    pub(super) fn regroup(&mut self, id: u32) -> Result<(), Failure> {
        // Skip a node with a corrupted disk. `on_corrupted` expects the damage on a particular
        // engine's disk, and regrouping replaces those disks.
        let is_corrupted =
            self.nodes[id as usize].slots.iter().any(|slot| slot.corrupted.is_some());
        let may_regroup = self.is_faulty() && !is_corrupted;
        let Some(rng) = self.regroups.as_mut().filter(|_| may_regroup) else { return Ok(()) };
        let (count, seed) = (rng.u32(1..=ENGINES_MAX_REGROUPED), rng.u64(..));
        let wanted = if rng.bool() { Wanted::Exactly(count) } else { Wanted::Cores(count) };
        let record = self.record(id);
        let Some(NodeRecord { engines, .. }) = decide(&record, wanted).record else {
            return Ok(());
        };
        let (segment_bytes, segments_max) =
            (self.conditions.segment_bytes, self.conditions.segments_max);
        let shape = WalShape { segment_bytes, segments_max, seed };
        let old: Vec<&Disk> = self.layout.engine_ids(id).map(|at| &self.slot(at).disk).collect();
        let failed = |what: String| Failure::Safety(format!("node {}: {what}", id + 1));
        let new = match Disk::regroup(&record, &old, engines, shape) {
            Ok(new) => new,
            Err(RegroupError::Empty { .. } | RegroupError::TooLong { .. }) => return Ok(()),
            Err(error @ RegroupError::Unreadable { .. }) => return Err(failed(error.to_string())),
        };
        if Disk::records(old, shape) != Disk::records(&new, shape) {
            return Err(failed(format!(
                "the WALs of its {engines} new engines differ from the old"
            )));
        }
        self.replace_disks(id, new);
        let now = self.clocks[id as usize].read(self.now);
        self.outages.regroup(self.now, now, id, engines);
        self.layout.set_engines(id, engines);
        self.invariants.on_regroup(self.layout);
        self.cells.add("engines", if engines > record.engines { "more" } else { "fewer" });
        Ok(())
    }

    /// Builds the record that a node stores in its manifest.
    fn record(&mut self, id: u32) -> NodeRecord {
        let EngineConfig {
            cluster,
            node,
            engines,
            shards,
            cache_bytes_max,
            initial_members,
            nodes,
            ..
        } = self.config(EngineId { node: id, engine: 0 });
        let renewed = self.layout.engine_ids(id).filter(|at| self.slot(*at).renewed);
        NodeRecord {
            cluster,
            node,
            incarnation: self.incarnation(id),
            engines,
            shards,
            cache_bytes_max,
            initial_members,
            nodes,
            renewed: renewed.map(|at| at.engine).collect(),
        }
    }
}
