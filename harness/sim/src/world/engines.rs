//! The engines of a node, and the messages between them.
//!
//! A node's engines crash and start together, and share its clock, build and manifest. Each engine
//! has its own WAL, inbox and links. If two nodes have the same number of engines, engine k of one
//! talks to engine k of the other. Updates for the node's other engines (`EngineUpdate`) arrive
//! after a delay, in order.

use super::World;
use super::disk::Disk;
use super::events::{Event, Incoming};
use crate::layout::{EngineId, Layout};
use engine::effects::{Effects, EngineUpdate};
use engine::engine::Engine;
use engine::ids::{GroupId, Incarnation};
use engine::time::{Duration, Time};
use std::iter;
use wire::random::Random;

/// The longest normal delay of an `EngineUpdate`, a message from one engine to the others on its
/// node. 1 update in `UPDATE_LATE_ONE_IN` may instead take up to `UPDATE_LATE_MICROS_MAX`.
const UPDATE_MICROS_MAX: u64 = 100;
const UPDATE_LATE_ONE_IN: u32 = 20;
const UPDATE_LATE_MICROS_MAX: u64 = 20_000;
/// On average, one in this many frames between a node's engines is lost.
const ACROSS_LOST_ONE_IN: u32 = 20;

/// An engine, with its disk and its inbox.
pub(super) struct EngineSlot {
    pub(super) engine: Option<Engine>,
    /// The effects buffer. It is boxed because every iteration moves it out and back.
    pub(super) effects: Option<Box<Effects>>,
    pub(super) disk: Disk,
    pub(super) inbox: Vec<Incoming>,
    /// The time of the engine's next loop iteration.
    pub(super) turn_at: Time,
    /// The engine is paused until this time.
    pub(super) paused_until: Time,
    /// The incarnations of the engine's replicas. Set only while the engine's disk is corrupted.
    pub(super) corrupted: Option<Vec<(GroupId, Incarnation)>>,
    /// True if the engine was reinitialized after disk damage. Such an engine bootstraps no Raft
    /// group, even if its node is one of the cluster's initial members.
    pub(super) renewed: bool,
    /// The arrival time of the last update from another engine. Later updates do not overtake it.
    update_at: Time,
}

impl EngineSlot {
    /// Creates a node's engine slots, with fresh disks. Engine 0's disk is seeded from `first` and
    /// the remaining disks from `others`, so that the draws from `first` do not depend on the
    /// engine count.
    pub(super) fn of_node(
        layout: Layout,
        first: &mut Random,
        others: &mut Random,
        segment_bytes: u64,
    ) -> Vec<EngineSlot> {
        let seeds = iter::once(first.u64(..)).chain((1..layout.engines).map(|_| others.u64(..)));
        seeds.map(|seed| EngineSlot::new(Disk::new(seed, segment_bytes))).collect()
    }

    fn new(disk: Disk) -> EngineSlot {
        EngineSlot {
            engine: None,
            effects: Some(Box::default()),
            disk,
            inbox: Vec::new(),
            turn_at: Time::MAX,
            paused_until: Time(0),
            corrupted: None,
            renewed: false,
            update_at: Time(0),
        }
    }
}

impl World {
    pub(super) fn slot(&self, at: EngineId) -> &EngineSlot {
        &self.nodes[at.node as usize].slots[at.engine as usize]
    }

    pub(super) fn slot_mut(&mut self, at: EngineId) -> &mut EngineSlot {
        &mut self.nodes[at.node as usize].slots[at.engine as usize]
    }

    /// Gives a stopped node one engine for each of `disks`. Surplus engine slots are kept but
    /// unused, because scheduled events may refer to them.
    pub(super) fn replace_disks(&mut self, node: u32, disks: Vec<Disk>) {
        let slots = &mut self.nodes[node as usize].slots;
        let unused = slots.split_off(disks.len().min(slots.len()));
        *slots = disks.into_iter().map(EngineSlot::new).chain(unused).collect();
    }

    /// The engine with this id, if it is running.
    pub(super) fn engine(&self, at: EngineId) -> Option<&Engine> {
        self.slot(at).engine.as_ref()
    }

    /// True if any of the node's engines is running.
    pub(super) fn is_up(&self, node: u32) -> bool {
        self.nodes[node as usize].slots.iter().any(|slot| slot.engine.is_some())
    }

    /// Every running engine, with its id.
    pub(super) fn engines(&self) -> impl Iterator<Item = (EngineId, &Engine)> {
        let ids = self.all().flat_map(|node| self.layout.engine_ids(node));
        ids.filter_map(|at| Some((at, self.engine(at)?)))
    }

    /// Sends an engine's update to the other engines of its node.
    pub(super) fn tell_siblings(&mut self, from: EngineId, update: &EngineUpdate) {
        let incarnation = self.nodes[from.node as usize].incarnation;
        for to in self.layout.engine_ids(from.node).filter(|to| *to != from) {
            let takes = self.sibling_delay();
            let at = (self.now + takes).max(self.slot(to).update_at) + Duration::from_nanos(1);
            self.slot_mut(to).update_at = at;
            let update = update.clone();
            self.schedule(at.since(self.now), Event::Update { to, incarnation, update });
        }
    }

    /// Sends a frame to another engine of the same node. The frame may be lost or reordered.
    pub(super) fn send_across(&mut self, from: EngineId, engine: u32, frame: Vec<u8>) {
        let incarnation = self.nodes[from.node as usize].incarnation;
        let (to, takes) = (EngineId { engine, ..from }, self.sibling_delay());
        let is_lost = self.siblings.u32(..ACROSS_LOST_ONE_IN) == 0;
        if !is_lost || !self.is_faulty() {
            self.schedule(takes, Event::Across { to, incarnation, frame });
        }
    }

    /// Delivers an input, unless the node has crashed or restarted since it was sent.
    pub(super) fn arrive(&mut self, to: EngineId, incarnation: u64, incoming: Incoming) {
        if self.nodes[to.node as usize].incarnation == incarnation {
            self.deliver(to, incoming);
        }
    }

    /// Picks a random delay for a message between two engines of the same node.
    fn sibling_delay(&mut self) -> Duration {
        let late = self.siblings.u32(..UPDATE_LATE_ONE_IN) == 0;
        let most = if late { UPDATE_LATE_MICROS_MAX } else { UPDATE_MICROS_MAX };
        Duration::from_micros(self.siblings.u64(1..most))
    }
}
