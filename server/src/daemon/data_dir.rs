//! Builds the manifest, the file with a node's identity and fixed settings, from the configuration.
//! If the data directory already has a manifest, the two are reconciled.
//!
//! Until the node belongs to a cluster, the configuration takes precedence. After that the stored
//! manifest does, and a setting that differs from it is [ignored](super::ignored).

use super::LOG_TARGET;
use super::failure::Failure;
use crate::config::{Config, Wal};
use engine::ids::{ClusterId, Incarnation, RestoreMark};
use node::storage::data_dir::{DataDir, DirError, Manifest, new_incarnation};
use node::storage::wal::{Writer, trial};
use std::path::Path;
use tracing::info;

/// The value of `Manifest::writer_why` when the WAL writer was set by the operator, and not chosen
/// automatically.
const CONFIGURED: &str = "configured";

/// Creates the manifest of a new data directory, with a fresh incarnation and no cluster.
pub(super) fn make(
    dir: &DataDir,
    config: &Config,
    mark: Option<RestoreMark>,
) -> Result<Manifest, Failure> {
    let blank = blank_manifest(dir, config)?;
    let manifest = Manifest { incarnation: with_mark(blank.incarnation, mark), ..blank };
    dir.write(&manifest)?;

    info!(
        target: LOG_TARGET,
        dir = %dir.path().display(),
        engines = manifest.engines,
        writer = manifest.writer.name(),
        why = manifest.writer_why,
        "created the data directory"
    );
    Ok(manifest)
}

/// Updates the manifest of a node that has not joined a cluster yet, to match the configuration.
/// This is safe, because such a node has stored no data.
pub(super) fn adjust(
    dir: &DataDir,
    config: &Config,
    manifest: Manifest,
    mark: Option<RestoreMark>,
) -> Result<Manifest, Failure> {
    let wanted = Manifest {
        incarnation: with_mark(manifest.incarnation, mark),
        engines: config.engines,
        shards: config.shards,
        cache_bytes_max: config.cache_bytes(),
        segment_bytes: config.segment_bytes,
        ..manifest.clone()
    };

    if wanted != manifest {
        dir.write(&wanted)?;
    }
    Ok(wanted)
}

/// Returns `incarnation` if it has this mark, and otherwise a new one that has.
fn with_mark(mut incarnation: Incarnation, mark: Option<RestoreMark>) -> Incarnation {
    while RestoreMark::of(incarnation) != mark {
        let random = new_incarnation();
        incarnation = mark.map_or(random, |mark| mark.put_on(random));
    }
    incarnation
}

/// Builds a manifest from the configuration, for a node that does not belong to a cluster yet.
pub(super) fn blank_manifest(dir: &DataDir, config: &Config) -> Result<Manifest, Failure> {
    let (writer, writer_why) = match config.wal {
        Wal::Mapped => (Writer::Mapped, CONFIGURED.to_owned()),
        Wal::Direct => {
            // Check now that direct I/O works, because the WAL writer is stored in the manifest for
            // good.
            trial::check_direct(dir.path()).map_err(|e| DirError::Io {
                path: dir.path().to_owned(),
                what: format!("opening a file for direct I/O: {e}. Use --wal auto on a file system without O_DIRECT"),
            })?;
            (Writer::Direct, CONFIGURED.to_owned())
        }
        Wal::Auto => {
            let (writer, report) = trial::trial(dir.path()).map_err(|e| DirError::Io {
                path: dir.path().to_owned(),
                what: format!("measuring the WAL writers: {e}"),
            })?;
            (writer, report.to_string())
        }
    };

    Ok(Manifest {
        cluster: ClusterId::NONE,
        node: config.node,
        incarnation: new_incarnation(),
        engines: config.engines,
        shards: config.shards,
        cache_bytes_max: config.cache_bytes(),
        segment_bytes: config.segment_bytes,
        writer,
        writer_why,
        initial_members: vec![],
        nodes: vec![],
        renewed: vec![],
    })
}

/// Switches away from an automatically chosen direct-I/O WAL writer if the file system is not known
/// to make direct writes durable.
pub(super) fn ensure_durable_writer(manifest: &mut Manifest, dir: &Path) {
    let writer = trial::safe_writer(dir, manifest.writer, manifest.writer_why == CONFIGURED);
    if writer != manifest.writer {
        manifest.writer = writer;
        "this file system is not known to sync direct writes".clone_into(&mut manifest.writer_why);
    }
}
