//! Compares the pause in writes during a shard split with the pause during a failover of the same
//! cluster.
//!
//! The benchmark doubles the shard count from 4 to 8, and the shards split in order. All data is in
//! shard 0, and the measurement ends when the cluster's layout shows that shard 0 has split. Shards
//! 2 and 3 show the effect on shards that are not splitting. Shard 1 is excluded because it splits
//! next.

use super::restarts::write;
use super::{ANSWER_MAX, CrowdError, Figure, PIPELINE_DEPTH, ms_since, name_in, percentile};
use crate::cluster::Cluster;
use client::Client;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};
use wire::layout::Layout;

/// The number of shards before the split.
pub const SHARDS: u32 = 4;
/// The interval between consecutive writes to the same key.
const WRITE_EVERY: Duration = Duration::from_millis(2);
/// The time for which writers run before a leader is killed, and again afterwards. The baseline run
/// without a split lasts five times as long.
const QUIET: Duration = Duration::from_secs(1);
/// The time allowed after a restart for leadership to return to the preferred node.
const REBALANCE_TIME: Duration = Duration::from_secs(7);
/// A write pause of up to this many milliseconds is always accepted in the shards that are not
/// being split. To allow for a noisy host, so is a pause of up to twice the longest one in a run
/// without a split. The rolling restart benchmark uses the same value.
const PAUSE_MS_MIN: f64 = 50.0;
const FAILOVERS: usize = 5;
const SPLIT_MAX: Duration = Duration::from_secs(600);

/// The amount of cache data in the shard that is split.
#[derive(Clone, Copy, Debug)]
pub struct State {
    /// The total size of all cache values, in bytes.
    pub bytes: u64,
    /// The size of each cache value, in bytes.
    pub value_bytes: u32,
}

/// Measures failovers on the empty cluster, fills shard 0, and splits it.
///
/// # Errors
/// [`CrowdError`].
pub fn split(cluster: &mut Cluster, state: State) -> Result<Vec<Figure>, CrowdError> {
    cluster.wait_level(engine::level::Level::SCALING.0)?;
    let client = cluster.servers().config().deadline(ANSWER_MAX).connect()?;
    let keys = [0, SHARDS, 2, 3].map(|shard| name_in(shard, 2 * SHARDS, "split/probe"));
    let failovers = (0..FAILOVERS).map(|_| failover_ms(cluster, &client, &keys[0]));
    let failover = percentile(&mut failovers.collect::<Result<Vec<_>, _>>()?, 50.0);
    let entries = fill(&client, state)?;
    sleep(REBALANCE_TIME);
    let (quiet, ()) = gaps_ms(&client, &keys, || {
        sleep(5 * QUIET);
        Ok(())
    })?;
    let quiet = quiet.into_iter().fold(0.0, f64::max);
    let (gaps, took_ms) = gaps_ms(&client, &keys, || split_first_shard(cluster))?;
    let mut evictions = 0;
    for status in cluster.nodes().iter().filter_map(|node| cluster.status(node.node)) {
        let groups = status["groups"].as_array().into_iter().flatten();
        evictions += groups.filter_map(|it| it["machine"]["evictions"].as_u64()).sum::<u64>();
    }
    Ok(vec![
        Figure::of(
            &format!("shard 0 has {entries} entries: values, MiB"),
            (state.bytes >> 20) as f64,
        ),
        Figure::at_most("  evictions", evictions as f64, 0.0),
        Figure::of(&format!("pause at a failover, median of {FAILOVERS}, ms"), failover),
        Figure::of("longest gap in writes without a split, ms", quiet),
        Figure::of("the split of shard 0 takes, ms", took_ms),
        Figure::at_most("  longest pause of the half that stays, ms", gaps[0], 2.0 * failover),
        Figure::at_most("  longest pause of the half that moves, ms", gaps[1], 2.0 * failover),
        Figure::at_most(
            "  longest gap in the writes of other shards, ms",
            gaps[2].max(gaps[3]),
            PAUSE_MS_MIN.max(2.0 * quiet),
        ),
    ])
}

fn failover_ms(cluster: &mut Cluster, client: &Client, key: &String) -> Result<f64, CrowdError> {
    let (gaps, leader) = gaps_ms(client, std::slice::from_ref(key), || {
        sleep(QUIET);
        let leader = cluster.wait_leaders()?.leader_of(0).expect("it waited for the leaders");
        cluster.kill(leader)?;
        sleep(QUIET);
        Ok(leader)
    })?;
    cluster.restart(leader, &[])?;
    Ok(gaps[0])
}

/// Fills shard 0 with the amount of cache data that `state` specifies. Returns the number of
/// entries.
fn fill(client: &Client, state: State) -> Result<u64, CrowdError> {
    let (count, layout) = (state.bytes / u64::from(state.value_bytes), Layout::even(SHARDS));
    let keys = (0_u64..).map(|number| format!("split/{number}"));
    let mut keys =
        keys.filter(|key| layout.shard(key.as_bytes()) == 0).take(count as usize).peekable();
    let value = vec![7; state.value_bytes as usize];
    while keys.peek().is_some() {
        let puts = keys.by_ref().take(PIPELINE_DEPTH as usize);
        let puts: Vec<_> = puts.map(|key| client.cache().put(key, value.clone()).send()).collect();
        puts.into_iter().try_for_each(|put| put.wait().map(drop))?;
    }
    Ok(count)
}

/// Asks the cluster to double its shard count. Returns the milliseconds until its layout shows the
/// split of shard 0.
fn split_first_shard(cluster: &Cluster) -> Result<f64, CrowdError> {
    let (transport, addresses) = cluster.servers().admin()?;
    let begun = Instant::now();
    transport.cluster_split(&addresses, 2 * SHARDS)?;
    while transport.cluster_state(&addresses)?.layout.count() == SHARDS {
        if begun.elapsed() > SPLIT_MAX {
            return Err(CrowdError::Broken(format!("shard 0 was not split within {SPLIT_MAX:?}")));
        }
        sleep(Duration::from_millis(20));
    }
    Ok(ms_since(begun))
}

/// Writes to each key repeatedly while `event` runs. Returns, per key, the longest gap between two
/// acknowledged writes.
fn gaps_ms<T>(
    client: &Client,
    keys: &[String],
    event: impl FnOnce() -> Result<T, CrowdError>,
) -> Result<(Vec<f64>, T), CrowdError> {
    keys.iter().try_for_each(|key| client.cache().put(key, "x").wait().map(drop))?;
    let over = AtomicBool::new(false);
    scope(|scope| {
        let writers = keys.iter().map(|key| scope.spawn(|| write(client, key, WRITE_EVERY, &over)));
        let writers: Vec<_> = writers.collect();
        let outcome = event();
        over.store(true, Ordering::Relaxed);
        let writes = writers.into_iter().map(|it| it.join().expect("a writer does not panic"));
        let writes: Vec<_> = writes.collect();
        match writes.iter().map(|it| it.failed).sum() {
            0 => Ok((writes.iter().map(|it| it.gap_ms).collect(), outcome?)),
            failed => Err(CrowdError::Broken(format!("{failed} writes failed"))),
        }
    })
}
