//! A gateway that fills a database of its own, and then flushes, changes and counts it at once.
//!
//! It checks that a flush is atomic, that later writes survive it, and that `DBSIZE` agrees.

use super::staging::Gateway;
use super::tasks::Runner;
use super::wires::{CALLER_CONNECTIONS, Network};
use super::{Shared, View};
use crate::workload::names::FLUSHED_DATABASE;
use engine::limits::FLUSHED_PER_ENTRY_MAX;
use engine::time::{Duration, Time};
use futures_lite::future::zip;
use resp::staged::Support;
use resp::{Reply, databases, errors};
use wire::cache::redis::KeyLayout;

pub(super) struct Flusher {
    runner: Runner<Result<Findings, Reply>>,
    view: View,
    /// The number of keys that each round writes. Their names start with the round's number.
    keys: usize,
    round: u64,
    /// True once a request has had an unknown outcome, and so may take effect at any time.
    is_unsure: bool,
    next_at: Time,
}

/// The replies of a round, in which each key first has the value 1.
#[derive(Debug)]
struct Findings {
    /// The first key's value and the last one's increment, from one group beside the flush.
    first: i64,
    last: i64,
    /// The number of keys, also beside the flush.
    count_beside: u64,
    /// The number of keys and the sum of their values, after the flush.
    count: u64,
    sum: i64,
}

impl Flusher {
    pub fn new(keys: usize, shared: &mut Shared) -> Flusher {
        Flusher {
            runner: Runner::new(&mut shared.rng, CALLER_CONNECTIONS),
            view: View::default(),
            keys,
            round: 0,
            is_unsure: false,
            next_at: Time::ZERO,
        }
    }

    /// True if no round is running.
    pub fn is_idle(&self) -> bool {
        self.runner.is_idle()
    }

    pub fn step(&mut self, network: &mut Network, shared: &mut Shared) -> Result<(), String> {
        let epoch = self.view.follow(network.now, shared);
        let may_flush = epoch.is_serving()
            && epoch.layout() == KeyLayout::Single
            && shared.support == Support::Steps;
        if may_flush && self.runner.is_idle() && self.next_at <= network.now && !shared.rests {
            self.round += 1;
            let client = self.runner.client.clone();
            let gateway = Gateway { client, support: Support::Steps, epoch };
            self.runner.start(run_round(gateway, self.round, self.keys));
        }

        let Some(result) = self.runner.step(network) else { return Ok(()) };
        let pause_ms = shared.rng.u64(..300 + self.keys as u64);
        self.next_at = network.now + Duration::from_millis(pause_ms);
        match result {
            Ok(findings) => self.check(&findings, shared),
            Err(error) => {
                self.is_unsure |= errors::is_timeout(&error);
                self.view.refresh();
                Ok(())
            }
        }
    }

    fn check(&self, findings: &Findings, shared: &mut Shared) -> Result<(), String> {
        let &Findings { first, last, count_beside, count, sum } = findings;
        hold!(last == first + 1, "a group saw a part of a flush: {findings:?}");

        // The incremented key is left if the group followed the flush.
        let left = i64::from(first == 0);
        hold!(sum <= left, "a flush has left keys: {findings:?}");
        if !self.is_unsure {
            hold!(sum == left, "a flush has removed a later write: {findings:?}");
            let is_counted = count.cast_signed() == left
                && (count_beside <= 1 || count_beside >= self.keys as u64);
            hold!(is_counted, "flushed keys are miscounted: {findings:?}");
        }

        let is_large = self.keys > FLUSHED_PER_ENTRY_MAX;
        shared.cells.add("flush", if is_large { "over several entries" } else { "in one entry" });
        Ok(())
    }
}

async fn run_round(gateway: Gateway, round: u64, keys: usize) -> Result<Findings, Reply> {
    let on_key = |command: &str, at: usize| format!("{command} {round}.{at}");
    gateway.transact(FLUSHED_DATABASE, (0..keys).map(|at| on_key("INCR", at))).await?;

    let Gateway { client, epoch, .. } = &gateway;
    let count_keys = || databases::count_keys(client, || client.layout(), *epoch, FLUSHED_DATABASE);
    let flush = databases::flush(client, *epoch, FLUSHED_DATABASE..FLUSHED_DATABASE + 1);
    let lines = [on_key("GET", 0), on_key("INCR", keys - 1)];
    let group = gateway.transact_in_shard(FLUSHED_DATABASE, lines.into_iter());
    let ((flushed, replies), count_beside) = zip(zip(flush, group), count_keys()).await;

    // If both fail, an unknown outcome matters more.
    let failures = flushed.err().into_iter().chain(replies.clone().err());
    failures.max_by_key(errors::is_timeout).map_or(Ok(()), Err)?;
    let replies = replies?;

    let count = count_keys().await?;
    let values = gateway.transact(FLUSHED_DATABASE, (0..keys).map(|at| on_key("GET", at))).await?;
    Ok(Findings {
        first: replies[0],
        last: replies[1],
        count_beside: count_beside?,
        count,
        sum: values.iter().sum(),
    })
}
