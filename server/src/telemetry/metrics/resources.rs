//! The metrics of the node's memory budget and disk.

use super::Families;
use crate::telemetry::status::{Facts, Gathered};
use engine::budget::node::Shortage;
use node::host::environment::{disk_bytes, disk_free_bytes};
use std::fmt;

/// Encodes the node's budgets and use of memory and disk space. An unknown size is reported as NaN.
pub(super) fn encode(facts: &Facts, gathered: &Gathered, out: &mut Families<'_>) -> fmt::Result {
    let or_nan = |bytes: Option<u64>| bytes.map_or(f64::NAN, |bytes| bytes as f64);
    let headroom = gathered.room();

    let memory = facts.settings.memory;
    out.single_gauge(
        "memory_budget_bytes",
        "The value of --memory",
        or_nan(memory.map(|it| it.0)),
    )?;
    let uses = gathered.memory_uses();
    let help = "Memory by use; other has buffers, scripts and the allocator's spare memory";
    out.gauge(
        "memory_used_bytes",
        help,
        uses.map(|(name, bytes)| ([("use", name)], bytes as f64)),
    )?;

    let help = "Memory for keys, queues, locks, sessions and idempotency keys together";
    out.single_gauge("memory_state_max_bytes", help, headroom.state_max as f64)?;

    let help = "Memory that buffers and scripts may take at present";
    out.single_gauge("memory_pool_max_bytes", help, gathered.pool.bytes_max as f64)?;
    let uses = gathered.pool.uses.iter().map(|(name, bytes)| ([("use", *name)], *bytes as f64));
    out.gauge("memory_pool_used_bytes", "Memory that buffers and scripts have reserved", uses)?;

    let help = "1 while the node's lack of memory or disk space makes its shards refuse writes";
    let refuses_writes = headroom.shortage != Shortage::NONE || headroom.is_critical();
    out.single_gauge("resource_shortage", help, f64::from(refuses_writes))?;

    let refusals = gathered.refusals().into_iter();
    let rows = refusals.map(|(reason, refused)| ([("reason", reason)], refused.count as f64));
    out.counter(
        "refusals",
        "Requests and Redis commands refused for lack of room, by reason",
        rows,
    )?;

    let groups = gathered.engines.iter().flat_map(|engine| &engine.groups);
    let shards = groups.filter(|it| it.group.shard().is_some());
    let limits = shards.flat_map(|shard| {
        let [cache, queue_memory, queue_disk] = shard.machine.limits;
        let named = [("cache", cache), ("queue_memory", queue_memory), ("queue_disk", queue_disk)];
        named.map(|(name, bytes)| {
            ([("group", shard.group.to_string()), ("resource", name.into())], bytes as f64)
        })
    });
    out.gauge("shard_budget_bytes", "The shard's limits after lending and borrowing", limits)?;

    let help = "Free disk space below which the node accepts no more data";
    out.single_gauge("disk_reserve_bytes", help, headroom.disk_reserve() as f64)?;

    // `disk_bytes` returns `u64::MAX` if the file system reports no size.
    let dir = facts.settings.data_dir.as_deref();
    let size = dir.map(disk_bytes).filter(|size| *size < u64::MAX);
    out.single_gauge("disk_size_bytes", "Size of the data directory's file system", or_nan(size))?;
    let help = "Free space in the data directory's file system";
    out.single_gauge("disk_free_bytes", help, or_nan(dir.and_then(disk_free_bytes)))
}
