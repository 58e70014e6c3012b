//! The code that `tercet-bench run` and `tercet-bench suite` share. It starts a cluster, runs
//! loads, and builds the report. It also measures each load's *floor*: the best result that the
//! host's network and disk allow.

use super::cluster::{WalChoice, cluster_config, data_dir};
use super::existing::Existing;
use super::signals::interrupts;
use super::{ClusterArguments, Failure};
use crate::checks::Evictions;
use crate::cluster::containers::Containers;
use crate::cluster::launch::usable_cpus;
use crate::cluster::usage::Usage;
use crate::cluster::{Cluster, ClusterConfig, Home, Servers};
use crate::floor::{Floor, FloorMeter, frame_bytes};
use crate::load::clients::library;
use crate::load::names::Names;
use crate::load::record::KEY_NOT_WRITTEN;
use crate::load::{self, Access, Go, LoadConfig, LoadError, LoadReport, Progress, Via};
use crate::report::histograms::Histograms;
use crate::report::machine::{Disk, Origin, since_epoch};
use crate::report::server::Server;
use crate::report::{ClusterReport, Latency, Report, ScenarioReport, caveats, distribution};
use crate::scenario::Scenario;
use indicatif::{ProgressBar, ProgressStyle};
use node::storage::wal::Writer;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The number of steps in a full progress bar.
const BAR_STEPS: f64 = 100.0;
/// The number of parts into which a load without rounds is divided, as a measure of its noise.
const INTERVALS: usize = 10;

/// The environment in which the nodes run.
#[derive(Clone, Copy)]
pub(super) enum Runner<'a> {
    /// No nodes, for a run that measures only the hardware's limits.
    Nothing,
    /// Local processes, without security.
    Local,
    /// Local processes that require TLS and tokens.
    Secure,
    /// Local processes, each in a network of its own.
    At(&'a [Home]),
    /// Containers of the named image.
    Docker(&'a str),
}

/// A cluster under measurement. All scenarios of a run use the same cluster.
pub(super) struct Bench {
    // Measures the hardware's limits. `None` for an existing cluster, whose disks and network are
    // not this host's.
    //
    // This field precedes `cluster` so that it is dropped first. The cluster cannot remove its
    // directory while the meter's files are in it.
    floors: Option<FloorMeter>,
    cluster: Option<Cluster>,
    // This field follows `cluster`, so that the nodes stop gracefully before their containers are
    // dropped.
    containers: Option<Containers>,
    servers: Servers,
    prefix: String,
    /// The evictions up to [`Bench::write_keys`], if that was called.
    keys_written: Option<EvictionMark>,
    /// True if each load's report is to include its histograms.
    pub keeps_histograms: bool,
    generator_cpus: Vec<usize>,
    pub report: ClusterReport,
    /// The peak total anonymous memory of all nodes, in bytes, sampled at the end of each
    /// measurement.
    pub memory_bytes_max: u64,
    interrupted: Arc<AtomicBool>,
    disk: Disk,
    flags: Vec<String>,
    pub scenarios: Vec<ScenarioReport>,
    pub notes: Vec<String>,
}

/// The cluster's eviction counters just before some keys were written.
struct EvictionMark {
    evictions: Evictions,
    at: Instant,
}

impl Bench {
    /// Starts the cluster, unless `runner` is `Runner::Nothing`.
    pub fn start(
        arguments: &ClusterArguments,
        flags: Vec<String>,
        runner: Runner,
        floor_length: Duration,
    ) -> Result<Bench, Failure> {
        let interrupted = interrupts();
        let data_dir = data_dir(arguments)?;
        let (config, placement) = cluster_config(arguments, &data_dir);
        let floor_dir = data_dir.join("floor");
        let disk = Disk::under(&data_dir);
        let floors = FloorMeter::new(floor_dir, config.nodes, &config.limits, floor_length);
        let mut floors = floors.map_err(Failure::Floor)?;
        let wal = match arguments.node.wal {
            WalChoice::Mapped => "mapped".to_string(),
            WalChoice::Direct => {
                floors.writer = Writer::Direct;
                "direct".to_string()
            }
            WalChoice::Auto => {
                let report = floors.choose_writer().map_err(Failure::Floor)?;
                format!("auto; the harness's own trial says {report}")
            }
        };
        let volume = config.limits.volume.map(|it| it.to_string());
        eprintln!("{}: {}", data_dir.display(), disk.file_system);
        volume.iter().for_each(|volume| eprintln!("each node's volume: {volume}"));
        eprintln!("placement: {}", placement.description);
        let mut report = ClusterReport {
            nodes: config.nodes,
            cores: config.cores,
            generator_threads: Some(arguments.generator_threads),
            flags: config.flags.clone(),
            placement: placement.description.clone(),
            wal,
            volume,
            ..ClusterReport::default()
        };
        let stalls = floors.stalls(usable_cpus().len()).map_err(Failure::Floor)?;
        let notes = Vec::from_iter((!stalls.each.is_empty()).then(|| stalls.to_string()));
        notes.iter().for_each(|note| eprintln!("warning: {note}"));
        let (cluster, containers) = match runner {
            Runner::Nothing => (None, None),
            Runner::Local => (Some(Cluster::start(config)?), None),
            Runner::Secure => (Some(Cluster::start(config.secured()?)?), None),
            Runner::At(homes) => {
                (Some(Cluster::start(ClusterConfig { homes: homes.into(), ..config })?), None)
            }
            Runner::Docker(image) => {
                report.placement += &format!("; nodes in containers of {image}");
                let containers = Containers::new(image)?;
                (Some(containers.start(config)?), Some(containers))
            }
        };
        if let Some(cluster) = &cluster {
            describe(cluster, &mut report);
        }
        Ok(Bench {
            servers: cluster.as_ref().map(Cluster::servers).unwrap_or_default(),
            cluster,
            containers,
            floors: Some(floors),
            generator_cpus: placement.generator,
            disk,
            notes,
            ..Bench::new(report, flags, interrupted)
        })
    }

    /// Prepares to run a load against a cluster that is already running.
    pub fn attach(existing: &Existing, flags: Vec<String>) -> Bench {
        let Existing { servers, prefix, topology } = existing;
        let report = ClusterReport {
            nodes: topology.nodes.len() as u32,
            cores: topology.nodes.iter().map(|node| node.engines).max().unwrap_or(0),
            shards: topology.shards,
            placement: "an existing cluster".into(),
            ..ClusterReport::default()
        };
        let bench = Bench::new(report, flags, interrupts());
        let (nodes, shards) = (bench.report.nodes, bench.report.shards);
        eprintln!("loading a cluster (nodes: {nodes}, shards: {shards}) under the prefix {prefix}");
        Bench { servers: servers.clone(), prefix: prefix.clone(), ..bench }
    }

    fn new(report: ClusterReport, flags: Vec<String>, interrupted: Arc<AtomicBool>) -> Bench {
        Bench {
            floors: None,
            cluster: None,
            containers: None,
            servers: Servers::default(),
            prefix: Access::new(&[]).prefix.into(),
            keys_written: None,
            keeps_histograms: false,
            generator_cpus: Vec::new(),
            report,
            memory_bytes_max: 0,
            interrupted,
            disk: Disk::default(),
            flags,
            scenarios: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Measures the CPU and memory use of the idle nodes.
    pub fn idle(&mut self, length: Duration) {
        let Some(cluster) = &self.cluster else { return };
        let (before, since) = (cluster.usages(), Instant::now());
        sleep(length);
        let after = cluster.usages();
        let cost = after.iter().zip(&before).map(|(after, before)| after.since(before));
        let percent = |cost: Usage| 100.0 * cost.cpu_seconds / since.elapsed().as_secs_f64();
        self.report.idle_cpu_percent = cost.map(percent).collect();
        self.report.idle_rss_anon_bytes = after.iter().map(|it| it.rss_anon_bytes).collect();
    }

    /// Writes the keys once for all later loads, which must have the same number of keys and the
    /// same payload size.
    pub fn write_keys(&mut self, keys: usize, value_bytes: usize) -> Result<(), Failure> {
        let access = Access { prefix: &self.prefix, ..Access::of(&self.servers) };
        let mark = EvictionMark::now(&self.servers);
        let written = library::write_keys(&access, keys, value_bytes);
        written.map_err(|why| self.failure(Scenario::CachePut, why))?;
        self.keys_written = Some(mark);
        Ok(())
    }

    /// Deletes the keys of earlier loads. A load would take a value of another size for a torn one.
    pub fn delete_keys(&mut self) -> Result<(), Failure> {
        self.keys_written = None;
        if self.servers.addresses.is_empty() {
            return Ok(());
        }

        let access = Access { prefix: &self.prefix, ..Access::of(&self.servers) };
        let deleted = library::delete_keys(&access);
        let failed = |why| Failure::CleanUp { prefix: self.prefix.clone(), why: Box::new(why) };
        deleted.map(drop).map_err(failed)
    }

    /// Discards the cached floors (hardware limits). Each later echo or append measurement lasts
    /// for `length`.
    pub fn reset_floors(&mut self, length: Duration) {
        self.floors.iter_mut().for_each(|floors| floors.reset(length));
    }

    /// Like `Bench::load_via`, using the built-in load generator for the binary protocol.
    pub fn load(&mut self, config: LoadConfig) -> Result<(), Failure> {
        self.load_via(Via::Wire, config)
    }

    /// Runs one load and adds it to the report. If the scenario is compared with a baseline
    /// scenario, the baseline runs first, unless it has already run with the same connections,
    /// depth and payload.
    pub fn load_via(&mut self, via: Via, config: LoadConfig) -> Result<(), Failure> {
        let baseline = config.scenario.facts().baseline;
        let is_baseline = |it: &ScenarioReport| {
            Some(it.name.as_str()) == baseline.map(Scenario::name)
                && (it.connections, it.depth) == (config.connections, config.depth)
                && it.payload_bytes == config.payload_bytes
        };
        if let Some(scenario) = baseline
            && !self.scenarios.iter().any(is_baseline)
        {
            self.load_via(via, LoadConfig { scenario, ..config.clone() })?;
        }
        let mut report =
            self.measure(via, LoadConfig { intervals: INTERVALS, ..config.clone() })?;
        if let Some(baseline) = self.scenarios.iter().find(|it| is_baseline(it)) {
            report.compare(baseline);
        }
        check_served(&report).map_err(|why| self.failure(config.scenario, why))?;

        print_summary(&report);
        for caveat in caveats::of(&report, self.report.shards) {
            self.warn(format!("{}: {caveat}", report.label()));
        }
        self.scenarios.push(report);
        Ok(())
    }

    /// Prints a warning, and adds it to the report.
    fn warn(&mut self, warning: String) {
        eprintln!("warning: {warning}");
        self.notes.push(warning);
    }

    /// Runs one load. Returns its results, with the floor (the hardware's limit) and the nodes'
    /// resource usage.
    pub fn measure(&mut self, via: Via, config: LoadConfig) -> Result<ScenarioReport, Failure> {
        let LoadConfig { scenario, connections, depth, payload_bytes, .. } = config;
        self.check_interrupt()?;
        let floors = self.floors.as_mut().filter(|_| !scenario.is_by_clients());
        let floor = floors.map(|it| it.of(scenario, connections, depth, payload_bytes));
        let floor = floor.transpose().map_err(Failure::Floor)?;
        let floor = floor.map(|floor| floor_of_mix(floor, &config));
        if let Some(floor) = floor.filter(|_| scenario == Scenario::Floor) {
            return self.floor_report(&config, floor);
        }
        let sample_usage = || self.cluster.as_ref().map(Cluster::usages).unwrap_or_default();
        let (mut begun, mut ended, mut was_measuring) = (sample_usage(), None, false);
        let mut started_at_ms = None;
        let loaded = self.run(via, &config, &mut |progress| {
            if (progress.phase == "measuring") != was_measuring {
                was_measuring = !was_measuring;
                started_at_ms.get_or_insert(since_epoch().as_millis() as u64);
                if was_measuring { begun = sample_usage() } else { ended = Some(sample_usage()) }
            }
        });
        let ended = ended.unwrap_or_else(sample_usage);
        let loaded = loaded.map_err(|why| self.failure(scenario, why))?;
        self.check_nodes()?;
        let cost: Vec<_> = ended.iter().zip(&begun).map(|(end, begin)| end.since(begin)).collect();
        let memory_bytes = cost.iter().map(|it| it.rss_anon_bytes).sum();
        self.memory_bytes_max = self.memory_bytes_max.max(memory_bytes);
        Ok(ScenarioReport {
            started_at_ms,
            histograms: self.keeps_histograms.then(|| Histograms::of(&loaded.record)),
            ..ScenarioReport::of(&config, &loaded, &cost, floor)
        })
    }

    /// Like [`Bench::measure`], but measures neither the hardware's limit (the floor) nor the
    /// nodes' resource usage. Reading the usage pauses the load generator. An open-loop load counts
    /// latency from each request's scheduled time, so in a short run that pause would distort the
    /// result.
    pub fn measure_latency(&mut self, config: &LoadConfig) -> Result<ScenarioReport, Failure> {
        let loaded = self.run(Via::Wire, config, &mut |_| {});
        let loaded = loaded.map_err(|why| self.failure(config.scenario, why))?;
        Ok(ScenarioReport::of(config, &loaded, &[], None))
    }

    /// Measures an open loop at `rate` requests a second, right after its floor.
    pub fn measure_at(&mut self, rate: f64, config: LoadConfig) -> Result<ScenarioReport, Failure> {
        let floor = self.floors.as_mut().map(|floors| floors.at_rate(&config, rate));
        let floor = floor.transpose().map_err(Failure::Floor)?;

        let report = self.measure_latency(&LoadConfig { rate: Some(rate), ..config })?;
        Ok(ScenarioReport { floor, ..report })
    }

    /// Returns the size of all nodes' WALs on disk, in bytes.
    pub fn wal_bytes(&self) -> u64 {
        self.cluster.iter().flat_map(Cluster::wal_bytes).sum()
    }

    fn run(
        &self,
        via: Via,
        config: &LoadConfig,
        on_progress: &mut (dyn FnMut(Progress) + Send),
    ) -> Result<LoadReport, LoadError> {
        let config = LoadConfig { cpus: self.generator_cpus.clone(), ..config.clone() };
        let Bench { servers, prefix, keys_written, interrupted, .. } = self;
        let has_keys = keys_written.is_some();
        let own_mark = (!has_keys).then(|| EvictionMark::now(servers));

        let bar = bar(via, &config);
        let mut access = Access { via, prefix, has_keys, ..Access::of(servers) };
        access.generator_threads = self.report.generator_threads.unwrap_or(1);
        access.io_threads = access.generator_threads;
        let loaded = load::run_with(&config, &access, &mut |progress| {
            on_progress(progress);
            bar.set_position((progress.done * BAR_STEPS) as u64);
            bar.set_message(progress.phase);
            if interrupted.load(Ordering::Relaxed) { Go::Stop } else { Go::On }
        });
        bar.finish_and_clear();

        let mut loaded = loaded?;
        if let Some(mark) = keys_written.as_ref().or(own_mark.as_ref()) {
            mark.excuse_misses(servers, &mut loaded);
        }
        Ok(loaded)
    }

    /// Keeps the nodes' data, logs and status after a failed load, and returns the cause of the
    /// failure.
    fn failure(&mut self, scenario: Scenario, why: LoadError) -> Failure {
        if let Some(cluster) = &mut self.cluster
            && !matches!(why, LoadError::Interrupted)
        {
            eprintln!(
                "the nodes' data, logs and status are kept in {}",
                cluster.save_evidence().display()
            );
        }
        // If a node has exited, report the exit instead of the benchmark's own error.
        self.check_nodes().err().unwrap_or(Failure::Load { scenario, why })
    }

    fn check_nodes(&mut self) -> Result<(), Failure> {
        let Some(cluster) = &mut self.cluster else { return Ok(()) };
        Ok((1..=self.report.nodes).try_for_each(|node| cluster.check(node))?)
    }

    fn check_interrupt(&self) -> Result<(), Failure> {
        if self.interrupted.load(Ordering::Relaxed) { Err(Failure::Interrupted) } else { Ok(()) }
    }

    /// Builds the report for the `floor` scenario, which measures the host without Tercet: the
    /// latencies of a plain echo server at the configured connection count and pipeline depth.
    fn floor_report(
        &mut self,
        config: &LoadConfig,
        floor: Floor,
    ) -> Result<ScenarioReport, Failure> {
        let floors = self.floors.as_mut().expect("it has measured this floor");
        let (request_bytes, reply_bytes) = frame_bytes(config.scenario, config.payload_bytes);
        let mut report = ScenarioReport::of(config, &LoadReport::default(), &[], Some(floor));
        report.seconds = floors.length.as_secs_f64();
        let echo = floors.echo(config.connections, config.depth, request_bytes, reply_bytes);
        let latencies = &echo.map_err(Failure::Floor)?.latencies;
        report.ops_per_s = floor.ops_per_s;
        report.operations = latencies.len();
        report.latency_us = Latency::of(latencies);
        report.distribution = distribution(latencies);
        report.ops_of_floor = Some(1.0);
        report.p50_of_floor = None;
        Ok(report)
    }

    /// Kills the leader of shard 0, restarts it, and records two durations:
    ///
    /// - The time from the kill until a write to shard 0 succeeds. This needs at least 3 nodes.
    /// - The time that the node takes to restart. Only the first call records it.
    pub fn kill_leader(&mut self) -> Result<(), Failure> {
        self.check_interrupt()?;
        let Some(cluster) = &mut self.cluster else { return Ok(()) };
        let mut names = Names::new(self.report.shards);
        let key = names.add_in("bench/election", 0);
        let client = library::connect(&self.servers).map_err(Failure::Election)?;
        let write = || client.cache().put(names.get(key), "").wait().map_err(Failure::Election);
        write()?;
        let leader = cluster.wait_leaders()?.leader_of(0).expect("every shard has a leader");
        let killed = Instant::now();
        cluster.kill(leader)?;
        if self.report.nodes >= 3 {
            write()?;
            self.report.election_ms.push(killed.elapsed().as_secs_f64() * 1e3);
        }
        let took = cluster.restart(leader, &[])?;
        self.report.restart_after_ms.get_or_insert(took.as_secs_f64() * 1e3);
        client.close();
        Ok(())
    }

    /// Prints each node's process and role for `harness/bench/flamegraph` to read. Call this after
    /// the load, because leaders move during a cluster's first seconds.
    pub fn print_roles(&self) {
        let Some(cluster) = &self.cluster else { return };
        let shards = self.report.shards;
        let leaders: Vec<_> = (0..shards).filter_map(|shard| cluster.leader_of(shard)).collect();
        for node in 1..=self.report.nodes {
            let led = leaders.iter().filter(|leader| **leader == node).count();
            let pid = cluster.pid(node).unwrap_or_default();
            eprintln!("node {node}: process {pid}, leads {led} of {shards} shards");
        }
    }

    /// Records the nodes' resource usage after the benchmark has run.
    pub fn record_usage(&mut self) {
        let Some(cluster) = &self.cluster else { return };
        let usages = cluster.usages();
        let report = &mut self.report;
        report.rss_anon_bytes = usages.iter().map(|it| it.rss_anon_bytes).collect();
        report.cpu_seconds = usages.iter().map(|it| it.cpu_seconds).collect();
        report.switches_voluntary = usages.iter().map(|it| it.switches_voluntary).collect();
        report.switches_involuntary = usages.iter().map(|it| it.switches_involuntary).collect();
        report.write_bytes = usages.iter().map(|it| it.write_bytes).collect();
        report.wal_bytes = cluster.wal_bytes();
        report.snapshot_stall_ms_max = cluster.snapshot_stalls_ms();
    }

    /// Records the build and the settings of each node.
    fn record_servers(&mut self) {
        let statuses = library::statuses(&self.servers);
        if statuses.is_empty() && !self.servers.addresses.is_empty() {
            self.warn("the servers' build is unknown. Their status needs cluster:read".into());
        }

        self.report.id = statuses.iter().find_map(|it| it["cluster"].as_str()).map(String::from);
        self.report.servers = statuses.iter().map(Server::of).collect();
        self.report.prefixes = vec![self.prefix.clone()];

        let Some(cluster) = self.cluster.as_ref().filter(|_| self.containers.is_none()) else {
            return;
        };
        for server in &mut self.report.servers {
            if let Some(build) = cluster.pid(server.node as u32).and_then(build_of) {
                server.build = build;
            }
        }
    }

    /// Stops the cluster and returns the report.
    pub fn finish(mut self) -> Result<Report, Failure> {
        self.record_servers();
        if let Some(cluster) = &mut self.cluster {
            self.report.killed_at_stop = cluster.stop()?;
            for node in &self.report.killed_at_stop {
                self.notes.push(format!("node {node} did not stop in order and was killed"));
            }
        }
        Ok(Report {
            origin: Origin::here(self.flags),
            disk: self.disk,
            cluster: self.report,
            violations_total: self.scenarios.iter().map(|it| it.violations_total).sum(),
            scenarios: self.scenarios,
            sweep: None,
            service_levels: Vec::new(),
            settling: None,
            setups: Vec::new(),
            notes: self.notes,
        })
    }
}

impl EvictionMark {
    fn now(servers: &Servers) -> EvictionMark {
        EvictionMark { at: Instant::now(), evictions: Evictions::of(&library::statuses(servers)) }
    }

    /// Counts the reads of missing keys as misses instead of violations, if evictions since this
    /// mark can explain them.
    fn excuse_misses(&self, servers: &Servers, load: &mut LoadReport) {
        let misses = load.violations.misses;
        let keys = load.violations.keys_missing();
        if misses == 0 {
            return;
        }

        // A caller who may not read the nodes' status knows no bound on the evictions.
        let now = EvictionMark::now(servers);
        let (evictions, cause) = if self.evictions.is_empty() && now.evictions.is_empty() {
            (u64::MAX, "the cache has probably evicted keys; to check that needs cluster:read")
        } else {
            (now.evictions.since(&self.evictions, now.at - self.at), "the cache has evicted keys")
        };

        let is_excused = load.violations.excuse_misses(evictions);
        if !is_excused {
            eprintln!("missing keys: {keys}, but evictions that the nodes report: {evictions}");
            return;
        }
        load.misses = misses;
        eprintln!(
            "warning: {misses} reads missed, because {cause}. To measure only hits, lower --keys \
             or --payload"
        );
    }
}

/// Fails if a load could not write its keys, or had only errors. A violation is the more important
/// result, so a load that has one passes.
fn check_served(report: &ScenarioReport) -> Result<(), LoadError> {
    let has_only_errors = report.operations == 0 && report.errors_total > 0;
    let has_failed = has_only_errors || report.errors.contains_key(KEY_NOT_WRITTEN);
    if !has_failed || report.violations_total > 0 {
        return Ok(());
    }

    let errors = || format!("{:?}", report.errors);
    Err(LoadError::Refused(report.refusal.clone().unwrap_or_else(errors)))
}

/// Records and prints the time that the nodes took to start and to elect leaders.
fn describe(cluster: &Cluster, report: &mut ClusterReport) {
    report.startup_ms = cluster.nodes().iter().map(|node| node.startup_ms).collect();
    report.leaders_ms = cluster.leaders_ms;
    report.shards = cluster.topology_of(1).map_or(0, |topology| topology.shards);
    eprintln!(
        "{} nodes ready after {:.0} ms, all {} shards led after {:.0} ms",
        report.nodes,
        report.startup_ms.iter().copied().fold(0.0, f64::max),
        report.shards,
        report.leaders_ms
    );
}

/// Prints a one-line summary of a finished benchmark scenario.
fn print_summary(report: &ScenarioReport) {
    let latency = &report.latency_us;
    let (p50, p99) = (crate::report::time(latency.p50), crate::report::time(latency.p99));
    let ops = crate::report::grouped(report.ops_per_s);
    let shape = format!("{} x {}", report.connections, report.depth);
    eprint!("{:<20} {shape:>8} {ops:>10}/s   p50 {p50:>8}   p99 {p99:>8}", report.label());
    if let Some(rate) = report.hit_rate {
        eprint!("   hits {}", crate::report::percent(rate));
    }
    for (name, part) in report.spans.iter().filter(|_| report.floor.is_none()) {
        eprint!("   {name} p50 {}", crate::report::time(part.latency_us.p50));
    }
    if report.errors_total > 0 {
        eprint!("   {} errors {:?}", report.errors_total, report.errors);
    }
    if report.reconnects > 0 {
        let silence = crate::report::time(report.silence_ms_max * 1e3);
        eprint!("   {} reconnects, longest silence {silence}", report.reconnects);
    }
    eprintln!();
    for violation in &report.violations {
        eprintln!("    VIOLATION {violation}");
    }
}

/// Adjusts a floor to a load that mixes reads and writes. The disk limits only its writes.
fn floor_of_mix(floor: Floor, config: &LoadConfig) -> Floor {
    let Some(read_ratio) = config.read_ratio() else { return floor };

    // Find the share of all requests that are writes.
    let mut writes = 1.0 - read_ratio;
    if config.scenario.writes_what_it_read() {
        writes /= 1.0 + writes;
    }

    Floor {
        ops_per_s: floor.echo_ops_per_s.min(floor.append_ops_per_s / writes),
        p50_us: if writes < 0.5 { floor.echo_p50_us } else { floor.p50_us },
        ..floor
    }
}

/// Returns the version and the commit of a running `tercetd`. A node's status has only the version.
fn build_of(pid: u32) -> Option<String> {
    let output = Command::new(format!("/proc/{pid}/exe")).arg("--version").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    text.trim().strip_prefix("tercetd ").map(String::from)
}

/// Creates a progress bar, which is only drawn on a terminal.
fn bar(via: Via, config: &LoadConfig) -> ProgressBar {
    let bar = ProgressBar::new(BAR_STEPS as u64);
    let style = ProgressStyle::with_template("{prefix:<30} [{bar:40}] {msg}");
    bar.set_style(style.expect("the template is well-formed").progress_chars("=> "));
    bar.set_prefix(format!("{} {via} {} x {}", config.scenario, config.connections, config.depth));
    bar
}
