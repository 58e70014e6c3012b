//! Clients that reach only some of the nodes.

use super::{network, three_in};
use crate::common::written::WrittenKeys;
use harness::chaos::namespaces::{Cut, HOST};
use harness::cluster::Servers;
use std::process::Command;

#[test]
#[ignore = "make networks runs it: it needs root"]
fn one_reachable_address_serves_every_shard_and_the_tool_under_tls() {
    let mut network = network(3);
    let mut setup = three_in(&network).shards(3);
    setup.config = setup.config.clone().secured().expect("the secret is written");
    let cluster = setup.start();

    let cuts = [1, 2].map(|to| Cut { from: HOST, to });
    network.cut(cuts.into()).expect("the rules are set");
    let third = Servers { addresses: vec![cluster.addresses()[2]], ..cluster.servers() };
    let client = third.config().connect().expect("a client connects");

    WrittenKeys::put_many(&client, 30).assert_present(&client);

    let mut tool = Command::new(fixture::program("tercet"));
    tool.env("TERCET_SERVERS", third.connection_string()).args(["cluster", "can-stop", "1"]);
    wait::until_ok("the tool reaches every node", || {
        let output = tool.output().expect("the tool runs");
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
}
