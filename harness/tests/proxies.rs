//! Tests the files in `deploy/proxy` and `docs/examples/python` with real nginx, HAProxy and Python.

mod mocks;
mod proxy;

use self::proxy::{Kind, Proxy};
use crate::common::three_nodes;
use harness::cluster::http::Answer;
use harness::cluster::{Cluster, ClusterConfig};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// The timeout for each step of a test.
const TIMEOUT: Duration = Duration::from_secs(60);
const BODY_BYTES_MAX: usize = 2 << 20;

#[test]
fn the_recipes_work_through_nginx_while_a_node_dies() {
    serves_three_nodes(Kind::Nginx);
}

#[test]
fn the_recipes_work_through_haproxy_while_a_node_dies() {
    serves_three_nodes(Kind::Haproxy);
}

fn serves_three_nodes(kind: Kind) {
    let name = format!("proxy-{}", kind.program());
    // Use long election timeouts, because the defaults cause constant elections on a busy host.
    let flags = ["--election-timeout-min-ms=600", "--election-timeout-max-ms=1200"];
    let flags = flags.map(String::from).into();
    let config = ClusterConfig { shards: Some(3), flags, ..three_nodes(&name) };
    let mut cluster = Cluster::start(config).expect("three nodes start");
    let nodes: Vec<_> = cluster.nodes().iter().map(|it| it.http).collect();
    let proxy = Proxy::start(kind, &format!("{name}-files"), &nodes);
    keys_pass_unchanged(&proxy);
    bodies_pass_up_to_the_limit(&proxy);
    a_long_poll_gets_a_later_push(&proxy);
    events_arrive_while_their_stream_is_open(&proxy);
    a_hang_up_leaves_the_wait_queue(&proxy);
    the_recipes_survive_a_kill(&proxy, &mut cluster);
}

/// Repeats a request until its answer satisfies `is_done`.
#[track_caller]
fn until(proxy: &Proxy, line: &str, body: &[u8], is_done: impl Fn(&Answer) -> bool) -> Answer {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let answer = proxy.connect().ask(line, body).expect("the proxy answers");
        if is_done(&answer) {
            return answer;
        }
        let (status, body) = (answer.status, answer.body.escape_ascii());
        assert!(Instant::now() < deadline, "{line}: {status} {body}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Sends a request that is safe to repeat, and asserts that it succeeds. Retries after a 5xx, because a slow host may
/// cause elections.
#[track_caller]
fn succeeds(proxy: &Proxy, line: &str, body: &[u8]) -> Answer {
    let answer = until(proxy, line, body, |it| it.status < 500);
    assert!(answer.status < 300, "{line}: {} {}", answer.status, answer.body.escape_ascii());
    answer
}

fn keys_pass_unchanged(proxy: &Proxy) {
    let keys = [("a/b", "a/b"), ("a//b", "a//b"), ("c%2F%2Fd", "c//d"), ("a/../e", "a/../e")];
    for (path, key) in keys {
        let written = succeeds(proxy, &format!("PUT /v1/cache/{path}"), path.as_bytes());
        assert_eq!(written.text("/key"), key);
    }
    for (path, _) in keys {
        assert_eq!(succeeds(proxy, &format!("GET /v1/cache/{path}"), b"").body, path.as_bytes());
    }
    // The proxy must forward `%2F` undecoded. A lock's name is one path segment, so a decoded slash would match no
    // route.
    assert_eq!(succeeds(proxy, "GET /v1/locks/a%2Fb", b"").text("/name"), "a/b");
}

fn bodies_pass_up_to_the_limit(proxy: &Proxy) {
    let mut body = br#"{"value": "padded"}"#.to_vec();
    body.resize(BODY_BYTES_MAX, b' ');
    succeeds(proxy, "PUT /v1/cache/large\nContent-Type: application/json", &body);
    assert_eq!(succeeds(proxy, "GET /v1/cache/large", b"").body, b"padded");

    let (mut http, length) = (proxy.connect(), BODY_BYTES_MAX + 1);
    let head =
        format!("PUT /v1/cache/large HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n");
    http.write(head.as_bytes()).expect("the proxy reads");
    assert_eq!(http.head().expect("the proxy answers").status, 413);
}

fn a_long_poll_gets_a_later_push(proxy: &Proxy) {
    let mut poll = proxy.connect();
    poll.send("POST /v1/queues/poll/pop?wait=55s", b"").expect("the proxy reads");
    until(proxy, "GET /v1/queues/poll", b"", |it| it.json()["waiters"] == 1);
    succeeds(proxy, "POST /v1/queues/poll/push\nIdempotency-Key: poll", b"late");
    assert_eq!(poll.answer().expect("the poll ends").text("/messages/0/payload"), "late");
}

fn events_arrive_while_their_stream_is_open(proxy: &Proxy) {
    let mut stream = proxy.connect();
    stream.send("GET /v1/locks/watched/watch", b"").expect("the proxy reads");
    let head = stream.head().expect("the proxy answers");
    assert_eq!(head.header("content-type"), Some("text/event-stream"));
    let mut expect = |wanted: &str| {
        let (mut text, deadline) = (String::new(), Instant::now() + TIMEOUT);
        while !text.contains(wanted) {
            assert!(Instant::now() < deadline, "no {wanted} in {text}");
            let chunk = stream.chunk().expect("an event arrives").expect("the stream stays open");
            text += &String::from_utf8_lossy(&chunk);
        }
    };
    expect("\"holders\":0");
    succeeds(proxy, "POST /v1/locks/watched?ttl=5m\nIdempotency-Key: watched", b"");
    expect("\"holders\":1");
}

fn a_hang_up_leaves_the_wait_queue(proxy: &Proxy) {
    succeeds(proxy, "POST /v1/locks/busy?ttl=5m\nIdempotency-Key: busy", b"");
    let (mut waiter, sent) = (proxy.connect(), Instant::now());
    waiter.send("POST /v1/locks/busy?wait=55s", b"").expect("the proxy reads");
    until(proxy, "GET /v1/locks/busy", b"", |it| it.json()["waiters"] == 1);
    drop(waiter);
    until(proxy, "GET /v1/locks/busy", b"", |it| it.json()["waiters"] == 0);
    assert!(sent.elapsed() < Duration::from_secs(50), "the wait ended only by its timeout");
}

/// Runs `recipes.py`, which contains the assertions, and kills a node meanwhile. The script prints a line once all its
/// workers are busy. This function then kills the node, and reports that on the script's stdin.
fn the_recipes_survive_a_kill(proxy: &Proxy, cluster: &mut Cluster) {
    let mut python = Command::new("python3")
        .args(["-B", &format!("{ROOT}/harness/tests/proxies/recipes.py")])
        .arg(proxy.address.to_string())
        .env("PYTHONPATH", format!("{ROOT}/docs/examples/python"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("python3 is installed");
    let mut printed = BufReader::new(python.stdout.take().expect("it is piped")).lines();
    if printed.next().is_some() {
        cluster.kill(cluster.leader_of(0).unwrap_or(1)).expect("the node ends");
        // Ignore a write error. It means that the script has already exited, and its exit status is checked below.
        let _ = writeln!(python.stdin.take().expect("it is piped"), "killed");
    }
    let ended = python.wait_with_output().expect("the script ends");
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
}
