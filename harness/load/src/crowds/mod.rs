//! Crowds: what becomes of latency and memory when very many want, hold or leave something at one moment.
//!
//! | part | what it does |
//! |---|---|
//! | [`mod@line`] | ten thousand wait for one lock, and get it one after the other |
//! | [`deadlocks`] | transactions wait for each other, over two shards and within one |
//! | [`copies`] | a line is written of which a thousand agents have copies |
//! | [`silence`] | ninety thousand sessions of one shard fall silent together |
//! | [`many`] | ten million locks are held, listed, and outlive their leader |
//! | [`backlog`] | ten million messages wait, far more than fit in memory; it has a command of its own |
//! | [`restarts`] | all nodes are restarted under a client that writes; so has this |
//! | [`mod@split`] | a large shard is split under a client that writes; and this |
//! | [`watchers`] | a thousand streams of events and a scrape each second, beside locks; and this |
//!
//! Each part has a cluster of its own, so that none is slower for what another one left.

pub mod backlog;
pub mod copies;
pub mod deadlocks;
pub mod line;
pub mod many;
pub mod restarts;
pub mod silence;
pub mod split;
pub mod watchers;

use crate::cluster::ask::{Ask, AskError};
use crate::cluster::{Cluster, ClusterError};
use serde::Serialize;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use wire::random::Random;
use wire::{Request, name};

/// How long one answer may take.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// Requests under way on a connection that sends them together.
pub const TOGETHER: u64 = 128;

/// Why there is no figure.
#[derive(Debug, thiserror::Error)]
pub enum CrowdError {
    /// The cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A node did not answer as it should.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// The client's call failed.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// Something did not come to pass.
    #[error("{0}")]
    Broken(String),
}

/// One figure, and how much it may be.
#[derive(Clone, Debug, Serialize)]
pub struct Figure {
    /// What was measured, with its unit.
    pub what: String,
    /// What it came to.
    pub is: f64,
    /// What it is to be.
    pub limit: Limit,
}

/// What a figure is to be.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    /// Whatever it is.
    None,
    /// No more than this.
    AtMost(f64),
    /// No less than this.
    AtLeast(f64),
}

impl Figure {
    /// A figure that has no limit.
    pub fn of(what: &str, is: f64) -> Figure {
        Figure { what: what.into(), is, limit: Limit::None }
    }

    /// One that is to be at most so much.
    pub fn at_most(what: &str, is: f64, most: f64) -> Figure {
        Figure { limit: Limit::AtMost(most), ..Figure::of(what, is) }
    }

    /// One that is to be at least so much.
    pub fn at_least(what: &str, is: f64, least: f64) -> Figure {
        Figure { limit: Limit::AtLeast(least), ..Figure::of(what, is) }
    }

    /// Whether it is as it is to be.
    pub fn holds(&self) -> bool {
        match self.limit {
            Limit::None => true,
            Limit::AtMost(most) => self.is <= most,
            Limit::AtLeast(least) => self.is >= least,
        }
    }

    /// One line.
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

/// A value of which so many in a hundred are below.
pub fn percentile(of: &mut [f64], percent: f64) -> f64 {
    of.sort_by(f64::total_cmp);
    let last = of.len().saturating_sub(1);
    let at = (last as f64 * percent / 100.0).round() as usize;
    of.get(at).copied().unwrap_or(f64::NAN)
}

/// How long ago something was, in milliseconds.
fn ms_since(then: Instant) -> f64 {
    then.elapsed().as_secs_f64() * 1e3
}

/// A name that lives in a shard.
fn name_in(shard: u32, shards: u32, prefix: &str) -> String {
    let mut names = (0..).map(|n: u32| format!("{prefix}-{n}"));
    let found = names.find(|name| name::shard(name.as_bytes(), shards) == shard);
    found.expect("numbers go on for ever")
}

/// A connection to the leader of a shard.
fn to_leader(cluster: &mut Cluster, shard: u32, chance: &mut Random) -> Result<Ask, CrowdError> {
    let topology = cluster.wait_leaders()?;
    let leader = topology.leader_of(shard).expect("it waited for the leaders");
    let address: SocketAddr = cluster.addresses()[leader as usize - 1];
    let id = std::array::from_fn(|_| chance.u64(0..256) as u8);
    Ok(Ask::connect(address, 0, id, ANSWER_MAX)?.0)
}

/// Sends requests together, so many at a time, and waits for their answers. One that is refused ends it.
fn ask_all<'a>(
    ask: &mut Ask,
    shard: u32,
    requests: impl Iterator<Item = Request<'a>>,
) -> Result<(), CrowdError> {
    let mut requests = requests.peekable();
    while requests.peek().is_some() {
        let count = ask.tell_all(shard, requests.by_ref().take(TOGETHER as usize))?;
        for _ in 0..count {
            ask.hear()?;
        }
    }
    Ok(())
}

/// How many grants of locks a node has in all shards that it keeps.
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
    fn a_figure_says_whether_it_is_as_it_is_to_be() {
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
