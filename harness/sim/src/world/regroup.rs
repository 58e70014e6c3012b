//! Nodes that restart with another number of engines.
//!
//! In some seeds, a starting node asks for a random engine count. It regroups its disks with the server's pure functions, so the
//! nodes come to have unequal counts. The new WALs must replay exactly the records of the old ones.

use super::World;
use super::disk::Disk;
use crate::layout::{ENGINES_MAX_REGROUPED, EngineId};
use crate::{Failure, Options, Shape};
use engine::cluster::NodeRecord;
use engine::cluster::regroup::{RegroupError, WalShape, Wanted, decide};
use engine::engine::EngineConfig;
use wire::random::Random;

/// Nodes regroup in one seed of so many.
const SEEDS_ONE_IN: u32 = 3;

/// The random stream of a seed in which nodes regroup.
pub(super) fn chance_of(&Options { seed, shape, .. }: &Options) -> Option<Random> {
    let mut chance = Random::new(seed ^ 0x7265_6772_6f75_7000);
    (shape == Shape::Drawn && chance.u32(..SEEDS_ONE_IN) == 0).then_some(chance)
}

impl World {
    /// A node is about to start, perhaps with another engine count.
    pub(super) fn regroup(&mut self, id: u32) -> Result<(), Failure> {
        // A damaged WAL is the subject of `on_rotten`, which follows the engine that has it.
        let is_rotten = self.nodes[id as usize].seats.iter().any(|seat| seat.rotten.is_some());
        let may_regroup = self.is_faulty() && !is_rotten;
        let Some(chance) = self.regroups.as_mut().filter(|_| may_regroup) else { return Ok(()) };
        let (count, seed) = (chance.u32(1..=ENGINES_MAX_REGROUPED), chance.u64(..));
        let wanted = if chance.bool() { Wanted::Exactly(count) } else { Wanted::Cores(count) };
        let record = self.record(id);
        let Some(NodeRecord { engines, .. }) = decide(&record, wanted).record else {
            return Ok(());
        };
        let (segment_bytes, segments_max) = (self.temper.segment_bytes, self.temper.segments_max);
        let shape = WalShape { segment_bytes, segments_max, seed };
        let old: Vec<&Disk> = self.layout.seats_of(id).map(|at| &self.seat(at).disk).collect();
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
        self.outages.regroup((self.now, now), id, engines);
        self.layout.set_engines(id, engines);
        self.watch.on_regroup(self.layout);
        self.clients
            .history
            .cells
            .add("engines", if engines > record.engines { "more" } else { "fewer" });
        Ok(())
    }

    /// The node's manifest.
    fn record(&mut self, id: u32) -> NodeRecord {
        let EngineConfig {
            cluster, node, engines, shards, cache_bytes_max, founders, nodes, ..
        } = self.config(EngineId { node: id, engine: 0 });
        let renewed = self.layout.seats_of(id).filter(|at| self.seat(*at).renewed);
        NodeRecord {
            cluster,
            node,
            incarnation: self.incarnation(id),
            engines,
            shards,
            cache_bytes_max,
            founders,
            nodes,
            renewed: renewed.map(|at| at.engine).collect(),
        }
    }
}
