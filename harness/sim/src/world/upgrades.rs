//! A rolling upgrade under load and faults.
//!
//! The nodes start with a build that supports only the oldest feature level. At each restart a node
//! may get the newer build, or be rolled back to the older one.
//!
//! To make the builds differ, the simulator pretends that `CacheDelete` was added in the newest
//! level. The older build refuses a delete both as a request and as a log entry. The newer build
//! executes a delete once the shard has reached the newest level.
//!
//! The cluster raises its level only after every node has reported support for the new one. So a
//! node's build can be too old for the cluster only after a rollback. The run fails if that happens
//! to a node that never ran the newer build.

use super::World;
use super::events::Event;
use crate::{Failure, Feature, Options};
use engine::level::{Kinds, Level};
use engine::time::Duration;
use wire::message::CacheDelete;

/// The build that a node runs.
pub(super) struct Build {
    /// The newest feature level that the build supports.
    pub level: Level,
    /// The newest feature level of any build that the node has run.
    pub newest: Level,
}

impl Build {
    /// Returns the build that nodes initially run in this simulation.
    pub(super) fn first(options: &Options) -> Build {
        let older = options.has(Feature::Upgrades);
        let level = if older { Level::OLDEST } else { Level::NEWEST };
        Build { level, newest: level }
    }

    fn upgrade(&mut self) {
        (self.level, self.newest) = (Level::NEWEST, Level::NEWEST);
    }
}

impl World {
    /// Randomly decides whether to upgrade or roll back the build of a node that is about to start.
    pub(super) fn choose_build(&mut self, id: u32) {
        if !self.options.has(Feature::Upgrades) || !self.is_faulty() {
            return;
        }
        let build = &mut self.nodes[id as usize].build;
        match self.builds.u32(..8) {
            0..=2 => build.upgrade(),
            3 => build.level = Level::OLDEST,
            _ => {}
        }
    }

    /// The kinds of requests and log entries that a node's build supports.
    pub(super) fn kinds(&self, id: u32) -> Kinds {
        if !self.options.has(Feature::Upgrades) {
            return Kinds::REAL;
        }
        Kinds::of_build(self.nodes[id as usize].build.level, CacheDelete::KIND, Level::NEWEST)
    }

    /// Restarts a node with the newer build, because its build is too old for the cluster's feature
    /// level.
    pub(super) fn leave_behind(&mut self, id: u32) -> Result<(), Failure> {
        let build = &mut self.nodes[id as usize].build;
        if build.newest < Level::NEWEST {
            let what = format!("node {} was left behind: it never said that it knows more", id + 1);
            return Err(Failure::Safety(what));
        }
        build.upgrade();
        self.crash(id);
        self.schedule(Duration::from_millis(50), Event::Start { node: id });
        Ok(())
    }

    /// Checks that no replica is at a feature level that its node's build does not support.
    pub(super) fn check_levels(&self, id: u32) -> Result<(), Failure> {
        let node = &self.nodes[id as usize];
        let engines = node.slots.iter().filter_map(|slot| slot.engine.as_ref());
        let shards = engines.flat_map(|engine| engine.shards());
        match shards.map(|shard| shard.state().level()).max() {
            Some(level) if level > node.build.level => {
                let known = node.build.level;
                let what = format!("node {} is at level {level} and knows {known}", id + 1);
                Err(Failure::Safety(what))
            }
            _ => Ok(()),
        }
    }

    /// Upgrades the nodes that still run the older build.
    pub(super) fn finish_upgrade(&mut self) {
        for id in self.all() {
            if self.nodes[id as usize].build.level < Level::NEWEST {
                self.crash(id);
                self.nodes[id as usize].build.upgrade();
            }
        }
    }
}
