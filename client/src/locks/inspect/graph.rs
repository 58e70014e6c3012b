//! The wait-for graph across all locks and shards.
//!
//! Each lock is read separately, so the graph is not a snapshot and may show a cycle that never
//! existed.

use super::nesting::{is_inside, is_nested};
use super::{LockInfo, Locks, Party};
use crate::runtime::operation::Operation;
use std::collections::{BTreeMap, BTreeSet};

/// The number of locks that are read concurrently.
const READS_AT_ONCE: usize = 64;
/// The maximum number of rounds in which a layout deepens its wait chains. Longer chains are
/// compressed.
const LAYOUT_ROUNDS_MAX: usize = 16;

/// The identity of a holder or waiter: its owner number and transaction number.
pub type PartyId = (u64, u64);

/// A wait-for graph across all locks and shards. Each lock is read separately, so the graph is not
/// a snapshot, and a cycle in it may never have existed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Graph {
    /// The locks that have waiters, by name. Their wait queues are not limited to the first 64
    /// waiters.
    pub locks: BTreeMap<Vec<u8>, LockInfo>,
    /// The parties that are in a deadlock cycle.
    pub circles: BTreeSet<PartyId>,
    /// True if the graph was truncated because there are more waits than requested.
    pub is_cut: bool,
}

impl Locks {
    /// Builds the wait-for graph from at most `waits_max` waits and the locks that they wait for.
    pub fn graph(&self, waits_max: usize) -> Operation<Graph> {
        let inspector = self.clone();
        Operation::new(async move {
            // Ask for one wait more than the limit, to learn whether the graph is truncated.
            let waits = inspector.list().waits().first(waits_max.saturating_add(1)).await?;
            let is_cut = waits.len() > waits_max;

            let mut wait_queues: BTreeMap<Vec<u8>, Vec<Party>> = BTreeMap::new();
            for wait in waits.into_iter().take(waits_max) {
                wait_queues.entry(wait.name).or_default().push(wait.party);
            }

            // Read the awaited locks in batches. `show` sends its request at once, so the reads of
            // a batch run concurrently.
            let mut locks = BTreeMap::new();
            while !wait_queues.is_empty() {
                let batch = std::iter::from_fn(|| wait_queues.pop_first()).take(READS_AT_ONCE);
                let reads: Vec<_> =
                    batch.map(|(name, waiters)| (inspector.show(&name), name, waiters)).collect();
                for (read, name, waiters) in reads {
                    locks.insert(name, with_all_waiters(read.await?, waiters));
                }
            }

            // A lock's waiters may have left since the listing.
            locks.retain(|_, lock| !lock.line.is_empty());

            let cycles = cycles(&edges(&locks));
            Ok(Graph { locks, circles: cycles, is_cut })
        })
    }
}

impl Graph {
    /// Merges each client's transactions into one party. This can reveal a cycle that exists only
    /// between clients, and not between transactions. The cluster does not break such a cycle,
    /// because another thread in one of those clients may still release its lock. If no thread
    /// does, the cycle lasts until a wait times out.
    #[must_use]
    pub fn by_client(mut self) -> Graph {
        for lock in self.locks.values_mut() {
            for party in lock.held.iter_mut().chain(&mut lock.line) {
                party.transaction = 0;
            }
        }
        Graph { circles: cycles(&edges(&self.locks)), ..self }
    }

    /// Returns the edges as (waiter, holder, lock name).
    pub fn waits(&self) -> impl Iterator<Item = (&Party, &Party, &[u8])> {
        self.locks.iter().flat_map(|(name, lock)| {
            let wait_queue = lock.line.iter();
            wait_queue.flat_map(move |waits| {
                let holders = lock.held.iter().filter(move |holds| holds.id() != waits.id());
                holders.map(move |holds| (waits, holds, &name[..]))
            })
        })
    }

    /// Returns whether the edge from a waiter to a holder is part of a deadlock cycle.
    pub fn is_in_cycle(&self, waits: &Party, holds: &Party) -> bool {
        let caught = |party: &Party| self.circles.contains(&party.id());
        caught(waits) && caught(holds) && is_needed(waits, holds)
    }

    /// Returns all holders and waiters in the graph.
    pub fn parties(&self) -> BTreeMap<PartyId, &Party> {
        let parties = self.locks.values().flat_map(|lock| lock.held.iter().chain(&lock.line));
        parties.map(|party| (party.id(), party)).collect()
    }

    /// Lays out the graph, returning a column and a row for each party. Where possible, a waiter is
    /// to the left of the holders that it waits for, and edges do not cross.
    pub fn layout(&self) -> BTreeMap<PartyId, (usize, usize)> {
        // A party's depth is the length of the longest chain of waits that starts at it, not
        // counting waits in a cycle, up to `LAYOUT_ROUNDS_MAX`. A party that waits for nobody has
        // depth 0.
        let mut depths: BTreeMap<PartyId, usize> =
            self.parties().keys().map(|node| (*node, 0)).collect();

        // Each round makes a waiter's depth exceed that of the holders it waits for. Edges in a
        // cycle are skipped, because the depths would never converge.
        for _ in 0..depths.len().min(LAYOUT_ROUNDS_MAX) {
            let before = depths.clone();
            for (waiter, holder, _) in self.waits() {
                if self.is_in_cycle(waiter, holder) {
                    continue;
                }
                let depth_min = before[&holder.id()] + 1;
                let depth = depths.get_mut(&waiter.id()).expect("every party has a depth");
                *depth = depth_min.max(*depth);
            }
            if depths == before {
                break;
            }
        }

        // The deepest waiters get column 0, on the left.
        let deepest = depths.values().copied().max().unwrap_or(0);
        let rows = self.rows(&depths);
        depths.into_iter().map(|(node, depth)| (node, (deepest - depth, rows[&node]))).collect()
    }

    /// Assigns rows in depth-first order. Each connected part gets rows of its own, and the waiters
    /// of one holder stay together, so the edges of a tree never cross.
    fn rows(&self, depths: &BTreeMap<PartyId, usize>) -> BTreeMap<PartyId, usize> {
        let neighbours = self.neighbours();
        let mut shallowest_first: Vec<PartyId> = depths.keys().copied().collect();
        shallowest_first.sort_by_key(|party| depths[party]);

        let mut grid = Grid { depths, rows: BTreeMap::new(), first_free_by_depth: BTreeMap::new() };
        for party in shallowest_first {
            if !grid.is_placed(party) {
                grid.place_connected_part(party, &neighbours);
            }
        }
        grid.rows
    }

    /// Maps each party to those that it waits for or that wait for it.
    fn neighbours(&self) -> BTreeMap<PartyId, BTreeSet<PartyId>> {
        let mut neighbours: BTreeMap<PartyId, BTreeSet<PartyId>> = BTreeMap::new();
        for (waiter, holder, _) in self.waits() {
            neighbours.entry(waiter.id()).or_default().insert(holder.id());
            neighbours.entry(holder.id()).or_default().insert(waiter.id());
        }
        neighbours
    }
}

/// A layout in progress. It has one column for each depth, which is filled from the top.
struct Grid<'a> {
    depths: &'a BTreeMap<PartyId, usize>,
    /// The row of each party that is placed so far.
    rows: BTreeMap<PartyId, usize>,
    /// The first free row in each depth's column.
    first_free_by_depth: BTreeMap<usize, usize>,
}

impl Grid<'_> {
    fn is_placed(&self, party: PartyId) -> bool {
        self.rows.contains_key(&party)
    }

    /// Places `root` and all parties connected to it, depth first, below the parties that are
    /// placed so far. No party is placed above the neighbour from which it was reached.
    fn place_connected_part(
        &mut self,
        root: PartyId,
        neighbours: &BTreeMap<PartyId, BTreeSet<PartyId>>,
    ) {
        let first_empty_row = self.first_free_by_depth.values().copied().max().unwrap_or(0);
        let mut pending = vec![(root, first_empty_row)];
        while let Some((party, row_min)) = pending.pop() {
            if self.is_placed(party) {
                continue;
            }
            let row = self.place(party, row_min);

            // Push the neighbours in reverse, so that they are popped in order.
            let adjacent = neighbours.get(&party).into_iter().flatten();
            pending.extend(adjacent.rev().map(|neighbour| (*neighbour, row)));
        }
    }

    /// Places a party in the first free row of its column, but not above `row_min`. Returns the
    /// row.
    fn place(&mut self, party: PartyId, row_min: usize) -> usize {
        let first_free = self.first_free_by_depth.entry(self.depths[&party]).or_insert(0);
        let row = row_min.max(*first_free);
        *first_free = row + 1;
        self.rows.insert(party, row);
        row
    }
}

/// Completes the wait queue in `seen` with the later waiters in `listed`. `seen` comes from
/// `Locks::show`, which returns only the first waiters. `listed` has the same lock's waiters from
/// `Locks::list`.
fn with_all_waiters(mut seen: LockInfo, mut listed: Vec<Party>) -> LockInfo {
    let last = seen.line.last().map_or(0, |last| last.number);
    listed.retain(|party| party.number > last);
    listed.sort_by_key(|party| party.number);
    listed.truncate((seen.waiters as usize).saturating_sub(seen.line.len()));
    seen.line.extend(listed);
    seen
}

/// Returns whether the waiter `waits` cannot proceed until the holder `holds` releases. This is
/// false for a semaphore, where any holder may return enough permits.
fn is_needed(waits: &Party, holds: &Party) -> bool {
    waits.weight == 0 || holds.weight == 0
}

/// Maps each waiter to the holders that it waits for, and each holder to the waiters that run
/// inside it.
fn edges(locks: &BTreeMap<Vec<u8>, LockInfo>) -> BTreeMap<PartyId, BTreeSet<PartyId>> {
    let mut edges: BTreeMap<PartyId, BTreeSet<PartyId>> = BTreeMap::new();
    for lock in locks.values() {
        for waits in &lock.line {
            let needed = lock.held.iter().filter(|holds| is_needed(waits, holds));
            let others = needed.map(Party::id).filter(|holds| *holds != waits.id());
            edges.entry(waits.id()).or_default().extend(others);
        }
    }

    let waiters = locks.values().flat_map(|lock| &lock.line);
    for inner in waiters.filter(|waiter| is_nested(waiter)) {
        let holders = locks.values().flat_map(|lock| &lock.held);
        for outer in holders.filter(|holder| is_inside(inner, holder)) {
            edges.entry(outer.id()).or_default().insert(inner.id());
        }
    }
    edges
}

/// Returns the parties that are on a cycle. Parties without an outgoing or an incoming edge are
/// pruned repeatedly, and the rest are checked one by one.
fn cycles(edges: &BTreeMap<PartyId, BTreeSet<PartyId>>) -> BTreeSet<PartyId> {
    let mut left: BTreeSet<PartyId> = edges.keys().copied().collect();
    loop {
        let awaited: BTreeSet<PartyId> =
            left.iter().flat_map(|node| &edges[node]).copied().collect();
        let waits = |node: &PartyId| edges[node].iter().any(|next| left.contains(next));
        let still: BTreeSet<PartyId> =
            left.iter().copied().filter(|node| waits(node) && awaited.contains(node)).collect();

        if still.len() == left.len() {
            // Check each remaining party, because one on a path between two cycles also survives
            // the pruning.
            return left.iter().copied().filter(|node| is_on_cycle(edges, &left, *node)).collect();
        }
        left = still;
    }
}

/// Returns true if `start` is on a cycle of the wait-for graph.
fn is_on_cycle(
    edges: &BTreeMap<PartyId, BTreeSet<PartyId>>,
    among: &BTreeSet<PartyId>,
    start: PartyId,
) -> bool {
    let mut seen = BTreeSet::new();
    let mut stack = vec![start];
    while let Some(node) = stack.pop() {
        for next in edges[&node].iter().copied().filter(|next| among.contains(next)) {
            if next == start {
                return true;
            }
            let is_new = seen.insert(next);
            if is_new {
                stack.push(next);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a wait-for graph with one exclusive lock for each (waiter, holder) pair.
    fn graph(waits: impl IntoIterator<Item = (u64, u64)>) -> Graph {
        let party = |owner| Party {
            owner,
            transaction: 0,
            number: 1,
            since: None,
            left: None,
            acquires: 0,
            weight: 0,
            mode: wire::message::LockMode::Exclusive,
            note: Vec::new(),
        };
        let lock = |(waiter, holder)| {
            let (held, wait_queue) = (vec![party(holder)], vec![party(waiter)]);
            let (closed, value) = Default::default();
            let seen = LockInfo {
                holders: 1,
                waiters: 1,
                permits: 0,
                taken: 0,
                closed,
                value,
                held,
                line: wait_queue,
            };
            (format!("{waiter}-{holder}").into_bytes(), seen)
        };
        Graph { locks: waits.into_iter().map(lock).collect(), ..Graph::default() }
    }

    #[test]
    fn independent_waits_each_get_a_row() {
        let places = graph((0..10).map(|n| (n, 100 - n))).layout();
        for n in 0..10 {
            let row = 9 - n as usize;
            assert_eq!((places[&(n, 0)], places[&(100 - n, 0)]), ((0, row), (1, row)));
        }
    }

    #[test]
    fn no_edges_of_a_forest_cross() {
        let mut rng = wire::random::Random::new(7);
        for _ in 0..100 {
            let mut owners: Vec<u64> = (0..14).collect();
            rng.shuffle(&mut owners);
            let waits: Vec<_> = (3..14).map(|n| (owners[n], owners[rng.usize(..n)])).collect();
            let places = graph(waits.clone()).layout();
            assert_eq!(places.values().collect::<BTreeSet<_>>().len(), places.len(), "{waits:?}");
            let edges = waits.iter().map(|(from, to)| (places[&(*from, 0)], places[&(*to, 0)]));
            for (a, b) in edges.clone().flat_map(|a| edges.clone().map(move |b| (a, b))) {
                let crosses = a.0.0 == b.0.0 && a.0.1 < b.0.1 && a.1.1 > b.1.1;
                assert!(!crosses, "{waits:?}");
            }
        }
    }

    #[test]
    fn parties_behind_or_between_cycles_are_not_in_one() {
        let waits = [(1, 2), (2, 1), (3, 1), (2, 4), (4, 5), (5, 6), (6, 5), (7, 8)];
        let mut edges: BTreeMap<PartyId, BTreeSet<PartyId>> = BTreeMap::new();
        for (from, to) in waits {
            edges.entry((from, 0)).or_default().insert((to, 0));
        }
        let found: Vec<u64> = cycles(&edges).into_iter().map(|node| node.0).collect();
        assert_eq!(found, [1, 2, 5, 6]);
    }
}
