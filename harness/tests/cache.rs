//! Cache counters, listings, watches and batches, on real nodes.

use client::cache::{Change, ChangeKind, Watch};
use client::{Code, Detail};
use fixture::{Nodes, Setup};
use std::time::Duration;
use wait::TIMEOUT;

fn start() -> Nodes {
    Setup::one_node().shards(3).start()
}

fn next(watch: &mut Watch) -> Change {
    watch.next().expect("it goes on").expect("nothing is forgotten")
}

#[test]
fn a_watch_tells_all_that_changed_after_it_began() {
    let cluster = start();
    let client = &cluster.client();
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

#[test]
fn a_list_has_what_is_there() {
    let cluster = start();
    let client = &cluster.client();
    let cache = client.cache();
    for key in ["one", "two", "three", "four"] {
        cache.put(key, "v").wait().expect("it is written");
    }
    cache.touch("one", 2 * TIMEOUT).wait().expect("it answers").expect("it is there");
    assert_eq!(cache.touch("nothing", None).wait().expect("it answers"), None);
    let entries: Vec<_> = cache.list().each().collect::<Result<_, _>>().expect("it is listed");
    let one = entries.iter().find(|entry| entry.key == b"one").expect("it is there");
    assert!(one.left.is_some_and(|left| left > TIMEOUT), "{one:?}");
    assert_eq!((one.value_bytes, entries.len()), (1, 4), "{entries:?}");
    assert_eq!(cache.list().prefix("t").each().count(), 2);
}

#[test]
fn a_batch_is_atomic() {
    let cluster = start();
    let client = &cluster.client();
    let cache = client.cache();
    let (orders, paid) = (client.queue("orders/{7}"), client.queue("paid/{7}"));
    orders.push("25").wait().expect("it is pushed");
    let order = orders.pop(TIMEOUT, TIMEOUT).wait().expect("it answers").expect("there is one");
    let pay = |order: &client::Message| {
        let state = cache.put("state/{7}", "paid").if_absent();
        let total = client.batch().ack(order).increment("total/{7}", 25, None);
        total.put(state).push(&paid, &order.payload).wait()
    };
    pay(&order).expect("it is paid once");
    // Repeat the batch. Its ack is refused because the message is gone, so none of its writes may
    // be applied.
    let again = pay(&order).expect_err("not twice");
    assert_eq!(again.code(), Some(Code::MessageUnknown));
    assert_eq!(again.detail(), Some(&Detail::InBatch { place: 0, version: 0 }));
    assert_eq!(cache.increment("total/{7}", 0, None).wait().expect("it is a number"), 25);
    let next = paid.pop(TIMEOUT, TIMEOUT).wait().expect("it answers").expect("there is one");
    assert_eq!(next.payload, "25");
    assert!(paid.pop(TIMEOUT, Duration::ZERO).wait().expect("it answers").is_none());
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
