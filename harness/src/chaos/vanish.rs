//! Clients whose host disappears without warning.
//!
//! # How it works
//!
//! 1. A simulated host opens two sessions in each shard. One holds a lock. The other waits for that
//!    lock, and for a message from an empty queue. The host also opens a few idle connections to
//!    each node.
//! 2. The host's link is removed, so no FIN or RST is sent.
//! 3. For each shard, a successor on another host polls the lock. It must get the lock when both
//!    sessions have expired: not before their TTL, and within the documented limit.
//! 4. Each node's sockets to the host are counted in the kernel's table until none is left. The
//!    node's own connection count is then compared with that table.
//!
//! Late expiry is checked only if no other fault interfered, because sessions do not expire while a
//! shard has no leader.

use super::ChaosError;
use super::namespaces::Network;
use super::schedule::SESSION_TTL_MS;
use crate::cluster::ask::{Ask, AskError};
use crate::cluster::{CLIENTS_PORT, Servers};
use crate::load::names::Names;
use crate::load::router;
use node::host::environment::random_seed;
use serde::Serialize;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::sleep;
use std::time::{Duration, Instant};
use wire::Call;
use wire::message::{Heartbeat, LockAcquire, LockMode, QueuePop, SessionClose, SessionOpen};
use wire::random::Random;

/// The number of idle connections to each node. They send only `Hello`.
const IDLE_EACH: usize = 4;
/// The time limit for the clients to take their locks. Shards that take longer are skipped.
const SETUP_MAX: Duration = Duration::from_secs(2);
/// The timeout for one connection attempt or one reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between attempts to acquire a lock.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The wait timeout of the vanishing clients' acquires and pops, in milliseconds.
const WAIT_MS: u32 = 60_000;
/// The time limit for another client to get a vanished client's lock. Sessions expire within 1.5
/// TTLs plus a second (docs/reference/protocol.md), and one more second allows for that client's
/// request.
const ENDED_MAX: Duration = Duration::from_millis(SESSION_TTL_MS as u64 * 3 / 2 + 2_000);
/// The minimum time after which a session may expire: its TTL, less 5 % to allow for a fast clock.
const ENDED_MIN: Duration = Duration::from_millis(SESSION_TTL_MS as u64 * 19 / 20);
/// The time limit for a node to close a vanished client's connection. It is the sum of:
/// - the 60 s TCP timeout;
/// - 1.5 session TTLs, during which the node may still send a reply, which restarts the TCP
///   timeout;
/// - 8 s, because kernel timers may fire late.
const GONE_MAX: Duration = Duration::from_millis(60_000 + SESSION_TTL_MS as u64 * 3 / 2 + 8_000);
/// The time limit for closing a vanished client's connection if other faults interfere. They may
/// cause one more send, which restarts the node's one-minute TCP timeout.
const GONE_BESIDE_FAULTS_MAX: Duration = GONE_MAX.saturating_add(Duration::from_secs(60));
/// The maximum time by which a node's own connection count may lag behind the kernel's TCP socket
/// table.
const COUNTED_MAX: Duration = Duration::from_secs(5);
/// The time after which a vanished host is no longer watched.
pub const OVER_MAX: Duration =
    GONE_BESIDE_FAULTS_MAX.saturating_add(COUNTED_MAX).saturating_add(COUNTED_MAX);
/// The allowed difference between a node's connection count and the kernel's. Connections may open
/// or close between the two readings.
const COUNT_SLACK: u64 = 8;

/// The results for one vanished host.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Vanished {
    /// The number of connections that the nodes had to the host before it vanished.
    pub connections: u64,
    /// The number of shards in which the host's sessions held and waited for a lock.
    pub shards: u64,
    /// For each shard, the time from the vanished holder's last request until another client got
    /// its lock, in milliseconds.
    pub ended_ms: Vec<f64>,
    /// True if `ended_ms` was checked against its upper limit. The check is skipped if another
    /// fault interfered.
    pub judged: bool,
    /// For each node, the time until its last socket to the host was closed, in milliseconds.
    pub gone_ms: Vec<f64>,
    /// For each node, the connection counts that the node and the kernel report, read after the
    /// node's last socket to the vanished host was closed.
    pub counts: Vec<(u64, u64)>,
}

impl Vanished {
    /// Formats the results as one line for the terminal.
    pub fn line(&self) -> String {
        let worst = |ms: &[f64]| ms.iter().copied().fold(0.0, f64::max) / 1e3;
        let judged = if self.judged { "" } else { " (not judged, another fault was near)" };
        format!(
            "clients vanished with {} connections: their locks in {} of {} shards went to others {:.2} s after the last \
             heartbeat at worst{judged}; the last connection was gone after {:.1} s",
            self.connections,
            self.ended_ms.len(),
            self.shards,
            worst(&self.ended_ms),
            worst(&self.gone_ms)
        )
    }
}

/// A lock for which the vanished host had both a holder and a waiter.
struct Held {
    shard: u32,
    name: Vec<u8>,
    /// The time of the holder's last request. `waiter_seen` is the time of the waiter's last
    /// request.
    holder_seen: Instant,
    waiter_seen: Instant,
}

/// The locks and open connections of the clients on the host that will vanish.
#[derive(Default)]
struct Clients {
    held: Vec<Held>,
    open: Vec<Ask>,
}

/// One sample of a node's connections.
pub struct Sample {
    /// The node's id.
    pub node: u32,
    /// The node's established sockets, according to the kernel.
    pub sockets: Sockets,
    /// The node's own connection count, if it was requested and the node answered.
    pub count: Option<u64>,
}

/// A node's progress in cleaning up after the vanished host.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cleanup {
    /// The node still has sockets to the vanished host.
    There,
    /// The node has had no sockets to the vanished host since this time, and its own connection
    /// count is being checked.
    Gone(Instant),
    /// All checks of the node are finished.
    Done,
}

/// Checks that the nodes clean up the connections and sessions of clients whose host has vanished.
pub struct Watch {
    ip: Ipv4Addr,
    since: Instant,
    held: Vec<Held>,
    grants: mpsc::Receiver<(u32, Instant)>,
    stop: Arc<AtomicBool>,
    /// The shards whose lock has been granted to another client, or whose grant was reported as
    /// overdue.
    resolved: Vec<u32>,
    nodes: Vec<Cleanup>,
    reported_late: bool,
    /// True if another injected fault interfered with this check.
    disturbed: bool,
    /// The results so far.
    pub vanished: Vanished,
}

impl Watch {
    /// Connects the clients and makes their host vanish. Returns `None` if no shard could be
    /// reached.
    ///
    /// # Errors
    /// [`ChaosError`] if the host's network cannot be set up or cut off.
    pub fn begin(
        network: &mut Network,
        servers: &Servers,
        shards: u32,
        pids: &[Option<u32>],
    ) -> Result<Option<Watch>, ChaosError> {
        let machine = network.machine()?;
        let clients = machine.within(|| connect_clients(servers, shards))?;
        if clients.held.is_empty() {
            return Ok(None);
        }
        let ip = match machine.ip {
            IpAddr::V4(ip) => ip,
            IpAddr::V6(_) => unreachable!("machines have addresses of version 4"),
        };
        let there = |pid: &Option<u32>| pid.map_or(0, |pid| Sockets::of(pid).to(ip));
        let by_node: Vec<u64> = pids.iter().map(there).collect();
        // Remove the host's link first, so that the nodes do not see the connections close.
        drop(machine);
        let since = Instant::now();
        drop(clients.open);
        let (granted, grants) = mpsc::channel();
        let stop = Arc::new(AtomicBool::new(false));
        for held in &clients.held {
            let (granted, stop) = (granted.clone(), Arc::clone(&stop));
            let (shard, name, nodes) = (held.shard, held.name.clone(), servers.clone());
            let inherit = move || {
                if let Some(at) = inherit(&nodes, shard, &name, &stop) {
                    // Ignore the error that occurs if the `Watch` has been dropped.
                    let _ = granted.send((shard, at));
                }
            };
            let thread = std::thread::Builder::new().name("heir".into()).spawn(inherit);
            thread.expect("a process may have a few more threads");
        }
        let vanished = Vanished {
            connections: by_node.iter().sum(),
            shards: clients.held.len() as u64,
            judged: true,
            ..Vanished::default()
        };
        Ok(Some(Watch {
            ip,
            since,
            held: clients.held,
            grants,
            stop,
            resolved: Vec::new(),
            nodes: vec![Cleanup::There; pids.len()],
            reported_late: false,
            disturbed: false,
            vanished,
        }))
    }

    /// Records that another fault overlaps this one. The checks then tolerate late session expiry,
    /// and allow connections to stay open longer.
    pub fn disturb(&mut self) {
        self.disturbed = true;
        self.vanished.judged &= self.resolved.len() == self.held.len();
    }

    /// Returns true if the next sample must include the node's own connection count.
    pub fn wants_count(&self, node: u32) -> bool {
        matches!(self.nodes[node as usize - 1], Cleanup::Gone(_))
    }

    /// Returns true if all checks are finished.
    pub fn is_over(&self) -> bool {
        let gone = self.nodes.iter().all(|cleanup| *cleanup == Cleanup::Done);
        gone && self.resolved.len() == self.held.len()
    }

    /// Checks that the cluster cleans up in time after the clients whose host vanished: their locks
    /// must go to other clients, and the nodes must close their connections. `nodes` has a current
    /// sample of each node's connections. Returns new violations.
    pub fn poll(&mut self, nodes: &[Sample]) -> Vec<String> {
        let mut broken = Vec::new();
        while let Ok((shard, at)) = self.grants.try_recv() {
            broken.extend(self.granted(shard, at));
        }
        for held in &self.held {
            if !self.resolved.contains(&held.shard)
                && self.vanished.judged
                && held.waiter_seen.elapsed() > ENDED_MAX
            {
                let after = held.waiter_seen.elapsed().as_secs_f64();
                let shard = held.shard;
                broken.push(format!(
                    "shard {shard}: {after:.1} s after clients vanished their lock is not granted to another"
                ));
                self.resolved.push(shard);
            }
        }
        let gone_after = self.since.elapsed();
        let gone_max = if self.disturbed { GONE_BESIDE_FAULTS_MAX } else { GONE_MAX };
        for sample in nodes {
            let sockets = &sample.sockets;
            let cleanup = &mut self.nodes[sample.node as usize - 1];
            match *cleanup {
                Cleanup::There if sockets.to(self.ip) == 0 => {
                    self.vanished.gone_ms.push(gone_after.as_secs_f64() * 1e3);
                    *cleanup = Cleanup::Gone(Instant::now());
                }
                Cleanup::There if gone_after > gone_max && !self.reported_late => {
                    let (node, left) = (sample.node, sockets.to(self.ip));
                    let after = gone_after.as_secs_f64();
                    broken.push(format!(
                        "node {node} keeps {left} connections to clients that vanished {after:.1} s ago"
                    ));
                    self.reported_late = true;
                }
                Cleanup::Gone(since) => {
                    let counted = sample.count.filter(|count| *count <= sockets.all + COUNT_SLACK);
                    let is_late = since.elapsed() > COUNTED_MAX;
                    if let (None, Some(count), true) = (counted, sample.count, is_late) {
                        let (node, all) = (sample.node, sockets.all);
                        broken.push(format!(
                            "node {node} counts {count} connections and has {all} sockets, after clients vanished"
                        ));
                    }
                    self.vanished.counts.extend(counted.map(|count| (count, sockets.all)));
                    if counted.is_some() || is_late {
                        *cleanup = Cleanup::Done;
                    }
                }
                Cleanup::There | Cleanup::Done => {}
            }
        }
        broken
    }

    /// Describes each lock of the vanished clients that was never granted to another client. Call
    /// this after the cluster's final recovery, once [`OVER_MAX`] has passed.
    pub fn missing(&self) -> Vec<String> {
        let missing = self.held.iter().filter(|held| !self.resolved.contains(&held.shard));
        let word =
            |shard| format!("shard {shard}: vanished clients' lock is never granted to another");
        missing.map(|held| word(held.shard)).collect()
    }

    /// Returns the time since the host vanished.
    pub fn age(&self) -> Duration {
        self.since.elapsed()
    }

    /// Checks the time at which another client was granted a vanished client's lock.
    fn granted(&mut self, shard: u32, at: Instant) -> Option<String> {
        let held = self.held.iter().find(|held| held.shard == shard)?;
        let after = at.saturating_duration_since(held.holder_seen);
        self.vanished.ended_ms.push(after.as_secs_f64() * 1e3);
        let is_new = !self.resolved.contains(&shard);
        if is_new {
            self.resolved.push(shard);
        }
        if after < ENDED_MIN {
            let after = after.as_secs_f64();
            return Some(format!(
                "shard {shard}: a session ended {after:.2} s after its last heartbeat, before its time to live"
            ));
        }
        let late = at.saturating_duration_since(held.waiter_seen);
        (is_new && self.vanished.judged && late > ENDED_MAX).then(|| {
            let late = late.as_secs_f64();
            format!("shard {shard}: vanished clients' sessions ended {late:.2} s after their last heartbeat")
        })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Opens the clients' connections and sessions, and takes their locks.
fn connect_clients(servers: &Servers, shards: u32) -> Clients {
    let mut clients = Clients::default();
    let until = Instant::now() + SETUP_MAX;
    let mut names = Names::new(super::splits::SHARDS_MAX);
    let run = random_seed() as u32;
    for shard in 0..shards {
        let lock = names.add_in(&format!("chaos/vanish-{run:x}"), shard);
        let name = names.get(lock).to_vec();
        while Instant::now() < until {
            match hold(servers, shard, &name, &mut clients.open) {
                Ok((holder_seen, waiter_seen)) => {
                    clients.held.push(Held { shard, name, holder_seen, waiter_seen });
                    break;
                }
                Err(_) => sleep(RETRY_INTERVAL),
            }
        }
    }
    for address in &servers.addresses {
        let hello = || {
            Ask::connect_as(
                *address,
                &servers.credentials,
                0,
                Random::new(random_seed()).id(),
                REQUEST_TIMEOUT,
            )
        };
        // A node that is dead or at its connection limit gets no idle connections.
        clients.open.extend((0..IDLE_EACH).map_while(|_| hello().ok()).map(|(ask, _)| ask));
    }
    clients
}

/// Makes one session take a lock, and a second session wait for that lock and for a message.
/// Returns the time of each session's last request.
fn hold(
    servers: &Servers,
    shard: u32,
    name: &[u8],
    open: &mut Vec<Ask>,
) -> Result<(Instant, Instant), AskError> {
    let (mut holder, session) = opened(servers, shard)?;
    let holder_seen = Instant::now();
    acquire(&mut holder, shard, session, 1, 0, name)?;
    let (mut waiter, session) = opened(servers, shard)?;
    let wait = lock(session, 1, WAIT_MS, name);
    waiter.send(LockAcquire::KIND, shard, |out| wait.encode(out))?;
    let pop = QueuePop {
        call: Call { session, sequence: 2, answered_below: 1 },
        wait_ms: WAIT_MS,
        visibility_ms: WAIT_MS,
        name,
    };
    waiter.send(QueuePop::KIND, shard, |out| pop.encode(out))?;
    // Send a heartbeat on the same connection. The acquire and the pop get no reply while they
    // wait, but the heartbeat's reply proves that the node has received both.
    let waiter_seen = Instant::now();
    waiter.call(Heartbeat::KIND, 0, |out| Heartbeat { session }.encode(out))?;
    open.extend([holder, waiter]);
    Ok((holder_seen, waiter_seen))
}

/// Connects to the leader of a shard and opens a session there. Returns the connection and the
/// session id.
fn opened(servers: &Servers, shard: u32) -> Result<(Ask, [u8; 16]), AskError> {
    let session = Random::new(random_seed()).id();
    let nobody =
        AskError::Unexpected { address: servers.addresses[0], what: "no node answers".into() };
    let topology = router::topology(servers).ok_or(nobody)?;
    let (mut ask, _) = router::leader(&topology, &servers.credentials, shard, session)?;
    ask.follow()?;
    let open = SessionOpen { session, ttl_ms: SESSION_TTL_MS };
    ask.call(SessionOpen::KIND, shard, |out| open.encode(out))?;
    Ok((ask, session))
}

fn lock(session: [u8; 16], sequence: u64, wait_ms: u32, name: &[u8]) -> LockAcquire<'_> {
    let call = Call { session, sequence, answered_below: sequence };
    LockAcquire { call, wait_ms, lease_ms: 0, mode: LockMode::Exclusive, name }
}

fn acquire(
    ask: &mut Ask,
    shard: u32,
    session: [u8; 16],
    sequence: u64,
    wait_ms: u32,
    name: &[u8],
) -> Result<(), AskError> {
    let lock = lock(session, sequence, wait_ms, name);
    ask.call(LockAcquire::KIND, shard, |out| lock.encode(out)).map(drop)
}

/// Polls a lock until it is granted or `stop` is set. Returns the time of the grant.
fn inherit(servers: &Servers, shard: u32, name: &[u8], stop: &AtomicBool) -> Option<Instant> {
    while !stop.load(Ordering::Relaxed) {
        let Ok((mut ask, session)) = opened(servers, shard) else {
            sleep(RETRY_INTERVAL);
            continue;
        };
        for sequence in 1.. {
            if stop.load(Ordering::Relaxed) {
                return None;
            }
            match acquire(&mut ask, shard, session, sequence, 0, name) {
                Ok(()) => {
                    let at = Instant::now();
                    let close = SessionClose { session };
                    // Close the session, which releases the lock. Ignore an error, because the
                    // session then expires.
                    let _ = ask.call(SessionClose::KIND, shard, |out| close.encode(out));
                    return Some(at);
                }
                Err(AskError::Refused { code: Some(wire::Code::LockHeld), .. }) => {
                    sleep(RETRY_INTERVAL)
                }
                // Retry with a new session, perhaps at another leader. If the failed acquire did
                // get the lock, the lock is released when the abandoned session expires.
                Err(_) => break,
            }
        }
    }
    None
}

/// A node's established TCP sockets for the binary protocol.
#[derive(Clone, Default, Debug)]
pub struct Sockets {
    remote: Vec<Ipv4Addr>,
    all: u64,
}

impl Sockets {
    /// Reads the kernel's TCP socket table for a process's network namespace. The result is empty
    /// if the process has exited.
    pub fn of(pid: u32) -> Sockets {
        Sockets::read(&fs::read_to_string(format!("/proc/{pid}/net/tcp")).unwrap_or_default())
    }

    fn read(list: &str) -> Sockets {
        let mut sockets = Sockets::default();
        for line in list.lines().skip(1) {
            let words: Vec<&str> = line.split_whitespace().collect();
            let [_, local, remote, "01", ..] = words.as_slice() else { continue };
            let (Some((_, local)), Some((remote, remote_port))) = (end(local), end(remote)) else {
                continue;
            };
            if local == CLIENTS_PORT || remote_port == CLIENTS_PORT {
                sockets.all += 1;
                sockets.remote.push(remote);
            }
        }
        sockets
    }

    fn to(&self, ip: Ipv4Addr) -> u64 {
        self.remote.iter().filter(|remote| **remote == ip).count() as u64
    }
}

/// Parses an endpoint in `/proc/net/tcp`: a hexadecimal address in native byte order, and a port.
fn end(text: &str) -> Option<(Ipv4Addr, u16)> {
    let (ip, port) = text.split_once(':')?;
    let ip = u32::from_str_radix(ip, 16).ok()?;
    Some((Ipv4Addr::from(ip.to_ne_bytes()), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: Ipv4Addr = Ipv4Addr::new(10, 251, 7, 100);

    /// Creates a `Watch` of one node and one shard. `ago` is the time since the clients vanished.
    fn watch(ago: Duration) -> (Watch, mpsc::Sender<(u32, Instant)>) {
        let since = Instant::now().checked_sub(ago).expect("the machine runs for minutes");
        let (granted, grants) = mpsc::channel();
        let held = Held { shard: 0, name: Vec::new(), holder_seen: since, waiter_seen: since };
        let watch = Watch {
            ip: MACHINE,
            since,
            held: vec![held],
            grants,
            stop: Arc::default(),
            resolved: Vec::new(),
            nodes: vec![Cleanup::There],
            reported_late: false,
            disturbed: false,
            vanished: Vanished { judged: true, ..Vanished::default() },
        };
        (watch, granted)
    }

    fn sample(remote: &[Ipv4Addr], count: Option<u64>) -> [Sample; 1] {
        let sockets = Sockets { remote: remote.to_vec(), all: remote.len() as u64 };
        [Sample { node: 1, sockets, count }]
    }

    #[test]
    fn timely_expiry_and_closed_connections_are_no_violation() {
        let (mut watch, granted) = watch(Duration::from_secs(4));
        assert!(watch.poll(&sample(&[MACHINE], None)).is_empty());
        granted.send((0, Instant::now())).unwrap();
        assert!(watch.poll(&sample(&[], None)).is_empty());
        assert!(!watch.is_over() && watch.wants_count(1));
        assert!(watch.poll(&sample(&[], Some(0))).is_empty());
        assert!(watch.is_over() && watch.missing().is_empty());
    }

    #[test]
    fn early_expiry_is_reported_despite_other_faults() {
        let (mut watch, granted) = watch(Duration::from_secs(2));
        watch.disturb();
        granted.send((0, Instant::now())).unwrap();
        let violations = watch.poll(&sample(&[], None));
        assert!(
            violations.len() == 1 && violations[0].contains("before its time to live"),
            "{violations:?}"
        );
    }

    #[test]
    fn late_expiry_is_reported_once_unless_other_faults_interfere() {
        for (is_near, expected) in [(false, 1), (true, 0)] {
            let (mut watch, granted) = watch(ENDED_MAX + Duration::from_secs(1));
            if is_near {
                watch.disturb();
            }
            assert_eq!(watch.poll(&sample(&[], None)).len(), expected);
            assert_eq!(watch.missing().len(), 1 - expected);
            granted.send((0, Instant::now())).unwrap();
            assert!(watch.poll(&sample(&[], None)).is_empty());
            assert!(watch.missing().is_empty());
        }
    }

    #[test]
    fn connections_that_stay_too_long_are_reported_once() {
        let (mut watch, _granted) = watch(GONE_MAX + Duration::from_secs(1));
        let violations = watch.poll(&sample(&[MACHINE], None)).join("; ");
        assert!(violations.contains("node 1 keeps 1 connections"), "{violations}");
        assert!(watch.poll(&sample(&[MACHINE], None)).is_empty());
    }

    #[test]
    fn connections_may_stay_a_minute_longer_beside_other_faults() {
        for (vanished, expected) in [(GONE_MAX, 0), (GONE_BESIDE_FAULTS_MAX, 1)] {
            let (mut watch, _granted) = watch(vanished + Duration::from_secs(1));
            watch.disturb();
            assert_eq!(watch.poll(&sample(&[MACHINE], None)).len(), expected);
        }
    }

    #[test]
    fn only_established_sockets_of_the_client_port_count() {
        let list = "\
  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0107FB0A:1CE8 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1 1
   1: 0107FB0A:1CE8 6407FB0A:D431 01 00000000:00000000 02:00000000 00000000     0        0 2 1
   2: 0107FB0A:1CE8 6407FB0A:D432 04 00000000:00000000 02:00000000 00000000     0        0 3 1
   3: 0107FB0A:B000 0207FB0A:1CE8 01 00000000:00000000 02:00000000 00000000     0        0 4 1
   4: 0107FB0A:1D38 FE07FB0A:D434 01 00000000:00000000 02:00000000 00000000     0        0 5 1
";
        let sockets = Sockets::read(list);
        assert_eq!(sockets.all, 2);
        assert_eq!(sockets.to(MACHINE), 1);
        assert_eq!(sockets.to(Ipv4Addr::new(10, 251, 7, 2)), 1);
        assert_eq!(sockets.to(Ipv4Addr::new(10, 251, 7, 254)), 0);
    }
}
