//! The native clients of locks, plain queues and the cache. The reference model checks each of
//! their replies.

use super::{FIRST_STEP, Signal, Workload};
use crate::Report;
use crate::checkers::history;
use crate::checkers::specs::Room;
use crate::clients::Clients;
use crate::layout::EngineId;
use crate::model::Model;
use crate::workload::calls::lock_name;
use crate::world::World;
use engine::ids::{ConnId, GroupId};
use engine::time::{Duration, Time};
use std::collections::BTreeSet;
use std::ops::Range;

pub(super) struct Native {
    clients: Clients,
    /// The time of each client's next step. A client's position is also its connection index.
    steps: Vec<Time>,
}

impl Native {
    pub(super) fn new(world: &World) -> Native {
        let seed = world.options.seed ^ 0x636c_6965_6e74_7300;
        let load = world.conditions.load;
        let nodes = world.nodes.len() as u32;
        let clients =
            Clients::new(seed, world.conditions.value_bytes_max, nodes, world.layout, load);
        Native { clients, steps: vec![FIRST_STEP; load.clients as usize] }
    }

    /// Sends a client's pending frames, and plans its next step.
    fn send(&mut self, world: &mut World, client: u32) {
        let unreachable = self.out_of_reach(world, client);
        world.transmit(self.clients.take_sends(client, world.now, unreachable));
        self.plan_step(world.now, client);
    }

    fn plan_step(&mut self, now: Time, client: u32) {
        let due = self.clients.wake_at(client).max(now + Duration::from_micros(1));
        let planned = &mut self.steps[client as usize];
        *planned = due.min(*planned);
    }

    /// The engine that a client must not reach while a fault cuts it off from a split's child
    /// shard. This is the engine that leads the child.
    ///
    /// Returns `None` if the client is not cut off, the child has no leader, the same engine also
    /// leads the parent, or the fault phase is over.
    fn out_of_reach(&self, world: &World, client: u32) -> Option<EngineId> {
        let shards = self.clients.cut_off(client, world.now)?;
        let [parent, child] = shards.map(|shard| world.leading_engine(GroupId::of_shard(shard)));
        child.filter(|_| child != parent && world.is_faulty())
    }

    /// Shortens the intervals in `history.holds` for locks that were force-released, or resumed by
    /// another client. Each such interval must end when the lock was taken, even if its client
    /// noticed only later. Otherwise it would overlap with the next holder's interval, and fail the
    /// check of mutual exclusion.
    fn end_taken_holds(&mut self, models: &[Model]) {
        for hold in &mut self.clients.history.holds {
            let name = lock_name(hold.lock);
            let taken_at = models.iter().find_map(|model| model.taken_at(&name, hold.fence));
            hold.to = taken_at.map_or(hold.to, |at| hold.to.min(at));
        }
    }
}

impl Workload for Native {
    fn connections(&self) -> Range<u32> {
        0..self.steps.len() as u32
    }

    fn wake_at(&self) -> Time {
        self.steps.iter().copied().fold(Time::MAX, Time::min)
    }

    fn step(&mut self, world: &mut World) -> Result<(), String> {
        for client in self.connections() {
            if self.steps[client as usize] <= world.now {
                self.steps[client as usize] = Time::MAX;
                self.clients.on_time(world.now, client)?;
                self.send(world, client);
            }
        }
        Ok(())
    }

    fn on_reply(
        &mut self,
        world: &mut World,
        _: EngineId,
        conn: ConnId,
        bytes: &[u8],
    ) -> Result<(), String> {
        let models = &mut world.invariants.models;
        self.clients.on_bytes(world.now, conn.index, conn.generation, bytes, models)?;
        self.send(world, conn.index);
        Ok(())
    }

    fn on_closed(&mut self, world: &mut World, at: EngineId, conn: ConnId) {
        self.clients.on_closed(world.now, at, conn);
        self.plan_step(world.now, conn.index);
    }

    fn on_signal(&mut self, world: &mut World, signal: Signal) {
        match signal {
            Signal::TwoLeaders(leaders) => {
                self.clients.use_two_leaders(leaders);
                self.steps.fill(world.now);
            }
            Signal::CutOffFromChild { until } => {
                self.clients.cut_off_from_child(world.invariants.splits.layout, until)
            }
            Signal::Resumed { shard } => {
                self.clients.list_at_once(world.now, shard);
                self.steps.fill(world.now);
            }
            Signal::FaultsEnded => self.clients.finish(),
            Signal::Crashed { .. } | Signal::Converged => {}
        }
    }

    fn poll(&mut self, world: &mut World) -> Result<(), String> {
        if world.layout.target == world.layout.shards {
            return Ok(());
        }
        self.clients.on_layout(world.now, world.invariants.splits.layout, &world.invariants.models)
    }

    fn unfinished(&self, _: &World) -> Option<String> {
        (!self.clients.are_finished()).then(|| self.clients.unfinished())
    }

    fn finish(&mut self, world: &mut World, report: &mut Report) -> Result<(), String> {
        let models = &world.invariants.models;
        self.end_taken_holds(models);

        let evicted =
            BTreeSet::from_iter(models.iter().flat_map(|model| &model.evicted_values).copied());
        let room = match world.conditions.load.evicts {
            true => Room::Scarce,
            false if world.options.features.are_modelled() => Room::Enough,
            false => Room::Shared(&evicted),
        };
        let history = &self.clients.history;
        history::check(history, world.conditions.clocks_off_millionths_max.unsigned_abs(), room)?;

        report.operations += history.records.len() as u64;
        report.too_new = history.too_new;
        report.cells.join(&history.cells);
        Ok(())
    }
}
