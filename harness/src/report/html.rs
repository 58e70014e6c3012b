//! The report as one web page, which loads nothing else and runs no script.
//!
//! All text enters the page through [`Page::element`], which escapes it. The pictures escape their
//! own text.

use super::service::Verdict;
use super::table::{self, Grid, LEGEND, Tone};
use super::{
    ClusterReport, Report, ScenarioReport, grouped, noise, picture, service, setups, sweep, time,
};
use crate::load::Via;

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Tercet benchmark</title>
<style>
body { font: 15px/1.5 system-ui, sans-serif; color: #1c2024; background: #fff; max-width: 72rem; margin: 2rem auto; padding: 0 1rem; }
h2 { margin-top: 2.2rem; }
div { overflow-x: auto; }
table { border-collapse: collapse; font-variant-numeric: tabular-nums; }
th, td { padding: .2rem .7rem; text-align: left; border-bottom: 1px solid #e1e4e8; white-space: pre; }
th { border-bottom: 2px solid #1c2024; }
svg { max-width: 100%; height: auto; }
.number { text-align: right; }
.good { color: #116329; }
.warning { color: #8a5a00; }
.bad { color: #b3261e; font-weight: bold; }
</style>
"#;

const SPANS: &str = "An acquire's latency includes its wait. hand-over: from a release to the next grant. all-held: from a \
    transaction's first acquire to its last grant. deadlock: from the acquire that closes a cycle to the refusal of its victim. \
    all-read: from a write until every near cache has read it. told: from a write to a watcher's event. dwell: from a send to \
    the delivery; its rate counts messages. dwell-noisy: the same for the noisy tenant.";

struct Page(String);

/// Renders the report as an HTML page.
///
/// # Errors
/// An error message if a chart cannot be drawn.
pub fn render(report: &Report) -> Result<String, String> {
    let mut page = Page(HEAD.into());
    page.element("h1", "", "Tercet benchmark");
    page.introduction(report);
    page.section("Service-level targets", "", &table::service_levels(report));
    page.section("Throughput and latency", LEGEND, &table::summary(report));
    noise::describe(report).iter().for_each(|text| page.element("p", "", text));
    if let Some(sweep) = &report.sweep {
        let text = format!("{sweep}. Latency counts from the time at which a request was due.");
        page.section("Latency against offered load", &text, &offered_load(sweep));
        page.0 += &picture::offered_load(sweep)?;
    }
    let is_drawn = |it: &&ScenarioReport| {
        (it.connections, it.depth) == service::SHAPE && it.via == Via::Wire && it.floor.is_some()
    };
    page.element("h2", "", "Latency by percentile");
    page.0 += &picture::percentiles(&report.scenarios.iter().filter(is_drawn).collect::<Vec<_>>())?;
    page.section("Further scenarios", SPANS, &table::details(report));
    page.section("Other setups", setups::LEGEND, &setups::grid(&report.setups));
    setups::remarks(&report.setups).iter().for_each(|line| page.element("p", "warning", line));
    let text = "A write's floor p50 is 2 echoes and 1 append, and its floor rate is the lower of the two rates. A read's \
        floor is the echo. Each p50 is that of a lone request. At a fixed rate, the floor's p99 is that of echoes at \
        that rate, and for a write that of the wait for the next append on a majority of the disks.";
    page.section("Floors", text, &floors(report));
    page.section("Cost for all nodes together", "", &costs(report));
    page.section("Nodes", "", &nodes(&report.cluster));
    Ok(page.0 + "</html>\n")
}

impl Page {
    fn element(&mut self, tag: &'static str, class: &'static str, text: &str) {
        let class = if class.is_empty() { String::new() } else { format!(" class=\"{class}\"") };
        let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        self.0 += &format!("<{tag}{class}>{text}</{tag}>\n");
    }

    fn introduction(&mut self, report: &Report) {
        let Report { origin, disk, cluster, .. } = report;
        let (class, verdict) = verdict(report);
        self.element("p", class, &verdict);
        if let Some(settling) = &report.settling {
            self.element("p", if settling.settled { "" } else { "warning" }, &settling.to_string());
        }
        table::violations(report).iter().for_each(|line| self.element("p", "bad", line));
        let machine = &origin.machine;
        let gib = machine.memory_bytes as f64 / f64::from(1 << 30);
        let shared = format!("{} on {}", disk.file_system, disk.device);
        let disks = cluster.volume.as_ref().map_or(shared, |it| format!("for each node, {it}"));
        let setup = [
            format!("{} at commit {}, {}: {}", origin.tool, origin.commit, origin.date, origin.flags.join(" ")),
            format!("Host: {} CPUs of {}, {gib:.1} GiB, Linux {}, TCP {}", machine.cpus, machine.cpu, machine.kernel, machine.tcp),
            format!("Disk: {disks}; WAL writer: {}", cluster.wal),
            format!("Nodes: {}, data threads on each: {}, shards: {}, generator threads: {}; {}", cluster.nodes, cluster.cores, cluster.shards, cluster.generator_threads.unwrap_or(1), cluster.placement),
            "The nodes and the load share this host. Writes are durable on a majority, and reads are linearizable.".into(),
        ];
        self.0 += "<ul>\n";
        let servers = super::server::Server::describe_all(&cluster.servers);
        setup
            .iter()
            .chain(&servers)
            .chain(&report.notes)
            .for_each(|line| self.element("li", "", line));
        self.0 += "</ul>\n";
    }

    /// Adds a table with its title and explanation, unless it is empty.
    fn section(&mut self, title: &str, text: &str, grid: &Grid) {
        if grid.rows.is_empty() {
            return;
        }
        self.element("h2", "", title);
        if !text.is_empty() {
            self.element("p", "", text);
        }
        let class = |column: usize, cell: &str| match Tone::of(cell) {
            _ if grid.numbers.contains(&column) => "number",
            Some(Tone::Good) => "good",
            Some(Tone::Warning) => "warning",
            Some(Tone::Bad) => "bad",
            None => "",
        };
        self.0 += "<div><table>\n<tr>";
        for (column, name) in grid.head.iter().enumerate() {
            self.element("th", class(column, name), name);
        }
        for row in &grid.rows {
            self.0 += "</tr><tr>";
            for (column, cell) in row.iter().enumerate() {
                self.element("td", class(column, cell), cell);
            }
        }
        self.0 += "</tr></table></div>\n";
    }
}

/// Returns the sentence that sums up a run, and its class.
fn verdict(report: &Report) -> (&'static str, String) {
    let count = |verdict| report.service_levels.iter().filter(|it| it.verdict == verdict).count();
    let (class, targets) = match (count(Verdict::Missed), count(Verdict::Inconclusive)) {
        (0, 0) => ("good", "Every service-level target is met.".into()),
        (0, open) => (
            "warning",
            format!(
                "Inconclusive service-level targets, which this host misses even without Tercet: {open}. The others are met."
            ),
        ),
        (missed, _) => ("bad", format!("Missed service-level targets: {missed}.")),
    };

    match report.violations_total {
        0 => (class, format!("{targets} No guarantee was violated.")),
        count => ("bad", format!("{count} VIOLATIONS of Tercet's guarantees.")),
    }
}

fn offered_load(sweep: &sweep::Sweep) -> Grid {
    let row = |it: &ScenarioReport| {
        let rate = it.rate.unwrap_or_default();
        let share = rate / sweep.saturation_per_s.median.max(1.0);
        let mut row = vec![format!("{:.0} %", 100.0 * share), grouped(rate)];
        row.extend(noise::cells(it));
        row.push(grouped(it.errors_total as f64));
        row
    };
    Grid {
        head: vec![
            "of the unpipelined rate",
            "offered/s",
            "served/s",
            "p50",
            "p95",
            "p99",
            "errors",
        ],
        numbers: 0..7,
        rows: sweep.points.iter().map(row).collect(),
    }
}

fn floors(report: &Report) -> Grid {
    let row = |it: &ScenarioReport| {
        let floor = it.floor.filter(|_| it.via == Via::Wire)?;
        let mut row = vec![it.label(), table::shape(it)];
        row.extend([grouped(floor.echo_ops_per_s), time(floor.echo_p50_us)]);
        row.extend([grouped(floor.append_ops_per_s), time(floor.append_p50_us)]);
        row.extend([grouped(floor.ops_per_s), time(floor.p50_us)]);
        Some(row)
    };
    Grid {
        head: vec![
            "scenario",
            "shape",
            "echoes/s",
            "echo p50",
            "records/s",
            "append p50",
            "floor/s",
            "floor p50",
        ],
        numbers: 2..8,
        rows: report.scenarios.iter().filter_map(row).collect(),
    }
}

fn costs(report: &Report) -> Grid {
    // The nodes' usage is not sampled during the suite's loads that measure only latency.
    let is_sampled = |it: &&ScenarioReport| it.node_switches_per_op > 0.0;
    let row = |it: &ScenarioReport| {
        let mut row = vec![it.label(), it.via.to_string(), table::shape(it)];
        row.push(format!("{:.1}", it.node_cpu_s_per_1000 * 1e3));
        row.push(format!("{:.2}", it.node_switches_per_op));
        row.extend([grouped(it.node_write_bytes_per_op), time(it.silence_ms_max * 1e3)]);
        row
    };
    Grid {
        head: vec![
            "scenario",
            "via",
            "shape",
            "CPU us/op",
            "context switches/op",
            "disk bytes/op",
            "longest pause",
        ],
        numbers: 3..7,
        rows: report.scenarios.iter().filter(is_sampled).map(row).collect(),
    }
}

fn nodes(cluster: &ClusterReport) -> Grid {
    let mb = |bytes: &[u64]| bytes.iter().map(|it| *it as f64 / 1e6).collect::<Vec<_>>();
    let rows = [
        ("start, ms", cluster.startup_ms.clone()),
        ("restart of one node after the load, ms", cluster.restart_after_ms.into_iter().collect()),
        ("write pause after each killed leader, ms", cluster.election_ms.clone()),
        ("idle CPU, % of one", cluster.idle_cpu_percent.clone()),
        ("idle anonymous memory, MB", mb(&cluster.idle_rss_anon_bytes)),
        ("anonymous memory after the load, MB", mb(&cluster.rss_anon_bytes)),
        ("CPU time, s", cluster.cpu_seconds.clone()),
        ("WAL on disk, MB", mb(&cluster.wal_bytes)),
        ("written to disk, MB", mb(&cluster.write_bytes)),
        ("longest slice of a snapshot, ms of CPU", cluster.snapshot_stall_ms_max.clone()),
    ];
    let row = |(name, values): (&str, Vec<f64>)| {
        let values: Vec<_> = values.iter().map(|value| format!("{value:.1}")).collect();
        vec![name.into(), values.join(", ")]
    };
    Grid { head: vec!["measurement", "values"], numbers: 0..0, rows: rows.map(row).into() }
}
