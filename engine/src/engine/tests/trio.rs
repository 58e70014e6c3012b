//! A test cluster of three engines, with instant disks and links that can be cut.

use super::*;
use crate::shard::Shard;
use alloc::collections::{BTreeSet, VecDeque};
use wire::header::PROTOCOL_MAX;
use wire::limits::PEER_FRAME_BYTES_MAX;
use wire::peer::Append;

/// The only shard's group.
pub(super) const G: GroupId = GroupId(1);
const STEP: Duration = Duration::from_millis(5);

pub(super) struct Trio {
    pub engines: Vec<Engine>,
    pub effects: Vec<Effects>,
    pub now: Time,
    /// The links that drop all messages, as (from, to).
    pub cut: BTreeSet<(usize, usize)>,
    /// The nodes whose appends and heartbeats for the shard are dropped.
    pub mute: BTreeSet<usize>,
    /// The paused nodes. Messages to them are queued.
    pub paused: BTreeSet<usize>,
    /// The nodes that handle messages, but get no ticks.
    pub without_ticks: BTreeSet<usize>,
    pub answers: Vec<(usize, Answer)>,
    /// The times at which a leader expired a session.
    pub expired: Vec<Time>,
    request: u64,
    in_transit: VecDeque<(usize, usize, Vec<u8>)>,
    /// The messages queued for paused nodes, to be delivered when they resume.
    queued: Vec<(usize, usize, Vec<u8>)>,
}

impl Trio {
    /// Starts a cluster, waits for a leader, and opens a session with this TTL.
    pub fn new(ttl_ms: u32) -> Trio {
        Trio::with(ttl_ms, |config| config)
    }

    /// Like `new`, with each node's configuration adjusted by `config_of`.
    pub fn with(ttl_ms: u32, config_of: impl Fn(EngineConfig) -> EngineConfig) -> Trio {
        let mut trio = Trio::started(config_of);
        trio.pass(4_000);
        let leader = trio.leader();
        let open = SessionOpen { session: SESSION, ttl_ms };
        trio.send(leader, SessionOpen::KIND, |b| open.encode(b));
        trio.deliver();
        trio
    }

    /// Starts three linked nodes, and returns before their first election.
    pub fn started(config_of: impl Fn(EngineConfig) -> EngineConfig) -> Trio {
        Trio::started_with(3, config_of)
    }

    /// Like `started`, with `count` nodes.
    pub fn started_with(count: usize, config_of: impl Fn(EngineConfig) -> EngineConfig) -> Trio {
        let now = Time(1_000_000_000);
        let (mut engines, mut effects) = (Vec::new(), Vec::new());
        for node in (0..count).map(id) {
            let mut all = Effects::default();
            let initial_members = (0..count).map(|at| initial_member(id(at).0)).collect();
            let config = EngineConfig { initial_members, ..config_of_node(node.0) };
            engines.push(open(config_of(config), now, &mut all));
            effects.push(all);
        }
        let mut trio = Trio {
            engines,
            effects,
            now,
            cut: BTreeSet::new(),
            mute: BTreeSet::new(),
            paused: BTreeSet::new(),
            without_ticks: BTreeSet::new(),
            answers: Vec::new(),
            expired: Vec::new(),
            request: 0,
            in_transit: VecDeque::new(),
            queued: Vec::new(),
        };
        for at in 0..count {
            for other in (0..count).filter(|other| *other != at) {
                let input = Input::PeerUp { peer: id(other) };
                trio.engines[at].on(now, input, &mut trio.effects[at]);
            }
            trio.engines[at].on(
                now,
                Input::Opened { conn: CONN, request: 0, version: PROTOCOL_MAX },
                &mut trio.effects[at],
            );
        }
        trio
    }

    /// The index of the shard's leader.
    pub fn leader(&self) -> usize {
        (0..self.engines.len()).find(|at| self.leads(*at)).expect("somebody leads")
    }

    pub fn others(&self, than: usize) -> [usize; 2] {
        [(than + 1) % 3, (than + 2) % 3]
    }

    pub fn shard(&self, at: usize) -> &Shard {
        let mut shards = self.engines[at].shards().iter();
        shards.find(|shard| shard.group() == G).expect("every node keeps the group")
    }

    pub fn leads(&self, at: usize) -> bool {
        self.engines[at].leads_group(G)
    }

    pub fn send(&mut self, at: usize, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
        self.request += 1;
        let mut frame = Vec::new();
        wire::frame(&mut frame, &Header::new(kind, self.request), body);
        let frame = wire::split(&frame, FRAME_BYTES_MAX).unwrap().unwrap();
        let input = Input::Frame { conn: CONN, header: frame.header, body: frame.body };
        self.engines[at].on(self.now, input, &mut self.effects[at]);
    }

    /// Ends a node's iteration, and collects its output.
    pub fn turn(&mut self, at: usize) {
        loop {
            self.engines[at].end_turn(self.now, &mut self.effects[at]);
            for note in core::mem::take(&mut self.effects[at].notes) {
                if let Note::SessionsExpired { group: G, .. } = note {
                    self.expired.push(self.now);
                }
            }
            for slot in core::mem::take(&mut self.effects[at].segments) {
                self.engines[at].on(self.now, Input::SegmentReady { slot }, &mut self.effects[at]);
            }
            let Some(write) = self.effects[at].write.take() else { break };
            let synced = Input::Synced { position: write.position };
            self.engines[at].on(self.now, synced, &mut self.effects[at]);
        }
        let (in_transit, cut, mute) = (&mut self.in_transit, &self.cut, &self.mute);
        self.effects[at].peers.drain(|to, bytes| {
            let to = to as usize - 1;
            let mut left = &bytes[..];
            while !left.is_empty() {
                let frame = wire::split(left, PEER_FRAME_BYTES_MAX).unwrap().unwrap();
                let entries = frame.header.kind == Append::KIND && frame.header.shard == G.0;
                let muted = entries && mute.contains(&at);
                if !muted && !cut.contains(&(at, to)) {
                    in_transit.push_back((at, to, left[..frame.used].to_vec()));
                }
                left = &left[frame.used..];
            }
        });
        let answers = &mut self.answers;
        self.effects[at].clients.drain(|_, bytes| {
            answers.extend(read_answers(bytes).into_iter().map(|answer| (at, answer)));
        });
    }

    /// Ends every running node's iteration, and delivers all messages without delay.
    pub fn deliver(&mut self) {
        for at in 0..self.engines.len() {
            if !self.paused.contains(&at) {
                self.turn(at);
            }
        }
        while let Some((from, to, bytes)) = self.in_transit.pop_front() {
            if self.cut.contains(&(from, to)) {
                continue;
            }
            if self.paused.contains(&to) {
                self.queued.push((from, to, bytes));
                continue;
            }
            self.receive(from, to, &bytes);
            self.turn(to);
        }
    }

    /// Delivers a paused node's queued messages without ending its event loop iteration. Returns
    /// the number of messages.
    pub fn deliver_queued(&mut self, at: usize) -> usize {
        let queued = core::mem::take(&mut self.queued);
        for (from, to, bytes) in &queued {
            assert_eq!(*to, at, "only it stood still");
            self.receive(*from, *to, bytes);
        }
        queued.len()
    }

    fn receive(&mut self, from: usize, to: usize, bytes: &[u8]) {
        let frame = wire::split(bytes, PEER_FRAME_BYTES_MAX).unwrap().unwrap();
        let input = Input::Peer { peer: id(from), header: frame.header, body: frame.body };
        self.engines[to].on(self.now, input, &mut self.effects[to]);
    }

    pub fn pass(&mut self, ms: u64) {
        let until = self.now + Duration::from_millis(ms);
        while self.now < until {
            self.now = self.now + STEP;
            for at in 0..self.engines.len() {
                if !self.paused.contains(&at) && !self.without_ticks.contains(&at) {
                    self.engines[at].on(self.now, Input::Tick, &mut self.effects[at]);
                }
            }
            self.deliver();
        }
    }

    /// Advances time until the condition is true.
    pub fn until(&mut self, ms_max: u64, is: impl Fn(&Trio) -> bool) {
        let latest = self.now + Duration::from_millis(ms_max);
        while !is(self) {
            self.pass(5);
            assert!(self.now < latest, "it was to be so within {ms_max} ms");
        }
    }

    /// Cuts all of a node's links, in both directions.
    pub fn isolate(&mut self, at: usize) {
        for other in (0..self.engines.len()).filter(|other| *other != at) {
            self.cut.extend([(at, other), (other, at)]);
        }
    }

    /// Sends the session's heartbeat to a node, and returns true if the node confirms the session.
    pub fn confirms_session(&mut self, at: usize) -> bool {
        self.answers.clear();
        self.send(at, Heartbeat::KIND, |b| Heartbeat { session: SESSION }.encode(b));
        self.turn(at);
        let alive = self.answers.iter().find(|(_, answer)| answer.kind == Alive::KIND);
        let (_, alive) = alive.expect("a heartbeat is answered at once");
        !Alive::decode(&alive.body).unwrap().shards.is_empty()
    }

    /// Requests a leadership transfer, and returns the leader's error, if any.
    pub fn transfer_leadership(&mut self, to: usize) -> Option<Code> {
        let leader = self.leader();
        self.answers.clear();
        let body = LeaderMove { group: G.0, node: id(to).0 };
        self.send(leader, LeaderMove::KIND, |b| body.encode(b));
        self.turn(leader);
        self.answers.first().expect("it answers at once").1.code
    }
}

fn id(at: usize) -> NodeId {
    NodeId(at as u32 + 1)
}

fn initial_member(node: u32) -> InitialMember {
    let incarnation = Incarnation([node as u8; 16]);
    InitialMember { node: NodeId(node), incarnation, address: "node:7400".into() }
}

pub(super) fn config_of_node(node: u32) -> EngineConfig {
    EngineConfig {
        node: NodeId(node),
        incarnation: Incarnation([node as u8; 16]),
        initial_members: (1..=3).map(initial_member).collect(),
        seed: u64::from(node),
        // Use a delay longer than any test, so that leadership never moves back to the preferred
        // node.
        balance_after: Duration::from_secs(100_000),
        check_every: crate::limits::CHECK_EVERY,
        ..config()
    }
}

pub(super) fn open(config: EngineConfig, now: Time, effects: &mut Effects) -> Engine {
    let blank = vec![0; usize::try_from(config.segment_bytes).unwrap()];
    let segments: [(u32, &[u8]); 2] = [(0, &blank), (1, &blank)];
    let disk = Disk {
        segments: &segments,
        sparse: &[],
        pages: &[],
        page_files: None,
        high_water_mark: [None; 2],
        snapshot: &mut |_, _, _| false,
    };
    Engine::open(config, now, disk, effects).unwrap()
}
