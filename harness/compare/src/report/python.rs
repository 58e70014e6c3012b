//! The results of `make pair WHAT=python`. That benchmark starts its own servers, and compares
//! Tercet's Python package with redis-py.

use super::table::{Table, number};
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

/// The throughput of one Python client for one kind of operation. The rates and the ratio are
/// medians over the rounds.
#[derive(Serialize, Deserialize)]
pub struct PythonRow {
    name: String,
    tercet_per_second: f64,
    valkey_per_second: f64,
    ratio: f64,
    /// The minimum `ratio` that meets this row's performance goal, or `None` if the row has no
    /// goal.
    goal: Option<f64>,
}

impl PythonRow {
    /// Reads the output of `make pair WHAT=python ARGS=--json`.
    pub fn parse(output: &[u8]) -> Result<Vec<PythonRow>> {
        #[derive(Deserialize)]
        struct Document {
            rows: Vec<PythonRow>,
        }
        let Document { rows } = serde_json::from_slice(output).context("unexpected output")?;
        ensure!(!rows.is_empty(), "the output has no rows");
        Ok(rows)
    }
}

pub fn table(rows: &[PythonRow]) -> Table<6> {
    let cells = |row: &PythonRow| {
        let verdict = row.goal.map(|goal| if row.ratio >= goal { "met" } else { "missed" });
        [
            row.name.clone(),
            number(row.tercet_per_second),
            number(row.valkey_per_second),
            number(row.ratio),
            row.goal.map(|goal| goal.to_string()).unwrap_or_default(),
            verdict.unwrap_or_default().into(),
        ]
    };
    let header =
        ["operation", "tercet per second", "redis-py per second", "Tercet x", "goal", "verdict"];
    Table { header, labels: 1, rows: rows.iter().map(cells).collect() }
}
