//! Checks that no node of a tight run outgrows its memory or its disk, and recognizes the known faults that let one do so.

use crate::KnownFault;
use crate::world::World;
use engine::budget::node::{Shortage, state_max};
use engine::ids::GroupId;
use engine::machine::{Machine, Phase};
use engine::shard::Shard;
use engine::shard::state::State;
use engine::time::{Duration, Time};
use std::collections::{BTreeMap, BTreeSet};

/// A byte of the log can become a byte in each of two snapshots, and in a page.
const FILE_BYTES_PER_LOG_BYTE: u64 = 3;
/// The time in which a change of a node's room, or of a shard's demand, takes effect everywhere.
pub(super) const SPREADS_WITHIN: Duration = Duration::from_millis(1_200);

#[derive(Default)]
pub(super) struct NodeLimits {
    pub known_faults: BTreeSet<KnownFault>,
    /// The nodes whose state has exceeded their memory ever since a known fault.
    overgrown: BTreeSet<u32>,
    /// The size of each node's state at its last measurement that was within its memory.
    measured: BTreeMap<u32, u64>,
    /// For each replica of a shard that has stopped growing: the bytes of log that it had yet to apply at that moment.
    backlogs: BTreeMap<(u32, GroupId), u64>,
    /// The replicas that have needed a snapshot, and when they last did. One is forgotten once its shard may grow after that.
    arrivals: BTreeMap<(u32, GroupId), Time>,
}

impl NodeLimits {
    pub(super) fn check(&mut self, world: &World) -> Result<(), String> {
        for node in world.all() {
            self.note_backlogs(world, node);
            self.note_arrivals(world, node);
            self.check_memory(world, node)?;
            self.check_disk(world, node)?;
        }
        Ok(())
    }

    fn note_backlogs(&mut self, world: &World, node: u32) {
        for replica in replicas_on(world, node) {
            let group = replica.group();
            if !has_stopped_growing(world, group) {
                self.backlogs.remove(&(node, group));
                continue;
            }

            let ahead =
                |(_, other): (u32, &Shard)| other.raft().log().bytes_after(replica.applied());
            let backlog = || world.replicas(group).map(ahead).max().unwrap_or(0);
            self.backlogs.entry((node, group)).or_insert_with(backlog);
        }
    }

    fn note_arrivals(&mut self, world: &World, node: u32) {
        for replica in replicas_on(world, node) {
            let next = replica.raft().last_index().next();
            let lacks_next = |(_, other): (u32, &Shard)| {
                other.raft().is_leader() && other.raft().log().first_index() > next
            };
            if world.replicas(replica.group()).any(lacks_next) {
                self.arrivals.insert((node, replica.group()), world.now);
            }
        }

        self.arrivals.retain(|(_, group), at| {
            world.now < *at + SPREADS_WITHIN || has_stopped_growing(world, *group)
        });
    }

    /// A node's replicas that have just arrived as snapshots.
    fn arrived<'w>(&self, world: &'w World, node: u32) -> impl Iterator<Item = &'w Shard> {
        replicas_on(world, node).filter(move |it| self.arrivals.contains_key(&(node, it.group())))
    }

    fn backlog(&self, node: u32) -> u64 {
        self.backlogs.iter().filter(|((at, _), _)| *at == node).map(|(_, bytes)| bytes).sum()
    }

    fn check_memory(&mut self, world: &World, node: u32) -> Result<(), String> {
        let host = world.host.expect("a tight run measures its nodes");
        let footprint = world.footprint(node);
        let excess = footprint.state().saturating_sub(host.memory);
        if excess == 0 {
            self.overgrown.remove(&node);
            self.measured.extend(
                world.measured_state(node).filter(|it| *it < host.memory).map(|it| (node, it)),
            );
            return Ok(());
        }

        // Each shard's replica may be outdated by a different time, so a node that lags can exceed any sum that existed.
        let is_current = |replica: &Shard| {
            world.replicas(replica.group()).all(|(_, other)| other.applied() <= replica.applied())
        };
        if self.overgrown.contains(&node) || !replicas_on(world, node).all(is_current) {
            return Ok(());
        }

        let child = splitting_child(world, node);
        let of_split = child.map_or(0, |(_, machine)| machine.footprint().state());
        let of_snapshots = self.arrived(world, node).filter_map(machine_of);
        let of_snapshots: u64 = of_snapshots.map(|it| it.footprint().state()).sum();
        let limit = state_max(host.memory, u64::MAX);
        let was_within_limit = self.measured.get(&node).is_some_and(|it| *it <= limit);
        let fault = if excess <= of_split {
            KnownFault::UnreservedSplit
        } else if excess <= of_snapshots {
            KnownFault::UnreservedSnapshot
        } else if was_within_limit || excess <= self.backlog(node) {
            KnownFault::LateShortage
        } else {
            let bytes = footprint.state();
            return Err(format!("node {} has {bytes} bytes of state: {footprint:?}", node + 1));
        };

        self.known_faults.insert(fault);
        self.overgrown.insert(node);
        Ok(())
    }

    fn check_disk(&mut self, world: &World, node: u32) -> Result<(), String> {
        let host = world.host.expect("a tight run measures its nodes");
        let bytes = world.disk_use(node).all;
        let excess = bytes.saturating_sub(host.disk);
        if excess == 0 {
            return Ok(());
        }

        let child = splitting_child(world, node);
        let of_split = child.map_or(0, |(group, _)| world.disk_use_of_group(node, group));
        let of_snapshots: u64 =
            self.arrived(world, node).map(|it| world.disk_use_of_group(node, it.group())).sum();
        let fault = if excess <= of_split {
            KnownFault::UnreservedSplit
        } else if excess <= of_snapshots {
            KnownFault::UnreservedSnapshot
        } else if excess <= FILE_BYTES_PER_LOG_BYTE * self.backlog(node) {
            KnownFault::LateShortage
        } else {
            return Err(format!(
                "node {} has {bytes} bytes of files, with the snapshots {:?}: {:?}",
                node + 1,
                world.snapshot_files(node),
                world.footprint(node)
            ));
        };

        self.known_faults.insert(fault);
        Ok(())
    }
}

fn replicas_on(world: &World, node: u32) -> impl Iterator<Item = &Shard> {
    let engines = world.engines().filter(move |(at, _)| at.node == node);
    engines.flat_map(|(_, engine)| engine.shards())
}

fn machine_of(replica: &Shard) -> Option<&Machine> {
    match replica.state() {
        State::Data(machine) => Some(machine),
        _ => None,
    }
}

fn has_stopped_growing(world: &World, group: GroupId) -> bool {
    let model = group.shard().and_then(|it| world.invariants.models.get(it as usize));
    model.is_some_and(|it| it.shadow().shortage().has(Shortage::DATA))
}

/// A node's replica of the new shard of a split, while it copies the old one or still has its rows.
fn splitting_child(world: &World, node: u32) -> Option<(GroupId, &Machine)> {
    let splitting = replicas_on(world, node).filter_map(|replica| {
        let machine = machine_of(replica)?;
        let is_splitting = replica.is_forming() || machine.phase() != Phase::Serving;
        is_splitting.then_some((replica.group(), machine))
    });
    let children = splitting.filter(|(group, _)| *group >= GroupId::of_shard(world.layout.shards));
    children.max_by_key(|(group, _)| *group)
}
