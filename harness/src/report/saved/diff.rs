//! Compares saved runs, and tells a change from noise.
//!
//! Loads are paired by their titles. The noise of a figure is estimated from the best samples that
//! its side has: several runs, else the rounds of one run, else the intervals of one measurement.

use super::noise::Interval;
use super::{Load, Saved, setup};
use crate::report::table::Grid;
use crate::report::{Round, grouped, time};
use paired::Spread;
use std::collections::BTreeSet;
use std::fmt;
use wire::text::Readable;

/// A figure that can be compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Figure {
    /// Operations a second.
    Rate,
    /// The median latency.
    P50,
    /// The 95th percentile of latency.
    P95,
    /// The 99th percentile of latency.
    P99,
    /// The 99.9th percentile of latency.
    P999,
}

/// The comparison of two sides, A and B. Each side is one run or several.
#[derive(Debug)]
pub struct Diff {
    /// A line that describes each run.
    runs: Vec<String>,
    rows: Vec<Row>,
    /// The loads that B lacks, or that have errors only in B: each title with the cause.
    failing_loads: Vec<String>,
    warnings: Vec<String>,
}

/// The result of a comparison for a pipeline. A text lists the figures that led to it.
#[derive(PartialEq, Eq, Debug)]
pub enum Gate {
    /// No figure is known to be worse by more than the threshold.
    Passed,
    /// Some figures are worse by more than the threshold, or a load is missing or has new errors.
    Failed(String),
    /// Some figures are worse by more than the threshold, but their noise is unknown.
    Undecided(String),
}

/// The comparison of one figure of one load.
#[derive(Debug)]
struct Row {
    title: String,
    figure: Figure,
    before: f64,
    after: f64,
    interval: Option<Interval>,
    verdict: Verdict,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    Better,
    Noise,
    Worse,
    /// The whole interval is beyond the threshold.
    Regression,
    /// There is no measure of spread.
    Unknown,
    /// Like `Unknown`, for a change beyond the threshold.
    Suspect,
}

/// The measurements of one load on one side: one from each run that has it.
type Repeats<'a> = Vec<&'a Load>;

impl Diff {
    /// Compares `figures` of the loads that both sides have. Neither side may be empty.
    ///
    /// # Errors
    /// A message if the sides have no load in common.
    pub fn of(
        before: &[Saved],
        after: &[Saved],
        figures: &[Figure],
        threshold: Option<f64>,
    ) -> Result<Diff, String> {
        let mut diff = Diff {
            runs: [describe("A", before), describe("B", after)].concat(),
            rows: Vec::new(),
            failing_loads: Vec::new(),
            warnings: Vec::new(),
        };
        diff.check_runs(before, after);

        let pairs = diff.pair(loads(before), loads(after));
        if pairs.is_empty() {
            return Err(format!("the runs have no load in common:\n{}", diff.warnings.join("\n")));
        }
        for (before, after) in &pairs {
            diff.check_loads(before, after);
            diff.rows.extend(figures.iter().map(|it| Row::of(before, after, *it, threshold)));
        }

        let mut seen = BTreeSet::new();
        diff.warnings.retain(|warning| seen.insert(warning.clone()));
        Ok(diff)
    }

    /// Returns the result for a pipeline.
    pub fn gate(&self) -> Gate {
        let listed = |verdict| {
            let rows = self.rows.iter().filter(move |row| row.verdict == verdict);
            rows.map(|row| format!("{}, {}", row.title, row.figure.name()))
        };
        let failed = Vec::from_iter(listed(Verdict::Regression).chain(self.failing_loads.clone()));
        let suspects: Vec<_> = listed(Verdict::Suspect).collect();

        if !failed.is_empty() {
            Gate::Failed(failed.join("; "))
        } else if !suspects.is_empty() {
            Gate::Undecided(suspects.join("; "))
        } else {
            Gate::Passed
        }
    }

    /// Warns of violations, and of runs whose set-up differs from that of the first.
    fn check_runs(&mut self, before: &[Saved], after: &[Saved]) {
        for run in before.iter().chain(after) {
            if run.violations_total > 0 {
                self.warnings.push(format!("{} has {} VIOLATIONS", run.path, run.violations_total));
            }
            let differences = setup::of_runs(&before[0], run).into_iter();
            self.warnings.extend(differences.map(|it| format!("the set-ups differ in {it}")));
        }
    }

    /// Warns of errors, of misses, and of differences between two loads that are compared.
    fn check_loads(&mut self, before: &Repeats<'_>, after: &Repeats<'_>) {
        let differences = setup::of_loads(before[0], after[0]).into_iter();
        self.warnings.extend(differences.map(|it| format!("the set-ups differ in {it}")));

        let title = after[0].title();
        let errors = |side: &Repeats<'_>| side.iter().map(|it| it.errors_total).sum::<u64>();
        let (ours, theirs) = (errors(before), errors(after));
        if ours > 0 || theirs > 0 {
            self.warnings.push(format!("{title} has {ours} errors in A and {theirs} in B"));
        }
        if ours == 0 && theirs > 0 {
            self.failing_loads.push(format!("{title}, errors"));
        }

        let misses = |side: &Repeats<'_>| side.iter().map(|it| it.misses).sum::<u64>();
        let ours = misses(before);
        let theirs = misses(after);
        if ours > 0 || theirs > 0 {
            self.warnings.push(format!("{title} has {ours} misses in A and {theirs} in B"));
        }
    }

    /// Pairs the loads of the two sides, and warns of those that only one side has.
    fn pair<'a>(
        &mut self,
        before: Vec<Repeats<'a>>,
        mut after: Vec<Repeats<'a>>,
    ) -> Vec<(Repeats<'a>, Repeats<'a>)> {
        let mut pairs = Vec::new();
        let mut unpaired = Vec::new();
        for ours in before {
            match after.iter().position(|theirs| theirs[0].title() == ours[0].title()) {
                Some(at) => pairs.push((ours, after.remove(at))),
                None => unpaired.push(ours),
            }
        }

        // If each side has one load of a scenario left, the user has changed one of its settings.
        for ours in &unpaired {
            let is_alike = |other: &Repeats<'_>| other[0].name == ours[0].name;
            let count = |side: &[Repeats<'_>]| side.iter().filter(|it| is_alike(it)).count();
            match after.iter().position(is_alike) {
                Some(at) if count(&unpaired) == 1 && count(&after) == 1 => {
                    pairs.push((ours.clone(), after.remove(at)));
                }
                _ => {
                    let title = ours[0].title();
                    self.warnings.push(format!("only A has {title}"));
                    self.failing_loads.push(format!("{title}, missing"));
                }
            }
        }
        self.warnings.extend(after.iter().map(|it| format!("only B has {}", it[0].title())));
        pairs
    }
}

impl fmt::Display for Diff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rows: Vec<_> = self.rows.iter().map(Row::cells).collect();
        for (cells, row) in rows.iter_mut().zip(&self.rows) {
            if row.figure != self.rows[0].figure {
                cells[0].clear();
            }
        }
        let head = vec!["load", "figure", "A", "B", "change", "95 % interval", "verdict"];

        writeln!(f, "{}", self.runs.join("\n"))?;
        write!(f, "{}", Grid { head, numbers: 2..6, rows }.render())?;
        self.warnings.iter().try_for_each(|warning| write!(f, "\nwarning: {warning}"))
    }
}

impl Row {
    fn of(
        before: &Repeats<'_>,
        after: &Repeats<'_>,
        figure: Figure,
        threshold: Option<f64>,
    ) -> Row {
        let title = after[0].title();
        let interval = Interval::of(&figure.samples(before), &figure.samples(after));
        let median = |side: &Repeats<'_>| {
            Spread::of(side.iter().map(|load| figure.value(&whole(load)))).median
        };
        let (before, after) = (median(before), median(after));

        // The interval is that of the samples' mean. After a stall, a percentile of the whole
        // measurement can be far from the mean of its parts.
        let interval = interval.map(|it| it.including(after / before - 1.0));

        // A loss is a change for the worse: a lower rate, or a higher latency.
        let loss = |change: f64| if figure == Figure::Rate { -change } else { change };
        let threshold = threshold.unwrap_or(f64::INFINITY);
        let verdict = match interval.map(|it| [loss(it.low), loss(it.high)]) {
            Some(ends) if ends.iter().all(|loss| *loss > threshold) => Verdict::Regression,
            Some(ends) if ends.iter().all(|loss| *loss > 0.0) => Verdict::Worse,
            Some(ends) if ends.iter().all(|loss| *loss < 0.0) => Verdict::Better,
            Some(_) => Verdict::Noise,
            None if loss(after / before - 1.0) > threshold => Verdict::Suspect,
            None => Verdict::Unknown,
        };
        Row { title, figure, before, after, interval, verdict }
    }

    fn cells(&self) -> Vec<String> {
        let format = if self.figure == Figure::Rate { grouped } else { time };
        let percent = 100.0 * (self.after / self.before - 1.0);
        let interval =
            |it: Interval| format!("{:+.1} to {:+.1} %", 100.0 * it.low, 100.0 * it.high);
        let verdict = match self.verdict {
            Verdict::Better => "better",
            Verdict::Noise => "within noise",
            Verdict::Worse => "worse",
            Verdict::Regression => "REGRESSION",
            Verdict::Unknown | Verdict::Suspect => "cannot tell",
        };

        vec![
            self.title.clone(),
            self.figure.name().into(),
            format(self.before),
            format(self.after),
            if percent.is_finite() { format!("{percent:+.1} %") } else { "-".into() },
            self.interval.map_or("-".into(), interval),
            verdict.into(),
        ]
    }
}

impl Figure {
    fn name(self) -> &'static str {
        match self {
            Figure::Rate => "ops/s",
            Figure::P50 => "p50",
            Figure::P95 => "p95",
            Figure::P99 => "p99",
            Figure::P999 => "p99.9",
        }
    }

    fn value(self, sample: &Round) -> f64 {
        match self {
            Figure::Rate => sample.ops_per_s,
            Figure::P50 => sample.latency_us.p50,
            Figure::P95 => sample.latency_us.p95,
            Figure::P99 => sample.latency_us.p99,
            Figure::P999 => sample.latency_us.p999,
        }
    }

    fn samples(self, side: &Repeats<'_>) -> Vec<f64> {
        let samples = match side[..] {
            [load] if load.rounds.len() > 1 => load.rounds.clone(),
            [load] => load.intervals.clone(),
            _ => side.iter().map(|load| whole(load)).collect(),
        };

        // A sample in which nothing succeeded has a rate, but no latency.
        let measured = samples.iter().filter(|it| self == Figure::Rate || it.ops_per_s > 0.0);
        measured.map(|sample| self.value(sample)).collect()
    }
}

/// Returns the figures of a whole load as one sample.
fn whole(load: &Load) -> Round {
    Round { ops_per_s: load.ops_per_s, latency_us: load.latency_us }
}

/// Groups the loads of a side's runs by title. A load that a run repeats counts as another run.
fn loads(runs: &[Saved]) -> Vec<Repeats<'_>> {
    let mut groups: Vec<Repeats<'_>> = Vec::new();
    for load in runs.iter().flat_map(|run| &run.scenarios) {
        match groups.iter_mut().find(|group| group[0].title() == load.title()) {
            Some(group) => group.push(load),
            None => groups.push(vec![load]),
        }
    }
    groups
}

/// Returns a line for each run of a side, with its date and the servers' build.
fn describe(side: &str, runs: &[Saved]) -> Vec<String> {
    let line = |run: &Saved| {
        let builds = BTreeSet::from_iter(run.cluster.servers.iter().map(|it| it.build.as_str()));
        let build = match Vec::from_iter(builds).join(" and ") {
            builds if builds.is_empty() => format!("commit {}", run.origin.commit),
            builds => format!("tercetd {builds}"),
        };
        format!("{side}: {}, {}, {}", run.path, run.origin.date.readable(), build.readable())
    };
    runs.iter().map(line).collect()
}
