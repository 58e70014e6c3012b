//! Tests of the client core during shard splits. In a cluster of 2 shards, shard 0 splits into
//! shards 0 and 2.

use super::*;
use wire::layout::Layout;

const CHILD: u32 = 2;

/// Returns a name that maps to `shard` in a cluster of 4 shards.
fn name_in(shard: u32) -> Vec<u8> {
    let names = (0..).map(|number| format!("name-{number}").into_bytes());
    names.into_iter().find(|name| wire::name::shard(name, 2 * SHARDS) == shard).unwrap()
}

fn put(key: &[u8]) -> Op {
    let (call, version, ttl_ms, expect) = (Call::NONE, 0, 0, Expect::Any);
    Op::new(CachePut { call, version, ttl_ms, expect, key, value: b"v" })
}

impl World {
    /// Creates a client core whose session is open in shard 0, and returns it with its connection.
    fn opened() -> (World, LinkId) {
        let mut world = World::new(1);
        world.ask(ONE, 0, put(&name_in(0)));
        let sent = world.sent();
        sent.iter().for_each(|frame| drop(world.done(frame, 1)));
        while world.core.next_event().is_some() {}
        (world, sent[0].link)
    }

    fn announce(&mut self, link: LinkId, base: u32, split: u32) {
        let mut body = Vec::new();
        ShardLayout { birth: SHARDS, base, split }.encode(&mut body);
        self.hear(link, ShardLayout::KIND, 1, &body);
    }

    fn sent_of(&mut self, kind: Kind) -> Vec<Frame> {
        self.sent().into_iter().filter(|frame| frame.header.kind == kind).collect()
    }

    /// Answers each sent heartbeat, confirming the session in `shards`. Returns the end of the last
    /// lease that the core then reports for shard 0.
    fn confirm(&mut self, shards: &[u32]) -> Option<Moment> {
        let shards: Vec<u8> = shards.iter().flat_map(|shard| shard.to_le_bytes()).collect();
        let mut body = Vec::new();
        Alive { shards: &shards }.encode(&mut body);
        for beat in self.sent_of(Heartbeat::KIND) {
            self.hear(beat.link, Alive::KIND, beat.header.request, &body);
        }
        let of_parent = |event| match event {
            Event::Renewed { standing, .. } if standing.shard == 0 => Some(standing.until),
            _ => None,
        };
        std::iter::from_fn(|| self.core.next_event()).filter_map(of_parent).last()
    }

    fn beat(&mut self) {
        self.now = self.now + ms(100);
        self.core.schedule_heartbeats(self.now);
        self.core.send_heartbeats(self.now);
    }
}

#[test]
fn a_moved_call_keeps_its_sequence_and_each_half_goes_on_numbering() {
    let (mut world, link) = World::opened();
    for shard in [0, CHILD] {
        world.ask(ONE, 0, put(&name_in(shard)));
    }
    let sent = world.sent();
    world.announce(link, 2, 1);
    sent.iter().for_each(|frame| drop(world.refuse(frame, Code::Busy, 0)));
    world.pass(ms(100));
    let places = |frames: Vec<Frame>| {
        let mut places: Vec<_> = frames.iter().map(|it| (it.header.shard, it.put())).collect();
        places.sort_unstable();
        places
    };
    assert_eq!(places(world.sent_of(CachePut::KIND)), [(0, (2, 2)), (CHILD, (3, 3))]);
    // Submit both puts to shard 0, as a caller that is unaware of the split would. The second put's
    // name has moved, so the core must send that put to `CHILD`.
    for shard in [0, CHILD] {
        world.ask(ONE, 0, put(&name_in(shard)));
    }
    assert_eq!(places(world.sent()), [(0, (4, 2)), (CHILD, (4, 3))], "no opening is needed");
}

#[test]
fn a_reply_from_before_the_split_still_ends_a_moved_call() {
    let (mut world, link) = World::opened();
    world.ask(ONE, 0, put(&name_in(CHILD)));
    let sent = world.only(CachePut::KIND);
    world.announce(link, 4, 0);
    assert!(world.done(&sent, 5).unwrap().contains("shard: 2"));
    assert_eq!((world.core.calls(), world.core.layout()), (0, Layout::even(4)));
}

#[test]
fn calls_that_wait_for_room_are_sent_to_the_half_that_has_it() {
    let (mut world, link) = World::opened();
    for _ in 0..WINDOW_REPLIES_MAX - SLOTS_RESERVED {
        world.ask(ONE, 0, put(&name_in(0)));
    }
    world.sent();
    for shard in [0, CHILD] {
        world.ask(ONE, 0, put(&name_in(shard)));
    }
    assert_eq!(world.sent(), []);
    world.announce(link, 2, 1);
    assert_eq!(world.only(CachePut::KIND).header.shard, CHILD);
}

#[test]
fn the_lease_of_a_parent_lasts_only_while_its_child_confirms_too() {
    let (mut world, link) = World::opened();
    let inherited = world.core.until(ONE, 0).unwrap();
    world.announce(link, 2, 1);
    assert_eq!(world.core.until(ONE, CHILD), Some(inherited));
    world.beat();
    assert_eq!(world.confirm(&[0]), Some(inherited));
    world.beat();
    assert_eq!(world.confirm(&[CHILD]), Some(inherited + ms(100)), "the parent's own is older");
    assert_eq!(world.core.until(ONE, CHILD), Some(inherited + ms(200)));
}

#[test]
fn an_opening_that_was_in_flight_is_sent_to_the_child_without_a_call() {
    let mut world = World::new(1);
    world.ask(ONE, 0, put(&name_in(0)));
    let sent = world.sent();
    world.announce(sent[0].link, 2, 1);
    sent.iter().for_each(|frame| drop(world.done(frame, 1)));
    world.pass(ms(1));
    let opening = world.only(SessionOpen::KIND);
    assert_eq!(opening.header.shard, CHILD);
    world.done(&opening, 0);
    assert_eq!(world.core.until(ONE, CHILD), world.core.until(ONE, 0));
}

#[test]
fn a_nameless_call_for_a_moved_name_is_done_again_in_the_child() {
    let (mut world, link) = World::opened();
    let renew = Op::new(OwnerRenew { call: Call::NONE, owner: [9; 16] });
    let ask = CallRequest::new(renew, Recipient::Caller(Slots::default().open()));
    let (limit, caller) = (ms(5_000), Caller::Waits);
    let order = Submission { ask, session: ONE, shard: None, limit, bound: None, caller };
    world.core.submit_for(world.now, order, &name_in(CHILD));
    let first = world.only(OwnerRenew::KIND);
    world.announce(link, 2, 1);
    let second = world.only(OwnerRenew::KIND);
    assert_eq!((first.header.shard, second.header.shard, &first.body), (0, CHILD, &second.body));
    assert_eq!(world.done(&first, 0), None, "the parent may have done it after the split");
    assert!(world.done(&second, 0).is_some());
}

#[test]
fn a_session_that_is_being_closed_is_closed_in_the_child_too() {
    let (mut world, link) = World::opened();
    world.core.begin_shutdown(world.now, ms(500));
    assert_eq!(world.only(SessionClose::KIND).header.shard, 0);
    world.announce(link, 2, 1);
    assert_eq!(world.only(SessionClose::KIND).header.shard, CHILD);
}

#[test]
fn a_topology_from_a_node_that_knows_fewer_splits_takes_none_back() {
    let (mut world, link) = World::opened();
    world.announce(link, 4, 1);
    world.core.set_leader(world.now, 0, 0);
    world.pass(ms(300));
    let fetch = world.sent_of(Topology::KIND).remove(0);
    world.hear(fetch.link, TopologyReply::KIND, fetch.header.request, &topology(1));
    let map = world.core.map().unwrap();
    assert_eq!((map.layout(), map.placement[&4].leader), (Layout::even(4).next(), 1));
    assert!(world.core.bytes_of(link).is_some(), "the connection stays");
}

#[test]
fn a_layout_that_no_split_leads_to_ends_the_connection() {
    let (mut world, link) = World::opened();
    world.announce(link, 6, 0);
    assert_eq!(world.core.layout(), Layout::even(SHARDS));
    assert!(world.core.bytes_of(link).is_none());
}

#[test]
fn a_near_cache_drops_a_parent_s_entries_and_fills_and_polls_the_child() {
    let (now, key) = (Moment(1_000_000), name_in(CHILD));
    let mut entries = CachedEntries::new([1; 16], usize::MAX);
    entries.on_layout(Layout::even(SHARDS));
    let epoch = entries.follow(now, 0).epoch;
    let invalidations = CacheNews { tenure: 1, lease_ms: 500, last: 0, keys: &[] };
    entries.on_invalidations(now, (0, epoch, now), &invalidations).unwrap();
    let (cached, _) = entries.begin_fill(now, 0, &key);
    entries.on_filled(cached, 7, u64::MAX, b"v");
    let (in_flight, _) = entries.begin_fill(now, 0, &key);
    assert!(entries.get(now, &key).is_some());
    assert_eq!(entries.on_layout(Layout::even(4)), [CHILD]);
    entries.on_filled(in_flight, 7, u64::MAX, b"v");
    assert!(entries.get(now, &key).is_none());
    assert!(entries.is_followed(now, CHILD) && entries.follow(now, CHILD).epoch > epoch);
}
