//! Changes a member's engine count at startup to match its cores or `--engines`, as far as the
//! cluster and the host allow.

use super::LOG_TARGET;
use super::failure::Failure;
use super::plan::descriptor_needs;
use crate::config::{Config, WalSpace};
use crate::descriptors;
use engine::cluster::NodeRecord;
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
    // Complete or discard an earlier change that was interrupted.
    dir.finish_regroup(&manifest)?;

    let wanted = wanted_engines(config);
    let (Wanted::Cores(wanted_count) | Wanted::Exactly(wanted_count)) = wanted;
    let warn_unchanged = |why: &dyn std::fmt::Display| {
        warn!(target: LOG_TARGET, "keeping {} engines instead of {wanted_count}: {why}", manifest.engines);
    };

    // The cluster may allow fewer engines than are wanted, or no change at all. `limit` says why.
    let Decision { record: new_record, limit } = decide(&manifest.record(), wanted);
    let Some(new_record) = new_record else {
        if let Some(why) = limit {
            warn_unchanged(&why);
        }
        return Ok(manifest);
    };

    let new_engines = new_record.engines;
    match change_engines(config, dir, &manifest, new_record)? {
        Outcome::Regrouped(new_manifest) => {
            if let Some(why) = limit {
                warn!(target: LOG_TARGET, "using {new_engines} engines instead of {wanted_count}: {why}");
            }
            Ok(new_manifest)
        }
        Outcome::Unchanged { why } => {
            warn_unchanged(&why);
            Ok(manifest)
        }
    }
}

/// Returns the count from `--engines`, or else one engine for each core that the node may use.
fn wanted_engines(config: &Config) -> Wanted {
    match config.engines_asked {
        Some(engines) => Wanted::Exactly(engines),
        // `threads` caps the count at the number of CPUs that `--pin` lists.
        None => Wanted::Cores(config.threads(config.cores)),
    }
}

/// The result of an attempt to change the engine count. The node can start after either.
enum Outcome {
    Regrouped(Manifest),
    Unchanged { why: String },
}

/// Rewrites the data directory for the engine count in `new_record`, if this host can afford it.
/// After an error, the node must not start.
fn change_engines(
    config: &Config,
    dir: &DataDir,
    manifest: &Manifest,
    new_record: NodeRecord,
) -> Result<Outcome, Failure> {
    let old_engines = manifest.engines;
    let new_engines = new_record.engines;
    let began = Instant::now();

    // The new engines must leave enough file descriptors for clients.
    let needs = descriptor_needs(config, &new_record);
    if let Err(why) = descriptors::connection_limits(descriptors::files_max(), needs) {
        return Ok(Outcome::Unchanged { why: why.to_string() });
    }

    info!(target: LOG_TARGET, "regrouping the data directory from {old_engines} to {new_engines} engines");
    let segments_max = segments_max_of_new_wals(config, dir, manifest, new_engines);
    match dir.regroup(manifest, new_record, segments_max)? {
        Ok(new_manifest) => {
            let took_ms = began.elapsed().as_millis();
            info!(target: LOG_TARGET, engines = new_engines, took_ms, "regrouped the data directory");
            Ok(Outcome::Regrouped(new_manifest))
        }
        Err(refusal) => {
            Ok(Outcome::Unchanged { why: format!("{refusal}. The next start tries again") })
        }
    }
}

/// Returns the maximum number of segments in each WAL once the node has `new_engines` engines.
/// `manifest` still describes the old engines.
fn segments_max_of_new_wals(
    config: &Config,
    dir: &DataDir,
    manifest: &Manifest,
    new_engines: u32,
) -> u32 {
    let space = WalSpace::of(segments::available_bytes(dir.path()), new_engines);

    // A new WAL may get all of an old one's log, which a large state has made longer than usual.
    // So size it as if it already had the segments of the longest old WAL, as far as they fit.
    let old_wals = (0..manifest.engines)
        .filter_map(|engine| segments::list(&segments::engine_dir(dir.path(), engine)).ok());
    let longest = old_wals.map(|files| files.len() as u32).fold(0, u32::max);
    let inherited = longest.min(space.ceiling(manifest.segment_bytes));
    config.segments_in(space, manifest.segment_bytes, inherited)
}
