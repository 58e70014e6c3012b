//! Tests of TLS, access rules and revocation on the HTTP port.

use super::*;
use crate::config::{SecurityMode, Settings};
use crate::http::stream::Handshakes;
use crate::security::testing::{self, Secured};
use futures_lite::{StreamExt, stream};
use hyper::StatusCode;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;
use tls::testing::{Ca, Cluster};
use tls::{Connector, Trust};

const LARGE_BYTES: usize = 8 << 20;

fn front(request: Request<Incoming>, caller: Caller) -> Later<Answer> {
    Box::pin(async move {
        let endless = Body::stream(stream::once("begun".into()).chain(stream::pending()));
        let ok = |media_type, body: String| respond(StatusCode::OK, media_type, body);
        match request.uri().path() {
            "/wait" => std::future::pending().await,
            "/events" => ok("text/event-stream", String::new()).map(|_| endless),
            "/download" => Answer::new(endless),
            "/large" => ok("text/plain", "x".repeat(LARGE_BYTES)),
            _ => ok("text/plain", format!("caller={}", caller.name())),
        }
    })
}

fn site(guard: &Arc<Guard>) -> SocketAddr {
    let pages = |_| -> Pages { Box::new(|_, _| unreachable!("this front forwards nothing")) };
    let handlers = Handlers { front: Arc::new(|_| Box::new(front)), pages: Box::new(pages) };
    start(Some(1), Arc::clone(guard), handlers).0
}

fn ask(
    connector: &Connector,
    to: SocketAddr,
    path: &str,
    token: &str,
) -> io::Result<tls::Stream<TcpStream>> {
    let socket = TcpStream::connect(to)?;
    socket.set_read_timeout(Some(Duration::from_secs(20)))?;
    let mut stream = tls::Stream::new(connector.connect("localhost").unwrap(), socket);
    let head = format!(
        "GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\nauthorization: Bearer {token}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).and_then(|()| stream.flush()).map(|()| stream)
}

fn https(node: &Secured, to: SocketAddr, path: &str, token: &str) -> String {
    io::read_to_string(ask(&node.cluster.connector(), to, path, token).unwrap()).unwrap()
}

#[test]
fn a_node_that_requires_security_serves_only_probes_in_plain_text() {
    let node = Secured::new(SecurityMode::Required);
    let to = site(&node.guard);
    assert!(["/livez", "/readyz"].iter().all(|it| get(to, it).starts_with("HTTP/1.1 200 ")));
    for path in ["/status", "/metrics", "/who"] {
        let answer = get(to, path);
        assert!(answer.starts_with("HTTP/1.1 400 ") && answer.contains("https://"), "{answer}");
    }
}

#[test]
fn an_optional_node_serves_both_plain_text_and_tls() {
    let node = Secured::new(SecurityMode::Optional);
    let to = site(&node.guard);
    assert!(get(to, "/who").ends_with("caller=anonymous"));
    assert!(https(&node, to, "/who", &node.cluster.token).ends_with("caller=admin"));
}

#[test]
fn an_open_node_closes_a_tls_connection_and_counts_it() {
    let guard = testing::open();
    let answer = ask(&Cluster::generate().connector(), site(&guard), "/livez", "");
    assert!(answer.and_then(io::read_to_string).unwrap_or_default().is_empty());
    assert_eq!(guard.status().http.handshakes_failed, 1);
}

#[test]
fn status_and_metrics_need_cluster_read() {
    let mut node = Secured::new(SecurityMode::Required);
    let (tenant, reader) =
        (node.add("tenant", &["lock:use"]), node.add("reader", &["cluster:read"]));
    let to = site(&node.guard);
    for path in ["/status", "/metrics"] {
        for (token, status, says) in [
            ("", 401, "www-authenticate: Bearer realm=\"tercet\"\r\n"),
            (&tls::new_token(), 401, "error=\"invalid_token\""),
            (&tenant, 403, "cluster:read"),
            (&reader, 200, "security"),
        ] {
            let answer = https(&node, to, path, token);
            assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{path}: {answer}");
            assert!(answer.contains(says), "{path}: {answer}");
        }
    }
}

#[test]
fn a_client_certificate_identifies_its_principal() {
    let (cluster, ca) = (Cluster::generate(), Ca::generate());
    let client_ca = Some(cluster.write("clients.pem", ca.pem()));
    let mut node = Secured::with(cluster, Settings { client_ca, ..Settings::default() });
    node.add("billing", &[]);
    let trust = Trust::CaPem(node.cluster.secret.ca_pem().into_bytes());
    let connector = Connector::new(trust, Some(ca.issue("billing", &[], 3_600))).unwrap();
    let answer = io::read_to_string(ask(&connector, site(&node.guard), "/who", "").unwrap());
    assert!(answer.unwrap().ends_with("caller=billing"));
}

#[test]
fn a_large_response_reaches_a_slow_reader_whole() {
    let node = Secured::new(SecurityMode::Required);
    let stream = ask(&node.cluster.connector(), site(&node.guard), "/large", &node.cluster.token);
    std::thread::sleep(Duration::from_millis(300));
    let answer = io::read_to_string(stream.unwrap()).unwrap();
    assert_eq!(answer.split_once("\r\n\r\n").unwrap().1.len(), LARGE_BYTES);
}

#[test]
fn an_incomplete_handshake_is_closed_in_time_and_delays_nobody() {
    let node = Secured::new(SecurityMode::Required);
    let to = site(&node.guard);
    let mut stalled = TcpStream::connect(to).unwrap();
    stalled.write_all(&[tls::HANDSHAKE_RECORD, 3, 1]).unwrap();
    assert!(https(&node, to, "/who", &node.cluster.token).ends_with("caller=admin"));
    stalled.set_read_timeout(Some(2 * HEAD_WITHIN)).unwrap();
    assert_eq!(stalled.read(&mut [0]).unwrap(), 0);
    assert_eq!(node.guard.status().http.handshakes_failed, 1);
}

#[test]
fn handshakes_leave_half_of_a_thread_to_other_work() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let (step, steps, began) = (Duration::from_millis(2), 50, Instant::now());
    runtime.enable_all().build().unwrap().block_on(async {
        let handshakes = Handshakes::default();
        for _ in 0..steps {
            handshakes.run(|| std::thread::sleep(step)).await;
        }
    });
    assert!(began.elapsed() >= 2 * (steps - 2) * step, "{:?}", began.elapsed());
}

#[test]
fn revocation_ends_waits_and_streams_and_a_download_stays_incomplete() {
    let mut node = Secured::new(SecurityMode::Required);
    let (token, to) = (node.add("a", &[]), site(&node.guard));
    let open = |path| ask(&node.cluster.connector(), to, path, &token).unwrap();
    let [wait, mut events, mut download] = ["/wait", "/events", "/download"].map(open);
    [&mut events, &mut download].into_iter().for_each(|it| it.read_exact(&mut [0; 12]).unwrap());
    std::thread::sleep(Duration::from_millis(200));
    node.revoke("a");

    let [wait, events, download] =
        [wait, events, download].map(|it| io::read_to_string(it).unwrap());

    assert!(wait.starts_with("HTTP/1.1 401 ") && wait.contains("credential-revoked"), "{wait}");
    assert!(
        events.contains("event: problem\n") && events.contains("credential-revoked"),
        "{events}"
    );
    assert!(download.ends_with("begun\r\n"), "{download}");
}

#[test]
fn a_stream_ends_when_its_caller_loses_a_permission() {
    let mut node = Secured::new(SecurityMode::Required);
    let (token, to) = (node.add("a", &["cluster:read"]), site(&node.guard));
    let mut events = ask(&node.cluster.connector(), to, "/events", &token).unwrap();
    events.read_exact(&mut [0; 12]).unwrap();
    node.change(|policy| policy.set_role("a", Vec::new()));
    assert!(io::read_to_string(events).unwrap().contains("not-allowed"));
}
