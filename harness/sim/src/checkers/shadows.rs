//! Shadow state machines, which replace the reference model in runs whose requests it does not know.
//!
//! A shard's shadow applies each entry as soon as any node knows that it is committed, so no replica is ahead of it.

use engine::entry::Entry;
use engine::ids::Index;
use engine::machine::{Applied, Machine, MachineConfig, Wake};
use engine::shard::Shard;

/// The number of entries between two snapshot round trips of a shadow.
const ROUND_TRIP_EVERY: u64 = 64;

/// The shadow of each shard.
pub(crate) struct Shadows {
    config: MachineConfig,
    machines: Vec<Machine>,
    applied: Vec<Index>,
}

impl Shadows {
    pub(crate) fn new(config: MachineConfig, shards: u32) -> Shadows {
        let machines = (0..shards).map(|_| Machine::new(config)).collect();
        Shadows { config, machines, applied: vec![Index::ZERO; shards as usize] }
    }

    /// The machines, by shard.
    pub(crate) fn machines(&self) -> &[Machine] {
        &self.machines
    }

    /// The index of the last entry that a shard's shadow has applied.
    pub(crate) fn index(&self, shard: u32) -> Index {
        self.applied[shard as usize]
    }

    /// Applies a shard's next committed entry. Returns its result, and the waits that it ended.
    pub(crate) fn apply(
        &mut self,
        shard: u32,
        entry: &Entry<'_>,
    ) -> Result<(Applied, Vec<Wake>), String> {
        let (machine, mut wakes) = (&mut self.machines[shard as usize], Vec::new());
        machine.set_index(entry.header.index.0);
        let applied =
            machine.apply(entry.header.time, entry.header.kind, entry.payload, &mut wakes);
        self.applied[shard as usize] = entry.header.index;
        if entry.header.index.0.is_multiple_of(ROUND_TRIP_EVERY) {
            machine.verify();
            let bytes = snapshot(machine);
            let restored = Machine::restore(self.config, &bytes).map_err(|why| why.to_string())?;
            restored.verify();
            hold!(snapshot(&restored) == bytes, "a restored snapshot has another state");
        }
        Ok((applied, wakes))
    }

    /// Adds the child of a shard that was just cut. The child's next entry only names its members.
    pub(crate) fn fork(&mut self, parent: u32) {
        let child = Machine::restore(self.config, &snapshot(&self.machines[parent as usize]));
        self.machines.push(child.expect("a machine wrote it"));
        self.applied.push(self.index(parent).next());
    }

    /// Compares a replica, whose snapshot is `state`, with the shadow if both are at the same index.
    pub(crate) fn compare(&self, replica: &Shard, state: &[u8]) -> Result<(), String> {
        let (group, index) = (replica.group(), replica.applied());
        replica.state().verify();
        let shard = group.shard().filter(|shard| self.applied.get(*shard as usize) == Some(&index));
        let is_equal = shard.is_none_or(|shard| snapshot(&self.machines[shard as usize]) == state);
        hold!(is_equal, "group {group}: a state at {index} differs from the log's");
        Ok(())
    }
}

fn snapshot(machine: &Machine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot(&mut bytes);
    bytes
}
