//! Checks that no node of a tight run outgrows its memory or its disk, and recognizes the known
//! faults that let one do so.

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
    /// The size of each node's sessions when its state was last within its limit.
    sessions: BTreeMap<u32, u64>,
    /// For each replica of a shard that has stopped growing: the bytes of log that it had yet to
    /// apply at that moment.
    backlogs: BTreeMap<(u32, GroupId), u64>,
    /// The replicas that have arrived whole, by a split or as a snapshot. One is forgotten once its
    /// shard may grow after that.
    arrivals: BTreeMap<(u32, GroupId), Arrival>,
}

#[derive(Clone, Copy)]
struct Arrival {
    /// The last time at which the replica was still arriving.
    at: Time,
    /// The fault, if the replica turns out not to fit.
    fault: KnownFault,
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
                // A shard grows again while its leader cannot reach this node, but the node still
                // has what it took.
                if self.backlogs.contains_key(&(node, group)) && !world.lacks_disk(node) {
                    self.backlogs.remove(&(node, group));
                }
                continue;
            }

            let ahead =
                |(_, other): (u32, &Shard)| other.raft().log().bytes_after(replica.applied());
            let backlog = || world.replicas(group).map(ahead).max().unwrap_or(0);
            self.backlogs.entry((node, group)).or_insert_with(backlog);
        }
    }

    fn note_arrivals(&mut self, world: &World, node: u32) {
        let child = splitting_child(world, node);
        for replica in replicas_on(world, node) {
            let fault = if child == Some(replica.group()) {
                KnownFault::UnreservedSplit
            } else if needs_snapshot(world, replica) {
                KnownFault::UnreservedSnapshot
            } else {
                continue;
            };
            self.arrivals.insert((node, replica.group()), Arrival { at: world.now, fault });
        }

        self.arrivals.retain(|(_, group), arrival| {
            world.now < arrival.at + SPREADS_WITHIN || has_stopped_growing(world, *group)
        });
    }

    /// The fault of a replica that has just arrived on a node, if the node would have no `excess`
    /// without it.
    fn fault_of_arrival(
        &self,
        world: &World,
        node: u32,
        excess: u64,
        bytes_of: impl Fn(&Shard) -> u64,
    ) -> Option<KnownFault> {
        let arrived = replicas_on(world, node)
            .filter_map(|it| Some((bytes_of(it), self.arrivals.get(&(node, it.group()))?.fault)));
        let arrived = Vec::from_iter(arrived);

        let (_, fault) = arrived.iter().max()?;
        (excess <= arrived.iter().map(|(bytes, _)| bytes).sum()).then_some(*fault)
    }

    fn backlog(&self, node: u32) -> u64 {
        self.backlogs.iter().filter(|((at, _), _)| *at == node).map(|(_, bytes)| bytes).sum()
    }

    fn check_memory(&mut self, world: &World, node: u32) -> Result<(), String> {
        let host = world.host.expect("a tight run measures its nodes");
        let footprint = world.footprint(node);
        let limit = state_max(host.memory, u64::MAX);
        if footprint.state() <= limit {
            self.sessions.insert(node, footprint.sessions);
        }

        let excess = footprint.state().saturating_sub(host.memory);
        if excess == 0 {
            self.overgrown.remove(&node);
            self.measured.extend(
                world.measured_state(node).filter(|it| *it < host.memory).map(|it| (node, it)),
            );
            return Ok(());
        }

        // Each shard's replica may be outdated by a different time, so a node that lags can exceed
        // any sum that existed.
        let is_current = |replica: &Shard| {
            world.replicas(replica.group()).all(|(_, other)| other.applied() <= replica.applied())
        };
        if self.overgrown.contains(&node) || !replicas_on(world, node).all(is_current) {
            return Ok(());
        }

        let bytes_of = |it: &Shard| machine_of(it).map_or(0, |machine| machine.footprint().state());
        let of_sessions = self.sessions.get(&node).map(|it| footprint.sessions.saturating_sub(*it));
        let was_within_limit = self.measured.get(&node).is_some_and(|it| *it <= limit);
        let fault = if let Some(fault) = self.fault_of_arrival(world, node, excess, bytes_of) {
            fault
        } else if was_within_limit || excess <= self.backlog(node) {
            KnownFault::LateShortage
        } else if of_sessions.is_some_and(|bytes| excess <= bytes) {
            KnownFault::SlowedSessions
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

        let bytes_of = |it: &Shard| world.disk_use_of_group(node, it.group());
        let fault = if let Some(fault) = self.fault_of_arrival(world, node, excess, bytes_of) {
            fault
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

/// True if a leader's log no longer has the entry that a replica needs next.
fn needs_snapshot(world: &World, replica: &Shard) -> bool {
    let next = replica.raft().last_index().next();
    let mut others = world.replicas(replica.group()).map(|(_, other)| other.raft());
    others.any(|other| other.is_leader() && other.log().first_index() > next)
}

/// The new shard of a split, while a node's replica of it copies the old one or still has its rows.
fn splitting_child(world: &World, node: u32) -> Option<GroupId> {
    let is_splitting = |replica: &&Shard| {
        machine_of(replica).is_some_and(|it| replica.is_forming() || it.phase() != Phase::Serving)
    };
    let splitting = replicas_on(world, node).filter(is_splitting).map(Shard::group);
    splitting.filter(|group| *group >= GroupId::of_shard(world.layout.shards)).max()
}
