//! Keys by which the model checker recognizes equivalent node states and messages. A key contains
//! everything that affects future behaviour.
//!
//! The initial voters are symmetric, so permuting their ids gives an equivalent state. Each key is
//! computed under all [`RENAMINGS`], and the explorer takes the smallest.

use super::node::{COMMAND, Envelope, Node, SLOTS, WalBatch};
use crate::ids::{Index, NodeId};
use crate::raft::configuration::VoterSet;
use crate::raft::role::{Answer, Candidate, Follower, Leader, Role};
use crate::raft::tests::disk::Record;
use crate::raft::tests::packet::Packet;
use crate::raft::{Configuration, PersistentState, Raft};
use std::fmt::Write as _;
use std::hash::Hasher;
use wire::peer;

/// A permutation of the nodes: the new slot of each old slot.
pub type Renaming = [u8; SLOTS];
pub const RENAMINGS: [Renaming; 6] =
    [[0, 1, 2, 3], [0, 2, 1, 3], [1, 0, 2, 3], [1, 2, 0, 3], [2, 0, 1, 3], [2, 1, 0, 3]];
/// The base of a configuration entry's code. The model summarizes each entry's payload as a
/// one-byte code. A configuration's code is `MEMBERS + 8 * members + voters`, from its numbers of
/// members and voters.
pub const MEMBERS: u8 = 0x80;

/// Returns the key that identifies a node's state, after renaming the nodes according to `to`. The
/// omitted fields are constant, reset after each input ([`Node::forget_time`]), or only used for
/// reporting.
pub fn node(node: &Node, to: &Renaming) -> String {
    let Raft {
        group: _,
        node: id,
        incarnation: _,
        election_timeout_min: _,
        election_timeout_max: _,
        heartbeat: _,
        reads: _,
        preference: _,
        random: _,
        clock: _,
        term,
        vote,
        log,
        commit,
        applied,
        snapshot: _,
        durability,
        role,
        sticky_until: _,
        election_timeout: _,
        campaign_at: _,
        installing,
        links: _,
        reported: _,
        now: _,
        limits: _,
        level_max: _,
        split_needs_after: _,
        may_have_lost: _,
        conflict,
        second_leader_term,
        is_barred: _,
        is_reluctant: _,
        pause: _,
    } = &node.raft;
    assert!(conflict.is_none(), "every leader has the committed entries");
    assert!(second_leader_term.0 == 0, "a term has one leader");
    assert!(installing.is_none(), "logs are kept whole");
    let mut key = format!("{} {} {} ", renamed(*id, to), term.0, option(*vote, to));
    write!(key, "{} {} {durability:?} ", commit.0, applied.0).expect("a string takes it");
    let mut index = Index::ZERO.next();
    while let Some(e) = log.entry(index) {
        write!(key, "{:x?} ", e.bytes).expect("a string takes it");
        index = index.next();
    }
    write_role(&mut key, role, to);
    records(&mut key, &node.durable, to);
    for WalBatch { records: written, held } in &node.batches {
        records(&mut key, written, to);
        let mut held: Vec<String> = held.iter().map(|l| envelope(l, to)).collect();
        held.sort();
        write!(key, "{held:?} ").expect("a string takes it");
    }
    key
}

fn write_role(key: &mut String, role: &Role, to: &Renaming) {
    match role {
        Role::Follower(Follower {
            leader,
            last_matching: agreed,
            stamp_to_echo: echo,
            acknowledged,
            due,
            receiving,
        }) => {
            assert!(receiving.is_none(), "logs are kept whole");
            let Answer { acknowledge, reject, snapshot_progress: _ } = due;
            let leader = option(*leader, to);
            write!(key, "F {leader} {agreed} {echo} {acknowledged} {acknowledge} {reject:?} ")
        }
        Role::PreCandidate(_) => panic!("a pre-vote is granted at once"),
        Role::Candidate(Candidate { tally }) => write!(key, "C {:?} ", slots(tally.granted, to)),
        Role::Leader(leader) => return write_leader(key, leader, to),
    }
    .expect("a string takes it");
}

fn write_leader(key: &mut String, leader: &Leader, to: &Renaming) {
    let Leader {
        followers,
        term_first_index: opened,
        quorum_needed_since: _,
        confirmed: _,
        stickiness_index: _,
        confirmed_for_lease: _,
        last_stamp: _,
        heartbeat_at: _,
        is_heartbeat_due: beat,
        lease_given_up: _,
        transfer: _,
        offer: _,
        snapshot_asked_at: _,
        snapshot_begun_index: _,
    } = leader;
    let mut rows: Vec<String> = followers
        .iter()
        .map(|f| {
            let (node, sent) = (renamed(f.node, to), f.sent_after);
            format!("{node} {} {} {:?} {sent} ", f.matched, f.next, f.state)
        })
        .collect();
    rows.sort();
    write!(key, "L {opened} {beat} {} ", rows.concat()).expect("a string takes it");
}

fn records(key: &mut String, records: &[Record], to: &Renaming) {
    key.push('/');
    for record in records {
        match record {
            Record::Vote(term, vote) => write!(key, "V{} {} ", term.0, option(*vote, to)),
            Record::Entry(bytes) => write!(key, "E{bytes:x?} "),
            Record::Truncate(from) => write!(key, "T{from} "),
            Record::Commit(commit) => write!(key, "C{commit} "),
            Record::Snapshot(..) => panic!("logs are kept whole"),
        }
        .expect("a string takes it");
    }
}

/// Returns the key that identifies a message, after renaming its nodes according to `to`.
pub fn envelope(envelope: &Envelope, to: &Renaming) -> String {
    let Envelope { from, to: target, packet } = envelope;
    let (from, target) = (renamed(*from, to), renamed(*target, to));
    format!("{from} {target} {} {:x?}", packet.kind.0, nameless(packet))
}

/// Encodes a message without the sender's incarnation, because the sender's node id determines the
/// incarnation.
fn nameless(packet: &Packet) -> Vec<u8> {
    let mut bytes = Vec::new();
    match packet.kind {
        peer::Vote::KIND => {
            let m = peer::Vote::decode(&packet.body).expect("a vote");
            peer::Vote { incarnation: [0; 16], ..m }.encode(&mut bytes);
        }
        peer::VoteReply::KIND => {
            let m = peer::VoteReply::decode(&packet.body).expect("an answer");
            peer::VoteReply { incarnation: [0; 16], ..m }.encode(&mut bytes);
        }
        peer::AppendReply::KIND => {
            let m = peer::AppendReply::decode(&packet.body).expect("an answer");
            peer::AppendReply { incarnation: [0; 16], ..m }.encode(&mut bytes);
        }
        _ => bytes.extend_from_slice(&packet.body),
    }
    bytes
}

pub fn renamed(id: NodeId, to: &Renaming) -> u8 {
    to[id.0 as usize - 1]
}

fn option(id: Option<NodeId>, to: &Renaming) -> u8 {
    id.map_or(9, |id| renamed(id, to))
}

pub fn slots(slots: VoterSet, to: &Renaming) -> [bool; SLOTS] {
    let mut all = [false; SLOTS];
    for slot in 0..SLOTS {
        let mut one = VoterSet::default();
        one.insert(slot);
        all[to[slot] as usize] = slots.contains_all(one);
    }
    all
}

/// Summarizes each entry of a log as (term, payload code). A command's code is its number, a
/// configuration's code is [`MEMBERS`] or higher, and any other entry's code is 0.
pub fn entries(restored: &crate::raft::Log) -> Vec<(u8, u8)> {
    let mut entries = Vec::new();
    let mut index = Index::ZERO.next();
    while let Some(e) = restored.entry(index) {
        let payload = match Configuration::decode(e.payload) {
            Some(all) => MEMBERS + (8 * all.members().len() + all.voters().count()) as u8,
            None if e.header.kind == COMMAND => e.payload[0],
            None => 0,
        };
        entries.push((e.header.term.0 as u8, payload));
        index = index.next();
    }
    entries
}

/// The log and the term that would survive a power failure.
pub fn remembered(restored: &PersistentState) -> (Vec<(u8, u8)>, u8) {
    (entries(&restored.log), restored.term.max(restored.log.last_term()).0 as u8)
}

/// The XXH64 hash of a key.
pub fn hash(key: &str) -> u64 {
    xxhash_rust::xxh64::xxh64(key.as_bytes(), 0)
}

pub fn mix(a: u64, b: u64) -> u64 {
    let z = (a ^ b.wrapping_mul(0x9e37_79b9_7f4a_7c15)).wrapping_add(0x632b_e59b_d9b4_e019);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// A fast hasher for keys that are already hashes, or are a few small numbers.
#[derive(Default, Clone, Copy)]
pub struct Quick(u64);

impl Hasher for Quick {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for b in bytes {
            self.0 = mix(self.0, u64::from(*b));
        }
    }

    fn write_u8(&mut self, n: u8) {
        self.0 = mix(self.0, u64::from(n));
    }

    fn write_u16(&mut self, n: u16) {
        self.0 = mix(self.0, u64::from(n));
    }

    fn write_u32(&mut self, n: u32) {
        self.0 = mix(self.0, u64::from(n));
    }

    fn write_u64(&mut self, n: u64) {
        self.0 = mix(self.0, n);
    }

    fn write_isize(&mut self, n: isize) {
        self.0 = mix(self.0, n as u64);
    }
}
