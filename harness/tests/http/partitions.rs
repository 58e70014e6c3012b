//! Tests of pops and keyed pushes on topics with several partitions.

use super::{Balancer, one_node, start, three_nodes};
use fixture::Setup;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use wire::queues::partition;

fn configure(any: &Balancer, topic: &str, partitions: u32) {
    let policy = json!({ "partitions": partitions }).to_string();
    any.is(200, &format!("PUT /v1/queues/{topic}"), &policy);
}

/// Returns strings that hash to partition `wanted` out of `partitions`, for use as group names or
/// deduplication ids.
fn keys(wanted: u32, partitions: u32) -> impl Iterator<Item = String> {
    let all = (0..).map(|it: u32| it.to_string());
    all.filter(move |it| partition::of(it.as_bytes(), partitions) == wanted)
}

/// Builds `count` ungrouped messages for each partition. A message's deduplication id selects its
/// partition.
fn spread(partitions: u32, count: usize, priority: u8) -> Vec<Value> {
    let draft = |key| json!({ "payload": key, "dedup": key, "priority": priority });
    (0..partitions).flat_map(|it| keys(it, partitions).take(count)).map(draft).collect()
}

fn push(any: &Balancer, topic: &str, header: &str, drafts: &[Value]) -> Vec<Value> {
    let line = format!("POST /v1/queues/{topic}/push\nContent-Type: application/json{header}");
    messages(&any.is(200, &line, &json!({ "messages": drafts }).to_string()).json())
}

fn pop(any: &Balancer, topic: &str, query: &str) -> Vec<Value> {
    messages(&any.is(200, &format!("POST /v1/queues/{topic}/pop?{query}"), "").json())
}

fn messages(document: &Value) -> Vec<Value> {
    document["messages"].as_array().expect("it has messages").clone()
}

fn each(messages: &[Value], member: &str) -> Vec<Value> {
    messages.iter().map(|it| it[member].clone()).collect()
}

fn partitions(messages: &[Value]) -> BTreeSet<u32> {
    let id = |it: &Value| it["id"].as_str()?.parse::<client::topic::MessageId>().ok();
    messages.iter().map(|it| id(it).expect("it has an id").partition).collect()
}

#[test]
fn a_pop_fills_its_batch_with_the_most_urgent_messages_of_all_partitions() {
    let (_cluster, any) = &one_node();
    configure(any, "urgent", 8);
    let mut drafts = spread(8, 3, 200);
    for (at, priority) in [(2, 5), (11, 1), (12, 9), (23, 3)] {
        drafts[at]["priority"] = priority.into();
    }
    push(any, "urgent", "", &drafts);
    assert_eq!(each(&pop(any, "urgent", ""), "priority"), [1]);
    assert_eq!(each(&pop(any, "urgent", "max=5"), "priority"), [3, 5, 9, 200, 200]);
    assert_eq!(pop(any, "urgent", "max=256").len(), 18);
    any.is(204, "POST /v1/queues/urgent/pop", "");
}

#[test]
fn equal_partitions_take_turns() {
    let (_cluster, any) = &one_node();
    configure(any, "equal", 6);
    push(any, "equal", "", &spread(6, 6, 128));
    let popped: Vec<_> = (0..6).flat_map(|_| pop(any, "equal", "")).collect();
    assert_eq!(partitions(&popped).len(), 6);
}

#[test]
fn an_urgent_message_that_waits_for_its_group_starves_no_partition() {
    let (_cluster, any) = &one_node();
    configure(any, "blocked", 2);
    let urgent = json!({ "payload": "", "group": keys(0, 2).next(), "priority": 0 });
    push(any, "blocked", "", &[urgent.clone(), urgent]);
    assert_eq!(each(&pop(any, "blocked", ""), "priority"), [0]);
    push(any, "blocked", "", &spread(2, 4, 128));
    let popped: Vec<_> = (0..2).flat_map(|_| pop(any, "blocked", "")).collect();
    assert_eq!(partitions(&popped).len(), 2);
}

#[test]
fn a_suspect_is_delivered_alone_and_in_its_turn() {
    let (_cluster, any) = &one_node();
    configure(any, "suspect", 2);
    push(any, "suspect", "", &[json!({ "payload": "poison" })]);
    pop(any, "suspect", "visibility=1ms");
    any.until("GET /v1/queues/suspect", |it| it.json()["ready"] == 1);
    push(any, "suspect", "", &spread(2, 10, 128));
    let mut batches = [0, 1].map(|_| each(&pop(any, "suspect", "max=4"), "payload"));
    batches.sort_by_key(Vec::len);
    assert_eq!(batches[0], ["poison"]);
    assert_eq!(batches[1].len(), 4);
}

#[test]
fn a_batch_from_several_partitions_has_at_most_1_mib() {
    let (_cluster, any) = &one_node();
    configure(any, "large", 4);
    let mut drafts = spread(4, 1, 128);
    drafts[0]["priority"] = 0.into();
    drafts[1..].iter_mut().for_each(|it| it["payload"] = "x".repeat(400 << 10).into());
    drafts.chunks(1).for_each(|draft| drop(push(any, "large", "", draft)));
    assert_eq!(pop(any, "large", "max=4").len(), 3);
    assert_eq!(each(&pop(any, "large", "max=4&wait=50s"), "failures"), [0]);
}

#[test]
fn a_node_follows_a_topic_that_changed_through_another() {
    let (_cluster, any) = &three_nodes();
    let stale = any.node(1);
    let other = any.node(2);
    let last = |count| [json!({ "payload": "", "dedup": keys(count - 1, count).next() })];
    for count in [2, 5] {
        stale.is(204, "POST /v1/queues/changing/pop", "");
        configure(&other, "changing", count);
        let id = each(&push(&other, "changing", "", &last(count)), "id");
        assert_eq!(each(&pop(&stale, "changing", ""), "id"), id);
    }
    let mut poll = stale.begin("POST /v1/queues/changing/pop?wait=50s");
    other.until("GET /v1/queues/changing", |it| it.json()["waiters"] == 5);
    configure(&other, "changing", 9);
    let id = each(&push(&other, "changing", "", &last(9)), "id");
    assert_eq!(each(&messages(&poll.answer().expect("it is answered").json()), "id"), id);
    // The node `stale` last saw 9 partitions. Delete the topic through `other`, and then recreate
    // it with 3. After each change, a push through `stale` must use the current partition count.
    other.is(204, "DELETE /v1/queues/changing", "");
    assert_eq!(partitions(&push(&stale, "changing", "", &last(9))), [0].into());
    configure(&other, "changing", 3);
    assert_eq!(partitions(&push(&stale, "changing", "", &last(3))), [2].into());
    assert_eq!(pop(&other, "changing", "max=9").len(), 2);
}

#[test]
fn a_keyed_batch_keeps_its_order_and_its_ids_when_the_topic_grows() {
    let (_cluster, any) = &three_nodes();
    let drafts: Vec<_> = (0..10).map(|it| json!({ "payload": it.to_string() })).collect();
    let push = |key: u32| push(any, "keyed", &format!("\nIdempotency-Key: {key}"), &drafts);
    let push_new = |key| {
        let ids = push(key);
        assert_eq!(partitions(&ids).len(), 1);
        assert_eq!(
            each(&pop(any, "keyed", "max=20&visibility=1h"), "payload"),
            each(&drafts, "payload")
        );
        each(&ids, "id")
    };
    configure(any, "keyed", 2);
    let mut ids: Vec<_> = (0..4).map(push_new).collect();
    configure(any, "keyed", 16);
    ids.extend((4..8).map(push_new));
    assert_eq!((0..8).map(|key| each(&push(key), "id")).collect::<Vec<_>>(), ids);
    any.is(204, "POST /v1/queues/keyed/pop", "");
}

#[test]
fn a_retry_of_a_coalesced_push_queues_nothing() {
    let (_cluster, any) = &three_nodes();
    let line = "POST /v1/queues/coalesced/push?group=g&unique=coalesce\nIdempotency-Key:";
    let push = |key| any.is(200, &format!("{line} {key}"), "x").json();
    let (_, coalesced) = (push("a"), push("b"));
    let receipt = any.is(200, "POST /v1/queues/coalesced/pop", "").text("/messages/0/receipt");
    any.is(204, &format!("POST /v1/queues/coalesced/ack?receipt={receipt}"), "");
    assert_eq!(push("b"), coalesced);
    any.is(204, "POST /v1/queues/coalesced/pop", "");
}

#[test]
fn a_keyed_batch_from_below_level_15_is_recognised_above_it() {
    let (mut cluster, any) = start(Setup::failover(3).level_max(14));
    let drafts = vec![json!({ "payload": "" }); 20];
    let push = |topic, key: u32| push(&any, topic, &format!("\nIdempotency-Key: {key}"), &drafts);
    ["old", "new"].into_iter().for_each(|topic| configure(&any, topic, 8));
    let before = push("old", 0);
    assert!(partitions(&before).len() > 1);
    for node in 1..=3 {
        cluster.stop_node(node).expect("it ends");
        cluster.restart(node, &["--level-max", "15"]).expect("it starts");
        cluster.wait_leaders().expect("each shard has a leader");
    }
    // Wait until every shard is at feature level 15. From that level on, a batch with an
    // `Idempotency-Key` goes to a single partition, so the loop detects the level by pushing until
    // 20 batches in a row do so.
    let mut keys = 0..;
    wait::until("every shard is at level 15", || {
        keys.by_ref().take(20).all(|key| partitions(&push("new", key)).len() == 1)
    });
    assert_eq!(each(&push("old", 0), "id"), each(&before, "id"));
    assert_eq!(any.is(200, "GET /v1/queues/old", "").json()["ready"], 20);
}
