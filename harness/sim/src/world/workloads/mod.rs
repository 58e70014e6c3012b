//! The workloads, which plug each feature's clients and its checker into the world.
//!
//! To add a feature, implement [`Workload`] for its clients, and plug it in at
//! [`World::plug_workloads`]. If the reference model does not predict their replies, also give them
//! namespaces in [`crate::workload::names`], and a [`Checker`](crate::checkers::Checker).

mod gateways;
mod native;
mod node_limits;
mod redis;
mod tenants;
mod tight;
mod topics;

pub(super) use tight::own_principal;

use super::World;
use super::events::Event;
use crate::checkers::activity::Sender;
use crate::clients::TwoLeaders;
use crate::layout::EngineId;
use crate::{Failure, Feature, Features, Report};
use engine::ids::ConnId;
use engine::time::{Duration, Time};
use std::ops::Range;
use wire::random::Random;

/// The time of the clients' first step.
const FIRST_STEP: Time = Time(Duration::from_millis(5).as_nanos() as u64);

/// The clients of one feature, as the world drives them. They send through [`World::transmit`].
pub(super) trait Workload {
    /// The indexes of the clients' connections.
    fn connections(&self) -> Range<u32>;

    /// The indexes of further connections, which never have a tenant's credential.
    fn privileged_connections(&self) -> Range<u32> {
        0..0
    }

    /// The time of the next step.
    fn wake_at(&self) -> Time;

    /// Runs the clients that are due.
    fn step(&mut self, world: &mut World) -> Result<(), String>;

    /// Takes what an engine has just sent. By default it crosses the network, and then reaches
    /// `on_reply`.
    fn on_output(
        &mut self,
        world: &mut World,
        from: EngineId,
        conn: ConnId,
        bytes: &[u8],
    ) -> Result<(), String> {
        let takes = world.reply_delay(conn, bytes);
        world.schedule(takes, Event::Reply { from, conn, bytes: bytes.to_vec() });
        Ok(())
    }

    /// Handles an engine's output that has arrived. Its connection may have ended meanwhile.
    fn on_reply(
        &mut self,
        world: &mut World,
        from: EngineId,
        conn: ConnId,
        bytes: &[u8],
    ) -> Result<(), String>;

    /// Drops a connection that its engine has closed, or lost in a crash.
    fn on_closed(&mut self, _: &mut World, _at: EngineId, _: ConnId) {}

    fn on_signal(&mut self, _: &mut World, _: Signal) {}

    /// Runs the checks that depend on the passing of time. The world calls it every few
    /// milliseconds.
    fn poll(&mut self, _: &mut World) -> Result<(), String> {
        Ok(())
    }

    /// Describes the work that keeps the run from ending, if there is any.
    fn unfinished(&self, world: &World) -> Option<String>;

    /// Runs the checks that need the whole history, and adds the clients' counts and coverage to
    /// `report`.
    fn finish(&mut self, world: &mut World, report: &mut Report) -> Result<(), String>;
}

/// An event in the world to which some workloads react.
#[derive(Clone, Copy)]
pub(super) enum Signal {
    Crashed {
        node: u32,
    },
    /// A shard has elected a leader, and the old one has not noticed.
    TwoLeaders(TwoLeaders),
    /// A split has committed. Clients with a lock that has moved must be cut off from the child
    /// until this time.
    CutOffFromChild {
        until: Time,
    },
    /// A shard has resumed after a split.
    Resumed {
        shard: u32,
    },
    FaultsEnded,
    /// The cluster has converged for the first time. A workload may now run a test that needs the
    /// cluster to itself.
    Converged,
}

/// A workload of the run.
pub(super) struct Plugged {
    feature: Feature,
    connections: Range<u32>,
    privileged_connections: Range<u32>,
    is_tenant: bool,
    /// The time of the workload's next step.
    wake_at: Time,
    /// The workload, except while it runs.
    workload: Option<Box<dyn Workload>>,
}

impl World {
    /// Creates the workload of each of the run's features.
    pub(super) fn plug_workloads(&mut self) {
        let tenants = self.draw_tenants();
        for feature in self.options.features.iter() {
            let workload: Box<dyn Workload> = match feature {
                Feature::Clients => Box::new(native::Native::new(self)),
                Feature::Topics => Box::new(topics::Topics::new(self)),
                Feature::Gateways => Box::new(gateways::Http::new(self)),
                Feature::Auth => Box::new(tenants::Access::new(self, tenants)),
                Feature::Redis => Box::new(redis::Redis::new(self)),
                Feature::Tight => Box::new(tight::Tight::new(self)),
                Feature::NearCaches
                | Feature::Subscriptions
                | Feature::Splits
                | Feature::Upgrades => continue,
            };

            self.workloads.push(Plugged {
                feature,
                connections: workload.connections(),
                privileged_connections: workload.privileged_connections(),
                is_tenant: tenants.has(feature),
                wake_at: workload.wake_at(),
                workload: Some(workload),
            });
        }
    }

    /// Draws the features whose clients connect as tenants. There are none in an upgrade, because
    /// principals need the newest build, and the clients must work beside the older one too.
    fn draw_tenants(&self) -> Features {
        if !self.options.has(Feature::Auth) || self.options.has(Feature::Upgrades) {
            return Features::NONE;
        }

        let mut rng = Random::new(self.options.seed ^ 0x7465_6e61_6e63_7900);
        let candidates =
            [Feature::Clients, Feature::Topics, Feature::Gateways, Feature::Redis, Feature::Tight];
        candidates
            .into_iter()
            .filter(|feature| rng.u32(..3) > 0 && self.options.has(*feature))
            .collect()
    }

    /// The position in `workloads` of the one that uses a connection index, if any does.
    pub(super) fn workload_of(&self, index: u32) -> Option<usize> {
        let uses = |it: &Plugged| {
            it.connections.contains(&index) || it.privileged_connections.contains(&index)
        };
        self.workloads.iter().position(uses)
    }

    /// The kind of client that uses a connection index, if a workload does.
    pub(super) fn sender_of(&self, index: u32) -> Option<Sender> {
        let plugged = &self.workloads[self.workload_of(index)?];
        let is_tenant = plugged.is_tenant && plugged.connections.contains(&index);
        Some(Sender { feature: plugged.feature, is_tenant })
    }

    /// The time of the next step of any workload, and that workload's position. The lowest position
    /// wins a tie.
    pub(super) fn next_step(&self) -> (Time, usize) {
        let steps = self.workloads.iter().map(|plugged| plugged.wake_at).zip(0..);
        steps.min().expect("a run has clients")
    }

    /// Lends the world to the workload at `position`.
    pub(super) fn with_workload<T>(
        &mut self,
        position: usize,
        run: impl FnOnce(&mut dyn Workload, &mut World) -> T,
    ) -> T {
        let mut workload =
            self.workloads[position].workload.take().expect("no workload runs another");
        let result = run(&mut *workload, self);

        let plugged = &mut self.workloads[position];
        plugged.wake_at = workload.wake_at().max(self.now);
        plugged.workload = Some(workload);
        result
    }

    /// Lends the world to each workload in turn, until one finds a violation.
    pub(super) fn each_workload(
        &mut self,
        mut run: impl FnMut(&mut dyn Workload, &mut World) -> Result<(), String>,
    ) -> Result<(), Failure> {
        let mut positions = 0..self.workloads.len();
        positions
            .try_for_each(|position| self.with_workload(position, &mut run))
            .map_err(Failure::Safety)
    }

    pub(super) fn signal(&mut self, signal: Signal) {
        for position in 0..self.workloads.len() {
            self.with_workload(position, |workload, world| workload.on_signal(world, signal));
        }
    }

    /// Describes the unfinished work of each workload that has any.
    pub(super) fn unfinished_work(&self) -> impl Iterator<Item = String> {
        self.workloads.iter().filter_map(|plugged| {
            let work = plugged.workload.as_ref()?.unfinished(self)?;
            Some(format!("{}: {work}", plugged.feature.name()))
        })
    }
}
