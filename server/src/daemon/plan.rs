//! Derives the data plane's parameters from the configuration, the manifest and the host.

use super::LOG_TARGET;
use super::failure::Failure;
use crate::config::{Config, Host, Pin, REPLICATION, SecurityMode};
use crate::control::Division;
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
pub(super) fn choose_cpus(pin: &Pin, threads: u32) -> Option<Vec<usize>> {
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
pub(super) fn descriptor_needs(config: &Config, record: &NodeRecord) -> descriptors::Needs {
    let members = record.members();
    let peers = || members.nodes().filter(|it| it.node != record.node);
    let peer_engines = || peers().map(|peer| peer.engines.max(1));
    let links_to = |engines| Pairing::new(0, record.engines, engines).linked().len();

    descriptors::Needs {
        engines: record.engines,
        threads: config.threads(record.engines),
        segments_max: config.segments_max,
        links: peer_engines().map(links_to).sum(),
        peer_engines: peer_engines().fold(0, u32::saturating_add),
        http: config.http_connections_max(),
        resp: config.resp_connections_max(),
        has_principals: config.security.mode != SecurityMode::Open,
    }
}

/// The division of the open-file limit between data and gateway threads.
pub(super) struct DescriptorShares {
    /// The connection limits of each data thread.
    pub connection_limits: ConnectionLimits,
    pub gateway_threads: usize,
    /// The maximum number of principals per gateway thread.
    pub principals_max: usize,
}

/// Divides the file descriptors between data and gateway threads, and warns if they are scarce.
pub(super) fn divide_descriptors(
    config: &Config,
    manifest: &Manifest,
) -> Result<DescriptorShares, Failure> {
    let needs = descriptor_needs(config, &manifest.record());
    let threads = needs.threads;
    let files = descriptors::files_max();

    let limits = descriptors::connection_limits(files, needs)?;
    let ConnectionLimits { clients, newcomers } = limits;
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

    Ok(DescriptorShares {
        connection_limits: limits,
        gateway_threads: gateways as usize,
        principals_max: descriptors::principals(files, needs) as usize,
    })
}

/// Returns a function that builds an engine's configuration from its number.
pub(super) fn make_config(
    config: &Config,
    manifest: &Manifest,
    division: &Division,
) -> Box<data_plane::MakeConfig> {
    let config = config.clone();
    let manifest = manifest.clone();
    let segment_limits = division.segment_limits().to_vec();

    let budgets = division.budgets(config.memory.0);
    let profile = wire::cluster::Profile {
        engines: manifest.engines,
        is_voting: config.is_voting,
        memory_bytes: budgets.memory_bytes,
        disk_bytes: budgets.disk_bytes,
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
        has_default_cache: config.has_default_cache,
        queue_budget: budgets.queues,
        segments_ceiling: budgets.segments_ceiling,
        log_bytes: budgets.log_bytes,
        observed: config.observed(),
    })
}
