//! Tests that subscriptions deliver each notification once, in order and within the flow-control
//! credit, even when they move between nodes.

use super::*;
use wire::message::{PushesRead, TopologyPush, Watch, Watching};

const FEED: Feed = Feed::Topology { engine: 0 };

impl World {
    /// Subscribes, and returns the subscription's id and the request frame.
    fn subscribe(&mut self, cursor: u64, credit: u32) -> (SubscriptionId, Frame) {
        let id = self.core.subscribe(self.now, FEED, cursor, credit);
        (id, self.only(Watch::KIND))
    }

    fn accept_subscription(&mut self, frame: &Frame) {
        let mut body = Vec::new();
        Watching { cursor: 0 }.encode(&mut body);
        assert_eq!(self.hear(frame.link, Watching::KIND, frame.header.request, &body), None);
        let event = self.core.next_event();
        assert!(matches!(event, Some(Event::Subscribed { node: 1, .. })), "{event:?}");
    }

    fn push(&mut self, to: &Frame, cursor: u64) {
        let (mut body, nodes, placement) = (Vec::new(), &[][..], &[][..]);
        TopologyPush { cursor, epoch: 1, shards: SHARDS, whole: 0, nodes, placement }
            .encode(&mut body);
        assert_eq!(self.hear(to.link, TopologyPush::KIND, to.header.request, &body), None);
    }

    /// Returns the cursors of the delivered notifications. Panics on any other event.
    fn pushed(&mut self) -> Vec<u64> {
        let cursor = |event| match event {
            Event::Pushed { cursor, .. } => cursor,
            other => panic!("{other:?}"),
        };
        std::iter::from_fn(|| self.core.next_event()).map(cursor).collect()
    }

    fn asked(&mut self) -> (u64, u32) {
        let frame = self.sent().into_iter().find(|frame| frame.header.kind == Watch::KIND);
        let Watch { cursor, credit } = Watch::decode(&frame.expect("it is asked").body).unwrap();
        (cursor, credit)
    }
}

#[test]
fn notifications_arrive_in_order_and_acks_return_credit() {
    let mut world = World::new(1);
    let (id, asked) = world.subscribe(0, 2);
    world.accept_subscription(&asked);
    world.push(&asked, 5);
    world.push(&asked, 9);
    assert_eq!(world.pushed(), [5, 9]);
    world.core.ack_notifications(world.now, id, 9);
    let read = PushesRead::decode(&world.only(PushesRead::KIND).body).unwrap();
    assert_eq!(read, PushesRead { subscription: asked.header.request, cursor: 9 });
    world.core.ack_notifications(world.now, id, 5);
    assert_eq!(world.kinds(), [], "it was read already");
    world.push(&asked, 10);
    world.push(&asked, 11);
    assert_eq!(world.pushed(), [10, 11]);
    world.push(&asked, 12);
    let event = world.core.next_event();
    assert!(matches!(event, Some(Event::Close { link }) if link == asked.link), "{event:?}");
}

#[test]
fn when_a_connection_breaks_the_next_node_goes_on_from_the_last_push() {
    let mut world = World::new(1);
    let (id, asked) = world.subscribe(3, 8);
    assert_eq!(Watch::decode(&asked.body).unwrap(), Watch { cursor: 3, credit: 8 });
    world.accept_subscription(&asked);
    world.push(&asked, 5);
    assert_eq!(world.pushed(), [5]);
    world.core.on_closed(world.now, asked.link, ConnectionError::io("cut"));
    world.push(&asked, 6);
    world.core.ack_notifications(world.now, id, 5);
    assert_ne!(world.connect(), asked.link);
    assert_eq!(world.asked(), (5, 8));
}

#[test]
fn a_subscription_leaves_a_node_that_ends_it_or_falls_silent() {
    let mut world = World::new(1);
    let (id, asked) = world.subscribe(0, 1);
    world.accept_subscription(&asked);
    world.push(&asked, 5);
    assert_eq!(world.pushed(), [5]);
    world.refuse(&asked, Code::PushesUnread, 0);
    world.core.ack_notifications(world.now, id, 5);
    let next = world.connect();
    assert_eq!(world.asked(), (5, 1));
    world.push(&asked, 6);
    assert!(world.pushed().is_empty(), "that subscription has ended");

    world.pass(world.core.silence_max / 2);
    assert!(world.kinds().contains(&Heartbeat::KIND), "it is probed with a heartbeat");
    world.pass(world.core.silence_max);
    let events: Vec<Event> = std::iter::from_fn(|| world.core.next_event()).collect();
    let left = |event: &Event| matches!(event, Event::Close { link } if *link == next);
    assert!(events.iter().any(left), "{events:?}");
}

#[test]
fn resubscribing_waits_until_all_notifications_are_acknowledged() {
    let mut world = World::new(1);
    let (id, asked) = world.subscribe(0, 2);
    world.accept_subscription(&asked);
    world.push(&asked, 5);
    world.push(&asked, 9);
    assert_eq!(world.pushed(), [5, 9]);
    world.refuse(&asked, Code::PushesUnread, 0);
    world.pass(Duration::from_secs(60));
    world.core.ack_notifications(world.now, id, 5);
    assert!(world.core.next_event().is_none(), "one is unread");
    assert_eq!(world.kinds(), []);
    world.core.ack_notifications(world.now, id, 9);
    assert_ne!(world.connect(), asked.link);
    assert_eq!(world.asked(), (9, 2));
}

#[test]
fn an_outage_is_reported_once_and_retries_continue() {
    let mut core = Core::<CallRequest>::new(Moment(0), settings(1));
    core.subscribe(Moment(0), FEED, 0, 1);
    let (mut now, mut said, mut tries) = (Moment(0), 0, 0);
    while now < Moment(0) + Duration::from_secs(10) {
        while let Some(event) = core.next_event() {
            match event {
                Event::Connect { link, .. } => {
                    tries += 1;
                    core.on_closed(now, link, ConnectionError::io("nobody is there"));
                }
                Event::Untold { tried, .. } => {
                    assert_eq!(tried.len(), 1);
                    said += 1;
                }
                _ => {}
            }
        }
        now = core.wake_at().max(now);
        core.tick(now);
    }
    assert_eq!(said, 1);
    assert!((10..200).contains(&tries), "{tries}");
}
