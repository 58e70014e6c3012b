//! The data plane's parameters that follow from the configuration, the manifest and the host.

use super::LOG_TARGET;
use super::failure::Failure;
use crate::config::{Config, Host, Pin, REPLICATION, SecurityMode};
use crate::descriptors;
use engine::engine::EngineConfig;
use engine::level::Kinds;
use engine::shard::balance::BALANCE_AFTER;
use node::data_plane;
use node::host::environment;
use node::net::ConnectionLimits;
use node::storage::data_dir::Manifest;
use tracing::{info, warn};

/// The CPU of each thread, or `None` where the kernel shall choose.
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

/// The limits that the open-file limit allows: connections of each data thread, gateway threads, and principals per gateway thread.
pub(super) fn divide_files(
    config: &Config,
    manifest: &Manifest,
    threads: u32,
    nodes: usize,
) -> Result<(ConnectionLimits, usize, usize), Failure> {
    let needs = descriptors::Needs {
        engines: manifest.engines,
        threads,
        segments_max: config.segments_max,
        peers: nodes.saturating_sub(1),
        http: config.http_connections_max(),
        has_principals: config.security.mode != SecurityMode::Open,
    };
    let files = descriptors::files_max();
    let seats = descriptors::seats(files, needs)?;
    let (clients, newcomers) = (seats.clients, seats.newcomers);
    if seats == ConnectionLimits::MOST {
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
    Ok((seats, gateways as usize, descriptors::principals(files, needs) as usize))
}

pub(super) fn make_config(config: &Config, manifest: &Manifest) -> Box<data_plane::MakeConfig> {
    let (config, manifest) = (config.clone(), manifest.clone());
    let journals_bytes =
        u64::from(manifest.engines) * u64::from(config.segments_max) * manifest.segment_bytes;
    let queues = engine::engine::QueueBudget::of(
        config.queue_bytes(),
        config.queue_disk_bytes(journals_bytes),
    );
    Box::new(move |engine| EngineConfig {
        cluster: manifest.cluster,
        node: manifest.node,
        engine,
        engines: manifest.engines,
        shards: manifest.shards,
        replication: REPLICATION,
        founders: manifest.founders.clone(),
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
        reads: config.reads,
        segment_bytes: manifest.segment_bytes,
        segments_max: config.segments_max,
        cache_bytes_max: manifest.cache_bytes_max,
        queue_budget: queues.among(manifest.engines as usize),
        observed: config.observed(),
    })
}
