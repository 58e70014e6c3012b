//! Runs the security workload: it connects the tenants to the engines, and tells their checker about faults.
//!
//! The tenants' frames have no network delay, because the checker observes them at the engines.

use super::World;
use super::events::{Event, Incoming};
use crate::checkers::auth::AuthChecker;
use crate::clients::auth::links::Output;
use crate::clients::auth::{ClusterView, Tenants};
use crate::layout::{CLUSTER, EngineId};
use crate::{Coverage, Failure};
use engine::effects::Effects;
use engine::ids::{GroupId, NodeId};
use engine::time::Duration;

/// The interval at which the simulator runs the tenant clients.
const STEP_EVERY: Duration = Duration::from_millis(10);

impl World {
    /// Creates the simulated administrator, the tenants and the access checker, and schedules the tenants' first step.
    pub(super) fn schedule_tenants(&mut self) {
        let shards = self.layout.shards;
        self.invariants.auth = Some(AuthChecker::new(self.restore_plan(CLUSTER).machine(), shards));
        self.tenants = Some(Tenants::new(self.options.seed, shards));
        self.schedule(STEP_EVERY, Event::Tenants);
    }

    /// Runs the tenants, and delivers their frames.
    pub(super) fn step_tenants(&mut self) -> Result<(), Failure> {
        if !self.is_faulty() {
            return Ok(());
        }
        self.schedule(STEP_EVERY, Event::Tenants);
        self.poll_overdue()?;
        let leaders = |group| {
            let leaders = self.replicas(group).filter(|(_, it)| it.raft().is_leader());
            leaders.map(|(node, _)| self.layout.engine_for(node, group)).collect()
        };
        let around = ClusterView {
            now: self.now,
            unix_ms: self.outages.unix_ms(self.now, 0),
            leaders: self.groups().map(leaders).collect(),
            engines: self.engines().map(|(at, _)| at).collect(),
        };
        let tenants = self.tenants.as_mut().expect("only a run with tenants schedules them");
        tenants.step(around);
        for (to, output) in std::mem::take(&mut tenants.shared.links.outputs) {
            let incoming = match output {
                Output::Open { conn, request, credential } => {
                    Incoming::OpenedAs { conn, request, credential }
                }
                Output::Frame(conn, frame) => Incoming::Request(conn, frame),
                Output::Close(conn) => Incoming::Closed(conn),
            };
            self.deliver(to, incoming);
        }
        Ok(())
    }

    /// Checks and delivers an engine's output on a tenant's connection.
    pub(super) fn on_tenant_bytes(
        &mut self,
        at: EngineId,
        index: u32,
        bytes: &[u8],
    ) -> Result<(), String> {
        let (Some(checker), Some(tenants)) = (&mut self.invariants.auth, &mut self.tenants) else {
            return Ok(());
        };
        tenants.shared.links.on_bytes(at, index, bytes);
        checker.on_output(self.now, at, index, bytes)
    }

    /// Closes the connections that an engine asks to close, as a node does after it has sent the replies.
    pub(super) fn close_connections(
        &mut self,
        at: EngineId,
        effects: &mut Effects,
    ) -> Result<(), String> {
        effects.audit.clear();
        let closes = std::mem::take(&mut effects.closes);
        let (Some(checker), Some(tenants)) = (&mut self.invariants.auth, &mut self.tenants) else {
            hold!(closes.is_empty(), "node {} closes an anonymous connection", at.node + 1);
            return Ok(());
        };
        checker.on_answered(self.now, at, &closes)?;
        tenants.shared.links.forget(|to, conn| to == at && closes.contains(&conn));
        closes.into_iter().for_each(|conn| self.deliver(at, Incoming::Closed(conn)));
        Ok(())
    }

    /// Drops the tenants' connections to a node that has crashed or restarted.
    pub(super) fn disconnect_tenants(&mut self, node: u32) {
        if let Some(tenants) = &mut self.tenants {
            tenants.shared.links.forget(|to, _| to.node == node);
        }
    }

    /// Checks that each new access policy propagates to every engine that is connected to the meta shard's leader.
    pub(super) fn check_policy_spread(&mut self) -> Result<(), Failure> {
        if self.invariants.auth.is_none() {
            return Ok(());
        }
        let leaders = self.replicas(GroupId::META).filter(|(_, it)| it.raft().is_leader());
        let leader = leaders.max_by_key(|(_, it)| it.raft().term()).map(|(node, _)| node);
        let leader = leader.filter(|_| self.is_available(GroupId::META));
        let reaches = |node: u32| {
            let is_member =
                self.newest_nodes().is_some_and(|it| it.node(NodeId(node + 1)).is_some());
            let runs = self.nodes[node as usize].slots.iter().all(|it| it.paused_until <= self.now);
            is_member && runs && leader.is_some_and(|it| !self.blocked.contains(&(it, node)))
        };
        let engines: Vec<_> = self.engines().map(|(at, _)| (at, reaches(at.node))).collect();
        let checker = self.invariants.auth.as_mut().expect("it was there above");
        let mut engines = engines.into_iter();
        engines
            .try_for_each(|(at, can)| checker.check_spread(self.now, at, can))
            .map_err(Failure::Safety)
    }

    /// Checks every member's final access policy, and adds the cases that the tenants covered to `cells`. Returns the
    /// number of the tenants' requests.
    pub(super) fn check_tenants(&self, cells: &mut Coverage) -> Result<u64, Failure> {
        let (Some(checker), Some(tenants)) = (&self.invariants.auth, &self.tenants) else {
            return Ok(0);
        };
        let is_member =
            |node: u32| self.newest_nodes().is_some_and(|it| it.node(NodeId(node + 1)).is_some());
        let mut members = self.engines().filter(|(at, _)| is_member(at.node));
        members
            .try_for_each(|(_, engine)| checker.check_final_policy(engine))
            .map_err(Failure::Safety)?;
        cells.join(&checker.cells);
        cells.join(&tenants.shared.cells);
        Ok(tenants.shared.links.requests)
    }
}
