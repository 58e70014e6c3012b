//! An HTTP client that spreads its requests over the nodes.

use fixture::Nodes;
use harness::cluster::http::{Answer, Http};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use wait::TIMEOUT;

/// A stand-in for a load balancer. It opens each connection to the next node's HTTP port in turn.
pub struct Balancer {
    pub ports: Vec<SocketAddr>,
    turn: AtomicUsize,
}

impl Balancer {
    /// Creates a round-robin balancer over the running nodes.
    pub fn of(cluster: &Nodes) -> Balancer {
        let running = cluster.nodes().iter().filter(|it| cluster.pid(it.node).is_some());
        Balancer { ports: running.map(|it| it.http).collect(), turn: AtomicUsize::new(0) }
    }

    /// Returns a balancer that uses only one node, counted from 1 among this balancer's nodes.
    pub fn node(&self, node: usize) -> Balancer {
        Balancer { ports: vec![self.ports[node - 1]], turn: AtomicUsize::new(0) }
    }

    pub fn connect(&self) -> Http {
        let port = self.ports[self.turn.fetch_add(1, Ordering::Relaxed) % self.ports.len()];
        Http::connect(port, TIMEOUT).expect("the node listens")
    }

    pub fn ask(&self, line: &str, body: &str) -> Answer {
        self.connect().ask(line, body.as_bytes()).expect("the node answers")
    }

    /// Sends a request, and asserts the response's status.
    #[track_caller]
    pub fn is(&self, status: u16, line: &str, body: &str) -> Answer {
        let answer = self.ask(line, body);
        assert_eq!(answer.status, status, "{line}: {}", answer.body.escape_ascii());
        answer
    }

    /// Sends a request, and asserts that the response is a problem document with this status and
    /// code.
    #[track_caller]
    pub fn fails(&self, status: u16, code: &str, line: &str, body: &str) -> Answer {
        let answer = self.is(status, line, body);
        assert_eq!(answer.header("content-type"), Some("application/problem+json"));
        assert_eq!(answer.text("/title"), code, "{line}: {}", answer.text("/detail"));
        answer
    }

    /// Repeats a request until its response satisfies `holds`.
    #[track_caller]
    pub fn until(&self, line: &str, holds: impl Fn(&Answer) -> bool) -> Answer {
        wait::until_seen(&format!("{line} has the awaited response"), || self.ask(line, ""), holds)
    }

    /// Sends a request, and returns the connection from which the caller reads the response later.
    pub fn begin(&self, line: &str) -> Http {
        let mut http = self.connect();
        http.send(line, b"").expect("the node reads");
        http
    }

    pub fn session(&self, ttl: &str) -> String {
        self.is(201, &format!("POST /v1/sessions?ttl={ttl}"), "").text("/session")
    }
}
