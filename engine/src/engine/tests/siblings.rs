//! Tests that the engines of one node share what they learn about leaders.

use super::*;
use wire::bytes::Put;

/// The group of shard 1. Another engine owns this shard, and reports the shard's leader to the
/// engine under test.
const ELSEWHERE: GroupId = GroupId(2);
const PEER: NodeId = NodeId(2);

/// Opens the first of a node's two engines. The cluster has five nodes, so some groups have no
/// replica on this node.
fn one_of_five() -> (Engine, Effects) {
    let initial_member = |node: u8| InitialMember {
        node: NodeId(u32::from(node)),
        incarnation: Incarnation([node; 16]),
        address: alloc::format!("node{node}:7400"),
    };
    let initial_members = (1..=5).map(initial_member).collect();
    let config = EngineConfig { engines: 2, shards: 9, initial_members, ..config() };
    let blank = vec![0; usize::try_from(SEGMENT).unwrap()];
    let segments: [(u32, &[u8]); 2] = [(0, &blank), (1, &blank)];
    let disk = Disk {
        segments: &segments,
        sparse: &[],
        pages: &[],
        page_files: None,
        high_water_mark: [None; 2],
        snapshot: &mut |_, _, _| false,
    };
    let mut effects = Effects::default();
    let engine = Engine::open(config, Time(1), disk, &mut effects).unwrap();
    (engine, effects)
}

/// Drains the engine's notes, and returns the updates that they produce for the node's other
/// engines.
fn told(effects: &mut Effects) -> Vec<EngineUpdate> {
    effects.notes.drain(..).filter_map(|note| EngineUpdate::of(&note)).collect()
}

#[test]
fn a_broken_link_keeps_the_leaders_that_another_engine_reported() {
    let (mut engine, mut effects) = one_of_five();
    let hint = EngineUpdate::Leader { group: ELSEWHERE, leader: Some(PEER) };
    engine.on(Time(2), Input::PeerUp { peer: PEER }, &mut effects);
    engine.on(Time(2), Input::of(&hint), &mut effects);
    engine.on(Time(3), Input::PeerDown { peer: PEER }, &mut effects);
    engine.on(Time(3), Input::PeerUp { peer: PEER }, &mut effects);
    assert_eq!(engine.leader_of(ELSEWHERE), Some(PEER));
}

#[test]
fn the_leader_of_a_child_is_remembered_before_its_split_is_known() {
    let (mut engine, mut effects) = one_of_five();
    let child = GroupId::of_shard(9);
    engine.on(
        Time(2),
        Input::of(&EngineUpdate::Leader { group: child, leader: Some(PEER) }),
        &mut effects,
    );
    assert_eq!(engine.leader_of(child), Some(PEER));
}

#[test]
fn other_engines_hear_that_a_leader_is_known_no_more() {
    let (mut engine, mut effects) = one_of_five();
    let kept_elsewhere = |group: &GroupId| {
        engine.belongs_to_this_engine(*group) && engine.position_of(*group).is_none()
    };
    let group = (0..=9).map(GroupId).find(kept_elsewhere).expect("five nodes keep three of each");
    let mut rows = Vec::new();
    rows.put_u32(group.0);
    rows.put_u64(7);
    rows.put_u8(0);
    let (mut body, leads) = (Vec::new(), Leads { rows: &rows });
    leads.encode(&mut body);
    let header = Header::new(Leads::KIND, 0);
    engine.on(Time(2), Input::PeerUp { peer: PEER }, &mut effects);
    engine.on(Time(2), Input::Peer { peer: PEER, header, body: &body }, &mut effects);
    assert_eq!(told(&mut effects), [EngineUpdate::Leader { group, leader: Some(PEER) }]);
    engine.on(Time(3), Input::PeerDown { peer: PEER }, &mut effects);
    assert_eq!(told(&mut effects), [EngineUpdate::Leader { group, leader: None }]);
}
