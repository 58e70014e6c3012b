//! Changes a member's engine count at startup to match its cores or `--engines`, as far as the
//! cluster and the host allow.

use super::LOG_TARGET;
use super::failure::Failure;
use super::plan::file_needs;
use crate::config::{Config, WalSpace};
use crate::descriptors;
use engine::cluster::regroup::{Decision, Wanted, decide};
use node::storage::data_dir::{DataDir, Manifest};
use node::storage::wal::segments;
use std::time::Instant;
use tracing::{info, warn};

/// Redistributes the data directory's shards if the engine count should change, and returns the
/// resulting manifest. If the change is not possible, the node keeps its engines and logs the
/// reason.
pub(super) fn regroup(
    config: &Config,
    dir: &DataDir,
    manifest: Manifest,
) -> Result<Manifest, Failure> {
    dir.finish_regroup(&manifest)?;

    let old = manifest.engines;
    let cores = config.threads(config.cores);
    let wanted = config.engines_asked.map_or(Wanted::Cores(cores), Wanted::Exactly);
    let asked = config.engines_asked.unwrap_or(cores);
    let warn_unchanged = |why: &dyn std::fmt::Display| {
        warn!(target: LOG_TARGET, "keeping {old} engines instead of {asked}: {why}");
    };

    // `record` is `None` if the count stays. `limit` says why the count is not the one asked for.
    let Decision { record, limit } = decide(&manifest.record(), wanted);
    let Some(record) = record else {
        if let Some(limit) = &limit {
            warn_unchanged(limit);
        }
        return Ok(manifest);
    };

    let engines = record.engines;
    let began = Instant::now();

    // The new engines must leave enough file descriptors for clients.
    let limits =
        descriptors::connection_limits(descriptors::files_max(), file_needs(config, &record));
    if let Err(why) = limits {
        warn_unchanged(&why);
        return Ok(manifest);
    }

    info!(target: LOG_TARGET, "regrouping the data directory from {old} to {engines} engines");
    let space = WalSpace::of(segments::available_bytes(dir.path()), engines);
    // A new WAL may get all of an old one's log, which a large state has made longer than usual.
    let wals = (0..old)
        .filter_map(|engine| segments::list(&segments::engine_dir(dir.path(), engine)).ok());
    let longest = wals.map(|files| files.len() as u32).fold(0, u32::max);
    let grown = longest.min(space.ceiling(manifest.segment_bytes));
    let segments_max = config.segments_in(space, manifest.segment_bytes, grown);

    let regrouped = match dir.regroup(&manifest, record, segments_max)? {
        Ok(regrouped) => regrouped,
        Err(why) => {
            warn_unchanged(&format_args!("{why}. The next start tries again"));
            return Ok(manifest);
        }
    };

    let took_ms = began.elapsed().as_millis();
    info!(target: LOG_TARGET, engines, took_ms, "regrouped the data directory");
    if let Some(limit) = limit {
        warn!(target: LOG_TARGET, "using {engines} engines instead of {asked}: {limit}");
    }
    Ok(regrouped)
}
