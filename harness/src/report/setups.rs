//! The results of the other clusters that `suite --full` measures.

use super::settling::Settling;
use super::table::{self, Grid};
use super::{ClusterReport, ScenarioReport, grouped, noise};
use serde::Serialize;

/// The text that explains the [`grid`].
pub(super) const LEGEND: &str = "\
Each setup is a new cluster. The distance between zones is their round-trip time, and the load is half as far from each zone.
The two WAL writers take turns in each round.";

/// The results of one cluster.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SetupReport {
    /// The name of the setup, such as "10 nodes".
    pub name: String,
    /// The reason that this host cannot run the setup, if it cannot.
    pub not_run: Option<String>,
    /// The cluster's settings and resource usage.
    pub cluster: Option<ClusterReport>,
    /// The wait for a steady state. Distant nodes write too slowly to reach one, and do not wait.
    pub settling: Option<Settling>,
    /// The results of each load.
    pub scenarios: Vec<ScenarioReport>,
}

/// Renders the table and its remarks for a terminal.
pub(super) fn render(setups: &[SetupReport]) -> String {
    [vec![grid(setups).render(), LEGEND.into()], remarks(setups)].concat().join("\n")
}

/// Returns a row for each load of each setup.
pub(super) fn grid(setups: &[SetupReport]) -> Grid {
    let row = |setup: &SetupReport, load: &ScenarioReport| {
        let mut row = vec![setup.name.clone(), load.label(), table::shape(load)];
        row.extend(noise::cells(load));
        row.extend([grouped(load.errors_total as f64), table::checks(load)]);
        row
    };
    let rows = setups.iter().flat_map(|setup| setup.scenarios.iter().map(|load| row(setup, load)));

    Grid {
        head: vec!["setup", "scenario", "shape", "ops/s", "p50", "p95", "p99", "errors", "checks"],
        numbers: 3..8,
        rows: rows.collect(),
    }
}

/// Returns a line for each setup that was not run, or did not settle.
pub(super) fn remarks(setups: &[SetupReport]) -> Vec<String> {
    let remark = |setup: &SetupReport| {
        let not_run = setup.not_run.as_ref().map(|why| format!("NOT RUN: {why}"));
        let unsettled = setup.settling.as_ref().filter(|it| !it.settled).map(Settling::to_string);
        Some(format!("{}: {}", setup.name, not_run.or(unsettled)?))
    };
    setups.iter().filter_map(remark).collect()
}
