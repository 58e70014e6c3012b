//! The output of `tercet cluster status`, and the parts of it that `tercet status` shares.

use crate::output::Output;
use crate::output::colour::{GREEN, RED, YELLOW};
use client::survey::{
    Group, Growth, MemberKind, Node, Revert, Sickness, Split, State, View, describe_skew, sorted,
};
use client::text::format_ranges;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use wire::text::Readable;

const LOST: &str = "all nodes answer, but too few have a replica. If their logs report damage, they cannot repair it: see `tercetd recover --help`";

/// Converts the cluster's status to JSON.
pub fn document(view: &View, growth: &Growth) -> Value {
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
            "zone": growth.zones.get(&node.id),
            "health": health(node, growth),
            "cordoned": growth.cordoned.contains(&node.id),
            "voting": !growth.non_voting.contains(&node.id),
            "replicas": replicas_of(node.id, view, growth),
            "learners": view.groups(|g| g.member_ids(MemberKind::Learners).contains(&node.id)),
            "leads": view.groups(|g| g.leader == Some(node.id)),
        })
    };

    json!({
        "cluster": view.cluster,
        "epoch": view.epoch,
        "level": view.level,
        "settled": growth.state(view) == State::Settled,
        "state": growth.state(view).name(),
        "shards": shard_count(view),
        "split": split(growth),
        "critical_zones": growth.critical_zones(view),
        "reverts": reverts(view, growth),
        "nodes": view.nodes.iter().map(node).collect::<Vec<_>>(),
        "groups": view.groups.iter().map(|it| group(it, growth)).collect::<Vec<_>>(),
    })
}

/// Converts a node's health to JSON, or returns null if the node does not answer.
pub fn health(node: &Node, growth: &Growth) -> Value {
    if node.error.is_some() {
        return Value::Null;
    }

    let sickness = growth.sick.get(&node.id);
    json!({
        "state": sickness.map_or("healthy", |it| &it.state),
        "cause": sickness.map(|it| &it.cause),
        "clock_ahead_ms": growth.clocks_ahead_ms.get(&node.id),
    })
}

/// Returns a node's state for the `state` column of a table.
pub fn node_state(node: &Node, growth: &Growth, output: &Output) -> String {
    if node.error.is_some() {
        output.paint("down ", RED)
    } else if growth.sick.contains_key(&node.id) {
        output.paint("sick ", RED)
    } else {
        output.paint("up   ", GREEN)
    }
}

/// Describes a sickness, to follow the name of a node.
pub fn describe_sickness(sickness: &Sickness) -> String {
    format!("is sick ({}): {}", sickness.state.readable(), sickness.cause.readable())
}

/// Converts the split in progress to JSON, or returns null if there is none.
pub fn split(growth: &Growth) -> Value {
    let Some(Split { target, shard, phase, waits_for, is_paused, .. }) = &growth.split else {
        return Value::Null;
    };
    json!({
        "target": target,
        "shard": shard,
        "phase": phase,
        "waits_for": waits_for,
        "paused": is_paused,
    })
}

/// Returns the Raft groups that have a replica on `node`, whether or not that replica votes.
pub fn replicas_of(node: u32, view: &View, growth: &Growth) -> Vec<u32> {
    sorted([view.groups_of(node), growth.observed_by(node)].concat())
}

/// Converts a shard's status to JSON.
pub fn group(group: &Group, growth: &Growth) -> Value {
    json!({
        "group": group.group,
        "shard": group.group.checked_sub(1),
        "leader": group.leader,
        "preferred": group.preferred,
        "pinned_to": growth.pins.get(&group.group),
        "leader_reason": growth.leader_reasons.get(&group.group),
        "voters": group.member_ids(MemberKind::Voters),
        "learners": group.member_ids(MemberKind::Learners),
        "non_voting": growth.observers(group.group),
        "diverged": growth.diverged.get(&group.group).map_or(&[][..], Vec::as_slice),
        "wanted": group.wanted,
        "missing": group.missing,
        "state": group.state().name(),
        "settled": group.state() == State::Settled,
    })
}

/// Returns one line for each kind of problem, or an empty string if the cluster is healthy.
pub fn problems(view: &View, output: &Output) -> String {
    let kinds = [
        (State::NoMajority, "without a majority", RED),
        (State::NoLeader, "no reachable leader", RED),
        (State::Degraded, "replicas missing", YELLOW),
    ];

    let mut out = String::new();
    for (state, what, colour) in kinds {
        let groups = view.groups_in_state(state);
        if groups.is_empty() {
            continue;
        }
        let _ = writeln!(out, "{}", output.paint(&format!("{what}: {}", names(&groups)), colour));
    }
    out
}

/// Returns one line each for a split in progress, a zone whose loss would cost a shard its
/// majority, a shard with a diverged replica, reverted nodes, a node that has failed, is sick, is
/// cordoned or has a broken link or a wrong clock, and replicas that are lost.
pub fn notices(view: &View, growth: &Growth, output: &Output) -> String {
    let mut lines = Vec::new();
    if let Some(split) = &growth.split {
        lines.push(progress(view, split));
    }
    for (zone, groups) in growth.critical_zones(view) {
        let text =
            format!("warning: without zone {zone} there is no majority for {}", names(&groups));
        lines.push(output.paint(&text, YELLOW));
    }

    for (group, nodes) in &growth.diverged {
        let nodes = format_ranges(nodes);
        let shard = names(&[*group]);
        let text = format!(
            "{shard}: the state on nodes {nodes} differs from that of the other replicas. See \"A replica has diverged\" in the troubleshooting guide"
        );
        lines.push(output.paint(&text, RED));
    }
    for revert in growth.reverts(view) {
        lines.push(output.paint(&describe_revert(&revert), RED));
    }
    for (node, why) in &growth.failures {
        lines.push(output.paint(&format!("node {node}: {}", why.readable()), RED));
    }
    for (node, sickness) in &growth.sick {
        lines.push(output.paint(&format!("node {node} {}", describe_sickness(sickness)), RED));
    }
    let stalled = growth.stalled_groups(view);
    if !stalled.is_empty() {
        let text = format!(
            "writes to {} wait for a sick node. Repair it, or start the nodes that are down",
            names(&stalled)
        );
        lines.push(output.paint(&text, RED));
    }
    for (node, peers) in &growth.broken_links {
        let text =
            format!("warning: node {node} does not hear {}. Check the network", nodes(peers));
        lines.push(output.paint(&text, YELLOW));
    }
    for (node, ahead_ms) in &growth.clocks_ahead_ms {
        let text = format!("warning: node {node}: {}", describe_skew(*ahead_ms));
        lines.push(output.paint(&text, YELLOW));
    }
    for node in &growth.cordoned {
        lines.push(format!("node {node} is cordoned, until `tercet cluster uncordon {node}`"));
    }

    let lost = growth.lost_majorities(view);
    if !lost.is_empty() {
        lines.push(output.paint(&format!("{}: {LOST}", names(&lost)), RED));
    }

    lines.into_iter().map(|line| line + "\n").collect()
}

fn describe_revert(Revert { reverted, intact, groups, .. }: &Revert) -> String {
    let reverted = if reverted.is_empty() { String::from("a leader") } else { nodes(reverted) };
    let intact = nodes(intact);
    format!(
        "reverted to an older copy: {reverted}. Acknowledged writes of {} remain only on {intact}. Do not replace {intact}; see \"Reverted nodes\" in the manual",
        names(groups)
    )
}

/// Names one or more nodes.
pub fn nodes(ids: &[u32]) -> String {
    let noun = if ids.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", format_ranges(ids))
}

/// Converts the cases of reverted nodes to JSON.
pub fn reverts(view: &View, growth: &Growth) -> Value {
    let row =
        |it: &Revert| json!({ "reverted": it.reverted, "intact": it.intact, "groups": it.groups });
    growth.reverts(view).iter().map(row).collect()
}

/// Returns the number of data shards: all Raft groups except the meta shard.
pub fn shard_count(view: &View) -> u32 {
    u32::try_from(view.groups.len() - 1).expect("shards are limited")
}

/// Describes a split in progress: the number of shards so far, and the state of the shard that is
/// being split.
pub fn progress(view: &View, split: &Split) -> String {
    let is_down = |id: &u32| view.node(*id).is_none_or(|node| node.error.is_some());
    let copying_nodes = &split.waits_for;
    let down: Vec<u32> = copying_nodes.iter().copied().filter(is_down).collect();

    let shard_state = match split.phase.as_deref() {
        // The operator has paused the split, so this shard has not begun.
        _ if split.is_paused => {
            String::from("is next. Continue with `tercet cluster split --resume`")
        }
        None => String::from("has no reachable leader"),
        // A shard is still in the phase `serving` while its replicas copy its state.
        Some("serving") if !down.is_empty() => {
            format!("waits for nodes {}, which do not answer", format_ranges(&down))
        }
        Some("serving") if !copying_nodes.is_empty() => {
            format!("is being copied on nodes {}", format_ranges(copying_nodes))
        }
        // Here the split continues, and it is the shard that is paused: it serves no requests.
        Some("frozen" | "clearing") => String::from("is paused"),
        Some("sweeping") => String::from("is dropping the entries that moved"),
        Some(_) => String::from("is being split"),
    };

    format!(
        "split: {} of {} shards; shard {} {shard_state}",
        shard_count(view),
        split.target,
        split.shard
    )
}

/// Names Raft groups: by shard number, or as the meta shard.
pub fn names(groups: &[u32]) -> String {
    let shards: Vec<u32> = groups.iter().filter_map(|group| group.checked_sub(1)).collect();
    let own = groups.contains(&0).then(|| String::from("the meta shard"));
    let noun = if shards.len() == 1 { "shard" } else { "shards" };
    let shards = (!shards.is_empty()).then(|| format!("{noun} {}", format_ranges(&shards)));
    own.into_iter().chain(shards).collect::<Vec<_>>().join(", ")
}

/// Formats the cluster's status as a text table.
pub fn table(view: &View, growth: &Growth, output: &Output) -> String {
    let healthy = view.groups_in_state(State::Settled).len();
    let of = view.groups.len();
    let nodes = view.nodes.len();
    let level = view.level.map_or(String::new(), |level| format!(", feature level {level}"));
    let mut out = format!(
        "cluster {}: {nodes} nodes, {healthy} of {of} shards healthy (including the meta shard){level}\n\n",
        view.cluster
    );

    out.push_str(&node_table(view, growth, output));
    out.push_str(&group_table(view, growth, output));
    out.push('\n');
    out.push_str(&leader_reasons(view, growth));
    out.push_str(&notices(view, growth, output));
    out.truncate(out.trim_end().len());
    out
}

/// Returns one line for each reason why shards are not led by their preferred nodes.
fn leader_reasons(view: &View, growth: &Growth) -> String {
    let mut groups_by_reason = BTreeMap::<String, Vec<u32>>::new();
    for group in &view.groups {
        if let Some(reason) = leader_reason(group, growth) {
            groups_by_reason.entry(reason).or_default().push(group.group);
        }
    }

    let lines = groups_by_reason.iter();
    lines.map(|(reason, groups)| format!("{}: {reason}\n", names(groups))).collect()
}

fn leader_reason(group: &Group, growth: &Growth) -> Option<String> {
    if let Some(&node) = growth.pins.get(&group.group) {
        let delay = if group.leader == Some(node) { "" } else { " once it can lead" };
        return Some(format!(
            "pinned to node {node}{delay}, until `tercet cluster transfer-leader GROUP auto`"
        ));
    }

    let why = match growth.leader_reasons.get(&group.group)?.as_str() {
        "down" => "is down",
        "sick" => "is sick",
        "cordoned" => "is cordoned",
        "far" => "is much further from a majority than the others",
        "broken-link" => "does not reach every node",
        "returning" => "has yet to keep up for a while",
        _ => return None,
    };
    Some(format!("not led by the preferred node {}, which {why}", group.preferred?))
}

/// Returns a heading, and one line for each node.
fn node_table(view: &View, growth: &Growth, output: &Output) -> String {
    let longest_address = view.nodes.iter().map(|it| it.address.len()).max().unwrap_or(0);
    let width = longest_address.max("address".len());
    let head = "state  phi   membership  replicas  learners  leads";
    let zone_head = if growth.zones.is_empty() { "" } else { "  zone" };
    let mut out = format!("node  {:<width$}  {head}{zone_head}\n", "address");

    for node in &view.nodes {
        let state = node_state(node, growth, output);
        let membership = match node.standing.as_deref() {
            Some("in") if growth.non_voting.contains(&node.id) => "non-voting",
            reported => reported.unwrap_or("-"),
        };
        let zone = growth.zones.get(&node.id).map_or(String::new(), |zone| format!("  {zone}"));
        let phi = show_phi(node.phi);

        let replicas = replicas_of(node.id, view, growth).len();
        let learners = view.groups(|g| g.member_ids(MemberKind::Learners).contains(&node.id)).len();
        let leads = view.groups(|g| g.leader == Some(node.id)).len();

        let _ = writeln!(
            out,
            "{:<4}  {:<width$}  {state}  {phi:<4}  {membership:<10}  {replicas:>8}  {learners:>8}  {leads:>5}{zone}",
            node.id, node.address
        );
    }
    out
}

/// Returns a heading, and one line for each Raft group.
fn group_table(view: &View, growth: &Growth, output: &Output) -> String {
    let mut out = String::from("\ngroup  shard  leader  voters        learners      state\n");
    for group in &view.groups {
        let missing = format_ranges(&sorted(group.missing.clone()));
        let state = match group.state() {
            State::Settled => String::from(state_name(State::Settled)),
            State::Moving => output.paint("moving", YELLOW),
            State::Degraded if group.lacks_pages() => {
                output.paint("degraded: the leader can't read a page of messages", YELLOW)
            }
            State::Degraded if group.missing.is_empty() => {
                output.paint("degraded: replicas are being added", YELLOW)
            }
            State::Degraded => output.paint(&format!("degraded: missing nodes {missing}"), YELLOW),
            State::NoLeader => output.paint("no reachable leader", RED),
            State::NoMajority => {
                output.paint(&format!("no majority: missing nodes {missing}"), RED)
            }
        };

        let shard = group.group.checked_sub(1).map_or(String::from("meta"), |it| it.to_string());
        let leader = group.leader.map_or(String::from("-"), |it| it.to_string());
        let voters = list(group, MemberKind::Voters);
        let learners = list(group, MemberKind::Learners);
        let observers = match growth.observers(group.group) {
            [] => String::new(),
            nodes => format!("; non-voting on nodes {}", format_ranges(&sorted(nodes.to_vec()))),
        };

        let _ = writeln!(
            out,
            "{:<5}  {shard:<5}  {leader:<6}  {voters:<12}  {learners:<12}  {state}{observers}",
            group.group
        );
    }
    out
}

/// Returns the name of a state for text output. JSON output uses [`State::name`].
pub fn state_name(state: State) -> &'static str {
    if state == State::Settled { "healthy" } else { state.name() }
}

/// Formats a failure detector's suspicion level.
pub fn show_phi(phi: Option<f64>) -> String {
    phi.map_or(String::from("-"), |phi| format!("{phi:.1}"))
}

fn list(group: &Group, vote: MemberKind) -> String {
    format_ranges(&sorted(group.member_ids(vote)))
}
