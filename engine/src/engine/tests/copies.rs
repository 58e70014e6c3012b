//! Two clusters with the same ids and terms but different writes, as when copies of all nodes have
//! run on their own.

use super::trio::{G, Trio};
use super::*;

/// Starts a cluster, and writes `count` keys with this value.
fn written(value: &[u8], count: u64) -> Trio {
    let mut trio = Trio::new(60_000);
    for sequence in 1..=count {
        let put = put_of(SESSION, sequence, b"key", value);
        trio.send(trio.leader(), CachePut::KIND, |b| put.encode(b));
        trio.pass(10);
    }
    trio.pass(500);
    trio
}

/// Moves a node of `from` into `to`, in place of its twin.
fn transplant(from: &mut Trio, to: &mut Trio, at: usize) {
    to.now = to.now.max(from.now);
    core::mem::swap(&mut from.engines[at], &mut to.engines[at]);
    for other in to.others(at) {
        let peer = NodeId(at as u32 + 1);
        to.engines[other].on(to.now, Input::PeerUp { peer }, &mut to.effects[other]);
    }
}

#[test]
fn a_follower_keeps_its_entries_although_the_leader_has_others_of_the_same_term() {
    let mut original = written(b"original", 3);
    let mut copy = written(b"copy", 8);
    let leader = copy.leader();
    let [follower, _] = copy.others(leader);
    assert_eq!(original.shard(follower).raft().term(), copy.shard(leader).raft().term());
    let last = original.shard(follower).raft().last_index();

    // The leader has never heard from this node's twin in its term.
    copy.isolate(follower);
    assert_eq!(copy.transfer_leadership(3 - leader - follower), None);
    copy.pass(1_000);
    copy.cut.clear();
    transplant(&mut original, &mut copy, follower);
    copy.pass(2_000);

    let raft = copy.shard(follower).raft();
    assert_eq!(raft.conflict(), Some(NodeId(copy.leader() as u32 + 1)));
    assert_eq!(raft.last_index(), last);
}

#[test]
fn a_leader_ignores_a_second_leader_of_its_term() {
    let mut original = written(b"original", 3);
    let leader = original.leader();
    let [impostor, _] = original.others(leader);
    let raft = original.shard(leader).raft();
    let term = raft.term();
    let heartbeat = wire::peer::Append {
        term: term.0,
        prev_index: raft.last_index().0,
        prev_term: term.0,
        commit: 0,
        sent_at: 1,
        count: 0,
        entries: &[],
    };
    let mut body = Vec::new();
    heartbeat.encode(&mut body);

    let node = NodeId(impostor as u32 + 1);
    let header = Header { shard: G.0, ..Header::new(wire::peer::Append::KIND, 0) };
    let effects = &mut original.effects[leader];
    for _ in 0..2 {
        original.engines[leader].on(
            original.now,
            Input::Peer { peer: node, header, body: &body },
            effects,
        );
    }

    assert_eq!(effects.notes, [Note::SecondLeader { group: G, node, term }]);
    assert!(original.leads(leader));
}
