//! Acking and nacking deliveries, and reading and changing stored messages.

use super::{Balancer, one_node, three_nodes};
use serde_json::{Value, json};

/// Pushes the payloads `0..count`, each in its own group. Returns their ids.
fn push(any: &Balancer, topic: &str, count: usize) -> Vec<String> {
    let draft = |at: usize| json!({ "payload": at.to_string(), "group": at.to_string() });
    let body = json!({ "messages": (0..count).map(draft).collect::<Value>() }).to_string();
    let line = format!("POST /v1/queues/{topic}/push\nContent-Type: application/json");
    member(&any.is(200, &line, &body).json(), "id")
}

/// Pops `count` messages. Returns their receipts.
fn pop(any: &Balancer, topic: &str, count: usize) -> Vec<String> {
    let mut receipts = Vec::new();
    while receipts.len() < count {
        let max = count - receipts.len();
        let line = format!("POST /v1/queues/{topic}/pop?wait=50s&visibility=5m&max={max}");
        receipts.extend(member(&any.is(200, &line, "").json(), "receipt"));
    }
    receipts
}

/// Returns the string field `name` of each message in a JSON response.
fn member(document: &Value, name: &str) -> Vec<String> {
    let messages = document["messages"].as_array().expect("it has messages");
    messages.iter().map(|it| it[name].as_str().expect("it is text").to_string()).collect()
}

fn receipts(receipts: &[String]) -> String {
    json!({ "receipts": receipts }).to_string()
}

#[test]
fn a_batch_of_acks_lists_the_receipts_that_failed() {
    let (_cluster, any) = &three_nodes();
    any.is(200, "PUT /v1/queues/acked", r#"{"partitions": 4}"#);
    push(any, "acked", 260);
    let (all, line) = (pop(any, "acked", 256), "POST /v1/queues/acked/ack-batch");
    any.is(204, line, &receipts(&all));
    any.fails(404, "message-unknown", line, &receipts(&all[..2]));
    let mixed = [pop(any, "acked", 4), vec![all[0].clone()]].concat();
    let partly = any.fails(409, "message-unknown", line, &receipts(&mixed));
    assert_eq!(partly.json()["failed"], json!([{ "receipt": all[0], "title": "message-unknown" }]));
    let stats = any.is(200, "GET /v1/queues/acked", "").json();
    assert_eq!([&stats["ready"], &stats["in_flight"]], [0, 0]);
}

#[test]
fn a_message_that_is_given_back_has_no_failure() {
    let (_cluster, any) = &one_node();
    any.is(200, "PUT /v1/queues/returned", r#"{"partitions": 1, "deliveries_max": 1}"#);
    push(any, "returned", 1);
    let line = format!("POST /v1/queues/returned/give-back?receipt={}", pop(any, "returned", 1)[0]);
    any.is(204, &line, "");
    any.fails(409, "stale-delivery", &line, "");
    let again = any.is(200, "POST /v1/queues/returned/pop", "").json();
    assert_eq!(again["messages"][0]["failures"], 0);
}

#[test]
fn cancel_and_reschedule_leave_messages_in_flight_alone() {
    let (_cluster, any) = &one_node();
    let post = |status, rest: &str| any.is(status, &format!("POST /v1/queues/later/{rest}"), "");
    any.is(200, "POST /v1/queues/later/push?tag=t", "in flight");
    pop(any, "later", 1);
    any.is(200, "POST /v1/queues/later/push?tag=t&delay=1h", "cancelled");
    let id = any.is(200, "POST /v1/queues/later/push?delay=1h", "moved").text("/messages/0/id");
    assert_eq!(post(200, "cancel?tag=t").json()["count"], 1);
    assert_eq!(post(200, "reschedule?tag=t&delay=0").json()["count"], 0);
    post(422, &format!("reschedule?id={id}&priority=1&delay=31d"));
    let peeked = any.is(200, &format!("GET /v1/queues/later/messages?id={id}"), "").json();
    assert_eq!(peeked["messages"][0]["priority"], 128);
    assert_eq!(post(200, &format!("reschedule?id={id}&priority=7&delay=0")).json()["count"], 1);
    let popped = post(200, "pop?wait=50s&max=2").json();
    assert_eq!(member(&popped, "payload"), ["moved"]);
    assert_eq!(popped["messages"][0]["priority"], 7);
}

#[test]
fn a_dead_letter_is_found_by_the_id_that_its_push_returned() {
    let (_cluster, any) = &one_node();
    any.is(200, "PUT /v1/queues/dying", r#"{"partitions": 2}"#);
    let ids = push(any, "dying", 8);
    for receipt in pop(any, "dying", 8) {
        any.is(204, &format!("POST /v1/queues/dying/reject?receipt={receipt}"), "");
    }
    let dead = |id: &str| any.is(200, &format!("GET /v1/queues/dying/dead-letters?id={id}"), "");
    for (payload, id) in ids.iter().enumerate() {
        let found = dead(id);
        assert_eq!(member(&found.json(), "payload"), [payload.to_string()]);
        assert_eq!(dead(&found.text("/messages/0/id")).text("/messages/0/first_id"), *id);
    }
    for (change, id) in [("redrive?", &ids[3]), ("purge?dead=true&", &ids[6])] {
        let line = format!("POST /v1/queues/dying/{change}id={id}");
        assert_eq!([0, 1].map(|_| any.is(200, &line, "").json()["count"].clone()), [1, 0]);
    }
    assert_eq!(any.is(200, "POST /v1/queues/dying/pop", "").text("/messages/0/first_id"), ids[3]);
    assert_eq!(any.is(200, "GET /v1/queues/dying", "").json()["dead"], 6);
}

#[test]
fn cursors_return_each_live_and_each_replayed_message_once() {
    let (_cluster, any) = &one_node();
    let read = |list: &str| {
        let (mut ids, mut from) = (Vec::new(), Some(String::new()));
        while let Some(cursor) = from {
            let page = any.is(200, &format!("GET /v1/queues/paged/{list}max=7{cursor}"), "").json();
            ids.extend(member(&page, "first_id"));
            from = page["next"].as_str().map(|next| format!("&cursor={next}"));
        }
        ids.sort();
        ids
    };
    any.is(200, "PUT /v1/queues/paged", r#"{"partitions": 3, "retain": "1h"}"#);
    let mut ids = push(any, "paged", 30);
    ids.sort();
    assert_eq!((read("messages?"), read("replay?")), (ids.clone(), Vec::new()));
    any.is(204, "POST /v1/queues/paged/ack-batch", &receipts(&pop(any, "paged", 30)));
    assert_eq!((read("messages?"), read("replay?since=1h&")), (Vec::new(), ids));
    any.until("GET /v1/queues/paged/replay?since=1ms", |it| it.json()["messages"] == json!([]));
}
