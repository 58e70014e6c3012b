//! Checks the gateways and their callers. All times are the simulator's true time, not a node's
//! clock.
//!
//! The reference model does not implement the requests that gateways send. So [`locks`] compares
//! the waits and grants of each shard's shadow state machine with what callers and gateways saw.
//! This file checks writes with idempotency keys, and message deliveries.

pub(crate) mod locks;

use super::Checker;
use crate::model::Model;
use crate::workload::coverage::Coverage;
use engine::entry::{Entry, kind};
use engine::machine::{Applied, Machine, View};
use engine::time::Time;
use locks::LockChecker;
use std::collections::BTreeMap;
use wire::message::CacheOnce;
use wire::message::{LockAcquireAs, LockConvertAs};
use wire::queues::Receipt;

/// Checks a run with gateways, by comparing what gateways and their callers report with the shadow
/// state machines.
pub(crate) struct GatewayChecker {
    pub(crate) locks: LockChecker,
    /// The first reply to each write with an idempotency key, by the name of the counter that the
    /// write increments.
    writes: BTreeMap<Vec<u8>, Option<u64>>,
    /// The version with which each counter was created.
    counters: BTreeMap<Vec<u8>, u64>,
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
    pub(crate) fn new(locks: LockChecker) -> GatewayChecker {
        let (writes, counters, deliveries, cells) = Default::default();
        GatewayChecker { locks, writes, counters, deliveries, cells }
    }

    /// Records an attempt at a write with an idempotency key, and its reply if it got one. The
    /// write increments `counter`, which nothing else writes.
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

    /// Checks that a committed write with an idempotency key has incremented none of its counters
    /// for a second time. A counter may have been evicted since the first time, so its version is
    /// compared as well as its value.
    fn check_counters(&mut self, first: &[u8], shadow: &Machine) -> Result<(), String> {
        let Some(prefix) = first.strip_suffix(b"/0") else { return Ok(()) };
        for counter in [first.to_vec(), [prefix, b"/1"].concat()] {
            let View::Entry { value, version, .. } = shadow.get(&counter, shadow.clock()) else {
                continue;
            };
            let name = counter.escape_ascii().to_string();
            let first_version = *self.counters.entry(counter).or_insert(version);
            hold!(
                value == b"1" && version == first_version,
                "a keyed write to {name} was applied twice"
            );
        }
        Ok(())
    }

    /// Runs the checks that need the whole history.
    pub(crate) fn check_history(&self) -> Result<(), String> {
        self.locks.check_history()?;
        for (counter, answer) in &self.writes {
            hold!(
                answer.is_none() || self.counters.contains_key(counter),
                "a keyed write to {} was never applied, and answered with {answer:?}",
                counter.escape_ascii()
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

impl Checker for GatewayChecker {
    fn on_entry(&mut self, now: Time, entry: &Entry<'_>, model: &Model) -> Result<(), String> {
        let shard = model.range.shard;
        let kind = entry.header.kind;
        if let Applied::Done(outcome) = &model.topics.applied
            && [LockAcquireAs::KIND, LockConvertAs::KIND].contains(&kind)
        {
            self.locks.on_outcome(shard, outcome);
        }
        for wake in &model.topics.woken {
            self.locks.on_outcome(shard, &wake.outcome);
        }

        match kind {
            kind::DEADLOCK
                if model.topics.woken.iter().any(|wake| !model.lives(wake.session.0)) =>
            {
                self.cells.add("cross-shard deadlock", "broken");
            }
            kind::SPLIT_RESUME => self.locks.on_resumed(now),
            CacheOnce::KIND => {
                let write = CacheOnce::decode(entry.payload).map_err(|why| why.to_string())?;
                self.check_counters(write.name, model.shadow())?;
            }
            _ => {}
        }
        self.locks.on_state(now, shard, model.shadow(), &mut self.cells)
    }

    fn on_split(&mut self, parent: u32, layout: wire::layout::Layout) {
        self.locks.fork(parent, layout, &mut self.cells);
    }
}
