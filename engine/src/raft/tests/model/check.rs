//! The invariants of every state, and the history that is needed to check them.

use super::node::{SLOTS, VOTERS};
use super::space::View;

pub const TERMS_MAX: usize = 4;
pub const COMMITTED_MAX: usize = 6;

/// The facts about the path to a state that are needed to check the invariants, and to enforce the
/// search limits in `Scope`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct History {
    pub proposed: u8,
    pub crashes: u8,
    pub changes: u8,
    /// The node id of each term's leader; 0 = none.
    pub elected: [u8; TERMS_MAX],
    /// The committed entries in order, as term and payload.
    committed_log: [(u8, u8); COMMITTED_MAX],
    /// The term in which each entry of `committed_log` was committed.
    counted: [u8; COMMITTED_MAX],
    committed: u8,
}

impl History {
    pub fn committed_log(&self) -> &[(u8, u8)] {
        &self.committed_log[..usize::from(self.committed)]
    }

    /// The term in which each committed entry was committed.
    pub fn counted(&self) -> &[u8] {
        &self.counted[..usize::from(self.committed)]
    }

    /// Records and checks a step of the node in `slot`.
    pub fn on_step(&mut self, slot: usize, before: &View, after: &View) -> Result<(), String> {
        let name = slot + 1;
        if after.leads() && !(before.leads() && before.term == after.term) {
            let elected = &mut self.elected[usize::from(after.term)];
            if *elected != 0 {
                return Err(format!(
                    "{elected} and then {name} are elected in term {}",
                    after.term
                ));
            }
            *elected = name as u8;
            // Check that the new leader has the entries committed in earlier terms. It may lack
            // those of later terms, because delayed votes can elect it after a later term has
            // begun.
            let before = self.counted().iter().take_while(|c| **c < after.term).count();
            if !after.log.starts_with(&self.committed_log()[..before]) {
                return Err(format!(
                    "{name} leads term {} and lacks what is committed",
                    after.term
                ));
            }
        }
        // Record the entries that a leader committed in this step. The node need not lead any more:
        // a leader that is not a voter commits and steps down in the same step.
        let led = after.leads() || before.leads() && before.term == after.term;
        if led && after.commit > self.committed {
            self.commit(name, after)?;
        }
        let known = after.commit.min(self.committed);
        if after.commit > known {
            return Err(format!("{name} commits {}, which no leader did", after.commit));
        }
        let known = usize::from(known);
        if after.log[..known] != self.committed_log[..known] {
            return Err(format!("{name} commits something else than was committed"));
        }
        Ok(())
    }

    fn commit(&mut self, name: usize, leader: &View) -> Result<(), String> {
        let (from, to) = (usize::from(self.committed), usize::from(leader.commit));
        if leader.log[to - 1].0 != leader.term {
            return Err(format!("{name} counts {to}, of an older term, as committed"));
        }
        self.committed_log[from..to].copy_from_slice(&leader.log[from..to]);
        self.counted[from..to].fill(leader.term);
        self.committed = leader.commit;
        Ok(())
    }
}

/// Checks the invariants of one state, independent of the step that led to it.
pub fn holds(history: &History, nodes: [&View; SLOTS]) -> Result<(), String> {
    durable_on_majority(history, nodes)?;
    for a in 0..SLOTS {
        for b in 0..a {
            logs_match(a, b, nodes)?;
        }
        cannot_win(history, a, nodes)?;
    }
    Ok(())
}

/// Checks that each committed entry is durable on two of the three initial voters. This must hold
/// even if the fourth node votes, because a quorum is then three of four, and so still includes two
/// initial voters.
fn durable_on_majority(history: &History, nodes: [&View; SLOTS]) -> Result<(), String> {
    let committed_log = history.committed_log();
    for upto in 1..=committed_log.len() {
        let has = |node: &&&View| node.durable.starts_with(&committed_log[..upto]);
        let there = nodes[..VOTERS].iter().filter(has).count();
        if there <= VOTERS / 2 {
            return Err(format!("{upto} is committed, and durable on {there} node(s)"));
        }
    }
    Ok(())
}

/// Checks log matching: if two logs have an entry with the same index and term, they are identical
/// up to that entry.
fn logs_match(a: usize, b: usize, nodes: [&View; SLOTS]) -> Result<(), String> {
    let (x, y) = (&nodes[a].log, &nodes[b].log);
    let agree = (0..x.len().min(y.len())).rev().find(|i| x[*i].0 == y[*i].0);
    match agree {
        Some(at) if x[..=at] != y[..=at] => {
            Err(format!("the logs of {} and {} agree at {} and not before", b + 1, a + 1, at + 1))
        }
        _ => Ok(()),
    }
}

/// Checks that the node at index `slot` cannot be elected if it lacks a committed entry. The voters
/// whose logs are no newer than its own, and that could thus vote for it, must not be a majority.
fn cannot_win(history: &History, slot: usize, nodes: [&View; SLOTS]) -> Result<(), String> {
    if nodes[slot].log.starts_with(history.committed_log()) {
        return Ok(());
    }
    let rank = |n: &View| (n.log.last().map_or(0, |e| e.0), n.log.len());
    let voters = &nodes[..usize::from(nodes[slot].voters)];
    let would = voters.iter().filter(|n| rank(n) <= rank(nodes[slot])).count();
    if would <= voters.len() / 2 {
        return Ok(());
    }
    Err(format!("{} lacks what is committed, and {would} nodes would vote for it", slot + 1))
}
