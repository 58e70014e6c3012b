//! Runs the gateway workload: connects the gateways to the simulated network, and reports faults to the gateway
//! checker.

use super::World;
use super::events::{Event, Incoming};
use super::faults::HEARTBEAT;
use crate::checkers::gateways::GatewayChecker;
use crate::checkers::gateways::locks::LockChecker;
use crate::clients::driver::{Send, Sent};
use crate::clients::gateways::{FIRST_GATEWAY, Gateways};
use crate::layout::CLUSTER;
use crate::{Coverage, Failure};
use engine::ids::GroupId;
use engine::time::Duration;
use std::cell::RefCell;
use std::rc::Rc;

/// The longest time between two checks for overdue waits.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// The cap on the grace period that the lock checker adds to deadlines to allow for slow disks and late messages.
const GRACE_MAX: Duration = Duration::from_secs(1);

impl World {
    /// Adds the gateways, their callers and their checker.
    pub(super) fn schedule_gateways(&mut self) {
        let slow = if self.conditions.slow_node.is_some() { 20 } else { 1 };
        let step = Duration::from_micros(
            self.conditions.sync_micros_max * slow + self.conditions.late_micros_max,
        );
        let shards = self.layout.shards;
        // The network loses 1 % of frames, and each loss can delay a commit until the next heartbeat. Allow for two.
        let resend = HEARTBEAT * 2;
        let locks = LockChecker::new(shards, (CHECK_EVERY + step * 8 + resend).min(GRACE_MAX));
        let checker = GatewayChecker::new(self.restore_plan(CLUSTER).machine(), shards, locks);
        let checker = Rc::new(RefCell::new(checker));
        self.gateways = Some(Gateways::new(self.options.seed, shards, Rc::clone(&checker)));
        self.invariants.gateways = Some(checker);
        self.gateways_at = self.now;
    }

    /// Runs the gateways and callers that have work, and sends the gateways' frames.
    pub(super) fn step_gateways(&mut self) -> Result<(), Failure> {
        self.poll_overdue()?;
        let (now, is_faulty) = (self.now, self.is_faulty());
        let mut gateways = self.gateways.take().expect("only a run with gateways schedules them");
        gateways.run(now, is_faulty).map_err(Failure::Safety)?;
        for gateway in &mut gateways.all {
            for (to, conn) in gateway.conns.take_broken() {
                self.deliver(to, Incoming::Closed(conn));
            }
            for Send { to, conn, what } in gateway.conns.take_sends() {
                let Sent::Frame { frame, .. } = what else {
                    self.deliver(to, Incoming::Opened(conn));
                    continue;
                };
                gateway.last_arrival = gateway.last_arrival.max(now + self.delay());
                let incarnation = self.nodes[to.node as usize].incarnation;
                self.schedule(
                    gateway.last_arrival.since(now),
                    Event::Request { to, conn, incarnation, frame },
                );
            }
        }
        self.gateways_at =
            gateways.wake_at().clamp(now + Duration::from_micros(1), now + CHECK_EVERY);
        self.gateways = Some(gateways);
        Ok(())
    }

    pub(super) fn on_gateway_bytes(&mut self, id: u32, generation: u32, bytes: &[u8]) {
        let gateways = self.gateways.as_mut().expect("a gateway has connected");
        gateways.all[(id - FIRST_GATEWAY) as usize].on_bytes(generation, bytes);
        self.gateways_at = self.now;
    }

    /// Drops the gateways' connections to a node that has crashed or restarted. The node's own gateway may die too.
    pub(super) fn disconnect_gateways(&mut self, node: u32) {
        let is_down = !self.is_up(node) && self.is_faulty();
        let Some(gateways) = &mut self.gateways else { return };
        gateways.all.iter_mut().for_each(|gateway| gateway.forget(self.now, node));
        if is_down {
            gateways.on_crash(self.now, node);
        }
        self.gateways_at = self.now;
    }

    /// Checks that no lock wait or abandoned grant of the gateways' callers has outlasted its deadline.
    pub(super) fn check_gateway_waits(&self) -> Result<(), Failure> {
        let (Some(gateways), Some(checker)) = (&self.gateways, &self.invariants.gateways) else {
            return Ok(());
        };
        let mut engines = self.nodes.iter().flat_map(|node| &node.slots);
        let is_disturbed = self.available[..self.invariants.models.len()].contains(&false)
            || engines.any(|engine| self.now < engine.paused_until)
            || self.flood.is_some()
            || gateways.is_any_paused(self.now);
        let unavailable = self.invariants.models.iter().map(|model| model.unavailable).collect();
        let locks = &mut checker.borrow_mut().locks;
        for shard in 0..self.invariants.splits.layout.count() {
            if self.has_leader_with_full_wal(GroupId::of_shard(shard)) {
                locks.on_wal_full(self.now, shard);
            }
        }
        locks.check_overdue(self.now, unavailable, is_disturbed).map_err(Failure::Safety)
    }

    fn has_leader_with_full_wal(&self, group: GroupId) -> bool {
        self.replicas(group)
            .filter(|(_, shard)| shard.raft().is_leader())
            .filter_map(|(node, _)| self.engine(self.layout.engine_for(node, group)))
            .any(|engine| !engine.accepts_client_entries())
    }

    /// Describes the unfinished gateway work that keeps the run from ending, if there is any.
    pub(super) fn gateway_work_left(&self) -> Option<String> {
        let busy = (!self.gateways.as_ref()?.are_finished())
            .then(|| "callers or gateways are busy".into());
        busy.or_else(|| self.invariants.gateways.as_ref()?.borrow().leftovers())
    }

    /// Checks the history of the gateways' callers, and adds the cases that it covered to `cells`. Returns the number
    /// of requests.
    pub(super) fn check_gateways(&self, cells: &mut Coverage) -> Result<u64, Failure> {
        if let Some(checker) = &self.invariants.gateways {
            checker.borrow().check_history().map_err(Failure::Safety)?;
            cells.join(&checker.borrow().cells);
        }
        Ok(self.gateways.as_ref().map_or(0, Gateways::requests))
    }
}
