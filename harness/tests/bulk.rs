//! The library's bulk calls on real nodes.
#![allow(clippy::unwrap_used)] // Every function here is part of a test.

use client::topic::Outgoing;
use client::{Client, Error, Operation};
use fixture::{Nodes, Setup};
use wire::limits::VALUE_BYTES_MAX;

const ITEMS: usize = 100_000;
const GROUPS: usize = 50;

fn start(setup: Setup) -> (Nodes, Client) {
    let cluster = setup.shards(3).start();
    let client = cluster.config().io_threads(2).connect().unwrap();
    (cluster, client)
}

/// Kills a leader after `bulk` has sent its first requests, and returns the results, all of which
/// must be successes.
fn through_failover<T>(
    cluster: &mut Nodes,
    bulk: impl FnOnce() -> Operation<Vec<Result<T, Error>>>,
) -> Vec<T> {
    cluster.wait_leaders().unwrap();
    let (leader, begun) = (cluster.leader(0), bulk());
    cluster.kill(leader).unwrap();
    let results = begun.wait().unwrap();
    cluster.restart(leader, &[]).unwrap();
    assert_eq!(results.len(), ITEMS);
    results.into_iter().map(Result::unwrap).collect()
}

#[test]
fn many_keys_are_written_and_read_through_leader_changes() {
    let (mut cluster, client) = start(Setup::failover(3));
    let (cache, keys) = (client.cache(), Vec::from_iter((0..ITEMS).map(|n| format!("key/{n}"))));
    let versions = through_failover(&mut cluster, || cache.put_many(keys.iter().zip(&keys), None));
    let entries = through_failover(&mut cluster, || cache.get_many(&keys));
    for ((key, version), entry) in keys.iter().zip(versions).zip(entries) {
        assert!(entry.is_some_and(|it| it.version == version && it.value == key), "{key}");
    }
}

#[test]
fn many_messages_are_queued_once_and_in_group_order_through_a_leader_change() {
    let (mut cluster, client) = start(Setup::failover(3));
    let topic = client.topic("orders");
    let large = topic.send_many((0..5).map(|_| vec![0; VALUE_BYTES_MAX / 3])).wait().unwrap();
    let messages = (0..ITEMS).map(|n| Outgoing::new("m").group((n % GROUPS).to_string()));
    let sent = through_failover(&mut cluster, || topic.send_many(messages));
    for (earlier, later) in sent.iter().zip(&sent[GROUPS..]) {
        assert!(earlier.id.partition == later.id.partition && earlier.id.id < later.id.id);
    }
    assert_eq!(topic.stats().wait().unwrap().total.ready as usize, ITEMS + large.len());
}

#[test]
fn get_many_agrees_with_get_for_large_empty_missing_and_invalid_keys() {
    let (_cluster, client) = start(Setup::one_node());
    let (cache, sizes) = (client.cache(), [0, 9, VALUE_BYTES_MAX, 400_000, 400_001, 400_002, 1]);
    let keys = sizes.map(|size| format!("{{one shard}}/{size}"));
    let written = cache.put_many(keys.iter().zip(sizes.map(|size| vec![7; size])), None).wait();
    assert!(written.unwrap().iter().all(Result::is_ok));
    let keys = [&keys[..], &["".into(), "missing".into(), "k".repeat(70_000)], &keys[..2]].concat();
    let singly = Vec::from_iter(keys.iter().map(|key| cache.get(key).wait()));
    assert!(cache.get_many(&keys).wait().unwrap() == singly);
}
