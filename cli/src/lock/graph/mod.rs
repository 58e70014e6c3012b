//! `tercet lock graph`: the wait-for graph as text, JSON, Graphviz DOT or (in `svg`) an image.

mod svg;

use super::inspect::{document, holder, waiter};
use crate::Done;
use crate::args::Common;
use crate::output::colour::{GREY, RED};
use crate::output::{Failure, Output, name};
use client::locks::{Graph, Party};
use client::text::{format_duration, lock_state, party_id};
use serde_json::json;
use std::fmt::Write;
use std::process::ExitCode;
use wire::text::Readable;

/// The output format of the graph.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// Text, or JSON with `--json`.
    Plain,
    Dot,
    Svg,
}

impl Form {
    pub fn of(dot: bool, svg: bool) -> Form {
        match (dot, svg) {
            (true, _) => Form::Dot,
            (_, true) => Form::Svg,
            _ => Form::Plain,
        }
    }
}

pub fn graph(common: &Common, form: Form, output: &Output) -> Done {
    if output.json && form != Form::Plain {
        return Err(Failure::Usage(String::from("--json cannot be used with --dot or --svg")));
    }

    let client = common.connect()?;
    let graph = client.locks().graph(usize::MAX).wait()?;
    client.close();

    let text = match form {
        Form::Plain => text(&graph, output),
        Form::Dot => dot(&graph),
        Form::Svg => svg::svg(&graph),
    };
    output.result(&document_of_graph(&graph), &text)?;
    Ok(ExitCode::SUCCESS)
}

/// Lists each lock with its holders and its waiters, and marks the waiters that are deadlocked.
fn text(graph: &Graph, output: &Output) -> String {
    if graph.locks.is_empty() {
        return String::from("no lock has waiters");
    }

    let mut text = String::new();
    for (name, lock) in &graph.locks {
        let _ = writeln!(text, "{} is {}", name.readable(), lock_state(lock));
        for holding_party in &lock.held {
            let _ = writeln!(text, "  {}", holder(holding_party, output));
        }

        // `line` is the lock's wait queue.
        for waiting_party in &lock.line {
            let is_deadlocked = lock
                .held
                .iter()
                .any(|holding_party| graph.is_in_cycle(waiting_party, holding_party));
            let mark = if is_deadlocked {
                output.paint("  in a deadlock cycle", RED)
            } else {
                String::new()
            };
            let _ = writeln!(text, "  <- {}{mark}", waiter(waiting_party, output));
        }
    }

    let waiters: usize = graph.locks.values().map(|lock| lock.line.len()).sum();
    let summary = format!("{waiters} waiter(s) on {} lock(s)", graph.locks.len());
    text + &output.paint(&summary, GREY)
}

/// Renders the graph in Graphviz DOT format.
fn dot(graph: &Graph) -> String {
    let mut text = String::from("digraph waits {\n  rankdir=LR;\n  node [shape=box];\n");
    for (node, party) in graph.parties() {
        let colour = if graph.circles.contains(&node) { ", color=red" } else { "" };
        let label = quoted(&label(party).join("\n"));
        let _ = writeln!(text, "  {} [label={label}{colour}];", quoted(&party_id(party)));
    }

    for (waits, holds, name) in graph.waits() {
        let colour = if graph.is_in_cycle(waits, holds) { ", color=red" } else { "" };
        let since =
            waits.since.map_or(String::new(), |since| format!(" {}", format_duration(since)));
        let label = quoted(&format!("{}{since}", name.readable()));
        let from = quoted(&party_id(waits));
        let to = quoted(&party_id(holds));
        let _ = writeln!(text, "  {from} -> {to} [label={label}{colour}];");
    }

    text + "}"
}

fn document_of_graph(graph: &Graph) -> serde_json::Value {
    let wait = |(waits, holds, lock): (&Party, &Party, &[u8])| {
        json!({
            "lock": name(lock),
            "waits": document(waits),
            "for": document(holds),
            "circle": graph.is_in_cycle(waits, holds),
        })
    };
    json!({ "waits": graph.waits().map(wait).collect::<Vec<_>>() })
}

/// Returns the lines of text that label a lock holder or waiter in the graph.
fn label(party: &Party) -> Vec<String> {
    let note = party.note.readable();
    let all = [format!("{:016x}", party.owner), note];
    all.into_iter().filter(|line| !line.is_empty()).collect()
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}
