//! Tests in which clients reach a one-node cluster at an address that it does not advertise, and
//! the cluster grows to two nodes.

use super::start;
use fixture::program;
use std::process::Command;

/// Runs the `tercet` command-line tool, checks its exit status, and returns its output.
#[track_caller]
fn tool(servers: &str, line: &str, status: i32) -> String {
    let mut command = Command::new(program("tercet"));
    let done = command.args(["--servers", servers]).args(line.split(' ')).output();
    let done = done.expect("the tool starts");
    let text = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    assert_eq!(done.status.code(), Some(status), "{line}: {text}");
    text
}

#[test]
fn a_lone_node_serves_at_any_address_and_grows_only_from_a_reachable_one() {
    let mut cluster = start(1, 1);
    let (advertised, http) = (cluster.addresses()[0], cluster.nodes()[0].http.to_string());
    let dialled = format!("127.0.0.2:{}", advertised.port());
    cluster.stop_node(1).unwrap();
    cluster.restart(1, &["--listen", &dialled]).unwrap();
    for line in ["cache put a 1", "lock run a -- true", "status", "cache stats", "cluster backup -"]
    {
        tool(&dialled, line, 0);
    }
    for line in ["status", "cache get a --deadline 2s"] {
        let printed = tool(&http, line, 4);
        assert!(printed.contains("not its HTTP or Redis port"), "{printed}");
        let printed = tool(&advertised.to_string(), line, 4);
        assert!(printed.contains("refused") && !printed.contains("os error"), "{printed}");
    }
    cluster.spawn_another().unwrap();
    let add = format!("cluster add-node {}", cluster.addresses()[1]);
    let printed = tool(&dialled, &add, 4);
    assert!(printed.contains(&format!("advertises {advertised}")), "{printed}");
    tool(&dialled, &format!("cluster move-node 1 {dialled}"), 0);
    cluster.kill(2).unwrap();
    let peers = format!("1={dialled},2={}", cluster.addresses()[1]);
    cluster.spawn(2, &["--peers", &peers]).unwrap();
    tool(&dialled, &add, 0);
}
