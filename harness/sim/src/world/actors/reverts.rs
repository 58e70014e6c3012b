//! Reverts one node to an image of its disks, as an operator does with a snapshot of a virtual
//! machine.
//!
//! Raft cannot tolerate a forgotten vote, or an entry that only one node still has. So a node is
//! reverted only within the terms and memberships of its image, and only if a majority of the
//! others has all of its entries. Its leaders must then notice the loss and repair it, and must
//! never suspect another node.

use crate::layout::EngineId;
use crate::world::World;
use crate::world::disk::Disk;
use crate::world::events::Event;
use engine::ids::{GroupId, Incarnation, NodeId, Term};
use engine::raft::{Configuration, Raft};
use engine::time::Duration;

/// The interval at which a revert is tried again while the other nodes lag.
const RETRY_EVERY: Duration = Duration::from_millis(3);

/// The part of a replica's state that a revert must not change.
type Standing = (GroupId, Incarnation, Term, Configuration);

/// A copy of a node's disks.
pub(super) struct Image {
    node: u32,
    /// The incarnation of the node's process.
    incarnation: u64,
    disks: Vec<Disk>,
    replicas: Vec<Standing>,
}

impl World {
    /// Copies a running node's disks, and schedules the revert to them.
    pub(super) fn take_image(&mut self, id: u32) {
        let Some(replicas) = self.standings(id) else { return };
        let journal = self.nodes[id as usize].journal_after_crash();
        let copy = |at: EngineId| {
            let mut disk = self.slot(at).disk.clone();
            disk.crash(self.engine(at).expect("the node is up").in_flight());
            disk.replay_journal(journal.as_deref(), at.engine);
            disk
        };
        let disks = self.layout.engine_ids(id).map(copy).collect();
        let incarnation = self.nodes[id as usize].incarnation;
        self.damage.image = Some(Image { node: id, incarnation, disks, replicas });

        let after = Duration::from_millis(self.damage.rng.u64(5..200));
        self.schedule(after, Event::LoseDisk { node: id });
    }

    /// Reverts a node as soon as that is safe. Returns false if the node has no image that it can
    /// be reverted to.
    pub(super) fn revert(&mut self, id: u32) -> bool {
        let Some(image) = self.damage.image.take_if(|it| it.node == id) else { return false };
        let has_restarted = image.incarnation != self.nodes[id as usize].incarnation;
        if has_restarted || self.standings(id).as_ref() != Some(&image.replicas) {
            return false;
        }
        if !self.rafts_of(id).all(|raft| self.others_have_log(id, raft)) {
            self.damage.image = Some(image);
            self.schedule(RETRY_EVERY, Event::LoseDisk { node: id });
            return true;
        }

        self.crash(id);
        for (at, disk) in self.layout.engine_ids(id).zip(image.disks) {
            self.invariants.on_revert(at);
            self.slot_mut(at).disk = disk;
        }
        self.damage
            .dead
            .extend(image.replicas.iter().map(|(group, incarnation, ..)| (*group, *incarnation)));
        self.damage.reverted.insert(NodeId(id + 1));
        self.damaged += 1;

        let back = Duration::from_millis(self.damage.rng.u64(1..200));
        self.schedule(back, Event::Start { node: id });
        true
    }

    fn rafts_of(&self, id: u32) -> impl Iterator<Item = &Raft> {
        let engines = self.engines().filter(move |(at, _)| at.node == id);
        engines.flat_map(|(_, engine)| engine.shards()).map(|shard| shard.raft())
    }

    /// Returns `None` unless each replica's term and membership are durable, and the term has a
    /// leader.
    fn standings(&self, id: u32) -> Option<Vec<Standing>> {
        let standing = |raft: &Raft| {
            let members = raft.configuration();
            let is_durable = raft.log().term_at(raft.durable()) == Some(raft.term())
                && raft.log().configuration_at(raft.durable()) == members;
            is_durable.then(|| (raft.group(), raft.incarnation(), raft.term(), members.clone()))
        };
        self.rafts_of(id).map(standing).collect()
    }

    /// True if a majority of the voters, without node `id`, has every entry that `raft` has stored.
    fn others_have_log(&self, id: u32, raft: &Raft) -> bool {
        let members = raft.configuration();
        let has_log = |other: &Raft| {
            other.durable() >= raft.durable() && other.log().last_term() == raft.term()
        };
        let others = self.replicas(raft.group()).filter(|(node, shard)| {
            let other = shard.raft();
            *node != id && members.is_voter(NodeId(node + 1), other.incarnation()) && has_log(other)
        });
        others.count() >= members.majority()
    }
}
