//! Measures how a rolling restart affects a client that writes at a fixed rate and holds a lock in
//! each shard.
//!
//! Each node is stopped with SIGTERM and started again. The next node is stopped as soon as the
//! restarted node's `/readyz` returns 200.

use super::{CrowdError, Figure, ms_since, name_in};
use crate::cluster::Cluster;
use client::{Client, Config};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

/// The interval between consecutive writes, counting the writes to all shards together.
const WRITE_EVERY: Duration = Duration::from_millis(1);
/// The time for which writes run before the first restart, and again after the last restart.
const QUIET: Duration = Duration::from_millis(500);

/// The limits that a rolling restart must meet.
#[derive(Clone, Copy, Debug)]
pub struct RestartLimits {
    /// The deadline of each write.
    pub deadline: Duration,
    /// The longest allowed gap between two acknowledged writes of a shard, in milliseconds.
    pub gap_ms: f64,
}

/// The results of one shard's writes.
#[derive(Default)]
pub(super) struct Writes {
    done: u32,
    pub failed: u32,
    pub gap_ms: f64,
}

/// Restarts each node once while clients hold locks and write to every shard, and returns the
/// measurements.
///
/// # Errors
/// [`CrowdError`] if the clients cannot be set up or a node cannot be restarted.
pub fn restarts(cluster: &mut Cluster, limits: RestartLimits) -> Result<Vec<Figure>, CrowdError> {
    let shards = cluster.wait_leaders()?.shards;
    let config = Config::new(cluster.addresses().iter().map(ToString::to_string));
    let (patient, client) =
        (config.clone().connect()?, config.deadline(limits.deadline).connect()?);
    let names: Vec<_> = (0..shards).map(|shard| name_in(shard, shards, "restarts")).collect();
    // Warm up each shard through the client `patient`, which has the default deadline. The first
    // lock calls wait until the new cluster has raised its feature level, and that wait must not
    // count against `limits.deadline`.
    names.iter().try_for_each(|it| patient.lock(it).acquire().wait()?.release().wait())?;
    let guards: Vec<_> =
        names.iter().map(|it| client.lock(it).acquire().wait()).collect::<Result<_, _>>()?;
    let over = AtomicBool::new(false);
    let (took_ms, writes) = scope(|scope| {
        let writers: Vec<_> = names
            .iter()
            .map(|it| scope.spawn(|| write(&client, it, WRITE_EVERY * shards, &over)))
            .collect();
        sleep(QUIET);
        let took_ms = restart_each(cluster);
        sleep(QUIET);
        over.store(true, Ordering::Relaxed);
        (
            took_ms,
            Vec::from_iter(
                writers.into_iter().map(|it| it.join().expect("a writer does not panic")),
            ),
        )
    });
    let lost =
        guards.into_iter().filter_map(|it| it.lost().or_else(|| it.release().wait().err())).count();
    Ok(vec![
        Figure::of("all nodes are restarted after, ms", took_ms?),
        Figure::at_least("  writes", writes.iter().map(|it| f64::from(it.done)).sum(), 1.0),
        Figure::at_most(
            "  writes that failed",
            writes.iter().map(|it| f64::from(it.failed)).sum(),
            0.0,
        ),
        Figure::at_most(
            "  longest gap in a shard's writes, ms",
            writes.iter().map(|it| it.gap_ms).fold(0.0, f64::max),
            limits.gap_ms,
        ),
        Figure::at_most("  locks that were lost", lost as f64, 0.0),
    ])
}

/// Restarts the nodes one by one. Returns the elapsed milliseconds.
fn restart_each(cluster: &mut Cluster) -> Result<f64, CrowdError> {
    let begun = Instant::now();
    for node in (1..).take(cluster.nodes().len()) {
        if !cluster.stop_node(node)?.is_some_and(|status| status.success()) {
            return Err(CrowdError::Broken(format!("node {node} did not stop in order")));
        }
        cluster.restart(node, &[])?;
    }
    Ok(ms_since(begun))
}

/// Writes `key` at a fixed rate until `over` is set, and records the longest gap between successful
/// replies. Replies are awaited in send order, so one slow write causes a gap even if later writes
/// complete before it.
pub(super) fn write(client: &Client, key: &str, every: Duration, over: &AtomicBool) -> Writes {
    let ((begun, calls), mut last, mut writes) =
        (std::sync::mpsc::channel(), Instant::now(), Writes::default());
    scope(|scope| {
        scope.spawn(move || {
            let mut due = Instant::now();
            while !over.load(Ordering::Relaxed)
                && begun.send(client.cache().put(key, "x").send()).is_ok()
            {
                due += every;
                sleep(due.saturating_duration_since(Instant::now()));
            }
        });
        for call in calls {
            if call.wait().is_ok() {
                writes.gap_ms =
                    writes.gap_ms.max(ms_since(std::mem::replace(&mut last, Instant::now())));
                writes.done += 1;
            } else {
                writes.failed += 1;
            }
        }
    });
    writes
}
