//! Simulates a tenant that floods the cluster. It sends cache reads at a fixed rate on one
//! connection, and ignores the retry delay in `busy` errors.

use super::names::Names;
use super::router::{leader, topology};
use crate::cluster::Servers;
use crate::cluster::ask::AskError;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};
use wire::Code;
use wire::message::CacheGet;

/// The pause between two bursts of requests.
const BURST_EVERY: Duration = Duration::from_millis(1);
/// The maximum number of requests in a burst. It limits how fast the sender catches up after a
/// stall.
const BURST_MAX: u64 = 256;
/// The timeout for one reply.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// The counts of served and refused requests in one flood.
#[derive(Clone, Copy, Default, Debug)]
pub struct Flood {
    /// The number of requests that were served.
    pub served: u64,
    /// The number of requests that were refused with `busy`.
    pub refused: u64,
    /// The duration of the flood.
    pub seconds: f64,
}

/// Reads a key under `prefix` from the leader of shard 0, `rate` times a second, until `stop` is
/// set.
///
/// # Errors
/// When the connection fails, or the node answers with an unexpected error.
pub fn run(
    servers: &Servers,
    prefix: &str,
    rate: u32,
    stop: &AtomicBool,
) -> Result<Flood, AskError> {
    let (mut flood, since) = (Flood::default(), Instant::now());
    while !stop.load(Ordering::Relaxed) {
        let silent =
            AskError::Unexpected { address: servers.addresses[0], what: "no node answers".into() };
        let topology = topology(servers).ok_or(silent)?;
        let (mut ask, _) = leader(&topology, &servers.credentials, 0, [0; 16])?;
        ask.wait_at_most(ANSWER_MAX)?;
        let mut names = Names::new(topology.shards);
        let key = names.add_in(&format!("{prefix}flood"), 0);
        let mut has_moved = false;
        while !has_moved && !stop.load(Ordering::Relaxed) {
            let due = (since.elapsed().as_secs_f64() * f64::from(rate)) as u64;
            let burst = due.saturating_sub(flood.served + flood.refused).min(BURST_MAX);
            let gets = (0..burst).map(|_| CacheGet { key: names.get(key) }.into());
            for _ in 0..ask.send_all(0, gets)? {
                match ask.receive() {
                    Ok(_) | Err(AskError::Refused { code: Some(Code::KeyUnknown), .. }) => {
                        flood.served += 1
                    }
                    Err(AskError::Refused { code: Some(Code::Busy), .. }) => flood.refused += 1,
                    // Reconnect to the new leader. Leadership moves during a cluster's first
                    // seconds.
                    Err(AskError::Refused {
                        code: Some(Code::NotLeader | Code::Unavailable),
                        ..
                    }) => has_moved = true,
                    Err(other) => return Err(other),
                }
            }
            sleep(BURST_EVERY);
        }
    }
    Ok(Flood { seconds: since.elapsed().as_secs_f64(), ..flood })
}
