//! Prints a search's result, and a counterexample step by step.

use super::Scope;
use super::explore::{Action, Report};
use super::key::MEMBERS;
use super::node::Input;
use super::space::{Space, View};
use std::fmt::Write as _;

/// Describes a search's coverage, and its violation if there is one.
pub fn describe_report(scope: &Scope, report: &mut Report) -> String {
    let (nodes, envelopes, runs) = report.space.counts();
    let mut text = format!("scope: {scope}\n");
    let end = match (report.complete, report.cut) {
        (true, false) => "all that there are",
        (true, true) => "all within as many steps as the depth",
        (false, _) => "not all of them",
    };
    let (states, steps, depth) = (report.states, report.steps, report.depth);
    writeln!(text, "{states} states ({end}), {steps} steps, depth {depth}; a node has {nodes}")
        .expect("a string takes it");
    writeln!(
        text,
        "there are {envelopes} messages; the replica ran {runs} times\n{:?}",
        report.seen
    )
    .expect("a string takes it");
    if let Some(violation) = &report.violation {
        writeln!(text, "FOUND after {} steps: {}", violation.play.len(), violation.what)
            .expect("a string takes it");
        text.push_str(&lines(scope, &mut report.space, &violation.play));
    }
    text
}

fn lines(scope: &Scope, space: &mut Space, play: &[Action]) -> String {
    let mut text = String::new();
    let (mut nodes, mut history) = space.initial_state();
    for (at, action) in play.iter().enumerate() {
        let slot = usize::from(action.slot);
        let what = describe(space, action.input);
        writeln!(text, "{:3}. node {} {what}", at + 1, slot + 1).expect("a string takes it");
        let before = nodes[slot];
        let Ok(outcome) = space.step(before, action.input) else { break };
        nodes[slot] = outcome.node;
        for envelope in &outcome.sent {
            let envelope = space.envelope(*envelope);
            writeln!(text, "       sends {}: {}", envelope.to, envelope.packet.describe())
                .expect("a string takes it");
        }
        // An error here is the violation that ends the trace. That violation was already printed.
        let _ = history.on_step(slot, space.view(before), space.view(outcome.node));
        if outcome.node != before {
            writeln!(text, "       is {}", state(space.view(outcome.node)))
                .expect("a string takes it");
        }
    }
    writeln!(text, "committed: {}", log(history.committed_log())).expect("a string takes it");
    for (slot, node) in nodes.iter().enumerate().take(scope.nodes()) {
        writeln!(text, "node {}: {}", slot + 1, state(space.view(*node)))
            .expect("a string takes it");
    }
    text
}

fn describe(space: &Space, input: Input) -> String {
    match input {
        Input::Deliver(envelope) => {
            let envelope = space.envelope(envelope);
            format!("hears {}: {}", envelope.from, envelope.packet.describe())
        }
        Input::Sync => "syncs its oldest batch".into(),
        Input::Campaign | Input::Timeout => "times out".into(),
        Input::Promote => "promotes node 4".into(),
        Input::Remove => "removes node 4".into(),
        Input::Beat => "beats".into(),
        Input::Propose(payload) => format!("takes command {payload}"),
        Input::Crash => "loses power, and starts again".into(),
    }
}

fn state(view: &View) -> String {
    let (role, term, commit) = (view.role.as_str(), view.term, view.commit);
    let (here, durable) = (log(&view.log), log(&view.durable));
    format!("{role} term {term} log {here} durable {durable} commit {commit}")
}

/// Formats a log. A command is shown as `term:command`, a configuration as `term:voters/members`,
/// and any other entry as `term`.
fn log(entries: &[(u8, u8)]) -> String {
    let words: Vec<String> = entries
        .iter()
        .map(|(term, payload)| match payload {
            0 => format!("{term}"),
            MEMBERS.. => format!("{term}:{}/{}", payload % 8, (payload - MEMBERS) / 8),
            _ => format!("{term}:{payload}"),
        })
        .collect();
    format!("[{}]", words.join(" "))
}
