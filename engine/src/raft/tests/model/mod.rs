//! A model checker that runs the production code through every state that three voters and a
//! learner can reach within small limits on terms, commands and crashes (a `Scope`).
//!
//! # How it works
//!
//! *A state* consists of the nodes (each with its replica, its durable records and its unsynced
//! ones), all messages ever sent, and a history of elections and commits. [`explore`] visits every
//! state, but skips a state if another has the same nodes and history and a superset of its
//! messages.
//!
//! *The network* keeps every message. Each may arrive at any later time, any number of times, or
//! never. That models loss, duplication and reordering.
//!
//! *The disk* makes batches durable one by one, at any time, and a power failure loses the rest. An
//! unsynced write that survives needs no step of its own: it equals a sync whose resulting messages
//! never arrive. Likewise, a node that is down equals one that receives nothing.
//!
//! *Time* is abstracted away ([`node`]): any election timeout may expire at any time, there is no
//! leader stickiness, and pre-votes are always granted. That allows more than reality does, so
//! elections must be safe without clocks. The lease depends on clocks, and is not checked here.
//!
//! *Membership.* A scope with a learner begins with an established leader. Any leader may promote
//! or remove the learner. The learner may campaign whenever its log is not empty. In every state,
//! the other nodes must elect a leader after the loss of any one node ([`survivors`]).
//!
//! *Reductions.* Node states and messages are interned, and each step of a replica is computed once
//! ([`space`]). States that differ only in node ids are merged ([`key`]). A reply that can never
//! affect its receiver again is dropped. For example, a vote for a campaign that has ended is
//! useless, because a node campaigns once per term and its durable term never falls. A request is
//! dropped too if its term is below the receiver's durable term and the receiver ignores it. A
//! scope may limit the number of steps. States are compared by a 64-bit hash. Among ten million,
//! the probability of any collision is about 1 in 400,000.
//!
//! # Not modelled
//!
//! The reply that tells a deposed leader of a newer term (it still learns the term from other
//! messages), snapshots, leadership transfer, adding a node, removing an initial member, reads,
//! broken links, and several messages in one iteration. The simulations cover these.
//!
//! # Why not a library
//!
//! These scopes fit in memory only because a state is a few numbers and symmetric states are
//! merged. A library such as stateright would replace only the short loop in [`explore`].

mod check;
mod explore;
mod key;
mod node;
mod play;
mod space;
mod survivors;

use explore::{Explorer, Report};

/// The number of entries that one append message carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Batch {
    One,
    All,
}

/// The disk model, which determines when a write becomes durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disks {
    /// A write is durable immediately.
    Immediate,
    /// A write becomes durable at any later time.
    Slow,
}

/// The heartbeats that a leader may send: only its first, or any number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Beats {
    First,
    Any,
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    pub terms: u8,
    pub commands: u8,
    pub crashes: u8,
    /// True if a fourth node takes part as a learner. The search then checks that the group
    /// recovers from the loss of any one node.
    pub learner: bool,
    /// The maximum number of promotions and removals of the learner.
    pub changes: u8,
    pub batch: Batch,
    pub disks: Disks,
    pub beats: Beats,
    /// The maximum number of steps.
    pub depth: u32,
}

impl Scope {
    /// Parses a scope such as "2 1 1 11 slow beats". The four numbers limit the terms, commands,
    /// crashes and steps (0 steps = unlimited). Any of these words may follow:
    /// - "one": each append message carries one entry.
    /// - "slow": writes become durable at any later time.
    /// - "beats": a leader may send any number of heartbeats.
    /// - "learner": a fourth node takes part as a learner.
    /// - "change": allows one membership change. It may be repeated.
    fn parse(text: &str) -> Scope {
        let words: Vec<&str> = text.split_whitespace().collect();
        let number = |at: usize| words[at].parse::<u32>().expect("a number");
        let depth = number(3);
        let says = |word: &str| words.contains(&word);
        assert!(!(says("learner") && says("slow")), "a scope with a learner has immediate disks");
        Scope {
            learner: says("learner"),
            changes: words.iter().filter(|word| **word == "change").count() as u8,
            terms: number(0) as u8,
            commands: number(1) as u8,
            crashes: number(2) as u8,
            depth: if depth == 0 { u32::MAX } else { depth },
            batch: if says("one") { Batch::One } else { Batch::All },
            disks: if says("slow") { Disks::Slow } else { Disks::Immediate },
            beats: if says("beats") { Beats::Any } else { Beats::First },
        }
    }

    /// The number of nodes that take part.
    fn nodes(&self) -> usize {
        node::VOTERS + usize::from(self.learner)
    }

    /// True if the scope limits the number of steps.
    fn is_limited(&self) -> bool {
        self.depth < u32::MAX
    }
}

impl core::fmt::Display for Scope {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let Scope { terms, commands, crashes, learner, changes, batch, disks, beats, .. } = self;
        write!(f, "3 voters, {terms} terms, {commands} commands, {crashes} crashes, ")?;
        if *learner {
            write!(f, "a learner, {changes} changes of members, ")?;
        }
        f.write_str(if *batch == Batch::One { "one entry a message, " } else { "" })?;
        f.write_str(if *disks == Disks::Slow { "slow disks, " } else { "immediate disks, " })?;
        f.write_str(if *beats == Beats::Any { "heartbeats" } else { "no heartbeats" })
    }
}

fn explore(scope: Scope, states_max: usize) -> Report {
    let began = std::time::Instant::now();
    let mut report = Explorer::new(scope).run(states_max);
    print!("{}", play::describe_report(&scope, &mut report));
    println!("took {:.1} s\n", began.elapsed().as_secs_f64());
    report
}

fn prove(scopes: &[&str], states_max: usize) -> explore::Seen {
    let mut seen = explore::Seen::default();
    for text in scopes {
        let report = explore(Scope::parse(text), states_max);
        assert!(report.violation.is_none(), "a promise is broken");
        assert!(report.complete, "the scope is too large");
        seen = seen.and(report.seen);
    }
    seen
}

/// Search bounds small enough for a debug build to explore within seconds.
const SMALL: &[&str] =
    &["1 0 1 0 slow", "1 1 1 13", "2 0 0 0", "2 1 1 11 slow beats", "2 0 0 8 learner change"];
/// The search bounds that `make model` explores.
const LARGE: &[&str] = &[
    "1 1 1 0 slow",
    "2 0 1 0",
    "3 0 0 0",
    "2 1 0 0",
    "2 0 0 0 learner change",
    "2 1 1 11 slow beats",
];

#[test]
fn no_state_of_a_small_scope_breaks_a_promise() {
    let seen = prove(SMALL, 2_000_000);
    assert!(seen.elections > 0 && seen.commits > 0, "the model says nothing");
    assert!(seen.command_commits > 0 && seen.losses > 0 && seen.two_leaders > 0);
    assert!(seen.overwrites > 0, "no leader cuts another's entry");
    assert!(seen.changes > 0 && seen.learner_elections > 0 && seen.learner_rescues > 0);
}

/// Run by `make model`. Set, for example, `SCOPE="2 1 1 12 slow"` to explore only that scope.
#[test]
#[ignore = "takes minutes: make model"]
fn no_state_of_a_large_scope_breaks_a_promise() {
    let states_max = std::env::var("STATES").ok().and_then(|n| n.parse().ok());
    let states_max = states_max.unwrap_or(40_000_000);
    match std::env::var("SCOPE") {
        Ok(scope) if !scope.is_empty() => drop(prove(&[&scope], states_max)),
        _ => {
            let seen = prove(LARGE, states_max);
            assert!(
                seen.older_commits > 0,
                "no entry of an older term is committed by one after it"
            );
        }
    }
}
