//! The Redis port's own code, and its callers: the front, staged transactions and the converter.
//!
//! Their connections stall or break, and an operator changes the layout. The callers check that:
//!
//! - A pipeline takes effect in order, and a command that is reported as not applied has no effect
//!   ([callers]).
//! - A lock has one holder, and keeps its token and its TTL across conversions ([callers]).
//! - No transaction or script sees a part of another, reads a stale counter, or overwrites an
//!   increment ([callers], [bank]).
//! - A flush is atomic, and keys are counted correctly ([flusher]).
//! - Collections of all types behave as their model does ([collections]).
//! - Blocked pops lose and repeat no job ([jobs]), and subscribers no message ([channels]).

mod bank;
mod callers;
mod channels;
mod collections;
mod converter;
mod flusher;
pub(crate) mod interpreter;
mod jobs;
mod port;
mod staging;
mod tasks;
mod users;
pub(crate) mod wires;

use crate::Coverage;
use bank::Teller;
use callers::Caller;
use channels::{Messages, Publisher, Subscriber};
use collections::Collector;
use converter::Converter;
use engine::machine::meta::Meta;
use engine::time::{Duration, Time};
use flusher::Flusher;
use jobs::{Consumer, Jobs, Producer};
use port::Port;
use resp::staged::Support;
use std::collections::BTreeSet;
use users::User;
use wire::cache::redis::{Epoch, Phase};
use wire::cluster::Change;
use wire::random::Random;
use wires::Network;

/// Two nodes' Redis ports, with their callers.
pub(crate) struct RedisPorts {
    pub shared: Shared,
    pub network: Network,
    ports: Vec<Port>,
    tellers: Vec<Teller>,
    converters: Vec<Converter>,
    flusher: Flusher,
}

/// The state that the clients and their checks share.
pub(crate) struct Shared {
    pub rng: Random,
    pub cells: Coverage,
    pub operations: u64,
    /// The newest epoch on any node.
    pub epoch: Epoch,
    /// The requests of the newest feature level on any node.
    support: Support,
    counter: Counter,
    /// The number of the lock in use, and the caller that is known to hold it.
    lock: u64,
    holder: Option<usize>,
    /// The time from which collections and channels are used. They prevent conversions.
    collections_from: Time,
    jobs: Jobs,
    messages: Messages,
    /// True once the clients must start nothing new.
    pub rests: bool,
}

/// The data of a run.
pub(crate) struct Variant {
    /// The number of keys that a large transaction changes, and that a flush deletes.
    pub accounts: usize,
    pub flushed: usize,
    /// The bound on the elements of a collection.
    pub elements: u32,
    /// The time from which collections are used, or `Time::MAX`.
    pub collections_from: Time,
    /// True if jobs wait in a sorted set, and false if in a list.
    pub has_sorted_jobs: bool,
}

/// The results of the acknowledged increments of one key.
#[derive(Default)]
struct Counter(BTreeSet<i64>);

/// A server's knowledge of the epoch, which may be seconds old.
#[derive(Default)]
struct View {
    epoch: Epoch,
    look_at: Time,
}

impl RedisPorts {
    pub fn new(rng: Random, variant: &Variant) -> RedisPorts {
        let &Variant { accounts, flushed, elements, collections_from, has_sorted_jobs } = variant;
        let mut shared = Shared {
            rng,
            cells: Coverage::default(),
            operations: 0,
            epoch: Epoch::default(),
            support: Support::Holds,
            counter: Counter::default(),
            lock: 0,
            holder: None,
            collections_from,
            jobs: Jobs::new(has_sorted_jobs),
            messages: Messages::default(),
            rests: false,
        };

        let port = |number: usize| {
            let caller = |at| Box::new(Caller::new(3 * number + at, at == 0)) as Box<dyn User>;
            let later_users: Vec<Box<dyn User>> = vec![
                Box::new(Collector::new(number, elements)),
                Box::new(Consumer::default()),
                Box::new(Consumer::default()),
                Box::new(Subscriber::new(number == 0)),
                if number == 0 {
                    Box::new(Producer::default())
                } else {
                    Box::new(Publisher::default())
                },
            ];
            Port::new((0..3).map(caller).collect(), later_users, &mut shared.rng)
        };
        let ports = [0, 1].map(port).into();
        let tellers = (0..2).map(|_| Teller::new(accounts, &mut shared)).collect();
        let converters = (0..2).map(|_| Converter::new(&mut shared)).collect();
        let flusher = Flusher::new(flushed, &mut shared);
        RedisPorts { shared, network: Network::default(), ports, tellers, converters, flusher }
    }

    /// Runs all clients. `metas` has each running node's knowledge of the cluster. Returns the
    /// lists of changes that the converters ask of the meta shard.
    pub fn step(&mut self, metas: &[&Meta]) -> Result<Vec<Vec<Change>>, String> {
        self.note_epoch(metas);

        let RedisPorts { shared, network, .. } = self;
        self.ports.iter_mut().try_for_each(|port| port.step(network, shared))?;
        self.tellers.iter_mut().try_for_each(|teller| teller.step(network, shared))?;
        self.flusher.step(network, shared)?;
        Ok(self.converters.iter_mut().filter_map(|it| it.step(network, shared, metas)).collect())
    }

    fn note_epoch(&mut self, metas: &[&Meta]) {
        let before = self.shared.epoch;
        let epoch = metas.iter().map(|meta| meta.resp_layout().epoch).fold(before, Epoch::max);
        self.shared.epoch = epoch;
        if metas.iter().any(|meta| meta.level().rules().steps) {
            self.shared.support = Support::Steps;
        }

        let cells = &mut self.shared.cells;
        match (before.phase(), epoch.phase()) {
            (Phase::Moving, Phase::Serving) => {
                cells.add("conversion", &format!("to {}", epoch.layout()))
            }
            (Phase::Moving, Phase::Moving) if epoch != before => {
                cells.add("conversion", "turned back")
            }
            _ => {}
        }
    }

    /// True if every caller has had a reply after `since`, and a large transaction has read all
    /// accounts.
    pub fn are_served(&self, since: Time) -> bool {
        self.ports.iter().all(|port| port.are_served(since))
            && self.tellers.iter().any(|teller| teller.audited_at > since)
    }

    /// True if a transaction has not ended, and so may still add data.
    pub fn has_open_transaction(&self) -> bool {
        !self.tellers.iter().all(Teller::is_idle) || !self.flusher.is_idle()
    }

    /// The number of acknowledged jobs that must still be delivered.
    pub fn count_due_jobs(&self) -> usize {
        self.shared.jobs.count_due()
    }

    /// Describes the result of a converter's last step.
    pub fn describe_conversion(&self) -> String {
        format!("{:?}", self.converters[0].last)
    }
}

impl Counter {
    /// The highest result so far.
    fn floor(&self) -> i64 {
        self.0.last().copied().unwrap_or(0)
    }

    /// Checks the result of an increment that began when the floor was `floor`.
    fn on_increment(&mut self, floor: i64, count: i64) -> Result<(), String> {
        hold!(
            count > floor && self.0.insert(count),
            "an increment was lost: one that began after {floor} gave {count}"
        );
        Ok(())
    }
}

impl View {
    fn follow(&mut self, now: Time, shared: &mut Shared) -> Epoch {
        if self.look_at <= now || !self.epoch.is_serving() {
            self.epoch = shared.epoch;
            self.look_at = now + Duration::from_millis(shared.rng.u64(..1_500));
        }
        self.epoch
    }

    fn refresh(&mut self) {
        self.look_at = Time::ZERO;
    }
}
