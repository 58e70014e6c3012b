//! Tests of silent connections, slow transfers and relays.

use super::*;
use crate::limits::{DIRECT_RETRY_EVERY, RELAY_AFTER, SILENCE_MAX};

impl World {
    /// Returns the connections that the core has asked for since the last call, each with its
    /// address, and the connections that it has closed.
    fn connection_events(&mut self) -> (Vec<(LinkId, Arc<str>)>, Vec<LinkId>) {
        let mut opened = Vec::new();
        let mut closed = Vec::new();
        while let Some(event) = self.core.next_event() {
            match event {
                Event::Connect { link, address, .. } => opened.push((link, address)),
                Event::Close { link } => closed.push(link),
                _ => {}
            }
        }
        (opened, closed)
    }

    /// Accepts each new connection to node 2, and answers the topology requests there.
    fn serve_node_two(&mut self, leader: u32) -> Vec<(LinkId, Arc<str>)> {
        let (opened, _) = self.connection_events();
        let (to_two, others) = opened.into_iter().partition::<Vec<_>, _>(|it| *it.1 == *"two:1");
        to_two.into_iter().for_each(|(link, _)| self.accept(link, 0));

        let is_two =
            |world: &World, link: LinkId| *world.core.links[link.0].key.address == *"two:1";
        for frame in self.sent() {
            if frame.header.kind == Topology::KIND && is_two(self, frame.link) {
                self.hear(frame.link, TopologyReply::KIND, frame.header.request, &topology(leader));
            }
        }
        others
    }

    /// Sends a read that waits for a change, and opens no session.
    fn watch(&mut self) -> Frame {
        let watch = CacheWatch { cursor: 1, wait_ms: 60_000, prefix: b"k" };
        let ask = CallRequest::new(Op::new(watch), Recipient::Caller(Slots::default().open()));
        let limit = Duration::from_secs(70);
        let caller = Caller::Waits;
        self.core.submit(
            self.now,
            Submission { ask, session: ONE, shard: Some(0), limit, bound: None, caller },
        );
        self.only(CacheWatch::KIND)
    }
}

#[test]
fn a_connection_with_only_a_wait_is_probed_and_closed_if_it_stays_silent() {
    let mut world = World::new(1);
    let watch = world.watch();

    world.pass(SILENCE_MAX / 2);
    assert_eq!(world.only(Heartbeat::KIND).link, watch.link);

    world.pass(SILENCE_MAX);
    assert!(world.connection_events().1.contains(&watch.link));
}

#[test]
fn a_call_leaves_a_silent_node_as_soon_as_another_names_a_new_leader() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    world.put(ONE, 0);
    let first = world.only(CachePut::KIND);

    world.pass(SILENCE_MAX / 4);
    world.serve_node_two(2);

    let again = world.sent().into_iter().find(|it| it.header.kind == CachePut::KIND).unwrap();
    assert_ne!(again.link, first.link);
    assert_eq!(again.put(), first.put(), "it is the same call");
}

#[test]
fn a_slow_download_keeps_its_connection() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    world.put(ONE, 0);
    let link = world.only(CachePut::KIND).link;

    for _ in 0..12 {
        world.pass(SILENCE_MAX / 8);
        world.core.on_bytes(world.now, link);
    }
    assert!(!world.connection_events().1.contains(&link));
}

#[test]
fn an_upload_to_a_node_that_takes_no_second_connection_ends_at_the_usual_time() {
    let mut world = World::new(1);
    world.open(ONE, 0);
    let value = &[0; 500_000];
    let put =
        CachePut { call: Call::NONE, version: 0, ttl_ms: 0, expect: Expect::Any, key: b"k", value };
    world.ask(ONE, 0, Op::new(put));
    let link = world.only(CachePut::KIND).link;

    world.pass(SILENCE_MAX / 4);
    let (opened, _) = world.connection_events();
    let [(companion, _)] = opened[..] else { panic!("one companion is opened: {opened:?}") };
    world.core.on_closed(world.now, companion, ConnectionError::io("timed out"));

    world.pass(SILENCE_MAX / 4 * 3);
    let (mut opened, closed) = world.connection_events();
    assert!(closed.contains(&link));

    // The next attempt opens its companion before the upload can fill the link.
    world.pass(ms(200));
    opened.extend(world.connection_events().0);
    assert_eq!(opened.iter().filter(|(_, address)| **address == *"one:1").count(), 2);
}

#[test]
fn a_relay_is_used_only_while_the_direct_way_fails() {
    let mut world = World::new(1);
    world.core.use_relays();
    let first = world.watch().link;
    world.core.on_closed(world.now, first, ConnectionError::io("reset"));

    let lost_at = world.now;
    let relayed = world.await_relay(false);
    assert!(world.now >= lost_at + RELAY_AFTER, "a failover needs no relay");
    assert_eq!(**world.core.relay_of(relayed).unwrap(), *"two:1");

    world.accept(relayed, 0);
    let is_watch = |frame: &Frame| frame.header.kind == CacheWatch::KIND;
    assert_eq!(world.sent().into_iter().find(is_watch).unwrap().link, relayed);

    // Keep the relayed connection alive until the direct way is tried again.
    let accepted_at = world.now;
    let direct = loop {
        world.pass(ms(100));
        for frame in world.sent().iter().filter(|it| it.link == relayed) {
            world.refuse(frame, Code::Busy, 0);
        }
        if let Some((link, _)) = world.serve_node_two(1).pop() {
            break link;
        }
        assert!(world.now < accepted_at + 2 * DIRECT_RETRY_EVERY, "the direct way is not tried");
    };
    assert_eq!(world.core.relay_of(direct), None);

    world.accept(direct, 0);
    world.pass(ms(1));
    assert!(world.connection_events().1.contains(&relayed));
}

impl World {
    /// Runs until a relayed connection is opened, and returns it. Node 1 accepts direct connections
    /// if `is_reachable`, but never answers a request.
    fn await_relay(&mut self, is_reachable: bool) -> LinkId {
        let until = self.now + 4 * SILENCE_MAX;
        loop {
            self.pass(ms(10));
            for (link, _) in self.serve_node_two(1) {
                match self.core.relay_of(link) {
                    Some(_) => return link,
                    None if is_reachable => self.accept(link, 0),
                    None => self.core.on_closed(self.now, link, ConnectionError::io("refused")),
                }
            }
            assert!(self.now < until, "no relay is tried");
        }
    }
}

#[test]
fn a_direct_way_that_connects_and_keeps_falling_silent_gives_way_to_a_relay() {
    let mut world = World::new(1);
    world.core.use_relays();
    world.watch();

    let begun = world.now;
    world.await_relay(true);
    assert!(world.now >= begun + 2 * SILENCE_MAX, "one silence is not enough");
}

#[test]
fn a_relays_refusal_is_part_of_the_error() {
    let mut world = World::new(1);
    world.core.use_relays();
    let first = world.watch().link;
    let address = Arc::clone(&world.core.links[first.0].key.address);
    world.core.on_closed(world.now, first, ConnectionError::io("reset"));

    let relayed = world.await_relay(false);
    let refusal =
        NodeError { code: Code::Busy.number(), text: b"too many"[..].into(), detail: None };
    world.core.on_closed(world.now, relayed, ConnectionError::Said(refusal));

    let error = world.core.unreachable(address).to_string();
    assert!(
        error.contains("refused, and a relay answered") && error.contains("too many"),
        "{error}"
    );
}
