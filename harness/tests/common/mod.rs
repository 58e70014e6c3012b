//! Shared helpers for tests on real nodes, which run the `tercetd` of the same build.

pub mod background;
pub mod fork;
pub mod written;

use harness::cluster::{Cluster, ClusterConfig, Keep};
use std::path::PathBuf;

/// Returns the path of a workspace binary that was built with the same profile as this test.
pub fn program(name: &str) -> PathBuf {
    let this = std::env::current_exe().expect("a process knows its program");
    let built = this.parent().and_then(|deps| deps.parent()).expect("target/PROFILE/deps/TEST");
    let path = built.join(name);
    assert!(path.exists(), "{} is not built: cargo test --workspace builds it", path.display());
    path
}

/// Returns the configuration of a single-shard cluster of three nodes, with one core each. Its data directory is empty
/// and private to the test.
pub fn three_nodes(test: &str) -> ClusterConfig {
    let data_dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(test);
    // Remove any directory that a failed run left behind.
    let _ = std::fs::remove_dir_all(&data_dir);
    ClusterConfig {
        nodes: 3,
        cores: 1,
        shards: Some(1),
        tercetd: Some(program("tercetd")),
        first_port: None,
        resp: false,
        data_dir,
        keep: Keep::Nothing,
        flags: Vec::new(),
        cpus: Vec::new(),
        homes: Vec::new(),
        files_max: None,
        secret: None,
    }
}

/// Returns the nodes' client addresses.
pub fn servers(cluster: &Cluster) -> Vec<String> {
    cluster.addresses().iter().map(ToString::to_string).collect()
}
