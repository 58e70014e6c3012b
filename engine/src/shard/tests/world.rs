//! A test fixture with one shard, its WAL, a client, and two scripted peers.

use crate::effects::Effects;
use crate::entry;
use crate::ids::{ConnId, GroupId, Incarnation, NodeId, SessionId};
use crate::level::{Kinds, Level};
use crate::machine::{self, Slice};
use crate::raft::{
    Configuration, Message, PersistentState, Preference, Raft, RaftConfig, ReadMode,
};
use crate::secret::Secret;
use crate::shard::clients::access::Sender;
use crate::shard::replica::balance::Balance;
use crate::shard::replica::codec;
use crate::shard::replica::moves::Moves;
use crate::shard::replica::state::State;
use crate::shard::{CallId, Caller};
use crate::shard::{Proposal, Query, Shard, Shared, Step};
use crate::time::{Duration, Time};
use crate::wal::{Record, Wal, WalConfig};
use std::fmt::Write as _;
use wire::auth::PrincipalId;
use wire::command::Encoded;
use wire::limits::{FRAME_BYTES_MAX, PEER_FRAME_BYTES_MAX};
use wire::message::{CacheGet, Done, Error, Value};
use wire::peer::{Append, AppendReply, Vote, VoteReply};
use wire::{Code, Kind, Request};

pub const G: GroupId = GroupId(1);
pub const ME: NodeId = NodeId(1);
pub const SESSION: [u8; 16] = [5; 16];
const CONN: ConnId = ConnId { index: 0, generation: 1 };
/// The size that is assumed for every client frame.
const FRAME_BYTES: u32 = 100;

pub struct World {
    pub shard: Shard,
    pub now: Time,
    pub effects: Effects,
    shared: Shared,
    request: u64,
    /// The frames that were sent to each peer and are not delivered yet.
    sent: Vec<(NodeId, Vec<u8>)>,
}

fn incarnation(node: NodeId) -> Incarnation {
    Incarnation([node.0 as u8; 16])
}

impl World {
    /// Creates a shard with `voters` voters. The local node is the first of them.
    pub fn new(voters: u32) -> World {
        let now = Time(1_000_000_000);
        let config = WalConfig { segment_bytes: 1 << 20, segments_max: 8, groups: vec![G] };
        let wal = Wal::recover(config, 1, &[], None, &mut |_| {}).expect("it is fresh");
        let nodes: Vec<NodeId> = (1..=voters).map(NodeId).collect();
        let raft = RaftConfig {
            group: G,
            node: ME,
            incarnation: incarnation(ME),
            initial_members: Configuration::of_voters(
                nodes.iter().map(|node| (*node, incarnation(*node))),
            ),
            election_timeout_min: Duration::from_millis(150),
            election_timeout_max: Duration::from_millis(300),
            heartbeat: Duration::from_millis(50),
            reads: ReadMode::Lease,
            preference: Preference::Preferred,
            append_bytes_max: wal.append_bytes_max(),
            uncommitted_bytes_max: wal.tail_bytes_max(),
            level_max: Level::NEWEST,
            seed: 1,
        };
        let secret = Secret::new([1; 16]);
        let machine = machine::MachineConfig { cluster: 1, cache_bytes_max: 1 << 20, secret };
        let state = State::new(G, &machine, Vec::new());
        let raft = Raft::new(raft, PersistentState::default(), now);
        let wanted = crate::placement::Replicas { nodes, observers: Vec::new(), preferred: ME };
        let aim = (Balance::new(G.0, ME, Duration::from_secs(5)), Moves::new(&wanted));
        let shard = Shard::new(ME, raft, aim, state, machine, crate::shard::Point::NONE);
        let mut shared = Shared::new(0, Kinds::REAL, ReadMode::Lease, wal);
        shared.peers.linked = (2..=voters).map(NodeId).collect();
        let mut world =
            World { shard, now, effects: Effects::default(), shared, request: 0, sent: Vec::new() };
        world.shared.wal.append(Record::Replica { group: G, replica: Some(incarnation(ME)) });
        world.shared.conns.open(CONN, wire::header::PROTOCOL_MAX);
        world.prepare_segments();
        world
    }

    fn prepare_segments(&mut self) {
        let mut wanted = Vec::new();
        self.shared.wal.take_wanted_segments(&mut |slot| wanted.push(slot));
        wanted.into_iter().for_each(|slot| self.shared.wal.on_segment_ready(slot));
    }

    /// Calls `does` with the shard and a `Step` context for the current time.
    pub fn step<T>(&mut self, does: impl FnOnce(&mut Shard, &mut Step<'_>) -> T) -> T {
        let (now, shared, effects) = (self.now, &mut self.shared, &mut self.effects);
        let step = &mut Step { now, shared, effects };
        does(&mut self.shard, step)
    }

    fn caller(&mut self) -> Caller {
        self.request += 1;
        let caller = Caller { bytes: FRAME_BYTES, ..Caller::of(CONN, self.request) };
        assert!(self.shared.conns.admit(caller, None), "a script stays within its credit");
        caller
    }

    pub fn write(&mut self, kind: Kind, sequence: u64, deadline: Time, body: &[u8]) {
        let call = CallId { session: SessionId(SESSION), sequence };
        let caller = self.caller();
        let proposal = Proposal {
            caller,
            sender: Sender::ANONYMOUS,
            kind,
            level: Level::OLDEST,
            call,
            deadline,
            body,
        };
        let request = Request::read(kind, body).expect("a script sends valid requests");
        self.step(|shard, step| shard.on_write(step, &proposal, &request.into()));
    }

    pub fn read(&mut self, key: &[u8]) {
        let caller = self.caller();
        let mut body = Vec::new();
        CacheGet { key }.encode(&mut body);
        let encoded = Encoded { kind: CacheGet::KIND, body: &body };
        let query = Query {
            caller,
            principal: PrincipalId::ANONYMOUS,
            level: Level::OLDEST,
            encoded,
            deadline: Time::MAX,
        };
        self.step(|shard, step| shard.on_read(step, &query, &encoded.read()));
    }

    /// Ends the loop iteration. Its WAL records are not durable yet.
    pub fn turn(&mut self) {
        self.step(|shard, step| shard.end_turn(step));
        self.shared.proposed_bytes = 0;
        self.shared.conns.end_turn();
        let sent = &mut self.sent;
        self.effects.peers.drain(|to, bytes| sent.push((NodeId(to), bytes.clone())));
    }

    /// Starts a leadership transfer to a peer.
    pub fn transfer_leadership(&mut self, peer: NodeId) {
        self.step(|shard, step| {
            shard.leading().expect("it leads").transfer_leadership(step, peer);
            shard.process_output(step);
        });
        self.turn();
    }

    /// Simulates `peer` campaigning after a leadership transfer, by delivering its vote request.
    /// The request claims a log equal to this replica's.
    pub fn campaign(&mut self, peer: NodeId) {
        let raft = self.shard.raft();
        let (last_index, last_term) = (raft.last_index().0, raft.log().last_term().0);
        let (term, incarnation) = (raft.term().0 + 1, incarnation(peer).0);
        let vote = Vote { term, last_index, last_term, incarnation, pre: 0, transfer: 1 };
        self.step(|shard, step| shard.on_message(step, peer, Message::Vote(vote)));
        self.turn();
    }

    /// Makes the WAL durable.
    pub fn sync(&mut self) {
        while let Some(write) = self.shared.wal.seal() {
            self.prepare_segments();
            self.shared.wal.on_synced(write.position);
            self.shared.held.release(write.position, &mut self.effects.peers);
            self.step(|shard, step| shard.on_synced(step, write.position));
        }
        let sent = &mut self.sent;
        self.effects.peers.drain(|to, bytes| sent.push((NodeId(to), bytes.clone())));
    }

    /// Advances time, with a loop iteration every 10 ms.
    pub fn pass(&mut self, span: Duration) {
        let until = self.now + span;
        while self.now < until {
            self.now = self.now + Duration::from_millis(10);
            self.step(|shard, step| shard.on_tick(step));
            self.turn();
        }
    }

    pub fn peer_up(&mut self, peer: NodeId) {
        self.step(|shard, step| shard.on_peer_up(step, peer));
        self.turn();
    }

    /// Drops the undelivered frames for a peer.
    pub fn lose(&mut self, peer: NodeId) {
        self.sent.retain(|(to, _)| *to != peer);
    }

    /// Delivers the frames that were sent to `peer`, and replies for it like a follower whose disk
    /// syncs instantly. Returns a description of each message.
    pub fn deliver(&mut self, peer: NodeId) -> String {
        let mut output = String::new();
        let all = core::mem::take(&mut self.sent);
        for (to, bytes) in all {
            if to != peer {
                self.sent.push((to, bytes));
                continue;
            }
            let mut left = &bytes[..];
            while !left.is_empty() {
                let frame = wire::split(left, PEER_FRAME_BYTES_MAX)
                    .expect("a frame is sound")
                    .expect("a frame is whole");
                left = &left[frame.used..];
                let message = codec::decode(&frame.header, frame.body).expect("it can be read");
                match message {
                    Some(Message::Vote(m)) => self.vote(peer, &m, &mut output),
                    Some(Message::Append(m)) => self.acknowledge(peer, &m, &mut output),
                    other => {
                        writeln!(output, "{peer} hears {other:?}").expect("a string accepts writes")
                    }
                }
            }
        }
        self.turn();
        output
    }

    fn vote(&mut self, peer: NodeId, m: &Vote, output: &mut String) {
        let what = if m.pre == 1 { "would vote" } else { "votes" };
        writeln!(output, "{peer} {what} in term {}", m.term).expect("a string accepts writes");
        let (term, pre, incarnation) = (m.term, m.pre, incarnation(peer).0);
        let reply = VoteReply { term, incarnation, pre, granted: 1 };
        self.step(|shard, step| shard.on_message(step, peer, Message::VoteReply(reply)));
    }

    fn acknowledge(&mut self, peer: NodeId, m: &Append<'_>, output: &mut String) {
        let index = m.prev_index + u64::from(m.count);
        let (first, commit) = (m.prev_index + 1, m.commit);
        let what = match m.count {
            0 => format!("a heartbeat at {index}"),
            1 => format!("entry {index}"),
            _ => format!("entries {first} to {index}"),
        };
        let mut entries = m.entries;
        while let Ok(e) = entry::read(entries) {
            entries = &entries[e.bytes.len()..];
        }
        assert!(entries.is_empty(), "entries are whole");
        writeln!(output, "{peer} hears {what}, commit {commit}").expect("a string accepts writes");
        let reply = AppendReply {
            term: m.term,
            index,
            index_term: 0,
            sent_at: m.sent_at,
            incarnation: incarnation(peer).0,
            reject: 0,
        };
        self.step(|shard, step| shard.on_message(step, peer, Message::AppendReply(reply)));
    }

    /// Runs the replica's incremental background work until none is left.
    pub fn work(&mut self) {
        while self.shard.replica.has_work() {
            self.step(|shard, step| shard.replica.work(step, Slice::WHOLE));
        }
        self.turn();
    }

    /// Returns a text description of the replies to the client and the other effects, and clears
    /// them.
    pub fn output(&mut self) -> String {
        let mut output = String::new();
        self.effects.clients.drain(|_, bytes| {
            let mut left = &bytes[..];
            while !left.is_empty() {
                let frame = wire::split(left, FRAME_BYTES_MAX)
                    .expect("a frame is sound")
                    .expect("a frame is whole");
                left = &left[frame.used..];
                let answer = describe(frame.header.kind, frame.body);
                writeln!(output, "answer {}: {answer}", frame.header.request)
                    .expect("a string accepts writes");
            }
        });
        for part in core::mem::take(&mut self.effects.saves) {
            let (index, last) = (part.index, if part.last { ", the last" } else { "" });
            writeln!(output, "save a part of the snapshot at {index}{last}").expect("it is text");
        }
        for (_, index) in core::mem::take(&mut self.effects.drops) {
            writeln!(output, "drop the snapshot at {index}").expect("a string accepts writes");
        }
        for note in core::mem::take(&mut self.effects.notes) {
            writeln!(output, "note {note:?}").expect("a string accepts writes");
        }
        output
    }
}

fn describe(kind: Kind, body: &[u8]) -> String {
    match kind {
        Done::KIND => format!("done {}", Done::decode(body).expect("it is one").token),
        Value::KIND => {
            let value = Value::decode(body).expect("it is one");
            format!("{} at version {}", String::from_utf8_lossy(value.value), value.version)
        }
        Error::KIND => {
            let error = Error::decode(body).expect("it is one");
            let code = Code::from_number(error.code).expect("it is known");
            match error.node {
                0 => format!("{code:?}"),
                node => format!("{code:?}, go to {node}"),
            }
        }
        other => format!("{other:?}"),
    }
}
