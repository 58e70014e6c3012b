//! The administrator and the tenants of the access workload, with the [`AuthChecker`]. That checker
//! also covers the other features' clients that connect as tenants.

use super::Workload;
use crate::checkers::auth::AuthChecker;
use crate::clients::auth::links::TENANT_CONNECTIONS;
use crate::clients::auth::{ClusterView, Tenants};
use crate::layout::EngineId;
use crate::workload::auth::Names;
use crate::world::World;
use crate::{Features, Report};
use engine::ids::{ConnId, GroupId};
use engine::time::{Duration, Time};
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

/// The interval at which the tenants run.
const STEP_EVERY: Duration = Duration::from_millis(10);

pub(super) struct Access {
    tenants: Tenants,
    checker: Rc<RefCell<AuthChecker>>,
    wake_at: Time,
}

impl Access {
    /// `features` are the other features whose clients are tenants.
    pub(super) fn new(world: &mut World, features: Features) -> Access {
        let names = Names::new(world.layout.target);
        let checker = Rc::new(RefCell::new(AuthChecker::new(names.clone(), world.layout.shards)));
        world.invariants.checkers.push(checker.clone());

        let tenants = Tenants::new(world.options.seed, names, features, view(world));
        Access { tenants, checker, wake_at: Time::ZERO + STEP_EVERY }
    }
}

fn view(world: &World) -> ClusterView {
    let leaders = |group| {
        let leaders = world.replicas(group).filter(|(_, it)| it.raft().is_leader());
        leaders.map(|(node, _)| world.layout.engine_for(node, group)).collect()
    };
    ClusterView {
        now: world.now,
        unix_ms: world.outages.unix_ms(world.now, 0),
        leaders: world.groups().map(leaders).collect(),
        layout: world.invariants.splits.layout,
        is_faulty: world.is_faulty(),
        engines: world.engines().map(|(at, _)| at).collect(),
    }
}

impl Workload for Access {
    fn connections(&self) -> Range<u32> {
        TENANT_CONNECTIONS
    }

    fn wake_at(&self) -> Time {
        self.wake_at
    }

    fn step(&mut self, world: &mut World) -> Result<(), String> {
        self.tenants.step(view(world));
        world.transmit(std::mem::take(&mut self.tenants.shared.links.sends));
        self.wake_at = if self.tenants.are_finished() { Time::MAX } else { world.now + STEP_EVERY };
        Ok(())
    }

    /// The tenants get an engine's output at once, so that an error reaches them before their
    /// connection is closed.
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
        self.tenants.shared.links.on_bytes(from, conn.index, bytes);
        Ok(())
    }

    fn on_closed(&mut self, _: &mut World, at: EngineId, conn: ConnId) {
        self.tenants.shared.links.on_closed(at, conn);
    }

    /// Checks that each new access policy propagates to every engine that is connected to the meta
    /// shard's leader.
    fn poll(&mut self, world: &mut World) -> Result<(), String> {
        let leader =
            world.leading_engine(GroupId::META).filter(|_| world.is_available(GroupId::META));
        let is_reached = |node: u32| {
            let runs =
                world.nodes[node as usize].slots.iter().all(|it| it.paused_until <= world.now);
            world.is_member(node)
                && runs
                && leader.is_some_and(|it| !world.blocked.contains(&(it.node, node)))
        };

        let mut checker = self.checker.borrow_mut();
        world
            .engines()
            .try_for_each(|(at, _)| checker.check_spread(world.now, at, is_reached(at.node)))
    }

    fn unfinished(&self, _: &World) -> Option<String> {
        (!self.tenants.are_finished()).then(|| "the administrator cannot change the policy".into())
    }

    fn finish(&mut self, world: &mut World, report: &mut Report) -> Result<(), String> {
        let checker = self.checker.borrow();
        report.cells.join(&checker.cells);
        report.cells.join(&self.tenants.shared.cells);
        report.operations += self.tenants.shared.links.requests;

        let mut members = world.engines().filter(|(at, _)| world.is_member(at.node));
        members.try_for_each(|(_, engine)| checker.check_final_policy(engine))
    }
}
