//! `tercetd restore`: checks the settings against a backup, and creates a data directory from it.

use super::LOG_TARGET;
use super::data_dir::blank;
use super::failure::Failure;
use crate::config::{Config, ConfigError, RestoreArguments};
use crate::manifest::CODEC;
use crate::restore::Backup;
use engine::cluster::Origin;
use engine::ids::ClusterId;
use node::storage::data_dir::{DataDir, DirError, Manifest};
use tracing::warn;

/// Makes a data directory from a backup.
pub(super) fn restore(config: &Config, arguments: &RestoreArguments) -> Result<(), Failure> {
    let backup = Backup::open(&arguments.file, &arguments.identity)?;
    let kept = backup.head().cache_bytes_max;
    if let Some(asked) = config.cache_bytes_max.filter(|asked| *asked != kept) {
        let path = config.data_dir.clone();
        return Err(Failure::Dir(DirError::OtherCacheSize { path, kept, asked }));
    }
    let shards = backup.head().shards;
    // Without --engines the count follows --cores, and is capped by the shards as it is at a first start.
    let engines = config.engines_asked.unwrap_or(config.engines.min(shards));
    if engines > shards {
        return Err(Failure::Config(ConfigError::Invalid(format!(
            "--engines is {engines}, but the backup has {shards} shards, and each engine needs at least one. Use --engines {shards} or fewer"
        ))));
    }
    let address = config.advertised(config.listen);
    if address.ends_with(":0") {
        return Err(Failure::Config(ConfigError::Invalid(format!(
            "the restored node would advertise {address}, but port 0 is not reachable. Pass the --listen or --advertise address that the node will run with"
        ))));
    }
    let dir = DataDir::take(&config.data_dir, CODEC)?;
    dir.begin_restore()?;
    dir.write_origin(Origin::Restored { from: ClusterId(backup.head().cluster) })?;
    backup.restore(&dir, Manifest { engines, ..blank(&dir, config)? }, address.clone())?;
    let node = config.node;
    warn!(
        target: LOG_TARGET,
        "once you add nodes to this cluster, start this node with --peers {node}={address},ID=HOST:PORT,... listing them. Without --peers it would try to bootstrap a second cluster after losing its disk"
    );
    Ok(())
}
