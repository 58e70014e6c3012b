//! Tests of `tercet usage`, and of the warnings and metrics about limits, on a real node.

use client::Code;
use fixture::{Nodes, Setup};
use harness::cluster::ask::http_get;
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use wait::TIMEOUT;

/// Runs the tool, which must succeed, and returns its output.
fn tool(nodes: &Nodes, words: &str) -> String {
    let output = nodes.tool().args(words.split(' ')).output().expect("the tool runs");
    assert!(output.status.success(), "{words}: {output:?}");
    String::from_utf8(output.stdout).expect("it prints text")
}

fn json(nodes: &Nodes, words: &str) -> Value {
    serde_json::from_str(&tool(nodes, words)).expect("it prints JSON")
}

fn get(nodes: &Nodes, path: &str) -> String {
    let (status, body) = http_get(nodes.nodes()[0].http, path, TIMEOUT).expect("the node answers");
    assert_eq!(status, 200, "{path}");
    String::from_utf8(body).expect("it is text")
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

#[test]
fn a_quota_warns_at_80_percent_and_its_refusals_are_counted() {
    let nodes = Setup::one_node().shards(2).start();
    nodes.await_level(24);
    let client = nodes.client();
    let push = || client.queue("billing/\x1bjobs").push("invoice").wait();
    tool(&nodes, "queue quota billing --messages 10");

    for _ in 0..7 {
        push().unwrap();
    }
    assert_eq!(json(&nodes, "status --json")["limit_warnings"], Value::Array(vec![]));

    push().unwrap();
    let warning = r#"namespace "billing" is at 80 % of its limit on messages: 8 of 10 in shard"#;
    assert_contains(&tool(&nodes, "status"), warning);
    assert_contains(&tool(&nodes, "usage"), "\n    billing/\\x1bjobs  queue memory");
    assert_contains(&get(&nodes, "/console/usage"), "is at 80 % of its limit on messages");
    assert_contains(
        &get(&nodes, "/v1/metrics/usage"),
        r#"tercet_usage_ratio{scope="namespace",name="billing",resource="messages"} 0.8"#,
    );

    let usage = json(&nodes, "usage --json");
    let entries = usage["entries"].as_array().unwrap();
    let entry = entries.iter().find(|it| it["name"] == "billing" && it["resource"] == "messages");
    assert_eq!(entry.unwrap()["cap"]["percent"], 80);

    push().unwrap();
    push().unwrap();
    assert_eq!(push().unwrap_err().code(), Some(Code::NamespaceFull));
    let status = tool(&nodes, "status");
    assert_contains(&status, "has reached its limit on messages, and refuses writes");
    assert_contains(&status, "refused a request for lack of room");
    assert_contains(&get(&nodes, "/metrics"), r#"refusals_total{reason="namespace-full"} 1"#);
}

#[test]
fn a_full_redis_database_is_named_and_its_refusals_are_counted() {
    let nodes = Setup::one_node().shards(1).redis().start();
    nodes.await_level(24);
    tool(&nodes, "cache namespace set redis0 --budget 256KiB --eviction never");

    let mut redis = BufReader::new(TcpStream::connect(nodes.nodes()[0].resp.unwrap()).unwrap());
    let mut reply = String::new();
    for number in 0..1_000 {
        let command = format!("SET {number} {}\r\n", "x".repeat(1_000));
        redis.get_mut().write_all(command.as_bytes()).unwrap();

        reply.clear();
        redis.read_line(&mut reply).unwrap();
        if reply != "+OK\r\n" {
            break;
        }
    }

    assert_contains(&reply, "OOM");
    assert_contains(&tool(&nodes, "status"), r#"namespace "redis0" has reached its limit"#);
    assert_contains(&get(&nodes, "/metrics"), r#"refusals_total{reason="state-full"} 1"#);
}

#[test]
fn the_oom_error_of_each_kind_of_redis_write_names_the_limit() {
    let nodes = Setup::one_node().shards(2).redis().start();
    tool(&nodes, "cluster limit redis0 --cache 1MiB");

    let mut redis = BufReader::new(TcpStream::connect(nodes.nodes()[0].resp.unwrap()).unwrap());
    let mut ask = |words: String| {
        let command = format!("{words} {}\r\n", "x".repeat(10_000));
        redis.get_mut().write_all(command.as_bytes()).unwrap();

        let mut reply = String::new();
        redis.read_line(&mut reply).unwrap();
        reply
    };

    let error = "-OOM command not allowed when used memory > 'maxmemory'. \
                 Namespace \"redis0\" may hold 1.0 MiB of keys in total";
    let script = r#"EVAL "return redis.call('SET', KEYS[1], ARGV[1])" 1 {a}"#;
    for (words, rest) in
        [("SET {a}", ""), ("MSET {a}0 1 {a}m", ""), ("SETRANGE {a}r", " 0"), (script, "s")]
    {
        let mut replies = (0..1_000).map(|key| ask(format!("{words}{key}{rest}")));
        let refusal = replies.find(|reply| reply.starts_with('-')).expect("it becomes full");
        assert_contains(&refusal, error);
    }
}

#[test]
fn below_level_24_usage_names_the_level_and_status_still_works() {
    let nodes = Setup::one_node().level_max(23).start();

    let usage = nodes.tool().arg("usage").output().unwrap();

    assert_eq!(usage.status.code(), Some(1));
    assert_contains(&String::from_utf8_lossy(&usage.stderr), "needs feature level 24");
    assert_eq!(json(&nodes, "status --json").get("limit_warnings"), None);
    assert!(!get(&nodes, "/v1/metrics/usage").contains("scope="));
}

#[test]
fn a_total_holds_for_all_shards_together_and_a_new_cache_is_automatic() {
    let nodes = Setup::one_node().shards(4).start();
    nodes.await_level(24);
    let client = nodes.client();
    let push = |number: u32| client.queue(format!("shop/{number}")).push("order").wait();

    let answer = tool(&nodes, "cluster limit shop --queue-messages 10 --cache 1MiB");
    assert_contains(&answer, r#"namespace "shop": cache 1MiB, queue-messages 10"#);
    (0..10).for_each(|number| _ = push(number).unwrap());

    let refusal = push(10).unwrap_err();
    assert_eq!(refusal.code(), Some(Code::NamespaceFull));
    assert_contains(&refusal.to_string(), r#"namespace "shop" may hold 10 messages in total"#);
    assert_contains(&tool(&nodes, "status"), "10 of 10 in total. Consume or purge messages");

    let usage = tool(&nodes, "usage");
    assert_contains(&usage, "1.0 MiB in total, evicts");
    assert_contains(&usage, "automatic");

    tool(&nodes, "cluster limit shop --queue-messages none");
    push(10).unwrap();
}

#[test]
fn config_get_says_whether_the_caches_size_is_automatic() {
    let nodes = Setup::one_node().start();
    let is_automatic = || json(&nodes, "cluster config get --json")["cache-automatic"].as_bool();

    wait::until_eq("the size is automatic", is_automatic, Some(true));
    assert_contains(&tool(&nodes, "cluster config get"), "iB (automatic)\n");
    assert!(tool(&nodes, "cluster config get cache-total").ends_with("iB\n"));

    tool(&nodes, "cluster config set cache-total 8MiB");
    assert_eq!(is_automatic(), Some(false));
    assert_contains(&tool(&nodes, "cluster config get"), "cache-total  8MiB\n");
}
