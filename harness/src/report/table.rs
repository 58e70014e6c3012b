//! The tables of a report, and their rendering on a terminal.

use super::server::Server;
use super::{Latency, Report, ScenarioReport, grouped, noise, setups, short, time};
use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{Attribute, Cell, CellAlignment, Color, ContentArrangement, Table};
use paired::Spread;
use std::ops::Range;

/// The text of a table, which the terminal and the web page share.
pub(super) struct Grid {
    pub head: Vec<&'static str>,
    /// The columns that are aligned to the right.
    pub numbers: Range<usize>,
    pub rows: Vec<Vec<String>>,
}

/// The severity of the verdict with which a table cell begins. It selects the cell's color.
#[derive(Clone, Copy)]
pub(super) enum Tone {
    Good,
    Warning,
    Bad,
}

/// The legend that is printed with the [`summary`] table.
pub(super) const LEGEND: &str = "\
An operation is one request: a lock takes 2 and a message 3. 64x16 is 64 connections or threads with 16 requests in flight on each.
Figures are medians, and the spread is the slowest and the fastest round. The floor is a loopback echo plus, for writes, a durable
append without Tercet; at 1x1 it compares the p50, at a fixed rate (@) the p99, and otherwise the rate.";

/// Renders a report as text: the servers, the scenarios measured once, those measured in rounds,
/// and the results of the checks. Empty sections are omitted.
pub fn render(report: &Report) -> String {
    let mut parts = Vec::new();
    let servers = Server::describe_all(&report.cluster.servers);
    if !servers.is_empty() {
        parts.push(servers.join("\n"));
    }
    let (once, in_rounds) = (details(report), summary(report));
    if !once.rows.is_empty() {
        parts.push(once.render());
    }
    if !in_rounds.rows.is_empty() {
        parts.push(format!("{}\n{LEGEND}", in_rounds.render()));
    }
    if !report.setups.is_empty() {
        parts.push(setups::render(&report.setups));
    }
    parts.extend(report.settling.iter().map(ToString::to_string));
    parts.extend(noise::describe(report));
    parts.extend(report.sweep.iter().map(ToString::to_string));
    parts.extend(Some(violations(report).join("\n")).filter(|text| !text.is_empty()));
    if !report.service_levels.is_empty() {
        let line = |row: &Vec<String>| format!("\n  {:<12} {:<54} {}", row[0], row[1], row[2]);
        let lines: String = service_levels(report).rows.iter().map(line).collect();
        parts.push(format!("Service-level targets:{lines}"));
    }
    parts.join("\n\n")
}

/// Builds the summary table, with one row for each benchmark scenario that was measured in rounds.
pub(super) fn summary(report: &Report) -> Grid {
    let row = |it: &ScenarioReport| {
        let [rate, p50, p95, p99] = noise::cells(it);
        let mut row = vec![it.label(), it.via.to_string(), shape(it), rate, spread(it)];
        row.extend([p50, p95, p99, floor(it), checks(it)]);
        row
    };
    Grid {
        head: vec![
            "scenario", "via", "shape", "ops/s", "spread", "p50", "p95", "p99", "of floor",
            "checks",
        ],
        numbers: 3..8,
        rows: report.scenarios.iter().filter(|it| !it.rounds.is_empty()).map(row).collect(),
    }
}

/// Returns the table of scenarios that were measured only once. Each separately timed part of a
/// scenario gets an extra row.
pub(super) fn details(report: &Report) -> Grid {
    let mut rows = Vec::new();
    for it in report.scenarios.iter().filter(|it| it.rounds.is_empty()) {
        let mut row = vec![it.label(), it.via.to_string(), shape(it), grouped(it.ops_per_s)];
        row.extend(times(&it.latency_us));
        row.extend([grouped(it.errors_total as f64), floor(it), checks(it)]);
        rows.push(row);
        for (name, part, beside) in it.parts() {
            let mut row = vec![format!("  {name}"), String::new(), String::new()];
            row.push(grouped(part.ops_per_s));
            row.extend(times(&part.latency_us));
            row.extend([String::new(), beside, String::new()]);
            rows.push(row);
        }
    }
    #[rustfmt::skip]
    let head = vec!["scenario", "via", "shape", "ops/s", "p50", "p95", "p99", "p99.9", "max", "errors", "of floor", "checks"];
    Grid { head, numbers: 3..10, rows }
}

pub(super) fn service_levels(report: &Report) -> Grid {
    let rows = report
        .service_levels
        .iter()
        .map(|it| vec![it.verdict.word().into(), it.target.clone(), it.measured.clone()]);
    Grid {
        head: vec!["verdict", "target", "worst measurement"],
        numbers: 0..0,
        rows: rows.collect(),
    }
}

/// Returns one line for each violation whose text was kept.
pub(super) fn violations(report: &Report) -> Vec<String> {
    let lines = report.loads().flat_map(|it| {
        let load = format!("{} via {} at {}", it.label(), it.via, shape(it));
        it.violations.iter().map(move |violation| format!("VIOLATION in {load}: {violation}"))
    });
    lines.collect()
}

impl Grid {
    pub fn render(&self) -> String {
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED).set_content_arrangement(ContentArrangement::Disabled);
        table.set_header(
            self.head.iter().map(|name| Cell::new(name).add_attribute(Attribute::Bold)),
        );
        let cell = |text: &String| match Tone::of(text) {
            Some(Tone::Good) => Cell::new(text).fg(Color::Green),
            Some(Tone::Warning) => Cell::new(text).fg(Color::Yellow),
            Some(Tone::Bad) => Cell::new(text).fg(Color::Red),
            None => Cell::new(text),
        };
        table.add_rows(self.rows.iter().map(|row| row.iter().map(cell)));
        for column in self.numbers.clone() {
            let column = table.column_mut(column).expect("the head has as many columns");
            column.set_cell_alignment(CellAlignment::Right);
        }
        table.to_string()
    }
}

impl Tone {
    pub fn of(cell: &str) -> Option<Tone> {
        match cell.split([':', ' ']).next()? {
            "met" | "better" => Some(Tone::Good),
            "missed" | "worse" | "inconclusive" => Some(Tone::Warning),
            "MISSED" | "VIOLATED" | "REGRESSION" => Some(Tone::Bad),
            _ => None,
        }
    }
}

pub(super) fn shape(it: &ScenarioReport) -> String {
    let rate = it.rate.map_or(String::new(), |rate| format!(" @{}/s", grouped(rate)));
    format!("{}x{}{rate}", it.connections, it.depth)
}

pub(super) fn times(latency: &Latency) -> [String; 5] {
    [latency.p50, latency.p95, latency.p99, latency.p999, latency.max].map(time)
}

/// Returns the rates of the slowest and the fastest round, relative to the median.
fn spread(it: &ScenarioReport) -> String {
    let Spread { median, low, high } = Spread::of(it.rounds.iter().map(|round| round.ops_per_s));
    if it.rounds.len() < 2 || median <= 0.0 {
        return "-".into();
    }
    format!("-{:.0}/+{:.0} %", 100.0 * (1.0 - low / median), 100.0 * (high / median - 1.0))
}

pub(super) fn checks(it: &ScenarioReport) -> String {
    match it.violations_total {
        0 => "ok".into(),
        count => format!("VIOLATED {count}"),
    }
}

/// Formats the "of floor" cell, which compares a result with the best that the hardware allows. It
/// compares the p50 if one request is in flight at a time, and otherwise the throughput.
///
/// If the scenario has a baseline, such as the same load without near caches, the cell compares
/// with the baseline instead.
fn floor(scenario: &ScenarioReport) -> String {
    if let Some(over) = scenario.ops_of_off {
        return format!("{over:.2} x without near caches");
    }
    if let Some(over) = scenario.p99_of_alone {
        return format!("dwell p99 {over:.2} x alone");
    }
    let Some(floor) = &scenario.floor else { return "-".into() };
    if let Some(p99_us) = floor.p99_us {
        return format!("p99 {:.2} x {}", scenario.latency_us.p99 / p99_us, time(p99_us));
    }
    if scenario.connections * scenario.depth == 1 {
        let over = scenario.p50_of_floor.unwrap_or_default();
        return format!("{over:.2} x {}", time(floor.p50_us));
    }
    let part = scenario.ops_of_floor.unwrap_or_default();
    format!("{part:.2} x {}/s", short(floor.ops_per_s))
}
