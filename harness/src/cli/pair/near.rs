//! `tercet-bench near`: runs the same load with and without near caches in paired rounds, and
//! reports the ratios.

use crate::chaos::kills;
use crate::cli::cluster::{cluster_config, data_dir};
use crate::cli::units;
use crate::cli::{ClusterArguments, Failure};
use crate::cluster::{Cluster, ClusterConfig};
use crate::load::clients::near::{self, Mix};
use crate::load::{Go, LoadConfig, Owners};
use crate::report::ratios;
use crate::scenario::Scenario;
use clap::Args;
use paired::{Comparison, Goal, Spread};
use std::time::Duration;

/// The throughput goals, as (maximum writes per 1,000 operations, minimum speedup from near
/// caches).
const GOALS: [(u32, f64); 4] = [(1, 20.0), (10, 2.5), (50, 1.0), (1_000, 0.95)];
/// The highest acceptable ratio of the failover write pause with near caches to the pause without
/// them.
const FAILOVER_GOAL: Goal = Goal::LatencyAtMost(1.5);

#[derive(Args, Debug)]
pub(in crate::cli) struct NearArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The number of clients. Each has its own near cache.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u8).range(1..))]
    clients: u8,
    /// The number of threads that share each client.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    threads: u8,
    /// The workloads to run, each given as the number of writes per 1,000 operations.
    #[arg(long, value_delimiter = ',', default_value = "500,50,10,1", value_name = "N[,N...]")]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=1_000))]
    writes: Vec<u32>,
    /// The number of keys. Reads and writes choose them by the same Zipf distribution.
    #[arg(long, default_value_t = 10_000, value_parser = units::within(units::count, 1..=u32::MAX))]
    keys: u32,
    /// The number of pairs of measurements for each workload; 0 = measure only failover.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// The duration of one measurement in milliseconds. A warm-up of half that time precedes it.
    #[arg(long, default_value_t = 1_000, value_parser = units::within(units::millis, 1..=u64::MAX))]
    millis: u64,
    /// The number of failover rounds. Each kills a leader once with near caches and once without; 0
    /// = measure only throughput.
    #[arg(long, default_value_t = 7)]
    kills: u32,
}

pub(in crate::cli) fn near(arguments: &NearArguments) -> Result<u64, Failure> {
    let dir = data_dir(&arguments.cluster)?;
    let config = |name: &str| cluster_config(&arguments.cluster, &dir.join(name)).0;
    let (mut table, mut violations) = (Vec::new(), 0);
    if arguments.rounds > 0 {
        violations += throughput(arguments, &Cluster::start(config("throughput"))?, &mut table)?;
    }
    if arguments.kills > 0 {
        // Use one shard, so that writes to other shards cannot hide the failover pause.
        let mut cluster = Cluster::start(ClusterConfig { shards: Some(1), ..config("failover") })?;
        let mut pauses = comparison("failover pause, ms", FAILOVER_GOAL);
        for _ in 0..arguments.kills {
            pauses.round::<Failure>(|side| {
                let near_caches = side * usize::from(arguments.clients);
                let load = kills::beside_near_caches(&mut cluster, near_caches)?;
                violations += load.violations.total;
                Ok(vec![load.record.silence_ns_max as f64 / 1e6])
            })?;
        }
        table.push(pauses);
    }
    println!("{}", ratios::render(&table, &[]));
    Ok(violations)
}

/// Measures each workload with and without near caches, adds the comparison to `table`, and prints
/// the hit rate. Returns the number of violations that the load generator's checks found.
fn throughput(
    arguments: &NearArguments,
    cluster: &Cluster,
    table: &mut Vec<Comparison>,
) -> Result<u64, Failure> {
    let mut violations = 0;
    for &writes in &arguments.writes {
        let (mix, mut hits) = (Mix { writes_in_thousand: writes }, Vec::new());
        let name = format!("{}/{}", f64::from(1_000 - writes) / 10.0, f64::from(writes) / 10.0);
        let (_, goal) = GOALS.iter().find(|(most, _)| writes <= *most).expect("it is in range");
        let mut rates = comparison(&format!("{name}, ops/s"), Goal::RateAtLeast(*goal));
        for round in 0..arguments.rounds {
            rates.round::<Failure>(|side| {
                let scenario = [Scenario::NearCacheOff, Scenario::NearCache][side];
                let config = load_config(arguments, scenario, round);
                let load = near::run(&config, mix, &cluster.servers(), &mut |_| Go::On);
                let load = load.map_err(|why| Failure::Load { scenario, why })?;
                hits.extend(load.hits.map(near::Hits::rate));
                violations += load.violations.total;
                Ok(vec![load.record.ops_per_s()])
            })?;
        }
        table.push(rates);
        let (hits, most) = (Spread::of(hits).median, mix.hit_rate_max(arguments.clients.into()));
        println!("{name}: {:.1} % hits of {:.1} % possible", 100.0 * hits, 100.0 * most);
    }
    Ok(violations)
}

fn comparison(label: &str, goal: Goal) -> Comparison {
    Comparison::new(label, "plain").with("near caches", Some(goal))
}

fn load_config(arguments: &NearArguments, scenario: Scenario, round: u32) -> LoadConfig {
    LoadConfig {
        measure: Duration::from_millis(arguments.millis),
        warmup: Duration::from_millis(arguments.millis / 2),
        keys: arguments.keys as usize,
        owners: Owners::Sessions,
        seed: u64::from(round) + 1,
        ..LoadConfig::new(scenario, (arguments.clients.into(), arguments.threads.into()))
    }
}
