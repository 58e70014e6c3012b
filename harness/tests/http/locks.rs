//! Tests of locks and sessions over HTTP.

use super::{Balancer, event, start};
use fixture::Setup;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Makes two tests of each claim. Below feature level 15, the gateway implements locks in another
/// way.
macro_rules! at_both_levels {
    ($($claim:ident: $setup:expr,)*) => {$(
        mod $claim {
            use super::*;

            #[test]
            fn at_the_newest_level() {
                let (_cluster, any) = start($setup);
                $claim(&any);
            }

            #[test]
            fn at_level_14() {
                let (_cluster, any) = start($setup.level_max(14));
                $claim(&any);
            }
        }
    )*};
}

at_both_levels! {
    a_lock_that_is_not_renewed_is_free_after_its_ttl_and_not_before: Setup::one_node(),
    a_caller_that_waits_longer_than_its_ttl_still_gets_the_lock: Setup::one_node(),
    a_caller_that_hangs_up_leaves_the_wait_queue: Setup::one_node(),
    a_repeated_acquire_gives_the_same_grant_and_one_release_frees_it: Setup::replicated(3),
    a_repeated_acquire_is_tried_again_and_has_the_lease_that_it_is_told: Setup::replicated(3),
    a_closed_session_frees_its_locks_and_is_not_renewed: Setup::replicated(3),
    the_younger_transaction_of_a_cycle_is_refused: Setup::replicated(3),
    one_session_is_used_at_all_nodes_at_once_and_no_call_has_another_s_answer:
        Setup::replicated(3),
    a_refusal_names_the_holder: Setup::one_node(),
    a_minimum_hold_time_keeps_a_released_lock_closed: Setup::one_node(),
    a_watch_reports_each_new_leader: Setup::one_node(),
    a_capped_wait_is_accepted_and_reported: Setup::one_node(),
}

#[test]
fn a_lock_is_acquired_renewed_and_released_at_different_nodes_at_level_14() {
    let (_cluster, any) = start(Setup::replicated(3).level_max(14));
    crate::services::http::use_a_lock(&any);
}

fn a_refusal_names_the_holder(any: &Balancer) {
    let fence = any.is(200, "POST /v1/locks/owned?note=host-7", "").text("/fence");
    for (code, query) in [("lock-held", ""), ("lock-timeout", "?wait=10ms")] {
        // Retry until the refusal names the holder. A node omits the holder if looking it up takes
        // too long.
        let line = format!("POST /v1/locks/owned{query}");
        let refused = any.until(&line, |answer| answer.text("/holder/fence") == fence);
        assert_eq!((refused.status, &*refused.text("/title")), (409, code));
        assert_eq!(refused.text("/holder/note"), "127.0.0.1 - http host-7");
    }
}

fn a_minimum_hold_time_keeps_a_released_lock_closed(any: &Balancer) {
    for bad in ["hold_at_least=31d", "hold_at_least=1h&shared=true"] {
        let refused = any.is(422, &format!("POST /v1/locks/hourly?{bad}"), "");
        assert!(refused.text("/detail").starts_with("hold_at_least"));
    }
    let token = any.is(200, "POST /v1/locks/hourly?hold_at_least=1h", "").text("/token");
    any.is(204, &format!("POST /v1/locks/hourly/release?token={token}"), "");
    any.fails(409, "lock-held", "POST /v1/locks/hourly", "");
    any.until("POST /v1/locks/hourly", |it| it.json()["closed_ms"].as_u64() > Some(3_000_000));
}

fn a_watch_reports_each_new_leader(any: &Balancer) {
    let mut watch = any.begin("GET /v1/locks/leader/watch");
    assert_eq!(watch.head().expect("it is answered").status, 200);
    assert!(event(&mut watch).contains(r#""holders":0"#));
    let token = any.is(200, "POST /v1/locks/leader?note=first", "").text("/token");
    assert!(event(&mut watch).contains("http first"));
    let mut second = any.begin("POST /v1/locks/leader?note=second&wait=50s");
    waiters(any, "leader", 1);
    any.is(204, &format!("POST /v1/locks/leader/release?token={token}"), "");
    let fence = second.answer().expect("it is answered").text("/fence");
    let next = event(&mut watch);
    assert!(next.starts_with("event: lock\n") && next.contains(&format!(r#""fence":"{fence}""#)));
}

fn a_capped_wait_is_accepted_and_reported(any: &Balancer) {
    let granted = any.is(200, "POST /v1/locks/patient?wait=1h", "");
    assert_eq!(granted.header("preference-applied"), Some("wait=55"));
}

pub fn waiters(any: &Balancer, name: &str, count: u32) {
    any.until(&format!("GET /v1/locks/{name}"), |answer| answer.json()["waiters"] == count);
}

fn a_lock_that_is_not_renewed_is_free_after_its_ttl_and_not_before(any: &Balancer) {
    let sent = Instant::now();
    let grant = any.is(200, "POST /v1/locks/lapses?ttl=2s", "");
    let held_for = Duration::from_millis(grant.json()["held_for_ms"].as_u64().expect("it says so"));
    any.is(200, "POST /v1/locks/lapses\nPrefer: wait=55", "");
    assert!(sent.elapsed() >= held_for && held_for >= Duration::from_secs(2));
    any.fails(
        404,
        "session-unknown",
        &format!("POST /v1/locks/lapses/renew?token={}", grant.text("/token")),
        "",
    );
}

fn a_caller_that_waits_longer_than_its_ttl_still_gets_the_lock(any: &Balancer) {
    any.is(200, "POST /v1/locks/long?lease=8s", "");
    let grant = any.is(200, "POST /v1/locks/long?ttl=2s&wait=55s", "");
    assert!(grant.json()["held_for_ms"].as_u64() > Some(3_000));
}

fn a_caller_that_hangs_up_leaves_the_wait_queue(any: &Balancer) {
    let token = any.is(200, "POST /v1/locks/left", "").text("/token");
    let waits = any.begin(&format!("POST /v1/locks/left?wait=50s&session={}", any.session("5m")));
    waiters(any, "left", 1);
    assert_eq!(any.is(200, "GET /v1/locks/left/why", "").json()["locks"][0]["waiters"], 1);
    assert!(any.is(200, "GET /v1/locks/-/graph", "").text("/waits/0/lock") == "left");
    drop(waits);
    waiters(any, "left", 0);
    any.is(204, &format!("POST /v1/locks/left/release?token={token}"), "");
    any.is(200, "POST /v1/locks/left", "");
}

fn a_repeated_acquire_gives_the_same_grant_and_one_release_frees_it(any: &Balancer) {
    for (name, how) in
        [("again", "ttl=5m".into()), ("anew", format!("session={}", any.session("5m")))]
    {
        let before = any.is(200, &format!("POST /v1/locks/{name}"), "").text("/token");
        let line = format!("POST /v1/locks/{name}?{how}&wait=50s\nIdempotency-Key: 7");
        let lost = any.begin(&line);
        waiters(any, name, 1);
        drop(lost);
        waiters(any, name, 0);
        any.is(204, &format!("POST /v1/locks/{name}/release?token={before}"), "");
        let tokens = [0, 1, 2].map(|_| any.is(200, &line, "").text("/token"));
        assert!(tokens.iter().all(|token| *token == tokens[0]), "{tokens:?}");
        any.is(204, &format!("POST /v1/locks/{name}/release?token={}", tokens[0]), "");
        assert_eq!(any.is(200, &format!("GET /v1/locks/{name}"), "").json()["holders"], 0);
    }
}

fn a_repeated_acquire_is_tried_again_and_has_the_lease_that_it_is_told(any: &Balancer) {
    let line = "POST /v1/locks/leased?lease=1m\nIdempotency-Key: 8";
    let before = any.is(200, "POST /v1/locks/leased", "").text("/token");
    any.fails(409, "lock-held", line, "");
    any.is(204, &format!("POST /v1/locks/leased/release?token={before}"), "");
    any.is(200, line, "");
    let left =
        |answer: &super::Answer| answer.json()["held"][0]["left_ms"].as_u64().expect("it is held");
    any.until("GET /v1/locks/leased", |answer| left(answer) < 59_000);
    let sent = Instant::now();
    any.is(200, line, "");
    let left = Duration::from_millis(left(&any.is(200, "GET /v1/locks/leased", "")));
    assert!(sent.elapsed() + left > Duration::from_millis(59_500), "{left:?}");
}

fn a_closed_session_frees_its_locks_and_is_not_renewed(any: &Balancer) {
    let session = any.session("5m");
    let names = ["a", "b", "c", "d", "e", "f"];
    for name in names {
        any.is(200, &format!("POST /v1/locks/{name}?session={session}"), "");
    }
    any.is(204, &format!("POST /v1/sessions/{session}/renew"), "");
    any.is(204, &format!("DELETE /v1/sessions/{session}"), "");
    for name in names {
        any.is(200, &format!("POST /v1/locks/{name}"), "");
    }
    for gone in [&*session, "6874747089abcdef0123456789abcdef"] {
        any.fails(404, "session-unknown", &format!("POST /v1/sessions/{gone}/renew"), "");
        any.fails(404, "session-unknown", &format!("POST /v1/locks/g?session={gone}"), "");
        any.fails(
            404,
            "session-unknown",
            &format!("POST /v1/queues/g/pop?wait=50s&session={gone}"),
            "",
        );
    }
}

fn the_younger_transaction_of_a_cycle_is_refused(any: &Balancer) {
    let [older, younger] =
        [1, 2].map(|it| format!("session={}&transaction={it}&wait=50s", any.session("5m")));
    any.is(200, &format!("POST /v1/locks/x?{older}"), "");
    let token = any.is(200, &format!("POST /v1/locks/y?{younger}"), "").text("/token");
    let mut waits = any.begin(&format!("POST /v1/locks/y?{older}"));
    waiters(any, "y", 1);
    any.fails(409, "deadlock", &format!("POST /v1/locks/x?{younger}"), "");
    any.is(204, &format!("POST /v1/locks/y/release?token={token}"), "");
    assert_eq!(waits.answer().expect("it is answered").status, 200);
}

/// Several threads share one session, and send their calls through different nodes. All locks are
/// in one shard, so that the calls often reach that shard out of order.
fn one_session_is_used_at_all_nodes_at_once_and_no_call_has_another_s_answer(any: &Balancer) {
    let (session, holder) = (any.session("5m"), AtomicU64::new(0));
    let caller = |number: u64| {
        let mut last = 0;
        for round in 0..20 {
            // In every second round, all callers contend for one lock.
            let name = format!("%7Bt%7D{}", number * (round % 2));
            let grant =
                any.is(200, &format!("POST /v1/locks/{name}?session={session}&wait=50s"), "");
            let fence: u64 = grant.text("/fence").parse().expect("it is a number");
            assert!(fence > std::mem::replace(&mut last, fence));
            assert!(round % 2 == 1 || holder.swap(number, Ordering::SeqCst) == 0, "two hold it");
            let shown = any.is(200, &format!("GET /v1/locks/{name}"), "");
            assert_eq!(shown.text("/held/0/fence"), fence.to_string());
            assert!(round % 2 == 1 || holder.swap(0, Ordering::SeqCst) == number, "two hold it");
            any.is(
                204,
                &format!("POST /v1/locks/{name}/release?token={}", grant.text("/token")),
                "",
            );
        }
    };
    std::thread::scope(|scope| {
        (1..=6).for_each(|number| drop(scope.spawn(move || caller(number))))
    });
    assert_eq!(
        any.is(200, "GET /v1/locks?prefix=%7Bt%7D", "").json()["locks"],
        serde_json::json!([])
    );
}
