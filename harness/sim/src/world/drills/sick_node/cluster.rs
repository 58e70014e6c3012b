//! Three nodes and their clients on a network that behaves like TCP.

use super::client::Client;
use super::pipe::{Path, Pipe};
use crate::clients::driver::moment;
use crate::layout::engine_at;
use crate::world::drills::member::Member;
use crate::world::nodes::parse_frame;
use client::core::{ConnectionError, Event, LinkId};
use engine::budget::node::Measurement;
use engine::effects::Note;
use engine::engine::{Engine, EngineConfig, Input, QueueBudget};
use engine::health::Ailment;
use engine::ids::{ConnId, Incarnation, NodeId};
use engine::level::{Kinds, Level};
use engine::time::{Duration, Time};
use std::collections::BTreeMap;
use wire::frames::Frame;
use wire::header::PROTOCOL_MAX;
use wire::limits::PEER_FRAME_BYTES_MAX;
use wire::message::Welcome;
use wire::random::Random;

pub const NODES: usize = 3;
pub const CLIENTS: usize = 3;
/// The length of one step, which is also the delay of a good path.
const STEP: Duration = Duration::from_millis(5);
/// As in the server, a peer's link is closed after this silence.
const PEER_SILENT_MAX: Duration = Duration::from_secs(2);
/// As in the library, an attempt to connect fails after this time.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// A node. The hosts of the network are the nodes, followed by the clients.
pub struct Node {
    pub member: Member,
    /// The interval at which the node gets CPU time.
    pub runs_every: Duration,
    /// The interval at which its disk completes operations.
    pub syncs_every: Duration,
    pub is_full: bool,
    ran_at: Time,
    synced_at: Time,
    measured_at: Time,
    /// The ailments that the node has reported.
    pub ailments: Vec<Ailment>,
    /// The bytes that its peers have sent it.
    pub bytes_in: u64,
}

/// One direction of the link between two nodes.
#[derive(Default)]
struct PeerLink {
    pipe: Pipe,
    heard_at: Time,
}

/// A client's connection.
struct Connection {
    client: usize,
    link: LinkId,
    node: usize,
    relay: Option<usize>,
    is_accepted: bool,
    /// The deadline for the welcome, until that has arrived.
    welcome_by: Option<Time>,
    requests: Pipe,
    replies: Pipe,
}

pub struct Cluster {
    pub now: Time,
    pub nodes: Vec<Node>,
    pub clients: Vec<Client>,
    pub elections: u64,
    /// The paths that are not good, by their two hosts.
    paths: BTreeMap<(usize, usize), Path>,
    /// The links that are up, by sender and receiver.
    links: BTreeMap<(usize, usize), PeerLink>,
    /// The clients' connections, by their index at the engine.
    connections: BTreeMap<u32, Connection>,
    connections_opened: u32,
}

impl Cluster {
    /// Starts a cluster with the server's default timeouts.
    pub fn start(base: &EngineConfig, mut rng: Random) -> Result<Cluster, String> {
        let mut nodes = Vec::new();
        for id in 1..=NODES as u32 {
            let mut member = Member::new(config_of(base, id, rng.u64(..)), rng.u64(..));
            member.open(Time::ZERO)?;
            nodes.push(Node {
                member,
                runs_every: Duration::ZERO,
                syncs_every: Duration::ZERO,
                is_full: false,
                ran_at: Time::ZERO,
                synced_at: Time::ZERO,
                measured_at: Time::ZERO,
                ailments: Vec::new(),
                bytes_in: 0,
            });
        }

        Ok(Cluster {
            now: Time::ZERO,
            nodes,
            clients: (0..CLIENTS).map(|_| Client::new(&mut rng)).collect(),
            elections: 0,
            paths: BTreeMap::new(),
            links: BTreeMap::new(),
            connections: BTreeMap::new(),
            connections_opened: 0,
        })
    }

    pub fn engine(&self, node: usize) -> &Engine {
        self.nodes[node].member.engine.as_ref().expect("no node crashes")
    }

    /// Sets the paths between `host` and each of `others`, in both directions.
    pub fn set_paths(&mut self, host: usize, others: impl IntoIterator<Item = usize>, path: Path) {
        for other in others.into_iter().filter(|other| *other != host) {
            self.paths.insert((host, other), path);
            self.paths.insert((other, host), path);
        }
    }

    /// Ends all faults.
    pub fn heal(&mut self) {
        self.paths.clear();
        for node in &mut self.nodes {
            node.runs_every = Duration::ZERO;
            node.syncs_every = Duration::ZERO;
            node.is_full = false;
        }
    }

    /// True if any client's connection goes through a relay.
    pub fn has_relayed_connection(&self) -> bool {
        self.connections.values().any(|it| it.relay.is_some())
    }

    pub fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            self.now = self.now + STEP;
            self.review_links();
            (0..NODES).for_each(|node| self.run_node(node));
            (0..CLIENTS).for_each(|client| self.run_client(client));
        }
    }

    fn path(&self, from: usize, to: usize) -> Path {
        let path = self.paths.get(&(from, to)).copied().unwrap_or(Path::GOOD);
        path.then(Path { latency: STEP / 2, ..Path::GOOD })
    }

    fn path_of(&self, connection: &Connection) -> Path {
        let client = NODES + connection.client;
        match connection.relay {
            Some(relay) => self.path(client, relay).then(self.path(relay, connection.node)),
            None => self.path(client, connection.node),
        }
    }

    /// Closes the links between nodes that have fallen silent, and opens those that can be.
    fn review_links(&mut self) {
        let now = self.now;
        let is_silent = |link: &PeerLink| {
            now.since(link.heard_at) > PEER_SILENT_MAX && !link.pipe.has_arrival(now)
        };

        for (a, b) in (0..NODES).flat_map(|a| (0..a).map(move |b| (a, b))) {
            let ends = [(a, b), (b, a)];
            let is_up = self.links.contains_key(&(a, b));
            let must_close = is_up && ends.iter().any(|end| is_silent(&self.links[end]));
            let can_open = !is_up && !self.path(a, b).is_cut;

            for (from, to) in ends {
                let peer = NodeId(from as u32 + 1);
                if must_close {
                    self.links.remove(&(from, to));
                    self.nodes[to].member.on(now, Input::PeerDown { peer });
                } else if can_open {
                    self.links
                        .insert((from, to), PeerLink { heard_at: now, ..PeerLink::default() });
                    self.nodes[to].member.on(now, Input::PeerUp { peer });
                }
            }
        }
    }

    fn run_node(&mut self, at: usize) {
        let now = self.now;
        let node = &mut self.nodes[at];
        if now.since(node.ran_at) < node.runs_every {
            return;
        }
        node.ran_at = now;

        node.member.is_disk_hung = now.since(node.synced_at) < node.syncs_every;
        if !node.member.is_disk_hung {
            node.synced_at = now;
        }
        if now.since(node.measured_at) >= Duration::from_millis(100) {
            node.measure(now);
        }

        self.receive_from_peers(at);
        self.receive_from_clients(at);
        self.nodes[at].member.turn(now);
        self.send_output(at);
    }

    fn receive_from_peers(&mut self, at: usize) {
        for (&(from, _), link) in self.links.iter_mut().filter(|((_, to), _)| *to == at) {
            while let Some(bytes) = link.pipe.receive(self.now) {
                link.heard_at = self.now;
                let Frame { header, body, .. } = parse_frame(&bytes, PEER_FRAME_BYTES_MAX);
                let peer = NodeId(from as u32 + 1);
                self.nodes[at].member.on(self.now, Input::Peer { peer, header, body });
            }
        }
    }

    fn receive_from_clients(&mut self, at: usize) {
        let member = &mut self.nodes[at].member;
        for (&index, connection) in self.connections.iter_mut().filter(|(_, it)| it.node == at) {
            let conn = ConnId { index, generation: 1 };
            if !std::mem::replace(&mut connection.is_accepted, true) {
                member.on(self.now, Input::Opened { conn, request: 0, version: PROTOCOL_MAX });
            }

            while let Some(bytes) = connection.requests.receive(self.now) {
                let Frame { header, body, .. } = parse_frame(&bytes, PEER_FRAME_BYTES_MAX);
                member.on(self.now, Input::Frame { conn, header, body });
            }
        }
    }

    fn send_output(&mut self, at: usize) {
        let now = self.now;
        let mut effects = std::mem::take(&mut self.nodes[at].member.effects);

        effects.peers.drain(|to, bytes| {
            let to = to as usize - 1;
            let path = self.path(at, to);
            if let Some(link) = self.links.get_mut(&(at, to)) {
                link.pipe.send(now, path, bytes);
                self.nodes[to].bytes_in += bytes.len() as u64;
            }
        });
        effects.clients.drain(|index, bytes| {
            let Some(path) = self.connections.get(&index).map(|it| self.path_of(it)) else {
                return;
            };
            let connection = self.connections.get_mut(&index).expect("it was just found");
            connection.replies.send(now, path, bytes);
        });

        for note in effects.notes.drain(..) {
            crate::event_log::line(now, format_args!("node {} notes {note:?}", at + 1));
            match note {
                Note::Campaign { .. } => self.elections += 1,
                Note::Health { ailment } => self.nodes[at].ailments.extend(ailment),
                _ => {}
            }
        }
        effects.timings.clear();
        self.nodes[at].member.effects = effects;
    }

    fn run_client(&mut self, at: usize) {
        let now = self.now;
        for index in self.connections_that(|it| it.client == at) {
            self.receive_replies(index);
        }

        self.clients[at].step(now);
        while let Some(event) = self.clients[at].core.next_event() {
            match event {
                Event::Connect { link, address, .. } => self.connect(at, link, &address),
                Event::Close { link } => self.close(at, link),
                Event::Ready => self.clients[at].is_ready = true,
                Event::Ended { .. } => self.clients[at].sessions_lost += 1,
                _ => {}
            }
        }

        while let Some(link) = self.clients[at].core.next_to_send() {
            let bytes = std::mem::take(self.clients[at].core.bytes_of(link).expect("it is open"));
            for index in self.connections_that(|it| it.client == at && it.link == link) {
                let path = self.path_of(&self.connections[&index]);
                let connection = self.connections.get_mut(&index).expect("it was just found");
                connection.requests.send(now, path, &bytes);
            }
        }
    }

    fn receive_replies(&mut self, index: u32) {
        let now = moment(self.now);
        let connection = self.connections.get_mut(&index).expect("the caller found it");
        let Connection { client: at, link, .. } = *connection;
        let client = &mut self.clients[at];

        while let Some(bytes) = connection.replies.receive(self.now) {
            let Frame { header, body, .. } = parse_frame(&bytes, PEER_FRAME_BYTES_MAX);
            if connection.welcome_by.take().is_some() {
                client.core.on_connected(now, link, &Welcome::decode(body).expect("it is first"));
            } else if let Some(finished) = client.core.on_frame(now, link, &header, body) {
                client.on_finished(&finished);
            }
        }

        if connection.welcome_by.is_some_and(|deadline| deadline <= self.now) {
            client.core.on_closed(now, link, ConnectionError::io("connection timed out"));
            self.close(at, link);
        }
    }

    fn connections_that(&self, holds: impl Fn(&Connection) -> bool) -> Vec<u32> {
        self.connections.iter().filter(|(_, it)| holds(it)).map(|(index, _)| *index).collect()
    }

    fn connect(&mut self, client: usize, link: LinkId, address: &str) {
        let node_at = |address: &str| engine_at(address, 0).node as usize;
        let connection = Connection {
            client,
            link,
            node: node_at(address),
            relay: self.clients[client].core.relay_of(link).map(|it| node_at(it)),
            is_accepted: false,
            welcome_by: Some(self.now + CONNECT_MAX),
            requests: Pipe::default(),
            replies: Pipe::default(),
        };

        self.connections_opened += 1;
        self.connections.insert(self.connections_opened, connection);
    }

    fn close(&mut self, client: usize, link: LinkId) {
        let mut connections = self.connections.iter();
        let found = connections.find(|(_, it)| it.client == client && it.link == link);
        let Some((&index, _)) = found else { return };

        let connection = self.connections.remove(&index).expect("it was just found");
        if connection.is_accepted {
            let conn = ConnId { index, generation: 1 };
            self.nodes[connection.node].member.on(self.now, Input::Closed { conn });
        }
    }
}

impl Node {
    fn measure(&mut self, now: Time) {
        self.measured_at = now;
        let disk = 64 << 30;
        let disk_free = if self.is_full { 0 } else { disk };
        let host = &Measurement { disk, disk_free, ..Measurement::UNLIMITED };
        let used = &self.member.engine.as_ref().expect("no node crashes").footprint();
        self.member.on(now, Input::Measured { host, used });
    }
}

fn config_of(base: &EngineConfig, node: u32, seed: u64) -> EngineConfig {
    EngineConfig {
        node: NodeId(node),
        incarnation: Incarnation([node as u8; 16]),
        seed,
        engines: 1,
        shards: NODES as u32,
        nodes: Vec::new(),
        profile: wire::cluster::Profile::plain(1),
        election_timeout_min: Duration::from_millis(150),
        election_timeout_max: Duration::from_millis(300),
        balance_after: engine::shard::balance::BALANCE_AFTER,
        check_every: engine::limits::CHECK_EVERY,
        level_max: Level::NEWEST,
        kinds: Kinds::REAL,
        segment_bytes: 2 << 20,
        segments_max: 6,
        segments_ceiling: None,
        cache_bytes_max: 64 << 20,
        has_default_cache: false,
        queue_budget: QueueBudget::AMPLE,
        ..base.clone()
    }
}
