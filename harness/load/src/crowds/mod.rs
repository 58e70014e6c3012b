//! Benchmarks of latency and memory when very many clients wait for, hold or release something at
//! once.
//!
//! | part | what it measures |
//! |---|---|
//! | [`mod@wait_queue`] | ten thousand waiters get one lock in turn |
//! | [`deadlocks`] | deadlock detection across two shards and within one |
//! | [`near_caches`] | the write of a key that a thousand near caches hold |
//! | [`silence`] | ninety thousand sessions of one shard expire together |
//! | [`many`] | ten million locks are held, listed, and survive a failover |
//! | [`backlog`] | ten million queued messages, far more than fit in memory |
//! | [`restarts`] | a rolling restart during writes |
//! | [`mod@split`] | the split of a large shard during writes |
//! | [`watchers`] | lock latency with a thousand event streams and a scrape each second |
//!
//! The last four parts each have their own `tercet-bench` subcommand. Each part gets a new cluster,
//! so that the state of one does not slow the next.

pub mod backlog;
pub mod near_caches;
pub mod deadlocks;
pub mod wait_queue;
pub mod many;
pub mod restarts;
pub mod silence;
pub mod split;
pub mod stock;
pub mod watchers;

use crate::cluster::ask::{Ask, AskError};
use crate::cluster::{Cluster, ClusterError};
use serde::Serialize;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use wire::random::Random;
use wire::{Request, name};

/// The timeout for one reply.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// The number of requests in flight on a pipelined connection.
pub const PIPELINE_DEPTH: u64 = 128;

/// The reason that a benchmark has no result.
#[derive(Debug, thiserror::Error)]
pub enum CrowdError {
    /// The cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A node did not answer as it should.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// The client's call failed.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// An expectation of the benchmark was not met.
    #[error("{0}")]
    Broken(String),
}

/// A measured figure and its limit.
#[derive(Clone, Debug, Serialize)]
pub struct Figure {
    /// The figure's label, with its unit.
    pub what: String,
    /// The measured value.
    pub is: f64,
    /// The limit for the value.
    pub limit: Limit,
}

/// The bound that a measured figure must satisfy.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    /// The figure has no limit.
    None,
    /// An inclusive upper limit.
    AtMost(f64),
    /// An inclusive lower limit.
    AtLeast(f64),
}

impl Figure {
    /// Creates a figure without a limit.
    pub fn of(what: &str, is: f64) -> Figure {
        Figure { what: what.into(), is, limit: Limit::None }
    }

    /// Creates a figure with an upper limit.
    pub fn at_most(what: &str, is: f64, most: f64) -> Figure {
        Figure { limit: Limit::AtMost(most), ..Figure::of(what, is) }
    }

    /// Creates a figure with a lower limit.
    pub fn at_least(what: &str, is: f64, least: f64) -> Figure {
        Figure { limit: Limit::AtLeast(least), ..Figure::of(what, is) }
    }

    /// Returns true if the figure is within its limit.
    pub fn holds(&self) -> bool {
        match self.limit {
            Limit::None => true,
            Limit::AtMost(most) => self.is <= most,
            Limit::AtLeast(least) => self.is >= least,
        }
    }

    /// Formats the figure as one line of output.
    pub fn line(&self) -> String {
        let limit = match self.limit {
            Limit::None => String::new(),
            Limit::AtMost(most) => format!("   at most {most:.1}"),
            Limit::AtLeast(least) => format!("   at least {least:.0}"),
        };
        let missed = if self.holds() { "" } else { "   MISSED" };
        format!("{:<64} {:>12.1}{limit}{missed}", self.what, self.is)
    }
}

/// Sorts the values and returns the given percentile.
pub fn percentile(of: &mut [f64], percent: f64) -> f64 {
    of.sort_by(f64::total_cmp);
    let last = of.len().saturating_sub(1);
    let at = (last as f64 * percent / 100.0).round() as usize;
    of.get(at).copied().unwrap_or(f64::NAN)
}

/// Returns the milliseconds elapsed since `then`.
fn ms_since(then: Instant) -> f64 {
    then.elapsed().as_secs_f64() * 1e3
}

/// Returns a name that starts with `prefix` and hashes to `shard`.
fn name_in(shard: u32, shards: u32, prefix: &str) -> String {
    let mut names = (0..).map(|n: u32| format!("{prefix}-{n}"));
    let found = names.find(|name| name::shard(name.as_bytes(), shards) == shard);
    found.expect("numbers go on for ever")
}

/// Opens a connection to the leader of a shard.
fn to_leader(cluster: &mut Cluster, shard: u32, random: &mut Random) -> Result<Ask, CrowdError> {
    let topology = cluster.wait_leaders()?;
    let leader = topology.leader_of(shard).expect("it waited for the leaders");
    let address: SocketAddr = cluster.addresses()[leader as usize - 1];
    let id = std::array::from_fn(|_| random.u64(0..256) as u8);
    Ok(Ask::connect(address, 0, id, ANSWER_MAX)?.0)
}

/// Sends requests in pipelined batches and waits for their replies. Stops at the first refusal.
fn ask_all<'a>(
    ask: &mut Ask,
    shard: u32,
    requests: impl Iterator<Item = Request<'a>>,
) -> Result<(), CrowdError> {
    let mut requests = requests.peekable();
    while requests.peek().is_some() {
        let count = ask.send_all(shard, requests.by_ref().take(PIPELINE_DEPTH as usize))?;
        for _ in 0..count {
            ask.receive()?;
        }
    }
    Ok(())
}

/// Returns the number of lock grants in all shards of a node.
fn grants(cluster: &Cluster, node: u32) -> Option<u64> {
    fn sum(value: &serde_json::Value) -> u64 {
        match value {
            serde_json::Value::Object(fields) => {
                let own = fields.get("lock_grants").and_then(serde_json::Value::as_u64);
                own.unwrap_or(0) + fields.values().map(sum).sum::<u64>()
            }
            serde_json::Value::Array(values) => values.iter().map(sum).sum(),
            _ => 0,
        }
    }
    cluster.status(node).as_ref().map(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_is_compared_with_its_limit() {
        assert!(
            Figure::at_most("ms", 9.0, 10.0).holds() && !Figure::at_most("ms", 11.0, 10.0).holds()
        );
        assert!(
            Figure::at_least("/s", 11.0, 10.0).holds()
                && !Figure::at_least("/s", 9.0, 10.0).holds()
        );
        assert!(Figure::at_least("/s", 9.0, 10.0).line().ends_with("at least 10   MISSED"));
    }

    #[test]
    fn a_percentile_is_one_of_the_values() {
        let mut values: Vec<f64> = (0..=100).rev().map(f64::from).collect();
        assert_eq!(percentile(&mut values, 50.0), 50.0);
        assert_eq!(percentile(&mut values, 99.0), 99.0);
        assert_eq!(percentile(&mut [7.0], 99.0), 7.0);
    }
}
