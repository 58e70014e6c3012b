//! Tests a node that receives more client connections than it has file descriptors.

use super::{links, wait_answer};
use fixture::Setup;
use harness::cluster::ask::Ask;
use std::net::TcpStream;
use wait::TIMEOUT;

/// Each node's limit on open files.
const FILES_MAX: u64 = 400;

/// The test exhausts the connections of node 1, because both other nodes must connect to that node.
#[test]
fn clients_that_want_all_descriptors_keep_no_peer_and_no_probe_out_and_are_logged_once() {
    let mut setup = Setup::failover(3);
    setup.config.files_max = Some(FILES_MAX);
    let mut cluster = setup.start();
    let first = cluster.addresses()[0];
    let admitted = Vec::from_iter(
        (0..FILES_MAX).filter_map(|_| Ask::connect(first, 0, [0; 16], TIMEOUT).ok()),
    );
    assert!(
        (1..FILES_MAX as usize - 100).contains(&admitted.len()),
        "{} were admitted",
        admitted.len()
    );
    let probe = client::probe(&first.to_string()).expect("an operator's tool still gets in");
    assert!(probe.status.is_some());
    let _silent = Vec::from_iter(
        (0..FILES_MAX).map(|_| TcpStream::connect(first).expect("the kernel accepts")),
    );

    cluster.kill(3).expect("a node dies");
    wait::until("its link is gone", || !links(&cluster, 1).contains(&3));
    cluster.spawn(3, &[]).expect("it starts");
    wait::until("its link is back", || links(&cluster, 1).contains(&3));
    wait_answer(&cluster, 1, "/livez", 200, "");
    wait_answer(&cluster, 1, "/readyz", 503, "no free client connections");
    let log = cluster.log(1);
    assert_eq!(log.matches("the client connection limit is reached").count(), 1, "{log}");
    // Allow one warning that an accept failed. The node closes connections beyond its limit, but
    // the kernel may accept a whole burst first, and so use up the node's file descriptors.
    assert!(log.matches("connections are not accepted").count() <= 1, "{log}");
}
