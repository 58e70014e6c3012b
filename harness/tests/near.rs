//! The guarantees of near caches, on real nodes.

#[allow(dead_code)] // A test has no use for an example's `main`.
#[path = "../../client/examples/near_cache.rs"]
mod near_cache;

use crate::common::fork::holds_in_child;
use crate::common::{servers, three_nodes};
use client::{Client, Entry, Error, NearCache};
use harness::cluster::{Cluster, ClusterConfig};
use near_cache::{ByHand, TEA};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

const LONG: Duration = Duration::from_secs(20);

#[test]
fn near_caches_read_from_memory_what_the_cluster_would_answer() {
    let config = ClusterConfig { shards: Some(3), ..three_nodes("near") };
    let mut cluster = Cluster::start(config).expect("three nodes start");
    let connect = || Client::connect(servers(&cluster)).expect("the cluster answers");
    let (one, two) = (connect(), connect());
    let near = one.near_cache(1 << 20).expect("there is randomness");
    a_cached_key_is_invalidated_before_it_is_written(&near, &two);
    a_batch_is_atomic_for_near_caches(&near, &two);
    a_dead_near_cache_delays_a_write_for_its_lease_and_no_longer(&two, connect());
    no_thread_ever_reads_less_than_what_somebody_else_has_read(&near, &two);
    the_child_of_a_fork_uses_no_copy(&near, &two);
    one.close();
    assert_eq!(near.get("b").expect_err("the client is closed").code(), None);
    two.close();
    cluster.stop().expect("the nodes stop");
}

#[test]
fn a_near_cache_gets_a_lease_after_many_failed_polls() {
    let mut cluster = Cluster::start(three_nodes("near-outage")).expect("three nodes start");
    let writer = Client::connect(servers(&cluster)).expect("the cluster answers");
    writer.cache().put("key", "value").wait().expect("it is written");
    // With a short deadline, a short outage fails as many polls as a long one otherwise would.
    let config = || client::Config::new(servers(&cluster)).deadline(Duration::from_millis(200));
    let client = (0..100).find_map(|_| config().connect().ok()).expect("the cluster answers");
    let near = client.near_cache(1 << 20).expect("there is randomness");
    (1..=3).for_each(|node| cluster.kill(node).expect("it is killed"));
    near.get("key").expect_err("no node runs");
    std::thread::sleep(Duration::from_secs(4));
    (1..=3).for_each(|node| cluster.spawn(node, &[]).expect("it starts again"));
    (1..=3).for_each(|node| _ = cluster.wait_ready(node).expect("it serves"));
    let begun = Instant::now();
    while near.get_cached("key").is_none() {
        let read = near.get("key");
        assert!(begun.elapsed() < LONG, "the key is not cached: {read:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Reads a key until the near cache holds it.
pub fn await_cached(near: &NearCache, key: &str) {
    let begun = Instant::now();
    while near.get_cached(key).is_none() {
        near.get(key).expect("the cluster answers").expect("it was written");
        assert!(begun.elapsed() < LONG, "no copy is given out");
    }
}

fn a_cached_key_is_invalidated_before_it_is_written(near: &NearCache, other: &Client) {
    for number in 0..50 {
        let version =
            other.cache().put("colour", number.to_string()).wait().expect("it is written");
        let entry = near.get("colour").expect("the cluster answers").expect("it is there");
        assert_eq!((entry.version, &entry.value[..]), (version, number.to_string().as_bytes()));
        await_cached(near, "colour");
    }
    other.cache().delete("colour").wait().expect("it was there");
    assert_eq!(near.get("colour").expect("the cluster answers"), None);
}

fn the_child_of_a_fork_uses_no_copy(near: &NearCache, other: &Client) {
    other.cache().put("forked", "x").wait().expect("it is written");
    await_cached(near, "forked");
    assert!(holds_in_child(|| matches!(near.get("forked"), Err(Error::Machine { .. }))));
    assert!(near.get("forked").expect("the parent goes on").is_some());
}

/// A batch invalidates the cached copies of both keys before it writes either, so neither is stale once the batch
/// returns.
fn a_batch_is_atomic_for_near_caches(near: &NearCache, other: &Client) {
    let keys = ["pair/{1}/a", "pair/{1}/b"];
    for number in 0..20 {
        let put = |key| other.cache().put(key, number.to_string());
        other.batch().put(put(keys[0])).put(put(keys[1])).wait().expect("both are written");
        for key in keys {
            let entry = near.get(key).expect("the cluster answers").expect("it is there");
            assert_eq!(entry.value, number.to_string());
            await_cached(near, key);
        }
    }
}

fn a_dead_near_cache_delays_a_write_for_its_lease_and_no_longer(other: &Client, dead: Client) {
    let near = dead.near_cache(1 << 20).expect("there is randomness");
    // Use a key in a shard from which no other near cache holds a key, so that only `dead` can delay the write.
    other.cache().put("a", "1").wait().expect("it is written");
    await_cached(&near, "a");
    // `detach` stops the client without telling the cluster, as if its process had died.
    dead.detach();
    drop(near);
    let begun = Instant::now();
    other.cache().put("a", "2").wait().expect("it is written");
    assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
}

/// One thread writes increasing numbers to a key, while three threads read it through the near cache. No read may
/// return less than the highest number that was written or read before it began.
fn no_thread_ever_reads_less_than_what_somebody_else_has_read(near: &NearCache, writer: &Client) {
    let (highest, stops) = (std::sync::atomic::AtomicU64::new(0), AtomicBool::new(false));
    writer.cache().put("count", "0").wait().expect("it is written");
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                while !stops.load(Ordering::SeqCst) {
                    let before = highest.load(Ordering::SeqCst);
                    let entry =
                        near.get("count").expect("the cluster answers").expect("it is there");
                    let read = String::from_utf8_lossy(&entry.value).parse().expect("a number");
                    assert!(read >= before, "{read} was read after {before}");
                    highest.fetch_max(read, Ordering::SeqCst);
                }
            });
        }
        for number in 1..=300_u64 {
            writer.cache().put("count", number.to_string()).wait().expect("it is written");
            highest.fetch_max(number, Ordering::SeqCst);
        }
        stops.store(true, Ordering::SeqCst);
    });
}

#[test]
fn a_near_cache_shows_no_old_price_where_a_map_invalidated_by_hand_does() {
    let mut cluster = Cluster::start(three_nodes("prices")).expect("three nodes start");
    let connect = || Client::connect(servers(&cluster)).expect("the cluster answers");
    let (shop, office) = (connect(), connect());
    let near = shop.near_cache(1 << 20).expect("there is randomness");
    let by_hand = Arc::new(ByHand::new(&shop));
    let changes = shop.cache().watch("price/").wait().expect("the cluster answers");
    let (lets_go, held) = channel::<()>();
    let follower = Arc::clone(&by_hand);
    let follower = std::thread::spawn(move || {
        // `by_hand` is a plain local map, which this thread invalidates from a watch. To simulate a late invalidation,
        // the thread blocks before its first change until the test drops `lets_go`.
        follower.follow(changes.inspect(|_| {
            let _ = held.recv();
        }));
    });
    let change = |price: &str| office.cache().put(TEA, price).wait().expect("it is written");
    let price = |entry: Result<Option<Entry>, Error>| {
        let entry = entry.expect("the cluster answers").expect("it was written");
        String::from_utf8_lossy(&entry.value).into_owned()
    };

    change("3");
    await_cached(&near, TEA);
    assert_eq!([price(near.get(TEA)), price(by_hand.get(TEA))], ["3", "3"]);
    // The near cache must return the new price. `by_hand` returns the old one, because its invalidating thread is
    // blocked.
    change("4");
    assert_eq!([price(near.get(TEA)), price(by_hand.get(TEA))], ["4", "3"]);
    // Disconnect `shop`. Its near cache must then return an error, whereas `by_hand` still returns a stale price.
    await_cached(&near, TEA);
    shop.detach();
    change("5");
    near.get(TEA).expect_err("nobody can tell it the price");
    assert_eq!(price(by_hand.get(TEA)), "3");
    // Unblock the thread that invalidates `by_hand`.
    drop(lets_go);
    follower.join().expect("it does not panic");
    by_hand.get(TEA).expect_err("the map is empty, and the client has ended");
    office.close();
    cluster.stop().expect("the nodes stop");
}
