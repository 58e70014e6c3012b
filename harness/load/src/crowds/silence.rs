//! Measures the expiry of very many sessions in one shard. All must end soon after their TTL, with
//! little effect on other clients.

use super::{CrowdError, Figure, ask_all, grants, name_in, percentile, to_leader};
use crate::cluster::Cluster;
use crate::cluster::ask::Ask;
use client::Client;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};
use wire::Call;
use wire::message::{LockAcquire, LockMode, SessionOpen};
use wire::random::Random;

/// The session TTL, in milliseconds.
const TTL_MS: u32 = 10_000;
/// The interval for polling the number of remaining locks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of connections that open the sessions.
const OPENERS: usize = 4;

/// Abandons `sessions` sessions, each holding a lock, and writes to their shard until all have
/// expired.
///
/// # Errors
/// [`CrowdError`] if a call to the cluster fails, or the sessions do not expire in time.
pub fn silence(cluster: &mut Cluster, sessions: usize) -> Result<Vec<Figure>, CrowdError> {
    let shards = cluster.wait_leaders()?.shards;
    let addresses: Vec<String> = cluster.addresses().iter().map(ToString::to_string).collect();
    let client = Client::connect(addresses)?;
    let own = name_in(0, shards, "crowd/silence");
    client.cache().put(&own, "written").wait()?;
    let mut random = Random::new(1);
    let mut openers = Vec::new();
    for _ in 0..OPENERS {
        openers.push((to_leader(cluster, 0, &mut random)?, random.fork()));
    }
    let (tag, each) = (name_in(0, shards, "crowd"), sessions / OPENERS);
    std::thread::scope(|scope| {
        let open = openers.into_iter().enumerate().map(|(opener, (mut ask, mut random))| {
            let tag = &tag;
            scope.spawn(move || {
                open_sessions(&mut ask, tag, opener * each..(opener + 1) * each, &mut random)
            })
        });
        let open: Vec<_> = open.collect();
        open.into_iter().try_for_each(|thread| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })?;
    let fell_silent = Instant::now();
    let over = AtomicBool::new(false);
    let (ended, mut writes) = std::thread::scope(|scope| {
        let writes = scope.spawn(|| write_until(&client, &own, &over));
        let ended = wait_until_ended(cluster);
        over.store(true, Ordering::Relaxed);
        let writes = writes.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        Ok::<_, CrowdError>((ended?, writes?))
    })?;
    let took = (ended - fell_silent).as_secs_f64();
    Ok(vec![
        Figure::at_most(
            &format!(
                "{sessions} sessions fall silent: all ended after, in % of their time to live"
            ),
            took * 1e5 / f64::from(TTL_MS),
            150.0,
        ),
        Figure::at_most(
            "  writes to their shard meanwhile: p99, ms",
            percentile(&mut writes, 99.0),
            50.0,
        ),
        Figure::of("  the slowest, ms", percentile(&mut writes, 100.0)),
    ])
}

/// Opens sessions that each acquire a lock and never send a heartbeat.
fn open_sessions(
    ask: &mut Ask,
    tag: &str,
    numbers: std::ops::Range<usize>,
    random: &mut Random,
) -> Result<(), CrowdError> {
    let ids: Vec<[u8; 16]> =
        numbers.clone().map(|_| std::array::from_fn(|_| random.u64(0..256) as u8)).collect();
    ask_all(ask, 0, ids.iter().map(|id| SessionOpen { session: *id, ttl_ms: TTL_MS }.into()))?;
    let names: Vec<String> = numbers.map(|number| format!("{{{tag}}}/{number}")).collect();
    let locks = ids.iter().zip(&names).map(|(session, name)| {
        let call = Call { session: *session, sequence: 1, answered_below: 1 };
        let (wait_ms, lease_ms, mode) = (0, 0, LockMode::Exclusive);
        LockAcquire { call, wait_ms, lease_ms, mode, name: name.as_bytes() }.into()
    });
    ask_all(ask, 0, locks)
}

/// Writes a key repeatedly until `over` is set. Returns the latency of each write, in milliseconds.
fn write_until(client: &Client, name: &str, over: &AtomicBool) -> Result<Vec<f64>, CrowdError> {
    let mut took = Vec::new();
    while !over.load(Ordering::Relaxed) {
        let since = Instant::now();
        client.cache().put(name, "written").wait()?;
        took.push(since.elapsed().as_secs_f64() * 1e3);
    }
    Ok(took)
}

/// Waits until the shard's leader has no grants, which means that all the sessions have expired.
fn wait_until_ended(cluster: &Cluster) -> Result<Instant, CrowdError> {
    let until = Instant::now() + Duration::from_millis(10 * u64::from(TTL_MS));
    let leader = cluster.leader_of(0).unwrap_or(1);
    while Instant::now() < until {
        if grants(cluster, leader) == Some(0) {
            return Ok(Instant::now());
        }
        sleep(POLL_INTERVAL);
    }
    Err(CrowdError::Broken("sessions that fell silent lived ten times their time".into()))
}
