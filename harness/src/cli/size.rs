//! `tercet-bench size`: compares a cluster that has a large state with one that has the usual
//! 100,000 keys.
//!
//! The two take turns under the same load, until the large one has made three snapshots of every
//! replica.

use super::cluster::{cluster_config, create_data_dir};
use super::restarts::print_figures;
use super::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::crowds::stock::Stock;
use crate::crowds::{CrowdError, Figure};
use crate::load::clients::library::write_keys;
use crate::load::{self, Access, Go, LoadConfig};
use crate::report::ScenarioReport;
use crate::scenario::{PAYLOAD_BYTES, Scenario};
use std::time::Duration;

const SMALL_KEYS: u64 = 100_000;
const SNAPSHOT_ROUNDS: u64 = 3;
const TURN: Duration = Duration::from_secs(8);

/// A cluster, and the number of its keys.
struct Side(Cluster, u64);

/// Runs the benchmark, and returns the number of figures that missed their limit.
pub(super) fn size(arguments: &ClusterArguments) -> Result<u64, Failure> {
    let dir = create_data_dir(arguments.node.data_dir.clone())?;
    let start = |name: &str, keys| {
        let (mut config, _) = cluster_config(arguments, &create_data_dir(Some(dir.join(name)))?);
        config.flags.extend(["--cache-size".into(), "400MiB".into()]);
        let cluster = Cluster::start(config)?;
        let written = write_keys(&Access::of(&cluster.servers()), keys as usize, PAYLOAD_BYTES);
        written.map_err(|why| Failure::Load { scenario: Scenario::CachePut, why })?;
        Ok::<_, Failure>(Side(cluster, keys))
    };
    let mut sides = [start("small", SMALL_KEYS)?, start("large", Stock::LARGE.keys)?];
    let client = sides[1].0.servers().config().connect().map_err(CrowdError::from)?;
    let _held = Stock { keys: 0, ..Stock::LARGE }.store(&client).map_err(CrowdError::from)?;
    let mut figures = Vec::new();
    for (scenario, rounds) in
        [(Scenario::CachePut, SNAPSHOT_ROUNDS), (Scenario::Locks, 1), (Scenario::Queue, 1)]
    {
        let (mut turns, before) = ([Vec::new(), Vec::new()], sides[1].snapshot_rounds()?);
        while sides[1].snapshot_rounds()? < before + rounds {
            for (side, turns) in sides.iter().zip(&mut turns) {
                turns.push(side.measure(scenario)?);
            }
        }
        figures.extend(compare(scenario, &turns));
    }
    let mut restarts = Vec::new();
    for Side(cluster, _) in &mut sides {
        cluster.kill(1)?;
        restarts.push(cluster.restart(1, &[])?.as_secs_f64() * 1e3);
    }
    let growth = (Stock::LARGE.keys / SMALL_KEYS) as f64;
    figures.push(Figure::of("restart with the small state, ms", restarts[0]));
    figures.push(Figure::at_most("  with the large state, ms", restarts[1], growth * restarts[0]));
    let Stock { keys, messages, locks } = Stock::LARGE;
    println!(
        "small: {SMALL_KEYS} keys. Large: {keys} keys, {messages} queued messages and {locks} held locks"
    );
    client.close();
    Ok(print_figures(&figures))
}

impl Side {
    fn measure(&self, scenario: Scenario) -> Result<ScenarioReport, Failure> {
        let (servers, keys, warmup) =
            (self.0.servers(), self.1 as usize, Duration::from_millis(300));
        let config =
            LoadConfig { warmup, measure: TURN, keys, ..LoadConfig::new(scenario, (64, 16)) };
        let loaded = load::run_with(
            &config,
            &Access { has_keys: true, ..Access::of(&servers) },
            &mut |_| Go::On,
        );
        Ok(ScenarioReport::of(
            &config,
            &loaded.map_err(|why| Failure::Load { scenario, why })?,
            &[],
            None,
        ))
    }

    /// The number of snapshots that node 1 has made for each shard.
    fn snapshot_rounds(&self) -> Result<u64, CrowdError> {
        let rounds = self
            .0
            .status(1)
            .and_then(|it| Some(it["notes"]["snapshots_made"].as_u64()? / it["shards"].as_u64()?));
        rounds.ok_or_else(|| CrowdError::Broken("node 1 does not report its snapshots".into()))
    }
}

fn compare(scenario: Scenario, turns: &[Vec<ScenarioReport>; 2]) -> Vec<Figure> {
    let [small, large] =
        turns.each_ref().map(|it| it.iter().map(|it| it.ops_per_s).sum::<f64>() / it.len() as f64);
    let pauses =
        turns.each_ref().map(|it| it.iter().map(|it| it.silence_ms_max).fold(0.0, f64::max));
    let failed =
        turns[1].iter().map(|it| it.errors_total + it.retries + it.violations_total).sum::<u64>();
    vec![
        Figure::of(&format!("{scenario}, {} turns: small state, a second", turns[0].len()), small),
        Figure::of("  large state, a second", large),
        Figure::at_least("  large of small, %", 100.0 * large / small, 70.0),
        Figure::at_most("  refused, retried or wrong", failed as f64, 0.0),
        Figure::of("  longest pause with the small state, ms", pauses[0]),
        Figure::at_most("  longest pause with the large state, ms", pauses[1], 50.0),
    ]
}
