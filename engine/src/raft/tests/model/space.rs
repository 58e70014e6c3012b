//! Interns node states and messages, and memoizes the effect of each input on a node state. A
//! cluster state is then a few numbers, and the production code runs only for new pairs of state
//! and input.

use super::Scope;
use super::check::History;
use super::key::{self, Quick, RENAMINGS};
use super::node::{Envelope, Input, Node, SLOTS};
use super::survivors;
use crate::ids::{Index, NodeId};
use crate::raft::role::Role;
use crate::raft::{Message, RoleName};
use std::collections::HashMap;
use std::hash::BuildHasherDefault;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use wire::peer;

pub type QuickMap<K, V> = HashMap<K, V, BuildHasherDefault<Quick>>;
pub type Hashes = [u64; RENAMINGS.len()];

/// The parts of a node's state that the invariant checks read.
#[derive(Clone, Debug)]
pub struct View {
    pub term: u8,
    pub role: RoleName,
    pub commit: u8,
    /// Term and payload of each entry.
    pub log: Vec<(u8, u8)>,
    /// The log that would survive a power failure.
    pub durable: Vec<(u8, u8)>,
    pub durable_term: u8,
    /// The number of write batches that have not been synced to disk.
    pub pending: u8,
    /// The number of voters according to the node's log. The voters are the nodes with the lowest
    /// indexes.
    pub voters: u8,
    /// A score of how far the node has advanced, which rarely falls except in a crash. It decides
    /// only the order in which states are searched.
    pub progress: u32,
    granted: [bool; SLOTS],
    matched: [u64; SLOTS],
}

impl View {
    pub fn leads(&self) -> bool {
        self.role == RoleName::Leader
    }
}

/// The node's state after an input, and the messages that it sent.
pub struct Outcome {
    pub node: u32,
    pub sent: Vec<u16>,
}

/// The panic message of a failed assertion in the production code.
pub type Failed = Rc<str>;
type Done = Result<Rc<Outcome>, Failed>;

struct Known {
    node: Node,
    hashes: Hashes,
    view: View,
}

pub struct Space {
    scope: Scope,
    nodes: Vec<Known>,
    by_hash: QuickMap<u64, u32>,
    envelopes: Vec<Envelope>,
    /// For each message id, the ids of the messages that result from each permutation of the node
    /// ids in `RENAMINGS`.
    renamed: Vec<[u16; RENAMINGS.len()]>,
    by_key: HashMap<String, u16>,
    by_envelope: HashMap<Envelope, u16>,
    done: QuickMap<(u32, Input), Done>,
    dead: QuickMap<(u32, u16), bool>,
}

impl Space {
    pub fn new(scope: Scope) -> Space {
        Space {
            scope,
            nodes: Vec::new(),
            by_hash: QuickMap::default(),
            envelopes: Vec::new(),
            renamed: Vec::new(),
            by_key: HashMap::new(),
            by_envelope: HashMap::new(),
            done: QuickMap::default(),
            dead: QuickMap::default(),
        }
    }

    /// Builds the initial state. If the scope has a learner, node 1 already leads term 1, and all
    /// nodes know that its first entry is committed.
    pub fn initial_state(&mut self) -> ([u32; SLOTS], History) {
        let mut nodes: [Node; SLOTS] =
            core::array::from_fn(|slot| Node::new(NodeId(slot as u32 + 1), self.scope));
        let empty = view_of(&nodes[0]);
        if self.scope.learner {
            survivors::run(&mut nodes, 0, Input::Timeout);
            survivors::run(&mut nodes, 0, Input::Beat);
        }
        let (nodes, mut history) = (nodes.map(|node| self.intern(node)), History::default());
        history.on_step(0, &empty, self.view(nodes[0])).expect("a first election breaks nothing");
        (nodes, history)
    }

    pub fn node(&self, node: u32) -> &Node {
        &self.nodes[node as usize].node
    }

    pub fn view(&self, node: u32) -> &View {
        &self.nodes[node as usize].view
    }

    pub fn hashes(&self, node: u32) -> &Hashes {
        &self.nodes[node as usize].hashes
    }

    pub fn envelope(&self, envelope: u16) -> &Envelope {
        &self.envelopes[envelope as usize]
    }

    /// Returns a message's id after the node ids are permuted by `RENAMINGS[renaming]`. Messages
    /// that are equal after the permutation get the same id.
    pub fn renamed(&self, envelope: u16, renaming: usize) -> u16 {
        self.renamed[envelope as usize][renaming]
    }

    /// The numbers of distinct node states, distinct messages and memoized replica steps.
    pub fn counts(&self) -> (usize, usize, usize) {
        (self.nodes.len(), self.envelopes.len(), self.done.len())
    }

    /// Applies an input to a node state, or returns the memoized outcome.
    pub fn step(&mut self, node: u32, input: Input) -> Done {
        if let Some(done) = self.done.get(&(node, input)) {
            return done.clone();
        }
        let mut next = self.nodes[node as usize].node.clone();
        let envelope = match input {
            Input::Deliver(envelope) => Some(&self.envelopes[envelope as usize]),
            _ => None,
        };
        let run = catch_unwind(AssertUnwindSafe(|| {
            let mut sent = Vec::new();
            next.step(input, envelope, &mut sent);
            (next, sent)
        }));
        let done = match run {
            Ok((next, sent)) => {
                let sent = sent.into_iter().map(|l| self.intern_envelope(l)).collect();
                Ok(Rc::new(Outcome { node: self.intern(next), sent }))
            }
            Err(panic) => Err(words(&*panic).into()),
        };
        self.done.insert((node, input), done.clone());
        done
    }

    /// True if a message can never again affect its receiver, whose state is `node`.
    pub fn is_dead(&mut self, envelope: u16, node: u32) -> bool {
        if let Some(dead) = self.dead.get(&(node, envelope)) {
            return *dead;
        }
        let dead = self.is_stale(envelope, node)
            || is_obsolete_reply(&self.envelopes[envelope as usize], self.view(node));
        self.dead.insert((node, envelope), dead);
        dead
    }

    /// True if a vote or append request can be dropped from the network: its term is below the
    /// receiver's durable term, and a trial delivery leaves the receiver unchanged. The receiver
    /// would reply with its newer term, but the model omits that reply.
    fn is_stale(&mut self, envelope: u16, node: u32) -> bool {
        let Envelope { packet, .. } = &self.envelopes[envelope as usize];
        let term = match packet.decode() {
            Message::Vote(m) => m.term,
            Message::Append(m) => m.term,
            _ => return false,
        };
        let left = term < u64::from(self.view(node).durable_term);
        left && self.step(node, Input::Deliver(envelope)).is_ok_and(|done| done.node == node)
    }

    fn intern(&mut self, node: Node) -> u32 {
        let hash = key::hash(&key::node(&node, &RENAMINGS[0]));
        if let Some(known) = self.by_hash.get(&hash) {
            return *known;
        }
        let hashes = RENAMINGS.map(|to| key::hash(&key::node(&node, &to)));
        let view = view_of(&node);
        let number = u32::try_from(self.nodes.len()).expect("few enough to be numbered");
        self.nodes.push(Known { node, hashes, view });
        self.by_hash.insert(hash, number);
        number
    }

    fn intern_envelope(&mut self, envelope: Envelope) -> u16 {
        if let Some(known) = self.by_envelope.get(&envelope) {
            return *known;
        }
        let number = u16::try_from(self.envelopes.len()).expect("few enough to be numbered");
        self.renamed.push(RENAMINGS.map(|to| {
            let next = u16::try_from(self.by_key.len()).expect("few enough to be numbered");
            *self.by_key.entry(key::envelope(&envelope, &to)).or_insert(next)
        }));
        self.envelopes.push(envelope.clone());
        self.by_envelope.insert(envelope, number);
        number
    }
}

fn words(panic: &(dyn core::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).into())).unwrap_or_default()
}

fn view_of(node: &Node) -> View {
    let raft = &node.raft;
    let restored = node.restored();
    let (durable, durable_term) = key::remembered(&restored);
    let mut view = View {
        term: raft.term().0 as u8,
        role: raft.role(),
        commit: raft.commit().0 as u8,
        log: key::entries(raft.log()),
        durable,
        durable_term,
        pending: node.batches.len() as u8,
        voters: raft.configuration().voters().count() as u8,
        progress: 0,
        granted: [false; SLOTS],
        matched: [0; SLOTS],
    };
    if let Role::Candidate(candidate) = &raft.role {
        view.granted = key::slots(candidate.tally.granted, &RENAMINGS[0]);
    }
    for follower in raft.progress() {
        let Index(matched) = follower.matched;
        view.matched[follower.node.0 as usize - 1] = matched;
    }
    view.progress = progress(node, &view);
    view
}

fn progress(node: &Node, view: &View) -> u32 {
    let role = match &node.raft.role {
        Role::Follower(it) if it.leader.is_some() => 8 + it.last_matching.0 + it.acknowledged.0,
        Role::Follower(_) | Role::PreCandidate(_) => 0,
        Role::Candidate(_) => view.granted.iter().filter(|granted| **granted).count() as u64,
        Role::Leader(_) => 8 + view.matched.iter().sum::<u64>(),
    };
    let of_log = |log: &[(u8, u8)]| log.last().map_or(0, |e| 8 * u32::from(e.0)) + log.len() as u32;
    let terms = 64 * u32::from(view.term) + u32::from(view.durable_term);
    let rest = u32::from(view.commit) + u32::from(node.raft.vote.is_some()) + role as u32;
    terms + of_log(&view.log) + of_log(&view.durable) + rest
}

/// True if a reply can never again affect its receiver, whose state is `view`. The reply's term
/// must not exceed the receiver's durable term, and one of these must hold:
/// - The receiver is not the candidate or leader of that term. It cannot return to that role,
///   because a durable term never falls and a node campaigns once per term.
/// - The reply refuses a vote, or grants one that is already counted.
/// - The reply acknowledges less than the leader already knows of.
fn is_obsolete_reply(envelope: &Envelope, view: &View) -> bool {
    let from = envelope.from.0 as usize - 1;
    let body = &envelope.packet.body;
    match envelope.packet.kind {
        peer::VoteReply::KIND => {
            let m = peer::VoteReply::decode(body).expect("an answer");
            let (term, durable) = (m.term, u64::from(view.durable_term));
            let asks = view.role == RoleName::Candidate && u64::from(view.term) == term;
            let counted = view.granted[from];
            term <= durable && (m.granted == 0 || !asks || counted)
        }
        peer::AppendReply::KIND => {
            let m = peer::AppendReply::decode(body).expect("an answer");
            let (term, durable) = (m.term, u64::from(view.durable_term));
            let leads = view.leads() && u64::from(view.term) == term;
            // An acknowledgement below the leader's match index is redundant. The reply that raised
            // the match index is still in the model's network, and can be delivered again in place
            // of this one.
            let surpassed = m.reject == 0 && m.index < view.matched[from];
            term <= durable && (!leads || surpassed)
        }
        _ => false,
    }
}
