//! Cross-shard messages and probes between two engines of one node.

use super::*;
use wire::Header;
use wire::limits::PEER_FRAME_BYTES_MAX;
use wire::peer::Mail;

const FIRST: GroupId = GroupId(1);
const SECOND: GroupId = GroupId(2);

/// Starts two engines of one node at the newest feature level. The first hosts group 1, and the
/// second hosts group 2.
fn engines() -> [Node; 2] {
    let config = |engine| EngineConfig { engine, engines: 2, shards: 2, ..config() };
    let mut engines = [0, 1].map(|engine| Node::without_clients(config(engine)));
    engines[0].pass(Duration::from_secs(3));
    let nodes = engines[0].effects.nodes.take().expect("the cluster's level has changed");
    let Node { engine, effects, now, .. } = &mut engines[1];
    engine.on(*now, Input::Nodes { nodes: &nodes }, effects);
    engines[1].pass(Duration::from_secs(3));
    engines
}

/// Delivers the frames that the two engines have queued for each other, and returns their number.
/// Replies to those frames stay queued.
fn carry(engines: &mut [Node; 2]) -> usize {
    engines.iter_mut().for_each(Node::turn);
    let all = engines.iter_mut().flat_map(|it| std::mem::take(&mut it.effects.across));
    let is_periodic = |frame: &[u8]| {
        wire::split(frame, PEER_FRAME_BYTES_MAX).unwrap().unwrap().header.kind
            == wire::peer::BudgetReport::KIND
    };
    let all = Vec::from_iter(all.filter(|(_, frame)| !is_periodic(frame)));
    for (to, frame) in &all {
        let frame = wire::split(frame, PEER_FRAME_BYTES_MAX).unwrap().unwrap();
        let Node { engine, effects, now, .. } = &mut engines[*to as usize];
        engine.on(*now, Input::Across { header: frame.header, body: frame.body }, effects);
    }
    engines.iter_mut().for_each(Node::turn);
    all.len()
}

fn write(node: &mut Node, mail: &[u8]) {
    let Node { engine, effects, now, .. } = node;
    assert!(engine.send_cross_shard(*now, FIRST, SECOND, mail, effects), "it is proposed");
}

/// The cross-shard messages that group 2 has received since the last call.
fn took(node: &mut Node) -> Vec<Vec<u8>> {
    let arrived =
        node.engine.drain_cross_shard().into_iter().filter(|(group, ..)| *group == SECOND);
    arrived.flat_map(|(_, took, _)| took).map(|took| took.bytes.to_vec()).collect()
}

fn has_mail(node: &Node) -> bool {
    node.engine.shards().iter().any(|shard| shard.state().has_outbox_messages())
}

#[test]
fn a_message_reaches_another_engine_and_leaves_the_outbox() {
    let mut engines = engines();
    write(&mut engines[0], b"one");
    write(&mut engines[0], b"two");
    assert_eq!(carry(&mut engines), 1, "all of it is one envelope");
    assert_eq!(took(&mut engines[1]), [b"one", b"two"]);
    assert!(has_mail(&engines[0]), "it is kept until it is known to be taken");
    assert_eq!(carry(&mut engines), 1);
    assert!(!has_mail(&engines[0]));
    assert_eq!(carry(&mut engines), 0, "nothing is left to say");
}

#[test]
fn a_lost_message_is_resent_and_delivered_once() {
    let mut engines = engines();
    write(&mut engines[0], b"one");
    engines[0].turn();
    assert_eq!(core::mem::take(&mut engines[0].effects.across).len(), 1, "it is lost");
    assert_eq!(carry(&mut engines), 0, "it is not sent again at once");
    engines[0].pass(Duration::from_millis(100));
    assert_eq!(carry(&mut engines), 1);
    assert_eq!(took(&mut engines[1]), [b"one"]);
    engines[1].turn();
    assert_eq!(core::mem::take(&mut engines[1].effects.across).len(), 1, "so is the answer");
    engines[0].pass(Duration::from_millis(100));
    assert_eq!(carry(&mut engines), 1);
    assert_eq!(took(&mut engines[1]), [] as [&[u8]; 0]);
    assert_eq!(carry(&mut engines), 1);
    assert!(!has_mail(&engines[0]));
}

#[test]
fn a_message_from_an_unknown_group_is_dropped() {
    let mut engines = engines();
    let mails = [&3_u32.to_le_bytes()[..], b"one"].concat();
    for (from, expected) in [(0, 0), (3, 0), (u32::MAX, 0), (FIRST.0, 1)] {
        let mut body = Vec::new();
        Mail { from, first: 1, mails: &mails }.encode(&mut body);
        let header = Header { shard: SECOND.0, ..Header::new(Mail::KIND, 0) };
        let Node { engine, effects, now, .. } = &mut engines[1];
        engine.on(*now, Input::Across { header, body: &body }, effects);
        carry(&mut engines);
        assert_eq!(took(&mut engines[1]).len(), expected, "from group {from}");
    }
}

#[test]
fn a_probe_comes_once_or_not_at_all() {
    let mut engines = engines();
    let probe = |node: &mut Node, to| {
        let Node { engine, effects, now, .. } = node;
        engine.probe(*now, FIRST, to, b"probe", effects)
    };
    assert!(probe(&mut engines[0], SECOND));
    assert_eq!(carry(&mut engines), 1);
    let arrived = engines[1].engine.drain_cross_shard();
    let probes: Vec<_> = arrived.into_iter().flat_map(|(_, _, probes)| probes).collect();
    assert_eq!(probes, [(FIRST, b"probe"[..].into())]);
    assert!(probe(&mut engines[0], GroupId(9)), "nobody keeps that group");
    engines[0].pass(Duration::from_secs(1));
    carry(&mut engines);
    let arrived = engines[1].engine.drain_cross_shard();
    assert!(arrived.into_iter().all(|(_, _, probes)| probes.is_empty()));
}

#[test]
fn a_new_leader_proposes_no_mail_before_it_has_counted_an_outage() {
    use super::trio::{G, Trio};
    let mut trio = Trio::new(60_000);
    let old = trio.leader();
    let [new, absent] = trio.others(old);
    trio.isolate(absent);
    // Send the next leader a clock reading that is 60 s ahead, so that it believes that the group
    // was down for 60 s. An outage counts only if a majority of voters measured it. The old leader
    // did not, so the new leader waits for the isolated voter's reading, and must propose no
    // cross-shard message meanwhile.
    let (mut rows, raft) = (Vec::new(), trio.shard(old).raft());
    let ahead = raft.clock(trio.now) + Duration::from_secs(60);
    crate::outage::put_row(&mut rows, G, raft.term(), ahead);
    let mut body = Vec::new();
    wire::peer::ExpiryClocks { rows: &rows }.encode(&mut body);
    let (peer, header) = (NodeId(old as u32 + 1), Header::new(wire::peer::ExpiryClocks::KIND, 0));
    trio.engines[new].on(
        trio.now,
        Input::Peer { peer, header, body: &body },
        &mut trio.effects[new],
    );
    assert_eq!(trio.transfer_leadership(new), None);
    trio.until(100, |trio| trio.leads(new));
    let writes = |trio: &mut Trio| {
        trio.engines[new].send_cross_shard(trio.now, G, G, b"mail", &mut trio.effects[new])
    };
    assert!(!writes(&mut trio));
    trio.pass(300);
    assert!(writes(&mut trio));
}

#[test]
fn a_node_whose_replica_was_removed_sends_envelopes_to_the_announced_leader() {
    use super::trio::{G, Trio};
    use wire::bytes::Put;
    use wire::peer::{Leads, Probe};
    let mut trio = Trio::new(60_000);
    let leader = trio.leader();
    let ([removed, _], peer) = (trio.others(leader), NodeId(leader as u32 + 1));
    trio.isolate(removed);
    trio.until(5_000, |trio| trio.shard(removed).raft().leader().is_none());
    let (mut rows, mut body) = (Vec::new(), Vec::new());
    rows.put_u32(G.0);
    rows.put_u64(trio.shard(leader).raft().term().0);
    rows.put_u8(1);
    rows.put_u32(peer.0);
    Leads { rows: &rows }.encode(&mut body);
    let mut sends = |input| {
        let effects = &mut trio.effects[removed];
        let before = effects.peers.to(peer.0).len();
        trio.engines[removed].on(trio.now, input, effects);
        effects.peers.to(peer.0).len() > before
    };
    let header = Header { shard: G.0, ..Header::new(Probe::KIND, 0) };
    assert!(!sends(Input::Across { header, body: b"probe" }));
    sends(Input::Peer { peer, header: Header::new(Leads::KIND, 0), body: &body });
    assert!(sends(Input::Across { header, body: b"probe" }));
}
