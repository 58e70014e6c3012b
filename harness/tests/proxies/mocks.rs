//! Tests nginx and HAProxy in front of mock nodes. Unlike a real node, a mock records how often
//! each request arrives, and over which connection.

use super::proxy::{Kind, Proxy};

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// The requests that the mock nodes received, except health checks, as (request line, the proxy's
/// source address).
type Seen = Arc<Mutex<Vec<(String, SocketAddr)>>>;

/// Starts three mock nodes behind a proxy. The first `unready` nodes fail `/readyz`. All run until
/// the test process exits.
fn start(kind: Kind, unready: usize) -> (Proxy, Seen) {
    let seen = Seen::default();
    let nodes = [0, 1, 2].map(|node| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let (address, seen) = (listener.local_addr().expect("it is bound"), seen.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let seen = seen.clone();
                std::thread::spawn(move || serve(&stream, node >= unready, &seen));
            }
        });
        address
    });
    (Proxy::start(kind, &nodes), seen)
}

/// Serves requests that have no body. A request for `/dies` closes the connection without a
/// response.
fn serve(mut stream: &TcpStream, is_ready: bool, seen: &Seen) -> Option<()> {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    loop {
        let first = lines.next()?;
        lines.find(String::is_empty)?;
        if !first.contains("/readyz") {
            seen.lock().expect("no panic").push((first.clone(), stream.peer_addr().ok()?));
        }
        if first.contains("/dies") {
            return None;
        }
        let status = if is_ready { "200 OK" } else { "503 Service Unavailable" };
        let answer = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
        stream.write_all(answer.as_bytes()).ok()?;
    }
}

#[test]
fn a_write_that_may_have_been_applied_is_not_resent() {
    for kind in [Kind::Nginx, Kind::Haproxy] {
        let (proxy, seen) = start(kind, 0);
        for line in ["POST /dies", "PUT /dies", "DELETE /dies"] {
            let answer = proxy.connect().ask(line, b"").expect("the proxy answers");
            let seen = std::mem::take(&mut *seen.lock().expect("no panic"));
            assert_eq!((answer.status, seen.len()), (502, 1), "{kind:?}: {line}");
        }
    }
}

#[test]
fn connections_to_nodes_are_reused() {
    const REQUESTS: usize = 30;
    for kind in [Kind::Nginx, Kind::Haproxy] {
        let (proxy, seen) = start(kind, 0);
        let mut http = proxy.connect();
        for _ in 0..REQUESTS {
            assert_eq!(http.ask("PUT /key", b"").expect("the proxy answers").status, 200);
        }
        let seen = seen.lock().expect("no panic");
        let connections: BTreeSet<_> = seen.iter().map(|(_, from)| from).collect();
        assert!(connections.len() < REQUESTS / 2, "{kind:?}: {connections:?}");
    }
}

#[test]
fn haproxy_stops_using_nodes_that_are_not_ready() {
    let (proxy, _) = start(Kind::Haproxy, 2);
    let is_served = || proxy.connect().ask("GET /key", b"").is_ok_and(|it| it.status == 200);
    wait::until("six requests in a row are served", || (0..6).all(|_| is_served()));
}
