//! Tests of subscriptions over HTTP.

use super::one_node;
use serde_json::json;

#[test]
fn each_subscription_gets_a_copy_of_the_messages_that_match_its_filter() {
    let (_cluster, any) = one_node();
    let (topic, audit) = ("/v1/queues/fan", "/v1/queues/fan/subscriptions/audit");
    any.is(200, &format!("PUT {topic}"), r#"{"partitions": 2}"#);
    any.is(400, &format!("PUT {audit}"), r#"{"filter": ["type"]}"#);
    any.fails(404, "subscription-unknown", &format!("GET {audit}"), "");
    any.is(200, &format!("PUT {audit}"), r#"{"filter": ["type^=order."]}"#);
    let message = |kind| json!({ "payload": kind, "headers": { "type": kind } });
    let batch = json!({ "messages": [message("order.new"), message("user.new")] });
    any.is(200, &format!("POST {topic}/push\nContent-Type: application/json"), &batch.to_string());

    let popped = any.is(200, &format!("POST {topic}/pop?subscription=audit&max=9"), "");
    assert_eq!(popped.json()["messages"].as_array().map(Vec::len), Some(1));
    assert_eq!(popped.text("/messages/0/payload"), "order.new");
    let ack = format!("POST {topic}/ack?receipt={}", popped.text("/messages/0/receipt"));
    assert!(any.ask(&ack, "").status < 300);
    let all = any.is(200, &format!("GET {topic}/subscriptions"), "").json();
    let row = |at: usize| {
        ["/name", "/queue/ready", "/queue/in_flight"].map(|it| all["subscriptions"][at].pointer(it))
    };
    assert_eq!(json!([row(0), row(1)]), json!([["audit", 0, 0], ["default", 2, 0]]));
    let page = any.is(200, "GET /console/queue?name=fan", "").body;
    assert!(String::from_utf8_lossy(&page).contains("type^=order."));

    assert!(any.ask(&format!("DELETE {audit}"), "").status < 300);
    any.fails(404, "subscription-unknown", &format!("POST {topic}/pop?subscription=audit"), "");
}

#[test]
fn a_topic_includes_its_subscriptions_and_a_change_says_which_it_covered() {
    let (_cluster, any) = one_node();
    let topic = "/v1/queues/fan";
    any.is(200, &format!("PUT {topic}"), r#"{"deliveries_max": 2}"#);
    let audit = any.is(200, &format!("PUT {topic}/subscriptions/audit"), "{}").json();
    assert_eq!(audit["not_inherited"], json!(["deliveries_max"]));
    let mail = any.is(200, &format!("PUT {topic}/subscriptions/mail"), r#"{"inherit": true}"#);
    assert_eq!(mail.json()["not_inherited"], json!([]));
    any.is(200, &format!("POST {topic}/push"), "one");

    let purged = any.is(200, &format!("POST {topic}/purge"), "");
    assert_eq!(purged.header("tercet-subscriptions"), Some("default"));
    assert_eq!(purged.header("tercet-subscriptions-left-out"), Some("audit, mail"));
    let listed = any.is(200, "GET /v1/queues", "").json()["queues"][0].clone();
    for it in [listed, any.is(200, &format!("GET {topic}"), "").json()] {
        assert_eq!(json!([it["ready"], it["ready_total"], it["subscriptions"]]), json!([0, 2, 2]));
    }

    let purged = any.is(200, &format!("POST {topic}/purge?all_subscriptions=true"), "");
    assert_eq!(purged.json()["count"], 2);
    assert_eq!(purged.header("tercet-subscriptions"), Some("audit, default, mail"));

    assert_eq!(any.is(204, &format!("POST {topic}/pop"), "").header("tercet-warning"), None);
    assert!(any.ask(&format!("DELETE {topic}/subscriptions/default"), "").status < 300);
    let popped = any.is(204, &format!("POST {topic}/pop"), "");
    assert!(popped.header("tercet-warning").is_some_and(|it| it.contains("was deleted")));
}
