//! The scenario that the bootstrap simulation runs for each random seed: an operator builds a
//! cluster, faults occur, and the operator repairs the cluster as the nodes' error messages advise.

use super::checker::Coverage;
use super::world::{Flags, HOSTS, Process, World, address};
use crate::cluster::{NodeDisk, NodeRecord, Origin};
use crate::engine::InitialMember;
use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::machine::Outcome;
use crate::time::Duration;
use wire::message::NodeAdd;

const FAULTS_FOR: Duration = Duration::from_secs(25);
const STEPS_PER_FAULT: u64 = 50;
const HEALED_WITHIN: Duration = Duration::from_secs(20);

/// Runs the simulation for one random seed, and returns its coverage.
///
/// # Panics
/// When a check fails.
pub fn simulate(seed: u64) -> Coverage {
    let mut world = World::new(seed);
    let mut hosts = Vec::from_iter(0..HOSTS);
    world.random.shuffle(&mut hosts);
    let (initial_members, joiners) = hosts.split_at(world.random.usize(..=3).max(1));
    let is_implicit = initial_members.len() == 1 && world.random.below(4) > 0;
    for host in initial_members {
        configure(&mut world, *host, if is_implicit { &[] } else { initial_members });
    }
    let cluster = run_until(&mut world, "no cluster is founded", |world| {
        initial_members.iter().map(|host| Some(world.member(*host)?.cluster)).reduce(Option::and)?
    });
    for host in joiners {
        configure(&mut world, *host, &[initial_members[0], *host]);
    }
    let faults_end = world.now + FAULTS_FOR;
    while world.now < faults_end {
        world.step();
        admit(&mut world, cluster);
        if world.random.below(STEPS_PER_FAULT) == 0 {
            inject_fault(&mut world, cluster, initial_members[0]);
        }
    }
    heal(&mut world);
    start_copy(&mut world);
    world.checker.coverage
}

fn node_of(host: usize) -> NodeId {
    NodeId(host as u32 + 1)
}

fn configure(world: &mut World, host: usize, peers: &[usize]) {
    let peers = peers.iter().map(|peer| (node_of(*peer), address(*peer))).collect();
    let engines = world.random.u32(1..=3);
    world.hosts[host].flags = Some(Flags { node: node_of(host), peers, engines });
    world.kill(host);
}

fn run_until<T>(
    world: &mut World,
    failure: &str,
    mut done: impl FnMut(&mut World) -> Option<T>,
) -> T {
    let deadline = world.now + HEALED_WITHIN;
    loop {
        world.step();
        if let Some(result) = done(world) {
            return result;
        }
        assert!(world.now < deadline, "{failure}");
    }
}

/// Occasionally simulates `add-node` or `replace-node` for a node that waits to join. Both commands
/// need a running member, and equal engine counts.
fn admit(world: &mut World, cluster: ClusterId) {
    let host = world.random.usize(..8 * HOSTS);
    let Some(Process::Starting(bootstrap)) = world.hosts.get(host).map(|it| &it.process) else {
        return;
    };
    let hello = bootstrap.hello();
    let is_up = (0..HOSTS).any(|it| world.member(it).is_some_and(|it| it.cluster == cluster));
    let has_peers = world.hosts[host].flags.as_ref().is_some_and(|flags| flags.peers.len() > 1);
    if !is_up || !has_peers || hello.cluster != ClusterId::NONE.0 {
        return;
    }
    let (address, mut body) = (address(host), Vec::new());
    let (incarnation, node, engines) = (hello.incarnation, hello.node, hello.engines);
    NodeAdd { incarnation, node, engines, replaces: 1, address: address.as_bytes() }
        .encode(&mut body);
    let members = world.clusters.get_mut(&cluster).unwrap();
    if let Some(Outcome::Done { .. }) = members.apply(NodeAdd::KIND, &body) {
        world.checker.on_admitted(cluster, Incarnation(incarnation));
    }
}

fn inject_fault(world: &mut World, cluster: ClusterId, founding_host: usize) {
    let host = if world.random.bool() { founding_host } else { world.random.usize(..HOSTS) };
    match world.random.below(22) {
        0..=3 => world.kill(host),
        4..=7 => world.wipe(host),
        8 => [founding_host, host].into_iter().for_each(|host| world.wipe(host)),
        9..=11 => world.sides[host] = true,
        12..=16 => world.sides = [false; HOSTS],
        17 => {
            // Simulate an unrelated node that takes over this host's address, and starts without
            // `--peers`.
            world.wipe(host);
            let node = NodeId(100);
            world.hosts[host].flags = Some(Flags { node, peers: [].into(), engines: 1 });
        }
        18 => restore(world, host, cluster),
        // Send stale announcements, as if they were meant for an earlier process at each address.
        19 | 20 => (0..HOSTS).for_each(|to| world.send_announcement(host, to)),
        _ => {
            (0..HOSTS).for_each(|host| world.kill(host));
            restore(world, host, cluster);
        }
    }
}

/// Simulates `tercetd restore` on `host`, with a backup of the cluster `from`.
fn restore(world: &mut World, host: usize, from: ClusterId) {
    world.wipe(host);
    configure(world, host, &[]);
    let flags = world.hosts[host].flags.clone().unwrap();
    let empty = world.empty_record(&flags);
    let initial_member =
        InitialMember { node: empty.node, incarnation: empty.incarnation, address: address(host) };
    let cluster = ClusterId(world.random.id());
    let record = NodeRecord { cluster, initial_members: vec![initial_member], ..empty };
    world.clusters.insert(cluster, record.members());
    world.checker.on_restored(host, &record, from);
    world.hosts[host].disk =
        Some(NodeDisk { record, origin: Origin::Restored { from }, halt: None });
}

/// Starts a copy of host 0's data directory on host 1. The original may be running, starting or
/// down.
fn start_copy(world: &mut World) {
    world.wipe(1);
    world.hosts[1].disk = world.hosts[0].disk.clone();
    world.hosts[1].flags = Some(Flags { node: node_of(0), peers: [].into(), engines: 1 });
    world.checker.on_copied(0, 1);
    if world.random.bool() {
        world.kill(0);
    }

    run_until(world, "the copy neither serves nor halts", |world| {
        let is_halted = world.hosts[1].disk.as_ref()?.halt.is_some();
        (is_halted || world.member(1).is_some()).then_some(())
    });
}

/// Ends the faults, picks one running node, and makes every other host join that node's cluster.
fn heal(world: &mut World) {
    (world.sides, world.crashes_in_saves) = ([false; HOSTS], false);
    let stable_at = world.now + Duration::from_secs(3);
    run_until(world, "time passes", |world| (world.now >= stable_at).then_some(()));
    let everybody = Vec::from_iter(0..HOSTS);
    let is_regular = |host: &usize| world.member(*host).is_some_and(|it| it.node == node_of(*host));
    let kept = everybody.iter().copied().find(is_regular);
    let initial_members =
        kept.and_then(|host| world.member(host)).map_or(vec![], |it| it.initial_members.clone());
    for host in (0..HOSTS).filter(|host| Some(*host) != kept) {
        // Keep the host's disk only if it has no cluster, has the right node id, and is not listed
        // as an initial member of the surviving cluster. Otherwise wipe it. An initial member could
        // join only with its original `--peers`, which `configure` replaces below.
        let is_reusable = |NodeDisk { record, .. }: &NodeDisk| {
            let is_initial_member =
                initial_members.iter().any(|it| it.incarnation == record.incarnation);
            !record.has_cluster() && record.node == node_of(host) && !is_initial_member
        };
        if !world.hosts[host].disk.as_ref().is_some_and(is_reusable) {
            world.wipe(host);
        }
        configure(world, host, &everybody);
    }
    world.drop_packets();
    run_until(world, "the hosts do not end as one cluster", |world| {
        let cluster = world.member(kept.unwrap_or(0))?.cluster;
        admit(world, cluster);
        (0..HOSTS)
            .all(|host| world.member(host).is_some_and(|it| it.cluster == cluster))
            .then_some(())
    });
}
