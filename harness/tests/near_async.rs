//! Async calls, shared fetches, cached misses, TTLs and closing of near caches, on real nodes.

use crate::near::await_cached;
use client::namespaces::{NearCacheMode, Policy};
use client::{Client, Error, NearCache};
use fixture::{Nodes, Setup};
use rustix::process::Signal;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;
use wait::TIMEOUT;

/// A task of a single-threaded executor. It is polled only after it was woken.
struct Task<'a> {
    future: Pin<Box<dyn Future<Output = ()> + Send + 'a>>,
    flag: Arc<Flag>,
}

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Flag>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

fn task<'a>(future: impl Future<Output = ()> + Send + 'a) -> Task<'a> {
    Task { future: Box::pin(future), flag: Arc::new(Flag(true.into())) }
}

/// Polls each task that was woken, and removes those that have ended.
fn step(tasks: &mut Vec<Task<'_>>) {
    tasks.retain_mut(|Task { future, flag }| {
        let waker = Waker::from(Arc::clone(flag));
        !flag.0.swap(false, Ordering::SeqCst)
            || future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending()
    });
}

fn run(mut tasks: Vec<Task<'_>>) {
    let pending = || {
        step(&mut tasks);
        tasks.len()
    };
    wait::until_eq("no task is pending", pending, 0);
}

/// Starts one node, connects a client with a near cache, and configures `back` as a write-back
/// namespace. The key `leased` is in the near cache on return.
fn start() -> (Nodes, Client, NearCache) {
    let cluster = Setup::one_node().start();
    let client = cluster.client();
    let policy = Policy { sharing: NearCacheMode::WriteBack, ..Policy::DEFAULT };
    client.cache().namespaces().set("back", policy).wait().expect("it is set");
    let near = client.near_cache(1 << 20).expect("there is randomness");
    client.cache().put("leased", "x").wait().expect("it is written");
    await_cached(&near, "leased");
    (cluster, client, near)
}

fn signal(cluster: &Nodes, signal: Signal) {
    cluster.signal(1, signal).expect("the node runs");
}

fn value(client: &Client, key: &str) -> Option<String> {
    let entry = client.cache().get(key).wait().expect("it answers");
    entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned())
}

fn append(before: Option<&[u8]>) -> Vec<u8> {
    [before.unwrap_or_default(), b"x"].concat()
}

#[test]
fn an_executor_keeps_running_other_tasks_while_the_node_is_stopped() {
    let (cluster, client, near) = start();
    near.put("back/owned", "1").expect("it is written");
    near.put("back/owned", "2").expect("it is written");
    let other_ran = AtomicBool::new(false);
    signal(&cluster, Signal::STOP);
    let mut tasks = vec![
        task(async { assert_eq!(near.get_async("missing").await, Ok(None)) }),
        task(async { near.put_async("a", "x").await.expect("it is written") }),
        task(async { assert_eq!(near.update_async("a", append).await, Ok("xx".into())) }),
        task(async { assert_eq!(near.delete_async("leased").await, Ok(true)) }),
        task(async { assert_eq!(near.flush_async().await, Ok(())) }),
        task(async { other_ran.store(true, Ordering::SeqCst) }),
    ];
    step(&mut tasks);
    assert!(other_ran.load(Ordering::SeqCst) && tasks.len() >= 4, "the calls wait for the node");
    signal(&cluster, Signal::CONT);
    run(tasks);
    assert_eq!(value(&client, "back/owned").as_deref(), Some("2"));
    assert_eq!((near.get("leased"), near.delete("leased")), (Ok(None), Ok(false)));
}

#[test]
fn async_calls_fail_at_their_deadline_while_the_node_is_stopped() {
    let (cluster, ..) = start();
    let config = cluster.config().deadline(Duration::from_millis(500));
    let client = wait::until_ok("a client connects", || config.clone().connect());
    let near = client.near_cache(1 << 20).expect("there is randomness");
    signal(&cluster, Signal::STOP);
    let times_out = |error| assert!(matches!(error, Some(Error::Deadline { .. })), "{error:?}");
    let mut first = vec![task(async { drop(near.put_async("k", "1").await) })];
    step(&mut first);
    run(vec![
        task(async { times_out(near.get_async("a").await.err()) }),
        task(async { times_out(near.get_async("a").await.err()) }),
        task(async { times_out(near.put_async("k", "2").await.err()) }),
    ]);
    signal(&cluster, Signal::CONT);
}

#[test]
fn concurrent_misses_share_a_fetch_that_outlives_the_read_that_began_it() {
    let (cluster, client, near) = start();
    for is_dropped in [true, false] {
        let key = format!("shared/{is_dropped}");
        client.cache().put(&key, "v").wait().expect("it is written");
        let read = || async {
            assert_eq!(
                near.get_async(&key).await.expect("it answers").expect("it exists").value,
                "v"
            );
        };
        let misses = near.stats().misses;
        signal(&cluster, Signal::STOP);
        let (mut first, mut others) = (vec![task(read())], (0..50).map(|_| task(read())).collect());
        step(&mut first);
        step(&mut others);
        assert_eq!(near.stats().misses, misses + 1);
        // All 51 reads share one request to the node, which the read in `first` started. Abandon
        // that read: either drop it, or keep it without polling it again. The other 50 reads must
        // complete in both cases.
        first.retain(|_| !is_dropped);
        signal(&cluster, Signal::CONT);
        run(others);
        assert!(near.stats().misses <= misses + 2, "the lease may have expired meanwhile");
    }
}

#[test]
fn a_read_does_not_use_an_uncacheable_fetch_that_began_before_it() {
    let (cluster, client, near) = start();
    let policy = Policy { sharing: NearCacheMode::Uncopied, ..Policy::DEFAULT };
    client.cache().namespaces().set("plain", policy).wait().expect("it is set");
    let misses = near.stats().misses;
    signal(&cluster, Signal::STOP);
    let read = || async { assert_eq!(near.get_async("plain/a").await, Ok(None)) };
    let mut tasks = (0..10).map(|_| task(read())).collect();
    step(&mut tasks);
    signal(&cluster, Signal::CONT);
    run(tasks);
    assert!(near.stats().misses >= misses + 2);
}

#[test]
fn a_write_whose_future_is_dropped_does_not_hold_up_its_key() {
    let (cluster, client, near) = start();
    signal(&cluster, Signal::STOP);
    let put = |value| near.put_async("back/k", value);
    step(&mut vec![task(async { drop(put("1").await) }), task(async { drop(put("2").await) })]);
    signal(&cluster, Signal::CONT);
    assert_eq!(near.update("back/k", append), Ok("1x".into()));
    assert_eq!((near.flush(), value(&client, "back/k").as_deref()), (Ok(()), Some("1x")));
}

#[test]
fn a_missing_key_is_read_from_memory_until_it_is_written() {
    let (_cluster, client, near) = start();
    for round in ["1", "2"] {
        wait::until("the miss is cached", || {
            let hits = near.stats().hits_shared;
            assert_eq!((near.get("k"), near.get_cached("k")), (Ok(None), None));
            near.stats().hits_shared > hits
        });
        assert_eq!(value(&client, "k"), None);
        client.cache().put("k", round).wait().expect("it is written");
        assert_eq!(near.get("k").expect("it answers").expect("it exists").value, round);
        assert_eq!(near.delete("k"), Ok(true));
    }
}

#[test]
fn a_write_with_a_ttl_expires_also_in_a_write_back_namespace() {
    let (_cluster, client, near) = start();
    let left_ms = |key| client.cache().show(key).wait().expect("it answers").left_ms;
    for key in ["timed", "back/timed"] {
        near.put(key, "a").and_then(|()| near.put(key, "b")).expect("it is written");
        assert_eq!(near.with_ttl(TIMEOUT).update(key, append), Ok("bx".into()));
        assert!((1..=TIMEOUT.as_millis()).contains(&left_ms(key).into()));
        near.put(key, "c").expect("it is written");
        near.with_ttl(Duration::from_millis(100)).put(key, "d").expect("it is written");
        wait::until("it expires", || near.get(key).expect("it answers").is_none());
    }
    assert!(matches!(near.with_ttl(Duration::ZERO).put("k", ""), Err(Error::Invalid { .. })));
}

#[test]
fn no_write_waits_for_a_near_cache_that_has_closed() {
    let (cluster, writer, near) = start();
    drop(near);
    let closes: [fn(Client, NearCache); 4] = [
        |client, near| drop((near, client)),
        |client, near| drop((client, near)),
        |client, _near| client.close(),
        |client, _near| run(vec![task(client.close_async())]),
    ];
    for close in closes {
        let client = cluster.client();
        let near = client.near_cache(1 << 20).expect("there is randomness");
        await_cached(&near, "leased");
        close(client, near);
        assert_eq!(writer.cache().show("leased").wait().expect("it answers").copies, 0);
    }
}

#[test]
fn closing_without_blocking_writes_owned_keys_back() {
    let (cluster, client, near) = start();
    for _ in 0..3 {
        near.update("back/k", append).expect("it is written");
    }
    run(vec![task(client.close_async())]);
    assert!(matches!(near.get("leased"), Err(Error::Closed { .. })));
    let other = cluster.client();
    assert_eq!((near.flush(), value(&other, "back/k").as_deref()), (Ok(()), Some("xxx")));
}
