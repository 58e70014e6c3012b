//! Runs the topic workload: it connects the topic clients to the network, and gives each shard a [`TopicModel`].

use super::events::{Event, Incoming};
use super::{FIRST_LOOK, World};
use crate::clients::driver::{Send, Sent};
use crate::clients::topics::FIRST_TOPIC_CLIENT;
use crate::layout::CLUSTER;
use crate::model::topics::{TopicModel, partitions};
use crate::scenarios::{topic_lifecycle, waiting_consumers};
use crate::workload::topics::are_used;
use engine::time::Duration;
use wire::random::Random;

/// The longest from one look of a hand to its next, in milliseconds.
const LOOK_MILLIS_MAX: u64 = 40;

impl World {
    /// The band comes, and each shard gets its judge. Splits and lists of operations need the judge's shadow even without topics.
    pub(super) fn plan_band(&mut self) {
        let config = self.rebirth(CLUSTER).machine();
        let may_miss_ticks = self.has_wall_clock_jumps();
        for model in &mut self.watch.models {
            model.judge = Some(Box::new(TopicModel::new(config, model.range, may_miss_ticks)));
        }
        for id in (FIRST_TOPIC_CLIENT..).take(self.band.hands.len()) {
            self.plan(FIRST_LOOK, Event::TopicClient { id });
        }
    }

    /// Runs the scenarios that need no consensus, in the seeds that have topics.
    pub(super) fn run_topic_scenarios(&self) -> Result<(), String> {
        if !are_used(&self.options) || self.options.splits {
            return Ok(());
        }
        let config = self.rebirth(CLUSTER).machine();
        let mut chance = Random::new(self.options.seed ^ 0x6c69_6665_0000_0000);
        waiting_consumers::run(config, chance.fork())?;
        topic_lifecycle::run(config, chance).map_err(|why| format!("a topic's lifecycle: {why}"))
    }

    /// A hand looks what there is to do.
    pub(super) fn on_hand(&mut self, id: u32) {
        let (works, is_busy) = (self.is_faulty(), self.band.calls() > 0);
        let hand = &mut self.band.hands[(id - FIRST_TOPIC_CLIENT) as usize];
        let next = Duration::from_millis(hand.chance.u64(1..LOOK_MILLIS_MAX));
        let left: Vec<_> = partitions(&self.watch.models).filter(|it| !it.is_empty()).collect();
        if (works || is_busy || !left.is_empty()) && hand.tick(self.now, works) {
            if works {
                // The model cannot tell how much of a quota foreign messages take until they are dropped.
                hand.work(if self.options.splits { 0 } else { self.layout.shards })
            } else {
                hand.drain(&left)
            }
            self.step_hand(id);
        }
        self.plan(next, Event::TopicClient { id });
    }

    /// What is left in topics, in words.
    pub(super) fn undrained(&self) -> String {
        let left = partitions(&self.watch.models).filter(|it| !it.is_empty());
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
        let hand = &mut self.band.hands[(id - FIRST_TOPIC_CLIENT) as usize];
        hand.on_bytes(self.now, generation, bytes, &mut self.watch.models)?;
        self.step_hand(id);
        Ok(())
    }

    /// A node went away, or came back.
    pub(super) fn disconnect_band(&mut self, node: u32) {
        for hand in &mut self.band.hands {
            crate::layout::possible_seats(node).for_each(|at| hand.forget(self.now, at));
        }
    }

    /// Sends what a hand wants to send.
    fn step_hand(&mut self, id: u32) {
        let at = (id - FIRST_TOPIC_CLIENT) as usize;
        let sends = self.band.hands[at].take_sends(&self.watch.models);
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
