//! The metrics of the node's memory budget and disk.

use super::Families;
use crate::telemetry::status::Facts;
use node::host::environment::{disk_bytes, disk_free_bytes};
use std::fmt;

pub(super) fn encode(facts: &Facts, out: &mut Families<'_>) -> fmt::Result {
    let number = |bytes: Option<u64>| bytes.map_or(f64::NAN, |bytes| bytes as f64);
    let (memory, dir) = (facts.settings.memory, facts.settings.data_dir.as_deref());
    out.number("memory_budget_bytes", "The value of --memory", number(memory.map(|it| it.0)))?;
    let size = dir.map(disk_bytes).filter(|size| *size < u64::MAX);
    out.number("disk_size_bytes", "Size of the data directory's file system", number(size))?;
    let help = "Free space in the data directory's file system";
    out.number("disk_free_bytes", help, number(dir.and_then(disk_free_bytes)))
}
