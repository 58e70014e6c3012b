//! Cache counters, listings, watches, batches and fills, on real nodes.

use crate::common::{servers, three_nodes};
use client::cache::{Change, ChangeKind, Watch};
use client::{Client, Code, Detail, Filled};
use harness::cluster::{Cluster, ClusterConfig};
use std::sync::Barrier;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

#[test]
fn keys_are_counted_listed_and_watched_on_real_nodes() {
    let config = ClusterConfig { shards: Some(3), ..three_nodes("lines") };
    let mut cluster = Cluster::start(config).expect("three nodes start");
    let client = Client::connect(servers(&cluster)).expect("the cluster answers");
    threads_that_count_together_lose_nothing(&client);
    a_watch_tells_all_that_changed_after_it_began(&client);
    a_list_has_what_is_there(&client);
    a_batch_is_atomic(&client);
    concurrent_misses_fill_a_key_once(&client);
    a_filler_leaves_a_stale_value_or_says_that_there_is_none(&client);
    a_stale_value_does_not_outlive_the_next_fill(&client);
    client.close();
    cluster.stop().expect("the nodes stop");
}

fn threads_that_count_together_lose_nothing(client: &Client) {
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..50 {
                    client.cache().increment("visits", 1, None).wait().expect("it is counted");
                }
            });
        }
    });
    assert_eq!(client.cache().increment("visits", 0, None).wait().expect("it is there"), 200);
    client.cache().put("word", "one").wait().expect("it is written");
    let refused = client.cache().increment("word", 1, None).wait();
    assert_eq!(refused.expect_err("it is no number").code(), Some(Code::NotANumber));
}

fn next(watch: &mut Watch) -> Change {
    watch.next().expect("it goes on").expect("nothing is forgotten")
}

fn a_watch_tells_all_that_changed_after_it_began(client: &Client) {
    let cache = client.cache();
    cache.put("{w}/before", "x").wait().expect("it is written");
    let mut watch = cache.watch("{w}/").wait().expect("the cluster answers");
    let version = cache.put("{w}/a", "1").wait().expect("it is written");
    let change = next(&mut watch);
    assert_eq!(
        (&change.key[..], change.number, &change.value[..]),
        (&b"{w}/a"[..], version, &b"1"[..])
    );
    cache.put("{w}/b", "2").ttl(Duration::from_millis(50)).wait().expect("it is written");
    cache.delete("{w}/a").wait().expect("it is deleted");
    let told: Vec<_> = (0..3).map(|_| next(&mut watch)).map(|it| (it.key, it.became)).collect();
    assert_eq!(told[0].0, b"{w}/b");
    assert!(told[0].1.exists());
    // Accept the deletion and the expiry in either order, because their order depends on timing.
    assert!(told.contains(&(b"{w}/a".to_vec(), ChangeKind::Deleted)), "{told:?}");
    assert!(told.contains(&(b"{w}/b".to_vec(), ChangeKind::Expired)), "{told:?}");
    // A prefix without a hash tag watches all shards.
    let mut all = cache.watch("").wait().expect("the cluster answers");
    for key in ["one", "two", "three", "four"] {
        cache.put(key, "v").wait().expect("it is written");
    }
    let mut keys: Vec<_> = (0..4).map(|_| next(&mut all).key).collect();
    keys.sort();
    assert_eq!(keys, [&b"four"[..], b"one", b"three", b"two"]);
}

fn a_list_has_what_is_there(client: &Client) {
    let cache = client.cache();
    cache.touch("one", Duration::from_secs(60)).wait().expect("it answers").expect("it is there");
    assert_eq!(cache.touch("nothing", None).wait().expect("it answers"), None);
    let entries: Vec<_> = cache.list().each().collect::<Result<_, _>>().expect("it is listed");
    let one = entries.iter().find(|entry| entry.key == b"one").expect("it is there");
    assert!(one.left.is_some_and(|left| left > Duration::from_secs(50)), "{one:?}");
    assert_eq!((one.value_bytes, entries.len()), (1, 7), "{entries:?}");
    assert_eq!(cache.list().prefix("t").each().count(), 2);
}

fn a_batch_is_atomic(client: &Client) {
    let (cache, long) = (client.cache(), Duration::from_secs(60));
    let (orders, paid) = (client.queue("orders/{7}"), client.queue("paid/{7}"));
    orders.push("25").wait().expect("it is pushed");
    let order = orders.pop(long, long).wait().expect("it answers").expect("there is one");
    let pay = |order: &client::Message| {
        let state = cache.put("state/{7}", "paid").if_absent();
        let total = client.batch().ack(order).increment("total/{7}", 25, None);
        total.put(state).push(&paid, &order.payload).wait()
    };
    pay(&order).expect("it is paid once");
    // Repeat the batch. Its ack is refused because the message is gone, so none of its writes may be applied.
    let again = pay(&order).expect_err("not twice");
    assert_eq!(again.code(), Some(Code::MessageUnknown));
    assert_eq!(again.detail(), Some(&Detail::InBatch { place: 0, version: 0 }));
    assert_eq!(cache.increment("total/{7}", 0, None).wait().expect("it is a number"), 25);
    let next = paid.pop(long, long).wait().expect("it answers").expect("there is one");
    assert_eq!(next.payload, "25");
    assert!(paid.pop(long, Duration::ZERO).wait().expect("it answers").is_none());
    // A batch can be conditional on a key that it does not write.
    let state = cache.get("state/{7}").wait().expect("it answers").expect("it is there");
    let ship = |version| client.batch().check("state/{7}", version).push(&paid, "ship").wait();
    let refused = ship(state.version + 1).expect_err("it has another version");
    let place = Detail::InBatch { place: 0, version: state.version };
    assert_eq!((refused.code(), refused.detail()), (Some(Code::VersionMismatch), Some(&place)));
    ship(state.version).expect("it is as it was");
    let apart = client.batch().push(&paid, "x").delete(cache.delete("one")).wait();
    assert_eq!(apart.expect_err("they live apart").code(), Some(Code::BatchApart));
}

fn concurrent_misses_fill_a_key_once(client: &Client) {
    let (cache, long) = (client.cache(), Duration::from_secs(60));
    let (made, begun) = (AtomicU32::new(0), Barrier::new(8));
    let want = || {
        begun.wait();
        loop {
            let filler = match cache.get_or_fill("report", long).wait().expect("it is made in time")
            {
                Filled::Line(entry) => return entry,
                Filled::Missing(filler) => filler,
                Filled::Stale(_) | Filled::Absent => panic!("no filler left a note"),
            };
            let number = made.fetch_add(1, Ordering::SeqCst);
            // The first thread that gets a `filler` (`number` 0) drops it without writing a value. This tests that the
            // cache then hands out a new filler for the key.
            if number > 0 {
                return filler.put(number.to_string(), long).wait().expect("it is written");
            }
        }
    };
    let entries: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(want)).collect();
        threads.into_iter().map(|thread| thread.join().expect("it has its line")).collect()
    });
    assert!(entries.iter().all(|entry| *entry == entries[0] && entry.value == "1"), "{entries:?}");
    assert_eq!(made.load(Ordering::SeqCst), 2);
}

fn a_filler_leaves_a_stale_value_or_says_that_there_is_none(client: &Client) {
    let (cache, long) = (client.cache(), Duration::from_secs(60));
    let want = || cache.get_stale_or_fill("menu", long).wait().expect("it answers");
    let Filled::Missing(first) = want() else { panic!("nobody made it") };
    let made = first.keep_stale(long).put("soup", long).wait().expect("it is written");
    cache.delete("menu").wait().expect("it was there");
    let Filled::Missing(second) = want() else { panic!("nobody else makes it") };
    assert!(matches!(want(), Filled::Stale(entry) if entry == made));
    let strict = cache.get_or_fill("menu", Duration::ZERO).wait();
    assert_eq!(strict.err().and_then(|error| error.code()), Some(Code::LockHeld));
    second.put_absent(long).wait().expect("it is written");
    assert!(matches!(want(), Filled::Absent));
    cache.put("menu", "pie").wait().expect("it is written");
    assert!(matches!(want(), Filled::Line(entry) if entry.value == "pie"));
}

fn a_stale_value_does_not_outlive_the_next_fill(client: &Client) {
    let (cache, long) = (client.cache(), Duration::from_secs(60));
    let filler = || match cache.get_or_fill("dish", long).wait() {
        Ok(Filled::Missing(filler)) => filler,
        _ => panic!("nobody else makes it"),
    };
    filler().keep_stale(long).put("soup", long).wait().expect("it is written");
    cache.delete("dish").wait().expect("it was there");
    filler().put("pie", long).wait().expect("it is written");
    cache.delete("dish").wait().expect("it was there");
    let _makes = filler();
    let beside = cache.get_stale_or_fill("dish", Duration::ZERO).wait();
    assert_eq!(beside.err().and_then(|error| error.code()), Some(Code::LockHeld));
}
