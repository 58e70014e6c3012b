//! The engines of a node, and the messages between them.
//!
//! A node's engines crash and start together, and share its clock, build and manifest. Each has its own WAL, inbox and links:
//! with equal counts, engine k talks to engine k of each peer. Updates for the node's other engines ([`News`]) arrive after a delay, in order.

use super::World;
use super::disk::Disk;
use super::events::{Event, Incoming};
use crate::layout::{EngineId, Layout};
use engine::effects::{Effects, News};
use engine::engine::Engine;
use engine::ids::{GroupId, Incarnation};
use engine::time::{Duration, Time};
use std::iter;
use wire::random::Random;

/// The longest that news takes from one engine to another, but for one in so many that is late.
const NEWS_MICROS_MAX: u64 = 100;
const NEWS_LATE_ONE_IN: u32 = 20;
const NEWS_LATE_MICROS_MAX: u64 = 20_000;
/// One frame of so many from one engine of a node to another is lost.
const ACROSS_LOST_ONE_IN: u32 = 20;

/// An engine, and what it has for itself.
pub(super) struct EngineSlot {
    pub(super) engine: Option<Engine>,
    /// In a box: it is taken out and put back in every turn.
    pub(super) effects: Option<Box<Effects>>,
    pub(super) disk: Disk,
    pub(super) inbox: Vec<Incoming>,
    /// When its next turn is.
    pub(super) turn_at: Time,
    /// It takes no turn before this moment.
    pub(super) paused_until: Time,
    /// The lives of its replicas, if a bit of its disk is rotten.
    pub(super) rotten: Option<Vec<(GroupId, Incarnation)>>,
    /// Whether it was damaged and begun anew: then it founds nothing, whoever its node is.
    pub(super) renewed: bool,
    /// When the last news for it arrives: none overtakes another.
    news_at: Time,
}

impl EngineSlot {
    /// The engines of a node. What the first one draws does not depend on how many there are.
    pub(super) fn of_node(
        layout: Layout,
        (first, others): (&mut Random, &mut Random),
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
            rotten: None,
            renewed: false,
            news_at: Time(0),
        }
    }
}

impl World {
    pub(super) fn seat(&self, at: EngineId) -> &EngineSlot {
        &self.nodes[at.node as usize].seats[at.engine as usize]
    }

    pub(super) fn seat_mut(&mut self, at: EngineId) -> &mut EngineSlot {
        &mut self.nodes[at.node as usize].seats[at.engine as usize]
    }

    /// Gives a node that is down one engine for each disk. Slots beyond them stay, unused, because events may name them.
    pub(super) fn replace_disks(&mut self, node: u32, disks: Vec<Disk>) {
        let seats = &mut self.nodes[node as usize].seats;
        let unused = seats.split_off(disks.len().min(seats.len()));
        *seats = disks.into_iter().map(EngineSlot::new).chain(unused).collect();
    }

    /// The engine at a seat, while it runs.
    pub(super) fn engine(&self, at: EngineId) -> Option<&Engine> {
        self.seat(at).engine.as_ref()
    }

    /// Whether a node runs.
    pub(super) fn is_up(&self, node: u32) -> bool {
        self.nodes[node as usize].seats.iter().any(|seat| seat.engine.is_some())
    }

    /// Every engine that runs, and where.
    pub(super) fn engines(&self) -> impl Iterator<Item = (EngineId, &Engine)> {
        let seats = self.all().flat_map(|node| self.layout.seats_of(node));
        seats.filter_map(|at| Some((at, self.engine(at)?)))
    }

    /// An engine tells the others of its node what it learned.
    pub(super) fn tell_siblings(&mut self, from: EngineId, news: &News) {
        let life = self.nodes[from.node as usize].life;
        for to in self.layout.seats_of(from.node).filter(|to| *to != from) {
            let takes = self.way_to_sibling();
            let at = (self.now + takes).max(self.seat(to).news_at) + Duration::from_nanos(1);
            self.seat_mut(to).news_at = at;
            let news = news.clone();
            self.plan(at.since(self.now), Event::News { to, life, news });
        }
    }

    /// An engine sends a frame to another of its node. It may be lost, and overtake others.
    pub(super) fn send_across(&mut self, from: EngineId, engine: u32, frame: Vec<u8>) {
        let life = self.nodes[from.node as usize].life;
        let (to, takes) = (EngineId { engine, ..from }, self.way_to_sibling());
        let is_lost = self.siblings.u32(..ACROSS_LOST_ONE_IN) == 0;
        if !is_lost || !self.is_faulty() {
            self.plan(takes, Event::Across { to, life, frame });
        }
    }

    /// Something of another engine of the node arrives, unless the node was started anew.
    pub(super) fn arrive(&mut self, to: EngineId, life: u64, incoming: Incoming) {
        if self.nodes[to.node as usize].life == life {
            self.deliver(to, incoming);
        }
    }

    /// How long something takes from one engine of a node to another.
    fn way_to_sibling(&mut self) -> Duration {
        let late = self.siblings.u32(..NEWS_LATE_ONE_IN) == 0;
        let most = if late { NEWS_LATE_MICROS_MAX } else { NEWS_MICROS_MAX };
        Duration::from_micros(self.siblings.u64(1..most))
    }
}
