//! The simulated world: nodes, disks, the network and the faults that hit them.
//!
//! [`World`] is the state of a run, and each file here adds the methods for one job. Start with
//! `run.rs`, which has the phases of a run, and `scheduler.rs`, which has the event loop. The
//! clients of each feature plug in through `workloads`.
//!
//! Each source of randomness has its own stream. The order of draws and of scheduled events
//! determines the trace hash, so a refactoring must preserve both.

mod actors;
mod conditions;
mod connections;
mod convergence;
mod hosts;
mod disk;
mod drills;
mod engines;
mod events;
mod faults;
mod journal;
mod network;
mod nodes;
mod outages;
mod pages;
mod regroup;
mod run;
mod scheduler;
mod sickness;
mod slow_readers;
mod splits;
mod trace;
mod upgrades;
mod workloads;

pub use drills::run_sick_node;
pub use run::run;

use crate::checkers::invariants::Invariants;
use crate::checkers::staging::Staging;
use crate::clock::Clock;
use crate::layout::CLUSTER;
use crate::layout::{EngineId, INITIAL_MEMBERS, Layout, NODES_MAX, SHARDS_MAX};
use crate::model::Model;
use crate::{Coverage, Options};
use actors::backups::Backups;
use actors::damage::Damage;
use actors::flood::Flood;
use actors::fuzzer::Fuzzer;
use actors::misdirected::Misdirected;
use actors::subscriber::Subscriber;
use conditions::Conditions;
use connections::Connection;
use engine::budget::node::Measurement;
use engine::engine::machine_config;
use engine::secret::Secret;
use engine::time::{Elapsed, Time};
use engines::EngineSlot;
use events::Event;
use hosts::Host;
use journal::NodeJournal;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use trace::Trace;
use upgrades::Build;
use wire::random::Random;
use workloads::Plugged;

struct Node {
    /// The node's engines.
    slots: Vec<EngineSlot>,
    /// A counter of the node's starts and crashes. Events for an earlier incarnation are dropped.
    incarnation: u64,
    /// True if the node's next sync fails.
    sync_fails: bool,
    /// The time until which the node's disk is full.
    full_until: Time,
    sickness: sickness::Sickness,
    /// The encoded member list in the node's manifest.
    member_list: Vec<u8>,
    /// True if the node is an initial member that still has its original disk.
    is_initial: bool,
    build: Build,
    /// The last measurement of the node's memory and disk since it started, and its time.
    measured: Option<(Measurement, Time)>,
    /// The journal of a running node that commits in groups.
    journal: Option<NodeJournal>,
    /// The random stream for the node's journals.
    journal_rng: Random,
}

/// A simulated cluster.
struct World {
    options: Options,
    layout: Layout,
    now: Time,
    /// The scheduled events: time, scheduling order, and index in `bodies`.
    events: BinaryHeap<Reverse<(Time, u64, usize)>>,
    bodies: Vec<Option<Event>>,
    /// The free indexes in `bodies`.
    vacant: Vec<usize>,
    number: u64,
    /// Frame buffers for reuse.
    spare: Vec<Vec<u8>>,
    nodes: Vec<Node>,
    /// Each node's clock.
    clocks: Vec<Clock>,
    /// The node with the slowest clock.
    slowest: u32,
    /// The random stream for clock rates and origins.
    clock_rng: Random,
    workloads: Vec<Plugged>,
    /// The workloads' open connections, by engine and connection index.
    connections: BTreeMap<(EngineId, u32), Connection>,
    /// The memory and disk of each node, or `None` if the run does not measure them.
    host: Option<Host>,
    /// The nodes whose disks something else has filled.
    filled: Vec<u32>,
    /// The node whose resident memory is close to its budget.
    swollen: Option<u32>,
    /// The coverage of the world's own events.
    cells: Coverage,
    /// The network links that drop all messages. Each pair blocks one direction.
    blocked: BTreeSet<(u32, u32)>,
    /// True if blocked links put their frames in `buffered` instead of losing them.
    buffers: bool,
    buffered: Vec<Event>,
    links: network::Links,
    /// The random stream for sick nodes. `None` in seeds that have none.
    sickness_rng: Option<Random>,
    faults: Random,
    /// The random stream for targeted crashes.
    aims: Random,
    /// The random stream for membership changes.
    membership: Random,
    /// The random stream for upgrades and rollbacks.
    builds: Random,
    /// The random stream for each node's election timeout.
    timeouts: Random,
    /// The random stream for faults that target a leader after its election or a commit.
    leader_faults: Random,
    /// The random stream for faults that target a restarted voter.
    restart_faults: Random,
    /// The random stream for write floods.
    floods: Random,
    flood: Option<Flood>,
    /// The random stream for delays between a node's engines, and for faults of single engines.
    siblings: Random,
    /// The random stream for the engine count of a starting node. `None` in seeds where engine
    /// counts never change.
    regroups: Option<Random>,
    /// The number of write floods started so far.
    flooded: u32,
    backups: Backups,
    subscriber: Subscriber,
    fuzzer: Fuzzer,
    misdirected: Misdirected,
    stages: Staging,
    lua: actors::scripts::LuaThreads,

    paging: pages::Paging,
    growth: splits::Growth,
    outages: outages::Outages,
    /// The random stream for cross-shard messages.
    outbox_rng: Random,
    /// The number of cross-shard messages and probes generated.
    outbox_count: u64,
    invariants: Invariants,
    /// The time of the last availability check. `available` has its result for each shard.
    checked_at: Time,
    available: [bool; SHARDS_MAX as usize],
    /// Each shard's clock when the shard was last seen available.
    leaders_clocks: [Elapsed; SHARDS_MAX as usize],
    network: Random,
    conditions: Conditions,
    trace: Trace,
    happened: u64,
    crashes: u64,
    stopped: u64,
    snapshots: u64,
    wal_full: u64,
    changes: u64,
    removed: u64,
    lost: u64,
    damaged: u64,
    /// A counter for unique replica incarnations and operator connections.
    incarnations: u32,
    damage: Damage,
}

impl Node {
    fn new(id: u32, slots: Vec<EngineSlot>, options: &Options) -> Node {
        Node {
            slots,
            incarnation: 0,
            sync_fails: false,
            full_until: Time(0),
            sickness: Default::default(),
            member_list: Vec::new(),
            is_initial: id < INITIAL_MEMBERS,
            build: Build::first(options),
            measured: None,
            journal: None,
            journal_rng: Random::new(options.seed ^ 0x6a6f_7572_6e61_0000 ^ u64::from(id)),
        }
    }
}

/// The checkers of a run, with a reference model for each shard.
fn invariants_of(options: &Options, layout: Layout, conditions: &Conditions) -> Invariants {
    let shadow = machine_config(CLUSTER, conditions.cache_bytes_max, Secret::new([0x5d; 16]));
    let clocks_off = conditions.clocks_off_millionths_max.unsigned_abs().into();
    Invariants::new(options.features, layout, |range| Model::new(shadow, range, clocks_off))
}

impl World {
    fn new(options: Options) -> World {
        let mut seeds = Random::new(options.seed);
        let layout = Layout::of(&options);
        let host = Host::draw(&options, layout);
        let conditions = Conditions::new(&mut seeds, &options, layout, host);
        let count = if conditions.members_change { NODES_MAX } else { INITIAL_MEMBERS };
        let mut siblings = Random::new(options.seed ^ 0x656e_6769_6e65_7300);
        let mut slots =
            || EngineSlot::of_node(layout, &mut seeds, &mut siblings, conditions.segment_bytes);
        let nodes = Vec::from_iter((0..count).map(|id| Node::new(id, slots(), &options)));
        let mut clock_rng = Random::new(options.seed ^ 0x636c_6f63_6b73_0000);
        let off = conditions.clocks_off_millionths_max;
        let (clocks, slowest) = Clock::draw(&mut clock_rng, count, off);
        World {
            options,
            layout,
            now: Time(0),
            events: BinaryHeap::new(),
            bodies: Vec::new(),
            vacant: Vec::new(),
            number: 0,
            spare: Vec::new(),
            nodes,
            clocks,
            slowest,
            clock_rng,
            workloads: Vec::new(),
            connections: BTreeMap::new(),
            host,
            filled: Vec::new(),
            swollen: None,
            cells: Coverage::default(),
            blocked: BTreeSet::new(),
            buffers: false,
            buffered: Vec::new(),
            links: BTreeMap::new(),
            sickness_rng: sickness::rng_of(&options),
            faults: seeds.fork(),
            aims: seeds.fork(),
            membership: Random::new(options.seed ^ 0x6d65_6d62_6572_7300),
            builds: Random::new(options.seed ^ 0x6275_696c_6473_0000),
            timeouts: Random::new(options.seed ^ 0x7469_6d65_6f75_7400),
            leader_faults: Random::new(options.seed ^ 0x7468_726f_6e65_7300),
            restart_faults: Random::new(options.seed ^ 0x7369_6567_6573_0000),
            floods: Random::new(options.seed ^ 0x666c_6f6f_6473_0000),
            flood: None,
            siblings,
            regroups: regroup::rng_of(&options, layout),
            flooded: 0,
            backups: Backups::new(options.seed),
            subscriber: Subscriber::new(options.seed),
            fuzzer: Fuzzer::new(&options),
            misdirected: Misdirected::new(options.seed),
            stages: Staging::default(),
            lua: actors::scripts::LuaThreads::new(options.seed),
            paging: pages::Paging::new(&options, layout),
            growth: splits::Growth::new(&options),
            outages: outages::Outages::new(options.seed),
            outbox_rng: World::outbox_rng_of(options.seed),
            outbox_count: 0,
            invariants: invariants_of(&options, layout, &conditions),
            checked_at: Time(0),
            available: [false; SHARDS_MAX as usize],
            leaders_clocks: [Elapsed::ZERO; SHARDS_MAX as usize],
            network: seeds.fork(),
            trace: Trace(0),
            happened: 0,
            crashes: 0,
            stopped: 0,
            snapshots: 0,
            wal_full: 0,
            changes: 0,
            removed: 0,
            lost: 0,
            damaged: 0,
            incarnations: 0,
            damage: Damage::new(options.seed),
            conditions,
        }
    }

    /// Returns the indexes of all nodes.
    fn all(&self) -> std::ops::Range<u32> {
        0..self.nodes.len() as u32
    }
}
