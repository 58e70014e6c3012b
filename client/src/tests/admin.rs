use super::fake::{Act, Fake, refuse};
use crate::admin::{
    JoinMode, NewNode, NodeIdentity, identify, leader_move, node_add, node_drain, node_forget,
    topology,
};
use crate::{Code, Error};
use std::sync::Arc;
use wire::message::{LeaderMove, NodeAdd, NodeDrain};

/// Returns a cluster of three nodes, with a fourth that has not joined yet.
fn three_of_four() -> Arc<Fake> {
    let fake = Fake::new(4, 2);
    let mut memory = fake.memory.lock().unwrap();
    memory.nodes.outside.insert(4);
    memory.nodes.unborn.insert(4);
    drop(memory);
    fake
}

fn fourth(address: &str, incarnation: u8) -> NewNode<'_> {
    NewNode { node: 4, incarnation: [incarnation; 16], engines: 1, address }
}

fn code(result: Result<(), Error>) -> Option<Code> {
    result.unwrap_err().code()
}

#[test]
fn a_node_identifies_itself_before_and_after_it_joins() {
    let fake = three_of_four();
    let addresses = fake.addresses();
    let fresh = NodeIdentity { node: 4, incarnation: Some([4; 16]), engines: 1, cluster: None };
    assert_eq!(identify(&addresses[3]), Ok(fresh));
    let born = NodeIdentity { node: 2, incarnation: None, engines: 1, cluster: Some([7; 16]) };
    assert_eq!(identify(&addresses[1]), Ok(born));
    assert!(matches!(identify("127.0.0.1:1"), Err(Error::Connect { .. })));
}

#[test]
fn a_node_is_added_drained_and_forgotten() {
    let fake = three_of_four();
    let addresses = fake.addresses();
    let known = |count| topology(&addresses).unwrap().nodes.len() == count;
    assert!(known(3));
    node_add(&addresses, &fourth(&addresses[3], 4), JoinMode::New).unwrap();
    node_add(&addresses, &fourth(&addresses[3], 4), JoinMode::New).unwrap();
    assert!(known(4));
    assert_eq!(
        code(node_add(&addresses, &fourth(&addresses[3], 9), JoinMode::New)),
        Some(Code::NodeKnown)
    );
    node_add(&addresses, &fourth(&addresses[3], 9), JoinMode::InPlace).unwrap();
    assert_eq!(code(node_forget(&addresses, 4)), Some(Code::NodeInUse));
    node_drain(&addresses, 4).unwrap();
    wait::until("its replicas have moved", || {
        let reported = crate::probe(&addresses[3]).unwrap().status.unwrap();
        reported.contains("\"groups\":[]")
    });
    node_forget(&addresses, 4).unwrap();
    assert!(known(3));
}

#[test]
fn a_call_goes_to_the_leader_of_the_meta_shard() {
    let fake = three_of_four();
    fake.memory.lock().unwrap().nodes.meta_leader = 3;
    node_drain(&fake.addresses()[..1], 2).unwrap();
    let asked: Vec<u32> = fake.seen(NodeDrain::KIND).iter().map(|seen| seen.node).collect();
    assert_eq!(asked, [1, 3]);
}

#[test]
fn transient_errors_are_retried_and_others_are_reported() {
    for act in [refuse(Code::Unavailable), refuse(Code::Busy), Act::Close, Act::ApplyAndClose] {
        let fake = three_of_four();
        fake.once(NodeAdd::KIND, act);
        let addresses = fake.addresses();
        node_add(&addresses[..1], &fourth(&addresses[3], 4), JoinMode::New).unwrap();
        assert_eq!(fake.seen(NodeAdd::KIND).len(), 2, "{act:?}");
    }
    let fake = three_of_four();
    fake.once(NodeDrain::KIND, refuse(Code::LastNode));
    let error = node_drain(&fake.addresses(), 1).unwrap_err();
    assert_eq!(error.code(), Some(Code::LastNode));
    assert!(error.to_string().contains("drain node 1"), "{error}");
    assert!(matches!(node_drain(&[], 1), Err(Error::Invalid { .. })));
}

#[test]
fn a_leadership_transfer_goes_to_the_groups_leader() {
    let fake = three_of_four();
    fake.lead(2);
    leader_move(&fake.addresses(), 1, 3).unwrap();
    assert_eq!(fake.memory.lock().unwrap().leaders, [3, 2]);
    let asked: Vec<u32> = fake.seen(LeaderMove::KIND).iter().map(|seen| seen.node).collect();
    assert_eq!(asked, [1, 2]);
    assert_eq!(code(leader_move(&fake.addresses(), 1, 4)), Some(Code::NodeUnknown));
}
