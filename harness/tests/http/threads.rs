//! Tests the number of a node's gateway threads, and the limits that the threads share.

use fixture::{Nodes, Setup};
use harness::cluster::http::Http;
use wait::TIMEOUT;

const CORES: usize = 2;

fn start(nodes: u32) -> Nodes {
    Setup::replicated(nodes).cores(CORES as u32).shards(10).start()
}

/// Opens `count` connections to node 1. They are all open at once, so the node spreads them over
/// its gateway threads.
fn connect(cluster: &Nodes, count: usize) -> Vec<Http> {
    let connect = |_| Http::connect(cluster.nodes()[0].http, TIMEOUT).expect("the node listens");
    (0..count).map(connect).collect()
}

/// Starts a cluster, makes each of node 1's gateways use every shard, and returns the sorted names
/// of that node's threads.
fn threads_under_load(nodes: u32) -> Vec<String> {
    let cluster = start(nodes);
    for http in &mut connect(&cluster, 2 * CORES) {
        assert_eq!(http.ask("GET /v1/cache", b"").expect("the node answers").status, 200);
    }

    // An exchange with a peer during the bootstrap can outlast the node's start.
    wait::until("the bootstrap's threads have ended", || {
        !thread_names(&cluster).iter().any(|name| name.starts_with("tercet-bootstra"))
    });
    thread_names(&cluster)
}

/// Returns the sorted names of node 1's threads.
fn thread_names(cluster: &Nodes) -> Vec<String> {
    let tasks = format!("/proc/{}/task", cluster.pid(1).expect("it runs"));
    let tasks = std::fs::read_dir(tasks).expect("it has threads").flatten();
    let names = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("comm")).ok());
    // Ignore io_uring's worker threads, which the kernel starts and ends at any time.
    let mut names: Vec<_> = names.filter(|it| !it.starts_with("iou-")).collect();
    names.sort();
    names
}

#[test]
fn a_node_has_one_gateway_thread_per_core_and_no_more_threads_in_a_larger_cluster() {
    let (small, large) = (threads_under_load(3), threads_under_load(5));
    assert_eq!(small, large);
    let count = |name: &str| large.iter().filter(|it| it.trim() == name).count();
    assert_eq!((count("tercet-gateway"), count("tercet-io")), (CORES, 0), "{large:?}");
}

#[test]
fn the_memory_for_request_bodies_is_limited_per_node_and_not_per_thread() {
    let cluster = Setup::replicated(1).cores(CORES as u32).flags(&["--memory", "128MiB"]).start();
    // Check that the limit on buffered request bodies applies to the whole node. The unfinished
    // uploads total 80 MiB, which exceeds it. Each gateway thread receives only about half of them,
    // so nothing would be refused if each thread had the limit to itself.
    let head = format!("PUT /v1/cache/big HTTP/1.1\r\nContent-Length: {}\r\n\r\n", 2 << 20);
    let unfinished = [head.as_bytes(), &vec![0; 1 << 20]].concat();
    let mut uploads = connect(&cluster, 80);
    let mut probe = connect(&cluster, 1).remove(0);

    // Ignore write errors, because the node may close a refused upload's connection while it is
    // still being sent.
    uploads.iter_mut().for_each(|http| drop(http.write(&unfinished)));
    let refused = std::thread::scope(|scope| {
        let (found, refusals) = std::sync::mpsc::channel();
        for http in &mut uploads {
            let found = found.clone();
            scope.spawn(move || found.send(http.answer().ok()));
        }
        let refused = refusals.recv_timeout(TIMEOUT);
        assert_eq!(probe.ask("GET /livez", b"").expect("the node answers").status, 200);
        drop(cluster);
        refused
    });
    let refused = refused.expect("an upload is refused").expect("it gets a response");
    assert_eq!(refused.status, 429, "{}", refused.text("/detail"));
}
