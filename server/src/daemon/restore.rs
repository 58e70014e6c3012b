//! The two ways to start from a backup: `tercetd restore` creates the data directory of a single
//! node, and with `--restore-from` each initial member restores its shards after the bootstrap.

use super::LOG_TARGET;
use super::data_dir::blank_manifest;
use super::failure::Failure;
use crate::config::{Config, ConfigError, RestoreArguments, SecurityMode};
use crate::manifest::CODEC;
use crate::restore::{Backup, RestoreError, Share, unix_us};
use engine::cluster::Origin;
use engine::cluster::restoring;
use engine::ids::{ClusterId, RestoreMark};
use engine::restore::Source;
use node::startup::Startup;
use node::storage::data_dir::{DataDir, Manifest, new_cluster};
use tracing::{info, warn};

/// The backup of an initial member, until it has restored its shards.
pub(super) struct Pending {
    backup: Backup,
    pub mark: RestoreMark,
}

impl Pending {
    /// Opens the backup in `--restore-from` if this node has yet to restore it, and checks that its
    /// shards fit. `config` gets the backup's defaults. `stored` is the directory's manifest.
    pub(super) fn open(
        config: &mut Config,
        dir: &DataDir,
        stored: Option<&Manifest>,
        startup: &Startup,
    ) -> Result<Option<Pending>, Failure> {
        let member = stored.filter(|manifest| manifest.has_cluster());
        let awaits_restore = member.is_some_and(|manifest| manifest.record().awaits_restore());
        let file = match &config.restore_from {
            None if awaits_restore => return Err(unfinished(dir, "--restore-from is missing")),
            None => return Ok(None),
            Some(_) if member.is_some() && !awaits_restore => {
                info!(target: LOG_TARGET, "--restore-from is ignored, because this node has its data");
                return Ok(None);
            }
            Some(file) => file,
        };

        startup.set("it verifies the backup in --restore-from");
        let backup = Backup::open(file, config.restore_identity.as_slice())?;
        let (shards, cache_bytes_max) = shards_and_cache_size(config, backup.source())?;
        config.engines = engines(config, shards)?;
        config.shards = shards;
        config.cache_bytes_max = Some(cache_bytes_max);

        let peers = config.peers.addresses();
        let mark = backup.mark(shards, &peers);
        if member.is_some_and(|manifest| RestoreMark::of(manifest.incarnation) != Some(mark)) {
            return Err(unfinished(dir, "the backup, the version or the settings have changed"));
        }
        if awaits_restore {
            dir.clear_engines()?;
        }

        let nodes = if peers.is_empty() { vec![config.node] } else { peers.into_keys().collect() };
        let share = Share { shards, node: config.node, nodes: &nodes };
        backup.check_memory(config.memory.0, &share)?;
        backup.check_disk(dir, &share)?;
        Ok(Some(Pending { backup, mark }))
    }

    /// The id of the cluster, should this node found it.
    pub(super) fn new_cluster(&self) -> ClusterId {
        restoring::with_time(new_cluster(), unix_us())
    }

    /// Restores this node's shards of the cluster that it has founded, and returns its manifest. A
    /// node that was added to a running cluster restores nothing.
    pub(super) fn finish(
        self,
        config: &Config,
        dir: &DataDir,
        mut manifest: Manifest,
        startup: &Startup,
    ) -> Result<Manifest, Failure> {
        if !manifest.record().awaits_restore() {
            warn!(target: LOG_TARGET, "--restore-from is ignored, because this node has joined a running cluster");
            return Ok(manifest);
        }

        // A founder of an earlier version does not compare the marks.
        let mut members = manifest.initial_members.iter();
        if members.any(|it| RestoreMark::of(it.incarnation) != Some(self.mark)) {
            return Err(unfinished(dir, "another member has started without that backup"));
        }

        // The addresses are part of the state, and only those in `--peers` are the same everywhere.
        let peers = config.peers.addresses();
        for member in &mut manifest.initial_members {
            member.address = peers.get(&member.node).unwrap_or(&member.address).clone();
        }

        startup.set("it restores its shards from the backup in --restore-from");
        dir.write_origin(Origin::Restored { from: ClusterId(self.backup.head().cluster) })?;
        let now_us = restoring::time_of(manifest.cluster);
        let manifest = self.backup.write(dir, manifest, now_us)?;

        // Only now does the manifest show whether the backup has principals.
        super::security_mode::enforce(&config.security, dir, &manifest)?;
        Ok(manifest)
    }
}

fn unfinished(dir: &DataDir, what: &'static str) -> Failure {
    RestoreError::Unfinished { path: dir.path().to_owned(), what }.into()
}

/// Makes the data directory of a single node from a backup.
pub(super) fn restore(config: &Config, arguments: &RestoreArguments) -> Result<(), Failure> {
    let backup = Backup::open(&arguments.file, &arguments.identity)?;
    let (shards, cache_bytes_max) = shards_and_cache_size(config, backup.source())?;
    let engines = engines(config, shards)?;

    let address = config.advertised(config.listen);
    if address.ends_with(":0") {
        return Err(Failure::Config(ConfigError::Invalid(format!(
            "the restored node would advertise {address}, but port 0 is not reachable. Pass the --listen or --advertise address that the node will run with"
        ))));
    }

    let node = config.node;
    backup.check_memory(config.memory.0, &Share { shards, node, nodes: &[node] })?;

    let dir = DataDir::take(&config.data_dir, CODEC)?;
    dir.begin_restore()?;
    // The origin lets this node recognize roll calls from the cluster that the backup came from.
    dir.write_origin(Origin::Restored { from: ClusterId(backup.head().cluster) })?;
    if config.security.mode != SecurityMode::Open {
        super::security_mode::record(config.security.mode, &dir)?;
    }

    let manifest = Manifest { engines, shards, cache_bytes_max, ..blank_manifest(&dir, config)? };
    backup.restore(&dir, manifest, address.clone())?;

    warn!(
        target: LOG_TARGET,
        "once you add nodes to this cluster, start this node with --peers {node}={address},ID=HOST:PORT,... listing them. Without --peers it would try to bootstrap a second cluster after losing its disk"
    );
    Ok(())
}

/// Returns the restored node's engine count. Without `--engines`, that is one per core but no more
/// than there are shards, as on a new node.
fn engines(config: &Config, shards: u32) -> Result<u32, Failure> {
    let engines = config.engines_asked.unwrap_or(config.engines.min(shards));
    if engines > shards {
        return Err(Failure::Config(ConfigError::Invalid(format!(
            "--engines is {engines}, but the restored cluster has {shards} shards, and each engine needs at least one. Use --engines {shards} or fewer"
        ))));
    }
    Ok(engines)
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

    Ok((shards, config.cache_bytes_max.unwrap_or(source.cache_bytes_of(shards))))
}
