//! Fits the WALs to the disk at each start.

use super::LOG_TARGET;
use crate::config::{Config, WalSpace};
use node::storage::data_dir::Manifest;
use node::storage::wal::segments;
use std::path::Path;
use tracing::warn;

/// Deletes the temporary files of half-created segments.
pub(super) fn remove_unfinished_segments(data_dir: &Path, engines: u32) {
    for engine in 0..engines {
        // Ignore a failure, because a new engine has no directory yet.
        let _ = segments::remove_unfinished(&segments::engine_dir(data_dir, engine));
    }
}

/// Returns the maximum number of segments in each engine's WAL, and warns if they do not fit the
/// disk.
pub(super) fn segment_limits(config: &Config, manifest: &Manifest) -> Vec<u32> {
    let engine_dirs = (0..manifest.engines).map(|it| segments::engine_dir(&config.data_dir, it));
    let allocated_counts = engine_dirs.map(|dir| count_allocated_segments(&dir));

    // This is the free space plus the space that the WALs already occupy.
    let available_bytes = segments::available_bytes(&config.data_dir);
    let space = WalSpace::of(available_bytes, manifest.engines);
    let limit_of = |allocated| config.segments_in(space, manifest.segment_bytes, allocated);
    let limits = Vec::from_iter(allocated_counts.map(limit_of));

    let needed_bytes = u64::from(limits.iter().sum::<u32>()) * manifest.segment_bytes;
    if needed_bytes > available_bytes {
        warn!(
            target: LOG_TARGET,
            "the WALs can grow to {} MiB, which the disk cannot hold. Free {} MiB, and more for the data, or lower --segments-max or --engines",
            needed_bytes >> 20,
            (needed_bytes - available_bytes).div_ceil(1 << 20)
        );
    }
    limits
}

/// Counts an engine's segments, without the sparse ones. A listing that fails counts as empty: a
/// new engine has no directory yet, and other errors are reported when the engine opens.
fn count_allocated_segments(engine_dir: &Path) -> u32 {
    let sparse = segments::list_sparse(engine_dir).map_or(0, |slots| slots.len());
    let all = segments::list(engine_dir).map_or(0, |files| files.len());
    all.saturating_sub(sparse) as u32
}
