//! `tercet-bench tls`: measures the cost of security.
//!
//! One cluster without security and one with TLS and tokens run side by side. The load generator
//! loads them in turns. On the secure cluster, the generator is a tenant whose rights are limited
//! to a prefix, so the results include the cost of permission checks.
//!
//! Two clusters of the same build can differ in speed for as long as they run, so both are
//! restarted for each round.
//!
//! The noisy-neighbour rows use only the secure cluster. They compare a tenant's latency alone with
//! its latency while another tenant sends far more than its quota to the same engine.

use super::{NODES_CPU, Sampler, cpu_seconds, rounds};
use crate::cli::cluster::{cluster_config, data_dir};
use crate::cli::units;
use crate::cli::{ClusterArguments, Failure};
use crate::cluster::{Cluster, Servers};
use crate::load::clients::library::write_keys;
use crate::load::flood::{self, Flood};
use crate::load::{Access, LoadConfig, LoadError};
use crate::report::{grouped, ratios};
use crate::scenario::{PAYLOAD_BYTES, Scenario};
use clap::{Args, ValueEnum};
use paired::{Comparison, Goal, Sample};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use wire::auth::{Permission, Quota, Verb};

/// The noisy tenant's quota, in requests a second.
const NOISY_QUOTA: u32 = 200;
/// The rate at which the noisy tenant sends requests, per second.
const NOISY_RATE: u32 = 100 * NOISY_QUOTA;
const NOISY_PREFIX: &str = "noisy/";

#[derive(Args, Debug)]
pub(in crate::cli) struct TlsArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The rows to measure [default: all]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "ROW[,ROW...]")]
    rows: Vec<Row>,
    /// The number of times that each benchmark is run, each time on new clusters.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The length of each measurement, in seconds. Each is preceded by a warm-up that is half as
    /// long.
    #[arg(long, default_value_t = 1.0, value_name = "T", value_parser = units::seconds)]
    seconds: f64,
    /// The number of keys.
    #[arg(long, default_value_t = 20_000, value_name = "N", value_parser = units::count::<usize>)]
    keys: usize,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Row {
    /// Puts per second, with 64 connections and a pipeline depth of 16.
    Puts,
    /// Gets per second, with 64 connections and a pipeline depth of 16.
    Gets,
    /// The median latency of puts, with one request in flight.
    PutOne,
    /// The median latency of puts and of gets with one request in flight, while another tenant
    /// sends 100 times its quota.
    Noisy,
}

struct Case {
    row: Row,
    label: &'static str,
    scenario: Scenario,
    shape: (usize, usize),
    goal: Goal,
}

#[rustfmt::skip]
const CASES: [Case; 5] = {
    use {Goal::*, Row::*, Scenario::{CacheGet as Get, CachePut as Put}};
    [
        Case { row: Puts, label: "puts/s, 64 x 16", scenario: Put, shape: (64, 16), goal: RateAtLeast(0.85) },
        Case { row: Gets, label: "gets/s, 64 x 16", scenario: Get, shape: (64, 16), goal: RateAtLeast(0.78) },
        Case { row: PutOne, label: "put, one at a time, p50 us", scenario: Put, shape: (1, 1), goal: LatencyAtMost(1.1) },
        Case { row: Noisy, label: "put, one at a time, p50 us", scenario: Put, shape: (1, 1), goal: LatencyAtMost(1.2) },
        Case { row: Noisy, label: "get, one at a time, p50 us", scenario: Get, shape: (1, 1), goal: LatencyAtMost(1.2) },
    ]
};

/// The clusters of one round.
struct Round<'a> {
    arguments: &'a TlsArguments,
    sampler: &'a Sampler,
    /// The plain TCP cluster and the TLS cluster, each with the addresses and credentials that the
    /// generator uses.
    sides: [(Cluster, Servers); 2],
    noisy: Servers,
}

pub(in crate::cli) fn tls(arguments: &TlsArguments) -> Result<u64, Failure> {
    let (sampler, dir) = (Sampler::new(), data_dir(&arguments.cluster)?);
    let is_wanted = |row: Row| arguments.rows.is_empty() || arguments.rows.contains(&row);
    let rows: Vec<_> = CASES.iter().filter(|it| is_wanted(it.row)).collect();
    load_config(arguments, &CASES[0]).check().map_err(failed)?;
    let new = |row: &&Case| {
        let [baseline, side] =
            if row.row == Row::Noisy { ["alone", "noisy"] } else { ["plain", "TLS"] };
        Comparison::new(row.label, baseline).with(side, Some(row.goal))
    };
    let (mut table, mut floods) = (Vec::from_iter(rows.iter().map(new)), Vec::new());
    for _ in rounds(arguments.rounds) {
        let round = Round::start(arguments, &dir, &sampler)?;
        for (row, comparison) in rows.iter().zip(&mut table) {
            comparison.round(|side| match (row.row, side) {
                (Row::Noisy, 0) => round.measure(row, 1),
                (Row::Noisy, _) => round.measure_beside_noise(row, &mut floods),
                _ => round.measure(row, side),
            })?;
        }
    }
    // Remove the directory only if it is empty, so that data kept by --keep survives.
    let _ = std::fs::remove_dir(&dir);
    println!("{}", ratios::render(&table, &[NODES_CPU]));
    print_floods(&floods);
    Ok(sampler.violations())
}

impl<'a> Round<'a> {
    fn start(
        arguments: &'a TlsArguments,
        dir: &Path,
        sampler: &'a Sampler,
    ) -> Result<Round<'a>, Failure> {
        let config = |name| cluster_config(&arguments.cluster, &dir.join(name)).0;
        let open = Cluster::start(config("plain"))?;
        let secure = Cluster::start(config("tls").secured()?)?;
        let tenant = |name, prefix, quota| -> Result<Servers, Failure> {
            let rights = [Verb::CacheRead, Verb::CacheWrite].map(|it| Permission::new(it, prefix));
            Ok(Servers {
                credentials: secure.add_tenant(name, &rights, quota)?,
                ..secure.servers()
            })
        };
        let quiet = tenant("quiet", Access::new(&[]).prefix, Quota::default())?;
        let quota = Quota { requests_per_second: NOISY_QUOTA, ..Quota::default() };
        let noisy = tenant("noisy", NOISY_PREFIX, quota)?;
        let plain = open.servers();
        for servers in [&plain, &quiet] {
            write_keys(&Access::of(servers), arguments.keys, PAYLOAD_BYTES).map_err(failed)?;
        }
        Ok(Round { arguments, sampler, sides: [(open, plain), (secure, quiet)], noisy })
    }

    fn measure(&self, row: &Case, side: usize) -> Result<Sample, Failure> {
        let (cluster, servers) = &self.sides[side];
        let cpu = || cpu_seconds(cluster);
        let access = Access { has_keys: true, ..Access::of(servers) };
        self.sampler.load(&load_config(self.arguments, row), &access, Some(row.goal), &cpu)
    }

    fn measure_beside_noise(&self, row: &Case, floods: &mut Vec<Flood>) -> Result<Sample, Failure> {
        let (stop, noisy) = (AtomicBool::new(false), &self.noisy);
        std::thread::scope(|scope| {
            let flood = scope.spawn(|| flood::run(noisy, NOISY_PREFIX, NOISY_RATE, &stop));
            let sample = self.measure(row, 1);
            stop.store(true, Ordering::Relaxed);
            let flood = flood.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            floods.push(flood.map_err(Failure::Flood)?);
            sample
        })
    }
}

fn load_config(arguments: &TlsArguments, row: &Case) -> LoadConfig {
    let measure = Duration::from_secs_f64(arguments.seconds.clamp(0.01, 1e6));
    let keys = arguments.keys;
    LoadConfig { measure, warmup: measure / 2, keys, ..LoadConfig::new(row.scenario, row.shape) }
}

fn failed(why: LoadError) -> Failure {
    Failure::Load { scenario: Scenario::CachePut, why }
}

fn print_floods(floods: &[Flood]) {
    if floods.is_empty() {
        return;
    }
    let seconds: f64 = floods.iter().map(|flood| flood.seconds).sum();
    let rate =
        |count: fn(&Flood) -> u64| grouped(floods.iter().map(count).sum::<u64>() as f64 / seconds);
    let (sent, served) = (rate(|it| it.served + it.refused), rate(|it| it.served));
    println!(
        "The noisy tenant sent {sent} requests a second, and {served} were served. Its quota is {NOISY_QUOTA}."
    );
}
