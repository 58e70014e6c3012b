//! The model checker's liveness check: after the loss of any one node, the surviving nodes elect a
//! leader that commits.
//!
//! The survivors run on a lossless network, with real pre-votes, and time out one at a time. The
//! check is skipped if survivors with the same roles, terms, votes and logs have already passed it.

use super::key::{self, Quick, mix};
use super::node::{Input, Node, SLOTS};
use super::space::Space;
use std::collections::{HashSet, VecDeque};
use std::hash::BuildHasherDefault;

/// The number of election timeouts that each surviving node is given, one per round. The worst case
/// needs three rounds. In the first, all nodes learn the highest term. The second elects the
/// learner, which has the newest log, and steps down after its first commit. The third elects a
/// voter.
const ROUNDS: usize = 3;

/// A cache of the sets of surviving nodes that are already known to elect a leader.
#[derive(Default)]
pub struct Survivors {
    tried: HashSet<u64, BuildHasherDefault<Quick>>,
    /// The hash of the role, term, vote and log of each interned node state.
    keys: Vec<u64>,
    /// The number of simulated node losses after which the learner was the first node to be
    /// elected.
    pub by_learner: u64,
}

impl Survivors {
    /// Checks that, whichever one of `nodes` is lost, the remaining nodes can elect a leader.
    pub fn recover(&mut self, space: &Space, nodes: [u32; SLOTS]) -> Result<(), String> {
        for number in self.keys.len()..space.counts().0 {
            self.keys.push(key_of(space.node(number as u32)));
        }
        for lost in 0..SLOTS {
            let others = || (0..SLOTS).filter(move |slot| *slot != lost).map(|slot| nodes[slot]);
            if self.tried.insert(others().fold(0, |sum, node| mix(sum, self.keys[node as usize]))) {
                let mut others: Vec<Node> = others().map(|node| space.node(node).clone()).collect();
                if !self.elect(&mut others) {
                    return Err(format!("without node {} nobody can be elected", lost + 1));
                }
            }
        }
        Ok(())
    }

    fn elect(&mut self, nodes: &mut [Node]) -> bool {
        for at in (0..ROUNDS).flat_map(|_| 0..SLOTS - 1) {
            let commits: Vec<_> = nodes.iter().map(|node| node.raft.commit()).collect();
            run(nodes, at, Input::Timeout);
            let raft = &nodes[at].raft;
            if raft.is_leader() && raft.is_voter() && raft.commit() == raft.last_index() {
                return true;
            }
            let led = |(node, before): (&Node, _)| {
                node.raft.vote == Some(node.id)
                    && node.raft.is_learner()
                    && node.raft.commit() > before
            };
            self.by_learner += u64::from(nodes.iter().zip(commits).any(led));
        }
        false
    }
}

fn key_of(node: &Node) -> u64 {
    let raft = &node.raft;
    let (log, role) = (key::entries(raft.log()), raft.role());
    key::hash(&format!("{:?}", (node.id, role, raft.term(), raft.vote, raft.commit(), log)))
}

/// Gives `input` to the node at index `at`, then delivers all resulting messages among `nodes` in
/// order.
pub fn run(nodes: &mut [Node], at: usize, input: Input) {
    let mut sent = Vec::new();
    nodes[at].step(input, None, &mut sent);
    let mut net = VecDeque::new();
    loop {
        net.extend(sent.drain(..));
        let Some(envelope) = net.pop_front() else { return };
        if let Some(node) = nodes.iter_mut().find(|node| node.id == envelope.to) {
            node.step(Input::Deliver(0), Some(&envelope), &mut sent);
        }
    }
}
