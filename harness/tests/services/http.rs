//! Locks, queues and the cache through HTTP. Each request goes to the next node in turn.

use super::three_nodes;
use crate::common::balancer::Balancer;

const JSON: &str = "\nContent-Type: application/json";

#[test]
fn a_lock_is_acquired_renewed_and_released_at_different_nodes() {
    let cluster = three_nodes();
    use_a_lock(&Balancer::of(&cluster));
}

#[test]
fn a_long_poll_gets_what_is_pushed_later_and_an_ack_ends_it() {
    let cluster = three_nodes();
    let any = Balancer::of(&cluster);
    any.is(204, "POST /v1/queues/mail/pop", "");
    let mut poll = any.begin("POST /v1/queues/mail/pop\nPrefer: wait=50");
    any.until("GET /v1/queues/mail", |answer| answer.json()["waiters"] == 1);
    let draft =
        r#"{"messages": [{"payload": "/wA=", "encoding": "base64", "headers": {"to": "eve"}}]}"#;
    let id = any
        .is(200, &format!("POST /v1/queues/mail/push?priority=3{JSON}"), draft)
        .text("/messages/0/id");
    let popped = poll.answer().expect("it is answered");
    let printed = ["id", "payload", "encoding", "headers/to"]
        .map(|it| popped.text(&format!("/messages/0/{it}")));
    assert_eq!(printed, [&*id, "/wA=", "base64", "eve"]);
    assert_eq!(popped.json()["messages"][0]["priority"], 3);
    let ack = format!("POST /v1/queues/mail/ack?receipt={}", popped.text("/messages/0/receipt"));
    any.is(204, &ack, "");
    any.fails(404, "message-unknown", &ack, "");
}

#[test]
fn a_version_is_an_etag_and_a_stale_one_writes_nothing() {
    let cluster = three_nodes();
    let any = Balancer::of(&cluster);
    any.fails(404, "key-unknown", "GET /v1/cache/price", "");
    let first = any.is(200, "PUT /v1/cache/price\nIf-None-Match: *", "19");
    let (tag, version) = (first.header("etag").expect("it has one"), first.text("/version"));
    assert_eq!(tag, format!("\"{version}\""));
    any.fails(412, "version-mismatch", "PUT /v1/cache/price\nIf-None-Match: *", "20");
    any.is(304, &format!("GET /v1/cache/price\nIf-None-Match: \"1\", {tag}"), "");
    let second =
        any.is(200, &format!("PUT /v1/cache/price\nIf-Match: {tag}"), "21").text("/version");
    let stale =
        any.fails(412, "version-mismatch", &format!("DELETE /v1/cache/price\nIf-Match: {tag}"), "");
    assert_eq!(stale.text("/version"), second);
    let read = any.is(
        200,
        &format!("GET /v1/cache/price?freshness=version:{second}\nAccept: application/json"),
        "",
    );
    assert_eq!(read.text("/value"), "21");
    assert_eq!(any.is(200, "HEAD /v1/cache/price", "").header("content-length"), Some("2"));
    any.is(204, "DELETE /v1/cache/price", "");
    any.fails(404, "key-unknown", "DELETE /v1/cache/price", "");
}

/// Acquires, inspects, renews, releases and breaks a lock.
pub fn use_a_lock(any: &Balancer) {
    let name = "bill%2F%7B1%7D%FF";
    let grant = any.is(200, &format!("POST /v1/locks/{name}?note=nightly+run"), "");
    let (fence, token) = (grant.text("/fence"), grant.text("/token"));
    assert_eq!(
        (grant.header("tercet-fence"), &*grant.text("/name")),
        (Some(&*fence), "bill/{1}%FF")
    );
    assert_eq!(
        any.fails(409, "lock-held", &format!("POST /v1/locks/{name}"), "").text("/fence"),
        fence
    );
    assert!(
        any.is(200, &format!("GET /v1/locks/{name}"), "")
            .text("/held/0/note")
            .ends_with("nightly run")
    );
    assert_eq!(any.is(200, "GET /v1/locks?prefix=bill/", "").text("/locks/0/holder/fence"), fence);
    any.is(204, &format!("POST /v1/locks/{name}/renew?token={token}"), "");
    any.is(204, &format!("POST /v1/locks/{name}/release?token={token}"), "");

    let next = any.is(200, &format!("POST /v1/locks/{name}"), "");
    assert!(next.text("/fence").parse::<u64>().ok() > fence.parse().ok());
    any.is(200, &format!("POST /v1/locks/{name}/break?reason=stuck"), "");
    any.fails(
        409,
        "taken",
        &format!("POST /v1/locks/{name}/renew?token={}", next.text("/token")),
        "",
    );
}
