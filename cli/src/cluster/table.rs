//! The output of `tercet cluster status`, and the parts of it that `tercet status` shares.

use crate::output::Output;
use client::survey::{Group, Node, State, View, Vote, sorted};
use client::words::ranges;
use serde_json::{Value, json};
use std::fmt::Write as _;

/// For scripts.
pub fn document(view: &View) -> Value {
    let node = |node: &Node| {
        json!({
            "id": node.id,
            "address": node.address,
            "up": node.error.is_none(),
            "error": node.error,
            "standing": node.standing,
            "incarnation": node.incarnation,
            "phi": node.phi,
            "peer_round_trip_us": node.round_trip_us,
            "level_max": node.level_max,
            "replicas": view.groups_of(node.id),
            "learners": view.groups(|g| g.those(Vote::Learners).contains(&node.id)),
            "leads": view.groups(|g| g.leader == Some(node.id)),
        })
    };
    json!({
        "cluster": view.cluster,
        "epoch": view.epoch,
        "level": view.level,
        "settled": view.state() == State::Settled,
        "state": view.state().name(),
        "nodes": view.nodes.iter().map(node).collect::<Vec<_>>(),
        "groups": view.groups.iter().map(group).collect::<Vec<_>>(),
    })
}

/// A group, for scripts.
pub fn group(group: &Group) -> Value {
    json!({
        "group": group.group,
        "shard": group.group.checked_sub(1),
        "leader": group.leader,
        "preferred": group.preferred,
        "voters": group.those(Vote::Voters),
        "learners": group.those(Vote::Learners),
        "wanted": group.wanted,
        "missing": group.missing,
        "state": group.state().name(),
        "settled": group.state() == State::Settled,
    })
}

/// What is wrong, a line for each kind; nothing where nothing is.
pub fn troubles(view: &View, output: &Output) -> String {
    let kinds = [
        (State::NoMajority, "without a majority", 31),
        (State::NoLeader, "no reachable leader", 31),
        (State::Degraded, "replicas missing", 33),
    ];
    let mut out = String::new();
    for (state, what, colour) in kinds {
        let groups = view.those(state);
        if groups.is_empty() {
            continue;
        }
        let shards: Vec<u32> = groups.iter().filter_map(|group| group.checked_sub(1)).collect();
        let own = groups.contains(&0).then(|| String::from("the meta shard"));
        let shards = (!shards.is_empty()).then(|| format!("shards {}", ranges(&shards)));
        let names: Vec<String> = own.into_iter().chain(shards).collect();
        let text = format!("{what}: {}", names.join(", "));
        let _ = writeln!(out, "{}", output.paint(&text, colour));
    }
    out
}

/// For people.
pub fn table(view: &View, output: &Output) -> String {
    let settled = view.those(State::Settled).len();
    let (of, nodes) = (view.groups.len(), view.nodes.len());
    let level = view.level.map_or(String::new(), |level| format!(", feature level {level}"));
    let mut out = format!(
        "cluster {}: {nodes} nodes, {settled} of {of} shards healthy (including the meta shard){level}\n\n",
        view.cluster
    );
    let width = view.nodes.iter().map(|n| n.address.len()).max().unwrap_or(0).max(7);
    let head = "state  phi   membership  replicas  learners  leads";
    let _ = writeln!(out, "node  {:<width$}  {head}", "address");
    for node in &view.nodes {
        let state = match node.error {
            None => output.paint("up   ", 32),
            Some(_) => output.paint("down ", 31),
        };
        let standing = node.standing.as_deref().unwrap_or("-");
        let phi = show_phi(node.phi);
        let replicas = view.groups_of(node.id).len();
        let learners = view.groups(|g| g.those(Vote::Learners).contains(&node.id)).len();
        let leads = view.groups(|g| g.leader == Some(node.id)).len();
        let _ = writeln!(
            out,
            "{:<4}  {:<width$}  {state}  {phi:<4}  {standing:<10}  {replicas:>8}  {learners:>8}  {leads:>5}",
            node.id, node.address
        );
    }
    out.push_str("\ngroup  shard  leader  voters        learners      state\n");
    for group in &view.groups {
        let missing = ranges(&sorted(group.missing.clone()));
        let state = match group.state() {
            State::Settled => String::from(state_name(State::Settled)),
            State::Moving => output.paint("moving", 33),
            State::Degraded if group.lacks_pages() => {
                output.paint("degraded: the leader can't read a page of messages", 33)
            }
            State::Degraded if group.missing.is_empty() => {
                output.paint("degraded: replicas are being added", 33)
            }
            State::Degraded => output.paint(&format!("degraded: missing nodes {missing}"), 33),
            State::NoLeader => output.paint("no reachable leader", 31),
            State::NoMajority => output.paint(&format!("no majority: missing nodes {missing}"), 31),
        };
        let shard = group.group.checked_sub(1).map_or(String::from("meta"), |it| it.to_string());
        let leader = group.leader.map_or(String::from("-"), |it| it.to_string());
        let (voters, learners) = (list(group, Vote::Voters), list(group, Vote::Learners));
        let _ = writeln!(
            out,
            "{:<5}  {shard:<5}  {leader:<6}  {voters:<12}  {learners:<12}  {state}",
            group.group
        );
    }
    out.truncate(out.trim_end().len());
    out
}

/// The name of a state in text output. JSON has [`State::name`].
pub fn state_name(state: State) -> &'static str {
    if state == State::Settled { "healthy" } else { state.name() }
}

/// Formats a failure detector's suspicion level.
pub fn show_phi(phi: Option<f64>) -> String {
    phi.map_or(String::from("-"), |phi| format!("{phi:.1}"))
}

fn list(group: &Group, vote: Vote) -> String {
    ranges(&sorted(group.those(vote)))
}
