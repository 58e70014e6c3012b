//! Tests that real nodes never serve a second cluster after they lose their disks, or return after
//! a restore.

use crate::process::{Node, free, tercetd};
use client::{Client, Code};
use fixture::{Elections, TestDir, program};
use std::net::SocketAddr;
use std::process::{Command, Output};
use wait::TIMEOUT;

/// Three hosts, for the nodes 1 to 3.
struct Hosts {
    nodes: [Option<Node>; 3],
    listens: [SocketAddr; 3],
    https: [SocketAddr; 3],
    place: TestDir,
}

impl Hosts {
    fn new() -> Hosts {
        Hosts {
            place: TestDir::create(),
            listens: free(),
            https: free(),
            nodes: [None, None, None],
        }
    }

    fn at(&self, node: usize) -> String {
        self.listens[node - 1].to_string()
    }

    fn path(&self, name: impl ToString) -> String {
        self.place.join(name.to_string()).to_str().unwrap().to_owned()
    }

    fn log(&self, node: usize) -> String {
        self.nodes[node - 1].as_ref().unwrap().log()
    }

    fn command(&self, node: usize, subcommand: &[&str]) -> Command {
        let mut command = tercetd(subcommand);
        command.args(["--node", &node.to_string(), "--data-dir", &self.path(node)]);
        command.args(["--listen", &self.at(node), "--http", &self.https[node - 1].to_string()]);
        command.args(["--pin", "none", "--segment-size", "17MiB", "--wal", "mapped"]);
        command.args(Elections::Failover.flags());
        command
    }

    /// Starts or restarts `node`, with the node IDs in `peers` as its `--peers`. Its log file is
    /// truncated.
    fn start(&mut self, node: usize, peers: &[usize], cores: u32) {
        let mut command = self.command(node, &[]);
        command.args(["--cores", &cores.to_string(), "--shards", "2"]);
        if !peers.is_empty() {
            command.args(["--peers", &self.peers(peers)]);
        }
        self.spawn(node, command);
    }

    fn spawn(&mut self, host: usize, command: Command) {
        self.kill(host);
        let dir = self.place.join(host.to_string());
        self.nodes[host - 1] = Some(Node::spawn(command, &dir, self.https[host - 1]));
    }

    fn peers(&self, nodes: &[usize]) -> String {
        let rows: Vec<_> = nodes.iter().map(|node| format!("{node}={}", self.at(*node))).collect();
        rows.join(",")
    }

    fn kill(&mut self, node: usize) {
        self.nodes[node - 1] = None;
    }

    fn wipe(&mut self, node: usize) {
        self.kill(node);
        std::fs::remove_dir_all(self.path(node)).unwrap();
    }

    fn await_serving(&self, node: usize) {
        let config = client::Config::new([self.at(node)]).deadline(TIMEOUT);
        config.connect().unwrap_or_else(|error| panic!("{error}: {}", self.log(node)));
    }

    /// Waits until a node has exited with the error `number`, and returns the output line with that
    /// error.
    fn await_exit(&mut self, node: usize, number: &str) -> String {
        let code = self.nodes[node - 1].as_mut().unwrap().await_exit();
        let log = self.log(node);
        assert_eq!(code, Some(73), "{log}");
        let line = log.lines().find(|line| line.starts_with(&format!("tercetd: {number} ")));
        line.unwrap_or_else(|| panic!("{log}")).to_owned()
    }

    /// Runs `tercet cluster` against these nodes.
    fn tool(&self, nodes: &[usize], arguments: &[&str]) -> Output {
        let servers: Vec<_> = nodes.iter().map(|node| self.at(*node)).collect();
        let mut command = Command::new(program("tercet"));
        command.args(["--servers", &servers.join(","), "cluster"]).args(arguments).output().unwrap()
    }

    /// Runs `tercet cluster` until it succeeds, because a new cluster may have no leader yet.
    /// Returns the command's standard error.
    fn tool_succeeds(&self, nodes: &[usize], arguments: &[&str]) -> String {
        let mut printed = String::new();
        let run = || {
            let output = self.tool(nodes, arguments);
            printed.push_str(&String::from_utf8_lossy(&output.stderr));
            output
        };
        wait::until_seen(&format!("{arguments:?} succeeds"), run, |it| it.status.success());
        printed
    }
}

/// Node 3 creates the cluster without `--peers`, so after its disk is wiped, the same command would
/// create a second cluster. Node 3 must find out that the first one still exists. It cannot learn
/// that over a peer link: the node with the higher ID opens each link, and the wiped node 3 knows
/// no peer to connect to.
#[test]
fn a_wiped_first_node_stops_stays_stopped_and_rejoins_as_the_error_says() {
    let mut hosts = Hosts::new();
    hosts.start(3, &[], 1);
    hosts.await_serving(3);
    for node in [1, 2] {
        hosts.start(node, &[node, 3], 2);
        let printed = hosts.tool_succeeds(&[3], &["add-node", &hosts.at(node)]);
        let peers = hosts.peers(if node == 1 { &[1, 3] } else { &[1, 2, 3] });
        assert!(
            printed.contains("node 3 has no other node") && printed.contains(&peers),
            "{printed}"
        );
        assert!(hosts.log(node).contains("engines=2 threads=2"), "{}", hosts.log(node));
    }
    hosts.wipe(3);
    hosts.start(3, &[], 1);
    let error = hosts.await_exit(3, "E136");
    assert!(error.contains("--peers") && error.contains("replace-node 3"), "{error}");

    [1, 2].into_iter().for_each(|node| hosts.kill(node));
    hosts.start(3, &[], 1);
    assert_eq!(hosts.await_exit(3, "E136"), error, "nobody calls it now");

    // Nodes 1 and 2 are down, as if cut off by a partition, so the wiped node 3 hears nothing of
    // the old cluster and bootstraps a second one. Node 3 must stop with E136 once nodes 1 and 2
    // are back.
    hosts.wipe(3);
    hosts.start(3, &[], 1);
    hosts.await_serving(3);
    [1, 2].into_iter().for_each(|node| hosts.start(node, &[node, 3], 2));
    assert!(hosts.await_exit(3, "E136").contains("has founded a second cluster"));
    hosts.start(3, &[1, 2, 3], 1);
    hosts.await_exit(3, "E136");

    hosts.wipe(3);
    hosts.start(3, &[1, 2, 3], 1);
    hosts.tool_succeeds(&[1, 2], &["replace-node", "3", &hosts.at(3)]);
}

#[test]
fn old_nodes_do_not_start_beside_the_cluster_that_was_restored_from_theirs() {
    let mut hosts = Hosts::new();
    (1..=3).for_each(|node| hosts.start(node, &[1, 2, 3], 1));
    let backup = hosts.path("backup");
    hosts.tool_succeeds(&[1, 2, 3], &["backup", &backup]);
    (1..=3).for_each(|node| hosts.await_serving(node));
    (1..=3).for_each(|node| hosts.kill(node));
    hosts.wipe(1);
    let restored = hosts.command(1, &["restore", &backup]).args(["--cores", "1"]).output().unwrap();
    assert!(String::from_utf8_lossy(&restored.stderr).contains("--peers 1="), "{restored:?}");
    hosts.start(1, &[], 1);
    hosts.await_serving(1);
    for node in [2, 3] {
        // A node of the old cluster must stop with E137 once it learns from node 1 that a restore
        // has replaced that cluster. The old node probes its peers only once, at startup, and on a
        // stalled host node 1 may not answer in time. So restart the old node until it stops.
        hosts.start(node, &[1, 2, 3], 1);
        let log = || {
            let log = hosts.log(node);
            if log.contains(" serving") && !log.contains("tercetd: E137 ") {
                hosts.start(node, &[1, 2, 3], 1);
            }
            log
        };
        wait::until_seen("the old node stops", log, |log| log.contains("tercetd: E137 "));
        hosts.await_exit(node, "E137");
    }
    hosts.await_serving(1);
    hosts.kill(1);
    hosts.start(2, &[1, 2, 3], 1);
    hosts.await_exit(2, "E137");
    std::fs::remove_file(hosts.path("2/STOPPED")).unwrap();
    hosts.start(2, &[1, 2, 3], 1);
    hosts.await_serving(2);
}

#[test]
fn the_library_and_the_tool_refuse_addresses_of_two_clusters() {
    let mut hosts = Hosts::new();
    [1, 2].into_iter().for_each(|node| hosts.start(node, &[], 1));
    [1, 2].into_iter().for_each(|node| hosts.await_serving(node));
    let refused = Client::connect([hosts.at(1), hosts.at(2), hosts.at(3)]).err().unwrap();
    assert_eq!(refused.code(), Some(Code::WrongCluster), "{refused}");
    let status = hosts.tool(&[1, 2], &["status"]);
    assert!(String::from_utf8_lossy(&status.stderr).contains("different clusters"), "{status:?}");
    assert_eq!(status.status.code(), Some(1));
}

#[test]
fn a_node_whose_id_is_128_from_a_members_is_not_added() {
    let mut hosts = Hosts::new();
    hosts.start(1, &[], 1);
    hosts.await_serving(1);
    let (at, dir, http) = (hosts.at(2), hosts.path(2), hosts.https[1].to_string());
    let peers = format!("1={},129={at}", hosts.at(1));
    let mut command = tercetd(&["--node", "129", "--peers", &peers, "--listen", &at]);
    command.args(["--data-dir", &dir, "--http", &http, "--wal", "mapped", "--cores", "1"]);
    hosts.spawn(2, command);
    hosts.tool_succeeds(&[1], &["status"]);
    for arguments in [&["add-node", &at][..], &["replace-node", "1", &at]] {
        let refused = hosts.tool(&[1], arguments);
        let printed = String::from_utf8_lossy(&refused.stderr);
        assert!(printed.contains("node 129 and node 1 differ by a multiple of 128"), "{refused:?}");
        assert_eq!(refused.status.code(), Some(1));
    }
}
