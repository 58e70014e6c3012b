//! Tests of a client whose I/O runs on the application's event loop.

use super::fake::{Act, Fake};
use super::{config, ms};
use crate::{Client, Config, Driver, Error};
use mio::unix::SourceFd;
use mio::{Events, Interest, Token};
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Instant;
use wire::message::{CacheGet, CachePut};

const SOCKETS: Token = Token(0);

/// A minimal edge-triggered event loop.
pub(super) struct EventLoop {
    driver: Driver,
    poll: mio::Poll,
    waker: Waker,
}

struct Interrupt(mio::Waker);

impl Wake for Interrupt {
    fn wake(self: Arc<Self>) {
        self.0.wake().unwrap();
    }
}

impl EventLoop {
    pub fn connect(config: Config) -> (EventLoop, Client) {
        let ((client, driver), poll) = (config.start_driven().unwrap(), mio::Poll::new().unwrap());
        let registry = poll.registry();
        registry.register(&mut SourceFd(&driver.as_raw_fd()), SOCKETS, Interest::READABLE).unwrap();
        let waker = Arc::new(Interrupt(mio::Waker::new(registry, Token(1)).unwrap())).into();
        let mut events = EventLoop { driver, poll, waker };
        let client = events.run(client).unwrap();
        (events, client)
    }

    pub fn run<T>(&mut self, future: impl Future<Output = T>) -> T {
        let (mut future, mut events) = (pin!(future), Events::with_capacity(2));
        loop {
            let is_readable = events.iter().any(|event| event.token() == SOCKETS);
            let sleep = self.driver.turn(&self.waker, is_readable);
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&self.waker))
            {
                return output;
            }
            self.poll.poll(&mut events, sleep).unwrap();
        }
    }
}

#[test]
fn calls_are_sent_by_the_next_turn_and_not_before() {
    let fake = Fake::new(1, 1);
    let (mut events, client) = EventLoop::connect(config(&fake));
    events.run(client.cache().put("k", "v").send()).unwrap();
    let gets: Vec<_> = (0..10).map(|_| client.cache().get("k")).collect();
    std::thread::sleep(ms(50));
    assert!(fake.seen(CacheGet::KIND).is_empty());
    for get in gets {
        assert_eq!(events.run(get).unwrap().unwrap().value, "v");
    }
    events.run(client.close_async());
    assert_eq!(events.driver.turn(Waker::noop(), false), None);
}

#[test]
fn the_loop_runs_the_deadlines() {
    let fake = Fake::new(1, 1);
    let (mut events, client) = EventLoop::connect(config(&fake).deadline(wait::STALL_MAX));
    fake.rule(|seen| if seen.kind == CacheGet::KIND { Act::Swallow } else { Act::Serve });
    let begun = Instant::now();
    assert!(events.run(client.cache().get("k")).is_err());
    assert!(begun.elapsed() >= wait::STALL_MAX, "{:?}", begun.elapsed());
}

#[test]
fn another_thread_may_block_on_a_call() {
    let fake = Fake::new(1, 1);
    let (mut events, client) = EventLoop::connect(config(&fake));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            client.cache().put("k", "v").wait().unwrap();
            client.clone().close();
        });
        let mut ready = Events::with_capacity(2);
        while let Some(sleep) = events.driver.turn(&events.waker, true) {
            events.poll.poll(&mut ready, Some(sleep)).unwrap();
        }
    });
    assert_eq!(fake.seen(CachePut::KIND).len(), 1);
}

#[test]
fn dropping_the_driver_fails_open_calls() {
    let fake = Fake::new(1, 1);
    let (events, client) = EventLoop::connect(config(&fake));
    let get = client.cache().get("k");
    drop(events);
    assert!(matches!(get.wait(), Err(Error::Closed { .. })));
}

#[test]
fn queued_calls_keep_their_order_among_those_that_bypass_the_queue() {
    let fake = Fake::new(1, 1);
    let (mut events, client) = EventLoop::connect(config(&fake).deadline(ms(60_000)));
    let cache = client.cache();
    events.run(cache.put("k", "opens the session")).unwrap();
    // A call bypasses the submission queue if it is large, or if the queue is full.
    let value = |n| vec![0; if n == 7 { 100_000 } else { 1 }];
    let puts: Vec<_> = (0..1_500).map(|n| cache.put("k", value(n)).send()).collect();
    assert!(puts.into_iter().map(|put| events.run(put).unwrap()).is_sorted());
}

#[test]
fn a_queued_pop_that_is_dropped_gives_its_message_back() {
    let fake = Fake::new(1, 1);
    let (mut events, client) = EventLoop::connect(config(&fake));
    let (cache, queue) = (client.cache(), client.queue("q"));
    let id = events.run(queue.push("m")).unwrap();
    let _opens_the_queue = cache.get("k");
    drop(queue.pop(ms(1_000), ms(0)));
    for _ in 0..2 {
        assert_eq!(events.run(cache.get("k")), Ok(None), "it reuses the slot of the pop");
    }
    assert_eq!(fake.memory.lock().unwrap().nacked, [id]);
}

#[test]
fn queued_calls_fail_when_the_client_stops() {
    let fake = Fake::new(1, 1);
    let (mut events, client) = EventLoop::connect(config(&fake));
    events.run(client.cache().get("k")).unwrap();
    let gets = [(); 9].map(|()| client.cache().get("k"));
    drop(events);
    for get in gets.into_iter().chain([client.cache().get("later")]) {
        assert!(matches!(get.wait(), Err(Error::Closed { .. })));
    }
}
