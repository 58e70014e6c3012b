//! Checks a run with gateways. All times are the simulator's true time, not a node's clock.
//!
//! The reference model does not implement the requests that gateways send. Instead, the checker applies every committed
//! entry to its own copy of each shard's state machine, called the *shadow*. Replicas must have the same state as the
//! shadow.
//!
//! [`locks`] compares the shadow's waits and grants with what callers and gateways saw. This file checks writes with
//! idempotency keys and message deliveries. It also checks that no leases, locks, waiters or messages remain at the
//! end.

pub(crate) mod locks;

use super::shadows::Shadows;
use crate::workload::coverage::Coverage;
use engine::entry::{Entry, kind};
use engine::machine::{Applied, Machine, MachineConfig, View};
use engine::time::Time;
use locks::LockChecker;
use std::collections::BTreeMap;
use wire::message::{LockAcquireAs, LockConvertAs};
use wire::queues::Receipt;

/// Checks a run with gateways, by comparing what gateways and their callers report with the shadow state machines.
pub(crate) struct GatewayChecker {
    pub(crate) shadows: Shadows,
    pub(crate) locks: LockChecker,
    /// The first reply to each write with an idempotency key, by the name of the counter that the write increments.
    writes: BTreeMap<Vec<u8>, Option<u64>>,
    /// The deliveries, by shard, message id and delivery number.
    deliveries: BTreeMap<(u32, u64, u32), Delivery>,
    pub(crate) cells: Coverage,
}

/// A delivery that a caller received.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivery {
    pub(crate) received: Time,
    /// The time until which the message was guaranteed not to be delivered again.
    pub(crate) hidden_until: Time,
    /// Whether the caller's ack was confirmed.
    pub(crate) is_acked: bool,
}

impl GatewayChecker {
    pub(crate) fn new(config: MachineConfig, shards: u32, locks: LockChecker) -> GatewayChecker {
        let (writes, deliveries, cells) = Default::default();
        GatewayChecker { shadows: Shadows::new(config, shards), locks, writes, deliveries, cells }
    }

    /// Applies a shard's next committed entry.
    pub(crate) fn on_entry(
        &mut self,
        now: Time,
        shard: u32,
        entry: &Entry<'_>,
    ) -> Result<(), String> {
        let (applied, wakes) = self.shadows.apply(shard, entry)?;
        if let Applied::Done(outcome) = &applied
            && [LockAcquireAs::KIND, LockConvertAs::KIND].contains(&entry.header.kind)
        {
            self.locks.on_outcome(shard, outcome);
        }
        wakes.iter().for_each(|wake| self.locks.on_outcome(shard, &wake.outcome));
        if entry.header.kind == kind::DEADLOCK && !wakes.is_empty() {
            self.cells.add("cross-shard deadlock", "broken");
        }
        if entry.header.kind == kind::SPLIT_RESUME {
            self.locks.on_resumed(now);
        }
        self.locks.on_state(now, shard, &self.shadows.machines()[shard as usize], &mut self.cells)
    }

    /// Updates the checker for a split of `parent` that results in `layout`.
    pub(crate) fn fork(&mut self, parent: u32, layout: wire::layout::Layout) {
        self.shadows.fork(parent);
        self.locks.fork(parent, layout, &mut self.cells);
    }

    /// Records an attempt at a write with an idempotency key, and its reply if it got one. The write increments
    /// `counter`, which nothing else writes.
    pub(crate) fn on_write(&mut self, counter: &[u8], answer: Option<u64>) -> Result<(), String> {
        let first = self.writes.entry(counter.to_vec()).or_default();
        if let (Some(first), Some(answer)) = (*first, answer) {
            let counter = counter.escape_ascii();
            hold!(first == answer, "a keyed write to {counter} got {first}, and then {answer}");
        }
        *first = first.or(answer);
        Ok(())
    }

    pub(crate) fn on_delivery(
        &mut self,
        shard: u32,
        Receipt { id, number }: Receipt,
        delivery: Delivery,
    ) -> Result<(), String> {
        let earlier = self.deliveries.insert((shard, id, number), delivery);
        hold!(earlier.is_none(), "two callers got delivery {number} of message {id}");
        Ok(())
    }

    /// The number of messages in all queues.
    pub(crate) fn messages(&self) -> u64 {
        let all = self.shadows.machines().iter().map(Machine::status);
        all.map(|it| it.messages_ready + it.messages_in_flight + it.messages_delayed).sum()
    }

    /// Describes the first shard that still has leases, locks, waiters or messages. Returns `None` if no shard has any.
    pub(crate) fn leftovers(&self) -> Option<String> {
        self.shadows.machines().iter().enumerate().find_map(|(shard, machine)| {
            let (it, leases) = (machine.status(), machine.leases() as u64);
            let left =
                [leases, it.locks, it.lock_waiters, it.messages_ready + it.messages_in_flight];
            (left != [0; 4])
                .then(|| format!("shard {shard} has leases, locks, waiters and messages: {left:?}"))
        })
    }

    /// Runs the checks that need the whole history.
    pub(crate) fn check_history(&self) -> Result<(), String> {
        self.locks.check_history()?;
        for (counter, answer) in &self.writes {
            let shard = wire::name::shard(counter, self.shadows.machines().len() as u32);
            let machine = &self.shadows.machines()[shard as usize];
            let times = match machine.get(counter, machine.clock()) {
                View::Entry { value, .. } => value,
                _ => b"0",
            };
            hold!(
                times == b"1" || (times == b"0" && answer.is_none()),
                "a keyed write to {} was applied {} times, and answered with {answer:?}",
                counter.escape_ascii(),
                times.escape_ascii()
            );
        }
        let pairs = self.deliveries.iter().zip(self.deliveries.iter().skip(1));
        for ((&(shard, id, _), first), (_, next)) in
            pairs.filter(|((a, _), (b, _))| (a.0, a.1) == (b.0, b.1))
        {
            let what = format_args!("shard {shard}: message {id} was delivered again");
            hold!(!first.is_acked, "{what} after its ack");
            hold!(next.received >= first.hidden_until, "{what} while hidden: {first:?}, {next:?}");
        }
        Ok(())
    }
}
