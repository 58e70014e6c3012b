//! Node starts and stops, as seen by clients and probes on other hosts.

use super::{network, three_in, wait_answer, wipe};
use fixture::Nodes;
use harness::chaos::namespaces::Cut;
use harness::crowds::Figure;
use harness::crowds::restarts::{RestartLimits, restarts};
use std::io::Read;
use std::process::{Command, Stdio};
use std::time::Duration;

/// A Python script that takes a Linux file lease on each WAL file of a data directory, which blocks
/// other processes from opening the files. It then prints an empty line, and holds the leases until
/// its stdin closes.
const LEASE: &str = "
import fcntl, glob, signal, sys
signal.signal(signal.SIGIO, signal.SIG_IGN)
files = [open(name) for name in glob.glob(sys.argv[1] + '/engine-*/wal/*')]
assert files
for file in files:
    fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
print(flush=True)
sys.stdin.read()
";

/// The test detects an election by the pause that it causes in writes. It uses election timeouts of
/// 3 to 4 s, so that a delay on a busy host cannot be mistaken for such a pause.
/// `make measure WHAT=restarts` measures how long a restart really pauses writes.
#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_rolling_restart_of_three_machines_waits_for_no_election_and_fails_no_write() {
    let network = network(3);
    let timeouts = ["--election-timeout-min-ms", "3000", "--election-timeout-max-ms", "4000"];
    let mut cluster = three_in(&network).shards(3).flags(&timeouts).start();
    let limits = RestartLimits { deadline: Duration::from_secs(10), gap_ms: 2_500.0 };
    let figures = restarts(&mut cluster, limits).expect("they are restarted");
    assert!(figures.iter().all(Figure::holds), "{figures:#?}");
}

#[test]
#[ignore = "make networks runs it: it needs root"]
fn an_initial_member_is_live_before_bootstrap_and_names_the_missing_nodes() {
    let network = network(3);
    let mut cluster = three_in(&network).start();
    wipe(&mut cluster);
    // Start each node once the previous one is live, as an ordered StatefulSet does.
    for node in 1..=2 {
        cluster.spawn(node, &[]).expect("a node starts");
        assert_lives_and_lacks(&cluster, node, &format!("node 3 at {}", cluster.addresses()[2]));
    }
    cluster.restart(3, &[]).expect("the cluster is bootstrapped");
    (1..=2).for_each(|node| wait_answer(&cluster, node, "/readyz", 200, ""));
}

#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_node_lives_while_it_waits_to_be_added_and_names_the_command() {
    let network = network(4);
    let mut cluster = three_in(&network).start();
    cluster.spawn_at(network.homes().remove(3)).expect("a fourth starts");
    assert_lives_and_lacks(&cluster, 4, &format!("add-node {}", cluster.addresses()[3]));
}

#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_node_lives_while_it_is_cut_off_and_names_whom_it_does_not_hear() {
    let mut network = network(3);
    let cluster = three_in(&network).start();
    network.cut([1, 2].map(|from| Cut { from, to: 3 }).into()).expect("packets are dropped");
    assert_lives_and_lacks(
        &cluster,
        3,
        &format!("node 1 at {} is not heard", cluster.addresses()[0]),
    );
    network.cut([].into()).expect("the network heals");
    wait_answer(&cluster, 3, "/readyz", 200, "");
}

/// The test stalls the node's WAL replay with the `LEASE` script. The node blocks on opening a WAL
/// file until the script releases its file lease.
#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_node_is_live_while_it_reads_its_wal_and_says_so() {
    let network = network(3);
    let mut cluster = three_in(&network).start();
    cluster.stop_node(3).expect("a node stops");
    let mut command = Command::new("python3");
    command.args(["-c", LEASE]).arg(&cluster.nodes()[2].data_dir);
    let mut holder =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
    holder.stdout.as_mut().expect("it is piped").read_exact(&mut [0]).expect("it has the leases");
    cluster.spawn(3, &[]).expect("it starts");
    let is_held_up =
        |lease: &str| lease.contains("BREAKING") && lease.contains(&format!(" {} ", holder.id()));
    wait::until("it waits for a file", || {
        std::fs::read_to_string("/proc/locks").expect("the kernel tells").lines().any(is_held_up)
    });
    assert_lives_and_lacks(&cluster, 3, "it reads its write-ahead logs");
    // `wait` closes the script's input, which releases the leases.
    holder.wait().expect("it ends");
    cluster.wait_ready(3).expect("the node serves");
}

#[track_caller]
fn assert_lives_and_lacks(cluster: &Nodes, node: u32, what: &str) {
    wait_answer(cluster, node, "/readyz", 503, what);
    wait_answer(cluster, node, "/livez", 200, "");
}
