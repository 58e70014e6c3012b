//! A running client has one thread. A stopped client leaves no thread or socket behind.
#![allow(clippy::unwrap_used)] // Every function here is part of a test.

#[path = "../src/tests/fake.rs"]
#[allow(dead_code)]
mod fake;

use client::{Client, Config};
use fake::{Act, Fake};
use std::time::{Duration, Instant};

/// Reads the `/proc` status of each thread that the client library has started in this process.
fn statuses() -> Vec<String> {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap().flatten();
    let all = tasks.filter_map(|t| std::fs::read_to_string(t.path().join("status")).ok());
    all.filter(|status| status.starts_with("Name:\ttercet-")).collect()
}

fn threads() -> usize {
    statuses().len()
}

/// Returns the number of times that the I/O thread has slept and been woken.
fn wake_ups() -> u64 {
    let status = statuses().remove(0);
    let count = status.lines().find_map(|it| it.strip_prefix("voluntary_ctxt_switches:"));
    count.unwrap().trim().parse().unwrap()
}

fn no_thread_is_left() {
    let begun = Instant::now();
    while threads() > 0 {
        assert!(begun.elapsed() < Duration::from_secs(3), "{} threads are left", threads());
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// All cases are in one test, because the client threads of a concurrent test would distort the
/// counts.
#[test]
fn nothing_is_left_of_a_client() {
    let fake = Fake::new(12, 12);
    fake.memory.lock().unwrap().leaders = (1..=12).collect();

    // A client with many connections is closed.
    let client = Config::new(fake.addresses()).connections_per_engine(4).connect().unwrap();
    for n in 0..100 {
        client.cache().put(format!("k{n}"), "v").wait().unwrap();
    }
    assert_eq!(threads(), 1);
    let before = wake_ups();
    std::thread::sleep(Duration::from_secs(1));
    let idle = wake_ups() - before;
    assert!(idle < 50, "an idle client woke {idle} times, for a round of heartbeats");
    client.close();
    no_thread_is_left();

    // A client with several I/O threads is closed.
    let client = Config::new(fake.addresses()).io_threads(4).connect().unwrap();
    (0..100).for_each(|n| assert!(client.cache().get(format!("k{n}")).wait().unwrap().is_some()));
    assert_eq!(threads(), 4);
    client.close();
    no_thread_is_left();

    // A client is dropped while a guard and a call still exist.
    let client = Client::connect(fake.addresses()).unwrap();
    let guard = client.lock("l").acquire().wait().unwrap();
    let put = client.cache().put("k", "v").send();
    drop(client);
    assert!(guard.is_valid() && threads() == 1, "a guard keeps its client alive");
    drop((guard, put));
    no_thread_is_left();

    // A client is dropped while it connects to or waits for silent nodes.
    for round in 0..20u64 {
        fake.rule(|_| Act::Swallow);
        let begun = Instant::now();
        let start = Config::new(fake.addresses()).deadline(Duration::from_millis(100)).start();
        std::thread::sleep(Duration::from_micros(round * 200));
        drop(start);
        assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
        fake.rule(|_| Act::Serve);
        let client = Client::connect(fake.addresses()).unwrap();
        fake.rule(|_| Act::Swallow);
        let wait = client.lock("l").wait(Duration::from_secs(60)).acquire();
        drop((wait, client));
        assert!(begun.elapsed() < Duration::from_secs(4), "{:?}", begun.elapsed());
    }
    no_thread_is_left();

    // No node listens at the address.
    assert!(Config::new(["127.0.0.1:1"]).deadline(Duration::from_millis(50)).connect().is_err());
    no_thread_is_left();
}
