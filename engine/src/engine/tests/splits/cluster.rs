//! A test cluster whose nodes have several engines, and disks that survive a crash. Each message
//! and each disk operation takes one step of 1 ms.

use super::*;
use crate::budget::node::{Footprint, Measurement};
use crate::effects::{SnapshotPart, SnapshotRead};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use wire::limits::PEER_FRAME_BYTES_MAX;
use wire::message::LayoutFollow;
use wire::topology::engine_of_group;

const STEP: Duration = Duration::from_millis(1);
const SEGMENT_BYTES: usize = 1 << 20;

/// An engine's durable files.
#[derive(Default)]
struct Files {
    segments: BTreeMap<u32, Vec<u8>>,
    snapshots: BTreeMap<(GroupId, Index), Vec<u8>>,
    pages: BTreeMap<(GroupId, u64), Vec<u8>>,
}

/// The in-memory state of an engine whose node is running.
struct Running {
    engine: Engine,
    effects: Effects,
    /// The frames to deliver in the next step, each with the peer that sent it. `None` means
    /// another engine of this node.
    inbox: Vec<(Option<NodeId>, Vec<u8>)>,
    /// The snapshots whose last part has not been written.
    partial: BTreeMap<GroupId, Vec<u8>>,
}

/// A node's index and an engine's number.
type Place = (usize, u32);

pub struct Cluster {
    pub now: Time,
    nodes: usize,
    engines: u32,
    shards: u32,
    cache_bytes_max: u64,
    /// Changes the configuration of the node with this index.
    adjust: fn(usize, &mut EngineConfig),
    starts: u64,
    running: BTreeMap<Place, Running>,
    files: BTreeMap<Place, Files>,
    /// Each node's copy of the meta shard's state.
    manifests: Vec<Vec<u8>>,
    /// The nodes that have lost their first data directory.
    wiped: BTreeSet<usize>,
    /// The isolated nodes. All frames between one of them and any other node are dropped.
    pub isolated: BTreeSet<usize>,
    /// The extra delay of a frame between two engines of a node, in addition to the usual step.
    pub across_delay: Duration,
    /// One in this many frames between engines is lost; 0 = none.
    pub across_loss: u64,
    across: VecDeque<(Time, Place, Vec<u8>)>,
    across_count: u64,
    /// The replies that have not been taken, by request id.
    pub answers: BTreeMap<u64, Answer>,
    conn: ConnId,
    request: u64,
    pub notes: Vec<(usize, Note)>,
}

impl Cluster {
    /// Starts a cluster, and runs it until every shard has a leader whose state records the shard's
    /// hash range.
    pub fn new(nodes: usize, engines: u32, shards: u32) -> Cluster {
        Cluster::with_cache(nodes, engines, shards, trio::config_of_node(1).cache_bytes_max)
    }

    /// Like [`Cluster::new`], with `cache_bytes_max` of cache for each shard.
    pub fn with_cache(nodes: usize, engines: u32, shards: u32, cache_bytes_max: u64) -> Cluster {
        Cluster::boot(nodes, engines, shards, cache_bytes_max, |_, _| {})
    }

    /// Like [`Cluster::new`], where `adjust` changes the configuration of each node.
    pub fn adjusted(
        nodes: usize,
        engines: u32,
        shards: u32,
        adjust: fn(usize, &mut EngineConfig),
    ) -> Cluster {
        Cluster::boot(nodes, engines, shards, trio::config_of_node(1).cache_bytes_max, adjust)
    }

    fn boot(
        nodes: usize,
        engines: u32,
        shards: u32,
        cache_bytes_max: u64,
        adjust: fn(usize, &mut EngineConfig),
    ) -> Cluster {
        let mut cluster = Cluster {
            now: Time(1_000_000_000),
            nodes,
            engines,
            shards,
            cache_bytes_max,
            adjust,
            starts: 0,
            running: BTreeMap::new(),
            files: BTreeMap::new(),
            manifests: vec![Vec::new(); nodes],
            wiped: BTreeSet::new(),
            isolated: BTreeSet::new(),
            across_delay: Duration::ZERO,
            across_loss: 0,
            across: VecDeque::new(),
            across_count: 0,
            answers: BTreeMap::new(),
            conn: CONN,
            request: 0,
            notes: Vec::new(),
        };
        (0..nodes).for_each(|node| cluster.start(node));
        let has_range = |it: &Shard| it.state().split_stage().0.is_some();
        while !(0..shards)
            .all(|shard| cluster.leader(GroupId::of_shard(shard)).is_some_and(has_range))
        {
            cluster.step();
            assert!(cluster.now < Time(10_000_000_000), "the cluster reaches the level of splits");
        }
        cluster
    }

    fn config(&self, (node, engine): Place) -> EngineConfig {
        let mut config = trio::config_of_node(node as u32 + 1);
        config.incarnation.0[0] += u8::from(self.wiped.contains(&node));
        (self.adjust)(node, &mut config);
        EngineConfig {
            engine,
            engines: self.engines,
            shards: self.shards,
            cache_bytes_max: self.cache_bytes_max,
            initial_members: config.initial_members[..self.nodes].to_vec(),
            nodes: self.manifests[node].clone(),
            seed: self.starts,
            segment_bytes: SEGMENT_BYTES as u64,
            // Use a small memory budget for queue pages, so that most pages are only on disk.
            queue_budget: QueueBudget { pages_bytes: 64 << 10, ..config.queue_budget },
            ..config
        }
    }

    /// Starts a node from its files, and links it to the others.
    pub fn start(&mut self, node: usize) {
        for place in (0..self.engines).map(|engine| (node, engine)) {
            self.starts += 1;
            let (config, mut effects) = (self.config(place), Effects::default());
            let files = self.files.entry(place).or_default();
            (0..2)
                .for_each(|slot| _ = files.segments.entry(slot).or_insert(vec![0; SEGMENT_BYTES]));
            let segments: Vec<_> =
                files.segments.iter().map(|(slot, it)| (*slot, &it[..])).collect();
            let pages = files.pages.iter();
            let pages =
                pages.map(|(&(group, page), it)| PageFile { group, page, bytes: it.len() as u32 });
            let disk = Disk {
                segments: &segments,
                sparse: &[],
                pages: &pages.collect::<Vec<_>>(),
                page_files: None,
                high_water_mark: [None; 2],
                snapshot: &mut |group, index, each| {
                    files.snapshots.get(&(group, index)).map(|bytes| each(bytes)).is_some()
                },
            };
            let engine = Engine::open(config, self.now, disk, &mut effects).unwrap();
            let (inbox, partial) = Default::default();
            self.running.insert(place, Running { engine, effects, inbox, partial });
            self.tell(place, Input::Opened { conn: self.conn, request: 0, version: PROTOCOL_MAX });
            self.send_to(place, 0, LayoutFollow::KIND, |b| LayoutFollow { reserved: 0 }.encode(b));
            for other in (0..self.nodes).filter(|other| *other != node) {
                if self.running.contains_key(&(other, place.1)) {
                    self.tell(place, Input::PeerUp { peer: id(other) });
                    self.tell((other, place.1), Input::PeerUp { peer: id(node) });
                }
            }
        }
    }

    /// Crashes a node. The disk writes that it requested in its last step are lost.
    pub fn crash(&mut self, node: usize) {
        self.running.retain(|place, _| place.0 != node);
        self.across.retain(|(_, place, _)| place.0 != node);
        for place in self.running.keys().copied().collect::<Vec<_>>() {
            self.tell(place, Input::PeerDown { peer: id(node) });
        }
    }

    /// Restarts a node with an empty disk.
    pub fn wipe(&mut self, node: usize) {
        self.crash(node);
        self.files.retain(|place, _| place.0 != node);
        self.wiped.insert(node);
        self.start(node);
    }

    /// Deletes all replicas of a group.
    pub fn remove_replicas(&mut self, group: GroupId) {
        for Running { engine, effects, .. } in self.running.values_mut() {
            let Some(at) = engine.position_of(group) else { continue };
            engine.remove_replica(group, engine.shards[at].raft().incarnation(), effects);
        }
    }

    /// Replaces the client's connections with ones that do not send `LayoutFollow`, like those of
    /// an older client.
    pub fn reconnect_without_following(&mut self) {
        let old = self.conn;
        self.conn.generation += 1;
        for place in self.running.keys().copied().collect::<Vec<_>>() {
            self.tell(place, Input::Closed { conn: old });
            self.tell(place, Input::Opened { conn: self.conn, request: 0, version: PROTOCOL_MAX });
        }
    }

    /// Tells a node's engines its footprint, and the measurement that `host` derives from it.
    /// `host` may change the footprint.
    pub fn measure(&mut self, node: usize, host: impl FnOnce(&mut Footprint) -> Measurement) {
        let mut used = self.footprint(node);
        let (host, used) = (&host(&mut used), &used);
        for engine in 0..self.engines {
            self.tell((node, engine), Input::Measured { host, used });
        }
    }

    pub fn footprint(&self, node: usize) -> Footprint {
        let engines = self.running.iter().filter(|(place, _)| place.0 == node);
        engines.fold(Footprint::default(), |sum, (_, it)| sum + it.engine.footprint())
    }

    pub fn tell(&mut self, place: Place, input: Input<'_>) {
        if let Some(it) = self.running.get_mut(&place) {
            it.engine.on(self.now, input, &mut it.effects);
        }
    }

    /// A group's replicas on the running nodes, each with its node's index.
    pub fn replicas(&self, group: GroupId) -> impl Iterator<Item = (usize, &Shard)> {
        let all = self
            .running
            .iter()
            .flat_map(|(place, it)| it.engine.shards().iter().map(|it| (place.0, it)));
        all.filter(move |(_, shard)| shard.group() == group)
    }

    /// Returns the node that leads a group. If several nodes claim to lead, the one with the
    /// highest term is chosen.
    pub fn leading_node(&self, group: GroupId) -> Option<usize> {
        let leaders = self.replicas(group).filter(|(_, it)| it.raft().is_leader());
        leaders.max_by_key(|(_, it)| it.raft().term()).map(|(node, _)| node)
    }

    pub fn leader(&self, group: GroupId) -> Option<&Shard> {
        let node = self.leading_node(group)?;
        self.replicas(group).find(|it| it.0 == node).map(|it| it.1)
    }

    pub fn engines(&self) -> impl Iterator<Item = &Engine> {
        self.running.values().map(|it| &it.engine)
    }

    /// Changes the configuration of a node's running engines.
    pub fn adjust_running(&mut self, node: usize, adjust: fn(&mut EngineConfig)) {
        let own = self.running.iter_mut().filter(|((at, _), _)| *at == node);
        own.for_each(|(_, it)| adjust(&mut it.engine.config));
    }

    /// The latest layout that any engine knows.
    pub fn layout(&self) -> Layout {
        self.engines().map(Engine::layout).max().unwrap_or(Layout::even(self.shards))
    }

    /// Sends a request to the leader of a group, if it has one. Returns the request's id.
    pub fn send(
        &mut self,
        group: GroupId,
        kind: Kind,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> Option<u64> {
        let place = (self.leading_node(group)?, engine_of_group(group.0, self.engines));
        Some(self.send_to(place, group.shard().unwrap_or(0), kind, body))
    }

    fn send_to(
        &mut self,
        place: Place,
        shard: u32,
        kind: Kind,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> u64 {
        self.request += 1;
        let mut frame = Vec::new();
        wire::frame(&mut frame, &Header { shard, ..Header::new(kind, self.request) }, body);
        let frame = wire::split(&frame, FRAME_BYTES_MAX).unwrap().unwrap();
        self.tell(place, Input::Frame { conn: self.conn, header: frame.header, body: frame.body });
        self.request
    }

    /// Advances the simulated cluster by 1 ms.
    pub fn step(&mut self) {
        self.now = self.now + STEP;
        while let Some((_, place, frame)) = self.across.pop_front_if(|it| it.0 <= self.now) {
            self.running.get_mut(&place).unwrap().inbox.push((None, frame));
        }
        let places: Vec<Place> = self.running.keys().copied().collect();
        for place in &places {
            self.running.get_mut(place).unwrap().turn(self.now, self.files.get_mut(place).unwrap());
        }
        places.into_iter().for_each(|place| self.pass_on(place));
    }

    /// Routes an engine's output to peers, to clients and to the other engines of its node.
    fn pass_on(&mut self, (node, engine): Place) {
        let effects = &mut self.running.get_mut(&(node, engine)).unwrap().effects;
        let (mut sent, answers) = (Vec::new(), &mut self.answers);
        effects.peers.drain(|to, bytes| sent.push((to as usize - 1, core::mem::take(bytes))));
        effects.clients.drain(|_, bytes| {
            let requests = frames(bytes).into_iter().map(|(header, _)| header.request);
            answers.extend(requests.zip(read_answers(bytes)));
        });
        for (to, frame) in effects.across.drain(..) {
            self.across_count += 1;
            if !self.across_count.is_multiple_of(self.across_loss) {
                self.across.push_back((self.now + self.across_delay, (node, to), frame));
            }
        }
        let mut updates: Vec<EngineUpdate> =
            effects.notes.iter().filter_map(EngineUpdate::of).collect();
        self.notes.extend(effects.notes.drain(..).map(|note| (node, note)));
        if let Some(nodes) = effects.nodes.take() {
            updates.push(EngineUpdate::Nodes(nodes.clone().into()));
            self.manifests[node] = nodes;
        }
        for sibling in (0..self.engines).filter(|it| *it != engine) {
            updates.iter().for_each(|updates| self.tell((node, sibling), Input::of(updates)));
        }
        for (to, bytes) in sent {
            let is_cut = self.isolated.contains(&node) || self.isolated.contains(&to);
            if let Some(it) = self.running.get_mut(&(to, engine)).filter(|_| !is_cut) {
                it.inbox.push((Some(id(node)), bytes));
            }
        }
    }
}

impl Running {
    /// Completes the disk operations of the last step, and runs one iteration of the engine's event
    /// loop.
    fn turn(&mut self, now: Time, files: &mut Files) {
        self.store(now, files);
        let Running { engine, effects, inbox, .. } = self;
        for (from, bytes) in inbox.drain(..) {
            for (header, body) in frames(&bytes) {
                let input = from.map_or(Input::Across { header, body }, |peer| Input::Peer {
                    peer,
                    header,
                    body,
                });
                engine.on(now, input, effects);
            }
        }
        if engine.wake_at() <= now {
            engine.on(now, Input::Tick, effects);
        }
        engine.end_turn(now, effects);
        engine.work(now, Slice::SHORT, effects);
    }

    fn store(&mut self, now: Time, files: &mut Files) {
        let Running { engine, effects, partial, .. } = self;
        if let Some(write) = effects.write.take() {
            let segment = files.segments.get_mut(&write.slot).unwrap();
            segment[write.offset as usize..][..write.length].copy_from_slice(engine.in_flight());
            engine.on(now, Input::Synced { position: write.position }, effects);
        }
        for slot in core::mem::take(&mut effects.segments) {
            files.segments.insert(slot, vec![0; SEGMENT_BYTES]);
            engine.on(now, Input::SegmentReady { slot }, effects);
        }
        effects.drops.drain(..).for_each(|name| _ = files.snapshots.remove(&name));
        for SnapshotPart { group, index, offset, bytes, last, .. } in
            core::mem::take(&mut effects.saves)
        {
            let file = partial.entry(group).or_default();
            file.truncate(offset as usize);
            file.extend_from_slice(&bytes);
            if last {
                files.snapshots.insert((group, index), core::mem::take(file));
                engine.on(now, Input::SnapshotSaved { group, index }, effects);
            }
        }
        for read in core::mem::take(&mut effects.reads) {
            match read {
                SnapshotRead::Whole(group, index) => {
                    for piece in [&files.snapshots[&(group, index)][..], &[]] {
                        engine.on(now, Input::SnapshotRead { group, piece }, effects);
                    }
                }
                SnapshotRead::Piece(read) => {
                    let file = files.snapshots.get(&(read.group, read.piece.index));
                    let bytes = file.map(|it| &it[read.piece.range()]);
                    engine.on(now, Input::PieceRead { read: &read, bytes }, effects);
                }
            }
        }
        for job in core::mem::take(&mut effects.pages) {
            match job {
                PageJob::Save { group, page, file } => {
                    files.pages.insert((group, page), file);
                    engine.on(now, Input::PageSaved { group, page }, effects);
                }
                PageJob::Load { group, page } => {
                    let file = files.pages.get(&(group, page)).map(Vec::as_slice);
                    engine.on(now, Input::PageLoaded { group, page, file }, effects);
                }
                PageJob::Remove { group, page } | PageJob::SetAside { group, page } => {
                    files.pages.remove(&(group, page));
                }
            }
        }
    }
}

fn frames(mut bytes: &[u8]) -> Vec<(Header, &[u8])> {
    let mut frames = Vec::new();
    while let Some(frame) = wire::split(bytes, PEER_FRAME_BYTES_MAX).unwrap() {
        bytes = &bytes[frame.used..];
        frames.push((frame.header, frame.body));
    }
    frames
}

fn id(node: usize) -> NodeId {
    NodeId(node as u32 + 1)
}
