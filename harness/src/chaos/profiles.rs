//! Profiles every node without a pause, so that the faults also hit nodes that are being sampled.
//!
//! A request fails whenever its node is dead, paused or cut off, so failures are only counted. The
//! run's other checks notice if a profile harms a node.

use crate::cluster::http::Http;
use crate::cluster::{Cluster, Credentials};
use serde::Serialize;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

const REQUEST: &str = "GET /v1/cluster/profile?seconds=2&format=folded";
/// The timeout of a request, which includes the profile's duration.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed request.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The profiles of one node.
#[derive(Clone, Debug, Default, Serialize)]
pub struct NodeProfiles {
    /// The number of profiles that arrived, and had at least one call stack.
    pub succeeded: u64,
    /// The number of other requests.
    pub failed: u64,
    /// The cause of the last failure.
    pub last_failure: Option<String>,
}

/// The profiles of all nodes.
#[derive(Clone, Debug, Serialize)]
pub struct ProfileReport {
    /// The profiles of each node, in order.
    pub nodes: Vec<NodeProfiles>,
}

/// The threads that request profiles. Once it is dropped, each ends after its current request.
pub struct Profilers {
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<NodeProfiles>>,
}

impl Profilers {
    /// Starts a thread for each node.
    pub fn start(cluster: &Cluster) -> Profilers {
        let is_over = Arc::new(AtomicBool::new(false));
        let spawn = |address| {
            let credentials = cluster.credentials().clone();
            let is_over = Arc::clone(&is_over);
            std::thread::spawn(move || profile_until(&is_over, address, &credentials))
        };

        let threads = cluster.nodes().iter().map(|node| spawn(node.http)).collect();
        Profilers { is_over, threads }
    }

    /// Waits for the current profiles, and returns the results.
    pub fn end(mut self) -> ProfileReport {
        self.is_over.store(true, Ordering::Relaxed);
        let joined = self.threads.drain(..).map(JoinHandle::join);
        let nodes = joined.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        ProfileReport { nodes: nodes.collect() }
    }
}

impl Drop for Profilers {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

impl ProfileReport {
    /// Formats the counts for the terminal.
    pub fn line(&self) -> String {
        let each = Vec::from_iter(self.nodes.iter().map(|node| node.succeeded.to_string()));
        let failed: u64 = self.nodes.iter().map(|node| node.failed).sum();
        format!(
            "profiles: {} succeeded on the nodes, and {failed} requests failed",
            each.join(" + ")
        )
    }

    /// Returns the reason to fail the run, if no profile succeeded.
    pub fn failure(&self) -> Option<String> {
        if self.nodes.iter().any(|node| node.succeeded > 0) {
            return None;
        }
        let cause = self.nodes.iter().find_map(|node| node.last_failure.as_deref());
        Some(format!("no profile succeeded: {}", cause.unwrap_or("none was requested")))
    }
}

fn profile_until(
    is_over: &AtomicBool,
    address: SocketAddr,
    credentials: &Credentials,
) -> NodeProfiles {
    let mut profiles = NodeProfiles::default();
    while !is_over.load(Ordering::Relaxed) {
        match profile(address, credentials) {
            Ok(()) => profiles.succeeded += 1,
            Err(why) => {
                profiles.failed += 1;
                profiles.last_failure = Some(why);
                sleep(RETRY_INTERVAL);
            }
        }
    }
    profiles
}

fn profile(address: SocketAddr, credentials: &Credentials) -> Result<(), String> {
    let http = Http::connect_as(address, credentials, REQUEST_TIMEOUT);
    let answer = http.and_then(|mut http| http.ask(REQUEST, b"")).map_err(|why| why.to_string())?;

    let body = String::from_utf8_lossy(&answer.body);
    match answer.status {
        200 if body.contains(';') => Ok(()),
        200 => Err("the profile has no call stack".into()),
        status => Err(format!("status {status}: {}", body.trim())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_fails_only_if_no_profile_succeeded() {
        let failed =
            NodeProfiles { succeeded: 0, failed: 9, last_failure: Some("status 404".into()) };
        let mut report = ProfileReport { nodes: vec![failed; 3] };
        assert_eq!(report.failure().unwrap(), "no profile succeeded: status 404");

        report.nodes[2].succeeded = 1;
        assert_eq!(report.failure(), None);
    }
}
