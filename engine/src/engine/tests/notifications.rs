//! Topology notifications. A subscriber gets each change once. Its credit limits the number of
//! notifications that it may have unread.

use super::*;
use crate::engine::notifications::POLL_EVERY;
use crate::limits::{SUBSCRIPTIONS_CLIENT_MAX, SUBSCRIPTIONS_MAX};
use wire::limits::NOTIFICATION_READ_MS_MAX;
use wire::message::{PushesRead, TopologyPush, Watch, Watching};
use wire::topology::{Placement, read_nodes, read_placement};

/// The group of shard 1. Another engine hosts it, and reports the shard's leader to the engine
/// under test.
const ELSEWHERE: GroupId = GroupId(2);

/// Creates a node with three shards, two of which belong to the engine under test.
fn node() -> Node {
    Node::with(EngineConfig { engines: 2, shards: 3, ..config() })
}

fn watch(node: &mut Node, cursor: u64, credit: u32) -> u64 {
    node.send(Watch::KIND, 0, |b| Watch { cursor, credit }.encode(b));
    node.request
}

fn read(node: &mut Node, subscription: u64, cursor: u64) {
    node.send(PushesRead::KIND, 0, |b| PushesRead { subscription, cursor }.encode(b));
}

fn lead(node: &mut Node, leader: u32) {
    let leader = Some(NodeId(leader));
    node.engine.on(node.now, Input::LeaderHint { group: ELSEWHERE, leader }, &mut node.effects);
    node.pass(POLL_EVERY);
}

/// A notification: its cursor, whether it has the whole topology, its number of nodes, and the
/// leaders by shard.
type Notification = (u64, bool, usize, Vec<(u32, u32)>);

/// Returns the topology notifications that the node has sent since the last call.
fn pushed(node: &mut Node) -> Vec<Notification> {
    let pushes = node.answers().into_iter().filter(|answer| answer.kind == TopologyPush::KIND);
    let told = pushes.map(|answer| {
        let push = TopologyPush::decode(&answer.body).unwrap();
        let rows = read_placement(push.placement).unwrap();
        let leaders = rows.into_iter().map(|Placement { shard, leader, .. }| (shard, leader));
        let nodes = read_nodes(push.nodes).unwrap().len();
        (push.cursor, push.whole == 1, nodes, leaders.collect())
    });
    told.collect()
}

#[test]
fn a_subscriber_gets_the_whole_topology_and_then_its_changes() {
    let mut node = node();
    watch(&mut node, 0, 8);
    let first = pushed(&mut node);
    let (cursor, whole, nodes, leaders) = &first[0];
    assert_eq!((first.len(), *whole, *nodes), (1, true, 1));
    assert_eq!(leaders[..], [(0, 1), (1, 0), (2, 1)]);
    node.pass(Duration::from_secs(1));
    assert_eq!(pushed(&mut node), [], "nothing changed");
    lead(&mut node, 3);
    let then = pushed(&mut node);
    assert_eq!(
        (then.len(), &then[0].1, &then[0].2, &then[0].3[..]),
        (1, &false, &0, &[(1, 3)][..])
    );
    assert!(then[0].0 > *cursor, "cursors rise");
}

#[test]
fn changes_are_coalesced_while_the_credit_is_used_up() {
    let mut node = node();
    let subscription = watch(&mut node, 0, 2);
    let mut told = pushed(&mut node);
    lead(&mut node, 2);
    told.append(&mut pushed(&mut node));
    assert_eq!(told.len(), 2);
    lead(&mut node, 3);
    lead(&mut node, 4);
    assert_eq!(pushed(&mut node), [], "two are unread");
    read(&mut node, subscription, told[0].0);
    node.pass(POLL_EVERY);
    let then = pushed(&mut node);
    assert_eq!((then.len(), &then[0].3[..]), (1, &[(1, 4)][..]));
}

#[test]
fn a_stalled_subscriber_is_dropped_and_resumes_from_its_cursor() {
    let mut node = node();
    watch(&mut node, 0, 1);
    let cursor = pushed(&mut node)[0].0;
    node.pass(Duration::from_millis(2 * u64::from(NOTIFICATION_READ_MS_MAX)));
    assert_eq!(node.codes(), [], "nothing waits for it");
    lead(&mut node, 2);
    node.pass(Duration::from_millis(u64::from(NOTIFICATION_READ_MS_MAX) + 100));
    assert_eq!(node.codes(), [Some(Code::PushesUnread)]);
    lead(&mut node, 3);
    assert_eq!(node.codes(), [], "it has ended");
    watch(&mut node, cursor, 1);
    let answers = node.answers();
    assert_eq!(Watching::decode(&answers[0].body).unwrap().cursor, cursor);
    let push = TopologyPush::decode(&answers[1].body).unwrap();
    assert_eq!((push.whole, read_placement(push.placement).unwrap()[0].leader), (0, 3));
}

#[test]
fn a_cursor_from_another_run_gets_the_whole_topology() {
    let mut other = Node::with(EngineConfig { engines: 2, shards: 3, seed: 99, ..config() });
    watch(&mut other, 0, 8);
    let cursor = pushed(&mut other)[0].0;
    let mut node = node();
    watch(&mut node, cursor, 8);
    let (cursor, whole, ..) = pushed(&mut node)[0].clone();
    assert!(whole);
    // A cursor that was never issued gets the whole topology too.
    watch(&mut node, cursor + 1_000, 8);
    assert!(pushed(&mut node)[0].1);
}

#[test]
fn a_closed_connection_is_told_nothing_and_a_wrong_read_is_refused() {
    let mut node = node();
    let subscription = watch(&mut node, 0, 8);
    let cursor = pushed(&mut node)[0].0;
    read(&mut node, subscription + 100, cursor);
    read(&mut node, subscription, u64::MAX);
    assert_eq!(node.codes(), [Some(Code::BadMessage); 2]);
    node.engine.on(node.now, Input::Closed { conn: CONN }, &mut node.effects);
    lead(&mut node, 3);
    assert_eq!(pushed(&mut node), []);
    assert!(node.engine.wake_at() > node.now + POLL_EVERY, "nobody watches");
}

#[test]
fn one_connection_does_not_take_all_subscriptions_of_a_node() {
    let mut node = node();
    for _ in 0..SUBSCRIPTIONS_CLIENT_MAX {
        watch(&mut node, 0, 1);
    }
    assert_eq!(pushed(&mut node).len(), SUBSCRIPTIONS_CLIENT_MAX, "each is told");
    watch(&mut node, 0, 1);
    let answers = node.answers();
    let refused = Error::decode(&answers[0].body).unwrap();
    let (busy, no_advice) = (Code::Busy.number(), 0);
    assert_eq!((refused.code, refused.retry_ms), (busy, no_advice), "waiting does not help");
    node.open(ConnId { index: 1, generation: 1 });
    watch(&mut node, 0, 1);
    assert_eq!(pushed(&mut node).len(), 1, "another one has room");
}

#[test]
fn a_node_takes_no_more_subscriptions_than_its_limit_until_some_end() {
    let mut node = node();
    let conns = (SUBSCRIPTIONS_MAX / SUBSCRIPTIONS_CLIENT_MAX) as u32;
    for index in 1..=conns {
        node.open(ConnId { index, generation: 2 });
        for _ in 0..SUBSCRIPTIONS_CLIENT_MAX {
            watch(&mut node, 0, 1);
        }
    }
    assert_eq!(pushed(&mut node).len(), SUBSCRIPTIONS_MAX, "each is told");
    node.open(ConnId { index: conns + 1, generation: 2 });
    watch(&mut node, 0, 1);
    assert_eq!(node.codes(), [None, Some(Code::Busy)], "a welcome, and no subscription");
    let one = ConnId { index: 1, generation: 2 };
    node.engine.on(node.now, Input::Closed { conn: one }, &mut node.effects);
    watch(&mut node, 0, 1);
    assert_eq!(pushed(&mut node).len(), 1, "there is room again");
}
