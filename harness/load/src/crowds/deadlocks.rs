//! Measures the time from the acquire that completes a deadlock cycle until the server breaks the
//! cycle by refusing one transaction's acquire.
//!
//! As a baseline, the same thread times a plain write before each single-shard deadlock. Both
//! measurements follow a pause of the same length, so sleeping cores and stalls of the host affect
//! them alike.

use super::wait_queue::await_waiters;
use super::{CrowdError, Figure, ms_since, name_in, percentile};
use crate::cluster::Cluster;
use client::Client;
use futures_lite::future::{block_on, or};
use std::thread::sleep;
use std::time::{Duration, Instant};
use wire::Code;

/// The delay between the first transaction starting to wait and the second transaction completing
/// the deadlock cycle.
const HEAD_START: Duration = Duration::from_millis(3);
/// The time limit for the cluster to break a deadlock by refusing the victim's acquire.
const REFUSED_MAX: Duration = Duration::from_secs(10);
/// The timeout of the background waiters, which wait for a lock that is not part of any deadlock.
const WAIT: Duration = Duration::from_secs(300);

/// Measures `cycles` deadlocks that span two shards, and then `cycles` deadlocks within one shard.
/// During the second series, `waiters` other calls wait for an unrelated lock in that shard.
///
/// # Errors
/// [`CrowdError`] if the cluster is unavailable, or a lock call has an unexpected result.
pub fn deadlocks(
    cluster: &mut Cluster,
    cycles: u32,
    waiters: u64,
) -> Result<Vec<Figure>, CrowdError> {
    let shards = cluster.wait_leaders()?.shards;
    let addresses: Vec<String> = cluster.addresses().iter().map(ToString::to_string).collect();
    let clients = [Client::connect(addresses.clone())?, Client::connect(addresses)?];
    let (here, there) = (name_in(0, shards, "crowd/a"), name_in(1 % shards, shards, "crowd/b"));
    let over_shards = (0..cycles).map(|_| break_cycle(&clients, [&here, &there]));
    let mut over_shards = over_shards.collect::<Result<Vec<f64>, _>>()?;
    let beside = name_in(0, shards, "crowd/c");
    let crowded = name_in(0, shards, "crowd/d");
    let held = clients[0].lock(&crowded).acquire().wait()?;
    let waits: Vec<_> =
        (0..waiters).map(|_| clients[0].lock(&crowded).wait(WAIT).acquire()).collect();
    await_waiters(&clients[1], &crowded, waiters)?;
    let (mut writes, mut within) = (Vec::new(), Vec::new());
    for _ in 0..cycles {
        writes.push(write(&clients[1], &here)?);
        within.push(break_cycle(&clients, [&here, &beside])?);
    }
    drop((waits, held));
    let write_p99 = percentile(&mut writes, 99.0);
    Ok(vec![
        Figure::of("deadlocks over two shards: p50, ms", percentile(&mut over_shards, 50.0)),
        Figure::at_most("  p99, ms", percentile(&mut over_shards, 99.0), 10.0),
        Figure::of(
            &format!("deadlocks within a shard where {waiters} wait: p50, ms"),
            percentile(&mut within, 50.0),
        ),
        Figure::at_most("  p99, ms", percentile(&mut within, 99.0), write_p99 + 1.0),
        Figure::of("writes there, in turns with them: p50, ms", percentile(&mut writes, 50.0)),
        Figure::of("  p99, ms", write_p99),
    ])
}

/// Pauses for `HEAD_START`, then writes a key. Returns the write's latency in milliseconds.
fn write(client: &Client, key: &str) -> Result<f64, CrowdError> {
    sleep(HEAD_START);
    let since = Instant::now();
    client.cache().put(key, "written").wait()?;
    Ok(ms_since(since))
}

/// Creates a deadlock, and returns the milliseconds until its victim is refused. The other
/// transaction must get its lock.
fn break_cycle(clients: &[Client; 2], locks: [&str; 2]) -> Result<f64, CrowdError> {
    let transactions = clients.each_ref().map(Client::transaction);
    let acquire =
        |who: usize, lock: usize| transactions[who].lock(locks[lock]).wait(REFUSED_MAX).acquire();
    let mut held = vec![acquire(0, 0).wait()?, acquire(1, 1).wait()?];
    let mut first = acquire(0, 1);
    sleep(HEAD_START);
    let closed = Instant::now();
    let mut second = acquire(1, 0);
    let (victim, verdict) =
        block_on(or(async { (0, (&mut first).await) }, async { (1, (&mut second).await) }));
    let took = ms_since(closed);
    if !verdict.as_ref().is_err_and(|error| error.code() == Some(Code::Deadlock)) {
        return Err(CrowdError::Broken(format!("one of two is to be refused, not {verdict:?}")));
    }
    drop(held.remove(victim));
    held.push(if victim == 0 { second } else { first }.wait()?);
    held.into_iter().try_for_each(|guard| guard.release().wait())?;
    Ok(took)
}
