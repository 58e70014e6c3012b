//! This node: what it is, how it was set up, and the end of its log.

use crate::console::pulse::Pulse;
use crate::console::settings::{Setting, Source};
use crate::console::sheet::{Card, Cell, Content, Sheet, Tile, Tone};
use crate::console::show;
use engine::edge::logs;

pub fn sheet(pulse: &Pulse, settings: &[Setting]) -> Sheet {
    let facts = &pulse.facts;
    let (state, tone, why) = match pulse.nodes.get(&facts.node.0).map(|said| &said.unready) {
        Some(None) => ("ready", Tone::Good, "as /readyz says"),
        Some(Some(why)) => ("not ready", Tone::Warn, &why[..]),
        None => ("not reached", Tone::Bad, "at the address that the cluster has of it"),
    };
    let pinned = if facts.cpus.is_some() { "pinned" } else { "not pinned" };
    Sheet {
        lead: format!(
            "Node {}, version {}. Clients and nodes reach it at {}.",
            facts.node,
            env!("CARGO_PKG_VERSION"),
            facts.advertise
        ),
        tiles: vec![
            Tile::new("State", state.into()).tone(tone).note(why),
            Tile::new("Up for", show::span(Some(facts.started.elapsed())))
                .note(format!("its start took {}", show::span(Some(facts.startup)))),
            Tile::count("Engines", facts.engines)
                .note(format!("threads: {}, {pinned}", facts.threads)),
            Tile::new("Journal", facts.writer.into()).note(&facts.writer_why),
        ],
        cards: vec![log(), configuration(settings)],
        ..Sheet::default()
    }
}

fn configuration(settings: &[Setting]) -> Card {
    let row = |setting: &Setting| {
        let source = match &setting.source {
            Source::Flag => Cell::badge("flag", Tone::Info),
            Source::Environment(name) => Cell::badge("environment", Tone::Good).note(name),
            Source::File(path) => Cell::badge("file", Tone::Warn).note(path.to_string_lossy()),
            Source::Default => Cell::badge("default", Tone::Plain),
        };
        let value =
            setting.value.as_ref().map_or(Cell::text("not set"), |it| Cell::of_kind("name", it));
        vec![Cell::code(&setting.key), value, source]
    };
    Card::table("Configuration", &["Setting", "Value", "From"], settings.iter().map(row)).note(
        "A flag goes before the environment, and that before a file. What was fixed at the cluster's birth goes before all.",
    )
}

fn log() -> Card {
    let line = |line: &String| {
        let (time, rest) = line.split_once(' ').unwrap_or_default();
        let (level, what) = rest.trim_start().split_once(' ').unwrap_or_default();
        let tone = match level {
            "ERROR" => Tone::Bad,
            "WARN" => Tone::Warn,
            _ => Tone::Plain,
        };
        let time = time.get(.."2000-01-01T00:00:00.000".len()).unwrap_or(time).replace('T', " ");
        [Cell::text(time), Cell::text(level).tone(tone), Cell::text(what)]
    };
    let content = match &logs::tail()[..] {
        [] => Content::Empty("Nothing was logged. The setting log says what is."),
        lines => Content::Log(lines.iter().rev().map(line).collect()),
    };
    let note = format!("The last {} lines, the newest first. Times are UTC.", logs::TAIL_LINES_MAX);
    Card::new("Log", content).note(note)
}
