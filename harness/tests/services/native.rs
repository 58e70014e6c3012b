//! Locks, queues and the cache through the native protocol, with the client library and the tool.

use super::three_nodes;
use crate::near::{await_cached, connect_near_cache};
use client::{Client, Code};
use std::process::Stdio;
use std::time::Duration;
use wait::TIMEOUT;

#[test]
fn the_next_holder_reads_what_the_last_one_left() {
    let cluster = three_nodes();
    let [one, two] = &[cluster.client(), cluster.client()];

    let lock = |client: &Client| client.lock("offsets").acquire().wait().expect("it is free");
    assert!(lock(one).value().wait().expect("it is held").is_empty(), "nobody left one");
    lock(one).release_with("page 7").wait().expect("it was held");
    let held = lock(two);
    assert_eq!(held.value().wait().expect("it is held"), "page 7");
    drop(held);
    let shared = one.lock("offsets").shared().acquire().wait().expect("it is free");
    let refused = shared.release_with("x").wait().expect_err("it is shared");
    assert_eq!(refused.code(), Some(Code::HeldShared));
    let alone = lock(two);
    assert_eq!(alone.value().wait().expect("it is held"), "page 7", "it was released without");
}

#[test]
fn lock_run_in_two_shells_runs_one_after_the_other() {
    let cluster = three_nodes();
    // Each command keeps the lock until its standard input is closed.
    let run = |name: &str| {
        let script = format!("echo {name} begins >> order; cat; echo {name} ends >> order");
        let mut command = cluster.tool();
        command.args(["lock", "run", "demo", "--ttl", "2m", "--", "sh", "-c", &script]);
        command
            .current_dir(cluster.data_dir())
            .stdin(Stdio::piped())
            .spawn()
            .expect("the tool starts")
    };
    let order = || std::fs::read_to_string(cluster.data_dir().join("order")).unwrap_or_default();
    let locks = cluster.client().locks();

    let mut first = run("first");
    wait::until_eq("the first command runs", order, "first begins\n");
    let mut second = run("second");
    wait::until_eq(
        "the second command waits",
        || locks.show("demo").wait().map(|it| it.waiters),
        Ok(1),
    );

    // `wait` closes the child's standard input.
    assert!(first.wait().expect("the first ends").success());
    assert!(second.wait().expect("the second ends").success());
    assert_eq!(order(), "first begins\nfirst ends\nsecond begins\nsecond ends\n");
}

#[test]
fn messages_are_delivered_in_order_and_again_until_they_are_acked() {
    let cluster = three_nodes();
    let producer = cluster.client().queue("jobs");
    let pop =
        |client: &Client, wait| client.queue("jobs").pop(TIMEOUT, wait).wait().expect("it answers");
    for payload in ["first", "second"] {
        producer.push(payload).wait().expect("it is pushed");
    }

    let leaves = cluster.client();
    let first = pop(&leaves, TIMEOUT).expect("one is ready");
    assert_eq!(first.payload, "first");
    first.ack().wait().expect("it is acked");
    let unacked = pop(&leaves, TIMEOUT).expect("another one is ready");
    leaves.close();

    let stays = cluster.client();
    let again = pop(&stays, TIMEOUT).expect("it has come back");
    assert_eq!((again.id, &again.payload[..], again.delivery), (unacked.id, &b"second"[..], 2));
    again.ack().wait().expect("it is acked");
    assert!(pop(&stays, Duration::ZERO).is_none());
}

#[test]
fn threads_that_count_together_lose_nothing() {
    let cluster = three_nodes();
    let client = &cluster.client();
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

#[test]
fn a_cached_key_is_invalidated_before_it_is_written() {
    let cluster = three_nodes();
    let (_client, near) = &connect_near_cache(&cluster);
    let other = cluster.client();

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
