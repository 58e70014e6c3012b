//! A rolling upgrade under load and faults.
//!
//! In some seeds, the nodes start with a build that supports only the oldest feature level. At each restart a node may get the
//! newer build, or be rolled back to the older one.
//!
//! The older build lacks a real feature, as if cache deletes had been added in the newest level. It refuses a delete both as a
//! request and as a log entry. The newer build executes it once its shard has reached that level.
//!
//! A node that is told that its build is too old must have run the newer one before, because the cluster moves to a level only
//! after every node has reported support for it.

use super::World;
use super::events::Event;
use crate::{Failure, Options, Shape};
use engine::level::{Kinds, Level};
use engine::time::Duration;
use wire::message::CacheDelete;

/// A cluster of one seed in so many is upgraded.
const UPGRADED_ONE_IN: u64 = 4;

/// Which build a node runs.
pub(super) struct Build {
    /// The newest feature level that it knows.
    pub level: Level,
    /// The newest that any of its builds knew.
    pub newest: Level,
}

impl Build {
    /// What a node of this seed begins with.
    pub(super) fn first(options: &Options) -> Build {
        let older = is_upgraded(options);
        let level = if older { Level::OLDEST } else { Level::NEWEST };
        Build { level, newest: level }
    }

    fn upgrade(&mut self) {
        (self.level, self.newest) = (Level::NEWEST, Level::NEWEST);
    }
}

fn is_upgraded(&Options { seed, shape, splits, .. }: &Options) -> bool {
    // Where members change, one that comes late may be left behind rightly.
    let is_drawn = seed % UPGRADED_ONE_IN == 2 && seed % super::faults::MEMBERS_CHANGE_ONE_IN != 1;
    // Gateways, principals and splits need the newest level.
    is_drawn && !splits && !matches!(shape, Shape::Gateways | Shape::Auth)
}

impl World {
    /// A node is about to start: perhaps with another build.
    pub(super) fn choose_build(&mut self, id: u32) {
        if !is_upgraded(&self.options) || !self.is_faulty() {
            return;
        }
        let build = &mut self.nodes[id as usize].build;
        match self.builds.u32(..8) {
            0..=2 => build.upgrade(),
            3 => build.level = Level::OLDEST,
            _ => {}
        }
    }

    /// What a node's build knows of requests and entries.
    pub(super) fn kinds(&self, id: u32) -> Kinds {
        if !is_upgraded(&self.options) {
            return Kinds::REAL;
        }
        Kinds::of_build(self.nodes[id as usize].build.level, CacheDelete::KIND, Level::NEWEST)
    }

    /// The cluster has left the build of a node behind: the node stops, and gets the newer one.
    pub(super) fn leave_behind(&mut self, id: u32) -> Result<(), Failure> {
        let build = &mut self.nodes[id as usize].build;
        if build.newest < Level::NEWEST {
            let what = format!("node {} was left behind: it never said that it knows more", id + 1);
            return Err(Failure::Safety(what));
        }
        build.upgrade();
        self.crash(id);
        self.plan(Duration::from_millis(50), Event::Start { node: id });
        Ok(())
    }

    /// No state of a node is at a level that its build does not know.
    pub(super) fn check_levels(&self, id: u32) -> Result<(), Failure> {
        let node = &self.nodes[id as usize];
        let engines = node.seats.iter().filter_map(|seat| seat.engine.as_ref());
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

    /// The last nodes get the newer build.
    pub(super) fn finish_upgrade(&mut self) {
        for id in self.all() {
            if self.nodes[id as usize].build.level < Level::NEWEST {
                self.crash(id);
                self.nodes[id as usize].build.upgrade();
            }
        }
    }
}
