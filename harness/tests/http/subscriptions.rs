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
