//! A cluster that runs in fixed steps: three nodes with measured memory and disks, and a network that delays budget messages.

use crate::world::member::{CONN, Member, frames};
use engine::budget::node::{Footprint, Measurement};
use engine::effects::EngineUpdate;
use engine::engine::{Engine, EngineConfig, Input};
use engine::ids::{ConnId, GroupId, Incarnation, NodeId};
use engine::machine::Machine;
use engine::shard::Shard;
use engine::shard::state::State;
use engine::time::{Duration, Time};
use std::collections::BTreeMap;
use std::mem::take;
use wire::layout::Layout;
use wire::message::LayoutFollow;
use wire::peer::{BudgetGrant, BudgetReport, Snapshot};
use wire::random::Random;
use wire::topology::engine_of_group;
use wire::{Header, Kind, Request};

pub(super) const NODES: usize = 3;
/// The length of a step, which is also the usual network delay.
const STEP: Duration = Duration::from_millis(5);
/// As in the server, a poll leads to a measurement only if free memory or disk space has moved, or the last one is old.
const POLL_EVERY: Duration = Duration::from_millis(20);
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// The memory and the disk size of each node, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Host {
    pub memory: u64,
    pub disk: u64,
}

pub(super) struct Node {
    pub engines: Vec<Member>,
    /// The number of times that the node has started.
    pub starts: u32,
    start_at: Time,
    cut_until: Time,
    /// The last measurement since the node started, and its time.
    measured: Option<(Measurement, Time)>,
}

/// A frame between the engines with one number on two nodes.
#[derive(Clone)]
struct Packet {
    from: usize,
    to: usize,
    engine: usize,
    header: Header,
    body: Vec<u8>,
}

pub(super) struct Cluster {
    pub nodes: Vec<Node>,
    pub host: Host,
    /// The node whose disk something else has filled.
    pub filled: Option<usize>,
    pub is_lossy: bool,
    pub now: Time,
    /// The newest layout that any engine has known.
    pub layout: Layout,
    /// The replies to [`Cluster::send`], by request id.
    pub replies: BTreeMap<u64, (Kind, Vec<u8>)>,
    /// The output for each other open connection, by its index.
    pub outputs: BTreeMap<u32, Vec<u8>>,
    conns_opened: u32,
    pub trace: u64,
    pub crashes: u64,
    packets: Vec<(Time, Packet)>,
    rng: Random,
}

pub(super) fn machine(shard: &Shard) -> &Machine {
    let State::Data(machine) = shard.state() else { panic!("it is a data shard") };
    machine
}

impl Node {
    pub fn running(&self) -> impl Iterator<Item = &Engine> {
        self.engines.iter().filter_map(|it| it.engine.as_ref())
    }

    pub fn footprint(&self) -> Footprint {
        self.running().fold(Footprint::default(), |sum, it| sum + it.footprint())
    }

    /// The bytes of the WALs and snapshots, and of all files.
    pub fn disk_use(&self) -> (u64, u64) {
        let own = self.engines.iter().map(|it| it.disk.allocated_bytes()).sum();
        let pages = self.engines.iter().flat_map(|it| it.disk.pages.files.values());
        (own, own + pages.map(|it| it.len() as u64).sum::<u64>())
    }

    /// Runs each engine, and passes on what it has for the others.
    fn turn(&mut self, now: Time) {
        for at in 0..self.engines.len() {
            self.engines[at].turn(now);
            if take(&mut self.engines[at].effects.wants_footprint) {
                let used = &self.footprint();
                self.engines[at].on(now, Input::Footprint { used });
            }
            let effects = &mut self.engines[at].effects;
            let (across, nodes) = (take(&mut effects.across), effects.nodes.take());
            let hints =
                Vec::from_iter(take(&mut effects.notes).iter().filter_map(EngineUpdate::of));
            for (_, member) in self.engines.iter_mut().enumerate().filter(|it| it.0 != at) {
                hints.iter().for_each(|it| member.on(now, Input::of(it)));
            }
            for (to, bytes) in across {
                for (header, body) in frames(&bytes) {
                    self.engines[to as usize].on(now, Input::Across { header, body });
                }
            }
            for (member, nodes) in self.engines.iter_mut().zip(nodes.iter().cycle()) {
                member.on(now, Input::Nodes { nodes });
                member.config.nodes.clone_from(nodes);
            }
        }
    }
}

impl Cluster {
    pub fn new(base: &EngineConfig, host: Host, seed: u64) -> Cluster {
        let mut rng = Random::new(seed);
        let nodes = Vec::from_iter((1..=NODES as u8).map(|id| {
            let (node, incarnation) = (NodeId(id.into()), Incarnation([id; 16]));
            let member = |engine| {
                Member::new(EngineConfig { node, incarnation, engine, ..base.clone() }, rng.u64(..))
            };
            Node {
                engines: (0..base.engines).map(member).collect(),
                starts: 0,
                start_at: Time::ZERO,
                cut_until: Time::ZERO,
                measured: None,
            }
        }));
        let (layout, now) = (Layout::even(base.shards), Time::ZERO);
        let (filled, is_lossy, replies, outputs, conns_opened, trace, crashes, packets) =
            Default::default();
        Cluster {
            nodes,
            host,
            filled,
            is_lossy,
            now,
            layout,
            replies,
            outputs,
            conns_opened,
            trace,
            crashes,
            packets,
            rng,
        }
    }

    /// The running replicas of a group, each with its node.
    pub fn replicas(&self, group: GroupId) -> impl Iterator<Item = (usize, &Shard)> {
        let engines = self
            .nodes
            .iter()
            .enumerate()
            .flat_map(|(at, node)| node.running().map(move |it| (at, it)));
        engines.filter_map(move |(at, it)| {
            Some((at, it.shards().iter().find(|it| it.group() == group)?))
        })
    }

    pub fn leader(&self, group: GroupId) -> Option<usize> {
        let leaders = self.replicas(group).filter(|(_, it)| it.raft().is_leader());
        leaders.max_by_key(|(_, it)| it.raft().term()).map(|(at, _)| at)
    }

    /// The newest state of each shard on any running node.
    pub fn latest(&self) -> impl Iterator<Item = Option<&Machine>> {
        (0..self.layout.count()).map(|shard| {
            let loaded = self
                .replicas(GroupId::of_shard(shard))
                .filter(|(_, it)| !it.is_unloaded() && !it.is_forming());
            loaded.max_by_key(|(_, it)| it.applied()).map(|(_, it)| machine(it))
        })
    }

    pub fn is_splitting(&self) -> bool {
        self.nodes.iter().flat_map(Node::running).any(|it| it.nodes().splitting().is_some())
    }

    pub fn describe(&self) -> String {
        let replicas = |group| {
            Vec::from_iter(
                self.replicas(GroupId(group)).map(|(_, it)| (it.applied().0, it.is_unloaded())),
            )
        };
        let states = self.latest().flatten().map(|it| (it.shortage(), it.budget_report([0; 3])));
        format!(
            "{:?}, {:?}",
            Vec::from_iter((0..=self.layout.count()).map(replicas)),
            Vec::from_iter(states)
        )
    }

    /// Sends a request to a group's leader, if it has one.
    pub fn send(&mut self, group: GroupId, id: u64, request: &Request<'_>) {
        let Some(node) = self.leader(group) else { return };
        let engines = &mut self.nodes[node].engines;
        let at = engine_of_group(group.0, engines.len() as u32) as usize;
        engines[at].request(self.now, group.shard().unwrap_or(0), id, request);
    }

    /// Returns the id for a client's new connection, and starts to collect its output.
    pub fn new_conn(&mut self) -> ConnId {
        self.conns_opened += 1;
        self.outputs.insert(self.conns_opened, Vec::new());
        ConnId { index: self.conns_opened, generation: 1 }
    }

    /// True if all replicas of each shard have the same state.
    pub fn has_converged(&self) -> bool {
        (0..self.layout.count()).all(|shard| {
            let states = Vec::from_iter(self.replicas(GroupId::of_shard(shard)).map(|(_, it)| {
                let mut bytes = Vec::new();
                machine(it).snapshot(&mut bytes);
                bytes
            }));
            states.len() == NODES && states.iter().all(|it| *it == states[0])
        })
    }

    pub fn crash(&mut self, node: usize, down_for: Duration) {
        self.nodes[node].engines.iter_mut().for_each(|it| it.engine = None);
        (self.nodes[node].start_at, self.crashes) = (self.now + down_for, self.crashes + 1);
        let (now, peer) = (self.now, NodeId(node as u32 + 1));
        self.nodes
            .iter_mut()
            .flat_map(|it| &mut it.engines)
            .for_each(|it| it.on(now, Input::PeerDown { peer }));
    }

    pub fn cut_off(&mut self, node: usize, length: Duration) {
        self.nodes[node].cut_until = self.now + length;
    }

    pub fn step(&mut self) -> Result<(), String> {
        self.now = self.now + STEP;
        let now = self.now;
        for (_, Packet { from, to, engine, header, body }) in
            Vec::from_iter(self.packets.extract_if(.., |it| it.0 <= now))
        {
            if self.nodes[from].cut_until.max(self.nodes[to].cut_until) > now {
                continue;
            }
            let peer = NodeId(from as u32 + 1);
            self.nodes[to].engines[engine].on(now, Input::Peer { peer, header, body: &body });
            // Take the leader away from a follower that has unloaded its state for that leader's snapshot.
            let has_unloaded =
                || self.replicas(GroupId(header.shard)).any(|(_, it)| it.is_unloaded());
            if self.is_lossy && header.kind == Snapshot::KIND && has_unloaded() && self.rng.bool() {
                self.cut_off(from, Duration::from_secs(1));
            }
        }
        for at in 0..NODES {
            let starts = self.nodes[at].start_at <= now;
            if starts {
                self.start(at)?;
            }
            if starts || now.0.is_multiple_of(POLL_EVERY.as_nanos() as u64) {
                self.poll(at);
            }
            self.nodes[at].turn(now);
            (0..self.nodes[at].engines.len()).for_each(|engine| self.gather(at, engine));
            self.layout =
                self.nodes[at].running().map(Engine::layout).fold(self.layout, Layout::max);
        }
        Ok(())
    }

    fn start(&mut self, at: usize) -> Result<(), String> {
        self.nodes[at].start_at = Time::MAX;
        self.nodes[at].starts += 1;
        self.nodes[at].measured = None;
        for engine in 0..self.nodes[at].engines.len() {
            let member = &mut self.nodes[at].engines[engine];
            member.config.seed = self.rng.u64(..);
            member.config.segments_max =
                member.config.segments_max.max(member.disk.segment_count());
            member.open(self.now)?;
            member.request(self.now, 0, 0, &LayoutFollow { reserved: 0 }.into());
            for other in (0..NODES).filter(|other| *other != at) {
                for (node, peer) in [(at, other), (other, at)] {
                    self.nodes[node].engines[engine]
                        .on(self.now, Input::PeerUp { peer: NodeId(peer as u32 + 1) });
                }
            }
        }
        Ok(())
    }

    fn poll(&mut self, at: usize) {
        let (Host { memory, disk }, node) = (self.host, &mut self.nodes[at]);
        let ((disk_own, all), used) = (node.disk_use(), &node.footprint());
        let disk_free = if self.filled == Some(at) { 0 } else { disk.saturating_sub(all) };
        let (resident, memory_free) = (0, memory.saturating_sub(used.state()));
        let host = &Measurement { memory, resident, memory_free, disk, disk_free, disk_own };
        let has_moved = |before: u64, now: u64| before.abs_diff(now) > before / 32;
        if node.measured.is_none_or(|(last, at)| {
            has_moved(last.memory_free, memory_free)
                || has_moved(last.disk_free, disk_free)
                || self.now >= at + MEASURE_EVERY
        }) {
            node.measured = Some((*host, self.now));
            node.engines.iter_mut().for_each(|it| it.on(self.now, Input::Measured { host, used }));
        }
    }

    fn gather(&mut self, from: usize, engine: usize) {
        let effects = &mut self.nodes[from].engines[engine].effects;
        effects.peers.drain(|to, bytes| {
            for (header, body) in frames(bytes) {
                self.trace = self.trace.rotate_left(5) ^ self.now.0 ^ u64::from(header.kind.0);
                let packet =
                    Packet { from, to: to as usize - 1, engine, header, body: body.into() };
                let is_late = self.is_lossy
                    && matches!(header.kind, BudgetGrant::KIND | BudgetReport::KIND)
                    && self.rng.u32(..3) == 0;
                if is_late {
                    self.packets.push((
                        self.now + Duration::from_millis(self.rng.u64(..2_000)),
                        packet.clone(),
                    ));
                }
                if !self.is_lossy || self.rng.u32(..if is_late { 2 } else { 200 }) > 0 {
                    self.packets.push((self.now, packet));
                }
            }
        });
        effects.clients.drain(|to, bytes| match self.outputs.get_mut(&to) {
            Some(output) => output.append(bytes),
            None if to == CONN.index => self
                .replies
                .extend(frames(bytes).map(|(it, body)| (it.request, (it.kind, body.into())))),
            None => {}
        });
    }
}
