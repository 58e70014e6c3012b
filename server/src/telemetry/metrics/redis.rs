//! The metrics of the Redis port. A node without that port has none.

use super::{Families, MICROS_PER_SECOND};
use crate::telemetry::status::{CommandTotals, Facts, RedisCounters};
use std::fmt;

/// Writes all metrics of the Redis port.
pub(super) fn encode(facts: &Facts, redis: &RedisCounters, out: &mut Families<'_>) -> fmt::Result {
    if facts.resp.is_none() {
        return Ok(());
    }

    let help = "Open connections to the Redis port";
    out.single_gauge("redis_connections", help, redis.open.get() as f64)?;
    let help = "Connections that the Redis port has accepted";
    out.single_counter("redis_connections_accepted", help, redis.accepted.get() as f64)?;
    let help = "Connections that the Redis port has refused at its limit";
    out.single_counter("redis_connections_refused", help, redis.rejected.get() as f64)?;

    let commands = Vec::from_iter(redis.commands());
    let rows = |read: fn(&CommandTotals) -> f64| {
        commands.iter().map(move |totals| ([("command", totals.name)], read(totals)))
    };
    out.counter("redis_commands", "Redis commands that were answered", rows(|it| it.calls as f64))?;
    let help = "Redis commands that were answered with an error";
    out.counter("redis_command_errors", help, rows(|it| it.failed as f64))?;

    let threads = redis.of_threads().iter().enumerate();
    let histograms = threads.map(|(core, counts)| ([("core", core)], &counts.micros));
    let help = "Time from the start of a Redis command until its reply";
    out.histogram("redis_command_seconds", help, MICROS_PER_SECOND, histograms)
}
