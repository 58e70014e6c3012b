//! Collects the nodes' counters and the shards' busiest names at one point in time.

use crate::args::Common;
use crate::lock::history;
use crate::probes::probe_all;
use client::admin::Topology;
use client::locks::Busy;
use client::namespaces::Namespace;
use client::survey::{State, View, statuses};
use client::topic::Stats;
use client::{Client, Code, Error};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Instant;
use wire::Kind;
use wire::message::{CacheNamespaces, LockJournal, QueueList};

/// What a sample asks of the shards. A frame does not show these kinds: it would show itself.
pub const ASKED: [Kind; 3] = [LockJournal::KIND, QueueList::KIND, CacheNamespaces::KIND];
/// Queues and partitions that are listed round after round, at most.
const QUEUES_MAX: u64 = 10_000;

/// The cluster at one moment.
pub struct Sample {
    /// When the nodes were asked for their status.
    pub at: Instant,
    /// When the shards were asked for names: a second later, if a node is silent.
    pub listed_at: Instant,
    pub view: View,
    /// What each node that answers says of itself, by its id.
    pub statuses: BTreeMap<u32, Value>,
    pub locks: Listed<Busy>,
    pub queues: Listed<Stats>,
    pub namespaces: Listed<Namespace>,
}

/// Some names, or why they are not known.
pub type Listed<T> = Result<Vec<T>, String>;

/// Takes samples, whichever nodes answer.
pub struct Sampler {
    client: Client,
    /// The last one that was told.
    topology: Topology,
}

impl Sampler {
    pub fn connect(common: &Common) -> Result<Sampler, Error> {
        let topology = common.transport.topology(&common.servers)?;
        probe_all(&common.transport, &topology.nodes)?;
        Ok(Sampler { topology, client: common.connect()? })
    }

    pub fn take(&mut self) -> Sample {
        let transport = self.client.transport();
        let mut addresses: Vec<_> =
            self.topology.nodes.iter().map(|it| it.address.clone()).collect();
        // Where nobody answers, the nodes of before are shown as down.
        if let Ok(topology) = transport.topology_of(self.topology.cluster, &mut addresses) {
            self.topology = topology;
        }
        let (at, probes) = (Instant::now(), transport.probe_all(&self.topology.nodes));
        let view = View::new(&self.topology, &probes);
        let told = self.topology.nodes.iter().zip(statuses(&probes));
        let statuses = told.filter_map(|(node, status)| Some((node.id, status?))).collect();
        let client = &self.client;
        Sample {
            at,
            listed_at: Instant::now(),
            locks: list(&view, || history::all(client.locks().busiest())),
            queues: match queues(&statuses) {
                ..=QUEUES_MAX => list(&view, || client.topics().list("").wait()),
                _ => Err(format!("there are over {QUEUES_MAX}; see tercet queue ls")),
            },
            namespaces: list(&view, || client.cache().namespaces().list().wait()),
            view,
            statuses,
        }
    }
}

/// Asks the shards' leaders, unless that would only hold the round up until its deadline.
fn list<T>(view: &View, ask: impl FnOnce() -> Result<Vec<T>, Error>) -> Listed<T> {
    if view.groups.iter().skip(1).any(|shard| shard.state() >= State::NoLeader) {
        return Err(String::from("a shard has no leader"));
    }
    ask().map_err(|error| match error.code() {
        Some(Code::LevelTooLow) => String::from("the cluster's feature level is too low"),
        _ => error.to_string(),
    })
}

/// How many queues the leaders have.
fn queues(statuses: &BTreeMap<u32, Value>) -> u64 {
    let groups = statuses.values().flat_map(|status| rows(&status["groups"]));
    let led = groups.filter(|group| group["role"] == "leader");
    led.filter_map(|group| group["machine"]["queues"].as_u64()).sum()
}

/// Those of a list; none of what is no list.
pub fn rows(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
