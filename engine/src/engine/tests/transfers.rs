//! Tests of when leadership is not transferred: to a node that has reached its limit on client
//! connections, and away from one that was cut off a moment ago.

use super::trio::Trio;
use super::*;

fn fill(trio: &mut Trio, at: usize, is_full: bool) {
    trio.engines[at].set_clients_full(is_full);
    trio.pass(700);
}

#[test]
fn a_requested_transfer_waits_until_the_target_has_room() {
    let mut trio = Trio::new(60_000);
    let [target, _] = trio.others(trio.leader());
    fill(&mut trio, target, true);
    assert_eq!(trio.transfer_leadership(target), Some(Code::Busy));
    fill(&mut trio, target, false);
    assert_eq!(trio.transfer_leadership(target), None);
    trio.until(1_000, |trio| trio.leads(target));
}

#[test]
fn leadership_returns_to_the_preferred_node_only_once_it_has_room() {
    let balance_after = Duration::from_secs(1);
    let mut trio = Trio::with(60_000, |config| EngineConfig { balance_after, ..config });
    let preferred = trio.leader();
    let [other, _] = trio.others(preferred);
    fill(&mut trio, preferred, true);
    assert_eq!(trio.transfer_leadership(other), None);
    trio.pass(10_000);
    assert_eq!(trio.leader(), other);
    fill(&mut trio, preferred, false);
    trio.until(3_000, |trio| trio.leads(preferred));
}

#[test]
fn a_stopping_leader_prefers_a_node_with_room_and_takes_a_full_one_if_it_must() {
    for full in [[true, false], [false, true], [true, true]] {
        let mut trio = Trio::new(60_000);
        let leader = trio.leader();
        let others = trio.others(leader);
        for (other, is_full) in others.into_iter().zip(full) {
            fill(&mut trio, other, is_full);
        }
        trio.engines[leader].on(trio.now, Input::Resign, &mut trio.effects[leader]);
        trio.until(1_000, |trio| others.iter().any(|other| trio.leads(*other)));
        let chose_full = full[usize::from(trio.leads(others[1]))];
        assert_eq!(chose_full, full == [true, true]);
    }
}

fn exhaust(trio: &mut Trio, at: usize) {
    trio.engines[at].set_clients_full(true);
    trio.engines[at].on_clients_exhausted();
}

#[test]
fn a_leader_without_free_connections_hands_over_only_to_a_node_with_room() {
    let mut trio = Trio::new(60_000);
    let leader = trio.leader();
    let offloads = |trio: &Trio| trio.engines[leader].status(trio.now).should_offload_clients;
    let term = trio.shard(leader).raft().term();
    (0..3).for_each(|at| fill(&mut trio, at, true));
    (0..3).for_each(|at| exhaust(&mut trio, at));
    trio.pass(5_000);
    assert_eq!((trio.leader(), trio.shard(leader).raft().term()), (leader, term));
    assert!(!offloads(&trio), "no other node could serve its clients");

    let [other, _] = trio.others(leader);
    fill(&mut trio, other, false);
    trio.until(1_000, |trio| trio.leads(other));
    assert!(offloads(&trio));
    fill(&mut trio, leader, false);
    assert!(!offloads(&trio));
}

#[test]
fn clients_that_fill_every_leader_cause_ever_fewer_transfers() {
    let mut trio = Trio::new(600_000);
    let mut transfers_within = |seconds: u32| {
        let before = trio.shard(0).raft().term().0;
        for _ in 0..seconds * 10 {
            for at in 0..3 {
                trio.engines[at].set_clients_full(false);
                if trio.leads(at) {
                    exhaust(&mut trio, at);
                }
            }
            trio.pass(100);
        }
        trio.shard(0).raft().term().0 - before
    };
    assert!(transfers_within(40) > 3);
    assert!(transfers_within(15) <= 3);
}

#[test]
fn a_node_that_was_cut_off_until_its_election_keeps_leading() {
    // The links return at different points between the node's assessments of its health.
    for cut_ms in (1_000..2_000).step_by(35) {
        let mut trio = Trio::started(|config| config);
        let first = trio.shard(0).preferred().0 as usize - 1;
        let others = trio.others(first);
        let tell = |trio: &mut Trio, input: fn(NodeId) -> Input<'static>| {
            for peer in others.map(|at| NodeId(at as u32 + 1)) {
                trio.engines[first].on(trio.now, input(peer), &mut trio.effects[first]);
            }
        };

        // The other nodes start later, so they never find themselves cut off.
        trio.without_ticks.extend(others);
        trio.isolate(first);
        tell(&mut trio, |peer| Input::PeerDown { peer });
        trio.pass(cut_ms);

        trio.cut.clear();
        tell(&mut trio, |peer| Input::PeerUp { peer });
        trio.until(5_000, |trio| (0..3).any(|at| trio.leads(at)));
        trio.without_ticks.clear();
        trio.pass(1_000);
        assert!(trio.leads(first), "after a cut of {cut_ms} ms");
    }
}
