//! Tests that an HTTP caller's locks, waits and retries stay correct when its requests reach
//! different nodes, or when the node that serves a request dies.

use super::locks::waiters;
use super::{Balancer, one_node, start, three_nodes};
use fixture::Setup;

fn release(any: &Balancer, name: &str, token: &str) {
    any.is(204, &format!("POST /v1/locks/{name}/release?token={token}"), "");
}

fn holders(any: &Balancer, name: &str) -> u64 {
    any.is(200, &format!("GET /v1/locks/{name}"), "").json()["holders"].as_u64().expect("a count")
}

#[test]
fn issued_transactions_exclude_each_other_and_can_be_retried() {
    let (_cluster, any) = &three_nodes();
    let session = any.session("5m");
    let [first, second] = [(); 2].map(|()| {
        let begun = any.is(200, &format!("POST /v1/sessions/{session}/transactions"), "");
        format!(
            "POST /v1/locks/account?session={session}&transaction={}",
            begun.text("/transaction")
        )
    });
    let keyed = format!("{first}\nIdempotency-Key: 1");
    let token = any.is(200, &keyed, "").text("/token");
    assert_eq!(any.is(200, &keyed, "").text("/token"), token);
    any.fails(409, "lock-held", &second, "");
    release(any, "account", &token);
    assert_eq!(holders(any, "account"), 0, "the retry did not count");
    any.fails(409, "sequence-stale", &keyed, "");
}

#[test]
fn a_session_finds_a_grant_whose_response_was_lost() {
    let (_cluster, any) = &three_nodes();
    let session = any.session("5m");
    let acquire = |name: &str| format!("POST /v1/locks/{name}?session={session}");
    let mut tokens: Vec<_> =
        (0..9).map(|n| any.is(200, &acquire(&format!("own-{n}")), "").text("/token")).collect();
    // Try to acquire a lock that the session already holds, as a caller does whose response was
    // lost. The refusal must contain the existing grant's token. `until` repeats the request,
    // because a node omits the token if looking up the holder takes too long.
    any.until(&acquire("own-0"), |refused| refused.text("/token") == tokens[0]);
    let list = format!("GET /v1/sessions/{session}/locks");
    let page = any.is(200, &list, "");
    let mut listed: Vec<_> = (0..9).map(|n| page.text(&format!("/locks/{n}/token"))).collect();
    listed.sort();
    tokens.sort();
    assert_eq!((listed, page.json()["next"].is_null()), (tokens, true));
    any.is(204, &format!("DELETE /v1/sessions/{session}"), "");
    any.fails(404, "session-unknown", &list, "");
}

#[test]
fn a_polled_wait_keeps_its_place() {
    let (_cluster, any) = &three_nodes();
    let token = any.is(200, "POST /v1/locks/polled?ttl=5m", "").text("/token");
    let poll = |key: &str| {
        format!("POST /v1/locks/polled?ttl=5m&wait=20ms&keep_place=5m\nIdempotency-Key: {key}")
    };
    for key in ["first", "second", "second", "first"] {
        any.fails(409, "lock-timeout", &poll(key), "");
    }
    any.fails(
        409,
        "lock-timeout",
        "POST /v1/locks/polled?keep_place=100ms\nIdempotency-Key: gone",
        "",
    );
    waiters(any, "polled", 2);
    release(any, "polled", &token);
    any.fails(409, "lock-timeout", &poll("second"), "");
    release(any, "polled", &any.is(200, &poll("first"), "").text("/token"));
    any.is(200, &poll("second"), "");
}

#[test]
fn a_lock_is_upgraded_downgraded_and_released_with_a_value() {
    let (_cluster, any) = &three_nodes();
    let [mine, other] =
        [(); 2].map(|()| any.is(200, "POST /v1/locks/index?shared=true&ttl=5m", "").text("/token"));
    any.fails(409, "lock-held", &format!("POST /v1/locks/index/upgrade?token={mine}"), "");
    let upgrade = format!("POST /v1/locks/index/upgrade?token={mine}&wait=50s\nIdempotency-Key: 1");
    let mut waits = any.begin(&upgrade);
    waiters(any, "index", 1);
    release(any, "index", &other);
    let token = waits.answer().expect("it is answered").text("/token");
    assert!(token != mine && any.is(200, &upgrade, "").text("/token") == token);
    assert_eq!(
        any.is(200, &format!("POST /v1/locks/index/downgrade?token={token}"), "").text("/token"),
        token
    );
    any.fails(
        409,
        "held-shared",
        &format!("POST /v1/locks/index/release?token={token}&value=7"),
        "",
    );
    let token =
        any.is(200, &format!("POST /v1/locks/index/upgrade?token={token}"), "").text("/token");
    release(any, "index", &format!("{token}&value=up+to+7"));
    assert_eq!(any.is(200, "GET /v1/locks/index", "").text("/value"), "up to 7");
}

#[test]
fn an_abandoned_ticket_gets_no_token_and_strands_no_lock() {
    let (_cluster, any) = &three_nodes();
    let token = any.is(200, "POST /v1/locks/abandoned?ttl=5m", "").text("/token");
    let session = any.session("5m");
    let acquire = format!("POST /v1/locks/abandoned?session={session}");
    any.fails(409, "lock-timeout", &format!("{acquire}&keep_place=2s\nIdempotency-Key: 1"), "");
    release(any, "abandoned", &token);
    let listed = any.is(200, &format!("GET /v1/sessions/{session}/locks"), "").json();
    assert!(listed["locks"][0].is_null(), "{listed}");
    any.until(&acquire, |answer| {
        assert_eq!(answer.json()["token"].is_string(), answer.status == 200);
        answer.status == 200
    });
}

#[test]
fn a_late_copy_of_an_acquire_does_not_lock_again() {
    let (_cluster, any) = &three_nodes();
    let keyed = format!("POST /v1/locks/stalled?session={}\nIdempotency-Key: 1", any.session("5m"));
    release(any, "stalled", &any.is(200, &keyed, "").text("/token"));
    any.fails(409, "sequence-stale", &keyed, "");
    assert_eq!(holders(any, "stalled"), 0);
}

#[test]
fn an_acquire_is_cancelled_unless_it_has_succeeded() {
    let (_cluster, any) = &three_nodes();
    any.is(422, "POST /v1/locks/ticket/cancel", "");
    for owner in ["ttl=5m".into(), format!("session={}", any.session("5m"))] {
        let line = |action: &str, key: &str| {
            format!("POST /v1/locks/ticket{action}?{owner}&keep_place=5m\nIdempotency-Key: {key}")
        };
        let token = any.is(200, &line("", "holds"), "").text("/token");
        for key in ["next", "last"] {
            any.fails(409, "lock-timeout", &line("", key), "");
        }
        assert_eq!(any.is(409, &line("/cancel", "holds"), "").text("/token"), token);
        release(any, "ticket", &token);
        for key in ["last", "next", "next", "never-sent"] {
            any.is(204, &line("/cancel", key), "");
        }
        any.fails(409, "sequence-stale", &line("", "next"), "");
        assert_eq!(holders(any, "ticket"), 0);
    }
}

#[test]
fn a_keyed_batch_is_applied_once() {
    let (_cluster, any) = &three_nodes();
    let writes = r#"{"writes": [{"op": "increment", "key": "{once}a"}, {"op": "increment", "key": "{once}b"}]}"#;
    for key in [1, 1, 2, 1] {
        any.is(204, &format!("POST /v1/cache/-/batch\nIdempotency-Key: {key}"), writes);
    }
    assert_eq!(any.is(200, "GET /v1/cache/%7Bonce%7Db", "").body, b"2");
}

#[test]
fn bad_parameters_are_named() {
    let (_cluster, any) = &one_node();
    let zero = format!("transaction=0&session={}", any.session("5m"));
    for query in [
        "keep_place=1s",
        "keep_place=11m\nIdempotency-Key: 1",
        "ttl=999ms",
        "ttl=99d",
        "lease=13h",
        &zero,
    ] {
        let detail = any.is(422, &format!("POST /v1/locks/bad?{query}"), "").text("/detail");
        assert!(detail.starts_with(query.split('=').next().expect("a name")), "{query}: {detail}");
    }
    assert_eq!(holders(any, "bad"), 0);
}

#[test]
fn a_wait_ends_with_its_gateway_unless_it_keeps_its_place() {
    let (mut cluster, any) = start(Setup::failover(3));
    let first = any.node(1);
    let token = any.is(200, "POST /v1/locks/report?ttl=5m", "").text("/token");
    let _plain =
        first.begin(&format!("POST /v1/locks/report?wait=50s&session={}", any.session("5m")));
    waiters(&any, "report", 1);
    let poll = "POST /v1/locks/report?wait=50s&ttl=5m&keep_place=5m\nIdempotency-Key: 1";
    let _kept = first.begin(poll);
    waiters(&any, "report", 2);

    cluster.kill(1).expect("it ends");
    let rest = Balancer::of(&cluster);
    waiters(&rest, "report", 1);
    release(&rest, "report", &token);
    assert_eq!(holders(&rest, "report"), 1, "it was granted without a poll");
    release(&rest, "report", &rest.is(200, poll, "").text("/token"));
    assert_eq!(holders(&rest, "report"), 0);
}

#[test]
fn what_was_issued_below_level_15_works_there_and_after_the_upgrade() {
    let (mut cluster, any) = start(Setup::failover(3).level_max(14));
    any.fails(503, "level-too-low", "POST /v1/locks/new?keep_place=1s\nIdempotency-Key: 1", "");
    let session = any.session("10m");
    let acquires = [
        "POST /v1/locks/old?ttl=10m&shared=true\nIdempotency-Key: 1".into(),
        format!("POST /v1/locks/old?session={session}&shared=true\nIdempotency-Key: 2"),
    ];
    let tokens =
        acquires.each_ref().map(|line| [(); 2].map(|()| any.is(200, line, "").text("/token")));
    let once = "POST /v1/cache/old/increment\nIdempotency-Key: 3";
    any.is(200, once, "");
    any.is(200, "POST /v1/queues/old/push", "work");
    let receipt =
        any.is(200, "POST /v1/queues/old/pop?visibility=10m", "").text("/messages/0/receipt");

    for node in 1..=3 {
        cluster.stop_node(node).expect("it stops");
        cluster.restart(node, &["--level-max", "15"]).expect("it starts");
        cluster.wait_leaders().expect("all shards have leaders");
    }
    cluster.await_level(15);
    assert_eq!(any.is(200, once, "").text("/value"), "1");
    any.is(204, &format!("POST /v1/queues/old/extend?receipt={receipt}&visibility=5m"), "");
    for (line, [token, _]) in acquires.iter().zip(tokens) {
        assert_eq!(any.is(200, line, "").text("/token"), token);
        any.is(204, &format!("POST /v1/locks/old/renew?token={token}"), "");
        release(&any, "old", &token);
    }
    assert_eq!(holders(&any, "old"), 0);
}
