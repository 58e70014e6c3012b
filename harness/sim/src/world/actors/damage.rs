//! Lost and damaged disks. These faults occur only in runs with membership changes, which replace
//! the lost replicas.

use super::reverts::Image;
use crate::Failure;
use crate::layout::EngineId;
use crate::world::World;
use crate::world::disk::Disk;
use crate::world::events::{Event, Incoming};
use engine::engine::{Engine, OpenError};
use engine::ids::{GroupId, Incarnation, Index, NodeId};
use engine::raft::{Configuration, Member};
use engine::time::Duration;
use std::collections::BTreeSet;
use wire::random::Random;

/// One in this many faults damages a snapshot on every node.
const EVERY_NODE_ONE_IN: u32 = 6;
/// One in this many of the other faults prepares a revert.
const REVERT_ONE_IN: u32 = 5;

/// The damage so far.
pub(in crate::world) struct Damage {
    /// The incarnations of replicas whose disk was lost.
    pub dead: BTreeSet<(GroupId, Incarnation)>,
    /// The nodes that were reverted.
    pub reverted: BTreeSet<NodeId>,
    /// Every configuration that a leader has appended, with its index.
    proposed: Vec<(GroupId, Index, Configuration)>,
    /// The image to which a node is about to be reverted.
    pub(super) image: Option<Image>,
    /// The random stream that chooses among the kinds of damage.
    pub(super) rng: Random,
}

impl Damage {
    pub fn new(seed: u64) -> Damage {
        let rng = Random::new(seed ^ 0x6461_6d61_6765_0000);
        Damage {
            dead: BTreeSet::new(),
            reverted: BTreeSet::new(),
            proposed: Vec::new(),
            image: None,
            rng,
        }
    }
}

impl World {
    /// Destroys or corrupts the disk of node `id`, but only if every Raft group would keep a
    /// majority, whichever way its pending membership changes end. A node that lost its disk
    /// returns as a new node, not as an initial member.
    pub(in crate::world) fn lose_disk(&mut self, id: u32) {
        let is_change = |incoming: &Incoming| matches!(incoming, Incoming::Change(..));
        let mut slots = self.nodes.iter().flat_map(|node| &node.slots);
        let asked = slots.any(|slot| slot.inbox.iter().any(is_change));
        let down = self.all().any(|node| !self.is_up(node));
        // Destroy no further disk if the child of a pending split has already lost a replica. The
        // `SPLIT` entry may still make the lost replica a member of the child, and a second loss
        // would then leave the child without a majority.
        let child = GroupId::of_shard(self.invariants.splits.layout.count());
        let is_child_hurt = self.damage.dead.iter().any(|(group, _)| *group == child);
        // Concurrent drains can leave two nodes. Every group then shrinks to two voters, and needs
        // both.
        let is_needed =
            self.staying_nodes() <= 2 && self.voting_nodes().any(|it| it == NodeId(id + 1));
        if asked
            || is_needed
            || down
            || is_child_hurt
            || !self.is_faulty()
            || !self.groups().all(|group| self.tolerates_loss(group, id))
        {
            return;
        }
        if self.revert(id) {
            return;
        }
        if self.damage.rng.u32(..EVERY_NODE_ONE_IN) == 0 && self.staying_nodes() > 2 {
            return self.damage_snapshots();
        }
        if self.damage.rng.u32(..REVERT_ONE_IN) == 0 {
            return self.take_image(id);
        }

        let incarnations = self.incarnations_of(id);
        let engine = self.layout.draw_engine(id, &mut self.membership);
        let at = EngineId { node: id, engine };
        // Either corrupt one engine's disk slightly, or replace all of the node's disks. If the
        // corruption affects durable data, the engine must detect it at startup.
        let corrupts = self.membership.bool();
        if corrupts && self.damage.rng.bool() {
            self.close_wals(id);
        }
        self.crash(id);
        if corrupts && self.slot_mut(at).disk.corrupt() {
            let layout = self.layout;
            let of_engine =
                incarnations.into_iter().filter(|(group, _)| layout.engine_for(id, *group) == at);
            let incarnations: Vec<(GroupId, Incarnation)> = of_engine.collect();
            self.damage.dead.extend(&incarnations);
            self.slot_mut(at).corrupted = Some(incarnations);
        } else {
            self.lost += 1;
            self.damage.dead.extend(&incarnations);
            let node = &mut self.nodes[id as usize];
            (node.is_initial, node.member_list) = (false, Vec::new());
            for at in self.layout.engine_ids(id) {
                self.replace_disk(at);
                self.slot_mut(at).renewed = false;
            }
        }
        let back = Duration::from_millis(self.membership.u64(1..500));
        self.schedule(back, Event::Start { node: id });
    }

    /// Crashes all nodes, and damages the snapshot of another group on each.
    fn damage_snapshots(&mut self) {
        let mut chosen = Vec::new();
        for id in self.all() {
            let mut replicas = self.incarnations_of(id);
            replicas.retain(|(group, _)| self.tolerates_loss(*group, id));
            replicas.retain(|(group, _)| chosen.iter().all(|(_, (other, _))| other != group));
            chosen.extend(self.damage.rng.choice(replicas).map(|replica| (id, replica)));
        }

        for id in self.all() {
            self.crash(id);
            let back = Duration::from_millis(self.damage.rng.u64(1..500));
            self.schedule(back, Event::Start { node: id });
        }
        for (id, replica @ (group, _)) in chosen {
            self.damage.dead.extend([replica]);
            let slot = self.slot_mut(self.layout.engine_for(id, group));
            slot.disk.corrupt_snapshots(group);
            slot.corrupted = Some(vec![replica]);
        }
    }

    /// Stops a node's engines in order.
    fn close_wals(&mut self, id: u32) {
        for slot in &mut self.nodes[id as usize].slots {
            if let Some(engine) = &mut slot.engine {
                slot.disk.close(engine);
            }
        }
    }

    /// Records the configuration that the leader on node `id` has just appended at `index`.
    pub(in crate::world) fn on_change_proposed(&mut self, id: u32, group: GroupId, index: Index) {
        self.changes += 1;

        let leader = self.replicas(group).find(|(node, _)| *node == id);
        let members = leader.map(|(_, shard)| shard.raft().configuration().clone());
        self.damage.proposed.extend(members.map(|members| (group, index, members)));
    }

    /// True if a group tolerates the loss of node `id`'s replica. Including that replica, at most
    /// one voter may be lost, and a majority must remain. This is checked in the committed
    /// configuration, in each replica's newest one, and in those proposed beyond the commit index.
    /// A replica that has overwritten such a proposal gets it back if it crashes before its sync.
    ///
    /// The limit is one voter even in a large group, because a leader may remove a healthy voter
    /// before it learns of the loss.
    fn tolerates_loss(&self, group: GroupId, id: u32) -> bool {
        let Some(committed) = self.invariants.members(group) else { return false };
        let appended = self.replicas(group).map(|(_, shard)| shard.raft().configuration());

        let commit = self.replicas(group).map(|(_, shard)| shard.raft().commit()).max();
        let proposed = self.damage.proposed.iter();
        let proposed = proposed.filter(|(of, index, _)| *of == group && Some(*index) > commit);
        let proposed = proposed.map(|(_, _, members)| members);

        let possible = appended.chain(proposed).chain([committed]);
        possible.filter(|all| **all != Configuration::UNKNOWN).all(|members| {
            let is_lost = |m: &&Member| {
                self.damage.dead.contains(&(group, m.incarnation)) || m.node.0 == id + 1
            };
            let lost = members.voters().filter(is_lost).count();
            lost <= 1 && members.voters().count() - lost >= members.majority()
        })
    }

    /// The incarnations of a node's replicas.
    fn incarnations_of(&self, id: u32) -> Vec<(GroupId, Incarnation)> {
        let engines = self.engines().filter(|(at, _)| at.node == id);
        let shards = engines.flat_map(|(_, engine)| engine.shards());
        shards.map(|shard| (shard.group(), shard.raft().incarnation())).collect()
    }

    /// Gives an engine an empty disk.
    fn replace_disk(&mut self, at: EngineId) {
        self.invariants.on_disk_lost(at);
        let seed = self.membership.u64(..);
        let segment_bytes = self.conditions.segment_bytes;
        self.slot_mut(at).disk = Disk::new(seed, segment_bytes);
    }

    /// Handles the result of opening a disk that a fault has corrupted. If the engine detected the
    /// damage, it gets an empty disk, as in the server. If it opened successfully, this checks that
    /// each replica has all durable entries or is known to be damaged, and then undoes the
    /// corruption.
    ///
    /// Returns true in both cases, because the disk has changed and must be opened again. Returns
    /// false if the disk was not corrupted.
    pub(in crate::world) fn on_corrupted(
        &mut self,
        at: EngineId,
        opened: &Result<Engine, OpenError>,
    ) -> Result<bool, Failure> {
        let Some(incarnations) = self.slot_mut(at).corrupted.take() else { return Ok(false) };
        if let Ok(engine) = opened {
            let watched = self.invariants.on_start(self.now, &self.clocks, at, engine);
            watched.map_err(Failure::Safety)?;
            self.slot_mut(at).disk.undo_corruption(engine);
            let is_damaged = |group| engine.damaged().iter().any(|it| it.group == group);
            self.damage
                .dead
                .retain(|replica| !incarnations.contains(replica) || is_damaged(replica.0));
            self.damaged += u64::from(!engine.damaged().is_empty());
        } else {
            self.damaged += 1;
            self.replace_disk(at);
            match self.layout.engines_of(at.node) {
                // The node lost its only disk, so it rejoins with a new incarnation, not as an
                // initial member.
                1 => self.nodes[at.node as usize].is_initial = false,
                _ => self.slot_mut(at).renewed = true,
            }
        }
        Ok(true)
    }
}
