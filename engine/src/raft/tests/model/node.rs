//! One node of the model: the production replica with a disk, and the effect of one input on both.
//!
//! All clock-dependent state is reset between inputs ([`Node::forget_time`]). So any timer may fire
//! at any time, and equal nodes behave equally.

use super::super::config;
use super::super::disk::{Record, cut};
use super::super::packet::Packet;
use super::{Batch, Disks, Scope};
use crate::entry;
use crate::ids::{GroupId, Incarnation, Index, NodeId, Position};
use crate::raft::ReadMode;
use crate::raft::clock::Clock;
use crate::raft::progress::ProgressState;
use crate::raft::role::Role;
use crate::raft::{
    Body, Configuration, Hold, LIMITS, Limits, Member, MemberChange, Message, Output, Persist,
    PersistentState, Raft, RaftConfig, Suffrage,
};
use crate::time::{Elapsed, Time};
use std::collections::VecDeque;
use wire::{Kind, peer};

/// The number of initial voters, which are nodes 1 to 3.
pub const VOTERS: usize = 3;
/// The number of nodes, including the learner. Only some model-checking configurations use the
/// learner.
pub const SLOTS: usize = VOTERS + 1;
const LEARNER: NodeId = NodeId(SLOTS as u32);
const GROUP: GroupId = GroupId(1);
pub const COMMAND: Kind = Kind(0x30);
/// A time at which every lease, stickiness period and timeout has expired.
const LATER: Time = Time(1_000_000_000_000);
/// A time at which only a heartbeat is due.
const SOON: Time = Time(1);

/// An event at one node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// The message with this interned id arrives, possibly as a duplicate.
    Deliver(u16),
    /// The oldest unsynced batch becomes durable.
    Sync,
    /// The node times out and campaigns, after stepping down if it leads. All its pre-votes are
    /// granted.
    ///
    /// A timeout alone does not make a learner campaign. To prompt it, the model also sends it a
    /// pre-vote request from a candidate with an empty log.
    Campaign,
    /// The node's election timeout passes, and it asks for pre-votes as in production.
    Timeout,
    /// If the node is the leader, it tries to promote the learner to a voter.
    Promote,
    /// A leader removes the fourth node, whether learner or voter, if the change is allowed.
    Remove,
    /// A heartbeat is due.
    Beat,
    /// A client proposes this command.
    Propose(u8),
    /// The node loses power and restarts without its unsynced records.
    Crash,
}

/// A Raft message in transit.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Envelope {
    pub from: NodeId,
    pub to: NodeId,
    pub packet: Packet,
}

/// The WAL records of one loop iteration, and the messages that are held until those records are
/// synced.
#[derive(Clone, Default, PartialEq, Eq, Hash, Debug)]
pub struct WalBatch {
    pub records: Vec<Record>,
    pub held: Vec<Envelope>,
}

#[derive(Clone)]
pub struct Node {
    pub id: NodeId,
    pub raft: Raft,
    /// The durable records, compacted.
    pub durable: Vec<Record>,
    /// The unsynced batches, oldest first. The first is at position 1.
    pub batches: VecDeque<WalBatch>,
    scope: Scope,
}

impl Node {
    pub fn new(id: NodeId, scope: Scope) -> Node {
        let raft = start(id, scope, PersistentState::default());
        let mut node = Node { id, raft, durable: Vec::new(), batches: VecDeque::new(), scope };
        node.forget_time();
        node
    }

    /// Handles one input and its immediate consequences. Outgoing messages are appended to `sent`.
    pub fn step(&mut self, input: Input, envelope: Option<&Envelope>, sent: &mut Vec<Envelope>) {
        self.turn(input, envelope, sent);
        while self.scope.disks == Disks::Immediate && !self.batches.is_empty() {
            self.turn(Input::Sync, None, sent);
        }
    }

    fn turn(&mut self, input: Input, envelope: Option<&Envelope>, sent: &mut Vec<Envelope>) {
        let mut batch = WalBatch::default();
        match input {
            Input::Deliver(_) => self.deliver(envelope.expect("a message"), &mut batch, sent),
            Input::Sync => self.sync(&mut batch, sent),
            Input::Campaign => self.campaign(&mut batch, sent),
            Input::Timeout => self.time_out(&mut batch, sent),
            Input::Promote | Input::Remove => self.change(input, &mut batch, sent),
            Input::Beat => self.call(&mut batch, sent, |raft, out| raft.on_tick(SOON, out)),
            Input::Propose(payload) => self.call(&mut batch, sent, |raft, _| {
                let done = raft.propose(COMMAND, 0, Elapsed::ZERO, &[payload]);
                done.expect("a leader takes a command");
            }),
            Input::Crash => return self.crash(),
        }
        self.call(&mut batch, sent, |raft, out| raft.flush(Time::ZERO, out));
        if batch.records.is_empty() {
            assert!(batch.held.is_empty(), "what is held waits for something");
            return;
        }
        // The commit record is read only after a crash, so model configurations without crashes
        // omit it.
        if self.raft.commit() > Index::ZERO && self.scope.crashes > 0 {
            batch.records.push(Record::Commit(self.raft.commit()));
        }
        self.batches.push_back(batch);
    }

    fn deliver(&mut self, envelope: &Envelope, batch: &mut WalBatch, sent: &mut Vec<Envelope>) {
        let (from, message) = (envelope.from, envelope.packet.decode());
        self.call(batch, sent, |raft, out| raft.on_message(LATER, from, message, out));
    }

    fn time_out(&mut self, batch: &mut WalBatch, sent: &mut Vec<Envelope>) {
        if self.raft.is_leader() {
            self.call(batch, sent, |raft, out| raft.on_tick(LATER, out));
            assert!(!self.raft.is_leader(), "a leader that hears no majority steps down");
        }
        self.call(batch, sent, |raft, out| raft.on_tick(LATER, out));
    }

    /// Starts an election as if all pre-votes were granted. Pre-votes can only prevent elections,
    /// so the model explores a superset of the real behaviour.
    fn campaign(&mut self, batch: &mut WalBatch, sent: &mut Vec<Envelope>) {
        let (mut pre_votes, term) = (Vec::new(), self.raft.term().next().0);
        self.time_out(batch, &mut pre_votes);
        if self.id == LEARNER {
            let (from, last_index, last_term) = (NodeId(1), 0, 0);
            let incarnation = incarnation(from).0;
            let vote = peer::Vote { term, last_index, last_term, incarnation, pre: 1, transfer: 0 };
            let vote = Message::Vote(vote);
            self.call(batch, &mut pre_votes, |raft, out| raft.on_message(LATER, from, vote, out));
        }
        for other in pre_votes.iter().map(|envelope| envelope.to) {
            let incarnation = incarnation(other).0;
            let granted = peer::VoteReply { term, incarnation, pre: 1, granted: 1 };
            let granted = Message::VoteReply(granted);
            self.call(batch, sent, |raft, out| raft.on_message(LATER, other, granted, out));
        }
    }

    /// Requests a membership change. A refused change leaves the node unchanged.
    fn change(&mut self, input: Input, batch: &mut WalBatch, sent: &mut Vec<Envelope>) {
        let (node, incarnation) = (LEARNER, incarnation(LEARNER));
        let change = match input {
            Input::Promote => MemberChange::Promote { node, incarnation },
            _ => MemberChange::Remove { node, incarnation },
        };
        self.call(batch, sent, |raft, _| {
            if let Role::Leader(leader) = &mut raft.role {
                leader.followers.iter_mut().for_each(|it| it.heard_at = Some(Time::ZERO));
            }
            let _ = raft.change(change);
        });
    }

    fn sync(&mut self, batch: &mut WalBatch, sent: &mut Vec<Envelope>) {
        let done = self.batches.pop_front().expect("something is not durable");
        self.durable = compacted(&replay(self.durable.iter().chain(&done.records)));
        sent.extend(done.held);
        self.call(batch, sent, |raft, out| {
            raft.on_synced(LATER, Position(1), out);
            raft.durability.rebase();
        });
    }

    fn crash(&mut self) {
        self.batches.clear();
        self.raft = start(self.id, self.scope, replay(self.durable.iter()));
        self.forget_time();
    }

    /// Runs `call` on the Raft replica. Adds the resulting WAL records to `batch`, and the outgoing
    /// messages to `sent`.
    fn call(
        &mut self,
        batch: &mut WalBatch,
        sent: &mut Vec<Envelope>,
        call: impl FnOnce(&mut Raft, &mut Output),
    ) {
        let mut out = Output::default();
        call(&mut self.raft, &mut out);
        assert!(out.install.is_none() && out.snapshot_wanted.is_none(), "logs are kept whole");
        for persist in &out.persist {
            self.write(persist, batch);
        }
        if !out.persist.is_empty() {
            self.raft.on_appended(Position(self.batches.len() as u64 + 1));
        }
        // Drop two kinds of message. `Leave` is handled by the engine, not by Raft. `TimeoutNow`
        // adds nothing, since the model lets any voter campaign at any time.
        let matters = |body: &Body| !matches!(body, Body::Leave(_) | Body::TimeoutNow(_));
        for message in out.messages.iter().filter(|message| matters(&message.body)) {
            let packet = Packet::encode(&message.body, self.raft.log(), &[]);
            let envelope = Envelope { from: self.id, to: message.to, packet };
            let last =
                if batch.records.is_empty() { self.batches.back_mut() } else { Some(&mut *batch) };
            match last {
                // Hold only one copy of a message, because the model can deliver any sent message
                // repeatedly.
                Some(batch) if message.hold == Hold::AfterSync => {
                    batch.held.retain(|l| *l != envelope);
                    batch.held.push(envelope);
                }
                _ => sent.push(envelope),
            }
        }
        self.raft.on_applied(self.raft.commit());
        self.forget_time();
    }

    fn write(&self, persist: &Persist, batch: &mut WalBatch) {
        match *persist {
            Persist::Entries { first, last, .. } => {
                batch.records.extend((first.0..=last.0).map(|index| {
                    let e = self.raft.log().entry(Index(index)).expect("it was just appended");
                    Record::Entry(e.bytes.to_vec())
                }));
            }
            Persist::Truncate { from } => batch.records.push(Record::Truncate(from)),
            Persist::Vote { term, vote } => batch.records.push(Record::Vote(term, vote)),
            Persist::Snapshot { .. } => panic!("logs are kept whole"),
        }
    }

    /// Resets all clock-dependent state, so that no vote is withheld because a leader was heard
    /// recently, and no rejection is ignored as stale. Randomness needs no reset: it affects only
    /// timing, and the model allows any timing.
    fn forget_time(&mut self) {
        let raft = &mut self.raft;
        raft.now = Time::ZERO;
        // Stop the clock that timestamps entries, so that states do not differ only in their
        // entries' timestamps.
        raft.clock = Clock::new(Elapsed::ZERO, Time::MAX);
        raft.sticky_until = Time::ZERO;
        raft.campaign_at = Time::ZERO;
        raft.election_timeout = raft.election_timeout_min;
        let Role::Leader(leader) = &mut raft.role else { return };
        (leader.quorum_needed_since, leader.last_stamp, leader.confirmed) =
            (Time::ZERO, Time::ZERO, None);
        leader.heartbeat_at = SOON;
        for follower in &mut leader.followers {
            (follower.echoed, follower.heard_at) = (None, None);
            follower.stale_before = Time::ZERO;
            if follower.state == ProgressState::Replicate {
                // Reset `sent_after`, so that it does not distinguish equivalent states. It affects
                // only the limit on entries in flight, which the model never reaches.
                follower.sent_after = Index::ZERO;
            }
        }
    }

    pub fn restored(&self) -> PersistentState {
        replay(self.durable.iter())
    }
}

fn incarnation(id: NodeId) -> Incarnation {
    Incarnation([id.0 as u8; 16])
}

fn start(id: NodeId, scope: Scope, restored: PersistentState) -> Raft {
    let member = |node| {
        let suffrage = if node == LEARNER { Suffrage::Learner } else { Suffrage::Voter };
        Member { node, incarnation: incarnation(node), suffrage }
    };
    let initial_members =
        Configuration::new((1..=scope.nodes() as u32).map(NodeId).map(member).collect());
    let config = RaftConfig {
        reads: ReadMode::ReadIndex,
        seed: 7,
        ..config(GROUP, id, incarnation(id), initial_members)
    };
    let mut raft = Raft::new(config, restored, Time::ZERO);
    let append = if scope.batch == Batch::One { 1 } else { LIMITS.append };
    raft.limits = Limits { append, ..LIMITS };
    raft
}

/// Rebuilds a node's persistent Raft state by replaying WAL records through the production recovery
/// code.
fn replay<'a>(records: impl Iterator<Item = &'a Record>) -> PersistentState {
    let mut restored =
        PersistentState { log: crate::raft::Log::new(512), ..PersistentState::default() };
    for record in records {
        let done = match record {
            Record::Entry(bytes) => restored.on_entry(entry::read(bytes).expect("an entry")),
            Record::Truncate(from) => {
                cut(&mut restored, *from);
                Ok(())
            }
            Record::Vote(term, vote) => restored.on_vote(*term, *vote),
            Record::Commit(commit) => {
                restored.on_commit(*commit);
                Ok(())
            }
            Record::Snapshot(..) => panic!("logs are kept whole"),
        };
        done.expect("the WAL is consistent");
    }
    restored.check().expect("nothing is missing");
    restored
}

fn compacted(restored: &PersistentState) -> Vec<Record> {
    let mut records = vec![Record::Vote(restored.term, restored.vote)];
    let mut index = Index::ZERO.next();
    while let Some(e) = restored.log.entry(index) {
        records.push(Record::Entry(e.bytes.to_vec()));
        index = index.next();
    }
    records.push(Record::Commit(restored.commit));
    records
}
