//! Cluster settings, node profiles, and the checks that the meta leader makes before it accepts a
//! change. The tests run several nodes whose links can be cut.

use super::trio::{G, Trio};
use super::*;
use crate::budget::node::Measurement;
use crate::raft::Suffrage;
use alloc::string::String;
use wire::cluster::{Change, Profile, State};
use wire::message::{
    ClusterConfigure, ClusterRead, ClusterSplit, ClusterState, NodeAdd, NodeDrain, ZoneMembers,
    ZoneNodes,
};

/// Starts a cluster with one initial member for each element of `zones`. Nodes in the zone "far"
/// are non-voting.
fn cluster(zones: &[&str]) -> Trio {
    let mut trio = Trio::started_with(zones.len(), |config| {
        let zone = zones[config.node.0 as usize - 1];
        let profile = Profile { zone: zone.into(), is_voting: zone != "far", ..Profile::plain(1) };
        EngineConfig { profile, balance_after: Duration::from_millis(200), ..config }
    });
    trio.pass(2_000);
    await_placement(&mut trio);
    trio
}

/// Waits until both the meta shard and the data shard have the members and the leader that the
/// placement assigns to them.
fn await_placement(trio: &mut Trio) {
    trio.until(20_000, |trio| {
        let mut groups = trio.engines.iter().flat_map(|it| it.shards());
        let placed = groups
            .by_ref()
            .filter(|it| it.raft().is_leader())
            .filter(|it| it.is_placed() && it.raft().leader() == Some(it.preferred()));
        placed.count() == 2
    });
    trio.pass(500);
}

fn meta_leader(trio: &Trio) -> usize {
    trio.engines.iter().position(|it| it.leads_group(GroupId::META)).unwrap()
}

/// Sends a request to the meta leader, and retries it while the reply is `busy`.
fn ask(trio: &mut Trio, kind: Kind, body: impl Fn(&mut Vec<u8>)) -> Answer {
    for _ in 0..200 {
        trio.answers.clear();
        trio.send(meta_leader(trio), kind, &body);
        trio.pass(20);
        let (_, answer) = trio.answers.pop().expect("the leader answers");
        if answer.code != Some(Code::Busy) {
            return answer;
        }
    }
    panic!("the leader stays busy");
}

fn set(trio: &mut Trio, change: Change) -> Answer {
    let changes = &Change::encode_all(&[change]);
    ask(trio, ClusterConfigure::KIND, |b| ClusterConfigure { changes }.encode(b))
}

fn split(trio: &mut Trio) -> Answer {
    ask(trio, ClusterSplit::KIND, |b| ClusterSplit { shards: 2 }.encode(b))
}

#[track_caller]
fn assert_refused(answer: &Answer, code: Code, reason: &str) {
    assert_eq!(answer.code, Some(code));
    let text = String::from_utf8_lossy(Error::decode(&answer.body).unwrap().text);
    assert!(text.contains(reason), "{text}");
}

fn members(trio: &Trio, suffrage: Suffrage) -> Vec<u32> {
    let members = trio.shard(trio.leader()).raft().configuration().members().iter();
    members.filter(|it| it.suffrage == suffrage).map(|it| it.node.0).collect()
}

fn put(trio: &mut Trio, sequence: u64) -> Option<Code> {
    let (leader, open) = (trio.leader(), SessionOpen { session: SESSION, ttl_ms: 60_000 });
    trio.send(leader, SessionOpen::KIND, |b| open.encode(b));
    trio.deliver();
    trio.answers.clear();
    trio.send(leader, CachePut::KIND, |b| put_of(SESSION, sequence, b"k", &[1; 900]).encode(b));
    trio.deliver();
    trio.answers.pop().map_or(Some(Code::Unavailable), |(_, answer)| answer.code)
}

#[test]
fn a_new_cache_size_reaches_every_replica_even_if_the_leader_was_cut_off() {
    let mut trio = cluster(&["", "", ""]);
    let away = trio.others(meta_leader(&trio))[0];
    assert_eq!(trio.transfer_leadership(away), None);
    trio.pass(20);
    trio.isolate(away);
    assert_eq!(set(&mut trio, Change::CacheSize(5 << 20)).code, None);
    trio.pass(1_000);
    trio.cut.clear();
    trio.until(3_000, |trio| {
        (0..3).all(|at| match trio.shard(at).state() {
            crate::shard::state::State::Data(machine) => machine.cache_bytes_max() == 5 << 20,
            crate::shard::state::State::Meta(..) => false,
        })
    });
    let read = ask(&mut trio, ClusterRead::KIND, |b| ClusterRead { reserved: 0 }.encode(b));
    let state = State::decode(ClusterState::decode(&read.body).unwrap().state).unwrap();
    assert_eq!((state.settings.cache_total_bytes, state.groups.len()), (5 << 20, 2));
}

#[test]
fn the_replication_factor_goes_up_and_down_while_the_shard_serves() {
    let mut trio = cluster(&["a", "b", "c", "d", "e"]);
    for (sequence, replicas) in (1..).zip([5, 1, 3]) {
        assert_eq!(set(&mut trio, Change::Replicas(replicas)).code, None);
        await_placement(&mut trio);
        assert_eq!(members(&trio, Suffrage::Voter).len() as u64, replicas);
        assert_eq!(put(&mut trio, sequence), None);
    }
}

#[test]
fn a_shard_moves_although_its_old_and_new_voters_together_exceed_the_limit() {
    let mut trio = cluster(&[""; 10]);
    assert_eq!(set(&mut trio, Change::Replicas(5)).code, None);
    await_placement(&mut trio);
    let old = members(&trio, Suffrage::Voter);
    let new: Vec<_> = (1..=10).filter(|node| !old.contains(node)).collect();
    assert!(old.len() + new.len() > crate::limits::VOTERS_MAX);
    let nodes: Vec<_> = new.iter().copied().map(NodeId).collect();
    let wanted = Replicas { preferred: nodes[0], nodes, observers: Vec::new() };
    for engine in &mut trio.engines {
        engine.placement[G.0 as usize] = wanted.clone();
        let replicas = engine.shards.touch_all().filter(|it| it.group() == G);
        replicas.for_each(|it| it.replica.set_placement(&wanted));
    }
    await_placement(&mut trio);
    assert_eq!(members(&trio, Suffrage::Voter), new);
}

#[test]
fn a_drain_waits_for_the_new_node_that_is_to_take_over() {
    let mut trio = cluster(&["", "", ""]);
    let add = NodeAdd { incarnation: [4; 16], node: 4, engines: 1, replaces: 0, address: b"b:1" };
    assert_eq!(ask(&mut trio, NodeAdd::KIND, |b| add.encode(b)).code, None);
    trio.send(meta_leader(&trio), NodeDrain::KIND, |b| NodeDrain { node: 2 }.encode(b));
    trio.pass(2_000);
    assert_refused(&trio.answers.pop().unwrap().1, Code::Busy, "node 4 is still being added");
    assert_eq!(members(&trio, Suffrage::Voter), [1, 2, 3]);
}

/// Starts six nodes, two in each of three zones, and picks a zone in which no node is a leader.
/// Returns the cluster, the id of the shard's voter in that zone, and the id of the zone's other
/// node.
fn three_zones() -> (Trio, u32, u32) {
    let trio = cluster(&["a", "a", "b", "b", "c", "c"]);
    let leading = [meta_leader(&trio) / 2, trio.leader() / 2];
    let mut voters = members(&trio, Suffrage::Voter).into_iter();
    let voter = voters.find(|node| !leading.contains(&((*node as usize - 1) / 2))).unwrap();
    (trio, voter, ((voter - 1) ^ 1) + 1)
}

#[test]
fn a_drain_in_a_lost_zone_is_redirected_and_the_replica_returns_with_the_zone() {
    let (mut trio, node, spare) = three_zones();
    let epoch = |trio: &Trio| trio.engines[meta_leader(trio)].meta.epoch();
    let before = epoch(&trio);
    trio.isolate(node as usize - 1);
    trio.isolate(spare as usize - 1);
    trio.pass(4_000);
    assert_eq!(epoch(&trio), before, "an outage alone moves nothing");
    assert_eq!(ask(&mut trio, NodeDrain::KIND, |b| NodeDrain { node }.encode(b)).code, None);
    trio.pass(4_000);
    await_placement(&mut trio);
    let voters = members(&trio, Suffrage::Voter);
    assert!(voters.len() == 3 && !voters.contains(&node) && !voters.contains(&spare), "{voters:?}");

    trio.cut.clear();
    trio.pass(4_000);
    await_placement(&mut trio);
    assert!(members(&trio, Suffrage::Voter).contains(&spare));
}

#[test]
fn a_move_is_not_redirected_while_its_target_is_down_briefly() {
    let (mut trio, node, spare) = three_zones();
    trio.engines.iter_mut().for_each(|it| it.config.balance_after = Duration::from_secs(5));
    let before = members(&trio, Suffrage::Voter);
    trio.isolate(spare as usize - 1);
    assert_eq!(ask(&mut trio, NodeDrain::KIND, |b| NodeDrain { node }.encode(b)).code, None);
    trio.pass(8_000);
    assert_eq!(members(&trio, Suffrage::Voter), before);
    trio.pass(8_000);
    assert!(!members(&trio, Suffrage::Voter).contains(&node), "a longer outage ends the wait");
}

#[test]
fn a_full_voter_does_not_stop_the_growth_of_a_shard_that_is_leaving_it() {
    let (mut trio, node, spare) = three_zones();
    trio.engines.iter_mut().for_each(|it| it.config.balance_after = Duration::from_secs(5));
    trio.isolate(spare as usize - 1);
    assert_eq!(ask(&mut trio, NodeDrain::KIND, |b| NodeDrain { node }.encode(b)).code, None);
    trio.pass(1_000);

    let at = node as usize - 1;
    let used = &trio.engines[at].footprint();
    let host = &Measurement { disk: 1 << 30, disk_free: 0, ..Measurement::UNLIMITED };
    trio.engines[at].on(trio.now, Input::Measured { host, used }, &mut trio.effects[at]);
    trio.pass(2_000);

    assert!(members(&trio, Suffrage::Voter).contains(&node), "the replica has yet to move");
    assert_eq!(put(&mut trio, 1), None);
}

#[test]
fn initial_members_move_their_replicas_apart_and_the_leader_into_its_zone() {
    let mut trio = cluster(&["a", "a", "a", "b", "c"]);
    assert_eq!(members(&trio, Suffrage::Voter)[1..], [4, 5]);
    for (zone, at) in [("b", 3), ("c", 4)] {
        assert_eq!(set(&mut trio, Change::LeaderZone(zone.into())).code, None);
        await_placement(&mut trio);
        assert_eq!((trio.leader(), meta_leader(&trio)), (at, at));
    }
    let zone = ask(&mut trio, ZoneNodes::KIND, |b| ZoneNodes { zone: b"b" }.encode(b));
    assert_eq!(ZoneMembers::decode(&zone.body).unwrap().nodes, [4, 0, 0, 0]);
}

#[test]
fn a_non_voting_initial_member_becomes_an_observer_that_neither_delays_nor_makes_a_majority() {
    let mut trio = cluster(&["a", "b", "far"]);
    assert_eq!(
        (members(&trio, Suffrage::Voter), members(&trio, Suffrage::Learner)),
        (vec![1, 2], vec![3])
    );
    trio.isolate(2);
    assert_eq!(put(&mut trio, 1), None);
    trio.cut.clear();
    trio.pass(2_000);
    assert_eq!(trio.shard(2).state().status().cache_entries, 1);
    assert_eq!(trio.transfer_leadership(2), Some(Code::NodeUnknown));

    // Cut off the other voter. The leader must step down although the non-voting node still answers
    // its heartbeats.
    let leader = trio.leader();
    trio.isolate(1 - leader);
    trio.pass(1_000);
    assert!((0..3).all(|at| !trio.leads(at)));
}

#[test]
fn a_split_or_more_replicas_are_refused_if_one_node_lacks_memory_or_disk() {
    let mut trio = cluster(&["", "", "", "", ""]);
    assert_eq!(put(&mut trio, 1), None);
    let voters = members(&trio, Suffrage::Voter);
    let spare = (1..=5).find(|node| !voters.contains(node)).unwrap();
    let limit = |trio: &mut Trio, node: u32, memory_bytes, disk_bytes| {
        for (id, engine) in (1..).zip(&mut trio.engines) {
            let (all, room) = (Measurement::UNLIMITED, &mut engine.shared.rooms.own);
            room.host = if id == node {
                Measurement { memory_free: memory_bytes, disk_free: disk_bytes, ..all }
            } else {
                all
            };
        }
    };
    let epoch = trio.engines[0].cluster_state().epoch;
    for node in voters {
        limit(&mut trio, node, 500, 1 << 30);
        assert_refused(
            &split(&mut trio),
            Code::Unaffordable,
            &format!("node {node} needs 1 MiB of memory"),
        );
        limit(&mut trio, node, 1 << 30, 500);
        assert_refused(&split(&mut trio), Code::Unaffordable, "disk space to split shard 0");
    }
    limit(&mut trio, spare, 1 << 30, 500);
    assert_refused(
        &set(&mut trio, Change::Replicas(5)),
        Code::Unaffordable,
        "for its new replicas",
    );
    assert_eq!(trio.engines[0].cluster_state().epoch, epoch);
    assert_eq!(split(&mut trio).code, None, "the node without room has no replica");
}

#[test]
fn a_split_is_refused_while_a_node_is_silent_or_replicas_move() {
    let mut trio = cluster(&["", "", "", "", ""]);
    let (leaders, voters) = ([meta_leader(&trio), trio.leader()], members(&trio, Suffrage::Voter));
    let away = (0..5).find(|at| !leaders.contains(at)).unwrap();
    trio.isolate(away);
    assert_refused(
        &split(&mut trio),
        Code::Unaffordable,
        &format!("node {} does not answer", away + 1),
    );
    trio.cut.clear();
    await_placement(&mut trio);
    let node = *voters.iter().find(|node| !leaders.contains(&(**node as usize - 1))).unwrap();
    assert_eq!(ask(&mut trio, NodeDrain::KIND, |b| NodeDrain { node }.encode(b)).code, None);
    assert_refused(&split(&mut trio), Code::ChangeInProgress, "shard 0 are still moving");
}

#[test]
fn during_a_split_only_a_replacement_or_a_dead_node_changes_the_nodes() {
    let mut trio = cluster(&["", "", ""]);
    assert_eq!(split(&mut trio).code, None);
    let leaders = [meta_leader(&trio), trio.leader()];
    let away = (0..3).find(|at| !leaders.contains(at)).unwrap();
    trio.isolate(away);
    let node = away as u32 + 1;
    let add =
        |node| NodeAdd { incarnation: [9; 16], node, engines: 1, replaces: 1, address: b"a:1" };
    let added = ask(&mut trio, NodeAdd::KIND, |b| add(4).encode(b));
    assert_refused(
        &added,
        Code::ChangeInProgress,
        "adding a node must wait for the split to 2 shards",
    );
    let running = NodeDrain { node: leaders[0] as u32 + 1 };
    assert_eq!(
        ask(&mut trio, NodeDrain::KIND, |b| running.encode(b)).code,
        Some(Code::ChangeInProgress)
    );
    assert_eq!(ask(&mut trio, NodeAdd::KIND, |b| add(node).encode(b)).code, None);
    trio.pass(3_000);
    assert_eq!(ask(&mut trio, NodeDrain::KIND, |b| NodeDrain { node }.encode(b)).code, None);
}

#[test]
fn a_cordoned_node_leads_only_while_no_other_voter_can() {
    let mut trio = cluster(&["", "", ""]);
    let preferred = trio.leader();
    let node = preferred as u32 + 1;
    assert_eq!(set(&mut trio, Change::Cordon(node)).code, None);
    trio.pass(3_000);
    assert_ne!(trio.leader(), preferred);

    // Only the cordoned node gets the next write, so it alone can succeed the leader.
    let leader = trio.leader();
    let third = 3 - leader - preferred;
    trio.isolate(third);
    assert_eq!(put(&mut trio, 1), None);
    trio.cut.clear();
    trio.isolate(leader);
    trio.until(5_000, |trio| trio.leads(preferred));

    trio.cut.clear();
    trio.until(5_000, |trio| !trio.leads(preferred));
    trio.pass(1_000);
    assert_eq!(set(&mut trio, Change::Uncordon(node)).code, None);
    trio.until(10_000, |trio| trio.leads(preferred));
}

#[test]
fn a_pinned_leader_stays_while_it_is_healthy_and_until_it_is_handed_back() {
    let mut trio = cluster(&["", "", ""]);
    let preferred = trio.leader();
    let chosen = trio.others(preferred)[0];
    let pin = |node: u32| Change::PinLeader { group: G.0, node };
    assert_eq!(set(&mut trio, pin(chosen as u32 + 1)).code, None);
    trio.pass(10_000);
    assert_eq!(trio.leader(), chosen);

    trio.isolate(chosen);
    trio.until(5_000, |trio| trio.leads(preferred));
    trio.cut.clear();
    trio.pass(10_000);
    assert_eq!(trio.leader(), chosen);

    assert_eq!(set(&mut trio, pin(0)).code, None);
    trio.until(10_000, |trio| trio.leads(preferred));
    assert_refused(&set(&mut trio, pin(9)), Code::NodeUnknown, "node 9");
}

#[test]
fn the_cache_shrinks_with_the_memory_of_a_running_node() {
    use crate::budget::node::Measurement;

    let profile = wire::cluster::Profile { memory_bytes: 1 << 30, ..config().profile };
    let mut node = Node::with(EngineConfig { profile, ..config() });
    let mut limit_with = |memory| {
        let (host, used) =
            (&Measurement { memory, ..Measurement::UNLIMITED }, &node.engine.footprint());
        node.engine.on(node.now, Input::Measured { host, used }, &mut node.effects);
        node.pass(Duration::from_secs(5));

        let groups = node.engine.status(node.now).groups;
        groups.iter().map(|it| it.machine.limits[crate::budget::CACHE]).max().unwrap()
    };

    assert_eq!(limit_with(1 << 30), 64 << 20);
    assert!(limit_with(16 << 20) < 16 << 20);
    assert_eq!(limit_with(1 << 30), 64 << 20);
}
