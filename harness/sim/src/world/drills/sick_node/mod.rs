//! Checks the rule for a half-broken node: with a healthy, connected majority, a client that
//! reaches any node of it is served about as well as if the sick node were dead.
//!
//! The same cluster runs twice, once with the fault and once with that node dead, and the rates of
//! its clients are compared. Three further cases check transfers over thin links.

mod client;
mod cluster;
mod pipe;

use crate::Coverage;
use client::VALUE_BYTES;
use cluster::{CLIENTS, Cluster, NODES};
use engine::engine::EngineConfig;
use engine::health::Ailment;
use engine::time::Duration;
use pipe::Path;
use std::ops::Range;
use wire::random::Random;

const HOSTS: Range<usize> = 0..NODES + CLIENTS;
/// The time in which a new cluster elects its leaders and reaches its feature level.
const WARM_UP: Duration = Duration::from_secs(3);
/// The time that the cluster has to get around a sick node.
const COPES_WITHIN: Duration = Duration::from_secs(10);
/// The time over which a rate is measured.
const MEASURED_FOR: Duration = Duration::from_secs(4);
/// The time in which a node that has recovered must be healthy, and be reached directly.
const RECOVERS_WITHIN: Duration = Duration::from_secs(20);
/// The size of a large value, in bytes.
const LARGE_BYTES: usize = 500_000;

/// What is wrong with one node.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    /// Its host is gone, and resets no connection.
    Dead,
    HungDisk,
    SlowDisk,
    FullDisk,
    SlowCpu,
    ThinLink,
    Distant,
    /// It cannot reach one of its peers.
    BrokenLink,
    /// The clients cannot reach it.
    Unreachable,
    /// Its links pass only small packets.
    SmallPackets,
}

const FAULTS: [Fault; 9] = [
    Fault::HungDisk,
    Fault::SlowDisk,
    Fault::FullDisk,
    Fault::SlowCpu,
    Fault::ThinLink,
    Fault::Distant,
    Fault::BrokenLink,
    Fault::Unreachable,
    Fault::SmallPackets,
];

impl Fault {
    /// The ailment that the node must report.
    fn ailment(self) -> Option<Ailment> {
        match self {
            Fault::HungDisk | Fault::SlowDisk => Some(Ailment::StalledDisk),
            Fault::FullDisk => Some(Ailment::Full),
            Fault::SlowCpu => Some(Ailment::Starved),
            _ => None,
        }
    }

    fn inject(self, cluster: &mut Cluster, node: usize, rng: &mut Random) {
        let mut millis = |range: Range<u64>| Duration::from_millis(rng.u64(range));
        match self {
            Fault::Dead => cluster.set_paths(node, HOSTS, Path::CUT),
            Fault::HungDisk => cluster.nodes[node].syncs_every = Duration::MAX,
            Fault::SlowDisk => cluster.nodes[node].syncs_every = millis(1_500..4_000),
            Fault::FullDisk => {
                // A shortage refuses only the writes that grow the state.
                cluster.clients.iter_mut().for_each(|client| client.keys = u64::MAX);
                cluster.nodes[node].is_full = true;
            }
            Fault::SlowCpu => cluster.nodes[node].runs_every = millis(90..400),
            Fault::ThinLink => cluster.set_paths(node, HOSTS, thin(rng.u32(40_000..100_000))),
            Fault::Distant => {
                cluster.set_paths(node, HOSTS, Path { latency: millis(30..120), ..Path::GOOD })
            }
            Fault::BrokenLink => cluster.set_paths(node, [(node + 1) % NODES], Path::CUT),
            Fault::Unreachable => cluster.set_paths(node, NODES..HOSTS.end, Path::CUT),
            Fault::SmallPackets => {
                cluster.set_paths(node, HOSTS, Path { drops_large_packets: true, ..Path::GOOD })
            }
        }
    }
}

fn thin(bytes_per_second: u32) -> Path {
    Path { bytes_per_second, ..Path::GOOD }
}

/// Runs the case that `seed` selects. `base` has the settings that do not matter here.
pub(super) fn run(base: &EngineConfig, seed: u64, cells: &mut Coverage) -> Result<(), String> {
    let start = || -> Result<Cluster, String> {
        let mut cluster = Cluster::start(base, Random::new(seed))?;
        cluster.pass(WARM_UP);
        hold!(succeeded(&cluster) > 0, "the cluster does not start");
        cluster.nodes.iter_mut().for_each(|node| node.ailments.clear());
        Ok(cluster)
    };

    let mut rng = Random::new(seed ^ 0x6661_756c_7400_0000);
    let (name, done) = match seed as usize % (FAULTS.len() + 3) {
        0 => (String::from("LargeValues"), large_values(start()?, &mut rng)),
        1 => (String::from("CatchUp"), catch_up(start()?, &mut rng)),
        2 => (String::from("SlowUpload"), slow_upload(start()?, &mut rng)),
        case => {
            let fault = FAULTS[case - 3];
            (format!("{fault:?}"), compare_with_death(start()?, start()?, fault, &mut rng))
        }
    };

    cells.add("a sick node", &name);
    done.map_err(|why| format!("{name}: {why}"))
}

fn compare_with_death(
    mut cluster: Cluster,
    mut twin: Cluster,
    fault: Fault,
    rng: &mut Random,
) -> Result<(), String> {
    let sick = rng.usize(..NODES);
    Fault::Dead.inject(&mut twin, sick, rng);
    twin.pass(COPES_WITHIN / 2);
    let puts_if_dead = count_puts(&mut twin);
    check_sessions(&twin)?;

    let failed_at_first = failed(&cluster);
    fault.inject(&mut cluster, sick, rng);
    cluster.pass(COPES_WITHIN);

    // A node knows at once that it is full, so no put may be refused for it.
    let failed_before = if fault == Fault::FullDisk { failed_at_first } else { failed(&cluster) };
    let puts = count_puts(&mut cluster);
    hold!(puts * 10 >= puts_if_dead * 8, "{puts} puts, and {puts_if_dead} with the node dead");
    hold!(failed(&cluster) == failed_before, "puts fail");
    check_sessions(&cluster)?;

    for (at, node) in cluster.nodes.iter().enumerate() {
        let reported = &node.ailments;
        let is_right = match fault.ailment() {
            _ if at != sick => reported.is_empty(),
            Some(ailment) => reported.contains(&ailment),
            None => true,
        };
        hold!(is_right, "node {} is sick, and node {} reports {reported:?}", sick + 1, at + 1);
    }

    cluster.heal();
    let has_recovered = |cluster: &Cluster| {
        cluster.engine(sick).ailment().is_none() && !cluster.has_relayed_connection()
    };
    hold!(pass_until(&mut cluster, RECOVERS_WITHIN, has_recovered), "the node does not recover");
    check_sessions(&cluster)
}

/// Checks that large values on thin links depose no leader.
fn large_values(mut cluster: Cluster, rng: &mut Random) -> Result<(), String> {
    let bytes_per_second = rng.u32(1_000_000..4_000_000);
    (0..NODES).for_each(|node| cluster.set_paths(node, 0..NODES, thin(bytes_per_second)));
    stop_load(&mut cluster);

    let elections_before = cluster.elections;
    (0..8).for_each(|_| cluster.clients[0].put(cluster.now, LARGE_BYTES));
    hold!(pass_until(&mut cluster, COPES_WITHIN, is_idle), "the puts do not end");

    let elections = cluster.elections - elections_before;
    hold!(elections == 0, "{elections} elections at {bytes_per_second} bytes per second");
    hold!(failed(&cluster) == 0, "a put has failed");
    check_sessions(&cluster)
}

/// Checks that a node that returns behind a thin link is sent little more than it lacks.
fn catch_up(mut cluster: Cluster, rng: &mut Random) -> Result<(), String> {
    let away = rng.usize(..NODES);
    Fault::Dead.inject(&mut cluster, away, rng);
    cluster.clients.iter_mut().for_each(|client| client.keys = u64::MAX);
    cluster.pass(Duration::from_secs(rng.u64(8..30)));
    stop_load(&mut cluster);

    // The node is sent entries or snapshots, and neither can exceed all that was ever written.
    let data = succeeded(&cluster) * VALUE_BYTES as u64;
    let bytes_per_second = rng.u32(300_000..2_000_000);
    cluster.set_paths(away, HOSTS, thin(bytes_per_second));
    cluster.nodes[away].bytes_in = 0;
    let returned_at = cluster.now;

    let applied = |cluster: &Cluster, node: usize| {
        Vec::from_iter(cluster.engine(node).shards().iter().map(|shard| shard.applied()))
    };
    let wanted = applied(&cluster, (away + 1) % NODES);
    let has_caught_up =
        |it: &Cluster| applied(it, away).iter().zip(&wanted).all(|(has, wanted)| has >= wanted);
    let time_max = Duration::from_secs(2 + data * 3 / 2 / u64::from(bytes_per_second));
    hold!(pass_until(&mut cluster, time_max, has_caught_up), "not caught up after {time_max:?}");

    let is_long = cluster.now.since(returned_at) > Duration::from_secs(6);
    let was_reported = cluster.nodes[away].ailments.contains(&Ailment::Behind);
    hold!(was_reported || !is_long, "the node did not report that it was behind");

    let sent = cluster.nodes[away].bytes_in;
    hold!(sent * 10 <= data * 12, "{sent} bytes were sent for {data} bytes of data");
    Ok(())
}

/// Checks that an upload that takes longer than a session's TTL succeeds, and keeps the session.
fn slow_upload(mut cluster: Cluster, rng: &mut Random) -> Result<(), String> {
    stop_load(&mut cluster);
    cluster.set_paths(NODES, 0..NODES, thin(rng.u32(25_000..200_000)));

    cluster.clients[0].put(cluster.now, LARGE_BYTES);
    hold!(pass_until(&mut cluster, Duration::from_secs(40), is_idle), "the put does not end");
    hold!(failed(&cluster) == 0, "the put has failed");
    check_sessions(&cluster)
}

fn stop_load(cluster: &mut Cluster) {
    cluster.clients.iter_mut().for_each(|client| client.open_max = 0);
    cluster.pass(Duration::from_secs(1));
    cluster.clients.iter_mut().for_each(|client| client.failed = 0);
}

/// Runs the cluster until `holds`, and returns false if that takes longer than `time_max`.
fn pass_until(cluster: &mut Cluster, time_max: Duration, holds: impl Fn(&Cluster) -> bool) -> bool {
    let deadline = cluster.now + time_max;
    while !holds(cluster) && cluster.now < deadline {
        cluster.pass(Duration::from_millis(100));
    }
    holds(cluster)
}

fn count_puts(cluster: &mut Cluster) -> u64 {
    let before = succeeded(cluster);
    cluster.pass(MEASURED_FOR);
    succeeded(cluster) - before
}

fn succeeded(cluster: &Cluster) -> u64 {
    cluster.clients.iter().map(|client| client.succeeded).sum()
}

fn failed(cluster: &Cluster) -> u64 {
    cluster.clients.iter().map(|client| client.failed).sum()
}

fn is_idle(cluster: &Cluster) -> bool {
    cluster.clients.iter().all(|client| client.core.calls() == 0)
}

fn check_sessions(cluster: &Cluster) -> Result<(), String> {
    let lost: u64 = cluster.clients.iter().map(|client| client.sessions_lost).sum();
    hold!(lost == 0, "{lost} sessions were lost, with their locks");
    Ok(())
}
