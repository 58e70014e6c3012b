//! One chaos run: starts the nodes and loads, executes the faults, and collects the results.

use super::ChaosError;
use super::disks;
use super::faults::Injector;
use super::fenced::Holders;
use super::fill;
use super::http::Workers;
use super::namespaces::Network;
use super::near::NearCaches;
use super::play::{self, POLL_INTERVAL, Play};
use super::profiles::Profilers;
use super::redis::RedisClients;
use super::report::{NotRun, RunReport};
use super::schedule::{Fault, SESSION_TTL_MS, Schedule};
use super::splits::{SHARDS, SHARDS_MAX, Splits};
use super::stalls::Stalls;
use super::topic::{QUEUE_MEMORY, Traffic};
use crate::cluster::resp::layout_flag;
use crate::cluster::{Cluster, ClusterConfig, Keep, Servers};
use crate::load::{
    self, Access, Go, LoadConfig, LoadError, LoadReport, Owners, Progress, Timeouts,
};
use crate::report::ScenarioReport;
use crate::scenario::{CONTENDED_NAMES, Scenario};
use engine::level::Level;
use std::fs;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{ScopedJoinHandle, sleep};
use std::time::Duration;
use volumes::VolumeSpec;
use wire::cache::redis::KeyLayout;

/// The final period of the workloads, in which no fault is injected so that the cluster can
/// recover.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// The payload size. It is large enough to cause snapshots and WAL segment reuse within a minute.
const PAYLOAD_BYTES: usize = 2_048;
const KEYS: usize = 200;
/// The index in `LOADS` of the workload that must resume after a cut. The contended locks cannot,
/// until the sessions that it gave up during the cut have expired.
pub(super) const STANDING: usize = 0;
/// The scenario, number of connections and pipeline depth of each load.
pub(super) const LOADS: [(Scenario, usize, usize); 3] =
    [(Scenario::Mixed, 12, 2), (Scenario::LocksContended, 8, 2), (Scenario::Deadlock, 8, 1)];

/// The parameters of a chaos run.
#[derive(Clone, Debug)]
pub struct RunConfig {
    /// The nodes, usually 3 or 5. The run adds its own settings. It removes their directory at the
    /// end, unless it failed or the data is to be kept.
    pub cluster: ClusterConfig,
    /// The time that is added to each limit on recovery, for longer election timeouts.
    pub election_allowance: Duration,
    /// The duration of the loads. The faults end `RECOVERY_TIME` earlier.
    pub length: Duration,
    /// The random seed of the fault schedule.
    pub seed: u64,
    /// The kinds of faults to inject.
    pub faults: Vec<Fault>,
    /// The duration of each injected fault, or `None` for random durations.
    pub hold: Option<Duration>,
    /// True if the nodes require TLS and tokens.
    pub is_secure: bool,
    /// True if all nodes are profiled throughout.
    pub is_profiled: bool,
    /// The layout of the Redis databases.
    pub resp_layout: KeyLayout,
}

/// A chaos run's scratch directory. It is removed on drop, unless it is marked to be kept.
pub(super) struct Scratch {
    pub dir: PathBuf,
    pub keep: Keep,
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if self.keep == Keep::Nothing {
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}

/// The network namespaces and small disks with which faults are injected, as far as this host
/// supports them. `not_run` lists the requested faults that it cannot inject.
pub(super) struct Facilities {
    pub network: Option<Network>,
    volume: Option<VolumeSpec>,
    pub not_run: Vec<NotRun>,
}

impl Facilities {
    pub fn find(config: &RunConfig) -> Facilities {
        let cluster = &config.cluster;
        let volume = cluster.limits.volume.map(|spec| disks::sized(spec, cluster.cores));
        let mut facilities = Facilities { network: None, volume, not_run: Vec::new() };
        if config.faults.iter().any(|fault| fault.needs_network()) {
            match Network::make(cluster.nodes) {
                Ok(network) => facilities.network = Some(network),
                Err(why) => {
                    let faults = config.faults.iter().filter(|fault| fault.needs_network());
                    let why = format!("no network namespaces here: {why}");
                    facilities.not_run.extend(faults.map(|it| NotRun::new(*it, &why)));
                }
            }
        }
        if config.faults.iter().any(|fault| fault.needs_volume()) && volume.is_none() {
            match disks::mountable(cluster) {
                Ok(volume) => facilities.volume = Some(volume),
                Err(why) => {
                    let why = format!("no small file system can be mounted here: {why}");
                    let faults = config.faults.iter().filter(|fault| fault.needs_volume());
                    facilities.not_run.extend(faults.map(|it| NotRun::new(*it, &why)));
                }
            }
        }
        facilities
    }

    fn describe(&self) -> String {
        let network = match &self.network {
            Some(_) => "each node in a network namespace",
            None => "all nodes on loopback",
        };
        let disks = self.volume.map_or("all on one disk".into(), |it| format!("each on {it}"));
        format!("{network}, {disks}")
    }
}

/// The state shared by the workloads and the fault injection schedule.
pub(super) struct Shared<'a> {
    pub interrupted: &'a AtomicBool,
    pub election_allowance: Duration,
    pub stalls: Stalls,
    stop: AtomicBool,
    /// The number of successful operations that each workload last reported.
    pub ops: [AtomicU64; LOADS.len()],
    /// The callback for the run's progress, from 0 to 1.
    progress: Mutex<&'a mut (dyn FnMut(f64) + Send)>,
}

/// Performs a chaos run. A violated guarantee is listed in the returned report, and is not an
/// error.
///
/// # Errors
/// A [`ChaosError`] if the run cannot be completed. The data and logs are then kept, except after
/// Ctrl-C.
pub fn run(
    config: &RunConfig,
    interrupted: &AtomicBool,
    progress: &mut (dyn FnMut(f64) + Send),
) -> Result<RunReport, ChaosError> {
    let mut scratch = Scratch { dir: config.cluster.data_dir.clone(), keep: config.cluster.keep };
    // Locals drop in reverse order, so the nodes stop before their network links are removed.
    let mut facilities = Facilities::find(config);
    let left_out = |fault: &Fault| facilities.not_run.iter().any(|it| it.fault == fault.name());
    let faults: Vec<Fault> = config.faults.iter().copied().filter(|it| !left_out(it)).collect();
    let length = config.length.saturating_sub(RECOVERY_TIME);
    let schedule = Schedule::new(config.seed, &faults, length, config.hold, SHARDS);
    print!(
        "{} nodes, seed {}, {} faults:\n{schedule}",
        config.cluster.nodes,
        config.seed,
        schedule.events.len()
    );
    eprintln!("{}", facilities.describe());
    for not_run in &facilities.not_run {
        println!("NOT RUN {}: {}", not_run.fault, not_run.why);
    }
    if faults.is_empty() {
        // Skip the workloads: without any faults, their results would look like a successful chaos
        // run.
        let mut report = RunReport::new(config, "", &facilities.describe());
        report.not_run = facilities.not_run;
        return Ok(report);
    }
    let ran = run_cluster(config, &mut facilities, &schedule, interrupted, progress);
    let failed = match &ran {
        Ok(report) => report.violations_total > 0 || !report.failures.is_empty(),
        Err(ChaosError::Interrupted) => false,
        Err(_) => true,
    };
    if failed {
        scratch.keep = Keep::Data;
        eprintln!("the nodes' logs and data stay in {}", scratch.dir.display());
    }
    ran
}

fn run_cluster(
    config: &RunConfig,
    facilities: &mut Facilities,
    schedule: &Schedule,
    interrupted: &AtomicBool,
    progress: &mut (dyn FnMut(f64) + Send),
) -> Result<RunReport, ChaosError> {
    let mut cluster = start(config, facilities)?;
    let servers = cluster.servers();
    let holders = Holders::start(&servers, cluster.data_dir())?;
    let near = NearCaches::start(&servers, cluster.data_dir())?;
    let traffic = Traffic::start(&servers, cluster.data_dir(), config.length)?;
    let addresses = cluster.nodes().iter().map(|node| node.http).collect();
    let http = Workers::start(&Servers { addresses, ..servers.clone() }, config.seed);
    let addresses = cluster.nodes().iter().filter_map(|node| node.resp).collect();
    let redis = RedisClients::start(&Servers { addresses, ..servers.clone() }, config.seed);
    let profilers = config.is_profiled.then(|| Profilers::start(&cluster));
    let splits = Splits::start(&servers)?;
    let shared = Shared {
        interrupted,
        election_allowance: config.election_allowance,
        stalls: Stalls::start(&servers)?,
        stop: AtomicBool::new(false),
        ops: Default::default(),
        progress: Mutex::new(progress),
    };
    let mut report = RunReport::new(config, &schedule.to_string(), &facilities.describe());
    report.not_run.clone_from(&facilities.not_run);
    let loads: Vec<LoadConfig> = LOADS.iter().map(|it| load_config(config, *it)).collect();
    let outcome = std::thread::scope(|scope| {
        let shared = &shared;
        let threads: Vec<ScopedJoinHandle<'_, Result<LoadReport, LoadError>>> = (0..LOADS.len())
            .map(|at| {
                let access = Access { shards_planned: SHARDS_MAX, ..Access::of(&servers) };
                let load = &loads[at];
                scope.spawn(move || load::run_with(load, &access, &mut |it| listen(shared, at, it)))
            })
            .collect();
        let mut injector = Injector::new(&mut cluster, facilities.network.as_mut(), splits);
        let did = Play::new(&mut injector, &servers, shared, &mut report).run(schedule);
        if did.is_err() {
            shared.stop.store(true, Ordering::Relaxed);
        }
        let is_played = did.is_ok();
        while is_played && threads.iter().any(|thread| !thread.is_finished()) {
            report.failures.extend(injector.poll_vanished());
            sleep(POLL_INTERVAL);
        }
        let mut done = Vec::new();
        for (thread, load) in threads.into_iter().zip(&loads) {
            done.push((
                load,
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            ));
        }
        did.and_then(|()| judge(done, &mut report))?;
        play::await_vanished(&mut injector, shared, &mut report)
    });
    outcome?;
    report.take_fenced(holders.finish());
    report.take_near(near.end());
    report.take_topic(traffic.end());
    report.take_http(http.end());
    report.take_redis(redis.end());
    report.take_profiles(profilers.map(Profilers::end));
    report.served_after_healing(shared.ops.iter().map(|ops| ops.load(Ordering::Relaxed)));
    stop(cluster, &mut report)?;
    Ok(report)
}

/// Starts the nodes, and waits until they serve every interface.
pub(super) fn start(config: &RunConfig, facilities: &Facilities) -> Result<Cluster, ChaosError> {
    let nodes = cluster_config(config, facilities);
    let cluster = Cluster::start(if config.is_secure { nodes.secured()? } else { nodes })?;

    cluster.wait_level(Level::REDIS.0)?;
    cluster.wait_resp_layout(config.resp_layout)?;
    Ok(cluster)
}

/// Checks that all nodes are running and that no replica has diverged, then stops the nodes.
fn stop(mut cluster: Cluster, report: &mut RunReport) -> Result<(), ChaosError> {
    for node in 1..=report.nodes {
        cluster.check(node)?;
    }
    let diverged = cluster.diverged();
    report.violations_total += diverged.len() as u64;
    report.failures.extend(diverged);
    let killed = cluster.stop()?;
    report.failures.extend(killed.iter().map(|it| format!("node {it} did not stop in order")));
    Ok(())
}

fn cluster_config(config: &RunConfig, facilities: &Facilities) -> ClusterConfig {
    let mut cluster = ClusterConfig {
        shards: Some(SHARDS),
        resp: true,
        // The cluster must not remove its data. `Scratch` does that, once the verdict is known.
        keep: Keep::Data,
        homes: facilities.network.as_ref().map_or_else(Vec::new, Network::homes),
        files_max: Some(fill::files_max(config.cluster.cores)),
        ..config.cluster.clone()
    };
    cluster.limits.volume = facilities.volume;

    cluster.flags.extend(layout_flag(config.resp_layout));
    cluster.add_default_flags(&[
        ("--segment-size", disks::SEGMENT),
        ("--segments-max", disks::SEGMENTS_MAX),
        ("--queue-memory", QUEUE_MEMORY),
        // Set the queues' disk budget explicitly. The default is a fraction of the file system's
        // size, and these disks are small so that the run can fill them. One shard's share of the
        // budget must fit the whole backlog.
        ("--queue-disk", "1GiB"),
        ("--state-check-ms", "2000"),
    ]);
    cluster
}

fn load_config(config: &RunConfig, load: (Scenario, usize, usize)) -> LoadConfig {
    let (scenario, connections, depth) = load;
    LoadConfig {
        measure: config.length,
        warmup: Duration::ZERO,
        payload_bytes: PAYLOAD_BYTES,
        keys: KEYS,
        names: CONTENDED_NAMES,
        owners: Owners::Sessions,
        rate: None,
        cpus: Vec::new(),
        seed: config.seed,
        timeouts: Timeouts {
            session_ttl_ms: SESSION_TTL_MS,
            heartbeat_every: Duration::from_millis(u64::from(SESSION_TTL_MS) / 6),
            silence_max: Duration::from_millis(u64::from(SESSION_TTL_MS) / 2),
        },
        ..LoadConfig::new(scenario, (connections, depth))
    }
}

/// Handles a progress report from the workload with index `at`, and returns whether that workload
/// should continue.
fn listen(shared: &Shared<'_>, at: usize, progress: Progress) -> Go {
    if progress.phase == "measuring" {
        shared.ops[at].store(progress.ops, Ordering::Relaxed);
    }
    if at == 0 {
        let mut callback =
            shared.progress.lock().expect("whoever hears of progress does not panic");
        (*callback)(progress.done);
    }
    let stop = [&shared.stop, shared.interrupted].iter().any(|it| it.load(Ordering::Relaxed));
    if stop { Go::Stop } else { Go::On }
}

/// Adds each workload's results and failures to the chaos run's report.
fn judge(
    loads: Vec<(&LoadConfig, Result<LoadReport, LoadError>)>,
    report: &mut RunReport,
) -> Result<(), ChaosError> {
    for (config, load) in loads {
        let load = match load {
            Err(LoadError::Interrupted) => return Err(ChaosError::Interrupted),
            Err(LoadError::Finish(why)) => {
                report
                    .failures
                    .push(format!("{}: the end was not reached: {why}", config.scenario));
                continue;
            }
            other => other?,
        };
        let unanswered = load.record.errors.get("unanswered").copied().unwrap_or(0);
        if unanswered > 0 {
            let what = format!("{}: {unanswered} requests unanswered at the end", config.scenario);
            report.failures.push(what);
        }
        report.violations_total += load.violations.total;
        report.loads.push(ScenarioReport::of(config, &load, &[], None));
    }
    Ok(())
}
