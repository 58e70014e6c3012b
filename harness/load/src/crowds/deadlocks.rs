//! Two transactions wait for each other: how long it takes from the acquire that closes the circle until one is refused.
//!
//! A write is timed beside each circle, by the same thread and after the same pause. So both meet the same machine: one whose cores
//! slept a moment ago, and which stalls now and then.

use super::line::wait_for_line;
use super::{CrowdError, Figure, ms_since, name_in, percentile};
use crate::cluster::Cluster;
use client::Client;
use futures_lite::future::{block_on, or};
use std::thread::sleep;
use std::time::{Duration, Instant};
use wire::Code;

/// The first one waits so long before the second one closes the circle.
const HEAD_START: Duration = Duration::from_millis(3);
/// How long nobody being refused is borne.
const REFUSED_MAX: Duration = Duration::from_secs(10);
/// How long the crowd waits.
const WAIT: Duration = Duration::from_secs(300);

/// Makes and breaks so many circles over two shards, and so many within one while `waiters` wait for another lock there.
///
/// # Errors
/// [`CrowdError`].
pub fn deadlocks(
    cluster: &mut Cluster,
    circles: u32,
    waiters: u64,
) -> Result<Vec<Figure>, CrowdError> {
    let shards = cluster.wait_leaders()?.shards;
    let addresses: Vec<String> = cluster.addresses().iter().map(ToString::to_string).collect();
    let clients = [Client::connect(addresses.clone())?, Client::connect(addresses)?];
    let (here, there) = (name_in(0, shards, "crowd/a"), name_in(1 % shards, shards, "crowd/b"));
    let over_shards = (0..circles).map(|_| break_circle(&clients, [&here, &there]));
    let mut over_shards = over_shards.collect::<Result<Vec<f64>, _>>()?;
    let beside = name_in(0, shards, "crowd/c");
    let crowded = name_in(0, shards, "crowd/d");
    let held = clients[0].lock(&crowded).acquire().wait()?;
    let line: Vec<_> =
        (0..waiters).map(|_| clients[0].lock(&crowded).wait(WAIT).acquire()).collect();
    wait_for_line(&clients[1], &crowded, waiters)?;
    let (mut writes, mut within) = (Vec::new(), Vec::new());
    for _ in 0..circles {
        writes.push(write(&clients[1], &here)?);
        within.push(break_circle(&clients, [&here, &beside])?);
    }
    drop((line, held));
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

/// How long a write takes, in milliseconds.
fn write(client: &Client, key: &str) -> Result<f64, CrowdError> {
    sleep(HEAD_START);
    let since = Instant::now();
    client.cache().put(key, "written").wait()?;
    Ok(ms_since(since))
}

/// From the acquire that closes a circle until one of the two is refused, in milliseconds. The other one must get its lock.
fn break_circle(clients: &[Client; 2], locks: [&str; 2]) -> Result<f64, CrowdError> {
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
