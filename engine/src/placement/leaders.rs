//! The choice of each group's preferred leader among its voters.
//!
//! The goal is for all engines to lead about the same number of shards. A single leadership
//! transfer often cannot relieve an engine, because the other voters of its shards are just as
//! loaded. So the search looks for a chain of transfers: engine A passes one shard to B, and B
//! passes another to C. That changes only the loads of A and C (Harvey, Ladner, Lovász and Tamir,
//! Semi-matchings for bipartite graphs and load balancing, 2003).
//!
//! A search that fails has visited every engine that it can reach. Later searches skip those
//! engines, so a balanced cluster costs one visit of each shard, and not one for each engine.

use super::loads::{Cost, Loads};
use super::{Candidate, id_of};
use crate::ids::NodeId;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

/// The transfer of one shard's leadership between two engines.
#[derive(Clone, Copy)]
struct Transfer {
    shard: usize,
    from: usize,
    to: usize,
}

/// The engines that failed searches have visited, so that later searches can skip them.
struct DeadEnds {
    /// For each engine, a lower bound on the cost that any chain through it adds to the chain's
    /// last engine.
    cost_min: Vec<Cost>,
}

impl DeadEnds {
    fn new(engines: usize) -> DeadEnds {
        DeadEnds { cost_min: alloc::vec![Cost::default(); engines] }
    }

    /// Records that no chain through `engine` costs less than `saving`.
    fn insert(&mut self, engine: usize, saving: Cost) {
        self.cost_min[engine] = saving;
    }

    /// True if it is known that no chain through `engine` costs less than `saving`.
    fn contains(&self, engine: usize, saving: Cost) -> bool {
        self.cost_min[engine] >= saving
    }

    fn clear(&mut self) {
        self.cost_min.fill(Cost::default());
    }
}

/// Chooses a leader for each group, the meta group first. The leader is in the zone `home` if the
/// group has a voter there. The previous leader, from `before`, is kept unless balancing needs
/// another. Nodes are identified by their index in `nodes`.
pub(super) fn choose(
    nodes: &[Candidate<'_>],
    voters: &[Vec<usize>],
    before: &[NodeId],
    home: &str,
) -> Vec<usize> {
    let eligible: Vec<_> = voters.iter().map(|group| eligible_voters(nodes, group, home)).collect();

    // Start with each group's previous leader, or with its first eligible voter if the previous
    // leader is no longer eligible.
    let initial_leader = |(choices, previous): (&Vec<usize>, &NodeId)| {
        let was_leader = |node: &usize| id_of(&nodes[*node]) == *previous;
        choices.iter().copied().find(was_leader).unwrap_or(choices[0])
    };
    let mut leaders: Vec<_> = eligible.iter().zip(before).map(initial_leader).collect();

    // Leave out group 0, the meta group, because it causes almost no load.
    balance_shards(nodes, &eligible[1..], &mut leaders[1..]);
    leaders
}

/// The voters of one group that may lead it: those in the zone `home`, or all of them if `home` is
/// empty or has none of the voters.
fn eligible_voters(nodes: &[Candidate<'_>], voters: &[usize], home: &str) -> Vec<usize> {
    let is_home = |node: &usize| {
        let (_, profile) = nodes[*node];
        !home.is_empty() && profile.zone == home
    };
    let has_home = voters.iter().any(is_home);
    voters.iter().copied().filter(|node| !has_home || is_home(node)).collect()
}

/// Changes `leaders` so that the engines lead about the same number of data shards. `leaders` has
/// the node that leads each shard, and `eligible` the nodes that may lead it.
fn balance_shards(nodes: &[Candidate<'_>], eligible: &[Vec<usize>], leaders: &mut [usize]) {
    // List the shards that each engine leads.
    let mut loads = Loads::new(nodes);
    let mut led = alloc::vec![BTreeSet::new(); loads.engines()];
    for (shard, leader) in leaders.iter().enumerate() {
        let engine = loads.engine(*leader, shard);
        led[engine].insert(shard);
        loads.add(engine);
    }

    // Move shards between those lists.
    let mut dead_ends = DeadEnds::new(loads.engines());
    loads.balance(|loads, engine| relieve(engine, eligible, &mut led, &mut dead_ends, loads));

    // Each shard's leader is the node of the engine that now lists the shard.
    for (engine, shards) in led.iter().enumerate() {
        for shard in shards {
            leaders[*shard] = loads.node(engine);
        }
    }
}

/// Takes one leadership off the engine `start`, by the shortest chain of leadership transfers that
/// improves the balance. Returns false if there is no such chain. `led` lists the shards that each
/// engine leads.
fn relieve(
    start: usize,
    eligible: &[Vec<usize>],
    led: &mut [BTreeSet<usize>],
    dead_ends: &mut DeadEnds,
    loads: &mut Loads,
) -> bool {
    let Some(chain) = search(start, eligible, led, dead_ends, loads) else { return false };

    // The transfers change the loads, so the results of earlier searches no longer apply.
    dead_ends.clear();
    for Transfer { shard, from, to } in chain {
        led[from].remove(&shard);
        loads.remove(from);
        led[to].insert(shard);
        loads.add(to);
    }
    true
}

/// Searches breadth-first for a chain of leadership transfers from the engine `start` that improves
/// the balance. In a chain, `start` loses a leadership, and only the last engine gains one.
///
/// - `eligible[shard]` lists the nodes that may lead the shard.
/// - `led[engine]` lists the shards that the engine leads now.
/// - `dead_ends` has the engines from which earlier searches found no chain.
fn search(
    start: usize,
    eligible: &[Vec<usize>],
    led: &[BTreeSet<usize>],
    dead_ends: &mut DeadEnds,
    loads: &Loads,
) -> Option<Vec<Transfer>> {
    // A chain improves the balance if its last engine's additional shard costs less than this.
    let saving = loads.removal_saving(start);

    // Maps each visited engine to the transfer that reached it.
    let mut reached = BTreeMap::new();
    let mut queue = VecDeque::from([start]);
    while let Some(from) = queue.pop_front() {
        for transfer in transfers_from(from, &led[from], eligible, loads) {
            let to = transfer.to;
            let is_visited = to == start || reached.contains_key(&to);
            if is_visited || dead_ends.contains(to, saving) {
                continue;
            }

            // End the chain at `to` if that improves the balance. Otherwise `to` must pass another
            // shard on, so search from there.
            if loads.addition_cost(to) < saving {
                return Some(chain_ending_with(transfer, &reached));
            }
            reached.insert(to, transfer);
            queue.push_back(to);
        }
    }

    // The search failed, so later ones that save no more than this one can skip these engines.
    for engine in reached.keys() {
        dead_ends.insert(*engine, saving);
    }
    None
}

/// Lists the transfers of each of `shards`, which the engine `from` leads, to its engine on each
/// node that may lead it.
fn transfers_from(
    from: usize,
    shards: &BTreeSet<usize>,
    eligible: &[Vec<usize>],
    loads: &Loads,
) -> impl Iterator<Item = Transfer> {
    shards.iter().flat_map(move |&shard| {
        let engines = eligible[shard].iter().map(move |node| loads.engine(*node, shard));
        engines.map(move |to| Transfer { shard, from, to })
    })
}

/// Lists the transfers of a chain backwards, from `last` to the one that leaves the search's start.
/// `reached` maps each engine in between to the transfer that reached it.
fn chain_ending_with(last: Transfer, reached: &BTreeMap<usize, Transfer>) -> Vec<Transfer> {
    let previous = |transfer: &Transfer| reached.get(&transfer.from).copied();
    core::iter::successors(Some(last), previous).collect()
}
