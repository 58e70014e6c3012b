//! Tests of `get_or_fill` on real nodes: what waiting callers do, and how a write cancels a fill.

use client::{Cache, Client, Code, Filled, Filler};
use fixture::{Nodes, Setup};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Barrier;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use wait::TIMEOUT;

const WAITERS: u32 = 5;

fn start() -> Nodes {
    Setup::one_node().shards(3).start()
}

#[track_caller]
fn filler(cache: &Cache, key: &str) -> Filler {
    match cache.get_or_fill(key, TIMEOUT).wait().expect("it answers") {
        Filled::Missing(filler) => filler,
        _ => panic!("{key} is filled already"),
    }
}

fn await_waiters(client: &Client, key: &str, count: u32) {
    let waiters = || client.locks().show(format!("fill/{{{key}}}")).wait().map(|it| it.waiters);
    wait::until_eq("the callers wait", waiters, Ok(count));
}

/// Fills `key` while `WAITERS` other callers wait for it, and ends that fill with `fail`. The first
/// `failures` of the others fail too. The rest must all compute at the same time.
fn assert_waiters_compute_at_once(client: &Client, key: &str, fail: fn(Filler), failures: u32) {
    let cache = client.cache();
    let first = filler(&cache, key);
    let attempts = AtomicU32::new(0);
    let computing = AtomicU32::new(0);

    std::thread::scope(|scope| {
        for _ in 0..WAITERS {
            scope.spawn(|| {
                let filler = filler(&cache, key);
                if attempts.fetch_add(1, Ordering::SeqCst) < failures {
                    return assert_eq!(computing.load(Ordering::SeqCst), 0, "it is alone");
                }

                computing.fetch_add(1, Ordering::SeqCst);
                let count = || computing.load(Ordering::SeqCst);
                wait::until_eq("all compute at once", count, WAITERS - failures);
                assert_eq!(filler.put("value", None).wait().expect("it ends well").value, "value");
            });
        }
        await_waiters(client, key, WAITERS);
        fail(first);
    });
}

#[test]
fn waiters_compute_at_once_after_two_failures_or_a_value_that_cannot_be_stored() {
    let cluster = start();
    let client = cluster.client();
    let store_too_much =
        |filler: Filler| assert!(filler.put(vec![0; 2 << 20], None).wait().is_err());

    assert_waiters_compute_at_once(&client, "failing", drop, 1);
    assert_waiters_compute_at_once(&client, "large", store_too_much, 0);
}

#[test]
fn a_delete_of_the_absent_key_cancels_a_value_its_stale_copy_and_a_negative_result() {
    let cluster = start();
    let cache = cluster.client().cache();

    let cancelled = filler(&cache, "price").keep_stale(TIMEOUT);
    cache.delete("price").wait().expect("it answers");
    let entry = cancelled.put("old", None).wait().expect("it is no error");
    assert_eq!((entry.version, &entry.value[..]), (0, &b"old"[..]));

    let cancelled = filler(&cache, "price");
    let beside = cache.get_stale_or_fill("price", Duration::ZERO).wait();
    assert_eq!(beside.err().and_then(|error| error.code()), Some(Code::LockHeld), "no copy");
    cache.delete("price").wait().expect("it answers");
    cancelled.put_absent(TIMEOUT).wait().expect("it is no error");

    assert!(filler(&cache, "price").put("new", None).wait().expect("it is stored").version > 0);
}

#[test]
fn a_put_gives_the_waiters_its_value_while_the_filler_still_computes() {
    let cluster = start();
    let client = cluster.client();
    let cache = client.cache();
    let cancelled = filler(&cache, "price");

    std::thread::scope(|scope| {
        for _ in 0..WAITERS {
            scope.spawn(|| {
                let filled = cache.get_or_fill("price", TIMEOUT).wait();
                assert!(matches!(filled, Ok(Filled::Line(entry)) if entry.value == "new"));
            });
        }
        await_waiters(&client, "price", WAITERS);
        cache.put("price", "new").wait().expect("it is written");
    });

    cancelled.put("old", None).wait().expect("it is no error");
    assert_eq!(cache.get("price").wait().expect("it answers").expect("it exists").value, "new");
}

#[test]
fn every_write_through_the_redis_port_cancels_a_fill() {
    let cluster = Setup::one_node().redis().flags(&["--resp-layout", "spread"]).start();
    let cache = cluster.client().cache();
    let address = cluster.nodes()[0].resp.expect("it has the port");
    let writes = [
        "DEL {k}",
        "GETDEL {k}",
        "MULTI\r\nGET {k}\r\nDEL {k}\r\nEXEC",
        "EVAL \"return redis.call('DEL', KEYS[1])\" 1 {k}",
        "SET {k} new",
    ];

    for commands in writes {
        let cancelled = filler(&cache, "redis0/{k}");
        let mut redis = TcpStream::connect(address).expect("it connects");
        write!(redis, "{commands}\r\nQUIT\r\n").expect("it is sent");
        let mut replies = String::new();
        redis.read_to_string(&mut replies).expect("it answers");

        let entry = cancelled.put("old", None).wait().expect("it is no error");
        assert_eq!(entry.version, 0, "{commands:?}: {replies:?}");
    }
}

#[test]
fn concurrent_misses_fill_a_key_once() {
    let cluster = start();
    let client = &cluster.client();
    let cache = client.cache();
    let (made, begun) = (AtomicU32::new(0), Barrier::new(8));
    let want = || {
        begun.wait();
        loop {
            let filler =
                match cache.get_or_fill("report", TIMEOUT).wait().expect("it is made in time") {
                    Filled::Line(entry) => return entry,
                    Filled::Missing(filler) => filler,
                    Filled::Stale(_) | Filled::Absent => panic!("no filler left a note"),
                };
            let number = made.fetch_add(1, Ordering::SeqCst);
            // The first thread that gets a `filler` (`number` 0) drops it without writing a value.
            // This tests that the cache then hands out a new filler for the key.
            if number > 0 {
                return filler.put(number.to_string(), TIMEOUT).wait().expect("it is written");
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

#[test]
fn a_filler_leaves_a_stale_value_or_says_that_there_is_none() {
    let cluster = start();
    let client = &cluster.client();
    let cache = client.cache();
    let want = || cache.get_stale_or_fill("menu", TIMEOUT).wait().expect("it answers");
    let Filled::Missing(first) = want() else { panic!("nobody made it") };
    let made = first.keep_stale(TIMEOUT).put("soup", TIMEOUT).wait().expect("it is written");
    cache.delete("menu").wait().expect("it was there");
    let Filled::Missing(second) = want() else { panic!("nobody else makes it") };
    assert!(matches!(want(), Filled::Stale(entry) if entry == made));
    let strict = cache.get_or_fill("menu", Duration::ZERO).wait();
    assert_eq!(strict.err().and_then(|error| error.code()), Some(Code::LockHeld));
    second.put_absent(TIMEOUT).wait().expect("it is written");
    assert!(matches!(want(), Filled::Absent));
    cache.put("menu", "pie").wait().expect("it is written");
    assert!(matches!(want(), Filled::Line(entry) if entry.value == "pie"));
}

#[test]
fn a_stale_value_does_not_outlive_the_next_fill() {
    let cluster = start();
    let client = &cluster.client();
    let cache = client.cache();
    let filler = || match cache.get_or_fill("dish", TIMEOUT).wait() {
        Ok(Filled::Missing(filler)) => filler,
        _ => panic!("nobody else makes it"),
    };
    filler().keep_stale(TIMEOUT).put("soup", TIMEOUT).wait().expect("it is written");
    cache.delete("dish").wait().expect("it was there");
    filler().put("pie", TIMEOUT).wait().expect("it is written");
    cache.delete("dish").wait().expect("it was there");
    let _makes = filler();
    let beside = cache.get_stale_or_fill("dish", Duration::ZERO).wait();
    assert_eq!(beside.err().and_then(|error| error.code()), Some(Code::LockHeld));
}
