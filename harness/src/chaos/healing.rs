//! Measures the time from the end of the faults to the first successful write in each shard.
//!
//! When the last fault ends, one probe thread starts for each pair of shard and node. Each thread
//! connects, opens a session, and retries a put until any node has acknowledged one for that shard.
//! Because the probes are new, every counted write was sent after the faults. Because each has a
//! thread, a slow node does not delay the probes of other nodes.
//!
//! After a partition of all nodes (`Fault::CutAll`), the measurement also waits for the *standing*
//! clients: the load generator's clients, which ran throughout the fault. Unlike the probes, they
//! must first replace their broken connections and lost sessions.

use super::schedule::Fault;
use crate::cluster::ask::{Ask, AskError};
use crate::cluster::{Credentials, Servers};
use crate::load::names::Names;
use node::host::environment::random_seed;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};
use wire::message::{CachePut, Expect, SessionClose, SessionOpen};
use wire::random::Random;
use wire::topology::engine_of_group;
use wire::{Call, Code};

/// The timeout for one connection attempt or one reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The time after which the probes give up.
const GIVE_UP: Duration = Duration::from_secs(30);

/// The faults since the cluster was last seen healthy.
#[derive(Clone, Debug, Default)]
pub struct RecentFaults(Vec<Fault>);

impl RecentFaults {
    /// Records the start of a fault.
    pub fn add(&mut self, fault: Fault) {
        if self.0.last() != Some(&fault) {
            self.0.push(fault);
        }
    }

    /// Returns the fault with the longest allowed recovery time. In a tie, returns the most recent
    /// one.
    pub fn worst(&self) -> Option<Fault> {
        self.0.iter().copied().max_by_key(|fault| fault.first_write_max())
    }
}

/// The state that the probe threads share.
struct Probes {
    credentials: Credentials,
    healed: Instant,
    stop: AtomicBool,
    /// For each shard, the time from the end of the faults to its first acknowledged write.
    first: Mutex<Vec<Option<Duration>>>,
    /// A key in each shard.
    keys: Vec<Vec<u8>>,
}

impl Probes {
    fn first(&self) -> Vec<Option<Duration>> {
        self.first.lock().expect("whoever writes a time does not panic").clone()
    }

    fn is_over(&self, shard: u32) -> bool {
        self.stop.load(Ordering::Relaxed)
            || self.healed.elapsed() > GIVE_UP
            || self.first()[shard as usize].is_some()
    }

    fn came(&self, shard: u32) {
        let after = self.healed.elapsed();
        let mut first = self.first.lock().expect("whoever writes a time does not panic");
        first[shard as usize].get_or_insert(after);
    }
}

/// A running measurement of the time until each shard accepts a write again. Once it is dropped,
/// each probe thread ends at its next reply or timeout.
pub struct Healing {
    /// The fault whose allowed recovery time is used as the time limit.
    pub fault: Fault,
    /// The time limit.
    pub bound: Duration,
    probes: Arc<Probes>,
    /// The number of operations that the load's long-running clients had completed when the faults
    /// ended. The next field, `standing`, is the time from the end of the faults until they
    /// completed another one.
    standing_ops: u64,
    standing: Option<Duration>,
}

/// The progress of the wait for each shard's first successful write after the faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The cluster has recovered: every shard has acknowledged a write since the faults ended.
    /// After `Fault::CutAll`, the load's long-running clients have also completed an operation.
    Came {
        /// The time until a new client had written to the slowest shard.
        slowest: Duration,
        /// The time from the end of the fault until the long-running clients first completed an
        /// operation. `None` if they have not completed one yet.
        standing: Option<Duration>,
    },
    /// The cluster has not recovered yet, and the time limit has not passed.
    Awaited,
    /// The cluster did not recover within the time limit.
    Late,
}

impl Healing {
    /// Starts probing each of `shards` shards at all `nodes`. `standing_ops` is the number of
    /// operations that the long-running clients have completed so far.
    pub fn begin(fault: Fault, nodes: &Servers, shards: u32, standing_ops: u64) -> Healing {
        let mut names = Names::new(super::splits::SHARDS_MAX);
        let key = |shard| names.add_in("chaos/first-write", shard);
        let keys: Vec<u32> = (0..shards).map(key).collect();
        let probes = Arc::new(Probes {
            credentials: nodes.credentials.clone(),
            healed: Instant::now(),
            stop: AtomicBool::new(false),
            first: Mutex::new(vec![None; shards as usize]),
            keys: keys.iter().map(|key| names.get(*key).to_vec()).collect(),
        });
        for shard in 0..shards {
            for node in nodes.addresses.iter().copied() {
                let probes = Arc::clone(&probes);
                let probe = move || {
                    while !probes.is_over(shard) {
                        // Errors are expected here. Another node's probe may succeed.
                        let _ = write(&probes, shard, node);
                        sleep(RETRY_INTERVAL);
                    }
                };
                let thread = std::thread::Builder::new().name("first-write".into()).spawn(probe);
                thread.expect("a process may have a few more threads");
            }
        }
        Healing { fault, bound: fault.first_write_max(), probes, standing_ops, standing: None }
    }

    /// Checks whether the cluster has recovered. `standing_ops` is the long-running clients'
    /// current count of successful operations.
    pub fn poll(&mut self, standing_ops: u64) -> Outcome {
        let waited = self.probes.healed.elapsed();
        if standing_ops > self.standing_ops {
            self.standing.get_or_insert(waited);
        }
        let first: Option<Vec<Duration>> = self.probes.first().into_iter().collect();
        match first {
            Some(first) if self.standing.is_some() || !self.awaits_standing() => {
                let slowest = first.into_iter().max().unwrap_or_default();
                Outcome::Came { slowest, standing: self.standing }
            }
            _ if waited > self.bound => Outcome::Late,
            _ => Outcome::Awaited,
        }
    }

    /// True if the load generator's clients, which ran throughout the fault, must also complete an
    /// operation within the recovery time limit. That is required only after `Fault::CutAll`. After
    /// other faults they may be late even on a healthy cluster, because they wait for locks that
    /// abandoned sessions hold until they expire.
    fn awaits_standing(&self) -> bool {
        self.fault == Fault::CutAll
    }

    /// Describes the shards that have not yet acknowledged a write since the faults ended.
    pub fn missing(&self) -> String {
        let first = self.probes.first();
        let mut missing: Vec<String> = (0..first.len())
            .filter(|shard| first[*shard].is_none())
            .map(|shard| format!("of a new client to shard {shard}"))
            .collect();
        if self.standing.is_none() && self.awaits_standing() {
            missing.push("of the clients that stood all the time".into());
        }
        missing.join(", ")
    }
}

impl Drop for Healing {
    fn drop(&mut self) {
        self.probes.stop.store(true, Ordering::Relaxed);
    }
}

/// Retries a write to a shard through one node, until the write succeeds or the connection fails.
fn write(probes: &Probes, shard: u32, node: SocketAddr) -> Result<(), AskError> {
    let session = Random::new(random_seed()).id();
    let (mut ask, welcome) =
        Ask::connect_as(node, &probes.credentials, 0, session, REQUEST_TIMEOUT)?;
    let engine = engine_of_group(shard + 1, welcome.engines);
    if engine != 0 {
        ask = Ask::connect_as(node, &probes.credentials, engine, session, REQUEST_TIMEOUT)?.0;
    }
    ask.follow()?;
    let open = SessionOpen { session, ttl_ms: super::schedule::SESSION_TTL_MS };
    let put = CachePut {
        call: Call { session, sequence: 1, answered_below: 1 },
        version: 0,
        ttl_ms: 0,
        expect: Expect::Any,
        key: &probes.keys[shard as usize],
        value: b"written",
    };
    while !probes.is_over(shard) {
        let opened = ask.call(SessionOpen::KIND, shard, |out| open.encode(out));
        match opened.and_then(|_| ask.call(CachePut::KIND, shard, |out| put.encode(out))) {
            Ok(_) => {
                probes.came(shard);
                let close = SessionClose { session };
                return ask.call(SessionClose::KIND, shard, |out| close.encode(out)).map(drop);
            }
            // The caller retries with a new session.
            Err(error @ AskError::Refused { code: Some(Code::SessionUnknown), .. }) => {
                return Err(error);
            }
            Err(AskError::Refused { .. }) => sleep(RETRY_INTERVAL),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_faults_together_the_one_that_needs_longest_decides() {
        let mut recent_faults = RecentFaults::default();
        assert_eq!(recent_faults.worst(), None);
        for fault in [Fault::CutAll, Fault::KillAll, Fault::KillLeader, Fault::PauseAll] {
            recent_faults.add(fault);
        }
        assert_eq!(recent_faults.worst(), Some(Fault::KillLeader));
    }

    #[test]
    fn a_write_that_is_missing_past_the_bound_is_late() {
        let mut healing = Healing::begin(Fault::CutLeader, &Servers::default(), 1, 0);
        assert_eq!(healing.poll(0), Outcome::Awaited);
        let probes = Arc::get_mut(&mut healing.probes).expect("nobody asks no nodes");
        probes.healed -= Fault::CutLeader.first_write_max();
        assert_eq!(healing.poll(1), Outcome::Late);
    }

    #[test]
    fn nobody_is_late_before_the_bound_and_what_is_missing_is_named() {
        let mut healing = Healing::begin(Fault::CutAll, &Servers::default(), 2, 7);
        assert_eq!(healing.poll(7), Outcome::Awaited);
        let both = "of a new client to shard 0, of a new client to shard 1";
        assert_eq!(healing.missing(), format!("{both}, of the clients that stood all the time"));
        healing.probes.came(0);
        assert_eq!(healing.poll(8), Outcome::Awaited);
        assert_eq!(healing.missing(), "of a new client to shard 1");
        healing.probes.came(1);
        assert!(matches!(healing.poll(8), Outcome::Came { .. }));
    }
}
