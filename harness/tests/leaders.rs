//! The operator's control of leaders, and the check before a restart, on real nodes.

use fixture::{Nodes, Setup};
use serde_json::{Value, json};

/// Runs `tercet cluster`, and returns its exit status and all its output.
fn tercet(cluster: &Nodes, line: &str) -> (i32, String) {
    let done = cluster.tool().arg("cluster").args(line.split(' ')).output().expect("it starts");
    let printed = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    (done.status.code().expect("it ends by itself"), printed)
}

#[track_caller]
fn done(cluster: &Nodes, line: &str) -> String {
    wait::until_ok(line, || match tercet(cluster, line) {
        (0, printed) => Ok(printed),
        (_, printed) => Err(printed),
    })
}

fn status(cluster: &Nodes) -> Value {
    serde_json::from_str(&done(cluster, "status --json")).expect("it prints a document")
}

fn start() -> Nodes {
    let cluster = Setup::failover(3).shards(3).start();
    cluster.await_level(24);
    cluster
}

#[test]
fn a_rolling_restart_takes_leaders_off_a_node_and_waits_for_a_working_majority() {
    let mut cluster = start();
    done(&cluster, "cordon 2");
    assert_eq!(status(&cluster)["nodes"][1]["leads"], json!([]));
    assert!(done(&cluster, "can-stop 2").contains("node 2 can stop"));

    let (code, printed) = tercet(&cluster, "transfer-leader 1 2");
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("uncordon 2"), "{printed}");

    cluster.stop_node(2).expect("the node stops");
    let (code, printed) = tercet(&cluster, "can-stop 3");
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("node 2 does not answer"), "{printed}");

    cluster.restart(2, &[]).expect("the node starts");
    done(&cluster, "can-stop 3");
    let printed = done(&cluster, "status");
    assert!(printed.contains("the preferred node 2, which is cordoned"), "{printed}");

    done(&cluster, "uncordon 2");
    wait::until("node 2 leads again", || status(&cluster)["nodes"][1]["leads"] != json!([]));
}

#[test]
fn a_transfer_outlasts_a_restart_of_all_nodes_until_the_shard_is_handed_back() {
    let mut cluster = start();
    let preferred = status(&cluster)["groups"][1]["preferred"].as_u64().expect("it is reported");
    let other = preferred % 3 + 1;
    done(&cluster, &format!("transfer-leader 1 {other}"));

    cluster.kill_all();
    cluster.restart_all();
    let is_led = |by: u64, reason: Value| {
        let group = &status(&cluster)["groups"][1];
        group["leader"] == by && group["leader_reason"] == reason
    };
    wait::until("the chosen node leads", || is_led(other, json!("pinned")));

    done(&cluster, "transfer-leader 1 auto");
    wait::until("the preferred node leads", || is_led(preferred, Value::Null));
}
