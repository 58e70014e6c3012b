//! Tests the files in `deploy/proxy` and `docs/examples/python` with real nginx, HAProxy and
//! Python.

mod mocks;
mod proxy;

use self::proxy::{Kind, Proxy};
use fixture::{Nodes, Setup};
use harness::cluster::http::Answer;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const BODY_BYTES_MAX: usize = 2 << 20;

/// Makes a test of each claim for each proxy.
macro_rules! through_each_proxy {
    ($($claim:ident,)*) => {$(
        mod $claim {
            use super::*;

            #[test]
            fn with_nginx() {
                let (_cluster, proxy) = start(Setup::one_node(), Kind::Nginx);
                $claim(&proxy);
            }

            #[test]
            fn with_haproxy() {
                let (_cluster, proxy) = start(Setup::one_node(), Kind::Haproxy);
                $claim(&proxy);
            }
        }
    )*};
}

through_each_proxy! {
    keys_pass_unchanged,
    bodies_pass_up_to_the_limit,
    a_long_poll_gets_a_later_push,
    events_arrive_while_their_stream_is_open,
    a_hang_up_leaves_the_wait_queue,
}

#[test]
fn the_recipes_work_through_nginx_while_a_node_dies() {
    run_recipes_with_a_kill(Kind::Nginx);
}

#[test]
fn the_recipes_work_through_haproxy_while_a_node_dies() {
    run_recipes_with_a_kill(Kind::Haproxy);
}

fn start(setup: Setup, kind: Kind) -> (Nodes, Proxy) {
    let cluster = setup.shards(3).start();
    // The configuration files list three nodes. A single node takes all three places.
    let nodes: Vec<_> = cluster.nodes().iter().map(|it| it.http).cycle().take(3).collect();
    let proxy = Proxy::start(kind, &nodes);
    (cluster, proxy)
}

/// Waits until this many callers wait for the lock or queue at `path`.
#[track_caller]
fn await_waiters(proxy: &Proxy, path: &str, count: u32) {
    let get = || proxy.connect().ask(&format!("GET {path}"), b"").expect("the proxy answers");
    wait::until_seen(&format!("{count} wait"), get, |it| it.json()["waiters"] == count);
}

/// Sends a request, and asserts that it succeeds.
#[track_caller]
fn succeeds(proxy: &Proxy, line: &str, body: &[u8]) -> Answer {
    let answer = proxy.connect().ask(line, body).expect("the proxy answers");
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
    // The proxy must forward `%2F` undecoded. A lock's name is one path segment, so a decoded slash
    // would match no route.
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
    await_waiters(proxy, "/v1/queues/poll", 1);
    succeeds(proxy, "POST /v1/queues/poll/push\nIdempotency-Key: poll", b"late");
    assert_eq!(poll.answer().expect("the poll ends").text("/messages/0/payload"), "late");
}

fn events_arrive_while_their_stream_is_open(proxy: &Proxy) {
    let mut stream = proxy.connect();
    stream.send("GET /v1/locks/watched/watch", b"").expect("the proxy reads");
    let head = stream.head().expect("the proxy answers");
    assert_eq!(head.header("content-type"), Some("text/event-stream"));
    let mut expect = |wanted: &str| {
        let mut text = String::new();
        let read = || {
            let chunk = stream.chunk().expect("an event arrives").expect("the stream stays open");
            text += &String::from_utf8_lossy(&chunk);
            text.clone()
        };
        wait::until_seen(&format!("an event has {wanted}"), read, |text| text.contains(wanted));
    };
    expect("\"holders\":0");
    succeeds(proxy, "POST /v1/locks/watched?ttl=5m\nIdempotency-Key: watched", b"");
    expect("\"holders\":1");
}

fn a_hang_up_leaves_the_wait_queue(proxy: &Proxy) {
    succeeds(proxy, "POST /v1/locks/busy?ttl=5m\nIdempotency-Key: busy", b"");
    let mut waiter = proxy.connect();
    waiter.send("POST /v1/locks/busy?wait=55s", b"").expect("the proxy reads");
    await_waiters(proxy, "/v1/locks/busy", 1);
    // This wait times out sooner, so it outlasts the first one only if the hang-up ends that.
    let mut later = proxy.connect();
    later.send("POST /v1/locks/busy?wait=45s&note=later", b"").expect("the proxy reads");
    await_waiters(proxy, "/v1/locks/busy", 2);

    drop(waiter);
    await_waiters(proxy, "/v1/locks/busy", 1);
    let shown = succeeds(proxy, "GET /v1/locks/busy", b"").json().to_string();
    assert!(shown.contains("http later"), "the first wait outlasted the second: {shown}");
}

/// Runs `recipes.py`, which contains the assertions, and kills a node meanwhile. The script prints
/// a line once all its workers are busy. This function then kills the node, and reports that on the
/// script's stdin.
fn run_recipes_with_a_kill(kind: Kind) {
    let (mut cluster, proxy) = start(Setup::failover(3), kind);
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
        let leader = cluster.leader(0);
        cluster.kill(leader).expect("the node ends");
        // Ignore a write error. It means that the script has already exited, and its exit status is
        // checked below.
        let _ = writeln!(python.stdin.take().expect("it is piped"), "killed");
    }
    let ended = python.wait_with_output().expect("the script ends");
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
}
