//! The guarantees of near caches, on real nodes.

#[allow(dead_code)] // A test has no use for an example's `main`.
#[path = "../../client/examples/near_cache.rs"]
mod near_cache;

use crate::common::fork::holds_in_child;
use client::{Client, Entry, Error, NearCache};
use fixture::{Nodes, Setup};
use near_cache::{ByHand, TEA};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::time::Duration;

/// Connects a new client, and returns it with a near cache.
pub fn connect_near_cache(cluster: &Nodes) -> (Client, NearCache) {
    let client = cluster.client();
    let near = client.near_cache(1 << 20).expect("there is randomness");
    (client, near)
}

#[test]
fn a_near_cache_fails_once_its_client_is_closed() {
    let cluster = Setup::one_node().start();
    let (client, near) = connect_near_cache(&cluster);
    client.cache().put("key", "x").wait().expect("it is written");
    await_cached(&near, "key");

    client.close();
    assert_eq!(near.get("key").expect_err("the client is closed").code(), None);
}

#[test]
fn a_near_cache_gets_a_lease_after_many_failed_polls() {
    let mut cluster = Setup::one_node().start();
    let writer = cluster.client();
    writer.cache().put("key", "value").wait().expect("it is written");
    // With a short deadline, a short outage fails as many polls as a long one otherwise would.
    let config = cluster.config().deadline(Duration::from_millis(200));
    let client = wait::until_ok("a client connects", || config.clone().connect());
    let near = client.near_cache(1 << 20).expect("there is randomness");
    cluster.kill_all();
    near.get("key").expect_err("no node runs");
    std::thread::sleep(Duration::from_secs(4));
    cluster.restart_all();
    wait::until_ok("the key is cached", || {
        let read = near.get("key");
        near.get_cached("key").ok_or(read)
    });
}

/// Reads a key until the near cache holds it.
#[track_caller]
pub fn await_cached(near: &NearCache, key: &str) {
    wait::until(&format!("{key} is cached"), || {
        near.get(key).expect("the cluster answers").expect("it was written");
        near.get_cached(key).is_some()
    });
}

#[test]
fn the_child_of_a_fork_uses_no_copy() {
    let cluster = Setup::one_node().start();
    let (_client, near) = &connect_near_cache(&cluster);
    let other = cluster.client();

    other.cache().put("forked", "x").wait().expect("it is written");
    await_cached(near, "forked");
    assert!(holds_in_child(|| matches!(near.get("forked"), Err(Error::Machine { .. }))));
    assert!(near.get("forked").expect("the parent goes on").is_some());
}

/// A batch invalidates the cached copies of both keys before it writes either, so neither is stale
/// once the batch returns.
#[test]
fn a_batch_is_atomic_for_near_caches() {
    let cluster = Setup::one_node().start();
    let (_client, near) = &connect_near_cache(&cluster);
    let other = cluster.client();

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

#[test]
fn a_write_completes_although_a_dead_near_cache_has_its_key() {
    let cluster = Setup::one_node().start();
    let other = cluster.client();
    let (dead, near) = connect_near_cache(&cluster);
    other.cache().put("a", "1").wait().expect("it is written");
    await_cached(&near, "a");
    // `detach` stops the client without telling the cluster, as if its process had died.
    dead.detach();
    drop(near);
    other.cache().put("a", "2").wait().expect("it is written once the lease has expired");
}

/// One thread writes increasing numbers to a key, while three threads read it through the near
/// cache. No read may return less than the highest number that was written or read before it began.
#[test]
fn no_thread_ever_reads_less_than_what_somebody_else_has_read() {
    let cluster = Setup::one_node().start();
    let (_client, near) = &connect_near_cache(&cluster);
    let writer = cluster.client();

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
                    std::thread::yield_now();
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
    let cluster = Setup::one_node().start();
    let connect = || cluster.client();
    let (shop, office) = (connect(), connect());
    let near = shop.near_cache(1 << 20).expect("there is randomness");
    let by_hand = Arc::new(ByHand::new(&shop));
    let changes = shop.cache().watch("price/").wait().expect("the cluster answers");
    let (lets_go, held) = channel::<()>();
    let follower = Arc::clone(&by_hand);
    let follower = std::thread::spawn(move || {
        // `by_hand` is a plain local map, which this thread invalidates from a watch. To simulate a
        // late invalidation, the thread blocks before its first change until the test drops
        // `lets_go`.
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
    // The near cache must return the new price. `by_hand` returns the old one, because its
    // invalidating thread is blocked.
    change("4");
    assert_eq!([price(near.get(TEA)), price(by_hand.get(TEA))], ["4", "3"]);
    // Disconnect `shop`. Its near cache must then return an error, whereas `by_hand` still returns
    // a stale price.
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
}
