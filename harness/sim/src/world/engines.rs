//! The engines of a node, and the messages between them.
//!
//! A node's engines crash and start together, and share its clock, build and manifest. Each has its own WAL, inbox and links:
//! with equal counts, engine k talks to engine k of each peer. Updates for the node's other engines ([`News`]) arrive after a delay, in order.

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

/// The longest normal delay of an update between a node's engines. The next two constants describe late updates.
const UPDATE_MICROS_MAX: u64 = 100;
const UPDATE_LATE_ONE_IN: u32 = 20;
const UPDATE_LATE_MICROS_MAX: u64 = 20_000;
/// 1 frame in this many between a node's engines is lost.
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
    /// The time before which the engine does not run.
    pub(super) paused_until: Time,
    /// The incarnations of the engine's replicas, while its disk is corrupted.
    pub(super) corrupted: Option<Vec<(GroupId, Incarnation)>>,
    /// True if the engine was reinitialized after damage. It then bootstraps no group, even on an initial member.
    pub(super) renewed: bool,
    /// The arrival time of the last update from another engine. Later updates do not overtake it.
    update_at: Time,
}

impl EngineSlot {
    /// Creates the engines of a node. The first has its own random stream, so its seed does not depend on the engine
    /// count.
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

    /// Gives a node that is down one engine for each disk. Slots beyond them stay, unused, because events may name them.
    pub(super) fn replace_disks(&mut self, node: u32, disks: Vec<Disk>) {
        let slots = &mut self.nodes[node as usize].slots;
        let unused = slots.split_off(disks.len().min(slots.len()));
        *slots = disks.into_iter().map(EngineSlot::new).chain(unused).collect();
    }

    /// The engine with this id, if it is running.
    pub(super) fn engine(&self, at: EngineId) -> Option<&Engine> {
        self.slot(at).engine.as_ref()
    }

    /// Whether a node runs.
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

    /// Draws the delay between two engines of a node.
    fn sibling_delay(&mut self) -> Duration {
        let late = self.siblings.u32(..UPDATE_LATE_ONE_IN) == 0;
        let most = if late { UPDATE_LATE_MICROS_MAX } else { UPDATE_MICROS_MAX };
        Duration::from_micros(self.siblings.u64(1..most))
    }
}
