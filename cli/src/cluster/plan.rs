//! `tercet cluster plan`: the replicas that are still to move, and the steps that would add
//! capacity or fault tolerance. It changes nothing.

use super::{Outcome, Tool, table};
use crate::output::Failure;
use crate::probes::probe_all;
use client::admin::Topology;
use client::survey::{Group, Growth, View, statuses};
use client::text::format_ranges;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use wire::cluster::{CACHE_MEMORY_PERCENT_MAX, Member, State, Wanted};
use wire::layout::SHARDS_MAX;

/// The feature level from which a cluster can grow.
pub(super) const GROWTH_LEVEL: u32 = 17;
/// The minimum number of zones that a cluster needs to survive the loss of any one zone.
const ZONES_MIN: usize = 3;

/// The changes needed to bring a Raft group's current replicas and leader to their intended
/// placement.
struct Move {
    group: u32,
    add: Vec<u32>,
    remove: Vec<u32>,
    /// The preferred leader. Set only if a different node currently leads.
    leader: Option<u32>,
}

/// A recommendation to the operator.
struct Step {
    /// A stable keyword for scripts.
    kind: &'static str,
    /// The reason, and the command to run.
    text: String,
}

impl Tool<'_> {
    /// Prints and returns a warning for each node to which the placement gives more cache than fits
    /// its memory.
    pub(super) fn warn_of_overloads(&mut self) -> Result<Vec<String>, Failure> {
        // Older releases do not report their placement.
        let warnings = Vec::from_iter(self.state().iter().flat_map(overloads));
        for text in &warnings {
            self.output.note(&format!("warning: {text}"))?;
        }
        Ok(warnings)
    }

    /// Runs `tercet cluster plan`: lists the replicas that are still to move, and recommends steps
    /// that would add capacity or fault tolerance.
    pub(super) fn plan(&mut self) -> Result<Outcome, Failure> {
        let topology = self.topology()?;
        let probes = probe_all(self.transport, &topology.nodes)?;
        let view = View::new(&topology, &probes);
        let statuses = statuses(&probes);
        let growth = Growth::new(&statuses);
        let state = self.state()?;

        let steps = recommended_steps(&state, &host_cpus(&topology, &statuses));

        // Compare each Raft group's current replicas with its intended placement.
        let groups = view.groups.iter().zip(&state.groups);
        let moves: Vec<Move> =
            groups.filter_map(|(group, wanted)| Move::needed(group, &growth, wanted)).collect();

        let mut lines =
            vec![format!("{} nodes, {} shards", state.nodes.len(), state.layout.count())];
        lines.extend(table::notices(&view, &growth, self.output).lines().map(String::from));
        lines.push(if moves.is_empty() { "no replica is to move" } else { "to move:" }.into());
        lines.extend(moves.iter().map(|it| format!("  {}", it.text())));
        lines.push(if steps.is_empty() { "nothing to do next" } else { "next:" }.into());
        lines.extend(steps.iter().map(|step| format!("  {}", step.text)));

        let next = steps.iter().map(|step| json!({ "step": step.kind, "text": step.text }));
        let document = json!({
            "shards": state.layout.count(),
            "target": state.target_shards,
            "moves": moves.iter().map(Move::document).collect::<Vec<_>>(),
            "next": next.collect::<Vec<_>>(),
        });
        Ok(Outcome { document, text: lines.join("\n") })
    }
}

impl Move {
    /// Returns `None` if the group already has its intended placement.
    fn needed(group: &Group, growth: &Growth, wanted: &Wanted) -> Option<Move> {
        let members = group.members.iter().map(|member| member.node);
        let has: BTreeSet<u32> =
            members.chain(growth.observers(group.group).iter().copied()).collect();
        let wants: BTreeSet<u32> = wanted.voters.iter().chain(&wanted.observers).copied().collect();

        // A learner still counts as a replica to add, until it becomes a voter.
        let is_complete =
            |node: &u32| group.member(*node).map_or(has.contains(node), |member| member.voter);
        let add: Vec<u32> = wants.iter().copied().filter(|node| !is_complete(node)).collect();
        let remove: Vec<u32> = has.difference(&wants).copied().collect();

        // Leadership does not move to a cordoned node, nor away from an operator's choice.
        let chosen = growth.pins.get(&group.group).copied().unwrap_or(wanted.leader);
        let is_moving = group.leader != Some(chosen) && !growth.cordoned.contains(&chosen);
        let leader = is_moving.then_some(chosen);

        let differs = !add.is_empty() || !remove.is_empty() || leader.is_some();
        differs.then_some(Move { group: group.group, add, remove, leader })
    }

    fn document(&self) -> Value {
        let Move { group, add, remove, leader } = self;
        json!({ "group": group, "shard": group.checked_sub(1), "add": add, "remove": remove, "leader": leader })
    }

    fn text(&self) -> String {
        let nodes = |what: &str, nodes: &[u32]| {
            (!nodes.is_empty()).then(|| format!("{what} nodes {}", format_ranges(nodes)))
        };
        let leader = self.leader.map(|node| format!("leadership to node {node}"));
        let parts = [nodes("replicas to", &self.add), nodes("replicas off", &self.remove), leader];

        let shard =
            self.group.checked_sub(1).map_or("meta shard".into(), |it| format!("shard {it}"));
        format!("{shard}: {}", parts.into_iter().flatten().collect::<Vec<_>>().join("; "))
    }
}

/// Returns true if the placement assigns no data shard to `node`, either as a voter or as an
/// observer.
pub(super) fn is_idle(state: &State, node: u32) -> bool {
    shards_on(state, node) == 0
}

fn shards_on(state: &State, node: u32) -> u64 {
    let is_there = |it: &&Wanted| it.voters.contains(&node) || it.observers.contains(&node);
    state.groups.iter().skip(1).filter(is_there).count() as u64
}

/// Describes each node whose share of the cache is more than `tercet cluster config set` would give
/// it.
fn overloads(state: &State) -> impl Iterator<Item = String> {
    let per_shard = state.settings.cache_total_bytes / u64::from(state.target_shards.max(1));
    state.nodes.iter().filter_map(move |&Member { id, ref profile, .. }| {
        let shards = shards_on(state, id);
        let memory = profile.memory_bytes;
        let needs = shards * per_shard;
        let allowed = memory / 100 * CACHE_MEMORY_PERCENT_MAX;

        (memory > 0 && needs > allowed).then(|| format!(
            "node {id} has {} MiB of memory, and its share of the cache can grow to {} MiB. Give it more memory, or run: tercet cluster config set cache-size {}MiB",
            memory >> 20,
            needs >> 20,
            ((allowed / shards) >> 20).max(1)
        ))
    })
}

/// Maps each node's ID to its host's CPU count, if the node reports one. `statuses` is in the order
/// of the topology's nodes.
fn host_cpus(topology: &Topology, statuses: &[Option<Value>]) -> BTreeMap<u32, u32> {
    let reported = topology.nodes.iter().zip(statuses).filter_map(|(node, status)| {
        let cpus = status.as_ref()?["host_cpus"].as_u64()?;
        Some((node.id, u32::try_from(cpus).ok()?))
    });
    reported.collect()
}

/// Returns the recommendations, in the order in which to follow them. `cpus` maps a node ID to its
/// host's CPU count.
fn recommended_steps(state: &State, cpus: &BTreeMap<u32, u32>) -> Vec<Step> {
    let shards = state.target_shards;
    let replicas = state.settings.replicas as usize;

    if state.level < GROWTH_LEVEL {
        let text = format!(
            "growth needs feature level {GROWTH_LEVEL}, and the cluster is at {}: upgrade all nodes, and start them without --level-max",
            state.level
        );
        return vec![Step { kind: "upgrade", text }];
    }
    let is_splitting = state.layout.count() < shards;
    if is_splitting {
        let text = format!("wait for the split: tercet cluster split --shards {shards}");
        return vec![Step { kind: "wait", text }];
    }

    // A drained node is about to be removed.
    let staying: Vec<&Member> = state.nodes.iter().filter(|node| !node.is_drained).collect();
    let voting: Vec<&Member> =
        staying.iter().copied().filter(|node| node.profile.is_voting).collect();

    let mut steps = Vec::from_iter(overloads(state).map(|text| Step { kind: "memory", text }));
    if voting.len() < replicas {
        let text = format!(
            "add {} nodes, so that each shard has {replicas} replicas: tercet cluster add-node HOST:PORT",
            replicas - voting.len()
        );
        steps.push(Step { kind: "add-node", text });
    }

    // Double the shard count until there is a shard for each core of the voting nodes, so that
    // every engine can lead one.
    let voting_cores: u32 = voting.iter().map(|node| cores_of(node, cpus)).sum();
    let mut advised_shards = shards;
    while advised_shards < voting_cores && 2 * advised_shards <= SHARDS_MAX {
        advised_shards *= 2;
    }
    if advised_shards > shards {
        let idle = idle_clause(state, &staying);
        let text = format!(
            "the voting nodes have {voting_cores} cores for {shards} shards{idle}: tercet cluster split --shards {advised_shards}"
        );
        steps.push(Step { kind: "split", text });
    }

    for node in &staying {
        steps.extend(more_engines_step(node, cores_of(node, cpus), advised_shards));
    }
    steps.extend(zone_step(&voting, replicas));
    steps
}

/// Returns the number of cores that a node could use: its host's CPUs if they are known, and at
/// least its engines.
fn cores_of(node: &Member, cpus: &BTreeMap<u32, u32>) -> u32 {
    cpus.get(&node.id).copied().unwrap_or(0).max(node.profile.engines)
}

/// Returns a clause that names the idle nodes among `nodes`, or an empty string if there are none.
fn idle_clause(state: &State, nodes: &[&Member]) -> String {
    let idle: Vec<u32> = nodes.iter().map(|it| it.id).filter(|id| is_idle(state, *id)).collect();
    if idle.is_empty() {
        return String::new();
    }
    format!(", and nodes {} store nothing", format_ranges(&idle))
}

/// Recommends more engines for a node that has unused cores, up to one engine per shard.
fn more_engines_step(node: &Member, cores: u32, shards: u32) -> Option<Step> {
    let engines = node.profile.engines;
    let advised_engines = cores.min(shards);
    if advised_engines <= engines {
        return None;
    }

    let text = format!(
        "node {} runs {engines} engines on {cores} CPUs: restart it with --cores {advised_engines}, unless other programs need them",
        node.id
    );
    Some(Step { kind: "restart", text })
}

/// Recommends zones, if the cluster has enough voting nodes and replicas to survive the loss of a
/// zone, but its nodes have no zone or too few different ones.
fn zone_step(voting: &[&Member], replicas: usize) -> Option<Step> {
    if voting.len() < ZONES_MIN || replicas < ZONES_MIN {
        return None;
    }

    let unlabelled = voting.iter().filter(|node| node.profile.zone.is_empty());
    let unlabelled: Vec<u32> = unlabelled.map(|node| node.id).collect();
    let zones = voting.iter().map(|node| &node.profile.zone).collect::<BTreeSet<_>>().len();

    let text = if !unlabelled.is_empty() {
        format!(
            "nodes {} have no zone: if they can fail together with others, restart them with --zone NAME",
            format_ranges(&unlabelled)
        )
    } else if zones < ZONES_MIN {
        format!(
            "the voting nodes are in {zones} zones, and surviving the loss of any one takes {ZONES_MIN}: add a node with another --zone"
        )
    } else {
        return None;
    };
    Some(Step { kind: "zones", text })
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::cluster::{Profile, Settings};
    use wire::layout::Layout;

    /// Builds a cluster with one single-engine node per entry of `zones`. All shards are on the
    /// first three nodes.
    fn state(shards: u32, zones: &[&str]) -> State {
        let member = |(id, zone): (u32, &&str)| {
            let profile = Profile { zone: zone.to_string(), ..Profile::plain(1) };
            Member { id, address: String::new(), is_drained: false, is_announced: true, profile }
        };
        let wanted = Wanted { leader: 1, voters: vec![1, 2, 3], observers: vec![] };
        State {
            epoch: 1,
            level: GROWTH_LEVEL,
            birth_shards: shards,
            layout: Layout::even(shards),
            target_shards: shards,
            settings: Settings { replicas: 3, ..Settings::default() },
            nodes: (1..).zip(zones).map(member).collect(),
            groups: vec![wanted; shards as usize + 1],
        }
    }

    fn kinds(state: &State, cpus: &[(u32, u32)]) -> Vec<&'static str> {
        recommended_steps(state, &cpus.iter().copied().collect())
            .into_iter()
            .map(|step| step.kind)
            .collect()
    }

    #[test]
    fn a_cluster_that_uses_its_machines_needs_no_step() {
        assert_eq!(kinds(&state(3, &["a", "b", "c"]), &[(1, 1)]), [""; 0]);
    }

    #[test]
    fn a_small_start_on_a_large_host_is_told_to_add_nodes_split_and_restart() {
        let steps = recommended_steps(&state(3, &[""]), &[(1, 8)].into());
        assert_eq!(
            steps.iter().map(|it| it.kind).collect::<Vec<_>>(),
            ["add-node", "split", "restart"]
        );
        assert!(steps[1].text.ends_with("--shards 12") && steps[2].text.contains("--cores 8"));
    }

    #[test]
    fn a_node_without_replicas_is_a_reason_to_split() {
        let steps = recommended_steps(&state(1, &["a", "b", "c", "d"]), &BTreeMap::new());
        assert!(steps[0].text.ends_with("nodes 4 store nothing: tercet cluster split --shards 4"));
    }

    #[test]
    fn a_node_that_is_too_small_for_its_cache_is_named_with_a_size_that_fits() {
        let mut state = state(3, &["a", "b", "c"]);
        state.settings.cache_total_bytes = 768 << 20;
        state.nodes[0].profile.memory_bytes = 2 << 30;
        state.nodes[1].profile.memory_bytes = 256 << 20;
        let [Step { kind: "memory", text }] = &recommended_steps(&state, &BTreeMap::new())[..]
        else {
            panic!("one step")
        };
        assert!(text.starts_with("node 2 has 256 MiB") && text.ends_with("size 59MiB"), "{text}");
        state.settings.cache_total_bytes = 3 * (59 << 20);
        assert_eq!(kinds(&state, &[]), [""; 0]);
    }

    #[test]
    fn missing_zones_are_reported() {
        assert_eq!(kinds(&state(3, &["a", "b", "b"]), &[]), ["zones"]);
        assert_eq!(kinds(&state(3, &["a", "b", ""]), &[]), ["zones"]);
    }

    #[test]
    fn an_old_level_or_a_running_split_comes_before_all_else() {
        assert_eq!(kinds(&State { level: 16, ..state(3, &[""]) }, &[]), ["upgrade"]);
        assert_eq!(kinds(&State { target_shards: 6, ..state(3, &[""]) }, &[]), ["wait"]);
    }
}
