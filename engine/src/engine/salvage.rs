//! Extracts an engine's data after the loss of its cluster: see [`Salvaged`].

use super::{Disk, Engine, EngineConfig, OpenError, open};
use crate::effects::Effects;
use crate::ids::GroupId;
use crate::machine::Machine;
use crate::shard::salvage::Salvaged;
use crate::time::Time;
use crate::wal::Beside;
use alloc::vec::Vec;

impl Engine {
    /// Opens an engine from what is left of its damaged files. It may only be used for
    /// [`Engine::salvage`].
    ///
    /// # Errors
    /// [`OpenError`] if this version cannot use the data.
    pub fn open_damaged(
        config: EngineConfig,
        disk: Disk<'_>,
        beside: &Beside,
    ) -> Result<Engine, OpenError> {
        Engine::open_from(config, Time::ZERO, disk, Some(beside), &mut Effects::default())
    }

    /// Passes the newest local state of each of this engine's groups to `each`. A group without a
    /// local replica gets an empty state. The engine must not be used afterwards.
    pub fn salvage(&mut self, each: &mut dyn FnMut(Salvaged)) {
        let count = self.shared.layout.count();
        // Include every group with a local replica, even a split's child that is not in the layout
        // yet. The child may already own names: the parent's entry that hands them over may have
        // committed without this node knowing it.
        let exists = |group: &GroupId| group.0 <= count || self.position_of(*group).is_some();
        let groups: Vec<GroupId> =
            self.groups().filter(|it| self.belongs_to_this_engine(*it) && exists(it)).collect();

        for group in groups {
            let kept = match self.position_of(group) {
                Some(at) => self.shards.touch(at).replica.salvage(),
                None => None,
            };
            each(kept.unwrap_or_else(|| self.empty_state_of(group)));
        }
    }

    /// The state of a group without a local replica: empty for a shard, and the saved member list
    /// for the meta group.
    fn empty_state_of(&self, group: GroupId) -> Salvaged {
        let cluster = self.config.cluster;
        let cache = self.config.cache_bytes_max;
        let machine = open::machine_config(cluster, cache, self.config.secret);
        Salvaged::without_replica(group, self.config.node, |out| match group {
            GroupId::META => self.meta.snapshot(out),
            _ => Machine::new(machine).snapshot_whole(out),
        })
    }
}
