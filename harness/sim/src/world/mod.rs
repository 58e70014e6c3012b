//! The simulated world: nodes, disks, the network and the faults that hit them.
//!
//! [`World`] is the state of a run, and each file here adds the methods for one job. Start with `run.rs`, which has the phases of a
//! run, and `scheduler.rs`, which has the event loop.
//!
//! Each source of randomness has its own stream. The order of draws and of scheduled events determines the trace hash, so a
//! refactoring must preserve both.

mod actors;
mod auth;
mod clients;
mod convergence;
mod disk;
mod engines;
mod events;
mod faults;
mod gateways;
mod nodes;
mod outages;
mod page_damage;
mod pages;
mod regroup;
mod run;
mod scheduler;
mod splits;
mod topics;
mod trace;
mod upgrades;

pub use run::run;

use crate::Options;
use crate::checkers::invariants::Invariants;
use crate::checkers::staging::Staging;
use crate::clients::Clients;
use crate::clients::auth::Tenants;
use crate::clients::gateways::Gateways;
use crate::clients::topics::TopicClients;
use crate::clock::Clock;
use crate::layout::{FOUNDERS, Layout, NODES_MAX, SHARDS_MAX};
use actors::backups::Backups;
use actors::flood::Flood;
use actors::fuzzer::Fuzzer;
use actors::misdirected::Misdirected;
use actors::subscriber::Subscriber;
use engine::ids::{GroupId, Incarnation};
use engine::time::{Duration, Elapsed, Time};
use engines::EngineSlot;
use events::Event;
use faults::Temper;
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use trace::Trace;
use upgrades::Build;
use wire::random::Random;

/// When clients begin.
const FIRST_LOOK: Duration = Duration::from_millis(5);

struct Node {
    /// Its engines.
    seats: Vec<EngineSlot>,
    /// How often it was started: events of an earlier life are void.
    life: u64,
    /// Its next sync fails.
    sync_fails: bool,
    /// Until when its disk is full.
    full_until: Time,
    /// The cluster's nodes, as its manifest has them.
    roster: Vec<u8>,
    /// Whether its disk is the one with which the cluster was founded.
    founder: bool,
    build: Build,
}

/// A simulated cluster.
struct World {
    options: Options,
    layout: Layout,
    now: Time,
    /// When, the how manieth event planned, and where its body is.
    events: BinaryHeap<Reverse<(Time, u64, usize)>>,
    bodies: Vec<Option<Event>>,
    /// Places in `bodies` that hold nothing.
    vacant: Vec<usize>,
    number: u64,
    /// What frames came in, to be used again.
    spare: Vec<Vec<u8>>,
    nodes: Vec<Node>,
    /// Each node's clock.
    clocks: Vec<Clock>,
    /// Whose is the slowest.
    slowest: u32,
    /// Decides how clocks run.
    ticks: Random,
    clients: Clients,
    /// When each client looks again.
    client_at: Vec<Time>,
    /// Directed links that let nothing through.
    blocked: BTreeSet<(u32, u32)>,
    /// Whether they keep what is sent over them, and what they keep.
    stands: bool,
    standing: Vec<Event>,
    faults: Random,
    /// Faults that are aimed at what happens.
    aims: Random,
    /// Decides who joins and who leaves.
    movers: Random,
    /// Decides who runs which build.
    builds: Random,
    /// Decides which election timeouts a node is started with.
    timeouts: Random,
    /// Faults that are aimed at who was just elected, and at who was just confirmed.
    thrones: Random,
    /// Faults that are aimed at who was just restarted.
    sieges: Random,
    /// Decides when who floods which shard.
    floods: Random,
    flood: Option<Flood>,
    /// Decides how long news takes between the engines of a node, and what goes wrong with one alone.
    siblings: Random,
    /// Decides the engine count of a starting node, in seeds where that changes.
    regroups: Option<Random>,
    /// How many there were.
    flooded: u32,
    backups: Backups,
    reader: Subscriber,
    fuzzer: Fuzzer,
    misdirected: Misdirected,
    stages: Staging,
    band: TopicClients,
    gateways: Option<Gateways>,
    /// The time at which the gateways next have work.
    gateways_at: Time,
    tenants: Option<Tenants>,
    paging: pages::Paging,
    growth: splits::Growth,
    outages: outages::Outages,
    /// Decides who writes mail to whom.
    letters: Random,
    /// How many were written.
    letter: u64,
    watch: Invariants,
    /// When it was last looked at whether groups can commit, and which could.
    looked_at: Time,
    able: [bool; SHARDS_MAX as usize],
    /// Each shard's clock when it was last seen to be able.
    leaders_clocks: [Elapsed; SHARDS_MAX as usize],
    network: Random,
    temper: Temper,
    trace: Trace,
    happened: u64,
    crashes: u64,
    stopped: u64,
    snapshots: u64,
    journals_full: u64,
    changes: u64,
    removed: u64,
    lost: u64,
    damaged: u64,
    /// Lives of replicas that were given out.
    lives: u32,
    /// Lives of replicas whose disk was lost.
    dead: BTreeSet<(GroupId, Incarnation)>,
}

impl World {
    fn new(options: Options) -> World {
        let mut seeds = Random::new(options.seed);
        let temper = Temper::new(&mut seeds, &options);
        let count = if temper.members_change { NODES_MAX } else { FOUNDERS };
        let layout = Layout::of(options.seed, options.shape);
        let layout = if options.splits { layout.splitting(options.seed) } else { layout };
        let mut siblings = Random::new(options.seed ^ 0x656e_6769_6e65_7300);
        let nodes = Vec::from_iter((0..count).map(|id| Node {
            seats: EngineSlot::of_node(layout, (&mut seeds, &mut siblings), temper.segment_bytes),
            life: 0,
            sync_fails: false,
            full_until: Time(0),
            roster: Vec::new(),
            founder: id < FOUNDERS,
            build: Build::first(&options),
        }));
        let mut ticks = Random::new(options.seed ^ 0x636c_6f63_6b73_0000);
        let (off, lines_bytes_max) = (temper.clocks_off_millionths_max, temper.lines_bytes_max);
        let (clocks, slowest) = Clock::draw(&mut ticks, count, off);
        let (value_bytes_max, load) = (temper.value_bytes_max, temper.load);
        let clients = Clients::new(seeds.u64(..), value_bytes_max, (count, layout), load);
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
            ticks,
            clients,
            client_at: vec![Time(0) + FIRST_LOOK; temper.load.clients as usize],
            blocked: BTreeSet::new(),
            stands: false,
            standing: Vec::new(),
            temper,
            faults: seeds.fork(),
            aims: seeds.fork(),
            movers: Random::new(options.seed ^ 0x6d65_6d62_6572_7300),
            builds: Random::new(options.seed ^ 0x6275_696c_6473_0000),
            timeouts: Random::new(options.seed ^ 0x7469_6d65_6f75_7400),
            thrones: Random::new(options.seed ^ 0x7468_726f_6e65_7300),
            sieges: Random::new(options.seed ^ 0x7369_6567_6573_0000),
            floods: Random::new(options.seed ^ 0x666c_6f6f_6473_0000),
            flood: None,
            siblings,
            regroups: regroup::chance_of(&options),
            flooded: 0,
            backups: Backups::new(options.seed),
            reader: Subscriber::new(options.seed),
            fuzzer: Fuzzer::new(options.seed),
            misdirected: Misdirected::new(options.seed),
            stages: Staging::default(),
            band: TopicClients::new(&options),
            gateways: None,
            gateways_at: Time::MAX,
            tenants: None,
            paging: pages::Paging::new(&options),
            growth: splits::Growth::new(&options),
            outages: outages::Outages::new(options.seed),
            letters: World::letters_of(options.seed),
            letter: 0,
            watch: Invariants::new(off, lines_bytes_max, layout),
            looked_at: Time(0),
            able: [false; SHARDS_MAX as usize],
            leaders_clocks: [Elapsed::ZERO; SHARDS_MAX as usize],
            network: seeds.fork(),
            trace: Trace(0),
            happened: 0,
            crashes: 0,
            stopped: 0,
            snapshots: 0,
            journals_full: 0,
            changes: 0,
            removed: 0,
            lost: 0,
            damaged: 0,
            lives: 0,
            dead: BTreeSet::new(),
        }
    }

    /// Every node.
    fn all(&self) -> std::ops::Range<u32> {
        0..self.nodes.len() as u32
    }
}
