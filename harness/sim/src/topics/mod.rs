//! Topics: a band of producers, consumers and an operator works on them, and a [`Judge`] for each shard holds docs/guide/queues.md.
//!
//! The band has sessions, names and chance of its own. Once the faults are over it drains what is left, and falls silent.
//! The same seeds run two scenarios on state machines alone: `lifecycle.rs` and `crowd.rs`.

/// Fails with some words unless something is so.
macro_rules! hold {
    ($is:expr, $($words:tt)+) => {
        if !$is {
            return Err(format!($($words)+));
        }
    };
}

mod answers;
mod claims;
mod crowd;
mod draws;
mod encoded;
mod hand;
mod judge;
mod lifecycle;
mod order;
mod orders;
mod partition;
mod requests;
mod roles;
mod room;
mod shards;

pub(super) use judge::Judge;
pub(super) use orders::topics_are_whole;
pub(super) use room::Room;

use super::client::{Send, Sent};
use super::seats::SeatId;
use super::twin::Twin;
use super::{Event, Incoming, Options, Shape, World};
use engine::time::Duration;
use hand::Hand;
use roles::Role::{self, Consumer, Operator, Producer};
use wire::Request;
use wire::random::Random;

/// The connections of the first hand: an index that no client has. Those of the others follow.
pub(super) const BAND: u32 = 910;
/// The band comes in one seed of so many.
const TOPICS_ONE_IN: u64 = 5;
/// The partitions of the first lie in any shards, those of the second in one.
const TOPICS: [&[u8]; 2] = [b"topic/a", b"topic/{b}"];
const ROLES: [Role; 6] = [Operator, Producer, Producer, Consumer, Consumer, Consumer];
/// The feature level that brought topics.
pub(super) const LEVEL: u32 = 12;
/// The longest from one look of a hand to its next, in milliseconds.
const LOOK_MILLIS_MAX: u64 = 40;

/// Whether the band comes. Its place among five seeds moves, so that it meets every other kind of seed.
pub fn are_used(Options { seed, shape, .. }: &Options) -> bool {
    *shape == Shape::Drawn && seed % TOPICS_ONE_IN == (seed / TOPICS_ONE_IN * 2 + 3) % TOPICS_ONE_IN
}

/// Whether a request is the band's.
pub(super) fn is_of_band(request: &Request<'_>) -> bool {
    request.name().is_some_and(|name| name.starts_with(b"topic/"))
}

/// The partitions of all shards.
fn partitions(twins: &[Twin]) -> impl Iterator<Item = &partition::Partition> {
    twins.iter().filter_map(|twin| twin.judge.as_ref()).flat_map(|judge| judge.partitions.values())
}

/// All who work on topics.
pub(super) struct Band {
    hands: Vec<Hand>,
}

impl Band {
    pub(super) fn new(options: &Options) -> Band {
        let mut chance = Random::new(options.seed ^ 0x746f_7069_6373_0000);
        let habits = draws::Habits::draw(&mut chance);
        let roles = (BAND..).zip(ROLES).filter(|_| are_used(options));
        Band { hands: roles.map(|(id, role)| Hand::new(id, role, habits, chance.fork())).collect() }
    }

    /// The generation of a hand's connection to an engine, while it stands.
    pub(super) fn connected(&self, id: u32, to: SeatId) -> Option<u32> {
        self.hands.get(id.checked_sub(BAND)? as usize)?.lines.connected(to)
    }

    /// How many calls are open.
    pub(super) fn calls(&self) -> usize {
        self.hands.iter().map(|hand| hand.core.calls()).sum()
    }
}

impl World {
    /// The band comes, and each shard gets its judge.
    pub(super) fn plan_band(&mut self) {
        let config = self.rebirth(super::nodes::CLUSTER).machine();
        let may_miss_ticks = self.has_wall_clock_jumps();
        for twin in &mut self.watch.twins {
            twin.judge = Some(Box::new(Judge::new(config, may_miss_ticks)));
        }
        for id in (BAND..).take(self.band.hands.len()) {
            self.plan(super::FIRST_LOOK, Event::Hand { id });
        }
    }

    /// Runs the scenarios that need no consensus, in the seeds that have topics.
    pub(super) fn run_topic_scenarios(&self) -> Result<(), String> {
        if !are_used(&self.options) {
            return Ok(());
        }
        let config = self.rebirth(super::nodes::CLUSTER).machine();
        let mut chance = Random::new(self.options.seed ^ 0x6c69_6665_0000_0000);
        crowd::run(config, chance.fork())?;
        lifecycle::run(config, chance).map_err(|why| format!("a topic's lifecycle: {why}"))
    }

    /// A hand looks what there is to do.
    pub(super) fn on_hand(&mut self, id: u32) {
        let (works, is_busy) = (self.is_faulty(), self.band.calls() > 0);
        let hand = &mut self.band.hands[(id - BAND) as usize];
        let next = Duration::from_millis(hand.chance.u64(1..LOOK_MILLIS_MAX));
        let left: Vec<_> = partitions(&self.watch.twins).filter(|it| !it.is_empty()).collect();
        if (works || is_busy || !left.is_empty()) && hand.tick(self.now, works) {
            if works {
                hand.work(self.watch.twins.len() as u32)
            } else {
                hand.drain(&left)
            }
            self.step_hand(id);
        }
        self.plan(next, Event::Hand { id });
    }

    /// What is left in topics, in words.
    pub(super) fn undrained(&self) -> String {
        let left = partitions(&self.watch.twins).filter(|it| !it.is_empty());
        left.map(|it| {
            format!("\n  {} has {} messages", it.place.name().escape_ascii(), it.messages.len())
        })
        .collect()
    }

    /// A node's answers arrive at a hand.
    pub(super) fn on_band_bytes(
        &mut self,
        id: u32,
        generation: u32,
        bytes: &[u8],
    ) -> Result<(), String> {
        let hand = &mut self.band.hands[(id - BAND) as usize];
        hand.on_bytes(self.now, generation, bytes, &mut self.watch.twins)?;
        self.step_hand(id);
        Ok(())
    }

    /// A node went away, or came back.
    pub(super) fn disconnect_band(&mut self, node: u32) {
        for hand in &mut self.band.hands {
            self.layout.seats_of(node).for_each(|at| hand.forget(self.now, at));
        }
    }

    /// Sends what a hand wants to send.
    fn step_hand(&mut self, id: u32) {
        let at = (id - BAND) as usize;
        let sends = self.band.hands[at].take_sends(&self.watch.twins);
        for (to, conn) in self.band.hands[at].lines.take_broken() {
            self.deliver(to, Incoming::Closed(conn));
        }
        for Send { to, conn, what } in sends {
            let Sent::Frame { frame, sign, call } = what else {
                self.deliver(to, Incoming::Opened(conn));
                continue;
            };
            let arrives = (self.now + self.delay()).max(self.band.hands[at].last_arrival);
            self.band.hands[at].last_arrival = arrives;
            self.watch.on_send(self.now, arrives, sign, call);
            let life = self.nodes[to.node as usize].life;
            self.plan(arrives.since(self.now), Event::Request { to, conn, life, frame });
        }
    }
}
