//! `tercet-bench diff` and `tercet-bench merge`, which work on saved reports.

use super::files::write;
use super::{Failure, units};
use crate::report::saved::diff::{Diff, Figure, Gate};
use crate::report::saved::{Saved, merge};
use crate::report::table;
use clap::Args;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

#[derive(Args, Debug)]
pub(super) struct DiffArguments {
    /// The baseline: the JSON of `run`, `suite` or `merge`, or the directory of a suite. Give
    /// several runs, separated by commas, to measure the noise between runs.
    #[arg(value_name = "A[,A...]")]
    before: PathBuf,
    /// The run or runs to compare with the baseline.
    #[arg(value_name = "B[,B...]")]
    after: PathBuf,
    /// Fail if a figure got worse by more than this, beyond its noise, or if B lacks a load, or
    /// has new errors or violations.
    #[arg(long, value_name = "PERCENT", value_parser = units::fraction)]
    threshold: Option<f64>,
    /// The figures to compare.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "rate,p50,p99")]
    #[arg(value_name = "F[,F...]")]
    figures: Vec<Figure>,
}

#[derive(Args, Debug)]
pub(super) struct MergeArguments {
    /// The JSON reports of generators that ran at the same time.
    #[arg(required = true, num_args = 2.., value_name = "FILE")]
    reports: Vec<PathBuf>,
    /// Write the merged report to this file as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// Prints the comparison. With a threshold, returns the number of guarantees that B violated.
pub(super) fn diff(arguments: &DiffArguments) -> Result<u64, Failure> {
    let before = read_list(&arguments.before)?;
    let after = read_list(&arguments.after)?;

    let diff = Diff::of(&before, &after, &arguments.figures, arguments.threshold);
    let diff = diff.map_err(Failure::Saved)?;
    println!("{diff}");

    if arguments.threshold.is_none() {
        return Ok(0);
    }
    let violations = after.iter().map(|it| it.violations_total).sum();
    match diff.gate() {
        _ if violations > 0 => Ok(violations),
        Gate::Passed => Ok(0),
        Gate::Failed(what) => Err(Failure::Regressed(what)),
        Gate::Undecided(what) => Err(Failure::Undecided(what)),
    }
}

/// Prints the merged report, and returns the number of guarantees that the generators saw violated.
pub(super) fn merge(arguments: &MergeArguments, flags: Vec<String>) -> Result<u64, Failure> {
    let parts = arguments.reports.iter().map(|path| Saved::read(path));
    let parts = parts.collect::<Result<Vec<_>, _>>().map_err(Failure::Saved)?;

    let report = merge::merge(&parts, flags).map_err(Failure::Saved)?;
    println!("{}\n{}", table::render(&report), report.notes.join("\n"));
    if let Some(path) = &arguments.json {
        write(path, &report.json())?;
    }
    Ok(report.violations_total)
}

/// Reads the reports in a list of paths. A path that exists is never split at its commas.
fn read_list(list: &Path) -> Result<Vec<Saved>, Failure> {
    let paths = match list.to_str() {
        Some(text) if !list.exists() => text.split(',').map(Path::new).collect(),
        _ => vec![list],
    };

    // A run that counts twice would seem to have no noise.
    let mut seen = BTreeSet::new();
    if let Some(repeated) = paths.iter().find(|path| !seen.insert(**path)) {
        return Err(Failure::Flags(format!("{} is given twice", repeated.display())));
    }

    paths.into_iter().map(|path| Saved::read(path).map_err(Failure::Saved)).collect()
}
