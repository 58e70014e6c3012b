//! Measures a lock with ten thousand waiters. Each waiter releases the lock as soon as it gets it.

use super::{CrowdError, Figure};
use crate::cluster::Cluster;
use client::{Client, Config};
use std::sync::Barrier;
use std::time::{Duration, Instant};

/// The number of clients. The waiting acquires are divided evenly among them.
const CLIENTS: u64 = 10;
/// The timeout for waiting for the lock.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// Queues `waiters` waiters on one lock, and measures how the lock passes from each to the next.
///
/// # Errors
/// A [`CrowdError`] if the cluster or a client call fails.
pub fn run(cluster: &mut Cluster, waiters: u64) -> Result<Vec<Figure>, CrowdError> {
    let addresses: Vec<String> = cluster.addresses().iter().map(ToString::to_string).collect();
    let connect = || Config::new(addresses.clone()).deadline(WAIT_MAX).connect();
    let before = cluster.wait_leaders()?;
    let holder = connect()?;
    let held = holder.lock("crowd/line").acquire().wait()?;
    let clients = (0..CLIENTS).map(|_| connect()).collect::<Result<Vec<Client>, _>>()?;
    let all_wait = Barrier::new(CLIENTS as usize + 1);
    let join_wait_queue = |client: &Client| -> Result<(), client::Error> {
        let lock = client.lock("crowd/line").wait(WAIT_MAX);
        let waits: Vec<_> = (0..waiters / CLIENTS).map(|_| lock.clone().acquire()).collect();
        all_wait.wait();
        // Dropping each guard releases the lock.
        waits.into_iter().try_for_each(|wait| wait.wait().map(drop))
    };
    let took = std::thread::scope(|scope| {
        let threads: Vec<_> =
            clients.iter().map(|client| scope.spawn(|| join_wait_queue(client))).collect();
        all_wait.wait();
        await_waiters(&holder, "crowd/line", waiters / CLIENTS * CLIENTS)?;
        let since = Instant::now();
        held.release().wait()?;
        for thread in threads {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        Ok::<Duration, CrowdError>(since.elapsed())
    })?;
    let after = cluster.wait_leaders()?;
    let moved =
        (0..before.shards).filter(|shard| before.leader_of(*shard) != after.leader_of(*shard));
    Ok(vec![
        Figure::at_least(
            &format!("{waiters} wait for one lock: hand-overs a second"),
            waiters as f64 / took.as_secs_f64(),
            1_000.0,
        ),
        Figure::at_most("  leaders that changed meanwhile", moved.count() as f64, 0.0),
    ])
}

/// Waits until the lock has `waiters` waiters.
pub(super) fn await_waiters(client: &Client, lock: &str, waiters: u64) -> Result<(), CrowdError> {
    let until = Instant::now() + WAIT_MAX;
    while Instant::now() < until {
        if u64::from(client.locks().show(lock).wait()?.waiters) >= waiters {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Err(CrowdError::Broken(format!("{waiters} did not join the wait queue within {WAIT_MAX:?}")))
}
