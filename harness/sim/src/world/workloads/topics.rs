//! The producers, consumers and operator of topics. Each shard's
//! [`TopicModel`](crate::model::topics::TopicModel) checks them.

use super::{FIRST_STEP, Workload};
use crate::clients::topics::driver::TopicClient;
use crate::clients::topics::{self, TOPIC_CONNECTIONS};
use crate::layout::{CLUSTER, EngineId};
use crate::model::topics::partitions;
use crate::scenarios::{topic_lifecycle, waiting_consumers};
use crate::world::World;
use crate::{Feature, Report};
use client::core::Moment;
use engine::ids::ConnId;
use engine::time::{Duration, Time};
use std::ops::Range;
use wire::random::Random;

/// The longest time between two steps of a topic client, in milliseconds.
const STEP_MILLIS_MAX: u64 = 40;

pub(super) struct Topics {
    clients: Vec<TopicClient>,
}

impl Topics {
    pub(super) fn new(world: &mut World) -> Topics {
        let may_miss_ticks = world.has_wall_clock_jumps();
        for model in &mut world.invariants.models {
            model.topics.may_miss_ticks = may_miss_ticks;
            model.topics.has_subscriptions = world.options.has(Feature::Subscriptions);
        }

        let mut clients = topics::create(&world.options);
        clients.iter_mut().for_each(|client| client.step_at = FIRST_STEP);
        Topics { clients }
    }

    fn client(&mut self, conn: ConnId) -> &mut TopicClient {
        &mut self.clients[(conn.index - TOPIC_CONNECTIONS.start) as usize]
    }

    fn calls(&self) -> usize {
        self.clients.iter().map(|client| client.core.calls()).sum()
    }
}

impl Workload for Topics {
    fn connections(&self) -> Range<u32> {
        TOPIC_CONNECTIONS
    }

    fn wake_at(&self) -> Time {
        self.clients.iter().map(|client| client.step_at).fold(Time::MAX, Time::min)
    }

    fn step(&mut self, world: &mut World) -> Result<(), String> {
        let works = world.is_faulty();
        let is_busy = self.calls() > 0;
        let client =
            self.clients.iter_mut().min_by_key(|client| client.step_at).expect("there are clients");
        client.step_at = world.now + Duration::from_millis(client.rng.u64(1..STEP_MILLIS_MAX));

        let left = Vec::from_iter(partitions(&world.invariants.models).filter(|it| !it.is_empty()));
        let has_work = works || is_busy || !left.is_empty();
        if !has_work || !client.tick(world.now, works) {
            return Ok(());
        }

        if works {
            // `work` sets quotas only in as many shards as it is given, so pass 0 to disable quotas
            // in a run with splits. For a while after a split, the parent and the child each still
            // store the other's messages, and the model cannot tell how much quota those use.
            let has_quotas = !world.options.has(Feature::Splits);
            client.work(if has_quotas { world.layout.shards } else { 0 });
        } else {
            client.drain(&left);
        }
        world.transmit(client.take_sends(&world.invariants.models));
        Ok(())
    }

    fn on_reply(
        &mut self,
        world: &mut World,
        _: EngineId,
        conn: ConnId,
        bytes: &[u8],
    ) -> Result<(), String> {
        let client = self.client(conn);
        client.on_bytes(world.now, conn.generation, bytes, &mut world.invariants.models)?;
        world.transmit(client.take_sends(&world.invariants.models));
        Ok(())
    }

    fn on_closed(&mut self, world: &mut World, at: EngineId, conn: ConnId) {
        let client = self.client(conn);
        client.conns.on_closed(Moment(world.now.0), at, conn, &mut client.core);
    }

    fn unfinished(&self, world: &World) -> Option<String> {
        let mut left = partitions(&world.invariants.models).filter(|it| !it.is_empty());
        match left.next() {
            Some(it) => Some(format!(
                "{} has {} messages",
                it.place.name().escape_ascii(),
                it.messages.len()
            )),
            None => (self.calls() > 0).then(|| format!("{} calls are open", self.calls())),
        }
    }

    /// Also runs the topic scenarios, which need no Raft cluster.
    fn finish(&mut self, world: &mut World, report: &mut Report) -> Result<(), String> {
        report.operations += self.clients.iter().map(|client| client.state.made).sum::<u64>();
        if world.options.has(Feature::Subscriptions) {
            return Ok(());
        }

        let config = world.restore_plan(CLUSTER).machine();
        let mut rng = Random::new(world.options.seed ^ 0x6c69_6665_0000_0000);
        waiting_consumers::run(config, rng.fork())?;
        topic_lifecycle::run(config, rng).map_err(|why| format!("a topic's lifecycle: {why}"))
    }
}
