//! Tests of a leader's behaviour when cache writes outpace eviction.

use super::*;

const BUDGET: u64 = 1 << 20;

fn put(node: &mut Node, key: &str, value: &[u8]) {
    let mut put = put_of(SESSION, node.request + 1, key.as_bytes(), value);
    put.call.answered_below = put.call.sequence.saturating_sub(100).max(1);
    node.send(CachePut::KIND, 0, |b| put.encode(b));
}

fn value_of(node: &mut Node, key: &str) -> Option<Vec<u8>> {
    node.send(CacheGet::KIND, 0, |b| CacheGet { key: key.as_bytes() }.encode(b));
    let answer = node.answers().pop().unwrap();
    (answer.kind == Value::KIND).then(|| Value::decode(&answer.body).unwrap().value.to_vec())
}

fn cache_bytes(node: &Node) -> u64 {
    node.engine.shards()[1].state().status().cache_bytes
}

/// Starts a node, writes and reads the key "hot", and then writes about three times the cache's
/// budget. Returns before eviction catches up.
fn outrun() -> Node {
    let mut node = Node::with(EngineConfig { cache_bytes_max: BUDGET, ..config() });
    put(&mut node, "hot", b"first");
    // A new leader delays eviction until it has seen which keys are read, so let that time pass.
    for _ in 0..4 {
        node.send(Heartbeat::KIND, 0, |b| Heartbeat { session: SESSION }.encode(b));
        node.pass(Duration::from_millis(300));
    }
    assert!(value_of(&mut node, "hot").is_some());
    (0..30).for_each(|number| put(&mut node, &format!("page{number}"), &[0; 100_000]));
    while cache_bytes(&node) < BUDGET {
        node.half_turn();
    }
    node
}

#[test]
fn writes_wait_in_their_order_until_eviction_has_caught_up() {
    let mut node = outrun();
    let last = |node: &Node| node.engine.shards()[1].raft().last_index();
    let before = last(&node);
    put(&mut node, "hot", b"second");
    put(&mut node, "hot", b"third");
    assert_eq!(last(&node), before, "nothing is proposed");
    node.pass(Duration::from_millis(30));
    assert_eq!(node.codes(), [None; 32]);
    assert_eq!(value_of(&mut node, "hot").as_deref(), Some(&b"third"[..]));
    assert!(cache_bytes(&node) <= BUDGET);
}

#[test]
fn a_leader_wakes_by_itself_to_evict_and_spares_what_is_read() {
    let mut node = outrun();
    assert!(node.engine.shards()[1].wake_at() <= node.now);
    node.turn();
    assert!(cache_bytes(&node) <= BUDGET && node.engine.shards()[1].wake_at() > node.now);
    assert!(value_of(&mut node, "hot").is_some());
}
