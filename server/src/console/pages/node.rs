//! The console page about this node: its identity, its configuration and the tail of its log.

use crate::console::overview::Overview;
use crate::console::settings::{Configured, Setting, Source};
use crate::console::sheet::{Card, Cell, Content, Sheet, Tile, Tone};
use crate::console::show;
use crate::telemetry::logs;

/// Builds the page about this node: its state, how it runs, its profiler, its log and its
/// configuration.
pub fn sheet(overview: &Overview, configured: &Configured) -> Sheet {
    let facts = &overview.facts;
    let details = overview.nodes.get(&facts.node.0);
    let (state, tone, why) = match details {
        Some(details) => match &details.not_ready_because {
            None => ("ready", Tone::Good, "according to /readyz"),
            Some(why) => ("not ready", Tone::Warn, &why[..]),
        },
        None => ("unreachable", Tone::Bad, "at its advertised address"),
    };

    // Drop the prefix "WAL writer: ", which would repeat the tile's label.
    let writer_why =
        facts.writer_why.split_once(" writer: ").map_or(&*facts.writer_why, |(_, why)| why);

    let pinned = if facts.cpus.is_some() { "pinned" } else { "not pinned" };
    let memory = details.and_then(|details| details.memory_bytes);
    let cpu = overview.cpu_percent(facts.node.0);

    Sheet {
        lead: format!(
            "Node {}, version {}. Clients and nodes reach it at {}.",
            facts.node,
            env!("CARGO_PKG_VERSION"),
            facts.advertise
        ),
        tiles: vec![
            Tile::new("State", state.into()).tone(tone).note(why),
            Tile::new("Uptime", show::span(Some(facts.started.elapsed())))
                .note(format!("startup took {}", show::span(Some(facts.startup)))),
            Tile::count("Engines", facts.engines)
                .note(format!("threads: {}, {pinned}", facts.threads)),
            Tile::new("I/O backend", facts.io.into()).note(facts.io_why.as_str()),
            Tile::new("WAL writer", facts.writer.into()).note(writer_why),
            group_commit(overview),
            Tile::new("Memory", show::or_nothing(memory.map(|it| show::bytes(it as f64))))
                .note(format!("CPU {} % of one core", show::or_nothing(cpu.map(show::number)))),
        ],
        cards: vec![profile(overview), log(), configuration(configured, overview)],
        ..Sheet::default()
    }
}

/// Renders the node's choice of group commit, or the advice to change it.
fn group_commit(overview: &Overview) -> Tile {
    let facts = &overview.facts;
    let tile = Tile::new("Group commit", if facts.has_group_commit { "on" } else { "off" }.into());

    match overview.nodes.get(&facts.node.0).and_then(|it| it.disk_advice.as_deref()) {
        Some(advice) => tile.tone(Tone::Warn).note(advice),
        None => tile.note(facts.group_commit_why.as_str()),
    }
}

/// Renders the links that record a CPU profile.
fn profile(overview: &Overview) -> Card {
    let node = overview.facts.node;
    let link = |text, format| {
        let href = format!("../v1/cluster/profile?node={node}&seconds=10&format={format}");
        Cell::with_class("name", text).href(href)
    };

    let links = vec![
        ("Flame graph", link("Record and open", "svg")),
        ("pprof", link("Record and download", "pprof")),
        ("Folded stacks", link("Record and download", "folded")),
    ];
    Card::new("CPU profile", Content::Facts(links))
        .note("A link samples this node's threads for 10 seconds, and then loads. It needs cluster:admin.")
        .cli_command(format!("profile {node} --seconds 10"))
}

/// Renders each setting with its source. If the value in effect differs from the configured one,
/// both are shown.
fn configuration(configured: &Configured, overview: &Overview) -> Card {
    let row = |setting: &Setting| {
        let source = match &setting.source {
            Source::Flag => Cell::badge("flag", Tone::Info),
            Source::Environment(name) => Cell::badge("environment", Tone::Good).note(name),
            Source::File(path) => Cell::badge("file", Tone::Warn).note(path.to_string_lossy()),
            Source::Default => Cell::badge("default", Tone::Plain),
        };
        let value = match (configured.effective(&setting.key, overview), &setting.value) {
            (Some(effective), Some(given)) if effective != *given => {
                Cell::with_class("name", effective).note(format!("configured as {given}"))
            }
            (Some(value), _) => Cell::with_class("name", value),
            (None, Some(value)) => Cell::with_class("name", value),
            (None, None) => Cell::text("not set"),
        };
        vec![Cell::code(&setting.key), value, source]
    };

    let rows = configured.settings.iter().map(row);
    Card::table("Configuration", &["Setting", "Value in effect", "Source"], rows).note(
        "A flag overrides the environment, which overrides a file. Cluster settings override all three.",
    )
}

/// Renders the last lines of the node's log.
fn log() -> Card {
    // A line has the form `TIME LEVEL MESSAGE`.
    let cells = |line: &String| {
        let (time, rest) = line.split_once(' ').unwrap_or_default();
        let (level, what) = rest.trim_start().split_once(' ').unwrap_or_default();
        let tone = match level {
            "ERROR" => Tone::Bad,
            "WARN" => Tone::Warn,
            _ => Tone::Plain,
        };

        // Show the time to the millisecond.
        let time = time.get(.."2000-01-01T00:00:00.000".len()).unwrap_or(time).replace('T', " ");
        [Cell::text(time), Cell::text(level).tone(tone), Cell::text(what)]
    };

    let content = match &logs::tail()[..] {
        [] => Content::Empty("Nothing has been logged. The log setting selects the level."),
        lines => Content::Log(lines.iter().rev().map(cells).collect()),
    };
    let note = format!(
        "The last {} lines, newest first, without audit records. Times are UTC.",
        logs::TAIL_LINES_MAX
    );
    Card::new("Log", content).note(note)
}
