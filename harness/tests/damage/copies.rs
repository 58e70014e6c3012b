//! Copies of data directories: started beside their originals, or in their place.

use super::{copy, tercetd};
use crate::common::written::WrittenKeys;
use fixture::{Nodes, Setup, program};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;

fn data_dir(cluster: &Nodes, node: u32) -> PathBuf {
    cluster.nodes()[node as usize - 1].data_dir.clone()
}

/// Copies a node's directory while the node is down, and returns the copy's path.
fn take_image(cluster: &mut Nodes, node: u32) -> PathBuf {
    let image = data_dir(cluster, node).with_extension("image");
    cluster.kill(node).expect("a node dies");
    copy(&data_dir(cluster, node), &image);
    cluster.restart(node, &[]).expect("it starts");
    image
}

/// Starts node 1 on `dir` at a new address, and returns the error with which it exits.
fn refusal_of(dir: &Path) -> String {
    let mut command = Command::new("timeout");
    command.arg("60").arg(program("tercetd")).arg("--data-dir").arg(dir);
    command.args([
        "--node",
        "1",
        "--cores",
        "1",
        "--listen",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
    ]);
    let output = command.output().expect("tercetd starts");
    assert_eq!(output.status.code(), Some(73), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_copy_beside_its_original_stays_stopped_and_can_become_a_cluster_of_its_own() {
    let mut cluster = Setup::one_node().start();
    let written_keys = WrittenKeys::put_many(&cluster.client(), 30);
    let original = cluster.status_of(1)["cluster"].clone();
    let image = take_image(&mut cluster, 1);

    let refusal = refusal_of(&image);
    assert!(refusal.contains("E138 ") && refusal.contains("tercetd recover"), "{refusal}");
    cluster.stop_node(1).expect("the original stops");
    assert!(refusal_of(&image).contains("E138 "), "it is still a copy");

    let file = cluster.data_dir().join("copy.backup");
    tercetd("recover", &file, &image, &["--others-are-gone", "--accept-loss"]);
    super::restore(&mut cluster, &file);
    assert_ne!(cluster.status_of(1)["cluster"], original);
    written_keys.assert_present(&cluster.client());
}

#[test]
fn status_names_a_reverted_majority_and_the_intact_node_keeps_its_writes() {
    let mut cluster = Setup::failover(3).flags(&["--engines", "1"]).start();
    let images = [1, 2].map(|node| take_image(&mut cluster, node));
    let written_keys = WrittenKeys::put_many(&cluster.client(), 30);
    let leader = cluster.leader(0);
    let commit = |status: &Value| status["groups"][1]["commit"].as_u64();
    let written = commit(&cluster.status_of(leader));
    cluster.await_status(3, "it has all writes", |it| commit(it) >= written);

    // An orderly stop stores the commit index at once. A running node does so within about a
    // second.
    cluster.kill(1).expect("a node dies");
    cluster.kill(2).expect("a node dies");
    cluster.stop_node(3).expect("a node stops");
    for (node, image) in (1..).zip(&images) {
        copy(image, &data_dir(&cluster, node));
        cluster.spawn(node, &[]).expect("it starts");
    }
    wait::until_ok("the reverted nodes serve", || {
        cluster.config().connect()?.cache().put("fork", "value").wait()
    });
    cluster.spawn(3, &[]).expect("it starts");

    let status = || cluster.tool().args(["--json", "status"]).output().unwrap();
    let is_named = |document: Value| {
        let reverts = document["reverts"].as_array().cloned().unwrap_or_default();
        reverts.iter().any(|it| it["reverted"] == json!([1, 2]) && it["intact"] == json!([3]))
    };
    wait::until_seen("status fails, and names the nodes", status, |it| {
        it.status.code() == Some(8) && serde_json::from_slice(&it.stdout).is_ok_and(is_named)
    });

    cluster.kill_all();
    let file = cluster.data_dir().join("recovered");
    tercetd("recover", &file, &data_dir(&cluster, 3), &["--accept-loss"]);
    let mut restored = Setup::one_node().start();
    restored.kill_all();
    super::restore(&mut restored, &file);
    written_keys.assert_present(&restored.client());
}
