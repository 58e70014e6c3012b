//! Shadow state machines: one extra `Machine` per shard, with which the shard's replicas are compared. They replace the
//! reference model in runs that use requests which the model does not implement.
//!
//! A shard's shadow applies each entry as soon as any node knows that it is committed, so no replica is ahead of it.

use engine::entry::Entry;
use engine::ids::Index;
use engine::machine::{Applied, Machine, MachineConfig, Wake};
use engine::shard::Shard;

/// Once in this many entries, a shadow is snapshotted and restored, to check that the restored state is the same.
const ROUND_TRIP_EVERY: u64 = 64;

/// The checker's own copy of each shard's state machine, called its shadow.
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

    /// The checker's copies of the state machines, indexed by shard.
    pub(crate) fn machines(&self) -> &[Machine] {
        &self.machines
    }

    /// The index of the last entry applied to the checker's own copy of a shard's state machine.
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

    /// Adds a shadow state machine for the new shard of a split, as a copy of the shadow of `parent`. The first entry
    /// in the new shard's log after the split only lists the group's members, so it is counted as already applied.
    pub(crate) fn fork(&mut self, parent: u32) {
        let child = Machine::restore(self.config, &snapshot(&self.machines[parent as usize]));
        self.machines.push(child.expect("a machine wrote it"));
        self.applied.push(self.index(parent).next());
    }

    /// Compares a replica's snapshot `state` with the checker's own copy of the state machine, if both have applied the
    /// same index.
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
