//! Derives the data plane's parameters from the configuration, the manifest and the host.

use super::LOG_TARGET;
use super::failure::Failure;
use crate::config::{Config, Host, Pin, REPLICATION, SecurityMode};
use crate::descriptors;
use engine::Pairing;
use engine::cluster::NodeRecord;
use engine::engine::EngineConfig;
use engine::level::Kinds;
use engine::shard::balance::BALANCE_AFTER;
use node::data_plane;
use node::host::environment;
use node::net::ConnectionLimits;
use node::storage::data_dir::Manifest;
use tracing::{info, warn};

/// Returns the CPU to pin each data thread to, or `None` if the threads are not pinned.
pub(super) fn place(pin: &Pin, threads: u32) -> Option<Vec<usize>> {
    match pin {
        Pin::None => None,
        Pin::Cpus(cpus) => {
            Some(cpus.iter().take(threads as usize).map(|cpu| *cpu as usize).collect())
        }
        Pin::Auto => match Host::of_process().pinned(threads) {
            Ok(cpus) => Some(cpus.to_vec()),
            Err(why) => {
                info!(target: LOG_TARGET, threads, "no thread is pinned, because {why}");
                None
            }
        },
    }
}

/// Collects the quantities that determine how many file descriptors this node needs. `links` counts
/// connections to the current peers only. `descriptors::connection_limits` doubles that count, to
/// leave room for nodes and engines that are added later.
pub(super) fn file_needs(config: &Config, record: &NodeRecord) -> descriptors::Needs {
    let members = record.members();
    let peers = || members.nodes().filter(|it| it.node != record.node).map(|it| it.engines.max(1));
    descriptors::Needs {
        engines: record.engines,
        threads: config.threads(record.engines),
        segments_max: config.segments_max,
        links: peers().map(|engines| Pairing::new(0, record.engines, engines).linked().len()).sum(),
        peer_engines: peers().fold(0, u32::saturating_add),
        http: config.http_connections_max(),
        resp: config.resp_connections_max(),
        has_principals: config.security.mode != SecurityMode::Open,
    }
}

/// Divides the file descriptors between data and gateway threads. Returns the connection limits per
/// data thread, the number of gateway threads, and the maximum number of principals per gateway
/// thread.
pub(super) fn divide_files(
    config: &Config,
    manifest: &Manifest,
) -> Result<(ConnectionLimits, usize, usize), Failure> {
    let needs = file_needs(config, &manifest.record());
    let threads = needs.threads;
    let files = descriptors::files_max();
    let limits = descriptors::connection_limits(files, needs)?;
    let (clients, newcomers) = (limits.clients, limits.newcomers);
    if limits == ConnectionLimits::MOST {
        info!(target: LOG_TARGET, files, clients, newcomers, "connection limits per thread");
    } else {
        warn!(
            target: LOG_TARGET,
            files,
            clients,
            newcomers,
            "connection limits per thread are reduced by the open-file limit. Raise it with ulimit -n, or LimitNOFILE= in a systemd unit"
        );
    }
    let gateways = descriptors::gateway_threads(files, needs);
    if gateways < threads {
        warn!(
            target: LOG_TARGET,
            files,
            "the open-file limit allows only {gateways} of {threads} gateway threads for HTTP. Raise it with ulimit -n, or LimitNOFILE= in a systemd unit"
        );
    }
    Ok((limits, gateways as usize, descriptors::principals(files, needs) as usize))
}

/// `segment_limits` has the maximum number of WAL segments of each engine.
pub(super) fn make_config(
    config: &Config,
    manifest: &Manifest,
    segment_limits: Vec<u32>,
) -> Box<data_plane::MakeConfig> {
    let (config, manifest) = (config.clone(), manifest.clone());
    let wal_bytes = u64::from(segment_limits.iter().sum::<u32>()) * manifest.segment_bytes;
    let queues =
        engine::engine::QueueBudget::of(config.queue_bytes(), config.queue_disk_bytes(wal_bytes));
    let segments_ceiling =
        super::wal_size::ceiling(&config, manifest.segment_bytes, manifest.engines);
    let profile = wire::cluster::Profile {
        engines: manifest.engines,
        is_voting: config.is_voting,
        memory_bytes: config.memory.0,
        disk_bytes: Some(environment::disk_bytes(&config.data_dir))
            .filter(|it| *it < u64::MAX)
            .unwrap_or(0),
        zone: config.zone.clone().unwrap_or_default(),
    };
    Box::new(move |engine| EngineConfig {
        cluster: manifest.cluster,
        node: manifest.node,
        engine,
        engines: manifest.engines,
        shards: manifest.shards,
        replication: REPLICATION,
        initial_members: manifest.initial_members.clone(),
        nodes: manifest.nodes.clone(),
        incarnation: manifest.incarnation,
        seed: environment::random_seed(),
        secret: environment::random_secret(),
        election_timeout_min: config.election_timeout_min,
        election_timeout_max: config.election_timeout_max,
        heartbeat: config.heartbeat,
        level_max: config.level_max,
        kinds: Kinds::REAL,
        balance_after: BALANCE_AFTER,
        profile: profile.clone(),
        check_every: config.check_every,
        reads: config.reads,
        segment_bytes: manifest.segment_bytes,
        segments_max: segment_limits[engine as usize],
        cache_bytes_max: manifest.cache_bytes_max,
        queue_budget: queues,
        segments_ceiling,
        log_bytes: config.memory.logs() / u64::from(manifest.engines),
        observed: config.observed(),
    })
}
