//! The Redis ports and their callers, which check their own replies, and an operator who changes
//! the layout of the databases.
//!
//! Once the faults have ended, the conversion must finish, and all callers must be served.

use super::Workload;
use crate::clients::redis::wires::{CALLER_CONNECTIONS, SERVER_CONNECTIONS};
use crate::clients::redis::{RedisPorts, Variant};
use crate::layout::EngineId;
use crate::world::World;
use crate::{Feature, Report};
use engine::ids::ConnId;
use engine::level::Level;
use engine::limits::FLUSHED_PER_ENTRY_MAX;
use engine::machine::meta::Meta;
use engine::time::{Duration, Time};
use std::ops::Range;
use wire::cache::redis::KeyLayout;
use wire::cluster::Change;
use wire::message::ClusterConfigure;
use wire::random::Random;

/// The interval at which the ports run.
const STEP_EVERY: Duration = Duration::from_millis(5);
/// The time that the operator's last request may need to take effect.
const REQUEST_LASTS: Duration = Duration::from_secs(1);

pub(super) struct Redis {
    ports: RedisPorts,
    /// The layout that the operator chooses at the start, until the meta shard has recorded it.
    first_layout: Option<KeyLayout>,
    /// The time of the operator's next decision.
    operate_at: Time,
    /// The time since which the faults have ended, and no conversion is in progress.
    settled_at: Option<Time>,
    wake_at: Time,
}

impl Redis {
    pub(super) fn new(world: &World) -> Redis {
        let mut rng = Random::new(world.options.seed ^ 0x7265_6469_7300_0000);
        // The most accounts would use up the whole cache of a tight run.
        let most = if world.options.has(Feature::Tight) { 300 } else { 2_400 };
        let accounts = [4, 4, 300, 300, most][rng.usize(..5)];
        let first_layout = Some(KeyLayout::ALL[rng.usize(..3).min(1)]);

        // A run has either many accounts or many keys to flush, or its conversions take too long.
        let has_room = accounts < most && !world.options.has(Feature::Tight);
        let is_large = has_room && world.options.seed.is_multiple_of(3);
        let flushed = if is_large { FLUSHED_PER_ENTRY_MAX + 50 } else { 5 };

        // Half of the runs have collections, and the others can convert until their end.
        let mut choices = Random::new(world.options.seed ^ 0x7479_7065_7300_0000);
        let start = Time::ZERO + Duration::from_millis(choices.u64(..3_000));
        let variant = Variant {
            accounts,
            flushed,
            elements: if has_room && choices.bool() { 400 } else { 16 },
            collections_from: if choices.bool() { start } else { Time::MAX },
            has_sorted_jobs: choices.bool(),
        };

        let ports = RedisPorts::new(rng, &variant);
        Redis { ports, first_layout, operate_at: Time::ZERO, settled_at: None, wake_at: Time::ZERO }
    }

    /// Returns the layout that the operator now asks for, if any. `meta` is the newest state of the
    /// meta shard.
    fn operate(&mut self, now: Time, meta: &Meta) -> Option<KeyLayout> {
        self.first_layout.take_if(|layout| meta.resp_layout().wanted == *layout);
        if now < self.operate_at {
            return None;
        }
        if self.first_layout.is_some() {
            self.operate_at = now + Duration::from_millis(30);
            return self.first_layout;
        }

        // An operator who changes their mind often does so at once.
        let shared = &mut self.ports.shared;
        let pause_ms = shared.rng.u64(..if shared.epoch.is_serving() { 900 } else { 400 });
        self.operate_at = now + Duration::from_millis(pause_ms);
        (shared.rng.u32(..5) == 0).then(|| shared.epoch.layout().other())
    }

    /// Lets the callers rest once each has been served after the last conversion.
    fn follow_recovery(&mut self, now: Time, metas: &[&Meta]) {
        let is_settled = now > self.operate_at + REQUEST_LASTS
            && metas.iter().all(|meta| meta.resp_layout().is_settled());
        self.settled_at = is_settled.then(|| self.settled_at.unwrap_or(now));
        self.ports.shared.rests = self.settled_at.is_some_and(|since| self.ports.are_served(since));
    }
}

impl Workload for Redis {
    fn connections(&self) -> Range<u32> {
        CALLER_CONNECTIONS
    }

    fn privileged_connections(&self) -> Range<u32> {
        SERVER_CONNECTIONS
    }

    fn wake_at(&self) -> Time {
        self.wake_at
    }

    fn step(&mut self, world: &mut World) -> Result<(), String> {
        let now = world.now;
        self.wake_at = now + STEP_EVERY;
        // A server uses its front only once the cluster has the feature level for it.
        let Some(newest) = world.newest_nodes().filter(|meta| meta.level() >= Level::LAYOUTS)
        else {
            return Ok(());
        };

        let members = world.engines().filter(|(at, _)| at.engine == 0 && world.is_member(at.node));
        let metas = Vec::from_iter(members.map(|(_, engine)| engine.nodes()));
        self.ports.network.now = now;
        self.ports.network.is_faulty = world.is_faulty();
        let mut requests = self.ports.step(&metas)?;

        if world.is_faulty() {
            requests
                .extend(self.operate(now, newest).map(|layout| vec![Change::RespLayout(layout)]));
        } else {
            self.follow_recovery(now, &metas);
        }
        if newest.splitting().is_some() && self.ports.shared.epoch.layout() == KeyLayout::Single {
            self.ports.shared.cells.add("split", "in single");
        }

        world.transmit(std::mem::take(&mut self.ports.network.sends));
        for changes in requests {
            world.ask_meta_leader(ClusterConfigure { changes: &Change::encode_all(&changes) });
        }
        Ok(())
    }

    /// The ports delay their own input, because a connection that stalls must keep its order.
    fn on_output(
        &mut self,
        world: &mut World,
        from: EngineId,
        conn: ConnId,
        bytes: &[u8],
    ) -> Result<(), String> {
        self.on_reply(world, from, conn, bytes)
    }

    fn on_reply(
        &mut self,
        _: &mut World,
        from: EngineId,
        conn: ConnId,
        bytes: &[u8],
    ) -> Result<(), String> {
        self.ports.network.on_bytes(from, conn, bytes);
        Ok(())
    }

    fn on_closed(&mut self, _: &mut World, at: EngineId, conn: ConnId) {
        self.ports.network.on_closed(at, conn);
    }

    fn unfinished(&self, world: &World) -> Option<String> {
        if self.settled_at.is_none() {
            let layout = world.newest_nodes().map(Meta::resp_layout);
            return Some(format!(
                "the layout is not settled: {layout:?}, {}",
                self.ports.describe_conversion()
            ));
        }
        if !self.ports.shared.rests {
            return Some("some callers are not served".into());
        }
        if let due @ 1.. = self.ports.count_due_jobs() {
            return Some(format!("{due} acknowledged jobs are not delivered"));
        }
        self.ports.has_open_transaction().then(|| "a transaction has not ended".into())
    }

    fn finish(&mut self, _: &mut World, report: &mut Report) -> Result<(), String> {
        report.operations += self.ports.shared.operations;
        report.cells.join(&self.ports.shared.cells);
        Ok(())
    }
}
