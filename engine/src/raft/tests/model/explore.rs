//! The model checker's search through all reachable states.
//!
//! State A *covers* state B if they have the same nodes and history, and A has all of B's messages
//! in flight. Any message may be lost, so A can reach everything that B can. The search therefore
//! skips covered states.
//!
//! To find the covering states early, the search takes states in ascending order of their progress
//! score, which estimates how far their nodes have advanced. Among equal scores, it takes the state
//! with the most messages first. If the `Scope` limits the number of steps, the search is
//! breadth-first instead.

use super::check::{self, History};
use super::key::{MEMBERS, RENAMINGS, mix};
use super::node::{Input, SLOTS, VOTERS};
use super::space::{Hashes, Outcome, QuickMap, Space};
use super::survivors::Survivors;
use super::{Beats, Scope};
use std::collections::BTreeMap;

/// The amount that a crash adds to a state's progress score. The search expands states with lower
/// scores first. A crash loses unsynced state, which would lower the score. This amount outweighs
/// any such loss, so the state after a crash is ordered after the state before it.
const CRASH_PROGRESS: u32 = 1 << 12;

/// A state of the whole cluster.
struct State {
    number: u32,
    /// The number of steps from the initial state.
    depth: u32,
    nodes: [u32; SLOTS],
    /// The sent messages that can still have an effect, sorted. Each may arrive at any time,
    /// repeatedly or never.
    net: Box<[u16]>,
    history: History,
}

/// An input, and the slot of the node that gets it.
#[derive(Clone, Copy, Debug)]
pub struct Action {
    pub slot: u8,
    pub input: Input,
}

/// Counts the interesting cases that the search has reached. Tests assert that the counts are
/// positive, because a search that never reaches these cases proves nothing.
#[derive(Clone, Copy, Default, Debug)]
pub struct Seen {
    pub elections: u64,
    pub commits: u64,
    pub command_commits: u64,
    /// Counts commits that include an entry from an earlier term.
    pub older_commits: u64,
    /// Counts overwrites of an entry by a later leader's entry.
    pub overwrites: u64,
    /// Counts power failures that lost unsynced records.
    pub losses: u64,
    /// Counts states in which two nodes lead, in different terms.
    pub two_leaders: u64,
    /// Counts committed membership changes.
    pub changes: u64,
    /// Counts elections that the learner won.
    pub learner_elections: u64,
    /// Counts node losses after which the survivors had to elect the learner before they could
    /// elect a voter.
    pub learner_rescues: u64,
}

impl Seen {
    pub fn and(self, other: Seen) -> Seen {
        Seen {
            elections: self.elections + other.elections,
            commits: self.commits + other.commits,
            command_commits: self.command_commits + other.command_commits,
            older_commits: self.older_commits + other.older_commits,
            overwrites: self.overwrites + other.overwrites,
            losses: self.losses + other.losses,
            two_leaders: self.two_leaders + other.two_leaders,
            changes: self.changes + other.changes,
            learner_elections: self.learner_elections + other.learner_elections,
            learner_rescues: self.learner_rescues + other.learner_rescues,
        }
    }
}

/// The result of the model checker's state-space search.
pub struct Report {
    pub states: u64,
    pub steps: u64,
    pub depth: u32,
    /// True if every state within the scope was visited.
    pub complete: bool,
    /// True if the scope's step limit left states unexplored.
    pub cut: bool,
    pub seen: Seen,
    pub violation: Option<Violation>,
    pub space: Space,
}

/// A broken invariant, and the actions that lead to it.
pub struct Violation {
    pub what: String,
    pub play: Vec<Action>,
}

/// A state's number, and the sorted ids of its messages after the canonical renaming of nodes.
type Net = (u32, Box<[u16]>);

pub struct Explorer {
    scope: Scope,
    space: Space,
    /// The visited states that no other state covers (see `visit`), keyed by the fingerprint of
    /// their nodes and history.
    visited: QuickMap<u64, Vec<Net>>,
    /// Maps each state's number to its predecessor's number and the action that led from there.
    reached: Vec<(u32, Action)>,
    /// For each state number, true if a later state covers that state: it has the same nodes and
    /// history, and a superset of the messages in flight.
    covered: Vec<bool>,
    /// The states that remain to be expanded. They are ordered by ascending progress score (or
    /// depth, if the number of steps is limited), and then by descending number of messages.
    next: BTreeMap<(u32, usize), Vec<State>>,
    survivors: Survivors,
    steps: u64,
    seen: Seen,
}

impl Explorer {
    pub fn new(scope: Scope) -> Explorer {
        Explorer {
            scope,
            space: Space::new(scope),
            visited: QuickMap::default(),
            reached: Vec::new(),
            covered: Vec::new(),
            next: BTreeMap::new(),
            survivors: Survivors::default(),
            steps: 0,
            seen: Seen::default(),
        }
    }

    /// Visits every state within the scope's bounds, stopping early after `states_max` states.
    pub fn run(mut self, states_max: usize) -> Report {
        let (nodes, history) = self.space.initial_state();
        let initial_state = State { number: 0, depth: 0, nodes, net: Box::new([]), history };
        self.visit(&initial_state);
        self.enqueue(initial_state, (0, Action { slot: 0, input: Input::Sync }));
        let (mut depth, mut cut, mut violation) = (0, false, None);
        while violation.is_none()
            && self.reached.len() <= states_max
            && let Some(state) = self.dequeue()
        {
            depth = depth.max(state.depth);
            if state.depth == self.scope.depth {
                cut = true;
            } else {
                violation = self.expand(&state).err();
            }
        }
        Report {
            states: self.reached.len() as u64,
            steps: self.steps,
            depth,
            complete: violation.is_none() && self.next.is_empty(),
            cut,
            seen: Seen { learner_rescues: self.survivors.by_learner, ..self.seen },
            violation,
            space: self.space,
        }
    }

    fn enqueue(&mut self, state: State, reached: (u32, Action)) {
        self.reached.push(reached);
        self.covered.push(false);
        let progress = state.nodes.iter().map(|node| self.space.view(*node).progress).sum::<u32>();
        let progress = progress + CRASH_PROGRESS * u32::from(state.history.crashes);
        let rank = if self.scope.is_limited() { state.depth } else { progress };
        self.next.entry((rank, usize::MAX - state.net.len())).or_default().push(state);
    }

    fn dequeue(&mut self) -> Option<State> {
        let mut first = self.next.first_entry()?;
        let state = first.get_mut().pop();
        if first.get().is_empty() {
            first.remove();
        }
        state
    }

    fn expand(&mut self, state: &State) -> Result<(), Violation> {
        // Skip this state if another covers it, that is, differs only by having more messages in
        // flight. If the `Scope` limits the number of steps, skip nothing: the covering state may
        // have fewer steps left, and so reach fewer states.
        let is_covered =
            |it: &Explorer| it.covered[state.number as usize] && !it.scope.is_limited();
        if is_covered(self) {
            return Ok(());
        }
        for action in self.actions(state) {
            if is_covered(self) {
                break;
            }
            self.steps += 1;
            if let Err(what) = self.take(state, action) {
                let mut play = vec![action];
                let mut at = state.number;
                while at != 0 {
                    let (before, action) = self.reached[at as usize];
                    play.push(action);
                    at = before;
                }
                play.reverse();
                return Err(Violation { what, play });
            }
        }
        Ok(())
    }

    /// Returns all possible next actions, starting with those that leave their node unchanged. If
    /// one of those sends a new message, the resulting state can reach everything that `state` can.
    /// `expand` then skips the remaining actions of `state`.
    fn actions(&mut self, state: &State) -> Vec<Action> {
        let mut actions = Vec::with_capacity(state.net.len() + 12);
        for (slot, node) in state.nodes.iter().enumerate().take(self.scope.nodes()) {
            let view = self.space.view(*node);
            let mut may = |when: bool, input| {
                actions.extend(when.then_some(Action { slot: slot as u8, input }));
            };
            let proposed = state.history.proposed;
            may(view.pending > 0, Input::Sync);
            may(view.term < self.scope.terms, Input::Campaign);
            may(view.leads() && self.scope.beats == Beats::Any, Input::Beat);
            let proposes = view.leads() && proposed < self.scope.commands;
            may(proposes, Input::Propose(proposed + 1));
            let changes = view.leads() && state.history.changes < self.scope.changes;
            may(changes, Input::Promote);
            may(changes, Input::Remove);
            may(state.history.crashes < self.scope.crashes, Input::Crash);
        }
        actions.extend(state.net.iter().map(|envelope| {
            let to = self.space.envelope(*envelope).to;
            Action { slot: to.0 as u8 - 1, input: Input::Deliver(*envelope) }
        }));
        actions.sort_by_cached_key(|action| {
            let node = state.nodes[usize::from(action.slot)];
            self.space.step(node, action.input).is_ok_and(|outcome| outcome.node != node)
        });
        actions
    }

    fn take(&mut self, state: &State, action: Action) -> Result<(), String> {
        let slot = usize::from(action.slot);
        let before = state.nodes[slot];
        let outcome = self
            .space
            .step(before, action.input)
            .map_err(|failed| format!("an assertion of {} fails: {failed}", slot + 1))?;
        let same = outcome.node == before && outcome.sent.iter().all(|l| state.net.contains(l));
        if same {
            return Ok(());
        }
        let mut next = State {
            number: u32::try_from(self.reached.len()).expect("few enough to be numbered"),
            depth: state.depth + 1,
            nodes: state.nodes,
            net: Box::new([]),
            history: state.history,
        };
        next.nodes[slot] = outcome.node;
        next.history.proposed += u8::from(matches!(action.input, Input::Propose(_)));
        next.history.crashes += u8::from(action.input == Input::Crash);
        next.history.changes += u8::from(matches!(action.input, Input::Promote | Input::Remove));
        let (old, new) = (self.space.view(before), self.space.view(outcome.node));
        next.history.on_step(slot, old, new)?;
        next.net = self.net(state, slot, &next.nodes, &outcome);
        if !self.visit(&next) {
            return Ok(());
        }
        check::holds(&next.history, next.nodes.map(|n| self.space.view(n)))?;
        if self.scope.learner {
            self.survivors.recover(&self.space, next.nodes)?;
        }
        self.see(state, &next, action);
        self.enqueue(next, (state.number, action));
        Ok(())
    }

    /// Records a state, and marks the earlier states that it covers: those with the same
    /// fingerprint and a subset of its in-flight messages. Returns false if an earlier state covers
    /// the new one.
    fn visit(&mut self, state: &State) -> bool {
        let (fingerprint, renaming) = self.fingerprint(state);
        let mut net: Box<[u16]> =
            state.net.iter().map(|envelope| self.space.renamed(*envelope, renaming)).collect();
        net.sort_unstable();
        let known = self.visited.entry(fingerprint).or_default();
        if known.iter().any(|(_, other)| is_subset(&net, other)) {
            return false;
        }
        for (number, _) in known.extract_if(.., |(_, other)| is_subset(other, &net)) {
            self.covered[number as usize] = true;
        }
        known.reserve_exact(1);
        known.push((state.number, net));
        true
    }

    /// Returns the messages that are in flight after the node in `slot` takes a step.
    fn net(&mut self, state: &State, slot: usize, nodes: &[u32], outcome: &Outcome) -> Box<[u16]> {
        let mut net = Vec::with_capacity(state.net.len() + outcome.sent.len());
        for envelope in &state.net {
            let to = self.space.envelope(*envelope).to.0 as usize - 1;
            if to != slot || !self.space.is_dead(*envelope, nodes[slot]) {
                net.push(*envelope);
            }
        }
        for envelope in &outcome.sent {
            let to = self.space.envelope(*envelope).to.0 as usize - 1;
            if !net.contains(envelope) && !self.space.is_dead(*envelope, nodes[to]) {
                net.push(*envelope);
            }
        }
        net.into_boxed_slice()
    }

    /// Hashes the nodes and the history under each permutation of node ids, so that symmetric
    /// states get the same result. Returns the smallest hash, and the index of its permutation in
    /// `RENAMINGS`.
    fn fingerprint(&self, state: &State) -> (u64, usize) {
        let mut all: Hashes = [0; RENAMINGS.len()];
        for node in state.nodes {
            for (sum, hash) in all.iter_mut().zip(self.space.hashes(node)) {
                *sum ^= hash;
            }
        }
        let history = &state.history;
        let counts =
            u32::from_be_bytes([0, history.proposed, history.crashes, history.changes]).into();
        let committed_log = history.committed_log().iter().zip(history.counted());
        let common = committed_log.fold(counts, |sum, ((term, payload), counted)| {
            mix(sum, u64::from(u32::from_be_bytes([0, *term, *payload, *counted])))
        });
        let named = all.iter().zip(RENAMINGS).map(|(sum, to)| {
            history.elected.iter().fold(mix(*sum, common), |sum, slot| {
                mix(sum, slot.checked_sub(1).map_or(9, |slot| u64::from(to[usize::from(slot)])))
            })
        });
        named.zip(0..).min().expect("there is a renaming")
    }

    fn see(&mut self, before: &State, after: &State, action: Action) {
        let slot = usize::from(action.slot);
        let (old, new) = (self.space.view(before.nodes[slot]), self.space.view(after.nodes[slot]));
        let committed = &after.history.committed_log()[before.history.committed_log().len()..];
        let count = |seen: &mut u64, when: bool| *seen += u64::from(when);
        let (seen, crash) = (&mut self.seen, action.input == Input::Crash);
        count(&mut seen.elections, after.history.elected != before.history.elected);
        count(&mut seen.commits, !committed.is_empty());
        count(&mut seen.command_commits, committed.iter().any(|e| (1..MEMBERS).contains(&e.1)));
        let founded = !before.history.committed_log().is_empty();
        count(&mut seen.changes, founded && committed.iter().any(|e| e.1 >= MEMBERS));
        let learns = slot >= VOTERS && usize::from(new.voters) == VOTERS;
        count(
            &mut seen.learner_elections,
            learns && after.history.elected != before.history.elected,
        );
        count(&mut seen.older_commits, committed.iter().any(|e| e.0 < new.term));
        count(&mut seen.overwrites, !crash && !new.log.starts_with(&old.log));
        count(&mut seen.losses, crash && old.pending > 0);
        let leaders = after.nodes.iter().filter(|n| self.space.view(**n).leads()).count();
        count(&mut seen.two_leaders, leaders > 1);
    }
}

/// Returns true if every element of `some` is in `all`. Both slices must be in ascending order.
fn is_subset(some: &[u16], all: &[u16]) -> bool {
    let mut rest = all.iter();
    some.len() <= all.len() && some.iter().all(|one| rest.find(|other| *other >= one) == Some(one))
}
