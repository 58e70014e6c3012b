//! The HTTP API on real nodes. Each request goes to the next node in turn, as behind a load
//! balancer.

mod bad;
mod cache;
mod conditions;
mod locks;
mod messages;
mod owners;
mod partitions;
mod queues;
mod schema;
mod standards;
mod subscriptions;
mod threads;

use crate::common::balancer::Balancer;
use fixture::{Nodes, Setup};
use harness::cluster::http::{Answer, Http};
use wait::TIMEOUT;

/// Starts one node, for a claim that does not depend on which node gets a request.
fn one_node() -> (Nodes, Balancer) {
    start(Setup::one_node())
}

/// Starts three nodes, for a claim about requests that reach different nodes.
fn three_nodes() -> (Nodes, Balancer) {
    start(Setup::replicated(3))
}

fn start(setup: Setup) -> (Nodes, Balancer) {
    let cluster = setup.shards(3).start();
    let balancer = Balancer::of(&cluster);
    (cluster, balancer)
}

/// Reads the next server-sent event from a stream, as text.
fn event(stream: &mut Http) -> String {
    let chunk = stream.chunk().expect("the stream is whole").expect("the stream goes on");
    String::from_utf8(chunk).expect("events are text")
}

#[test]
fn a_backup_is_streamed_whole() {
    let (cluster, any) = three_nodes();
    let file = cluster.data_dir().join("streamed.backup");
    std::fs::write(&file, any.is(200, "GET /v1/cluster/backup", "").body).expect("it is written");
    assert_eq!(client::backup::verify(&file).expect("it is whole").head.shards, 3);
}

#[test]
fn each_example_of_the_reference_fits_its_operation() {
    let (_cluster, any) = three_nodes();
    let page = String::from_utf8(any.is(200, "GET /docs", "").body).expect("it is text");
    assert!(!page.contains("://"), "it needs no network");
    let page = page.replace("&#39;", "'").replace("&#34;", "\"").replace("&#38;", "&");
    let examples: Vec<&str> = page.split("curl -X ").skip(1).collect();
    let document = any.is(200, "GET /openapi.json", "").json();
    let paths = document["paths"].as_object().expect("it has paths").values();
    assert_eq!(examples.len(), paths.flat_map(|it| it.as_object()).flatten().count());
    for example in examples {
        let parts: Vec<&str> = example[..example.find('<').expect("it ends")].split('\'').collect();
        let target = parts[1].trim_start_matches("localhost:7480");
        let header = parts[2].split('"').nth(1).map(|it| format!("\n{it}")).unwrap_or_default();
        let line = format!("{}{target}\nContent-Type: application/json{header}", parts[0]);
        let mut http = any.connect();
        http.send(&line, parts.get(3).unwrap_or(&"").as_bytes()).expect("the node reads");
        let status = http.head().expect("the node answers").status;
        assert!(status < 300 || [404, 409].contains(&status), "{line}: {status}");
    }
}

#[test]
fn grants_of_a_dead_node_stay_valid_and_a_lone_node_reports_its_state() {
    let (mut cluster, any) = start(Setup::failover(3));
    let first = any.node(1);
    let token = first.is(200, "POST /v1/locks/kept?ttl=5m", "").text("/token");
    let once = "POST /v1/cache/count/increment\nIdempotency-Key: before";
    assert_eq!(first.is(200, once, "").text("/value"), "1");
    first.is(200, "POST /v1/queues/kept/push", "work");
    let receipt =
        first.is(200, "POST /v1/queues/kept/pop?visibility=5m", "").text("/messages/0/receipt");
    let mut events = Http::connect(any.ports[1], TIMEOUT).expect("the node listens");
    events.send("GET /v1/cluster/events", b"").expect("the node reads");
    assert_eq!(
        events.head().expect("it answers").header("content-type"),
        Some("text/event-stream")
    );
    assert!(event(&mut events).starts_with("event: cluster\ndata: {"));

    cluster.kill(1).expect("it ends");
    wait::until_seen(
        "node 1 is not heard",
        || event(&mut events),
        |it| it.contains("\"heard\":false"),
    );
    cluster.wait_leaders().expect("the others lead");
    let rest = Balancer::of(&cluster);
    rest.is(204, &format!("POST /v1/locks/kept/renew?token={token}"), "");
    rest.is(204, &format!("POST /v1/locks/kept/release?token={token}"), "");
    assert_eq!(rest.is(200, once, "").text("/value"), "1", "it is done once");
    rest.is(204, &format!("POST /v1/queues/kept/extend?receipt={receipt}&visibility=5m"), "");
    rest.is(204, &format!("POST /v1/queues/kept/ack?receipt={receipt}"), "");
    rest.until("GET /v1/cluster", |answer| answer.text("/state") == "degraded");

    let mut polls = Http::connect(any.ports[1], TIMEOUT).expect("the node listens");
    polls.send("POST /v1/queues/quiet/pop?wait=50s", b"").expect("the node reads");
    rest.until("GET /v1/queues/quiet", |answer| answer.json()["waiters"] == 1);
    cluster.stop_node(2).expect("it ends");
    assert_eq!(polls.answer().expect("a long poll is answered").text("/title"), "stopping");

    let alone = Balancer::of(&cluster);
    alone.until("GET /readyz", |answer| answer.status == 503);
    let refused =
        alone.until("GET /v1/cache/count", |answer| answer.text("/detail").contains("node 2 at"));
    assert_eq!((refused.status, refused.header("retry-after")), (503, Some("1")));
    assert_eq!(alone.is(200, "GET /v1/cluster", "").text("/state"), "no-majority");
    let events = alone.is(200, "GET /v1/cache/-/watch\nAccept: text/event-stream", "");
    assert_eq!(events.header("content-type"), Some("text/event-stream"));
    assert!(events.body.starts_with(b"event: problem\ndata: {") && events.body.ends_with(b"}\n\n"));
}

#[test]
#[ignore = "make http-limits runs it: it waits for timeouts, and opens 10,000 connections"]
fn ten_thousand_connections_are_served_and_slow_ones_end() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let most = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most }).expect("it may be raised");
    let (_cluster, any) = start(Setup::replicated(3).flags(&["--http-connections", "10016"]));
    let one = any.node(1);
    one.is(200, "PUT /v1/cache/line", "value");
    let mut all: Vec<Http> = (0..10_000).map(|_| one.connect()).collect();
    all.iter_mut().for_each(|http| http.send("GET /v1/cache/line", b"").expect("the node reads"));
    all.iter_mut().for_each(|http| assert_eq!(http.answer().expect("it answers").body, b"value"));
    let silent: Vec<Http> = (0..1_000).map(|_| one.connect()).collect();
    one.is(200, "GET /livez", "");
    drop((all, silent));

    let [mut head, mut body] = [one.connect(), one.connect()];
    head.write(b"GET /v1/cache/line HTTP/1.1\r\nHost: slow").expect("the node reads");
    body.write(b"PUT /v1/cache/line HTTP/1.1\r\nContent-Length: 9\r\n\r\nslow")
        .expect("the node reads");
    for mut slow in [head, body] {
        assert_eq!(slow.answer().expect("it is told").json()["status"], 408);
    }
    assert_eq!(one.is(200, "GET /v1/cache/line", "").body, b"value");
}
