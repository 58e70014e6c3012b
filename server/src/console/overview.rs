//! The cluster overview: the current status of every node, and the history of its counters.
//!
//! Each node is polled directly, so the overview also works without a majority.

use super::distribution::Distributions;
use super::limits::{CHANGES_MAX, OVERVIEW_EVERY, RATE_OVER};
use super::thinning::thin;
use crate::gateway::{Gateway, events};
use crate::http::sleep;
use crate::telemetry::status::{Facts, Gathered};
use askama::Template;
use client::Transport;
use client::admin::Topology;
use client::survey::{self, Growth, State, View, describe_skew};
use client::text::format_ranges;
use hyper::body::Bytes;
use serde_json::Value;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::layout::Layout;

/// The cluster's current state and recent history.
pub struct Overview {
    pub facts: Arc<Facts>,
    pub view: View,
    pub growth: Growth,
    /// The shard layout that this node knows.
    pub layout: Layout,
    /// The total cache budget of all shards, in bytes; `None` until the cluster stores it as a
    /// setting.
    pub cache_total_bytes: Option<u64>,
    /// Further details from each responding node's status, by node ID.
    pub nodes: BTreeMap<u32, NodeDetails>,
    /// The samples of recent polls, oldest first. The last is from this poll.
    pub history: VecDeque<Rc<Sample>>,
    /// The cluster's recent changes, newest first.
    pub changes: VecDeque<(Instant, String)>,
    pub health: Health,
    /// `health`, rendered as a server-sent event.
    pub event: Bytes,
}

/// The parts of a node's status document that the console shows.
pub struct NodeDetails {
    pub version: String,
    pub uptime: Duration,
    pub not_ready_because: Option<String>,
    /// The writes that the node refuses for lack of memory or disk space, and the remedy.
    shortage: Option<String>,
    /// The remedy if the disk has become the node's limit.
    pub disk_advice: Option<String>,
    /// The number of damaged files that the node has found since its start.
    damaged_files: u64,
    /// The address of the node's console.
    pub http: String,
    /// The URL scheme of the node's console.
    pub scheme: &'static str,
    pub connections: u64,
    /// The disk space of the WAL segments, and of the queues' page files.
    pub wal_bytes: u64,
    pub queue_file_bytes: u64,
    pub disk_free_bytes: Option<u64>,
    /// The node's resident anonymous memory. `None` if the node's release is too old to report
    /// memory and CPU time.
    pub memory_bytes: Option<u64>,
    /// Follower lag in log entries, keyed by Raft group and follower node. It covers the shards
    /// that this node leads.
    pub lags: BTreeMap<(u32, u32), u64>,
    /// The counters of the state machines and of near-cache tracking (`machine` and `copies` in
    /// `/status`), by name. Each is summed over the shards that this node leads.
    leader_counters: BTreeMap<String, u64>,
    counts: Counts,
}

/// A node counter whose rate the console shows.
#[derive(Clone, Copy)]
pub enum Counted {
    LockRequests,
    QueueRequests,
    CacheRequests,
    Hits,
    Misses,
    Invalidations,
    CpuMillis,
}

type Counts = [u64; 7];

/// The counters at one point in time.
pub struct Sample {
    pub at: Instant,
    pub distributions: Distributions,
    counts: BTreeMap<u32, Counts>,
}

/// The cluster's health, shown at the top of every page.
#[derive(Template)]
#[template(path = "console/health.html", whitespace = "minimize")]
pub struct Health {
    tone: &'static str,
    word: &'static str,
    troubles: Vec<String>,
}

/// Polls the cluster, and keeps the history between polls.
pub struct Poller {
    gateway: Rc<Gateway>,
    facts: Arc<Facts>,
    /// The view of the previous poll.
    previous_view: Option<View>,
    history: VecDeque<Rc<Sample>>,
    changes: VecDeque<(Instant, String)>,
}

impl Poller {
    /// Creates a poller that continues `history`.
    pub fn new(gateway: Rc<Gateway>, facts: Arc<Facts>, history: VecDeque<Rc<Sample>>) -> Poller {
        Poller { gateway, facts, previous_view: None, history, changes: VecDeque::new() }
    }

    /// Polls all nodes and returns a new overview. Every call but the first waits for
    /// [`OVERVIEW_EVERY`] beforehand.
    pub async fn poll(&mut self) -> Overview {
        let has_polled = self.previous_view.is_some();
        if has_polled {
            sleep(OVERVIEW_EVERY).await;
        }

        let serving = self.gateway.serving().expect("a node that has started stays so");
        let local_status = (serving.gather)().await;
        let polled_at = Instant::now();
        let distributions = Distributions::of(&local_status);

        // `view` has the nodes and their replicas, and `growth` has splits, zones and divergence.
        let (view, growth, details_by_node) =
            self.probe(topology(&self.facts, &local_status)).await;

        let counts =
            details_by_node.iter().map(|(node, details)| (*node, details.counts)).collect();
        self.record_sample(
            Sample { at: polled_at, distributions, counts },
            local_status.engines.len(),
        );
        self.record_changes(polled_at, &view);

        let health = Health::of(&view, &growth, &details_by_node);
        let health_event = events::event("health", &health.to_string());
        let layout = local_status.layout(&self.facts);

        // `local_status.nodes` is the meta shard's state, which also has the cluster's settings.
        let meta = &local_status.nodes;
        let cache_total_bytes = meta.has_settings().then(|| meta.settings().cache_total_bytes);
        Overview {
            facts: Arc::clone(&self.facts),
            view,
            growth,
            layout,
            cache_total_bytes,
            nodes: details_by_node,
            history: self.history.clone(),
            changes: self.changes.clone(),
            health,
            event: health_event,
        }
    }

    /// Thins out the older samples, and adds `sample` to the history. Its histograms come from
    /// `engines_answered` of this node's engines.
    fn record_sample(&mut self, mut sample: Sample, engines_answered: usize) {
        // Keep the previous histograms if an engine did not answer. A partial sum would cause a
        // spike when it answers again.
        let has_all_engines = engines_answered == self.facts.engines as usize;
        if !has_all_engines && let Some(previous) = self.history.back() {
            sample.distributions = previous.distributions.clone();
        }

        thin(&mut self.history, sample.at, |it| it.at);
        self.history.push_back(Rc::new(sample));
    }

    /// Adds the differences between the previous poll's view and `view` to the recent changes.
    fn record_changes(&mut self, at: Instant, view: &View) {
        let Some(before) = self.previous_view.replace(view.clone()) else { return };
        for change in changes(&before, view) {
            self.changes.push_front((at, change));
        }
        self.changes.truncate(CHANGES_MAX);
    }

    /// Fetches the status of all nodes on a blocking thread. If that thread cannot be started,
    /// every node is reported as unreachable.
    async fn probe(&self, topology: Topology) -> (View, Growth, BTreeMap<u32, NodeDetails>) {
        let asked = topology.clone();
        let transport = self.gateway.transport();
        let probed = self.gateway.blocking(move || probe_nodes(&transport, &asked)).await;

        probed.unwrap_or_else(|why| {
            let unasked = client::Error::Connect { tried: format!("it was not asked: {why}") };
            let view = View::new(&topology, &vec![Err(unasked); topology.nodes.len()]);
            (view, Growth::default(), BTreeMap::new())
        })
    }
}

impl Overview {
    /// Sums the `/status` counter called `name` over the leader replicas of all shards.
    pub fn sum_over_leaders(&self, name: &str) -> u64 {
        self.nodes.values().filter_map(|details| details.leader_counters.get(name)).sum()
    }

    /// The shards that have a leader.
    pub fn shards_with_leader(&self) -> Vec<u32> {
        shards(&self.view.groups(|group| group.leader.is_some()))
    }

    /// Returns one time window, as `(start, end)`, for each sample but the first. The window ends
    /// at that sample. It starts at the newest sample that is at least `over` older, or at the
    /// oldest sample if the history is too short.
    pub fn sample_windows(&self, over: Duration) -> impl Iterator<Item = (&Sample, &Sample)> {
        self.history.iter().skip(1).map(move |now| {
            let older = self.history.partition_point(|it| it.at + over <= now.at);
            (&*self.history[older.saturating_sub(1)], &**now)
        })
    }

    /// Computes a counter's per-second rate, summed over all nodes, at each sample in the history.
    pub fn rates(&self, counted: Counted) -> Vec<(Instant, f64)> {
        let rate = |(before, now): (&Sample, &Sample)| {
            let more = now.counts.iter().filter_map(|(node, counts)| {
                counts[counted as usize].checked_sub(before.counts.get(node)?[counted as usize])
            });
            (now.at, more.sum::<u64>() as f64 / (now.at - before.at).as_secs_f64())
        };
        self.sample_windows(RATE_OVER).map(rate).collect()
    }

    /// A node's recent CPU use, in percent of one core.
    pub fn cpu_percent(&self, node: u32) -> Option<f64> {
        self.nodes.get(&node)?.memory_bytes?;
        let (before, now) = self.sample_windows(RATE_OVER).last()?;
        let millis = |sample: &Sample| Some(sample.counts.get(&node)?[Counted::CpuMillis as usize]);
        let used = millis(now)?.checked_sub(millis(before)?)?;
        Some(used as f64 / 10.0 / (now.at - before.at).as_secs_f64())
    }
}

impl Health {
    fn of(view: &View, growth: &Growth, nodes: &BTreeMap<u32, NodeDetails>) -> Health {
        let troubles = Health::troubles(view, growth, nodes);
        let (tone, word) = match growth.state(view) {
            State::Settled | State::Moving if troubles.is_empty() && growth.split.is_some() => {
                ("info", "Splitting")
            }
            State::Settled if troubles.is_empty() => ("good", "Healthy"),
            State::Moving if troubles.is_empty() => ("info", "Rebalancing"),
            State::Settled | State::Moving | State::Degraded => ("warn", "Degraded"),
            State::NoLeader => ("bad", "No leader"),
            State::NoMajority => ("bad", "No majority"),
        };
        Health { tone, word, troubles }
    }

    /// Describes each problem of the nodes and the shards for display.
    fn troubles(
        view: &View,
        diagnostics: &Growth,
        nodes: &BTreeMap<u32, NodeDetails>,
    ) -> Vec<String> {
        let mut troubles = Vec::new();
        for node in view.nodes.iter().filter(|node| node.error.is_some()) {
            troubles.push(format!("Node {} at {} is not responding.", node.id, node.address));
        }

        for (state, what) in [
            (State::NoMajority, "Unavailable without a majority"),
            (State::NoLeader, "No leader at the moment"),
            (State::Degraded, "Available, with replicas missing"),
        ] {
            let affected = view.groups_in_state(state);
            if !affected.is_empty() {
                troubles.push(format!("{what}: {}.", name_groups(&affected)));
            }
        }

        for (group, diverged) in &diagnostics.diverged {
            let diverged = format_ranges(diverged);
            let shard = name_groups(&[*group]);
            troubles.push(format!("The state of {shard} has diverged on nodes {diverged}."));
        }

        for revert in diagnostics.reverts(view) {
            let intact = format_ranges(&revert.intact);
            troubles.push(format!(
                "Nodes {} were reverted, and lack acknowledged writes of {}. Nodes {intact} have them, and must not be replaced.",
                format_ranges(&revert.reverted),
                name_groups(&revert.groups)
            ));
        }

        troubles
            .extend(diagnostics.failures.iter().map(|(node, why)| format!("Node {node}: {why}.")));

        for (node, sickness) in &diagnostics.sick {
            troubles.push(format!("Node {node} is sick: {}.", sickness.cause));
        }
        for (node, peers) in &diagnostics.broken_links {
            for peer in peers {
                troubles.push(format!("Node {node} does not hear node {peer}."));
            }
        }
        for (node, ahead_ms) in &diagnostics.clocks_ahead_ms {
            troubles.push(format!("Node {node}: {}.", describe_skew(*ahead_ms)));
        }

        let lost = diagnostics.lost_majorities(view);
        if !lost.is_empty() {
            troubles.push(format!(
                "All nodes respond, but too few have a replica of {}. If their logs report damage, the cluster must be recovered.",
                name_groups(&lost)
            ));
        }

        for (node, details) in nodes {
            if let Some(shortage) = &details.shortage {
                troubles.push(format!("Node {node}: {shortage}."));
            }
            if details.damaged_files > 0 {
                troubles.push(format!(
                    "Node {node} has found damaged files since its start. Check its disk."
                ));
            }
        }
        troubles
    }
}

/// Names Raft groups for display: by shard number, or as the meta shard.
pub fn name_groups(groups: &[u32]) -> String {
    let own = groups.contains(&0).then(|| String::from("the meta shard"));
    let shards = match &shards(groups)[..] {
        [] => None,
        [shard] => Some(format!("shard {shard}")),
        shards => Some(format!("shards {}", format_ranges(shards))),
    };
    shards.into_iter().chain(own).collect::<Vec<_>>().join(" and ")
}

fn shards(groups: &[u32]) -> Vec<u32> {
    groups.iter().filter_map(|group| group.checked_sub(1)).collect()
}

/// Builds the cluster topology from the local node's view.
fn topology(facts: &Facts, gathered: &Gathered) -> Topology {
    let nodes = gathered.nodes.nodes().map(|it| client::Node {
        id: it.node.0,
        engines: it.engines,
        address: it.address.clone(),
    });
    let epoch = gathered.topology_epoch(facts);
    let cluster = facts.cluster.0;
    let shards = gathered.layout(facts).count();
    Topology { epoch, cluster, shards, nodes: nodes.collect(), placement: Vec::new() }
}

/// Fetches the status of all nodes, blocking the calling thread.
fn probe_nodes(
    transport: &Transport,
    topology: &Topology,
) -> (View, Growth, BTreeMap<u32, NodeDetails>) {
    let probes = transport.probe_all(&topology.nodes);
    let statuses = survey::statuses(&probes);
    let growth = Growth::new(&statuses);

    let statuses = topology.nodes.iter().zip(statuses);
    let details = statuses
        .filter_map(|(node, status)| Some((node.id, NodeDetails::of(&status?, &node.address))));
    (View::new(topology, &probes), growth, details.collect())
}

/// Describes how the nodes and the leaders differ between two views.
fn changes(before: &View, now: &View) -> Vec<String> {
    let mut changes = Vec::new();
    for node in &now.nodes {
        let Some(old) = before.node(node.id) else {
            changes.push(format!("Node {} joined", node.id));
            continue;
        };

        let was_up = old.error.is_none();
        let is_up = node.error.is_none();
        if was_up != is_up {
            let what = if is_up { "is responding again" } else { "stopped responding" };
            changes.push(format!("Node {} {what}", node.id));
        }
    }

    let gone = before.nodes.iter().filter(|node| now.node(node.id).is_none());
    changes.extend(gone.map(|node| format!("Node {} left", node.id)));

    // Report one change for each new leader, with all the groups that it took over.
    let mut by_new_leader = BTreeMap::<_, Vec<u32>>::new();
    for (old, new) in before.groups.iter().zip(&now.groups) {
        if old.leader != new.leader {
            by_new_leader.entry(new.leader).or_default().push(new.group);
        }
    }
    changes.extend(by_new_leader.into_iter().map(|(leader, affected)| match leader {
        Some(node) => format!("Node {node} leads {}", name_groups(&affected)),
        None => format!("No leader for {}", name_groups(&affected)),
    }));
    changes
}

impl NodeDetails {
    /// Extracts the details from a node's `/status` document. `address` is its advertised address.
    fn of(status: &Value, address: &str) -> NodeDetails {
        let wal_bytes = |wal: &Value| {
            let segments = number(&wal["segments_live"]) + number(&wal["segments_free"]);
            segments * number(&wal["segment_bytes"])
        };
        let text = |name: &str| status[name].as_str().map(String::from);

        NodeDetails {
            version: text("version").unwrap_or_default(),
            uptime: Duration::from_millis(number(&status["uptime_ms"])),
            not_ready_because: text("not_ready_because"),
            disk_advice: text("disk_advice"),
            http: console_address(&text("http").unwrap_or_default(), address),
            scheme: match status["security"]["mode"].as_str() {
                None | Some("open") => "http",
                Some(_) => "https",
            },
            damaged_files: number(&status["scrub"]["damaged_files"]),
            shortage: status["resources"]["shortage"].as_str().map(String::from),
            connections: sum_over(status, "cores", "/connections"),
            wal_bytes: rows(status, "journals").map(wal_bytes).sum(),
            queue_file_bytes: sum_over(status, "groups", "/pages/file_bytes"),
            disk_free_bytes: status["disk_free_bytes"].as_u64(),
            memory_bytes: status["resident_anon_bytes"].as_u64(),
            lags: follower_lags(status),
            leader_counters: led_counters(status),
            counts: counts(status),
        }
    }
}

/// Reads a node's counters from its status document, in the order of the variants of `Counted`.
fn counts(status: &Value) -> Counts {
    [
        sum_over(status, "cores", "/frames_in/lock"),
        sum_over(status, "cores", "/frames_in/queue"),
        sum_over(status, "cores", "/frames_in/cache"),
        sum_over(status, "groups", "/machine/line_hits"),
        sum_over(status, "groups", "/machine/line_misses"),
        sum_over(status, "groups", "/copies/invalidations"),
        number(&status["cpu_ms"]),
    ]
}

/// Sums the number at the JSON `pointer` over the rows of the array `list` in a status document.
fn sum_over(status: &Value, list: &str, pointer: &str) -> u64 {
    rows(status, list).filter_map(|row| row.pointer(pointer)).map(number).sum()
}

/// Sums each counter of the state machines and of near-cache tracking over the groups that a node
/// leads.
fn led_counters(status: &Value) -> BTreeMap<String, u64> {
    let mut sums = BTreeMap::new();
    for group in led_groups(status) {
        let sections = ["machine", "copies"].into_iter().filter_map(|it| group[it].as_object());
        for (name, value) in sections.flatten() {
            *sums.entry(name.clone()).or_default() += number(value);
        }
    }
    sums
}

/// Returns the number of committed entries that each follower lacks, by group and follower.
fn follower_lags(status: &Value) -> BTreeMap<(u32, u32), u64> {
    let mut lags = BTreeMap::new();
    for group in led_groups(status) {
        for peer in rows(group, "peers") {
            let lag = number(&group["commit"]).saturating_sub(number(&peer["match_index"]));
            lags.insert((number(&group["group"]) as u32, number(&peer["node"]) as u32), lag);
        }
    }
    lags
}

fn led_groups(status: &Value) -> impl Iterator<Item = &Value> {
    rows(status, "groups").filter(|group| group["serves"] == true)
}

/// Reads a number of a status document. A missing number counts as 0.
fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

fn rows<'a>(of: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    of[list].as_array().into_iter().flatten()
}

/// Returns the address for a link to a node's console, given the node's HTTP listen address and its
/// advertised `address`. A wildcard host in `http` is replaced with the advertised host. The result
/// is empty if `http` is a loopback address and `address` is not, because other hosts cannot reach
/// that console.
fn console_address(http: &str, address: &str) -> String {
    let is_local = address.parse().is_ok_and(|it: SocketAddr| it.ip().is_loopback());
    match (http.parse::<SocketAddr>(), address.rsplit_once(':')) {
        (Ok(http), Some((host, _))) if http.ip().is_unspecified() => {
            format!("{host}:{}", http.port())
        }
        (Ok(http), _) if http.ip().is_loopback() && !is_local => String::new(),
        _ => String::from(http),
    }
}
