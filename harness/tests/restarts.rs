//! A planned restart is no outage.

use crate::common::three_nodes;
use harness::cluster::{Cluster, ClusterConfig};
use harness::crowds::Figure;
use harness::crowds::restarts::{Patience, restarts};
use std::time::Duration;

/// Elections take so long here that no busy machine looks like one. `make restarts` measures the milliseconds.
#[test]
fn a_rolling_restart_waits_for_no_election_fails_no_write_and_loses_no_lock() {
    let flags = ["--election-timeout-min-ms", "3000", "--election-timeout-max-ms", "4000"]
        .map(String::from)
        .into();
    let mut cluster =
        Cluster::start(ClusterConfig { shards: Some(3), flags, ..three_nodes("restarts") })
            .expect("three nodes start");
    let figures =
        restarts(&mut cluster, Patience { deadline: Duration::from_secs(10), gap_ms: 2_500.0 })
            .expect("they are restarted");
    assert!(figures.iter().all(Figure::holds), "{figures:#?}");
    cluster.stop().expect("the nodes stop");
}
