//! The report as plain text or Markdown.

use super::Report;
use super::goals::Verdict;
use super::python;
use super::summary::{Row, Spread};
use super::table::{Format, Table, number};
use crate::limits::{CLIENTS, CLIENTS_MAX, KEYS, VALUE_BYTES};

const LEGEND: &str = "Figures are medians of the rounds. \"Tercet x\" is Tercet's throughput divided by the peer's in the same round.\n\
                      \"Tercet RESP\" is Tercet's Redis port with Valkey's client, and its ratio is to the one Valkey node.\n\
                      Tercet's queue is a topic with one subscription, except in the rows that name a plain queue.\n\
                      CPU is in ms per 1,000 operations. Server CPU and resident memory (RSS) are sums over all nodes.";

pub fn render(report: &Report, format: Format) -> String {
    let heading = |text: &str| match format {
        Format::Text => format!("== {text} =="),
        Format::Markdown => format!("## {text}"),
    };
    let mut blocks = Vec::new();
    if format == Format::Markdown {
        blocks.push("# Tercet beside its peers".into());
        blocks.push("![Throughput of each system](compare.svg)".into());
    }
    blocks.extend([conditions(report), heading("Systems"), products(report, format)]);
    blocks.extend(report.not_installed.iter().cloned());
    for clients in CLIENTS {
        blocks.push(heading(&count(clients, "client")));
        blocks.push(results(report, clients).render(format));
    }
    blocks.push(LEGEND.into());
    blocks.push(heading(&format!("Goals at {CLIENTS_MAX} clients")));
    blocks.push(goals(report).render(format));
    if !report.python.is_empty() {
        blocks.push(heading("The Python package beside redis-py, 1 client"));
        blocks.push(python::table(&report.python).render(format));
    }
    if !report.errors.is_empty() {
        blocks.push(heading("Errors"));
        blocks.extend(report.errors.iter().map(|it| format!("    {}", it.replace('\n', "\n    "))));
    }
    blocks.join("\n\n") + "\n"
}

/// Returns a number and its noun, such as "1 node" or "3 nodes".
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn conditions(report: &Report) -> String {
    let setup = &report.setup;
    let mut text = format!(
        "{}. All servers and clients share {} ({}), Linux {} and one {} file system.\n\
         {} of {} s samples, closed loop, {VALUE_BYTES}-byte values, {} keys, one lock per client, one queue.\n\
         Each client is a task with one operation in flight. The tasks share {} and {} of the client library.",
        setup.tercetd,
        count(setup.cpus, "CPU"),
        setup.cpu,
        setup.kernel,
        setup.file_system,
        count(setup.rounds as usize, "interleaved round"),
        setup.seconds,
        number(KEYS as f64),
        count(setup.threads.into(), "thread"),
        count(setup.connections.into(), "instance"),
    );
    if let Some(volume) = &setup.volume {
        text += &format!("\nEach node of each system has a volume of its own there: {volume}.");
    }
    let idle = report.samples.iter().map(|sample| sample.measurement.idle_systems_cpus * 100.0);
    if let Some(Spread { median, max, .. }) = Spread::of(idle) {
        text += &format!(
            "\nDuring a sample, the idle systems together used {median:.0} % of one CPU in the median, and {max:.0} % at most."
        );
    }
    if setup.file_system == "tmpfs" {
        text += "\nWarning: a sync on tmpfs writes nothing to a disk. Choose another --data-dir.";
    }
    text
}

fn products(report: &Report, format: Format) -> String {
    let rows = report.products.iter().map(|(system, product)| {
        let (name, nodes) = (format!("{} {}", product.name, product.version), system.nodes());
        [name, nodes.to_string(), product.library.into(), product.acknowledges.into()]
    });
    let header = ["system", "nodes", "library", "what it acknowledges"];
    Table { header, labels: 4, rows: rows.collect() }.render(format)
}

fn results(report: &Report, clients: usize) -> Table<11> {
    let cells = |row: &Row| {
        let system = row.case.system;
        [
            row.case.operation.name().into(),
            format!("{}, {}", report.name(system), count(system.nodes(), "node")),
            number(row.per_second.median),
            range(row.per_second),
            row.ratio.map(|ratio| number(ratio.median)).unwrap_or_default(),
            number(row.p50_ms),
            number(row.p99_ms),
            number(row.server_cpu_ms_per_1000),
            number(row.client_cpu_ms_per_1000),
            number(row.resident_bytes / 1e6),
            row.errors.to_string(),
        ]
    };
    let header = [
        "operation",
        "system",
        "per second",
        "range",
        "Tercet x",
        "p50 ms",
        "p99 ms",
        "server CPU",
        "client CPU",
        "RSS MB",
        "errors",
    ];
    let rows = report.rows.iter().filter(|row| row.case.clients == clients);
    Table { header, labels: 2, rows: rows.map(cells).collect() }
}

fn goals(report: &Report) -> Table<6> {
    let rows = report.goals.iter().map(|goal| {
        let verdict = match goal.verdict {
            Verdict::Met => "met",
            Verdict::Missed => "missed",
            Verdict::NotJudged => "not judged",
        };
        [
            goal.operation.name().into(),
            format!("{}, {}", report.name(goal.peer), count(goal.peer.nodes(), "node")),
            goal.ratio_min.to_string(),
            goal.ratio.map(|ratio| number(ratio.median)).unwrap_or_default(),
            goal.ratio.map(range).unwrap_or_default(),
            verdict.into(),
        ]
    });
    let header = ["operation", "against", "goal", "Tercet x", "range", "verdict"];
    Table { header, labels: 2, rows: rows.collect() }
}

fn range(spread: Spread) -> String {
    format!("{} to {}", number(spread.min), number(spread.max))
}
