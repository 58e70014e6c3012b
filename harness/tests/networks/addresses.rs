//! Addresses that change, host names with several addresses, and partly unreachable nodes.

use super::{done, network, rows, tercet, three_in, wait_answer, wait_linked, wipe};
use crate::common::written::WrittenKeys;
use fixture::{Nodes, Setup, TestDir, program};
use harness::chaos::namespaces::{Cut, Network};
use harness::cluster::Home;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Command;

/// The initial members, by host name.
const NAMED: &str = "1=n1.test:7400,2=n2.test:7400,3=n3.test:7400";

/// The test changes the address of node 1, because that node only accepts peer connections and
/// never opens them. Its links therefore recover only if the other nodes learn its new address.
#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_node_that_comes_back_under_another_address_is_followed_by_nodes_and_clients() {
    let network = network(3);
    let mut cluster = three_in(&network).start();
    let client = cluster.client();
    let mut written_keys = WrittenKeys::put_many(&client, 20);
    let address = start_elsewhere(&network, &mut cluster, 1, 11);
    wait::until("it says what to do", || {
        cluster.log(1).contains(&format!("tercet cluster move-node 1 {address}"))
    });
    done(&cluster, &["move-node", "1", &address]);
    wait_linked(&cluster);

    // Make node 1 the leader, so that the client, which connected before the move, must learn the
    // new address to write.
    wait::until("node 1 leads", || tercet(&cluster, &["transfer-leader", "1", "1"]).0 == 0);
    written_keys.put(&client, 20, b"moved".into());

    // Restart node 3, whose `--peers` still has node 1's old address. Node 2 stays down, so there
    // is a majority only if node 3 finds node 1 at its new address.
    cluster.kill(2).expect("a node dies");
    cluster.kill(3).expect("a node dies");
    cluster.restart(3, &[]).expect("it finds node 1");
    written_keys.assert_present(&client);
}

#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_cluster_all_of_whose_nodes_have_other_addresses_goes_on_there() {
    let network = network(3);
    let mut cluster = three_in(&network).start();
    let written_keys = WrittenKeys::put_many(&cluster.client(), 20);
    cluster.stop().expect("the nodes stop");
    let peers = [1, 2, 3].map(|node| format!("{node}={}:7400", network.ip(10 + node))).join(",");
    for node in 1..=3 {
        readdress(&network, &mut cluster, node, 10 + node as u8);
        cluster.spawn(node, &["--peers", &peers]).expect("it starts");
    }
    wait_linked(&cluster);
    for node in cluster.nodes() {
        done(&cluster, &["move-node", &node.node.to_string(), &node.address.to_string()]);
    }
    written_keys.assert_present(&cluster.client());
}

/// Each host name resolves to three addresses. The first refuses connections, the second drops all
/// packets, and only the third reaches the node.
#[test]
#[ignore = "make networks runs it: it needs root"]
fn each_address_of_a_name_is_tried_by_initial_members_peers_and_clients() {
    let network = network(3);
    let hosts = Hosts::new();
    // The system resolver sorts a name's addresses by the longest prefix in common with the
    // caller's address, which could put the working address before the silent one. The two differ
    // only in the last bit, so they tie and keep their order.
    hosts.write(|node| {
        vec!["::1".parse().unwrap(), network.ip(10 * node + 1), network.ip(10 * node)]
    });
    let mut setup = hosts.named(&network);
    for (node, home) in (1..).zip(&mut setup.config.homes) {
        home.ip = network.ip(10 * node);
        network.readdress(node.into(), home.ip).expect("the machine gets another address");
    }
    let cluster = setup.start();
    wait_linked(&cluster);
    hosts.put(&cluster);
}

#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_name_that_leads_elsewhere_is_followed_without_a_command() {
    let network = network(3);
    let hosts = Hosts::new();
    hosts.write(|node| vec![network.ip(node)]);
    let mut cluster = hosts.named(&network).start();
    wait_linked(&cluster);
    cluster.kill(1).expect("a node dies");
    readdress(&network, &mut cluster, 1, 11);
    hosts.write(|node| vec![network.ip(if node == 1 { 11 } else { node })]);
    cluster.restart(1, &[]).expect("the others find it");
    wait_linked(&cluster);
    hosts.put(&cluster);
}

#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_node_is_not_added_while_one_of_the_others_does_not_reach_it() {
    let mut network = network(4);
    let mut cluster = three_in(&network).start();
    network.cut([Cut { from: 2, to: 4 }].into()).expect("packets are dropped");
    cluster.spawn_at(network.homes().remove(3)).expect("a fourth starts");
    wait_answer(&cluster, 4, "/readyz", 503, "waiting to be added");
    let address = cluster.nodes()[3].address.to_string();
    let (status, printed) = tercet(&cluster, &["add-node", &address]);
    assert_eq!((status, printed.matches("gets no answer").count()), (4, 1), "{printed}");
    assert!(
        printed.contains("nothing was done") && printed.contains("node 2 gets no answer"),
        "{printed}"
    );
    assert!((1..=3).all(|node| rows(&cluster, node, "members").len() == 3));

    network.cut([].into()).expect("the network heals");
    done(&cluster, &["add-node", &address]);
}

#[test]
fn a_node_is_moved_only_to_where_it_is_itself() {
    let mut cluster = Setup::failover(3).start();
    let [second, third] = [1, 2].map(|at| cluster.nodes()[at].address.to_string());
    let (status, printed) = tercet(&cluster, &["move-node", "2", &third]);
    assert!(status == 1 && printed.contains("not node 2"), "{printed}");

    let by_name = third.replace("127.0.0.1", "localhost");
    done(&cluster, &["move-node", "3", &by_name]);
    wait::until("node 1 knows it", || {
        rows(&cluster, 1, "members")[2]["address"] == by_name.as_str()
    });

    cluster.kill(2).expect("a node dies");
    cluster.lose_disk(2).expect("its disk is lost");
    cluster.spawn(2, &[]).expect("it starts with another one");
    wait_answer(&cluster, 2, "/livez", 200, "");
    let (status, printed) = tercet(&cluster, &["move-node", "2", &second]);
    assert!(status == 1 && printed.contains("replace-node 2"), "{printed}");
}

#[test]
#[ignore = "make networks runs it: it needs root"]
fn initial_members_with_other_core_counts_form_one_cluster() {
    let network = network(3);
    let mut setup = three_in(&network);
    setup.config.shards = None;
    let mut cluster = setup.start();
    wipe(&mut cluster);
    for (node, cores) in [(1, "2"), (2, "4"), (3, "1")] {
        cluster.spawn(node, &["--cores", cores]).expect("a node starts");
    }
    for node in 1..=3 {
        cluster.wait_ready(node).expect("it serves");
        wait::until("it has the first one's engines", || {
            rows(&cluster, node, "journals").len() == 2
        });
    }
    let client = cluster.client();
    WrittenKeys::put_many(&client, 20).assert_present(&client);
}

/// Restarts a node at the IP address whose last byte is `host`. Returns the node's new client
/// address.
fn start_elsewhere(network: &Network, cluster: &mut Nodes, node: u32, host: u8) -> String {
    cluster.stop_node(node).expect("a node stops");
    readdress(network, cluster, node, host);
    let address = cluster.nodes()[node as usize - 1].address.to_string();
    cluster.spawn(node, &["--advertise", &address]).expect("it starts");
    address
}

fn readdress(network: &Network, cluster: &mut Nodes, node: u32, host: u8) {
    network.readdress(node, network.ip(host)).expect("the machine gets another address");
    cluster.readdress(node, network.ip(host));
}

/// A replacement `/etc/hosts` for a test's programs.
struct Hosts {
    file: PathBuf,
    _dir: TestDir,
}

impl Hosts {
    fn new() -> Hosts {
        let dir = TestDir::create();
        Hosts { file: dir.join("hosts"), _dir: dir }
    }

    /// Sets the addresses to which each node's name resolves.
    fn write(&self, meant: impl Fn(u8) -> Vec<IpAddr>) {
        let of = |node| meant(node).into_iter().map(move |ip| format!("{ip} n{node}.test\n"));
        std::fs::write(&self.file, String::from_iter((1..=3).flat_map(of))).expect("it is written");
    }

    /// Returns the command prefix that runs a program with this file mounted over `/etc/hosts`.
    fn enter(&self) -> [String; 7] {
        let script = "mount --bind \"$0\" /etc/hosts && RESOLV_MULTI=on exec \"$@\"";
        ["unshare", "--mount", "--", "sh", "-c", script, &self.file.to_string_lossy()]
            .map(String::from)
    }

    /// Returns the configuration of three nodes that know each other only by host name.
    fn named(&self, network: &Network) -> Setup {
        let mut setup = three_in(network);
        setup.config.homes.iter_mut().for_each(|Home { enter, .. }| enter.extend(self.enter()));
        setup.flags(&["--peers", NAMED])
    }

    /// Writes through a client that knows the nodes only by name.
    fn put(&self, cluster: &Nodes) {
        let [first, rest @ ..] = self.enter();
        let mut command = Command::new(first);
        command.args(rest).arg(program("tercet"));
        let put =
            command.args(["--servers", "n1.test:7400", "cache", "put", "key", "value"]).output();
        let put = put.expect("the tool starts");
        assert!(put.status.success(), "{put:?}\n{}", cluster.log_tail(1));
    }
}
