//! Tests of the HTTP port of a node without authentication, and the fixtures for all tests of the
//! port.

mod secure;

use super::slots::HEAD_WITHIN;
use super::*;
use crate::config::{Config, Settings};
use crate::descriptors::{CONNECTIONS_MIN, SLOTS_RESERVED};
use crate::security::testing;
use crate::telemetry::status::{Facts, Gathered, NoteCounts, Phase, Report};
use engine::ids::{ClusterId, GroupId, Incarnation, Index, NodeId, Term};
use engine::machine::meta::{self, Meta};
use engine::raft::ReadMode;
use engine::raft::{Member, Suffrage};
use engine::status::{
    DeadlockCounts, EngineStatus, GroupStatus, LinkStatus, MachineStatus, NearCacheStatus,
    PeerStatus, WalStatus,
};
use node::data_plane::counters::Counters;
use node::io::executor;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::time::Instant;

fn facts() -> Facts {
    Facts {
        node: NodeId(2),
        cluster: ClusterId([0xab; 16]),
        incarnation: Incarnation([1; 16]),
        engines: 2,
        renewed: vec![],
        threads: 1,
        cpus: None,
        shards: 1,
        writer: "direct",
        io: "epoll",
        io_why: "configured".into(),
        writer_why: "a trial".into(),
        has_group_commit: false,
        group_commit_why: "configured".into(),
        listen: "127.0.0.1:7400".into(),
        advertise: "b:2".into(),
        http: "127.0.0.1:7480".into(),
        resp: None,
        started: Instant::now(),
        startup: Duration::from_millis(42),
        settings: Config::resolve(Settings::default()).unwrap().settings(),
    }
}

fn group(group: u32, leader: Option<u32>) -> GroupStatus {
    GroupStatus {
        pages: Default::default(),
        group: GroupId(group),
        role: "leader",
        term: Term(3),
        leader: leader.map(NodeId),
        preferred: NodeId(1),
        leader_reason: None,
        confirmed: Some(Duration::from_millis(20)),
        quorum_timeout: Duration::from_millis(300),
        has_caught_up: true,
        awaits_new_leader: false,
        is_forming: false,
        split_phase: "serving",
        split_backlog_bytes: None,
        split_waits_for: Vec::new(),
        commit: Index(10),
        applied: Index(9),
        first_index: Index(1),
        last_index: Index(11),
        durable: Index(11),
        members: vec![Member {
            node: NodeId(1),
            incarnation: Incarnation([1; 16]),
            suffrage: Suffrage::Voter,
        }],
        changing: false,
        wanted: vec![NodeId(1)],
        observers: Vec::new(),
        checked: Index(8),
        diverged: Vec::new(),
        conflict: None,
        peers: vec![PeerStatus {
            node: NodeId(1),
            match_index: Index(10),
            next_index: Index(12),
            state: "replicate",
            silent: Some(Duration::from_millis(5)),
            is_sick: false,
        }],
        deadlocks: DeadlockCounts::default(),
        near_cache: NearCacheStatus::default(),
        machine: MachineStatus { locks: 4, messages_ready: 6, ..MachineStatus::default() },
    }
}

fn node(id: u8) -> meta::Node {
    let standing = if id == 1 { meta::Standing::In } else { meta::Standing::Drained };
    let (incarnation, address) = (Incarnation([id; 16]), format!("n{id}:7400"));
    meta::Node { node: NodeId(id.into()), incarnation, engines: 2, standing, address }
}

fn gathered(leader: Option<u32>) -> Gathered {
    let mut health = engine::health::Report::default();
    health.verdict.ailment = leader.is_none().then_some(engine::health::Ailment::NoLeader);
    let engine = |engine, groups| EngineStatus {
        shrunk_cache_bytes: None,
        health,
        clock_ahead_ms: None,
        scrub: Default::default(),
        room: Box::default(),
        engine,
        groups,
        lacking: 0,
        wal: WalStatus::default(),
        connections: 0,
        should_offload_clients: false,
        peers: vec![LinkStatus {
            node: NodeId(2),
            linked: true,
            phi: 0.25,
            round_trip: None,
            drift_ppm: Some(-3),
        }],
        reads: ReadMode::Lease,
        latencies: vec![],
        refusals: vec![],
        layout: wire::layout::Layout::even(1),
        fixed_clients: vec![],
        access: Default::default(),
    };
    let counters = Counters::default();
    counters.sync_us.record(100);
    counters.sync_us.record(1 << 40);
    Gathered {
        engines: vec![engine(0, vec![group(0, Some(2))]), engine(1, vec![group(1, leader)])],
        counters: vec![counters.into()],
        notes: NoteCounts { leader_changes: 2, ..NoteCounts::default() },
        phase: Phase::Running,
        fatal: None,
        damaged_files: 0,
        disk_advice: None,
        pool: Default::default(),
        lacking: 0,
        security: Default::default(),
        redis: Default::default(),
        nodes: Meta::with_initial_members(ClusterId([0xab; 16]), 1, [1, 2].map(node).into_iter()),
    }
}

#[test]
fn the_status_of_thousands_of_shards_fits_a_frame_and_still_says_who_leads() {
    for (count, is_brief) in [(2, false), (700, false), (4_097, true)] {
        let mut gathered = gathered(Some(2));
        gathered.engines[0].groups = (1..count).map(|it| group(it, Some(2))).collect();
        let json = Report::new(&facts(), &gathered).json_for_frame();
        assert!(json.len() < wire::limits::VALUE_BYTES_MAX, "{count} groups: {}", json.len());
        let status: serde_json::Value = serde_json::from_slice(&json).unwrap();
        let (rows, last) = (&status["groups"], count as usize - 1);
        assert_eq!(status["brief"] == true, is_brief, "{count} groups");
        assert!(rows[last]["role"] == "leader" && rows[last]["serves"] != false);
        assert_eq!(rows[last]["members"][0]["standing"], "voter");
    }
}

const SLOTS: usize = CONNECTIONS_MIN as usize;
const THREADS: usize = 3;

/// Responds with a stream that sends one chunk and never ends.
fn front(_: Request<Incoming>, _: Caller) -> Later<Answer> {
    use futures_lite::{StreamExt, stream};
    let pieces = stream::once("begun".into()).chain(stream::pending());
    Box::pin(async { Answer::new(Body::stream(pieces)) })
}

/// Requests a path, and returns the open connection and the response's status line.
fn held(to: SocketAddr, path: &str) -> (std::net::TcpStream, String) {
    let mut stream = std::net::TcpStream::connect(to).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
    let mut line = [0; 12];
    stream.read_exact(&mut line).unwrap();
    (stream, String::from_utf8_lossy(&line).into_owned())
}

/// Starts an HTTP server on its own executor, and returns its address. It runs until the test ends.
fn site(leader: Option<u32>) -> SocketAddr {
    let pages = |_| -> Pages { Box::new(|_, _| unreachable!("this front forwards nothing")) };
    site_of(leader, Handlers { front: Arc::new(|_| Box::new(front)), pages: Box::new(pages) })
}

fn site_of(leader: Option<u32>, handlers: Handlers) -> SocketAddr {
    start(leader, testing::open(), handlers).0
}

/// Creates the HTTP state of a node that has finished starting, for tests that make no request.
pub fn serving_site(guard: Arc<Guard>) -> Arc<Site> {
    let pages = |_| -> Pages { Box::new(|_, _| unreachable!("this front forwards nothing")) };
    start(None, guard, Handlers { front: Arc::new(|_| Box::new(front)), pages: Box::new(pages) }).1
}

fn start(leader: Option<u32>, guard: Arc<Guard>, handlers: Handlers) -> (SocketAddr, Arc<Site>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let port =
        Port::open(listener, SLOTS, MemoryBudget(u64::MAX), Startup::default(), guard, handlers)
            .unwrap();
    let gather: Gather = Box::new(move || Box::pin(async move { gathered(leader) }));
    port.site.serving.get_or_init(|| Serving {
        facts: facts().into(),
        gather,
        gateway_threads: THREADS,
        principals_max: 2,
    });
    let site = Arc::clone(&port.site);
    executor::start("control", move || port.serve()).unwrap();
    (address, site)
}

/// Sends bytes and reads until the other side closes.
fn exchange(to: SocketAddr, bytes: &[u8]) -> String {
    let mut stream = std::net::TcpStream::connect(to).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    stream.write_all(bytes).unwrap();
    let mut heard = Vec::new();
    // Ignore errors: the server resets the connection if it closes with unread input.
    let _ = stream.read_to_end(&mut heard);
    String::from_utf8(heard).unwrap()
}

fn get(to: SocketAddr, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    exchange(to, request.as_bytes())
}

fn body(answer: &str) -> &str {
    answer.split_once("\r\n\r\n").unwrap().1
}

#[test]
fn the_status_is_a_json_document() {
    let answer = get(site(Some(1)), "/status");
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
    assert!(answer.contains("content-type: application/json\r\n"), "{answer}");
    let json: serde_json::Value = serde_json::from_str(body(&answer)).unwrap();
    assert_eq!(json["node"], 2);
    assert_eq!(json["cluster"], "ab".repeat(16));
    assert_eq!(json["ready"], true);
    assert_eq!(json["startup_ms"], 42);
    assert_eq!(json["groups"][1]["shard"], 0);
    assert_eq!(json["groups"][1]["engine"], 1);
    assert_eq!(json["groups"][1]["peers"][0]["silent_ms"], 5);
    assert_eq!(json["groups"][1]["serves"], true, "a majority was heard 20 ms ago");
    assert_eq!(json["groups"][1]["peers"][0]["there"], true);
    assert_eq!(json["groups"][1]["members"][0]["standing"], "voter");
    assert_eq!(json["members"][1]["address"], "n2:7400");
    assert_eq!(json["members"][0]["standing"], "in");
    assert_eq!(json["members"][1]["standing"], "drained");
    assert_eq!(json["cores"][0]["syncs"], 2);
    assert_eq!(json["config"]["segment-size"], "64MiB");
}

#[test]
fn status_and_metrics_have_the_current_shards_and_name_a_diverged_replica() {
    let mut gathered = gathered(Some(2));
    let engine = &mut gathered.engines[1];
    engine.layout = engine.layout.next();
    (engine.groups[0].diverged, engine.groups[0].split_phase) = (vec![NodeId(1)], "frozen");
    let status = serde_json::json!(Report::new(&facts(), &gathered));
    assert!(status["shards"] == 2 && status["birth_shards"] == 1);
    assert_eq!(status["groups"][1]["diverged"], serde_json::json!([1]));
    let metrics = crate::telemetry::metrics::text(&facts(), &gathered);
    for line in [
        "tercet_cluster_shards 2",
        r#"tercet_split_paused{group="1"} 1"#,
        r#"tercet_raft_diverged{group="0",replica="1"} 0"#,
        r#"tercet_raft_diverged{group="1",replica="1"} 1"#,
    ] {
        assert!(metrics.lines().any(|it| it.starts_with(line)), "{line}");
    }
}

#[test]
fn leaders_and_followers_count_as_live_only_after_recent_contact() {
    let mut group = group(1, Some(2));
    assert!(group.serves() && group.is_follower_healthy(&group.peers[0]));
    group.confirmed = Some(Duration::from_millis(301));
    assert!(!group.serves(), "a majority is silent for longer than it may be");
    group.confirmed = None;
    assert!(!group.serves(), "it has committed nothing in its term");
    let silent =
        |ms| PeerStatus { silent: Some(Duration::from_millis(ms)), ..group.peers[0].clone() };
    assert!(group.is_follower_healthy(&silent(600)) && !group.is_follower_healthy(&silent(601)));
    assert!(
        !group.is_follower_healthy(&PeerStatus { state: "snapshot", ..silent(1) }),
        "it lacks what others have"
    );
    assert!(
        !group.is_follower_healthy(&PeerStatus { silent: None, ..silent(1) }),
        "it was never heard"
    );
}

#[test]
fn a_node_is_not_ready_before_it_has_all_its_replicas() {
    let mut gathered = gathered(Some(1));
    assert_eq!(gathered.why_not_ready(&facts()), None);
    gathered.lacking = 2;
    assert!(gathered.why_not_ready(&facts()).unwrap().starts_with("2 shards placed on this node"));
}

#[test]
fn the_metrics_follow_the_format_and_the_names() {
    let answer = get(site(Some(1)), "/metrics");
    let text = body(&answer);
    assert!(answer.contains("content-type: text/plain; version=0.0.4"), "{answer}");
    assert!(!text.contains("# EOF"));
    for line in [
        "tercet_raft_commit_index{group=\"1\"} 10.0",
        "tercet_queue_messages{group=\"0\",state=\"ready\"} 6.0",
        "tercet_raft_peer_silence_seconds{group=\"1\",peer=\"1\"} 0.005",
        "tercet_journal_sync_seconds_bucket{le=\"0.000127\",core=\"0\"} 1",
        "tercet_journal_sync_seconds_bucket{le=\"+Inf\",core=\"0\"} 2",
        "tercet_node_events_total{event=\"leader_changed\"} 2.0",
        "tercet_node_ready 1.0",
        "# TYPE tercet_node_events_total counter",
    ] {
        assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
    }
    for line in text.lines().filter(|l| !l.starts_with('#')) {
        assert!(line.starts_with("tercet_"), "{line}");
    }
}

#[test]
fn a_node_is_ready_when_every_group_knows_a_leader() {
    let ready = get(site(Some(1)), "/readyz");
    assert!(ready.starts_with("HTTP/1.1 200 "), "{ready}");
    let unready = get(site(None), "/readyz");
    assert!(unready.starts_with("HTTP/1.1 503 "), "{unready}");
    assert!(unready.contains("application/problem+json"), "{unready}");
    assert!(
        body(&unready).contains("1 shards have no known leader; node 1 at n1:7400 is not heard"),
        "{unready}"
    );
    assert!(get(site(None), "/livez").starts_with("HTTP/1.1 200 "));
}

#[test]
fn monitoring_paths_are_read_only() {
    let post =
        b"POST /status HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    let refused = exchange(site(Some(1)), post);
    assert!(refused.starts_with("HTTP/1.1 405 "), "{refused}");
    assert!(refused.contains("allow: GET, HEAD, OPTIONS\r\n"), "{refused}");
}

#[test]
fn a_head_that_can_t_be_read_gets_a_problem_behind_the_answers_before_it() {
    let to = site(Some(1));
    let good = "GET /livez HTTP/1.1\r\nhost: x\r\n\r\n";
    let many = "a: b\r\n".repeat(200);
    for (bad, status) in [
        ("\x16\x03\x01".repeat(100), 400),
        ("GET /livez HTTP/1.1\r\ncontent-length: x\r\n\r\n".into(), 400),
        (format!("GET /{} HTTP/1.1\r\n", "x".repeat(100_000)), 431),
        (format!("GET /livez HTTP/1.1\r\n{many}\r\n"), 431),
    ] {
        let heard = exchange(to, format!("{good}{good}{bad}").as_bytes());
        assert_eq!(heard.matches("200 OK").count(), 2, "{heard}");
        let last = heard.rsplit_once("\r\n\r\n").unwrap().1;
        let problem: serde_json::Value = serde_json::from_str(last).expect(&heard);
        assert_eq!(problem["status"], status, "{heard}");
    }
}

#[test]
fn connections_that_ask_nothing_make_room_for_one_that_asks() {
    let to = site(Some(1));
    let silent: Vec<_> = (0..2 * SLOTS).map(|_| std::net::TcpStream::connect(to)).collect();
    assert!(get(to, "/livez").starts_with("HTTP/1.1 200"));
    // The connections that made room did not time out, or the newest would have too.
    let newest = silent.last().unwrap().as_ref().unwrap();
    newest.set_nonblocking(true).unwrap();
    assert_eq!(newest.peek(&mut [0]).map_err(|why| why.kind()), Err(io::ErrorKind::WouldBlock));
}

#[test]
fn a_front_that_has_all_its_slots_refuses_more_and_probes_are_answered() {
    let to = site(Some(1));
    let streams: Vec<_> = (0..SLOTS - SLOTS_RESERVED).map(|_| held(to, "/events")).collect();
    assert!(streams.iter().all(|(_, line)| line == "HTTP/1.1 200"));
    let refused: Vec<_> = (0..SLOTS).map(|_| held(to, "/events")).collect();
    assert!(refused.iter().all(|(_, line)| line == "HTTP/1.1 429"));
    assert!(MONITORING_PATHS.iter().all(|(path, _)| get(to, path).starts_with("HTTP/1.1 200")));
    drop(streams);
    wait::until_eq("a slot is free again", || held(to, "/events").1, "HTTP/1.1 200");
}

#[test]
fn connections_are_spread_evenly_over_the_gateway_threads() {
    let (seen, threads) = std::sync::mpsc::channel();
    let recording = move |_| -> Front {
        let seen = seen.clone();
        Box::new(move |request, caller| {
            seen.send(std::thread::current().id()).unwrap();
            front(request, caller)
        })
    };
    let pages = |_| -> Pages { Box::new(|_, _| unreachable!("this front forwards nothing")) };
    let to = site_of(None, Handlers { front: Arc::new(recording), pages: Box::new(pages) });
    let _open: Vec<_> = (0..4 * THREADS).map(|_| held(to, "/events")).collect();
    let mut counts = std::collections::HashMap::new();
    threads.try_iter().for_each(|thread| *counts.entry(thread).or_insert(0) += 1);
    assert_eq!(counts.into_values().collect::<Vec<_>>(), [4; THREADS]);
}

/// A `Front` handler that answers `/api` itself, and forwards all other paths to the control
/// thread.
fn forwarding(site: Arc<Site>) -> Front {
    Box::new(move |request, caller| {
        let site = Arc::clone(&site);
        Box::pin(async move {
            match request.uri().path() {
                "/api" => nothing(hyper::StatusCode::NO_CONTENT),
                _ => site.forward_to_control_thread(request.into_parts().0, caller).await,
            }
        })
    })
}

#[test]
fn a_page_that_blocks_the_control_thread_does_not_delay_the_api() {
    let barrier = Arc::new(std::sync::Barrier::new(2));
    let theirs = Arc::clone(&barrier);
    let blocking: Box<dyn Fn(Parts, Caller) -> Later<Answer> + Send> = Box::new(move |_, _| {
        theirs.wait();
        theirs.wait();
        Box::pin(async { Answer::new(Body::whole("page")) })
    });
    let to = site_of(None, Handlers { front: Arc::new(forwarding), pages: Box::new(|_| blocking) });
    let (mut api, _) = held(to, "/api");
    let page = std::thread::spawn(move || get(to, "/page"));
    barrier.wait();
    api.write_all(b"GET /api HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").unwrap();
    api.set_read_timeout(Some(HEAD_WITHIN)).unwrap();
    assert!(std::io::read_to_string(api).unwrap().contains("HTTP/1.1 204"));
    barrier.wait();
    assert_eq!(body(&page.join().unwrap()), "page");
}

#[test]
fn a_forwarded_stream_is_dropped_when_its_reader_hangs_up() {
    use futures_lite::{StreamExt, stream};
    use std::sync::mpsc::RecvTimeoutError;
    let (alive, dropped) = std::sync::mpsc::channel();
    let pages = move |_| -> Pages {
        let alive = std::cell::Cell::new(Some(alive));
        Box::new(move |_, _| {
            let alive = alive.take().unwrap();
            let pieces = stream::once("begun".into()).chain(stream::pending());
            let pieces = pieces.inspect(move |_| alive.send(()).unwrap());
            Box::pin(async { Answer::new(Body::stream(pieces)) })
        })
    };
    let to = site_of(None, Handlers { front: Arc::new(forwarding), pages: Box::new(pages) });
    let reader = held(to, "/live");
    assert_eq!(dropped.recv_timeout(wait::TIMEOUT), Ok(()));
    assert_eq!(dropped.recv_timeout(Duration::from_millis(50)), Err(RecvTimeoutError::Timeout));
    drop(reader);
    assert_eq!(dropped.recv_timeout(wait::TIMEOUT), Err(RecvTimeoutError::Disconnected));
}

#[test]
fn open_metrics_are_sent_only_to_clients_that_prefer_them() {
    let to = site(Some(1));
    for (accept, is_open) in [
        ("*/*", false),
        ("application/openmetrics-text;version=1.0.0;q=0.6,text/plain;q=0.4", true),
        ("text/plain, application/openmetrics-text; q=0.5", false),
        ("application/openmetrics-text;q=0", false),
    ] {
        let request = format!(
            "GET /metrics HTTP/1.1\r\nhost: x\r\naccept: {accept}\r\nconnection: close\r\n\r\n"
        );
        let answer = exchange(to, request.as_bytes());
        assert_eq!(
            [
                answer.contains("content-type: application/openmetrics-text"),
                answer.ends_with("# EOF\n")
            ],
            [is_open; 2],
            "{accept}"
        );
    }
}
