//! Tests of queues and topics over HTTP.

use super::{one_node, three_nodes};
use client::topic::{Policy, Quota};

const JSON: &str = "\nContent-Type: application/json";

#[test]
fn a_new_topic_takes_the_policy_of_its_namespace() {
    let (cluster, any) = one_node();
    let client = cluster.client();
    let policy = Policy { partitions: 2, deliveries_max: 3, ..Policy::DEFAULT };
    client
        .topics()
        .set_quota("billing", Quota { policy, ..Quota::NONE })
        .wait()
        .expect("it is set");
    for (name, body, expected) in [
        ("billing%2Fa", "{}", [2, 3]),
        ("billing%2Fb", r#"{"partitions": 1}"#, [1, 3]),
        ("other%2Fc", "{}", [16, 16]),
    ] {
        let answered = any.is(200, &format!("PUT /v1/queues/{name}"), body).json();
        assert_eq!(["partitions", "deliveries_max"].map(|it| answered[it].clone()), expected);
        assert_eq!(any.is(200, &format!("GET /v1/queues/{name}"), "").json()["policy"], answered);
    }
}

#[test]
fn a_plain_queue_that_gains_a_policy_stays_in_order() {
    let (_cluster, any) = &one_node();
    for (name, body) in [("fifo", r#"{"deliveries_max": 5}"#), ("unchanged", "{}")] {
        let push = |payload| any.is(200, &format!("POST /v1/queues/{name}/push"), payload);
        push("1");
        any.is(200, &format!("PUT /v1/queues/{name}"), body);
        let stats = any.is(200, &format!("GET /v1/queues/{name}"), "").json();
        assert_eq!(stats["policy"]["partitions"], 1);
        ["2", "3", "4"].into_iter().for_each(|payload| drop(push(payload)));
        for payload in ["1", "2", "3", "4"] {
            let popped = any.is(200, &format!("POST /v1/queues/{name}/pop"), "");
            assert_eq!(popped.text("/messages/0/payload"), payload);
        }
    }
}

#[test]
fn a_json_job_is_queued_as_its_refusal_advises() {
    let (_cluster, any) = &one_node();
    let (job, advice) = (r#"{"task": "mail"}"#, "Content-Type: application/octet-stream");
    let refused = any.is(400, &format!("POST /v1/queues/json/push{JSON}"), job);
    assert!(refused.text("/detail").ends_with(advice));
    any.is(200, &format!("POST /v1/queues/json/push\n{advice}"), job);
    assert_eq!(any.is(200, "POST /v1/queues/json/pop", "").text("/messages/0/payload"), job);
}

/// Creates 1,003 queues, which is 3 more than fit on one page, and then lists them.
#[test]
fn a_list_of_queues_continues_at_its_cursor() {
    let (_cluster, any) = &one_node();
    let mut many: Vec<_> = (0..20).map(|_| any.connect()).collect();
    for queue in 0..1_003 {
        let line = format!("POST /v1/queues/listed%25{queue:04}/push");
        many[queue % 20].send(&line, b"x").expect("the node reads");
    }
    (0..1_003).for_each(|at| assert_eq!(many[at % 20].answer().expect("it answers").status, 200));
    let first = any.is(200, "GET /v1/queues?prefix=listed", "");
    assert_eq!(first.text("/queues/999/name"), "listed%250999");
    let line = format!("GET /v1/queues?prefix=listed&cursor={}", first.text("/next"));
    let last = any.is(200, &line, "").json();
    assert_eq!(last["queues"][0]["name"], "listed%251000");
    assert_eq!((last["queues"].as_array().map(Vec::len), last["next"].is_null()), (Some(3), true));
}

#[test]
fn a_list_of_schedules_continues_at_its_cursor() {
    let (_cluster, any) = &one_node();
    let at = "/v1/queues/yearly/schedules";
    for label in ["c", "a", "b"] {
        any.is(204, &format!("PUT {at}/{label}"), r#"{"when": "0 0 1 1 *", "payload": ""}"#);
    }
    let first = any.is(200, &format!("GET {at}?max=2"), "");
    assert_eq!(first.text("/schedules/1/label"), "b");
    let last = any.is(200, &format!("GET {at}?max=2&cursor={}", first.text("/next")), "");
    assert_eq!((&*last.text("/schedules/0/label"), last.json()["next"].is_null()), ("c", true));
}

#[test]
fn a_repeated_push_queues_nothing_more() {
    let (_cluster, any) = &three_nodes();
    let push = |key: u32| {
        any.is(200, &format!("POST /v1/queues/once/push\nIdempotency-Key: {key}"), "pay")
    };
    let [first, again, other] = [1, 1, 2].map(push);
    assert_eq!(again.text("/messages/0/id"), first.text("/messages/0/id"));
    assert_eq!(
        [&again, &other].map(|it| it.json()["messages"][0]["duplicate"] == true),
        [true, false]
    );
    assert_eq!(any.is(200, "GET /v1/queues/once", "").json()["ready"], 2);
}

#[test]
fn a_poll_that_hangs_up_takes_nothing() {
    let (_cluster, any) = &one_node();
    let poll = any.begin("POST /v1/queues/left/pop?wait=50s");
    any.until("GET /v1/queues/left", |answer| answer.json()["waiters"] == 1);
    drop(poll);
    any.until("GET /v1/queues/left", |answer| answer.status == 404);
    any.is(200, "POST /v1/queues/left/push", "work");
    assert_eq!(
        any.is(200, "POST /v1/queues/left/pop\nAccept: application/octet-stream", "").body,
        b"work"
    );
}

#[test]
fn messages_go_back_when_their_session_ends() {
    let (_cluster, any) = &three_nodes();
    let session = any.session("5m");
    any.is(200, "POST /v1/queues/held/push", "work");
    any.is(200, &format!("POST /v1/queues/held/pop?visibility=1h&session={session}"), "");
    any.is(204, "POST /v1/queues/held/pop", "");
    any.is(204, &format!("DELETE /v1/sessions/{session}"), "");
    assert_eq!(
        any.is(200, "POST /v1/queues/held/pop?wait=50s", "").json()["messages"][0]["delivery"],
        2
    );
}

#[test]
fn a_receipt_gives_no_power_over_the_node_s_session() {
    let (_cluster, any) = &three_nodes();
    any.is(200, "POST /v1/queues/safe/push", "work");
    let receipt = any.is(200, "POST /v1/queues/safe/pop", "").text("/messages/0/receipt");
    any.fails(404, "session-unknown", &format!("DELETE /v1/sessions/{}", &receipt[..32]), "");
    any.is(204, &format!("POST /v1/queues/safe/ack?receipt={receipt}"), "");
}

#[test]
fn a_message_that_fails_too_often_is_a_dead_letter_and_is_redriven() {
    let (_cluster, any) = &one_node();
    let policy = any.is(
        200,
        "PUT /v1/queues/jobs",
        r#"{"partitions": 4, "deliveries_max": 2, "backoff": "1ms"}"#,
    );
    assert_eq!((policy.json()["partitions"].as_u64(), &*policy.text("/dedup")), (Some(4), "5m"));
    let shrunk = any.fails(422, "policy-unfit", "PUT /v1/queues/jobs", r#"{"partitions": 3}"#);
    assert!(shrunk.text("/detail").starts_with("partitions must be 4 to 256"));
    any.is(200, "POST /v1/queues/jobs/push?group=eve", "poison");
    for how in ["", "&delay=0"] {
        let receipt =
            any.is(200, "POST /v1/queues/jobs/pop?wait=50s", "").text("/messages/0/receipt");
        any.is(204, &format!("POST /v1/queues/jobs/nack?receipt={receipt}{how}"), "");
    }
    assert_eq!(
        any.is(200, "GET /v1/queues/jobs/dead-letters", "").text("/messages/0/history/1"),
        "nacked"
    );
    any.is(200, "POST /v1/queues/jobs/pause", "");
    assert_eq!(any.is(200, "POST /v1/queues/jobs/redrive", "").json()["count"], 1);
    any.is(204, "POST /v1/queues/jobs/pop", "");
    assert_eq!(
        any.is(200, "GET /v1/queues/jobs/messages?group=eve", "").text("/messages/0/payload"),
        "poison"
    );
    any.is(200, "POST /v1/queues/jobs/resume", "");
    let receipt = any.is(200, "POST /v1/queues/jobs/pop?wait=50s", "").text("/messages/0/receipt");
    any.is(204, &format!("POST /v1/queues/jobs/reject?receipt={receipt}"), "");
    assert_eq!(any.is(200, "POST /v1/queues/jobs/purge?dead=true", "").json()["count"], 1);
    any.is(204, "DELETE /v1/queues/jobs", "");
    any.is(200, "POST /v1/queues/jobs/push", "plain");
    assert!(any.is(200, "GET /v1/queues/jobs", "").json()["policy"].is_null());
}

#[test]
fn a_full_queue_says_when_to_come_again() {
    let (_cluster, any) = &one_node();
    any.is(200, "PUT /v1/queues/small", r#"{"partitions": 1, "messages_max": "1"}"#);
    any.is(200, "POST /v1/queues/small/push", "one");
    let full = any.fails(429, "queue-full", "POST /v1/queues/small/push", "two");
    assert_eq!(full.header("retry-after"), Some("1"));
}

#[test]
fn a_schedule_pushes_until_it_is_deleted() {
    let (_cluster, any) = &one_node();
    let at = "/v1/queues/ticks/schedules/often";
    any.fails(
        422,
        "bad-schedule",
        &format!("PUT {at}"),
        r#"{"when": "now and then", "payload": ""}"#,
    );
    any.is(204, &format!("PUT {at}"), r#"{"when": "@every 1000", "payload": "tick"}"#);
    assert_eq!(
        any.is(200, "POST /v1/queues/ticks/pop?wait=50s", "").text("/messages/0/payload"),
        "tick"
    );
    assert_eq!(
        any.is(200, "GET /v1/queues/ticks/schedules", "").text("/schedules/0/label"),
        "often"
    );
    any.is(204, &format!("DELETE {at}"), "");
    any.fails(404, "schedule-unknown", &format!("DELETE {at}"), "");
}
