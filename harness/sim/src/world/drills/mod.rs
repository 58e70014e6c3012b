//! Drills: faults that lose data or fork a history, which the checkers of the main run cannot
//! follow, and faults whose cost only shows on an otherwise calm cluster. Each runs on a separate
//! small cluster, after the main run of some seeds.

mod member;
mod pages;
mod replicas;
mod rig;
mod sick_node;

use super::World;
use crate::layout::EngineId;
use crate::workload::coverage::Coverage;
use crate::{Failure, Features, Options, Report, Shape};
use engine::engine::{EngineConfig, QueueBudget};
use engine::ids::{Incarnation, NodeId};
use engine::level::{Kinds, Level};
use engine::time::Duration;
use rig::Rig;
use wire::random::Random;

/// Each drill runs for one of every `DRILL_ONE_IN` seeds.
const DRILL_ONE_IN: u64 = 11;

/// Runs only the drill of a sick node.
///
/// # Errors
/// A [`Failure`] if the clients are served worse than they should be.
pub fn run_sick_node(seed: u64) -> Result<Report, Failure> {
    let mut report = Report::default();
    World::new(Options::only(seed, Features::NONE)).drill_sick_node(seed, &mut report.cells)?;
    Ok(report)
}

impl World {
    /// Runs this seed's drill, if it has one.
    pub(super) fn drill(&mut self, cells: &mut Coverage) -> Result<(), Failure> {
        let mut rng = Random::new(self.options.seed ^ 0x6472_696c_6c73_0000);
        let done = match self.options.seed % DRILL_ONE_IN {
            _ if self.options.shape == Shape::Steady => Ok(()),
            1 => {
                let nodes = [1, 2, 3, 3, 3][rng.usize(..5)];
                self.rig(nodes, rng).and_then(|rig| pages::rot(rig, cells))
            }
            2 => {
                let config = self.restore_plan(crate::layout::CLUSTER).machine();
                self.rig(3, rng).and_then(|rig| pages::recover(rig, config, cells))
            }
            3..=5 => self.rig(3, rng).and_then(|rig| replicas::revert_majority(rig, cells)),
            6 => self.rig(1, rng).and_then(|rig| replicas::lose_last_batch(rig, cells)),
            7 => self.rig(3, rng).and_then(|rig| replicas::diverge(rig, cells)),
            8..=9 => return self.drill_sick_node(rng.u64(..), cells),
            10 => self.rig(3, rng).and_then(|rig| pages::catch_up(rig, cells)),
            _ => Ok(()),
        };
        done.map_err(|why| Failure::Safety(format!("a drill: {why}")))
    }

    fn drill_sick_node(&mut self, seed: u64, cells: &mut Coverage) -> Result<(), Failure> {
        let base = self.config(EngineId { node: 0, engine: 0 });
        let done = sick_node::run(&base, seed, cells);
        done.map_err(|why| Failure::Liveness(format!("the drill of a sick node: {why}")))
    }

    /// Starts nodes that run the newest feature level and keep no sealed page in memory.
    fn rig(&mut self, nodes: u32, rng: Random) -> Result<Rig, String> {
        let mut base = self.config(EngineId { node: 0, engine: 0 });
        base.initial_members.truncate(nodes as usize);
        let config = |node: u32| EngineConfig {
            node: NodeId(node),
            incarnation: Incarnation([node as u8; 16]),
            seed: base.seed ^ u64::from(node),
            engines: 1,
            shards: 1,
            nodes: Vec::new(),
            election_timeout_min: Duration::from_millis(300),
            election_timeout_max: Duration::from_millis(600),
            check_every: Duration::from_secs(2),
            level_max: Level::NEWEST,
            kinds: Kinds::REAL,
            has_default_cache: false,
            queue_budget: QueueBudget { pages_bytes: 0, ..QueueBudget::AMPLE },
            log_bytes: u64::MAX,
            ..base.clone()
        };
        Rig::start((1..=nodes).map(config).collect(), rng)
    }
}
