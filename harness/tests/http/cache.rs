//! Tests of the HTTP API's cache operations.

use super::{Balancer, event, one_node, three_nodes};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The number of keys that fills two pages of a listing.
const MANY: usize = 1_800;
const BATCH: &str = "POST /v1/cache/-/batch";

fn left_ms(any: &Balancer, key: &str) -> Option<u64> {
    let line = format!("GET /v1/cache/{key}?with_ttl=true\nAccept: application/json");
    let read = any.is(200, &line, "");
    let left_ms = read.header("tercet-left-ms").map(|it| it.parse().expect("it is a number"));
    assert_eq!(read.json()["left_ms"].as_u64(), left_ms);
    left_ms
}

/// Reads `keys`, and returns the value of each, or null for a missing key.
fn values(any: &Balancer, keys: &[&str]) -> Value {
    let read = any.is(200, "POST /v1/cache/-/get", &json!({ "keys": keys }).to_string()).json();
    read["lines"].as_array().into_iter().flatten().map(|line| line["value"].clone()).collect()
}

#[test]
fn a_deletion_by_prefix_continues_at_its_cursor_and_spares_other_keys() {
    let (_cluster, any) = &one_node();
    put_many(any);
    any.is(200, "PUT /v1/cache/man", "kept");
    let (mut count, mut requests, mut from) = (0, 0, Some(String::new()));
    while let Some(cursor) = from {
        let done = any.is(200, &format!("DELETE /v1/cache?prefix=many{cursor}"), "").json();
        count += done["count"].as_u64().expect("it has a count");
        (requests, from) = (requests + 1, done["next"].as_str().map(|it| format!("&cursor={it}")));
    }
    assert_eq!((count, requests), (MANY as u64, 2));
    let left = any.is(200, "GET /v1/cache?prefix=man", "").json();
    assert_eq!(left["lines"].as_array().map(Vec::len), Some(1));
}

#[test]
fn a_put_takes_the_ttl_of_its_namespace_until_the_policy_is_removed() {
    let (_cluster, any) = &one_node();
    let namespace = |method: &str| format!("{method} /v1/cache/-/namespaces/brief");
    any.is(200, &namespace("PUT"), r#"{"ttl": "1h"}"#);
    assert_eq!(any.is(200, &namespace("GET"), "").text("/ttl"), "1h");
    any.is(200, "PUT /v1/cache/brief/a", "x");
    any.is(204, &namespace("DELETE"), "");
    assert_eq!(any.is(200, &namespace("GET"), "").text("/ttl"), "0ms");
    any.is(200, "PUT /v1/cache/brief/b", "x");
    assert!(left_ms(any, "brief/a") > Some(3_000_000));
    assert_eq!(left_ms(any, "brief/b"), None);
}

#[test]
fn a_touch_replaces_the_ttl_and_an_append_keeps_it() {
    let (_cluster, any) = &three_nodes();
    any.fails(404, "key-unknown", "POST /v1/cache/diary/1/touch?ttl=1h", "");
    any.fails(404, "key-unknown", "GET /v1/cache/diary/1?with_ttl=true", "");
    any.is(200, "POST /v1/cache/diary/1/append", "a");
    any.is(200, "POST /v1/cache/diary/1/touch?ttl=1h", "");
    let append = "POST /v1/cache/diary/1/append\nIdempotency-Key: 1";
    let [first, again] = [0, 1].map(|_| any.is(200, append, "b").text("/version"));
    assert_eq!(first, again);
    assert!(left_ms(any, "diary/1").is_some_and(|left| (3_000_000..=3_600_001).contains(&left)));
    any.is(200, "POST /v1/cache/diary/1/touch", "");
    assert_eq!((left_ms(any, "diary/1"), values(any, &["diary/1"])), (None, json!(["ab"])));
}

#[test]
fn several_keys_are_read_in_the_order_of_the_request() {
    let (_cluster, any) = &one_node();
    for (key, value) in [("%7Bm%7D1", "1"), ("%7Bm%7D2", "2"), ("m3", "3"), ("m4", "4")] {
        any.is(200, &format!("PUT /v1/cache/{key}"), value);
    }
    let read = values(any, &["m4", "{m}2", "none", "m3", "{m}0", "{m}1", "m4"]);
    assert_eq!(read, json!(["4", "2", null, "3", null, "1", "4"]));
    for key in ["m5", "m6"] {
        any.is(200, &format!("PUT /v1/cache/{key}"), &"x".repeat(600_000));
    }
    any.fails(413, "too-large", "POST /v1/cache/-/get", r#"{"keys": ["m5", "m6"]}"#);
}

#[test]
fn a_batch_applies_all_its_writes_or_none() {
    let (_cluster, any) = &one_node();
    let version = any.is(200, "PUT /v1/cache/%7Bb%7Dold", "x").text("/version");
    any.is(200, "PUT /v1/cache/%7Bb%7Dtouched", "x");
    let body = |version: &str| {
        json!({ "writes": [
            { "op": "put", "key": "{b}new", "value": "eQ==", "encoding": "base64", "if_absent": true },
            { "op": "increment", "key": "{b}sum", "by": "25" },
            { "op": "touch", "key": "{b}touched", "ttl": "1h" },
            { "op": "check", "key": "{b}none", "if_absent": true },
            { "op": "delete", "key": "{b}old", "if_version": version },
        ] })
        .to_string()
    };
    let keys = ["{b}new", "{b}sum", "{b}old"];
    let refused = any.fails(412, "version-mismatch", BATCH, &body("1"));
    assert_eq!(
        (refused.json()["write"].as_u64(), refused.text("/version")),
        (Some(4), version.clone())
    );
    assert_eq!(values(any, &keys), json!([null, null, "x"]));
    any.is(204, BATCH, &body(&version));
    assert_eq!(values(any, &keys), json!(["y", "25", null]));
    assert!(left_ms(any, "%7Bb%7Dtouched").is_some());
}

#[test]
fn a_batch_under_a_stale_fence_writes_nothing() {
    let (_cluster, any) = &one_node();
    let grant = any.is(200, "POST /v1/locks/%7Bg%7D", "");
    let line = format!("{BATCH}\nTercet-Lock: {{g}}\nTercet-Fence: {}", grant.text("/fence"));
    let (add, put) = (
        json!({ "op": "increment", "key": "{g}sum" }),
        json!({ "op": "put", "key": "{g}by", "value": "me" }),
    );
    any.fails(422, "bad-message", &line, &json!({ "writes": [add] }).to_string());
    let body = json!({ "writes": [add, put] }).to_string();
    any.is(204, &line, &body);
    any.is(204, &format!("POST /v1/locks/%7Bg%7D/release?token={}", grant.text("/token")), "");
    any.fails(412, "guard-stale", &line, &body);
    assert_eq!(values(any, &["{g}sum"]), json!(["1"]));
}

#[test]
fn a_batch_with_a_bad_write_names_it() {
    let (_cluster, any) = &one_node();
    for (status, write, says) in [
        (422, json!({ "op": "increment", "key": "{w}b", "if_version": "1" }), "if_version"),
        (422, json!({ "op": "put", "key": "{w}b" }), "needs a value"),
        (422, json!({ "op": "check", "key": "{w}b" }), "needs if_version"),
        (422, json!({ "op": "delete", "key": "{w}a" }), "twice"),
        (422, json!({ "op": "increment", "key": "{x}b" }), "batch-apart"),
        (412, json!({ "op": "check", "key": "{w}b", "if_version": "1" }), "key-unknown"),
    ] {
        let body = json!({ "writes": [{ "op": "increment", "key": "{w}a" }, write] }).to_string();
        let refused = any.is(status, BATCH, &body);
        assert!(refused.text("/detail").contains(says), "{}", refused.text("/detail"));
        assert_eq!(refused.json()["write"], 1);
    }
    assert_eq!(values(any, &["{w}a"]), json!([null]));
}

#[test]
fn a_full_namespace_that_never_evicts_refuses_writes() {
    let (_cluster, any) = &one_node();
    let set = "PUT /v1/cache/-/namespaces/kept\nContent-Type: application/json";
    any.fails(422, "budget-unfit", set, r#"{"eviction": "lru"}"#);
    any.is(200, set, r#"{"eviction": "auto", "budget_bytes": "200"}"#);
    assert_eq!(any.is(200, "GET /v1/cache/-/namespaces/kept", "").text("/eviction"), "auto");
    any.is(200, set, r#"{"eviction": "never", "budget_bytes": "200"}"#);
    assert_eq!(any.is(200, set, r#"{"ttl": "1h"}"#).text("/eviction"), "never");
    any.is(200, "PUT /v1/cache/kept%2F%7Bk%7D1", "x");
    any.fails(429, "state-full", "PUT /v1/cache/kept%2F%7Bk%7D2", "x");
    let all = any.is(200, "GET /v1/cache/-/namespaces", "");
    assert_eq!(all.text("/namespaces/0/policy/eviction"), "never");
    any.fails(422, "budget-unfit", "DELETE /v1/cache/-/namespaces/kept", "");
}

#[test]
fn a_key_may_contain_a_plain_slash() {
    let (_cluster, any) = &one_node();
    assert_eq!(any.is(200, "PUT /v1/cache/path/to//it/", "1").text("/key"), "path/to//it/");
    assert_eq!(any.is(200, "POST /v1/cache/path/to//it//increment", "").text("/value"), "2");
    assert_eq!(any.is(200, "GET /v1/cache/path%2Fto%2F%2Fit%2F", "").body, b"2");
    any.is(204, "DELETE /v1/cache/path/to//it/", "");
    for operation in ["increment", "append", "touch"] {
        any.fails(405, "unknown-kind", &format!("PUT /v1/cache/path/{operation}"), "x");
        let written = any.is(200, &format!("PUT /v1/cache/path%2F{operation}"), "x");
        assert_eq!(written.text("/key"), format!("path/{operation}"));
        any.is(200, &format!("PUT /v1/cache/{operation}"), "1");
    }
    assert_eq!(any.is(200, "POST /v1/cache/path/append/append", "y").text("/key"), "path/append");
    assert_eq!(any.is(200, "POST /v1/cache/-/increment", "").text("/value"), "1");
    assert_eq!(any.is(200, "PUT /v1/cache/-%2Fwatch", "x").text("/key"), "-/watch");
}

#[test]
fn a_repeated_write_is_done_once() {
    let (_cluster, any) = &three_nodes();
    let add = |key: u32| {
        any.is(200, &format!("POST /v1/cache/sum/increment?by=5\nIdempotency-Key: {key}"), "")
    };
    let at_once = std::thread::scope(|scope| {
        [1; 6].map(|key| scope.spawn(move || add(key))).map(|it| it.join())
    });
    assert!(at_once.into_iter().all(|it| it.expect("it is answered").text("/value") == "5"));
    assert_eq!([2, 1].map(|key| add(key).text("/value")), ["10", "5"]);
    let put = "PUT /v1/cache/first\nIf-None-Match: *\nIdempotency-Key: 1";
    let version = any.is(200, put, "mine").text("/version");
    any.is(200, "PUT /v1/cache/first", "later");
    assert_eq!(any.is(200, put, "mine").text("/version"), version);
    assert_eq!(any.is(200, "GET /v1/cache/first", "").body, b"later");
}

#[test]
fn a_stale_fence_writes_nothing() {
    let (_cluster, any) = &one_node();
    let grant = any.is(200, "POST /v1/locks/%7Bf%7Dlock", "");
    let put = format!(
        "PUT /v1/cache/%7Bf%7Dline\nTercet-Lock: {{f}}lock\nTercet-Fence: {}",
        grant.text("/fence")
    );
    any.is(200, &put, "in time");
    any.is(204, &format!("POST /v1/locks/%7Bf%7Dlock/release?token={}", grant.text("/token")), "");
    any.fails(412, "guard-stale", &put, "late");
}

#[test]
fn a_node_s_copy_is_never_older_than_a_write_at_another() {
    let (_cluster, any) = &three_nodes();
    for value in ["1", "2", "3"] {
        any.is(200, "PUT /v1/cache/hot", value);
        for _ in 0..7 {
            assert_eq!(any.is(200, "GET /v1/cache/hot?freshness=near", "").body, value.as_bytes());
        }
    }
}

#[test]
fn a_watch_tells_each_change_in_order() {
    let (_cluster, any) = &one_node();
    let mut watch = any.begin("GET /v1/cache/-/watch?prefix=seen/");
    assert_eq!(watch.head().expect("it is answered").status, 200);
    assert!(event(&mut watch).starts_with("event: ready\n"));
    any.is(200, "PUT /v1/cache/seen%2Fit", "two\nlines");
    let written = event(&mut watch);
    assert!(
        written.contains(r#""became":"written""#) && written.contains(r"two\nlines"),
        "{written}"
    );
    any.is(204, "DELETE /v1/cache/seen%2Fit", "");
    assert!(event(&mut watch).contains(r#""became":"deleted""#));
}

fn id_of(event: &str) -> &str {
    event.lines().find_map(|line| line.strip_prefix("id: ")).expect("the event has an id")
}

#[test]
fn a_watch_resumes_at_another_node_without_a_gap() {
    let (_cluster, any) = &three_nodes();
    let (mut header, mut seen) = (String::new(), BTreeSet::new());
    // Round 0 writes six keys, in several shards. Each later round resumes the watch from the last
    // event id, reads one change, and drops the stream. No change may be missed or repeated.
    for round in 0..=6 {
        let mut watch = any.begin(&format!("GET /v1/cache/-/watch?prefix=resumed/{header}"));
        assert_eq!(watch.head().expect("it is answered").status, 200);
        let mut last = event(&mut watch);
        assert!(last.contains(&format!("\"resumed\":{}", round > 0)), "{last}");
        if round == 0 {
            (0..6).for_each(|key| drop(any.is(200, &format!("PUT /v1/cache/resumed/{key}"), "x")));
        } else {
            last = event(&mut watch);
            assert!(last.starts_with("event: change\ndata: "), "{last}");
            assert!(seen.insert(last.lines().nth(1).map(String::from)), "repeated: {last}");
        }
        header = format!("\nLast-Event-ID: {}", id_of(&last));
    }
}

#[test]
fn a_watch_that_cannot_be_resumed_is_refused() {
    let (_cluster, any) = &one_node();
    let line = "GET /v1/cache/-/watch?prefix=resumed/\nLast-Event-ID:";
    any.fails(422, "bad-message", &format!("{line} 17"), "");
    let of_another_cluster = format!("{line} 0000000000000001:0:1_1_1_");
    any.fails(409, "changes-forgotten", &of_another_cluster, "");
    let ended = any.is(200, &format!("{of_another_cluster}\nAccept: text/event-stream"), "").body;
    let ended = String::from_utf8(ended).expect("events are text");
    assert!(ended.starts_with("event: problem\n") && id_of(&ended).is_empty(), "{ended}");
}

#[test]
fn a_scan_gives_every_key_over_its_pages() {
    let (_cluster, any) = &one_node();
    put_many(any);
    let (mut keys, mut pages, mut from) = (BTreeSet::new(), 0, Some(String::new()));
    while let Some(cursor) = from {
        let page = any.is(200, &format!("GET /v1/cache?prefix=many{cursor}"), "").json();
        keys.extend(
            page["lines"].as_array().into_iter().flatten().map(|line| line["key"].to_string()),
        );
        (pages, from) = (pages + 1, page["next"].as_str().map(|next| format!("&cursor={next}")));
    }
    assert_eq!((keys.len(), pages), (MANY, 2));
}

/// Writes [`MANY`] keys, pipelined over 10 connections at a time.
fn put_many(any: &Balancer) {
    for first in (0..MANY).step_by(100) {
        let mut many: Vec<_> = (0..10).map(|_| any.connect()).collect();
        for line in first..first + 100 {
            many[line % 10]
                .send(&format!("PUT /v1/cache/many{line}"), b"x")
                .expect("the node reads");
        }
        (0..100)
            .for_each(|line| assert_eq!(many[line % 10].answer().expect("it answers").status, 200));
    }
}
