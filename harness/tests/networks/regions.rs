//! Three voting zones close together, and a non-voting node in a distant region.

use super::{done, network, rows, three_in};
use crate::common::written::WrittenKeys;
use client::{Config, Freshness};
use fixture::{Nodes, servers};
use harness::chaos::namespaces::{Impairment, Link};
use std::time::{Duration, Instant};

const FAR: u32 = 4;
const WAY: Impairment = Impairment { delay_ms: 100.0, jitter_ms: 0.0, loss_percent: 0.0 };
/// The round-trip time to the distant region.
const ROUND_TRIP: Duration = Duration::from_millis(200);
/// The staleness that the distant reader accepts.
const AGE_MAX: Duration = Duration::from_secs(2);

#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_distant_non_voting_node_serves_reads_there_and_never_slows_a_write() {
    let mut network = network(FAR);
    let mut setup = three_in(&network);
    setup.config.nodes = FAR;
    setup.config.homes = network.homes();
    let mut cluster = setup.start();
    for (node, flags) in (1..).zip(["--zone a", "--zone b", "--zone c", "--zone far --non-voting"])
    {
        cluster.stop_node(node).unwrap();
        cluster.restart(node, &Vec::from_iter(flags.split(' '))).unwrap();
    }
    network.impair_node(FAR, WAY).expect("the way is long");
    done(&cluster, &["config", "set", "leader-zone", "a"]);
    wait::until("the distant node observes the shard", || is_observed(&cluster));

    let (client, mut written_keys) = (cluster.client(), WrittenKeys::default());
    let mut write = |value: &str| median(|| written_keys.put(&client, 0, value.into()));
    let writes = write("old");
    assert!(writes < ROUND_TRIP / 2, "a write took {writes:?}");

    let addresses = servers(&cluster);
    let reads = network.within_node(FAR, || {
        let far = Config::new(addresses).zone("far").connect().expect("the cluster answers");
        let read = |freshness| {
            far.cache().read(["key/0"], freshness).wait().unwrap().remove(0).unwrap().value.to_vec()
        };
        let current = median(|| assert_eq!(read(Freshness::Linearizable), b"old"));
        let bounded = median(|| assert_eq!(read(Freshness::AtMost(AGE_MAX)), b"old"));
        write("new");
        std::thread::sleep(AGE_MAX);
        assert_eq!(read(Freshness::AtMost(AGE_MAX)), b"new");
        (current, bounded)
    });
    let (current, bounded) = reads.expect("a thread enters the region");
    println!(
        "a write takes {writes:?}; in the region a linearizable read takes {current:?}, a bounded one {bounded:?}"
    );
    assert!(current >= ROUND_TRIP && bounded < ROUND_TRIP / 2, "{current:?}, {bounded:?}");
    let advises = |node| cluster.log(node).contains("Start every node with");
    assert!(!advises(FAR), "the distance needs no longer election timeout");

    // Writes must continue with only nodes 1 and 2. The distant node `FAR` is a learner, so the
    // shard has three voters, and these two nodes are a majority.
    network.link(FAR, Link::Down).unwrap();
    cluster.kill(3).unwrap();
    assert!(write("alone") < ROUND_TRIP / 2);
    written_keys.assert_present(&client);
}

/// Returns true if node 1 leads the shard, which has three voters and an up-to-date learner in the
/// distant region.
fn is_observed(cluster: &Nodes) -> bool {
    rows(cluster, 1, "groups").iter().filter(|group| group["group"] == 1).any(|group| {
        let list = |key: &str| group[key].as_array().cloned().unwrap_or_default();
        let votes = Vec::from_iter(list("members").iter().map(|it| it["standing"] == "voter"));
        let keeps_up = list("peers").iter().all(|peer| peer["state"] == "replicate");
        group["role"] == "leader" && votes == [true, true, true, false] && keeps_up
    })
}

fn median(mut call: impl FnMut()) -> Duration {
    let mut took = [(); 21].map(|()| {
        let begun = Instant::now();
        call();
        begun.elapsed()
    });
    took.sort_unstable();
    took[took.len() / 2]
}
