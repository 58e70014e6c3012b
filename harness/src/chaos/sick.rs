//! Compares the rate of writes beside a sick node with the rate beside a dead one.
//!
//! Each trial starts a new cluster, in which a client of the library holds locks in all shards and
//! writes as fast as it can. One fault then hits a node, and the writes of a later window count.

use super::ChaosError;
use super::faults::Injector;
use super::report::{median, table};
use super::run::{self, Facilities, RunConfig, Scratch};
use super::schedule::{Event, Fault};
use super::splits::Splits;
use super::stalls::Stalls;
use crate::cluster::Cluster;
use crate::load::LoadError;
use crate::report::grouped;
use client::Client;
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::sleep;
use std::time::Duration;

/// The faults that are compared. The first is the baseline.
pub const FAULTS: [Fault; 5] =
    [Fault::KillLeader, Fault::HungDisk, Fault::DiskFull, Fault::SlowCpu, Fault::ThinLink];
/// The share of the baseline's rate that each other fault must leave.
const RATIO_MIN: f64 = 0.8;
/// The time for which the client writes before the fault.
const WARMUP: Duration = Duration::from_secs(2);
/// The time from the fault until its writes begin to count.
const COUNT_AFTER: Duration = Duration::from_secs(7);
const COUNT_FOR: Duration = Duration::from_secs(3);
/// The time after that for which the locks are still watched. A session that was last renewed
/// before the fault has then expired.
const WATCH_FOR: Duration = Duration::from_secs(6);
const LOCKS: usize = 32;
const PUTS_IN_FLIGHT: usize = 64;
const KEYS: u64 = 1_000;
/// One put in this many has a new key, because a full node refuses only growth.
const NEW_KEY_EVERY: u64 = 50;
const VALUE: [u8; 512] = [b'x'; 512];

/// The results of all trials, by the name of the fault.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SickReport(BTreeMap<&'static str, Vec<Trial>>);

#[derive(Clone, Copy, Debug, Serialize)]
struct Trial {
    puts_per_second: f64,
    /// The rate divided by that of the same round's baseline.
    ratio: f64,
    stall_ms_max: f64,
    puts_failed: u64,
    locks_lost: usize,
}

/// The numbers of puts that have succeeded and failed.
#[derive(Default)]
struct Puts {
    written: AtomicU64,
    failed: AtomicU64,
}

impl SickReport {
    /// Formats the report as a table with a row for each fault.
    pub fn table(&self) -> String {
        let head = [
            "fault",
            "puts/s",
            "against a dead node",
            "longest stall",
            "puts failed",
            "locks lost",
        ];
        let mut table = table(&head);

        for (name, trials) in &self.0 {
            let ratios = Vec::from_iter(trials.iter().map(|it| format!("{:.2}", it.ratio)));
            let stall_ms = trials.iter().map(|it| it.stall_ms_max).fold(0.0, f64::max);
            table.add_row([
                name.to_string(),
                grouped(median_of(trials, |it| it.puts_per_second)),
                format!("{:.2} ({})", median_of(trials, |it| it.ratio), ratios.join(", ")),
                format!("{:.2} s", stall_ms / 1e3),
                trials.iter().map(|it| it.puts_failed).sum::<u64>().to_string(),
                locks_lost(trials).to_string(),
            ]);
        }
        table.to_string()
    }

    /// Describes each fault that cost a lock, or too much of the rate.
    pub fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for (name, trials) in &self.0 {
            let ratio = median_of(trials, |it| it.ratio);
            if ratio < RATIO_MIN {
                failures.push(format!("{name} leaves {ratio:.2} of the rate beside a dead node"));
            }
            if locks_lost(trials) > 0 {
                failures.push(format!("{name} cost the client locks"));
            }
        }
        failures
    }
}

fn median_of(trials: &[Trial], figure: impl Fn(&Trial) -> f64) -> f64 {
    let mut figures = Vec::from_iter(trials.iter().map(figure));
    figures.sort_unstable_by(f64::total_cmp);
    median(&figures)
}

fn locks_lost(trials: &[Trial]) -> usize {
    trials.iter().map(|it| it.locks_lost).sum()
}

/// Runs a trial for each of [`FAULTS`], `rounds` times.
///
/// # Errors
/// [`ChaosError`] if this host cannot inject a fault, a cluster fails, or the run is interrupted.
pub fn compare(
    config: &RunConfig,
    rounds: u32,
    interrupted: &AtomicBool,
    progress: &mut dyn FnMut(f64),
) -> Result<SickReport, ChaosError> {
    let mut report = SickReport::default();
    for round in 0..rounds {
        let mut baseline = None;
        for (at, fault) in FAULTS.into_iter().enumerate() {
            progress((f64::from(round) + at as f64 / FAULTS.len() as f64) / f64::from(rounds));
            if interrupted.load(Ordering::Relaxed) {
                return Err(ChaosError::Interrupted);
            }

            let mut config = config.clone();
            config.cluster.data_dir.push(format!("{fault}-{round}"));
            let mut trial = run_trial(&config, fault)?;
            trial.ratio = trial.puts_per_second / *baseline.get_or_insert(trial.puts_per_second);
            report.0.entry(fault.name()).or_default().push(trial);
        }
    }
    Ok(report)
}

fn run_trial(config: &RunConfig, fault: Fault) -> Result<Trial, ChaosError> {
    let _scratch = Scratch { dir: config.cluster.data_dir.clone(), keep: config.cluster.keep };
    let mut facilities = Facilities::find(config);
    if let Some(not_run) = facilities.not_run.first() {
        let why = std::io::Error::other(not_run.why.clone());
        return Err(ChaosError::Tool { what: format!("injecting {}", not_run.fault), why });
    }

    let mut cluster = run::start(config, &facilities)?;
    let client = cluster.servers().config().connect().map_err(LoadError::from)?;
    let acquire = |number| client.lock(format!("sick/{number}")).acquire().wait();
    let guards: Result<Vec<_>, _> = (0..LOCKS).map(acquire).collect();
    let guards = guards.map_err(LoadError::from)?;

    let puts = Puts::default();
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| write_keys(&client, &puts, &is_over));
        let count_lost = || guards.iter().filter(|guard| guard.lost().is_some()).count();
        let trial = measure(&mut cluster, &mut facilities, fault, &puts, count_lost);
        is_over.store(true, Ordering::Relaxed);
        trial
    })
}

/// Injects `fault`, and measures its effects. The trial's ratio is left at 1.
fn measure(
    cluster: &mut Cluster,
    facilities: &mut Facilities,
    fault: Fault,
    puts: &Puts,
    count_lost: impl Fn() -> usize,
) -> Result<Trial, ChaosError> {
    let servers = cluster.servers();
    let stalls = Stalls::start(&servers)?;
    let mut injector =
        Injector::new(cluster, facilities.network.as_mut(), Splits::start(&servers)?);
    sleep(WARMUP);

    let event = Event { fault, begins: Duration::ZERO, ends: Duration::ZERO, shard: 0, random: 0 };
    if injector.begin(0, &event)?.is_none() {
        let why = std::io::Error::other("this host does not support it");
        return Err(ChaosError::Tool { what: format!("injecting {fault}"), why });
    }

    sleep(COUNT_AFTER);
    let before = puts.written.load(Ordering::Relaxed);
    sleep(COUNT_FOR);
    let counted = puts.written.load(Ordering::Relaxed) - before;
    sleep(WATCH_FOR);

    let trial = Trial {
        puts_per_second: counted as f64 / COUNT_FOR.as_secs_f64(),
        ratio: 1.0,
        stall_ms_max: stalls.take_longest().as_secs_f64() * 1e3,
        puts_failed: puts.failed.load(Ordering::Relaxed),
        locks_lost: count_lost(),
    };
    injector.end(0)?;
    Ok(trial)
}

/// Keeps [`PUTS_IN_FLIGHT`] puts in flight, and counts their outcomes.
fn write_keys(client: &Client, puts: &Puts, is_over: &AtomicBool) {
    let mut in_flight = VecDeque::new();
    for number in (0..u64::MAX).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let key = if number.is_multiple_of(NEW_KEY_EVERY) { number } else { number % KEYS };
        in_flight.push_back(client.cache().put(format!("sick/{key}"), VALUE).send());
        if in_flight.len() == PUTS_IN_FLIGHT {
            let oldest = in_flight.pop_front().expect("the queue is full");
            let count = if oldest.wait().is_ok() { &puts.written } else { &puts.failed };
            count.fetch_add(1, Ordering::Relaxed);
        }
    }
}
