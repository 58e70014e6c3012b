//! `tercetd restore`: checks the settings against a backup, and creates a data directory from the
//! backup.

use super::LOG_TARGET;
use super::data_dir::blank_manifest;
use super::failure::Failure;
use crate::config::{Config, ConfigError, RestoreArguments, SecurityMode};
use crate::manifest::CODEC;
use crate::restore::Backup;
use engine::cluster::Origin;
use engine::ids::ClusterId;
use engine::limits::{CACHE_BYTES_MAX, CACHE_BYTES_MIN};
use engine::restore::Source;
use node::storage::data_dir::{DataDir, Manifest};
use tracing::warn;

/// Makes a data directory from a backup.
pub(super) fn restore(config: &Config, arguments: &RestoreArguments) -> Result<(), Failure> {
    let backup = Backup::open(&arguments.file, &arguments.identity)?;
    let (shards, cache_bytes_max) = shards_and_cache_size(config, backup.source())?;

    // Without --engines, use one engine per core but no more engines than shards, as a new node
    // does.
    let engines = config.engines_asked.unwrap_or(config.engines.min(shards));
    if engines > shards {
        return Err(Failure::Config(ConfigError::Invalid(format!(
            "--engines is {engines}, but the restored cluster has {shards} shards, and each engine needs at least one. Use --engines {shards} or fewer"
        ))));
    }

    let address = config.advertised(config.listen);
    if address.ends_with(":0") {
        return Err(Failure::Config(ConfigError::Invalid(format!(
            "the restored node would advertise {address}, but port 0 is not reachable. Pass the --listen or --advertise address that the node will run with"
        ))));
    }

    backup.check_memory(config.memory.0)?;

    let dir = DataDir::take(&config.data_dir, CODEC)?;
    dir.begin_restore()?;
    // The origin lets this node recognize roll calls from the cluster that the backup came from.
    dir.write_origin(Origin::Restored { from: ClusterId(backup.head().cluster) })?;
    if config.security.mode != SecurityMode::Open {
        super::security_mode::record(config.security.mode, &dir)?;
    }

    let manifest = Manifest { engines, shards, cache_bytes_max, ..blank_manifest(&dir, config)? };
    backup.restore(&dir, manifest, address.clone())?;

    let node = config.node;
    warn!(
        target: LOG_TARGET,
        "once you add nodes to this cluster, start this node with --peers {node}={address},ID=HOST:PORT,... listing them. Without --peers it would try to bootstrap a second cluster after losing its disk"
    );
    Ok(())
}

/// Returns the restored cluster's shard count, and the cache size per shard in bytes. Without
/// `--cache-size`, the backup's total cache size is divided among the new shards.
fn shards_and_cache_size(config: &Config, source: &Source) -> Result<(u32, u64), Failure> {
    let count = source.layout.count();
    let least = source.shards_min();
    let shards = config.shards_asked.unwrap_or(least);
    if !source.can_become(shards) {
        let doubling =
            if count < least { format!(", on their way to {least}") } else { String::new() };
        return Err(Failure::Config(ConfigError::Invalid(format!(
            "--shards is {shards}, but the backup has {count} shards{doubling}, and a restore can only divide each into equal parts. Use a multiple of {least}, or omit --shards"
        ))));
    }

    let share =
        (source.cache_total_bytes / u64::from(shards)).clamp(CACHE_BYTES_MIN, CACHE_BYTES_MAX);
    Ok((shards, config.cache_bytes_max.unwrap_or(share)))
}
