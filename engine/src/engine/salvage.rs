//! All that an engine has, when its cluster is gone: see [`Salvaged`].

use super::Engine;
use super::open;
use crate::ids::GroupId;
use crate::machine::Machine;
use crate::shard::salvage::Salvaged;
use alloc::vec::Vec;

impl Engine {
    /// All that this engine has of each group that it would keep: of one of which it keeps nothing an empty state. The
    /// engine is of no other use then.
    pub fn salvage(&mut self, each: &mut dyn FnMut(Salvaged)) {
        let count = self.shared.layout.count();
        // A child beyond the layout may be needed too: its parent's log can have a cut that is not known to be committed.
        let exists = |group: &GroupId| group.0 <= count || self.place_of(*group).is_some();
        let groups: Vec<GroupId> =
            self.groups().filter(|it| self.is_ours(*it) && exists(it)).collect();
        for group in groups {
            let kept = self.place_of(group).and_then(|at| self.shards.touch(at).replica.salvage());
            each(kept.unwrap_or_else(|| self.nothing_of(group)));
        }
    }

    /// What a group begins with of which nobody has anything. The cluster's own group is known beside its log.
    fn nothing_of(&self, group: GroupId) -> Salvaged {
        let (cluster, cache) = (self.config.cluster, self.config.cache_bytes_max);
        let machine = open::machine_config(cluster, cache, self.config.secret);
        Salvaged::without_replica(group, self.config.node, |out| match group {
            GroupId::META => self.nodes.snapshot(out),
            _ => Machine::new(machine).snapshot_whole(out),
        })
    }
}
