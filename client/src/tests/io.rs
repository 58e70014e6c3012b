//! Tests of the runtime's I/O: which thread reads a reply, and how full sockets and host names are
//! handled.

use super::fake::{Act, Fake};
use super::{config, connect, connect_with_deadline, ms};
use crate::{Config, Error, Pending};
use std::collections::HashSet;
use std::future::Future;
use std::net::TcpListener;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;
use wire::limits::VALUE_BYTES_MAX;
use wire::message::{CacheGet, CachePut};

/// A waker that records which thread woke it.
#[derive(Default)]
struct WokenBy(Mutex<Option<Thread>>);

impl Wake for WokenBy {
    fn wake(self: Arc<Self>) {
        *self.0.lock().unwrap() = Some(std::thread::current());
    }
}

/// Polls a call once, as an executor would, and returns a function that waits for its wake-up.
fn poll_once<T>(call: &mut Pending<T>) -> impl FnOnce() -> Thread + use<T> {
    let woken = Arc::<WokenBy>::default();
    let waker = Waker::from(Arc::clone(&woken));
    assert!(Pin::new(call).poll(&mut Context::from_waker(&waker)).is_pending());
    move || {
        wait::until("the future is woken", || woken.0.lock().unwrap().is_some());
        woken.0.lock().unwrap().take().unwrap()
    }
}

fn delay(fake: &Fake, get: Duration, put: Duration) {
    fake.rule(move |seen| match seen.kind {
        CacheGet::KIND => Act::Late(get),
        CachePut::KIND => Act::Late(put),
        _ => Act::Serve,
    });
}

#[test]
fn a_blocked_caller_reads_the_replies_of_others() {
    let fake = Fake::new(1, 1);
    let cache = connect(&fake).cache();
    delay(&fake, ms(50), ms(100));
    // Retry, because the caller cannot take over the sockets if the I/O thread happens to be
    // reading when the wait begins.
    wait::until("the caller reads", || {
        let mut get = cache.get("k");
        let woken_by = poll_once(&mut get);
        cache.put("k", "v").wait().unwrap();
        woken_by().id() == std::thread::current().id()
    });
}

#[test]
fn the_io_thread_reads_again_once_the_caller_has_its_reply() {
    let fake = Fake::new(1, 1);
    let cache = connect(&fake).cache();
    delay(&fake, ms(500), ms(20));
    let mut get = cache.get("k");
    let woken_by = poll_once(&mut get);
    cache.put("k", "v").wait().unwrap();
    woken_by();
    get.wait().unwrap();
}

#[test]
fn a_caller_that_reads_is_woken_by_its_deadline_and_by_a_close() {
    let fake = Fake::new(1, 1);
    let client = connect_with_deadline(&fake, ms(100));
    fake.rule(|_| Act::Swallow);
    assert!(matches!(client.cache().get("k").wait(), Err(Error::Deadline { .. })));

    let waits = client.lock("l").wait(Duration::from_secs(3_600)).acquire();
    let waiter = std::thread::spawn(move || waits.wait().map(drop));
    std::thread::sleep(ms(50));
    client.close();
    assert!(waiter.join().unwrap().is_err());
}

#[test]
fn a_call_is_sent_although_nobody_waits_for_it() {
    let fake = Fake::new(1, 1);
    let cache = connect(&fake).cache();
    fake.rule(|seen| if seen.kind == CacheGet::KIND { Act::Swallow } else { Act::Serve });
    let _open: Vec<_> = (0..100).map(|_| cache.get("k")).collect();
    wait::until("all are sent", || fake.seen(CacheGet::KIND).len() >= 100);
}

#[test]
fn threads_that_block_and_pipeline_each_get_their_own_replies() {
    block_and_pipeline(1);
    block_and_pipeline(3);
}

fn block_and_pipeline(io_threads: u32) {
    let fake = Fake::new(3, 12);
    fake.memory.lock().unwrap().leaders = (1..=3).cycle().take(12).collect();
    let cache = config(&fake).io_threads(io_threads).connect().unwrap().cache();
    std::thread::scope(|scope| {
        for thread in 0..16 {
            let cache = &cache;
            scope.spawn(move || {
                for round in 0..50 {
                    let keys: Vec<_> =
                        (0..=thread % 4 * 5).map(|n| format!("{thread}/{n}")).collect();
                    let value = |key: &str| format!("{key} {round}");
                    let puts: Vec<_> =
                        keys.iter().map(|it| cache.put(it, value(it)).send()).collect();
                    puts.into_iter().for_each(|put| assert!(put.wait().unwrap() > 0));
                    let gets: Vec<_> = keys.iter().map(|key| (key, cache.get(key))).collect();
                    for (key, get) in gets {
                        assert_eq!(get.wait().unwrap().unwrap().value, value(key));
                    }
                }
            });
        }
    });
    fake.nothing_was_applied_twice();
}

#[test]
fn values_larger_than_the_sockets_buffers_arrive_whole() {
    let fake = Fake::new(1, 1);
    fake.memory.lock().unwrap().credit_bytes = 32 << 20;
    let cache = config(&fake).deadline(Duration::from_secs(60)).connect().unwrap().cache();
    cache.put("opens the session", "").wait().unwrap();
    // Make the node stop reading for 300 ms, so that the client's writes fill the socket's buffers.
    let mut pause = ms(300);
    fake.rule(move |_| {
        std::thread::sleep(std::mem::take(&mut pause));
        Act::Serve
    });
    let value = |n: u8| vec![n; VALUE_BYTES_MAX];
    let puts: Vec<_> = (0..12).map(|n| cache.put([n], value(n)).send()).collect();
    puts.into_iter().for_each(|put| assert!(put.wait().unwrap() > 0));
    let gets: Vec<_> = (0..12).map(|n| (n, cache.get([n]))).collect();
    for (n, get) in gets {
        assert!(get.wait().unwrap().unwrap().value == value(n));
    }
}

#[test]
fn a_host_name_is_looked_up() {
    let fake = Fake::new(1, 1);
    let client = Config::new([fake.addresses()[0].replace("127.0.0.1", "localhost")]).connect();
    assert_eq!(client.unwrap().cache().get("k").wait().unwrap(), None);
}

#[test]
fn a_port_that_accepts_and_says_nothing_is_named_in_the_error() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let error = Config::new([&address]).deadline(ms(1_900)).connect().err().unwrap().to_string();
    assert!(error.contains(&address), "{error}");
}

#[test]
fn each_io_thread_reads_a_share_of_the_connections() {
    let fake = Fake::new(1, 6);
    let cache = config(&fake).connections_per_engine(6).io_threads(3).connect().unwrap().cache();
    delay(&fake, ms(300), ms(0));
    let gets = (0..60).map(|n| cache.get([n])).map(|mut get| (poll_once(&mut get), get));
    let gets: Vec<_> = gets.collect();
    let readers: HashSet<_> = gets.into_iter().map(|(woken_by, _get)| woken_by().id()).collect();
    assert_eq!(readers.len(), 3);
}
