//! Warnings about flags that are ignored once a node belongs to a cluster. Each warning explains
//! how to change the value instead.

use super::LOG_TARGET;
use crate::config::{Bytes, Config, MemoryBudget, REPLICATION, Wal};
use engine::level::Level;
use engine::limits::CACHE_MEMORY_PERCENT_MAX;
use engine::machine::meta::Meta;
use node::storage::data_dir::Manifest;
use node::storage::wal::Writer;
use tracing::warn;

/// The advice shown for a setting that cannot change once the data directory exists.
const REPLACE: &str = "To change it, start the node with an empty data directory, and run `tercet cluster replace-node`";

/// Warns at startup about flags that the cluster's or the data directory's stored settings
/// override.
pub(super) fn warn_of_flags(config: &Config, manifest: &Manifest) {
    let meta = manifest.record().members();
    let mut warnings = of_cluster(config, manifest, &meta);
    warnings.extend(of_memory(config, manifest, &meta));
    warnings.extend(of_data_dir(config, manifest));
    for warning in warnings {
        warn!(target: LOG_TARGET, "{warning}");
    }
}

/// The cache size of each shard, in bytes. It comes from the cluster settings in `meta` if they
/// exist, and otherwise from the manifest.
pub(super) fn cache_bytes(manifest: &Manifest, meta: &Meta) -> u64 {
    match meta.has_settings() {
        true => meta.settings().cache_total_bytes / u64::from(meta.target_shards()),
        false => manifest.cache_bytes_max,
    }
}

/// Returns warnings about the flags that the cluster's state overrides.
fn of_cluster(config: &Config, manifest: &Manifest, meta: &Meta) -> Vec<String> {
    let shards = meta.target_shards();
    let cache_per_shard = cache_bytes(manifest, meta);
    let mut warnings = Vec::new();

    if let Some(asked) = config.shards_asked.filter(|asked| *asked != shards) {
        warnings.push(format!(
            "ignoring --shards {asked}: the cluster has {shards} shards. To double them, run `tercet cluster split`"
        ));
    }

    if let Some(asked) = config.cache_bytes_max.filter(|asked| *asked != cache_per_shard).map(Bytes)
    {
        warnings.push(format!(
            "ignoring --cache-size {asked}: the cluster has {} per shard. To change it, run `tercet cluster config set cache-size {asked}`",
            Bytes(cache_per_shard)
        ));
    }

    // `--zone` needs `Level::SCALING`, so warn if the cluster's feature level is lower. A new
    // cluster is about to raise its level automatically, so assume that it reaches `level_max`.
    let is_new_cluster = meta.epoch() == 0;
    let level = if is_new_cluster { config.level_max } else { meta.level() };
    if let Some(zone) = &config.zone
        && !level.rules().scaling
    {
        let also_ignored = if config.is_voting { "" } else { " and --non-voting" };
        warnings.push(format!(
            "ignoring --zone {zone}{also_ignored} until the cluster has feature level {}. Upgrade every node, and remove any lower --level-max",
            Level::SCALING
        ));
    }
    warnings
}

/// Returns a warning if the cache, alone or together with the queues, can outgrow this node's
/// memory.
fn of_memory(config: &Config, manifest: &Manifest, meta: &Meta) -> Option<String> {
    let MemoryBudget(memory_bytes) = config.memory;
    let cache_here = cache_bytes(manifest, meta).saturating_mul(shards_here(manifest, meta));
    let cache_allowed = memory_bytes / 100 * CACHE_MEMORY_PERCENT_MAX;

    if cache_here > cache_allowed {
        return Some(format!(
            "this node's share of the cache can grow to {} MiB, and it has {} MiB of memory. Add memory, or run `tercet cluster config set cache-size` with a smaller size",
            cache_here >> 20,
            memory_bytes >> 20
        ));
    }
    if cache_here.saturating_add(config.queue_bytes()) > memory_bytes {
        return Some(format!(
            "queues can grow to {} MiB and this node's share of the cache to {} MiB, and it has {} MiB of memory. Add memory, or lower --queue-memory",
            config.queue_bytes() >> 20,
            cache_here >> 20,
            memory_bytes >> 20
        ));
    }
    None
}

/// The number of shards that have a replica on this node. If the placement does not list the node
/// yet, the number is estimated by spreading all replicas evenly over the nodes.
fn shards_here(manifest: &Manifest, meta: &Meta) -> u64 {
    let placed = meta.placement().map(|it| engine::machine::meta::sum_by_node(it, |_| 1));
    placed.and_then(|it| it.get(&manifest.node).copied()).unwrap_or_else(|| {
        let nodes = meta.members().count().max(REPLICATION);
        (u64::from(meta.target_shards()) * REPLICATION as u64).div_ceil(nodes as u64)
    })
}

/// Returns warnings about the flags whose values were fixed when the data directory was created.
fn of_data_dir(config: &Config, manifest: &Manifest) -> Vec<String> {
    let mut warnings = Vec::new();
    if config.has_segment_size && config.segment_bytes != manifest.segment_bytes {
        let asked = Bytes(config.segment_bytes);
        let kept = Bytes(manifest.segment_bytes);
        warnings.push(format!(
            "ignoring --segment-size {asked}: the data directory was created with {kept}. {REPLACE}"
        ));
    }

    let asked = match config.wal {
        Wal::Auto => None,
        Wal::Mapped => Some(Writer::Mapped),
        Wal::Direct => Some(Writer::Direct),
    };
    if let Some(asked) = asked.filter(|asked| *asked != manifest.writer) {
        let kept = manifest.writer;
        warnings.push(format!("ignoring --wal {asked}: the data directory uses {kept}. {REPLACE}"));
    }
    warnings
}
