//! The HTTP gateways and their callers, with the [`GatewayChecker`].

use super::{Signal, Workload};
use crate::Report;
use crate::checkers::gateways::GatewayChecker;
use crate::checkers::gateways::locks::LockChecker;
use crate::clients::gateways::{GATEWAY_CONNECTIONS, Gateways};
use crate::layout::EngineId;
use crate::model::Model;
use crate::workload::names::GATEWAYS;
use crate::world::World;
use crate::world::conditions::HEARTBEAT;
use engine::ids::{ConnId, GroupId};
use engine::status::MachineStatus;
use engine::time::{Duration, Time};
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

/// The longest time between two steps, and so between two checks for overdue waits.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// The cap on the grace period that the lock checker adds to deadlines to allow for slow disks and
/// late messages.
const GRACE_MAX: Duration = Duration::from_secs(1);

pub(super) struct Http {
    gateways: Gateways,
    checker: Rc<RefCell<GatewayChecker>>,
    wake_at: Time,
}

impl Http {
    pub(super) fn new(world: &mut World) -> Http {
        let conditions = &world.conditions;
        let slow = if conditions.slow_node.is_some() { 20 } else { 1 };
        let step =
            Duration::from_micros(conditions.sync_micros_max * slow + conditions.late_micros_max);
        // The network loses 1 % of frames, and each loss can delay a commit until the next
        // heartbeat. Allow for two.
        let resend = HEARTBEAT * 2;
        let grace = (CHECK_EVERY + step * 8 + resend).min(GRACE_MAX);

        let shards = world.layout.shards;
        let checker = Rc::new(RefCell::new(GatewayChecker::new(LockChecker::new(shards, grace))));
        world.invariants.checkers.push(checker.clone());
        let gateways = Gateways::new(world.options.seed, shards, Rc::clone(&checker));
        Http { gateways, checker, wake_at: Time::ZERO }
    }
}

/// Counts what the gateways' callers have in a shard.
fn holdings(model: &Model) -> MachineStatus {
    model.shadow().holdings(|name| wire::name::namespace(name) == GATEWAYS.as_bytes())
}

fn messages(holdings: &MachineStatus) -> u64 {
    holdings.messages_ready + holdings.messages_in_flight + holdings.messages_delayed
}

fn has_leader_with_full_wal(world: &World, group: GroupId) -> bool {
    let leaders = world.replicas(group).filter(|(_, shard)| shard.raft().is_leader());
    let mut engines =
        leaders.filter_map(|(node, _)| world.engine(world.layout.engine_for(node, group)));
    engines.any(|engine| !engine.accepts_client_entries())
}

impl Workload for Http {
    fn connections(&self) -> Range<u32> {
        GATEWAY_CONNECTIONS
    }

    fn wake_at(&self) -> Time {
        self.wake_at
    }

    fn step(&mut self, world: &mut World) -> Result<(), String> {
        let now = world.now;
        self.gateways.run(now, world.is_faulty())?;
        for gateway in &mut self.gateways.all {
            world.transmit(gateway.conns.take_sends(|_| true));
        }

        self.wake_at =
            self.gateways.wake_at().clamp(now + Duration::from_micros(1), now + CHECK_EVERY);
        Ok(())
    }

    fn on_reply(
        &mut self,
        world: &mut World,
        _: EngineId,
        conn: ConnId,
        bytes: &[u8],
    ) -> Result<(), String> {
        self.gateways.get_mut(conn.index).on_bytes(conn.generation, bytes);
        self.wake_at = world.now;
        Ok(())
    }

    fn on_closed(&mut self, world: &mut World, at: EngineId, conn: ConnId) {
        self.gateways.get_mut(conn.index).on_closed(world.now, at, conn);
        self.wake_at = world.now;
    }

    fn on_signal(&mut self, world: &mut World, signal: Signal) {
        if let Signal::Crashed { node } = signal
            && world.is_faulty()
        {
            self.gateways.on_crash(world.now, node);
            self.wake_at = world.now;
        }
    }

    /// Checks that no lock wait or abandoned grant of the callers has outlasted its deadline.
    fn poll(&mut self, world: &mut World) -> Result<(), String> {
        let models = &world.invariants.models;
        if !world.is_faulty() {
            self.gateways
                .set_has_messages(models.iter().any(|model| messages(&holdings(model)) > 0));
        }

        let locks = &mut self.checker.borrow_mut().locks;
        for shard in 0..models.len() as u32 {
            if has_leader_with_full_wal(world, GroupId::of_shard(shard)) {
                locks.on_wal_full(world.now, shard);
            }
        }

        let mut engines = world.nodes.iter().flat_map(|node| &node.slots);
        let is_disturbed = world.available[..models.len()].contains(&false)
            || engines.any(|engine| world.now < engine.paused_until)
            || world.flood.is_some()
            || self.gateways.is_any_paused(world.now);
        locks.check_overdue(
            world.now,
            models.iter().map(|model| model.unavailable).collect(),
            is_disturbed,
        )
    }

    fn unfinished(&self, world: &World) -> Option<String> {
        if !self.gateways.are_finished() {
            return Some("callers or gateways are busy".into());
        }

        world.invariants.models.iter().find_map(|model| {
            let own = holdings(model);
            let left =
                [model.shadow().leases() as u64, own.locks, own.lock_waiters, messages(&own)];
            let shard = model.range.shard;
            (left != [0; 4])
                .then(|| format!("shard {shard} has leases, locks, waiters and messages: {left:?}"))
        })
    }

    fn finish(&mut self, _: &mut World, report: &mut Report) -> Result<(), String> {
        let checker = self.checker.borrow();
        report.cells.join(&checker.cells);
        report.operations += self.gateways.requests();
        checker.check_history()
    }
}
