//! End-to-end tests of the server binary, on loopback.

use crate::process::{Node, free, tercetd};
use fixture::{Setup, TestDir};
use wait::TIMEOUT;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Output, Stdio};

/// Encodes a `Hello` frame with request ID 1.
fn hello() -> Vec<u8> {
    let hello = wire::message::Hello {
        cluster: [0; 16],
        client: [0; 16],
        engine: 0,
        version_min: 1,
        version_max: 1,
        name: b"test",
        credentials: b"",
    };
    let mut frame = Vec::new();
    let header = wire::Header::new(wire::message::Hello::KIND, 1);
    wire::frame(&mut frame, &header, |b| hello.encode(b));
    frame
}

/// Sends a `Hello` and one request over the wire protocol, and returns the reply to that request.
fn ask(to: SocketAddr, kind: wire::Kind, body: &[u8]) -> (wire::Header, Vec<u8>) {
    let mut stream = TcpStream::connect_timeout(&to, TIMEOUT).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut out = hello();
    wire::frame(&mut out, &wire::Header::new(kind, 2), |b| b.extend_from_slice(body));
    stream.write_all(&out).unwrap();
    loop {
        let mut bytes = vec![0; wire::HEADER_BYTES];
        stream.read_exact(&mut bytes).unwrap();
        let (_, length) = wire::Header::parse(bytes.first_chunk().unwrap()).unwrap();
        bytes.resize(wire::HEADER_BYTES + length, 0);
        stream.read_exact(&mut bytes[wire::HEADER_BYTES..]).unwrap();
        let frame = wire::split(&bytes, usize::MAX).unwrap().unwrap();
        if frame.header.request == 2 {
            return (frame.header, frame.body.to_vec());
        }
    }
}

/// Runs `tercetd` with arguments that must make its startup fail. Returns its error line and its
/// exit code.
fn refusal(arguments: &[&str]) -> (String, Option<i32>) {
    let Output { status, stderr, .. } = tercetd(arguments).output().unwrap();
    let text = String::from_utf8(stderr).unwrap();
    let line = text.lines().find(|line| line.starts_with("tercetd: ")).unwrap_or_default();
    (line.to_owned(), status.code())
}

#[test]
fn a_node_serves_refuses_a_second_owner_stops_in_order_and_starts_again_with_fewer_cores() {
    let place = TestDir::create();
    let dir = place.join("data");
    let [listen, http, other] = free();
    let mut node = Node::start(&dir, listen, http, &["--cores", "2", "--shards", "4"]);
    assert_eq!(node.wait_for("/readyz"), "ready\n");
    let first = node.status();
    assert_eq!(
        (&first["node"], &first["shards"], &first["ready"]),
        (&1.into(), &4.into(), &true.into())
    );
    let groups = first["groups"].as_array().unwrap();
    assert_eq!(groups.len(), 5);
    assert!(groups.iter().all(|g| g["role"] == "leader" && g["leader"] == 1), "{groups:?}");
    let metrics = node.wait_for("/metrics");
    assert!(metrics.contains("\ntercet_node_ready 1.0\n"));
    assert!(metrics.contains("\ntercet_cache_evictions_since_start{group=\"1\"} 0"));
    assert_eq!(first["config"]["engines"], 2);

    let at = other.to_string();
    let (line, code) = refusal(&["--data-dir", dir.to_str().unwrap(), "--listen", &at]);
    let pid = format!("(pid {})", node.child.id());
    assert!(line.contains("E112 ") && line.contains(&pid), "{line}");
    assert_eq!(code, Some(73));

    assert_eq!(node.stop(), Some(0));
    let (line, code) = refusal(&["--data-dir", dir.to_str().unwrap(), "--node", "2"]);
    assert!(line.contains("E114 "), "{line}");
    assert_eq!(code, Some(73));

    let mut node = Node::start(&dir, listen, http, &["--cores", "1"]);
    node.wait_for("/readyz");
    let second = node.status();
    assert_eq!(second["cluster"], first["cluster"]);
    assert_eq!((&second["engines"], &second["threads"]), (&2.into(), &1.into()));
    assert_eq!(node.stop(), Some(0));
}

#[test]
fn a_status_frame_is_answered_with_the_document_of_get_status() {
    use wire::message::{Status, StatusReply};
    let node = Setup::one_node().cores(2).shards(4).flags(&["--wal", "direct"]).start();
    let listen = node.addresses()[0];
    let (header, body) = ask(listen, Status::KIND, &[0; 4]);
    assert_eq!(header.kind, StatusReply::KIND);
    let framed = StatusReply::decode(&body).unwrap().json;
    let framed: serde_json::Value = serde_json::from_slice(framed).unwrap();
    let fetched = node.status_of(1);
    let keys = |document: &serde_json::Value| {
        document.as_object().unwrap().keys().cloned().collect::<Vec<_>>()
    };
    assert_eq!(keys(&framed), keys(&fetched));
    for same in ["node", "cluster", "incarnation", "pid", "listen", "ready", "shards", "config"] {
        assert_eq!(framed[same], fetched[same], "{same}");
    }
    assert_eq!(framed["groups"].as_array().unwrap().len(), 5);
}

#[test]
fn three_nodes_become_one_cluster_and_a_killed_one_comes_back() {
    let place = TestDir::create();
    let listens: [SocketAddr; 3] = free();
    let https: [SocketAddr; 3] = free();
    let peers: Vec<_> = (1..).zip(&listens).map(|(id, at)| format!("{id}={at}")).collect();
    let peers = peers.join(",");
    let start = |at: usize| {
        let id = (at + 1).to_string();
        let more = ["--node", &id, "--peers", &peers, "--cores", "1", "--shards", "3"];
        Node::start(&place.join(&id), listens[at], https[at], &more)
    };
    // Start the nodes as an ordered Kubernetes StatefulSet does: nodes 2 and 3 only after node 1
    // answers `/livez`.
    let mut nodes = vec![start(0)];
    nodes[0].wait_for("/livez");
    nodes[0].wait_unready(&format!("waiting for node 2 at {}, node 3", listens[1]));
    nodes.extend([1, 2].map(start));
    let clusters: Vec<_> = nodes
        .iter_mut()
        .map(|node| {
            node.wait_for("/readyz");
            node.status()["cluster"].clone()
        })
        .collect();
    assert!(clusters.iter().all(|cluster| *cluster == clusters[0]), "{clusters:?}");

    // Kill node 3 with SIGKILL, by dropping it. After a restart it must rejoin the same cluster.
    drop(nodes.pop());
    nodes.push(start(2));
    nodes[2].wait_for("/readyz");
    assert_eq!(nodes[2].status()["cluster"], clusters[0]);

    drop(nodes.pop());
    std::fs::remove_dir_all(place.join("3")).unwrap();
    nodes.push(start(2));
    nodes[2].wait_for("/livez");
    nodes[2].wait_unready("tercet cluster replace-node 3");
    for node in nodes {
        assert_eq!(node.stop(), Some(0));
    }
}

#[test]
fn an_invalid_start_is_refused_in_one_line() {
    let place = TestDir::create();
    let file = place.join("file");
    std::fs::write(&file, "unknown-key = 1\n").unwrap();
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    let held = held.local_addr().unwrap().to_string();
    let dir = place.join("data");
    let (file, dir) = (file.to_str().unwrap(), dir.to_str().unwrap());
    for (arguments, says, code) in [
        (vec!["--config", file], "E141 ", 78),
        (vec!["--node", "0"], "E142 ", 78),
        (vec!["--data-dir", file], "E110 ", 73),
        (vec!["--data-dir", dir, "--wal", "mapped", "--listen", &held], "E130 ", 69),
    ] {
        let (line, exit) = refusal(&arguments);
        assert!(line.contains(says), "{arguments:?}: {line}");
        assert_eq!(exit, Some(code), "{arguments:?}");
    }
}

/// Builds the command that starts a node under a resource limit. `limit` holds the arguments for
/// `ulimit`.
fn start_limited(limit: &str, data_dir: &Path, listen: SocketAddr, http: SocketAddr) -> Command {
    let (listen, http) = (listen.to_string(), http.to_string());
    let mut command = Command::new("bash");
    let script = format!("ulimit {limit}; exec \"$0\" \"$@\"");
    command.args(["-c", &script, env!("CARGO_BIN_EXE_tercetd")]);
    command.args(["--data-dir", data_dir.to_str().unwrap(), "--listen", &listen, "--http", &http]);
    command.args(["--pin", "none", "--segment-size", "20MiB", "--cores", "1", "--engines", "1"]);
    command.stdin(Stdio::null());
    command
}

#[test]
fn a_node_that_may_open_few_files_refuses_clients_and_not_its_own_work() {
    let place = TestDir::create();
    let [listen, http] = free();
    let dir = place.join("data");
    let mut node = Node::spawn(start_limited("-n 400", &dir, listen, http), &dir, http);
    node.wait_for("/readyz");
    let open = || std::fs::read_dir(format!("/proc/{}/fd", node.child.id())).unwrap().count();
    let quiet = open();
    let hello = hello();
    let mut clients = Vec::new();
    let mut refused = 0;
    for _ in 0..500 {
        let mut stream = TcpStream::connect_timeout(&listen, TIMEOUT).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(&hello).unwrap();
        let mut answer = [0; wire::HEADER_BYTES];
        stream.read_exact(&mut answer).unwrap();
        let (header, _) = wire::Header::parse(&answer).unwrap();
        refused += u32::from(header.kind == wire::message::Error::KIND);
        clients.push(stream);
    }
    assert!(refused > 200, "{refused} of 500 were refused");
    assert!(open() < 400 - 64, "{} files are open, {quiet} without clients", open());
    node.wait_for("/readyz");
    node.wait_for("/status");
    drop(clients);
    assert_eq!(node.stop(), Some(0));
}

#[test]
fn a_node_that_may_open_hardly_any_files_says_so_and_does_not_start() {
    let place = TestDir::create();
    let [listen, http] = free();
    let mut command = start_limited("-n 140", &place.join("data"), listen, http);
    let Output { status, stderr, .. } = command.stdout(Stdio::piped()).output().unwrap();
    let text = String::from_utf8(stderr).unwrap();
    let line = text.lines().find(|line| line.starts_with("tercetd: ")).unwrap_or_default();
    assert!(line.contains("E308 ") && line.contains("ulimit -n"), "{text}");
    assert_eq!(status.code(), Some(71));
}

#[test]
fn with_little_locked_memory_auto_serves_on_epoll_and_uring_is_refused() {
    let place = TestDir::create();
    let [listen, http] = free();
    let dir = place.join("data");
    let start = |io| {
        let mut command = start_limited("-l 64", &dir, listen, http);
        command.args(["--io", io]);
        command
    };
    let Output { status, stderr, .. } = start("uring").output().unwrap();
    let text = String::from_utf8(stderr).unwrap();
    assert!(text.contains("tercetd: E30") && text.contains("use --io "), "{text}");
    assert_eq!(status.code(), Some(71));
    assert!(!dir.exists(), "nothing is created");

    let mut node = Node::spawn(start("auto"), &dir, http);
    node.wait_for("/readyz");
    let status = node.status();
    assert_eq!(status["io"], "epoll");
    assert!(text.contains(status["io_why"].as_str().unwrap()), "{status}");
    assert_eq!(node.stop(), Some(0));
}
