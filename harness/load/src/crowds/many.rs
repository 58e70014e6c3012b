//! Measures ten million held locks: their memory, the time to list them, and a failover of their
//! leader.

use super::{ANSWER_MAX, CrowdError, Figure, PIPELINE_DEPTH, ask_all, grants, name_in, to_leader};
use crate::cluster::Cluster;
use crate::cluster::ask::Ask;
use client::{Client, Config};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use wire::message::{LockAcquire, LockMode, SessionOpen};
use wire::random::Random;
use wire::{Call, limits};

/// The number of threads that acquire the locks.
const WORKERS: usize = 4;
/// The session TTL, in milliseconds. It outlasts the benchmark, which sends no heartbeats.
const TTL_MS: u32 = limits::SESSION_TTL_MS_MAX;
/// The time limit for a restarted node to recover all locks.
const BACK_MAX: Duration = Duration::from_secs(300);

/// Runs the benchmark with `locks` held locks.
///
/// # Errors
/// [`CrowdError`].
pub fn many(cluster: &mut Cluster, locks: u64) -> Result<Vec<Figure>, CrowdError> {
    let shards = cluster.wait_leaders()?.shards;
    let before = memory(cluster);
    let since = Instant::now();
    acquire_all(cluster, shards, locks)?;
    let (acquired, held) = (since.elapsed(), locks / u64::from(shards) * u64::from(shards));
    let each = (memory(cluster) - before) / held as f64;
    let addresses: Vec<String> = cluster.addresses().iter().map(ToString::to_string).collect();
    let client = Config::new(addresses).deadline(ANSWER_MAX).connect()?;
    let since = Instant::now();
    let listed = client.locks().list().prefix("{crowd").each().map(|row| row.map(|_| 1));
    let listed = listed.sum::<Result<u64, _>>()?;
    let list_took = since.elapsed().as_secs_f64();
    let leader = cluster.leader_of(0).unwrap_or(1);
    let silence = silence(cluster, &client, &name_in(0, shards, "crowd/own"), leader)?;
    let since = Instant::now();
    let ready = cluster.restart(leader, &[])?;
    while grants(cluster, leader).unwrap_or(0) < held {
        if since.elapsed() > BACK_MAX {
            return Err(CrowdError::Broken("the node does not have all locks again".into()));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    let back = since.elapsed().as_secs_f64();
    let stall = cluster.snapshot_stalls_ms().into_iter().fold(0.0, f64::max);
    Ok(vec![
        Figure::of(
            &format!("{held} locks are held: acquired a second"),
            held as f64 / acquired.as_secs_f64(),
        ),
        Figure::of("  memory of a node for each, WAL in memory included, bytes", each),
        Figure::at_least("  all of them listed: locks", listed as f64, held as f64),
        Figure::of("  within, s", list_took),
        Figure::of("  longest slice of a snapshot, ms", stall),
        Figure::at_most("  writes stop when the leader is killed: ms", silence, 1_000.0),
        Figure::of("  it is ready again after, s", ready.as_secs_f64()),
        Figure::of("  it has all locks again after, s", back),
    ])
}

/// Returns the largest memory use of any node, in bytes.
fn memory(cluster: &Cluster) -> f64 {
    let nodes = cluster.usages().into_iter().map(|usage| usage.rss_anon_bytes);
    nodes.max().unwrap_or(0) as f64
}

fn acquire_all(cluster: &mut Cluster, shards: u32, locks: u64) -> Result<(), CrowdError> {
    let (mut random, mut workers) = (Random::new(2), Vec::new());
    for shard in 0..shards {
        let id: [u8; 16] = std::array::from_fn(|_| random.u64(0..256) as u8);
        workers.push((shard, id, to_leader(cluster, shard, &mut random)?));
    }
    let each = 1..locks / u64::from(shards) + 1;
    let mut parts: Vec<Vec<_>> = (0..WORKERS).map(|_| Vec::new()).collect();
    workers.into_iter().enumerate().for_each(|(at, worker)| parts[at % WORKERS].push(worker));
    std::thread::scope(|scope| {
        let threads = parts.into_iter().map(|part| {
            let each = each.clone();
            scope.spawn(move || {
                part.into_iter().try_for_each(|(shard, session, mut ask)| {
                    acquire_in(&mut ask, shard, shards, session, each.clone())
                })
            })
        });
        let threads: Vec<_> = threads.collect();
        threads.into_iter().try_for_each(|thread| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}

/// Acquires locks in one shard with one session.
fn acquire_in(
    ask: &mut Ask,
    shard: u32,
    shards: u32,
    session: [u8; 16],
    sequences: Range<u64>,
) -> Result<(), CrowdError> {
    let open = SessionOpen { session, ttl_ms: TTL_MS };
    ask_all(ask, shard, std::iter::once(open.into()))?;
    let tag = name_in(shard, shards, "crowd");
    for first in sequences.clone().step_by(PIPELINE_DEPTH as usize) {
        let part = first..sequences.end.min(first + PIPELINE_DEPTH);
        let names: Vec<String> = part.clone().map(|n| format!("{{{tag}}}/{n}")).collect();
        let locks = part.zip(&names).map(|(sequence, name)| {
            let call = Call { session, sequence, answered_below: first };
            let (wait_ms, lease_ms, mode) = (0, 0, LockMode::Exclusive);
            LockAcquire { call, wait_ms, lease_ms, mode, name: name.as_bytes() }.into()
        });
        ask_all(ask, shard, locks)?;
    }
    Ok(())
}

/// Kills a leader during writes to its shard. Returns the longest gap between writes, in
/// milliseconds.
fn silence(
    cluster: &mut Cluster,
    client: &Client,
    name: &str,
    leader: u32,
) -> Result<f64, CrowdError> {
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writes = scope.spawn(|| -> Result<f64, CrowdError> {
            let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
            while !over.load(Ordering::Relaxed) {
                client.cache().put(name, "written").wait()?;
                longest = longest.max(last.elapsed());
                last = Instant::now();
            }
            Ok(longest.as_secs_f64() * 1e3)
        });
        std::thread::sleep(Duration::from_secs(1));
        let killed = cluster.kill(leader);
        std::thread::sleep(Duration::from_secs(5));
        over.store(true, Ordering::Relaxed);
        killed?;
        writes.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
