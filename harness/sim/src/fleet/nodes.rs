//! The nodes of a simulated fleet. Each has one engine, and a disk that completes writes at once
//! and stores nothing. The network delivers each frame in one simulation step.

use engine::effects::{Effects, Note};
use engine::engine::{Disk, Engine, EngineConfig, InitialMember, Input, QueueBudget};
use engine::ids::{ClusterId, ConnId, GroupId, Incarnation, NodeId};
use engine::level::{Kinds, Level};
use engine::machine::Slice;
use engine::raft::{MemberChange, ReadMode};
use engine::secret::Secret;
use engine::shard::Shard;
use engine::time::{Duration, Time};
use engine::timing::{Observed, Traced};
use std::collections::BTreeMap;
use std::mem::take;
use wire::cluster::Profile;
use wire::frames::Frame;
use wire::header::PROTOCOL_MAX;
use wire::layout::Layout;
use wire::limits::PEER_FRAME_BYTES_MAX;
use wire::message::LayoutFollow;
use wire::{Header, Kind, Request};

/// The number of zones. Node `n`, counted from 0, is in zone `n % ZONES`.
pub(super) const ZONES: usize = 3;
/// The request id of the operator's requests.
pub(super) const OPERATOR: u64 = u64::MAX;
const STEP: Duration = Duration::from_millis(2);
const SEGMENT_BYTES: usize = 1 << 20;
const CONN: ConnId = ConnId { index: 0, generation: 1 };

/// Counters of the messages that nodes have sent to each other.
#[derive(Clone, Copy, Default)]
pub(super) struct Traffic {
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

/// The counts that show whether the cluster has converged.
#[derive(PartialEq, Debug)]
pub(super) struct Progress {
    /// The number of shards, counting only the splits that the meta shard has recorded.
    shards: u32,
    /// The number of nodes whose zone the meta shard has recorded.
    zoned: usize,
    /// The number of nodes that have the same meta state as the first node.
    informed: usize,
    /// The number of Raft groups whose members and leader match the placement.
    groups: usize,
    /// The total number of replicas of data shards.
    replicas: usize,
}

struct Node {
    engine: Engine,
    effects: Effects,
    /// True if the engine has had an input since its last loop iteration.
    has_input: bool,
}

pub(super) struct Nodes {
    nodes: Vec<Node>,
    initial_members: Vec<InitialMember>,
    bootstrap_shards: u32,
    pub(super) now: Time,
    /// The newest layout that any node knows.
    pub(super) layout: Layout,
    /// The zone, if any, whose nodes are cut off from the network.
    pub(super) silent_zone: Option<usize>,
    pub(super) traffic: Traffic,
    /// The number of replicas that have joined a group as learners.
    pub(super) moves: u64,
    /// The request id and the kind of each reply to a writer.
    pub(super) replies: Vec<(u64, Kind)>,
    /// The kind and the body of the last reply to the operator.
    pub(super) operator_got: Option<(Kind, Vec<u8>)>,
    /// The most recently elected leader of each Raft group.
    leaders: BTreeMap<GroupId, usize>,
    /// The frames in flight, each as its sender, its receiver and its range in `bytes`.
    sent: Vec<(usize, usize, std::ops::Range<usize>)>,
    bytes: Vec<u8>,
}

/// Returns the identity of the node at zero-based index `at`.
pub(super) fn member_at(at: usize) -> InitialMember {
    let node = NodeId(at as u32 + 1);
    let incarnation = Incarnation(u128::from(node.0).to_be_bytes());
    InitialMember { node, incarnation, address: format!("node-{node}.example:7400") }
}

fn frames(mut bytes: &[u8]) -> impl Iterator<Item = Frame<'_>> {
    std::iter::from_fn(move || {
        let frame = wire::split(bytes, PEER_FRAME_BYTES_MAX).expect("an engine sends frames")?;
        bytes = &bytes[frame.used..];
        Some(frame)
    })
}

impl Nodes {
    pub(super) fn bootstrap(initial_members: u32, bootstrap_shards: u32) -> Nodes {
        let mut nodes = Nodes {
            nodes: Vec::new(),
            initial_members: (0..initial_members as usize).map(member_at).collect(),
            bootstrap_shards,
            now: Time(1_000_000_000),
            layout: Layout::even(bootstrap_shards),
            silent_zone: None,
            traffic: Traffic::default(),
            moves: 0,
            replies: Vec::new(),
            operator_got: None,
            leaders: BTreeMap::new(),
            sent: Vec::new(),
            bytes: Vec::new(),
        };
        (0..initial_members).for_each(|_| nodes.join());
        nodes
    }

    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Starts the next node on an empty disk, and links it to all others.
    pub(super) fn join(&mut self) {
        let (at, now, blank) = (self.len(), self.now, vec![0; SEGMENT_BYTES]);
        let disk = Disk {
            segments: &[(0, &blank), (1, &blank)],
            sparse: &[],
            pages: &[],
            page_files: None,
            high_water_mark: [None; 2],
            snapshot: &mut |_, _, _| false,
        };
        let mut effects = Effects::default();
        let engine = Engine::open(self.config(at), now, disk, &mut effects).expect("it is empty");
        let mut node = Node { engine, effects, has_input: true };
        node.on(now, Input::Opened { conn: CONN, request: 0, version: PROTOCOL_MAX });
        node.request(now, Header::new(LayoutFollow::KIND, 0), &LayoutFollow { reserved: 0 }.into());
        for (other, peer) in self.nodes.iter_mut().enumerate() {
            peer.on(now, Input::PeerUp { peer: member_at(at).node });
            node.on(now, Input::PeerUp { peer: member_at(other).node });
        }
        self.nodes.push(node);
    }

    fn config(&self, at: usize) -> EngineConfig {
        let (InitialMember { node, incarnation, .. }, mut nodes) = (member_at(at), Vec::new());
        if at >= self.initial_members.len() {
            self.nodes[self.leaders[&GroupId::META]].engine.nodes().snapshot(&mut nodes);
        }
        EngineConfig {
            cluster: ClusterId([7; 16]),
            node,
            engine: 0,
            engines: 1,
            shards: self.bootstrap_shards,
            replication: 3,
            initial_members: self.initial_members.clone(),
            nodes,
            incarnation,
            profile: Profile { zone: format!("zone-{}", at % ZONES), ..Profile::plain(1) },
            seed: node.0.into(),
            secret: Secret::new(incarnation.0),
            election_timeout_min: Duration::from_millis(150),
            election_timeout_max: Duration::from_millis(300),
            heartbeat: Duration::from_millis(50),
            balance_after: Duration::from_secs(5),
            check_every: engine::limits::CHECK_EVERY,
            level_max: Level::NEWEST,
            kinds: Kinds::REAL,
            reads: ReadMode::Lease,
            segment_bytes: SEGMENT_BYTES as u64,
            segments_max: 64,
            cache_bytes_max: 64 << 20,
            has_default_cache: false,
            queue_budget: QueueBudget::AMPLE,
            log_bytes: u64::MAX,
            segments_ceiling: None,
            observed: Observed { slow_after: None, traced: Traced::None },
        }
    }

    /// Sends a client request to the most recently elected leader of `group`. Drops the request if
    /// that node is unreachable.
    pub(super) fn send(&mut self, group: GroupId, id: u64, request: &Request<'_>) {
        let Some(&to) = self.leaders.get(&group).filter(|to| !self.is_silent(**to)) else { return };
        let shard = group.shard().unwrap_or(0);
        let header = Header { shard, ..Header::new(request.facts().kind(), id) };
        self.nodes[to].request(self.now, header, request);
    }

    fn is_silent(&self, at: usize) -> bool {
        self.silent_zone == Some(at % ZONES)
    }

    /// Delivers the frames of the last step, and runs each node that has work.
    pub(super) fn step(&mut self) {
        self.now = self.now + STEP;
        for (from, to, range) in take(&mut self.sent) {
            if to < self.len() && !self.is_silent(from) && !self.is_silent(to) {
                for Frame { header, body, .. } in frames(&self.bytes[range]) {
                    let peer = NodeId(from as u32 + 1);
                    self.nodes[to].on(self.now, Input::Peer { peer, header, body });
                }
            }
        }
        self.bytes.clear();
        for at in 0..self.len() {
            let node = &mut self.nodes[at];
            if node.has_input || node.engine.wake_at() <= self.now {
                node.turn(self.now);
                self.gather(at);
            }
        }
    }

    /// Drains and processes the effects that node `at` has produced.
    fn gather(&mut self, at: usize) {
        let Node { engine, effects, .. } = &mut self.nodes[at];
        self.layout = self.layout.max(engine.layout());
        effects.peers.drain(|to, bytes| {
            self.traffic.messages += frames(bytes).count() as u64;
            self.traffic.bytes += bytes.len() as u64;
            self.sent.push((at, to as usize - 1, self.bytes.len()..self.bytes.len() + bytes.len()));
            self.bytes.extend_from_slice(bytes);
        });
        effects.clients.drain(|_, bytes| {
            for Frame { header, body, .. } in frames(bytes) {
                match header.request {
                    0 => {}
                    OPERATOR => self.operator_got = Some((header.kind, body.into())),
                    request => self.replies.push((request, header.kind)),
                }
            }
        });
        for note in effects.notes.drain(..) {
            match note {
                Note::Leader { group, leader, .. } if leader == Some(NodeId(at as u32 + 1)) => {
                    self.leaders.insert(group, at);
                }
                Note::ChangeAnswered { change: MemberChange::AddLearner { .. }, .. } => {
                    self.moves += 1;
                }
                Note::StateDiffers { group, .. } => panic!("a replica of group {group} differs"),
                _ => {}
            }
        }
    }

    /// Every replica of a data shard.
    pub(super) fn replicas(&self) -> impl Iterator<Item = &Shard> {
        let all = self.nodes.iter().flat_map(|node| node.engine.shards());
        all.filter(|shard| shard.group() != GroupId::META)
    }

    /// True if the cluster has converged with `shards` shards. All nodes then have the same state
    /// of the meta shard, which records every node's zone. Each Raft group has its replicas and its
    /// leader on the nodes that the meta shard assigns.
    pub(super) fn is_placed(&self, shards: u32) -> bool {
        let (nodes, groups, replicas) = (self.len(), shards as usize + 1, 3 * shards as usize);
        self.progress() == Progress { shards, zoned: nodes, informed: nodes, groups, replicas }
    }

    pub(super) fn progress(&self) -> Progress {
        let meta = self.nodes[0].engine.nodes();
        let is_informed = |node: &&Node| node.engine.nodes().epoch() == meta.epoch();
        let has_zone = |node: &NodeId| meta.profile(*node).is_some_and(|it| !it.zone.is_empty());
        let leads = |(at, node): (usize, &Node)| {
            let led = node.engine.shards().iter().filter(|shard| shard.raft().is_leader());
            led.filter(|it| it.is_placed() && it.preferred() == NodeId(at as u32 + 1)).count()
        };
        Progress {
            shards: meta.layout().count(),
            zoned: meta.members().filter(has_zone).count(),
            informed: self.nodes.iter().filter(is_informed).count(),
            groups: self.nodes.iter().enumerate().map(leads).sum(),
            replicas: self.replicas().count(),
        }
    }

    /// Returns the minimum and maximum number of data shard replicas per node.
    pub(super) fn replica_range(&self) -> (usize, usize) {
        let is_data = |shard: &&Shard| shard.group() != GroupId::META;
        let counts = self.nodes.iter().map(|it| it.engine.shards().iter().filter(is_data).count());
        counts.fold((usize::MAX, 0), |(least, most), count| (least.min(count), most.max(count)))
    }
}

impl Node {
    fn on(&mut self, now: Time, input: Input<'_>) {
        self.has_input = true;
        self.engine.on(now, input, &mut self.effects);
    }

    fn request(&mut self, now: Time, header: Header, request: &Request<'_>) {
        let mut body = Vec::new();
        request.encode(&mut body);
        self.on(now, Input::Frame { conn: CONN, header, body: &body });
    }

    /// Runs loop iterations until no disk operation is pending.
    fn turn(&mut self, now: Time) {
        if self.engine.wake_at() <= now {
            self.on(now, Input::Tick);
        }
        while take(&mut self.has_input) {
            self.engine.end_turn(now, &mut self.effects);
            while self.engine.has_work() {
                self.engine.work(now, Slice::WHOLE, &mut self.effects);
                self.engine.end_turn(now, &mut self.effects);
            }
            if let Some(write) = self.effects.write.take() {
                self.on(now, Input::Synced { position: write.position });
            }
            for slot in take(&mut self.effects.segments) {
                self.on(now, Input::SegmentReady { slot });
            }
            for part in take(&mut self.effects.saves).iter().filter(|part| part.last) {
                self.on(now, Input::SnapshotSaved { group: part.group, index: part.index });
            }
            for (_, bytes) in take(&mut self.effects.across) {
                for Frame { header, body, .. } in frames(&bytes) {
                    self.on(now, Input::Across { header, body });
                }
            }
            self.effects.drops.clear();
            self.effects.audit.clear();
        }
    }
}
