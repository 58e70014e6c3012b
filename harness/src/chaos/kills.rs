//! Measures how long writes pause when the leader is killed. The cluster has one shard, so that no
//! other shard's writes hide the pause.
//!
//! The second half of the trials also runs near caches. These trials are reported separately,
//! because a new leader cannot write while a near cache may still use a lease from the old leader.
//! The near-cache processes are paused and killed at intervals. They then cannot contact the new
//! leader, which must wait a whole lease period.
//!
//! `beside_near_caches` measures the pause with near caches that stay healthy.

use super::ChaosError;
use super::near::NearCaches;
use super::profiles::Profilers;
use super::report::KillsReport;
use super::run::Scratch;
use crate::cluster::{Cluster, ClusterConfig, Keep};
use crate::load::{self, Access, Go, LoadConfig, LoadError, LoadReport, Owners, Timeouts};
use crate::scenario::{CONTENDED_NAMES, Scenario};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};
use wire::random::Random;

/// The measured duration of each trial.
const TRIAL: Duration = Duration::from_millis(4_500);
/// The warm-up of each trial.
const WARMUP: Duration = Duration::from_millis(500);
/// The time from the start of the load to the kill. Up to a second is added at random.
const KILL_AFTER: Duration = Duration::from_millis(1_500);
/// The duration of a trial of [`beside_near_caches`], after its warm-up.
const TRIAL_SHORT: Duration = Duration::from_millis(2_000);
/// The interval between checks for Ctrl-C.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The parameters of [`kills`].
#[derive(Clone, Debug)]
pub struct KillsConfig {
    /// The nodes. The trials choose their number of shards.
    pub cluster: ClusterConfig,
    /// The number of kills.
    pub trials: u32,
    /// The seed of the kill times and the loads.
    pub seed: u64,
    /// True if the nodes require TLS and tokens.
    pub is_secure: bool,
    /// True if all nodes are profiled throughout.
    pub is_profiled: bool,
}

/// Runs `config.trials` trials. Each trial starts a new load, kills the leader during the load, and
/// restarts that node afterwards.
///
/// # Errors
/// [`ChaosError`] if the cluster or the load generator fails, or the run is interrupted.
pub fn kills(
    config: KillsConfig,
    interrupted: &AtomicBool,
    progress: &mut dyn FnMut(f64),
) -> Result<KillsReport, ChaosError> {
    let KillsConfig { cluster, trials, seed, is_secure, is_profiled } = config;
    let nodes = cluster.nodes;
    let after_success = cluster.keep;
    let mut scratch = Scratch { dir: cluster.data_dir.clone(), keep: Keep::Data };
    let config = ClusterConfig { shards: Some(1), keep: Keep::Data, ..cluster };
    let mut cluster = Cluster::start(if is_secure { config.secured()? } else { config })?;
    let profilers = is_profiled.then(|| Profilers::start(&cluster));
    let mut random = Random::new(seed);
    let mut report = KillsReport { nodes, ..KillsReport::default() };
    let mut near = None;
    for number in 0..trials {
        if number == trials.div_ceil(2) {
            near = Some(NearCaches::start(&cluster.servers(), &scratch.dir)?);
        }
        progress(f64::from(number) / f64::from(trials));
        let kill_after = KILL_AFTER + Duration::from_millis(random.u64(0..1_000));
        let load = match trial(&mut cluster, kill_after, &load_config(seed), interrupted) {
            Err(ChaosError::Interrupted) => {
                scratch.keep = Keep::Nothing;
                return Err(ChaosError::Interrupted);
            }
            other => other?,
        };
        let silence_ms = load.record.silence_ns_max as f64 / 1e6;
        match near {
            Some(_) => report.silences_near_ms.push(silence_ms),
            None => report.silences_ms.push(silence_ms),
        }
        report.violations_total += load.violations.total;
        report.violations.extend(load.violations.first.iter().map(ToString::to_string));
    }
    if let Some(near) = near.map(NearCaches::end) {
        report.violations_total += near.violations_total();
        report.near = Some(near);
    }
    report.profiles = profilers.map(Profilers::end);
    cluster.stop()?;
    if report.violations_total == 0 {
        scratch.keep = after_success;
    }
    Ok(report)
}

/// Kills and restarts the leader of a single-shard cluster once, while `count` clients read through
/// near caches.
///
/// # Errors
/// [`ChaosError`] if the cluster, a client or the load generator fails.
pub fn beside_near_caches(cluster: &mut Cluster, count: usize) -> Result<LoadReport, ChaosError> {
    const KEY: &str = "kills/cached";
    let servers = cluster.servers();
    let connect = |number| {
        let client = servers.config().connect()?;
        if number == 0 {
            client.cache().put(KEY, "x").wait()?;
        }
        client.near_cache(1 << 20)
    };
    let caches = (0..count).map(connect).collect::<Result<Vec<_>, _>>().map_err(LoadError::from)?;
    let (config, is_over) =
        (LoadConfig { measure: TRIAL_SHORT, ..load_config(1) }, AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                // Ignore errors, because reads can fail while there is no leader.
                caches.iter().for_each(|near| drop(near.get(KEY)));
                sleep(POLL_INTERVAL);
            }
        });
        let load = trial(cluster, KILL_AFTER, &config, &AtomicBool::new(false));
        is_over.store(true, Ordering::Relaxed);
        load
    })
}

fn trial(
    cluster: &mut Cluster,
    kill_after: Duration,
    config: &LoadConfig,
    interrupted: &AtomicBool,
) -> Result<LoadReport, ChaosError> {
    let servers = cluster.servers();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let stop = &stop;
        let load = scope.spawn(move || {
            load::run_with(config, &Access::of(&servers), &mut |_| {
                let stop = stop.load(Ordering::Relaxed) || interrupted.load(Ordering::Relaxed);
                if stop { Go::Stop } else { Go::On }
            })
        });
        let killed = kill(cluster, kill_after, interrupted);
        if killed.is_err() {
            stop.store(true, Ordering::Relaxed);
        }
        let load = load.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let leader = killed?;
        let load = match load {
            Err(LoadError::Interrupted) => return Err(ChaosError::Interrupted),
            other => other?,
        };
        // Restart only after the load ends, because a starting node would take CPU time from the
        // election.
        cluster.restart(leader, &[])?;
        Ok(load)
    })
}

fn kill(
    cluster: &mut Cluster,
    after: Duration,
    interrupted: &AtomicBool,
) -> Result<u32, ChaosError> {
    let until = Instant::now() + after;
    while Instant::now() < until {
        if interrupted.load(Ordering::Relaxed) {
            return Err(ChaosError::Interrupted);
        }
        sleep(POLL_INTERVAL);
    }
    // Look the leader up only now, because leadership may have moved to the node that the last
    // trial restarted.
    let leader = cluster.wait_leaders()?.leader_of(0).expect("it waited for a leader");
    cluster.kill(leader)?;
    Ok(leader)
}

fn load_config(seed: u64) -> LoadConfig {
    LoadConfig {
        measure: TRIAL,
        warmup: WARMUP,
        payload_bytes: 128,
        keys: 100,
        names: CONTENDED_NAMES,
        owners: Owners::Sessions,
        rate: None,
        cpus: Vec::new(),
        seed,
        timeouts: Timeouts::default(),
        ..LoadConfig::new(Scenario::CachePut, (16, 1))
    }
}
