//! Trace spans and the slow request log, on real nodes.

use client::Client;
use fixture::{Nodes, Setup};
use harness::cluster::Process;
use harness::cluster::ask::http_get;
use harness::cluster::http::Http;
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use wait::{STALL_MAX, TIMEOUT};

#[test]
fn a_traced_call_has_a_span_for_each_part_and_other_calls_have_none() {
    let collector = Collector::new();
    let (cluster, client) =
        start(Setup::replicated(3), &["--otlp", &collector.url, "--trace-one-in", "0"]);
    let guard = client.lock("held").acquire().wait().unwrap();
    let begun = unix_ns();
    client::traced([1; 16], || client.cache().put("a", "x").wait()).unwrap();
    let ended = unix_ns();
    client::traced([2; 16], || client.cache().get("absent").wait()).unwrap();
    let mut http = Http::connect(cluster.nodes()[0].http, TIMEOUT).unwrap();
    for (id, is_sampled) in [("04", "01"), ("05", "00")] {
        let parent = format!("00-{}-00f067aa0ba902b7-{is_sampled}", id.repeat(16));
        let line = format!("POST /v1/cache/sum/increment\ntraceparent: {parent}");
        assert_eq!(http.ask(&line, b"").unwrap().status, 200);
    }
    let waiter = client::traced([3; 16], || client.lock("held").wait(TIMEOUT).acquire());
    wait::until("it waits", || client.locks().show("held").wait().unwrap().waiters == 1);
    let waits = Instant::now();
    client.cache().put("b", "x").wait().unwrap();
    let waited = waits.elapsed();
    guard.release().wait().unwrap();
    drop(waiter.wait().unwrap());

    // Collect spans until the span of the last traced call, the acquire, has arrived. An election
    // can interrupt an attempt and cause a retry, so wait for a span that has a log index
    // (`tercet.index`), which an interrupted attempt lacks.
    let is_last = |it: &Value| it["name"] == "LockAcquireFor" && has(it, "tercet.index");
    let spans = collector.spans_until(|spans| spans.iter().any(is_last));
    let traces: BTreeSet<_> = spans.iter().map(|it| it["traceId"].as_str().unwrap()).collect();
    assert!(traces.iter().eq(&["01", "02", "03", "04"].map(|byte| byte.repeat(16))), "{traces:?}");

    let (put, parts) = last_try(&spans, "CachePut");
    assert_eq!(names(&parts), ["edge", "propose", "commit", "apply", "reply"]);
    assert!(took(parts[2]) > Duration::ZERO, "a commit takes more than one turn");
    // Allow some error in the span's timestamps. The node converts monotonic time to wall time by
    // reading the two clocks one after the other.
    let slack = STALL_MAX.as_nanos();
    assert!(begun - slack < times(put).0 && times(put).1 < ended + slack, "{put}");
    let (get, parts) = last_try(&spans, "CacheGet");
    assert_eq!(names(&parts), ["edge", "read", "reply"]);
    assert!(has(get, "tercet.refused") && get["status"].is_null(), "a miss is no failure: {get}");
    let (_, parts) = last_try(&spans, "LockAcquireFor");
    assert!(took(parts[3]) >= waited, "the wait in line is in {}", parts[3]);

    let exported = || sum(cluster.nodes(), "tercet_node_spans_total{state=\"exported\"}");
    wait::until_seen("the spans are counted", exported, |&it| it >= spans.len() as f64);
    assert_eq!(sum(cluster.nodes(), "tercet_node_spans_total{state=\"dropped\"}"), 0.0);
    client.close();
}

#[test]
fn a_collector_that_hangs_or_fails_holds_no_call_up_and_is_logged_once() {
    let collector = Collector::new();
    let (mut cluster, client) =
        start(Setup::one_node(), &["--otlp", &collector.url, "--trace-one-in", "1"]);
    let put = || client.cache().put("a", "x").wait().expect("it is answered");
    let dropped = || sum(cluster.nodes(), "tercet_node_spans_total{state=\"dropped\"}");
    put();
    let (_, unanswered) = collector.posts.recv_timeout(TIMEOUT).expect("it is sampled");
    assert!((0..20).all(|_| put() > 0), "calls go on while the post hangs");
    drop(unanswered);
    for _ in 0..2 {
        let before = dropped();
        put();
        answer(&collector.posts.recv_timeout(TIMEOUT).unwrap().1, "503 Service Unavailable");
        wait::until_seen("the loss is counted", dropped, |&it| it > before);
    }
    put();
    collector.spans_until(|spans| !spans.is_empty());
    cluster.await_log(1, "takes spans again");
    assert_eq!(cluster.log(1).matches("spans are dropped").count(), 1);

    put();
    let _unanswered = collector.posts.recv_timeout(TIMEOUT).unwrap();
    client.close();
    assert_eq!(cluster.stop().expect("the node stops"), [0; 0], "it was not killed");
}

#[test]
fn slow_requests_are_all_counted_and_one_in_a_second_is_logged_with_its_parts() {
    const PUTS: u64 = 50;
    const SLOW: Duration = Duration::from_millis(300);
    let collector = Collector::new();
    let logged = ["--slow-ms", "300", "--log-format", "json", "--otlp", &collector.url];
    let (cluster, client) = start(Setup::replicated(3), &logged);
    let leader = cluster.leader(0);
    let followers = |signal| {
        (1..=3).filter(|it| *it != leader).for_each(|it| cluster.signal(it, signal).unwrap());
    };
    let frames = r#"tercet_core_received_frames_total{core="0",family="cache"}"#;
    let received = || sum(&cluster.nodes()[leader as usize - 1..][..1], frames) as u64;

    let all_lines = || -> Vec<Value> {
        let log = cluster.log(leader);
        let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.filter(|line| line["slowest_of"].is_u64()).collect()
    };
    let told =
        |lines: &[Value]| -> u64 { lines.iter().filter_map(|it| it["slowest_of"].as_u64()).sum() };
    let counted = || {
        sum(&cluster.nodes()[leader as usize - 1..][..1], "tercet_core_slow_requests_total") as u64
    };
    // On a busy host, the setup requests may have been slow too. Wait until the log accounts for
    // all slow requests so far. One log line summarizes several requests, so a later line could
    // otherwise mix setup requests with the puts below.
    wait::until("earlier slow requests are logged", || counted() <= told(&all_lines()));
    let (logged_before, received_before) = (all_lines().len(), received());

    let paused = Instant::now();
    followers(Signal::STOP);
    let put = |_| client::traced([7; 16], || client.cache().put("a", "x").send());
    let puts: Vec<_> = (0..PUTS).map(put).collect();
    wait::until_seen("the puts arrive", received, |&it| it >= received_before + PUTS);
    // Keep the majority paused long enough to make the requests slow.
    std::thread::sleep(2 * SLOW);
    followers(Signal::CONT);
    assert!(puts.into_iter().all(|put| put.wait().is_ok()));

    let lines = || all_lines().split_off(logged_before);
    let lines = wait::until_seen("the log accounts for all puts", lines, |it| told(it) >= PUTS);
    assert!(lines.len() as u64 <= 1 + paused.elapsed().as_secs(), "{lines:?}");
    let line = lines.iter().find(|line| line["trace"] == "07".repeat(16));
    let line = line.unwrap_or_else(|| panic!("no put is logged: {lines:?}"));
    let ms = |part: &str| line[format!("{part}_ms")].as_f64().expect(part);
    assert!(
        line["kind"] == "CachePut"
            && line["group"] == 1
            && line["shard"] == "0"
            && ms("commit") >= 300.0,
        "{line}"
    );
    let parts: f64 = ["edge", "propose", "commit", "apply", "reply"].map(ms).iter().sum();
    assert!((parts - ms("total")).abs() < 0.01, "{line}");
    assert!(counted() >= PUTS);
    client.close();
}

/// Starts the nodes, and returns them with a client whose session is already open.
fn start(setup: Setup, flags: &[&str]) -> (Nodes, Client) {
    let cluster = setup.flags(flags).start();
    let client = cluster.client();
    client.cache().put("first", "x").wait().expect("it is answered");
    (cluster, client)
}

/// A mock trace collector. It accepts POST requests, and lets the test answer them.
struct Collector {
    url: String,
    posts: Receiver<(Value, TcpStream)>,
}

impl Collector {
    fn new() -> Collector {
        let listener = TcpListener::bind("127.0.0.91:0").expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let (to, posts) = channel();
        std::thread::spawn(move || listener.incoming().flatten().try_for_each(|it| take(it, &to)));
        Collector { url, posts }
    }

    /// Collects spans until they satisfy `are_there`.
    fn spans_until(&self, are_there: impl Fn(&[Value]) -> bool) -> Vec<Value> {
        let mut spans = Vec::new();
        while !are_there(&spans) {
            let (document, stream) = self.posts.recv_timeout(TIMEOUT).expect("spans come");
            answer(&stream, "200 OK");
            let posted = &document["resourceSpans"][0]["scopeSpans"][0]["spans"];
            spans.extend_from_slice(posted.as_array().expect("a post has spans"));
        }
        spans
    }
}

/// Reads one POST request. Returns `None` if the test or the node has ended.
fn take(stream: TcpStream, to: &Sender<(Value, TcpStream)>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    assert_eq!(head.first()?, "POST /v1/traces HTTP/1.1");
    assert!(head.iter().any(|line| line == "Content-Type: application/json"));
    let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    let document = serde_json::from_reader(reader.by_ref().take(length?)).ok()?;
    to.send((document, reader.into_inner())).ok()
}

fn answer(mut stream: &TcpStream, status: &str) {
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").ok();
}

/// Returns the last span of a request kind, and its child spans. Asserts that the children cover it
/// without a gap.
fn last_try<'a>(spans: &'a [Value], kind: &str) -> (&'a Value, Vec<&'a Value>) {
    let whole = spans.iter().rfind(|it| it["name"] == kind).expect(kind);
    let parts: Vec<_> = spans.iter().filter(|it| it["parentSpanId"] == whole["spanId"]).collect();
    let end = parts.iter().fold(times(whole).0, |at, part| {
        assert!(times(part).0 == at && part["traceId"] == whole["traceId"], "{part} in {whole}");
        times(part).1
    });
    assert_eq!(end, times(whole).1);
    (whole, parts)
}

fn names<'a>(spans: &[&'a Value]) -> Vec<&'a str> {
    spans.iter().filter_map(|span| span["name"].as_str()).collect()
}

fn has(span: &Value, attribute: &str) -> bool {
    span["attributes"].as_array().is_some_and(|all| all.iter().any(|it| it["key"] == attribute))
}

fn times(span: &Value) -> (u128, u128) {
    let read = |field| span[field].as_str().and_then(|it| it.parse().ok()).expect("it is digits");
    (read("startTimeUnixNano"), read("endTimeUnixNano"))
}

fn took(span: &Value) -> Duration {
    Duration::from_nanos((times(span).1 - times(span).0) as u64)
}

fn unix_ns() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_nanos()
}

/// Sums the metrics whose name starts with `metric`, over these nodes.
fn sum(nodes: &[Process], metric: &str) -> f64 {
    let scrape = |node: &Process| http_get(node.http, "/metrics", TIMEOUT);
    let all = nodes.iter().flat_map(|it| scrape(it).expect("it answers").1);
    let all = String::from_utf8(all.collect()).expect("it is text");
    let rows = all.lines().filter(|line| line.starts_with(metric));
    let numbers = rows.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    numbers.reduce(|a, b| a + b).expect("there is such a metric")
}
