//! A round-robin load balancer over the nodes' HTTP ports, without health checks.

use crate::cluster::Servers;
use crate::cluster::http::{Answer, Http};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The timeout of one attempt. It is longer than any `wait` parameter that the workers send. It is
/// deliberately shorter than a long node pause, so that a node that resumes finds requests whose
/// senders have already given up.
const ATTEMPT_MAX: Duration = Duration::from_millis(1_500);

pub struct Balancer {
    nodes: Servers,
    next: AtomicUsize,
}

impl Balancer {
    pub fn new(nodes: &Servers) -> Balancer {
        Balancer { nodes: nodes.clone(), next: AtomicUsize::new(0) }
    }

    /// Sends a request to the next node. Returns `None` if the outcome is unknown or the request
    /// should be retried.
    pub fn attempt(&self, line: &str, body: &[u8]) -> Option<Answer> {
        let Servers { addresses, credentials } = &self.nodes;
        let node = addresses[self.next.fetch_add(1, Ordering::Relaxed) % addresses.len()];
        let answer = Http::connect_as(node, credentials, ATTEMPT_MAX).ok()?.ask(line, body).ok()?;
        (![408, 429, 503, 504].contains(&answer.status)).then_some(answer)
    }
}
