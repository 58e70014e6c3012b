//! Takes the samples for `tercet top`: each node's counters, and the statistics of locks, queues
//! and cache namespaces.

use crate::args::Common;
use crate::lock::history;
use crate::probes::probe_all;
use client::admin::Topology;
use client::locks::Activity;
use client::namespaces::Namespace;
use client::survey::{State, View, statuses};
use client::topic::Stats;
use client::{Client, Code, Error};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Instant;
use wire::Kind;
use wire::message::{CacheNamespaces, LockJournal, QueueList};

/// The kinds of request that `top` sends to take a sample. They are omitted from the display, so
/// that `top` does not show its own traffic.
pub const SAMPLING_KINDS: [Kind; 3] = [LockJournal::KIND, QueueList::KIND, CacheNamespaces::KIND];
/// The maximum number of queues and topic partitions for which a sample fetches statistics. If the
/// cluster has more, the sample lists none.
const QUEUES_MAX: u64 = 10_000;

/// The cluster's status and counters at one point in time.
pub struct Sample {
    /// The time at which the nodes were asked for their status.
    pub probed_at: Instant,
    /// The time at which locks, queues and namespaces were listed. Listing follows the status
    /// requests, so this is a second later than `probed_at` if the request to an unresponsive node
    /// had to time out.
    pub listed_at: Instant,
    pub view: View,
    /// The status document of each responding node, by node ID.
    pub statuses: BTreeMap<u32, Value>,
    pub locks: Listed<Activity>,
    pub queues: Listed<Stats>,
    pub namespaces: Listed<Namespace>,
}

/// A listing, or the reason why it is unavailable.
pub type Listed<T> = Result<Vec<T>, String>;

/// Takes samples from the nodes that respond.
pub struct Sampler {
    client: Client,
    /// The most recently fetched topology.
    topology: Topology,
}

impl Sampler {
    pub fn connect(common: &Common) -> Result<Sampler, Error> {
        let topology = common.transport.topology(&common.servers)?;
        probe_all(&common.transport, &topology.nodes)?;
        Ok(Sampler { topology, client: common.connect()? })
    }

    /// Refreshes the topology, probes every node, and lists the locks, queues and namespaces.
    pub fn take(&mut self) -> Sample {
        let transport = self.client.transport();
        let mut addresses: Vec<_> =
            self.topology.nodes.iter().map(|it| it.address.clone()).collect();
        // If no node responds, the previously known nodes are shown as down.
        if let Ok(topology) = transport.topology_of(self.topology.cluster, &mut addresses) {
            self.topology = topology;
        }

        let probed_at = Instant::now();
        let probes = transport.probe_all(&self.topology.nodes);
        let view = View::new(&self.topology, &probes);
        let reported = self.topology.nodes.iter().zip(statuses(&probes));
        let statuses = reported.filter_map(|(node, status)| Some((node.id, status?))).collect();

        let client = &self.client;
        let listed_at = Instant::now();
        let locks = query_leaders(&view, || history::all(client.locks().busiest()));
        let queues = if queue_count(&statuses) <= QUEUES_MAX {
            query_leaders(&view, || client.topics().list("").wait())
        } else {
            Err(format!("there are over {QUEUES_MAX}; see tercet queue ls"))
        };
        let namespaces = query_leaders(&view, || client.cache().namespaces().list().wait());

        Sample { probed_at, listed_at, view, statuses, locks, queues, namespaces }
    }
}

/// Runs a query that goes to every shard's leader. If a shard has no leader, returns an error
/// without running it, because the query would stall the display until the request deadline.
fn query_leaders<T>(view: &View, query: impl FnOnce() -> Result<Vec<T>, Error>) -> Listed<T> {
    if view.groups.iter().skip(1).any(|shard| shard.state() >= State::NoLeader) {
        return Err(String::from("a shard has no leader"));
    }

    query().map_err(|error| match error.code() {
        Some(Code::LevelTooLow) => String::from("the cluster's feature level is too low"),
        _ => error.to_string(),
    })
}

/// The total number of queues, summed over the shard leaders.
fn queue_count(statuses: &BTreeMap<u32, Value>) -> u64 {
    let groups = statuses.values().flat_map(|status| rows(&status["groups"]));
    let led = groups.filter(|group| group["role"] == "leader");
    led.filter_map(|group| group["machine"]["queues"].as_u64()).sum()
}

/// The elements of a JSON array; empty for any other value.
pub fn rows(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
