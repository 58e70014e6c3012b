//! A large cluster of real engines, for counting messages, bytes and replica moves as the number of
//! nodes grows.
//!
//! The network and the disks take a fixed time and lose nothing, so that the counts are exact.
//! Random faults are the job of the seeded runs in `world`. A run has these phases, with a writer
//! for each shard throughout:
//!
//! 1. Nine tenths of the nodes bootstrap the cluster with half of the shards, in three zones.
//! 2. The other nodes join, and replicas move to them.
//! 3. Every shard is split.
//! 4. Traffic is counted without load, and then under load.
//! 5. One zone fails, and every shard must go on taking writes. Then the zone returns.
//!
//! At the end, every replica must hold each writer's last acknowledged value.

mod nodes;
mod writers;

use engine::ids::GroupId;
use engine::time::{Duration, Time};
use nodes::{Nodes, Traffic, ZONES};
use std::fmt;
use wire::message::{ClusterSplit, Done, NodeAdd};
use writers::Writers;

/// The number of shards for each node, after the split.
const SHARDS_PER_NODE: u32 = 10;
/// The time over which traffic is counted.
const WINDOW: Duration = Duration::from_secs(4);
/// The time between two writes of a writer: `FAST` while traffic under load is counted, and `SLOW`
/// in the other phases.
const FAST: Duration = Duration::from_millis(100);
const SLOW: Duration = Duration::from_secs(2);
/// The time limit for each phase of the fleet simulation.
const PHASE_MAX: Duration = Duration::from_secs(120);

/// The measurements of one run.
#[derive(Clone, Debug)]
pub struct FleetReport {
    /// The number of nodes.
    pub nodes: u32,
    /// The number of shards, after the split.
    pub shards: u32,
    /// The number of messages between nodes per write, excluding idle traffic.
    pub messages_per_write: f64,
    /// The bytes sent between nodes per write, excluding idle traffic.
    pub bytes_per_write: f64,
    /// The number of messages that an idle node sends per second.
    pub idle_messages: f64,
    /// The bytes that an idle node sends per second.
    pub idle_bytes: f64,
    /// The number of replicas that moved when the last tenth of the nodes joined, divided by the
    /// number of new nodes.
    pub moves_per_new_node: f64,
    /// The number of replicas that moved during the split, divided by the number of nodes.
    pub moves_per_node_in_split: f64,
    /// The minimum and maximum number of replicas per node, after the split.
    pub replicas: (usize, usize),
    /// The time that the split of all shards took.
    pub split_took: Duration,
    /// The time from the failure of a zone until every shard had accepted a write again.
    pub zone_failover: Duration,
}

struct Fleet {
    nodes: Nodes,
    writers: Writers,
}

/// Runs a cluster of `size` nodes, at least 3.
///
/// # Errors
/// A phase did not end, or an acknowledged write is missing.
pub fn run_fleet(size: u32) -> Result<FleetReport, String> {
    let (shards, initial_members) = (size * SHARDS_PER_NODE, size - size / 10);
    let nodes = Nodes::bootstrap(initial_members, shards / 2);
    let mut fleet = Fleet { nodes, writers: Writers::new(shards, SLOW) };
    fleet.until("the bootstrap", |it| it.nodes.is_placed(shards / 2))?;

    let before = fleet.nodes.moves;
    for _ in initial_members..size {
        fleet.add_node()?;
    }
    fleet.until("the rebalancing", |it| it.nodes.is_placed(shards / 2))?;
    let joined = fleet.nodes.moves - before;

    let (before, began) = (fleet.nodes.moves, fleet.nodes.now);
    fleet.ask_meta(&ClusterSplit { shards }.into())?;
    fleet.until("the split", |it| it.nodes.layout.count() == shards)?;
    let split_took = fleet.nodes.now.since(began);
    fleet.until("the moves after the split", |it| it.nodes.is_placed(shards))?;
    let split_moves = fleet.nodes.moves - before;

    let (idle, _) = fleet.count(None);
    let (loaded, writes) = fleet.count(Some(FAST));
    let zone_failover = fleet.fail_zone(shards)?;
    fleet.count(None);
    fleet.writers.check(&fleet.nodes)?;

    let node_seconds = f64::from(size) * WINDOW.as_secs_f64();
    Ok(FleetReport {
        nodes: size,
        shards,
        messages_per_write: (loaded.messages - idle.messages) as f64 / writes as f64,
        bytes_per_write: (loaded.bytes - idle.bytes) as f64 / writes as f64,
        idle_messages: idle.messages as f64 / node_seconds,
        idle_bytes: idle.bytes as f64 / node_seconds,
        moves_per_new_node: joined as f64 / f64::from((size - initial_members).max(1)),
        moves_per_node_in_split: split_moves as f64 / f64::from(size),
        replicas: fleet.nodes.replica_range(),
        split_took,
        zone_failover,
    })
}

impl Fleet {
    fn step(&mut self) {
        self.writers.send(&mut self.nodes);
        self.nodes.step();
        self.writers.receive(&mut self.nodes);
    }

    fn pass(&mut self, time: Duration) {
        let until = self.nodes.now + time;
        while self.nodes.now < until {
            self.step();
        }
    }

    /// Runs until `is_done` returns true. It is checked 20 times per simulated second.
    fn until(&mut self, phase: &str, is_done: impl Fn(&Fleet) -> bool) -> Result<(), String> {
        let latest = self.nodes.now + PHASE_MAX;
        while !is_done(self) {
            hold!(
                self.nodes.now < latest,
                "{phase} did not end within {PHASE_MAX:?}: {:?}",
                self.nodes.progress()
            );
            self.pass(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Resends a request to the meta shard's leader until the leader replies with `Done`.
    fn ask_meta(&mut self, request: &wire::Request<'_>) -> Result<(), String> {
        self.nodes.operator_got = None;
        for _ in 0..600 {
            self.nodes.send(GroupId::META, nodes::OPERATOR, request);
            self.pass(Duration::from_millis(100));
            if matches!(self.nodes.operator_got, Some((Done::KIND, _))) {
                return Ok(());
            }
        }
        let reply = self.nodes.operator_got.take().map_or(Vec::new(), |(_, body)| body);
        Err(format!("the meta shard refuses {request:?}: {}", reply.escape_ascii()))
    }

    fn add_node(&mut self) -> Result<(), String> {
        let node = nodes::member_at(self.nodes.len());
        self.ask_meta(
            &NodeAdd {
                incarnation: node.incarnation.0,
                node: node.node.0,
                engines: 1,
                replaces: 0,
                address: node.address.as_bytes(),
            }
            .into(),
        )?;
        self.nodes.join();
        Ok(())
    }

    /// Sets the interval between writes and lets the cluster adjust. Then returns the traffic and
    /// the number of acknowledged writes during one `WINDOW`.
    fn count(&mut self, pace: Option<Duration>) -> (Traffic, u64) {
        self.writers.set_pace(self.nodes.now, pace);
        self.pass(WINDOW);
        let before = self.writers.acknowledged;
        self.nodes.traffic = Traffic::default();
        self.pass(WINDOW);
        (self.nodes.traffic, self.writers.acknowledged - before)
    }

    /// Partitions one zone from the others without resetting its connections, then heals the
    /// partition. Returns the time from the failure until every writer had written again.
    fn fail_zone(&mut self, shards: u32) -> Result<Duration, String> {
        let failed_at: Time = self.nodes.now;
        self.nodes.silent_zone = Some(ZONES - 1);
        self.until("the failover of a zone", |it| it.writers.have_all_written_since(failed_at))?;
        let took = self.nodes.now.since(failed_at);
        self.writers.set_pace(self.nodes.now, Some(SLOW));
        self.pass(WINDOW);
        self.nodes.silent_zone = None;
        self.until("the zone's return", |it| it.nodes.is_placed(shards))?;
        Ok(took)
    }
}

impl FleetReport {
    /// The heading of a table of reports.
    pub const HEADING: &str = "nodes shards | per write: messages  bytes | idle per node and s: messages   bytes | \
        moves: per new node  per node in the split | replicas per node | split, s | zone failover, ms";

    /// The relative difference from `other` in messages per write or in bytes per write, whichever
    /// is larger.
    pub fn write_cost_change(&self, other: &FleetReport) -> f64 {
        let messages = self.messages_per_write / other.messages_per_write;
        (messages - 1.0).abs().max((self.bytes_per_write / other.bytes_per_write - 1.0).abs())
    }
}

impl fmt::Display for FleetReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>5} {:>6} | ", self.nodes, self.shards)?;
        write!(f, "{:>19.2} {:>6.0} | ", self.messages_per_write, self.bytes_per_write)?;
        write!(f, "{:>29.0} {:>7.0} | ", self.idle_messages, self.idle_bytes)?;
        write!(f, "{:>19.1} {:>22.1} | ", self.moves_per_new_node, self.moves_per_node_in_split)?;
        write!(f, "{:>11} to {:>2} | ", self.replicas.0, self.replicas.1)?;
        write!(f, "{:>8.1} | {:>17}", self.split_took.as_secs_f64(), self.zone_failover.as_millis())
    }
}
