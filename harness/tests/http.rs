//! The HTTP API on real nodes. Each request goes to the next node in turn, as behind a load balancer.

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

use crate::common::three_nodes;
use harness::cluster::http::{Answer, Http};
use harness::cluster::{Cluster, ClusterConfig};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The time limit for any single request or wait in these tests.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A stand-in for a load balancer. It opens each connection to the next node's HTTP port in turn.
struct Balancer {
    ports: Vec<SocketAddr>,
    turn: AtomicUsize,
}

impl Balancer {
    /// Creates a round-robin balancer over the running nodes.
    fn of(cluster: &Cluster) -> Balancer {
        let running = cluster.nodes().iter().filter(|it| cluster.pid(it.node).is_some());
        Balancer { ports: running.map(|it| it.http).collect(), turn: AtomicUsize::new(0) }
    }

    fn connect(&self) -> Http {
        let port = self.ports[self.turn.fetch_add(1, Ordering::Relaxed) % self.ports.len()];
        Http::connect(port, TIMEOUT).expect("the node listens")
    }

    fn ask(&self, line: &str, body: &str) -> Answer {
        self.connect().ask(line, body.as_bytes()).expect("the node answers")
    }

    /// Sends a request, and asserts the response's status.
    #[track_caller]
    fn is(&self, status: u16, line: &str, body: &str) -> Answer {
        let answer = self.ask(line, body);
        assert_eq!(answer.status, status, "{line}: {}", answer.body.escape_ascii());
        answer
    }

    /// Sends a request, and asserts that the response is a problem document with this status and code.
    #[track_caller]
    fn fails(&self, status: u16, code: &str, line: &str, body: &str) -> Answer {
        let answer = self.is(status, line, body);
        assert_eq!(answer.header("content-type"), Some("application/problem+json"));
        assert_eq!(answer.text("/title"), code, "{line}: {}", answer.text("/detail"));
        answer
    }

    /// Repeats a request until its response satisfies `holds`.
    #[track_caller]
    fn until(&self, line: &str, holds: impl Fn(&Answer) -> bool) -> Answer {
        let until = Instant::now() + TIMEOUT;
        loop {
            let answer = self.ask(line, "");
            if holds(&answer) {
                return answer;
            }
            assert!(Instant::now() < until, "{line}: {}", answer.body.escape_ascii());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Sends a request, and returns the connection from which the caller reads the response later.
    fn begin(&self, line: &str) -> Http {
        let mut http = self.connect();
        http.send(line, b"").expect("the node reads");
        http
    }

    fn session(&self, ttl: &str) -> String {
        self.is(201, &format!("POST /v1/sessions?ttl={ttl}"), "").text("/session")
    }
}

fn start(test: &str, flags: &[&str]) -> (Cluster, Balancer) {
    start_at_level(test, engine::level::Level::NEWEST.0, flags)
}

/// Waits until each node knows that the cluster is at a feature level.
fn await_level(any: &Balancer, level: u32) {
    for port in &any.ports {
        let one = Balancer { ports: vec![*port], turn: AtomicUsize::new(0) };
        one.until("GET /status", |it| it.status == 200 && it.json()["level"] == level);
    }
}

fn start_at_level(test: &str, level: u32, flags: &[&str]) -> (Cluster, Balancer) {
    let flags = flags.iter().map(ToString::to_string).collect();
    let config = ClusterConfig { shards: Some(3), flags, ..three_nodes(test) };
    let cluster = Cluster::start(config).expect("three nodes start");
    let balancer = Balancer::of(&cluster);
    balancer.until("GET /v1/queues", |answer| answer.status == 200);
    await_level(&balancer, level);
    (cluster, balancer)
}

/// Reads the next server-sent event from a stream, as text.
fn event(stream: &mut Http) -> String {
    let chunk = stream.chunk().expect("the stream is whole").expect("the stream goes on");
    String::from_utf8(chunk).expect("events are text")
}

#[test]
fn any_node_answers_for_any_name() {
    let (cluster, any) = start("http", &["--cors-origins", "https://app.example"]);
    std::thread::scope(|scope| {
        scope.spawn(|| locks::check_guarantees(&any));
        scope.spawn(|| owners::check_guarantees(&any));
        scope.spawn(|| queues::check_guarantees(&any));
        scope.spawn(|| messages::are_managed(&any));
        scope.spawn(|| partitions::are_one_queue(&any));
        scope.spawn(|| subscriptions::each_get_a_copy(&any));
        scope.spawn(|| cache::check_guarantees(&any));
        scope.spawn(|| conditions::follow_rfc_9110(&any));
        scope.spawn(|| standards::are_followed(&any));
        scope.spawn(|| bad::requests_harm_nobody(&any));
    });
    queues::a_new_topic_takes_the_policy_of_its_namespace(&cluster, &any);
    a_backup_is_streamed_whole(&cluster, &any);
    each_example_of_the_reference_fits_its_operation(&any);
    conditions::no_operation_ignores_a_false_condition(&any);
}

fn a_backup_is_streamed_whole(cluster: &Cluster, any: &Balancer) {
    let file = cluster.data_dir().join("streamed.backup");
    std::fs::write(&file, any.is(200, "GET /v1/cluster/backup", "").body).expect("it is written");
    assert_eq!(client::backup::verify(&file).expect("it is whole").head.shards, 3);
    std::fs::remove_file(file).expect("it is removed");
}

fn each_example_of_the_reference_fits_its_operation(any: &Balancer) {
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
    let (mut cluster, any) = start("http-failover", &[]);
    let first = Balancer { ports: any.ports[..1].to_vec(), turn: AtomicUsize::new(0) };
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
    while !event(&mut events).contains("\"heard\":false") {}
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
    let (_cluster, any) = start("http-limits", &["--http-connections", "10016"]);
    let one = Balancer { ports: any.ports[..1].to_vec(), turn: AtomicUsize::new(0) };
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
