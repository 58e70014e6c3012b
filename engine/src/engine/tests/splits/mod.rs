//! Online splits under load: how long writes pause, a crash at each step, and replicas that lag or
//! miss the split.

mod cluster;
mod load;
mod loans;
mod memory;
mod pages;
mod totals;

use super::*;
use crate::machine::Phase;
use cluster::Cluster;
use load::{Load, name};

const PARENT: GroupId = GroupId(1);

fn is_in(cluster: &Cluster, group: GroupId, phase: Phase) -> bool {
    cluster.replicas(group).any(|(_, it)| it.state().split_stage().1 == phase)
}

/// Returns keys that stay in shard 0 after it splits, in a cluster that started with
/// `initial_shards` shards.
fn parents_keys(initial_shards: u32) -> impl Iterator<Item = alloc::string::String> {
    let keys = (0..).map(|number| name("filler", number));
    keys.filter(move |key| wire::name::shard(key.as_bytes(), 2 * initial_shards) == 0)
}

#[test]
fn one_node_doubles_its_shard_twice_without_losing_or_repeating_a_write() {
    let mut load = Load::new(Cluster::new(1, 1, 1));
    load.split(4);
    load.finish(4);
}

#[test]
fn children_on_other_engines_are_fed_although_frames_between_engines_are_lost() {
    let mut load = Load::new(Cluster::new(3, 2, 3));
    load.cluster.across_loss = 7;
    load.split(6);
    load.finish(6);
}

#[test]
fn writes_pause_for_a_few_round_trips_whatever_the_size_of_the_state() {
    let pause = |keys| {
        let mut load = Load::new(Cluster::new(3, 1, 1));
        (0..keys).for_each(|number| load.put(&name("filler", number), 20_000));
        load.split(2);
        load.until("the split ends", |it| it.engines().all(|it| it.nodes().splitting().is_none()));
        let pause = load.longest_wait();
        load.finish(2);
        pause
    };
    let (small, large) = (pause(0), pause(300));
    // The bound allows for 20 commits in sequence: in this cluster a round trip takes 2 ms, and a
    // commit 3 ms.
    assert!(small.max(large) <= Duration::from_millis(60), "{small:?} and {large:?}");
}

/// A stage of a split: its name, and a predicate that is true once the cluster has reached it.
type Moment = (&'static str, fn(&Cluster) -> bool);

const CHILD: GroupId = GroupId(2);
const MOMENTS: [Moment; 10] = [
    ("a child is created", |it| it.replicas(CHILD).count() > 0),
    ("a child installs its seed", |it| it.replicas(CHILD).any(|it| it.1.raft().is_installing())),
    ("a child follows", |it| it.replicas(CHILD).any(|it| it.1.raft().durable() > Index::ZERO)),
    ("the cut is proposed", |it| {
        let raft = it.leader(PARENT).unwrap().raft();
        let mut unapplied = (raft.applied().0 + 1..).map_while(|at| raft.log().entry(Index(at)));
        unapplied.any(|it| it.header.kind == entry::kind::SPLIT)
    }),
    ("the parent is frozen", |it| is_in(it, PARENT, Phase::Frozen)),
    ("a child is a member", |it| it.replicas(CHILD).any(|it| !it.1.is_forming())),
    ("the child has a leader", |it| it.leader(CHILD).is_some()),
    ("the child has taken its half", |it| is_in(it, CHILD, Phase::Clearing)),
    ("the parent has taken its half", |it| is_in(it, PARENT, Phase::Clearing)),
    ("the parent serves again", |it| is_in(it, PARENT, Phase::Sweeping)),
];

/// Runs one split for each stage in `MOMENTS`, and crashes nodes at that stage. `victims` chooses
/// the nodes, given the parent's initial leader.
fn crash_at_each_moment(victims: fn(usize) -> Vec<usize>) {
    for (what, has_come) in MOMENTS {
        let mut load = Load::new(Cluster::new(3, 1, 1));
        let victims = victims(load.cluster.leading_node(PARENT).unwrap());
        load.split(2);
        load.until(what, has_come);
        victims.iter().for_each(|node| load.cluster.crash(*node));
        load.pass(400);
        victims.iter().for_each(|node| load.cluster.start(*node));
        load.finish(2);
    }
}

#[test]
fn a_split_survives_a_crash_of_the_leader_at_each_step() {
    crash_at_each_moment(|leader| vec![leader]);
}

#[test]
fn a_split_survives_a_crash_of_both_followers_at_each_step() {
    crash_at_each_moment(|leader| vec![(leader + 1) % 3, (leader + 2) % 3]);
}

#[test]
fn a_split_survives_a_crash_of_all_nodes_at_each_step() {
    crash_at_each_moment(|_| vec![0, 1, 2]);
}

#[test]
fn the_cut_waits_for_a_voter_that_is_down_and_the_parent_serves_meanwhile() {
    let mut load = Load::new(Cluster::new(3, 1, 1));
    load.split(2);
    let down = (load.cluster.leading_node(PARENT).unwrap() + 1) % 3;
    load.cluster.crash(down);
    load.pass(1_500);
    let status = load.cluster.leader(PARENT).unwrap().status(load.now());
    assert_eq!(
        (status.split_phase, status.split_waits_for),
        ("serving", vec![NodeId(down as u32 + 1)])
    );
    assert!(load.longest_wait() < Duration::from_millis(20));
    assert_eq!(
        load.cluster.replicas(CHILD).filter(|it| it.1.status(load.now()).is_forming).count(),
        2
    );
    assert!(
        load.cluster
            .engines()
            .all(|it| it.status(load.now()).lacking == 0 && it.layout().count() == 1)
    );
    load.cluster.start(down);
    load.finish(2);
}

#[test]
fn a_parent_that_loses_a_voter_while_it_prepares_cuts_with_the_others() {
    let mut load = Load::new(Cluster::new(3, 1, 1));
    load.split(2);
    load.until(MOMENTS[1].0, MOMENTS[1].1);
    let lost = (load.cluster.leading_node(PARENT).unwrap() + 1) % 3;
    load.cluster.crash(lost);
    load.pass(1_000);
    assert!(!is_in(&load.cluster, PARENT, Phase::Frozen));
    load.drain(lost);
    load.until("the child has a leader", |it| it.leader(CHILD).is_some());
    let members = load.cluster.leader(CHILD).unwrap().raft().configuration().members();
    assert!(members.len() == 2 && members.iter().all(|it| it.node.0 != lost as u32 + 1));
    load.finish(2);
}

#[test]
fn a_frozen_parent_confirms_no_session_and_takes_nothing_until_its_child_is_live() {
    let mut load = Load::new(Cluster::new(3, 2, 3));
    let child = GroupId::of_shard(3);
    load.split(6);
    load.until("the cut is proposed", MOMENTS[3].1);
    let term = load.cluster.leader(PARENT).unwrap().raft().term();
    // Drop all frames between a node's engines, so that the child's replicas never get the parent's
    // `SPLIT` entry.
    load.cluster.across_loss = 1;
    load.pass(1_000);
    assert!(load.cluster.replicas(child).all(|it| it.1.is_forming()));
    let leader = load.cluster.leader(PARENT).unwrap();
    assert_eq!(
        (leader.raft().term(), leader.state().split_stage().1),
        (term.next(), Phase::Frozen)
    );
    assert_eq!(load.cluster.layout().count(), 4, "clients are told before the meta shard knows");
    let request =
        load.cluster.send(PARENT, Heartbeat::KIND, |b| Heartbeat { session: SESSION }.encode(b));
    load.step();
    let alive = load.cluster.answers.remove(&request.unwrap()).unwrap();
    assert!(!Alive::decode(&alive.body).unwrap().shards.chunks(4).any(|shard| shard == [0; 4]));
    load.cluster.across_loss = 0;
    load.finish(6);
}

/// Such a node may come to lead the child, and must then tell the parent's leader that the child is
/// live.
#[test]
fn a_member_that_lost_its_disk_learns_who_leads_the_frozen_parent() {
    let mut load = Load::new(Cluster::new(3, 2, 3));
    load.split(6);
    load.until("the cut is proposed", MOMENTS[3].1);
    load.cluster.across_loss = 1;
    load.pass(1_000);
    let leader = load.cluster.leading_node(PARENT).unwrap();
    load.cluster.wipe((leader + 1) % 3);
    load.pass(3_000);
    assert!(is_in(&load.cluster, PARENT, Phase::Frozen));
    assert_eq!(load.cluster.replicas(PARENT).count(), 2);
    let leader = Some(NodeId(leader as u32 + 1));
    assert!(load.cluster.engines().all(|it| it.leader_of(PARENT) == leader));
}

#[test]
fn a_follower_that_skips_the_split_by_a_snapshot_is_caught_up_in_both_halves() {
    let mut load = Load::new(Cluster::new(3, 1, 1));
    let away = (load.cluster.leading_node(PARENT).unwrap() + 1) % 3;
    load.split(2);
    load.until("the cut is proposed", MOMENTS[3].1);
    load.cluster.isolated.insert(away);
    load.until("the child serves", |it| is_in(it, CHILD, Phase::Sweeping));
    load.pass(400);
    (0..60).for_each(|number| load.put(&name("filler", number), 100_000));
    load.cluster.notes.clear();
    load.cluster.isolated.clear();
    let has_installed = |cluster: &Cluster, of: GroupId| {
        let mut notes = cluster.notes.iter().filter(|(node, _)| *node == away);
        notes.any(|(_, note)| matches!(note, Note::SnapshotInstalled { group, .. } if *group == of))
    };
    load.until("both get a snapshot", |it| has_installed(it, PARENT) && has_installed(it, CHILD));
    load.finish(2);
}

#[test]
fn a_parent_that_outruns_its_child_is_slowed_down_until_the_child_is_ready() {
    let mut load = Load::new(Cluster::new(1, 2, 3));
    parents_keys(3).take(30).for_each(|key| load.put(&key, 100_000));
    // Delay frames between engines, so that the child falls behind. It then receives about 6 MB/s,
    // while the loop below writes up to 10 MB/s to the parent.
    load.cluster.across_delay = Duration::from_millis(20);
    load.split(6);
    let (key, began, mut most) = (parents_keys(3).next().unwrap(), load.now(), 0);
    while load.cluster.layout().count() == 3 {
        let status = load.cluster.leader(PARENT).unwrap().status(load.now());
        most = most.max(status.split_backlog_bytes.unwrap_or(0));
        assert!(load.now().since(began).as_secs() < 40, "the child lacks up to {most} bytes");
        load.put(&key, 20_000);
    }
    assert!(most > 2 * crate::limits::FEED_READY_BYTES_MAX as u64, "it fell behind: {most}");
    load.cluster.across_delay = Duration::ZERO;
    load.finish(6);
}

#[test]
fn a_session_from_before_a_split_is_confirmed_only_to_a_client_that_follows_splits() {
    let is_confirmed = |cluster: &mut Cluster| {
        let heartbeat = Heartbeat { session: SESSION };
        let request = cluster.send(PARENT, Heartbeat::KIND, |b| heartbeat.encode(b)).unwrap();
        cluster.step();
        !Alive::decode(&cluster.answers[&request].body).unwrap().shards.is_empty()
    };
    let mut load = Load::new(Cluster::new(1, 1, 1));
    load.split(2);
    load.until("the split ends", |it| it.engines().all(|it| it.nodes().layout().count() == 2));
    load.pass(100);
    assert!(is_confirmed(&mut load.cluster));
    load.cluster.reconnect_without_following();
    assert!(!is_confirmed(&mut load.cluster));
}

#[test]
fn a_child_that_starts_over_gets_the_pieces_that_its_parent_had_freed() {
    let mut load = Load::new(Cluster::new(1, 1, 1));
    (0..100).for_each(|number| load.put(&name("filler", number), 20_000));
    load.split(2);
    let has_half = |it: &Cluster| it.replicas(CHILD).any(|it| it.1.raft().received() > 1 << 20);
    load.until("the child has half of its seed", has_half);
    load.cluster.remove_replicas(CHILD);
    load.until("the child has lost its pieces", |it| !has_half(it));
    load.finish(2);
}
