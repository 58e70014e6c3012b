//! Runs the topic workload: it connects the topic clients to the network, and gives each shard a [`TopicModel`].

use super::events::{Event, Incoming};
use super::{FIRST_STEP, World};
use crate::clients::driver::{Send, Sent};
use crate::clients::topics::FIRST_TOPIC_CLIENT;
use crate::layout::CLUSTER;
use crate::model::topics::{TopicModel, partitions};
use crate::scenarios::{topic_lifecycle, waiting_consumers};
use crate::workload::topics::are_used;
use engine::time::Duration;
use wire::random::Random;

/// The longest time between two steps of a topic client, in milliseconds.
const STEP_MILLIS_MAX: u64 = 40;

impl World {
    /// Schedules the topic clients, and gives each shard a `TopicModel`.
    ///
    /// Runs with splits or with `Load::lists` call this even without topics. Their checks need `TopicModel::shadow`, an
    /// extra production state machine that applies the shard's log.
    pub(super) fn schedule_topic_clients(&mut self) {
        let config = self.restore_plan(CLUSTER).machine();
        let may_miss_ticks = self.has_wall_clock_jumps();
        for model in &mut self.invariants.models {
            let mut topics = TopicModel::new(config, model.range, may_miss_ticks);
            topics.has_subscriptions = self.options.subscriptions;
            model.topics = Some(Box::new(topics));
        }
        for id in (FIRST_TOPIC_CLIENT..).take(self.topic_clients.clients.len()) {
            self.schedule(FIRST_STEP, Event::TopicClient { id });
        }
    }

    /// Runs the topic scenarios that need no Raft cluster, if this simulation seed uses topics.
    pub(super) fn run_topic_scenarios(&self) -> Result<(), String> {
        if !are_used(&self.options) || self.options.splits || self.options.subscriptions {
            return Ok(());
        }
        let config = self.restore_plan(CLUSTER).machine();
        let mut rng = Random::new(self.options.seed ^ 0x6c69_6665_0000_0000);
        waiting_consumers::run(config, rng.fork())?;
        topic_lifecycle::run(config, rng).map_err(|why| format!("a topic's lifecycle: {why}"))
    }

    /// Runs one step of a topic client.
    pub(super) fn on_topic_client(&mut self, id: u32) {
        let (works, is_busy) = (self.is_faulty(), self.topic_clients.calls() > 0);
        let client = &mut self.topic_clients.clients[(id - FIRST_TOPIC_CLIENT) as usize];
        let next = Duration::from_millis(client.rng.u64(1..STEP_MILLIS_MAX));
        let left: Vec<_> =
            partitions(&self.invariants.models).filter(|it| !it.is_empty()).collect();
        if (works || is_busy || !left.is_empty()) && client.tick(self.now, works) {
            if works {
                // `work` sets quotas only in as many shards as it is given, so pass 0 to disable quotas in a run with
                // splits. For a while after a split, the parent and the child each still store the other's messages,
                // and the model cannot tell how much quota those use. Nor does it count a send's copies for subscriptions.
                client.work(if self.options.splits || self.options.subscriptions {
                    0
                } else {
                    self.layout.shards
                })
            } else {
                client.drain(&left)
            }
            self.step_topic_client(id);
        }
        self.schedule(next, Event::TopicClient { id });
    }

    /// Describes the messages that are left in topics.
    pub(super) fn undrained(&self) -> String {
        let left = partitions(&self.invariants.models).filter(|it| !it.is_empty());
        left.map(|it| {
            format!("\n  {} has {} messages", it.place.name().escape_ascii(), it.messages.len())
        })
        .collect()
    }

    /// Delivers a node's replies to a topic client.
    pub(super) fn on_topic_clients_bytes(
        &mut self,
        id: u32,
        generation: u32,
        bytes: &[u8],
    ) -> Result<(), String> {
        let client = &mut self.topic_clients.clients[(id - FIRST_TOPIC_CLIENT) as usize];
        client.on_bytes(self.now, generation, bytes, &mut self.invariants.models)?;
        self.step_topic_client(id);
        Ok(())
    }

    /// Drops the topic clients' connections to a node that has crashed or restarted.
    pub(super) fn disconnect_topic_clients(&mut self, node: u32) {
        for client in &mut self.topic_clients.clients {
            crate::layout::possible_engines(node).for_each(|at| client.forget(self.now, at));
        }
    }

    /// Sends a topic client's pending frames.
    fn step_topic_client(&mut self, id: u32) {
        let at = (id - FIRST_TOPIC_CLIENT) as usize;
        let sends = self.topic_clients.clients[at].take_sends(&self.invariants.models);
        for (to, conn) in self.topic_clients.clients[at].conns.take_broken() {
            self.deliver(to, Incoming::Closed(conn));
        }
        for Send { to, conn, what } in sends {
            let Sent::Frame { frame, renews, call } = what else {
                self.deliver(to, Incoming::Opened(conn));
                continue;
            };
            let arrives =
                (self.now + self.delay()).max(self.topic_clients.clients[at].last_arrival);
            self.topic_clients.clients[at].last_arrival = arrives;
            self.invariants.on_send(self.now, arrives, renews, call);
            let incarnation = self.nodes[to.node as usize].incarnation;
            self.schedule(arrives.since(self.now), Event::Request { to, conn, incarnation, frame });
        }
    }
}
