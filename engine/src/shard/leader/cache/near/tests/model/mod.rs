//! Model checking of near caches. It explores every state that a shard's leaders and their near caches (*agents*) can
//! reach within a small scope, and runs the production code of both sides.
//!
//! # Properties
//!
//! No near cache may serve an entry once any client may have seen a newer version of the key, or seen that the key is
//! gone. No write waits forever.
//!
//! At most one near cache may use a key as its owner. While one does, no cached entry of the key may be served, and the
//! shard does not return the key. Every read of a key returns its last write, including a write that was made in an
//! owner's memory, unless the key was removed as lost.
//!
//! # How it works
//!
//! *A state* consists of a leader (its [`Directory`](crate::shard::leader::cache::near::Directory), the tail of its
//! log, its waiting requests and its [`store`]), some near caches (each with its [`Copies`](client::core::Copies), and
//! as an [`owner`]), the messages between them, and the time. [`explore`] visits all states. After a violation it
//! searches again, breadth first, for a shortest trace.
//!
//! *The network* keeps every message (*letter*), and may deliver it at any later time, any number of times, or never.
//! That models loss, duplication and reordering at once.
//!
//! *Time* advances for all parties at once, in coarse ticks. The near caches' clocks are 5 % slow, which is the most
//! that is allowed. A paused near cache is one that takes no step while time passes, and it may serve its entries
//! whenever it resumes. A crashed one never resumes.
//!
//! *A new leader* may begin at any time, with any prefix of the uncommitted entries. Raft is not run: an earlier leader
//! never answers a request that arrives after the change. Its late replies are modelled as delayed messages.
//!
//! *State reduction.* Each state of a leader or a near cache is stored once, and each of its steps is computed once
//! ([`space`]). A message is dropped once its near cache would ignore every reply to it. Near caches with the same role
//! are symmetric, and so are keys, so they join in a fixed order. A state subsumes all states that differ from it only
//! by having fewer messages. States of a leader or a near cache are distinguished by a 64-bit hash.
//!
//! # Limitations
//!
//! The code around the directory (`NearCaches` and the write path) is not run. [`leader`] restates it, in a few lines
//! for each function. The model has no leadership transfers, no keys that expire, no limits that are reached, and no
//! lease record in the log that is older than 30 s. No policy changes, no owned key is evicted, and the shard's clock
//! loses no time when the leader changes. The simulator covers these: `harness/sim/src/copies.rs`.

mod agent;
mod explore;
mod leader;
mod owner;
mod pair;
mod quick;
mod space;
mod store;

use crate::time::Time;
use client::core::mesi::TRANSITIONS;
use client::core::{Backed, Moment};
use explore::{Explorer, Order, Seen};
use wire::message::Sharing;

const AGENTS_MAX: usize = 3;
const LINES: usize = 2;
const KEYS: [&[u8]; LINES] = [b"a", b"b"];

/// An agent, by number.
type Seat = u8;
/// A moment, in coarse steps.
type Tick = u8;
/// The value that a step gave to each line, for whoever reads it next.
type Newest = [Option<u8>; LINES];

fn agent_id(seat: Seat) -> [u8; 16] {
    [seat + 1; 16]
}

/// What a step did.
#[derive(Default)]
struct Effects {
    sent: Vec<Letter>,
    newest: Newest,
    /// The rows of [`TRANSITIONS`] that it took, a bit each.
    rows: u32,
}

/// What is sent.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Letter {
    Follow {
        from: Seat,
        epoch: u8,
        dropped: u8,
        sent: Tick,
        waits: bool,
    },
    Fill {
        from: Seat,
        fill: u8,
        epoch: u8,
        line: u8,
    },
    /// It answers what was asked in that epoch, at that moment.
    News {
        to: Seat,
        epoch: u8,
        asked: Tick,
        news: News,
    },
    Copy {
        to: Seat,
        fill: u8,
        version: u8,
    },
    Announce {
        from: Seat,
        tenure: u8,
    },
    Call(store::Write),
    Answer {
        to: Seat,
        sequence: u8,
        answer: Backed,
    },
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct News {
    tenure: u8,
    last: u8,
    keys: Box<[u8]>,
}

impl Letter {
    fn agent(&self) -> Seat {
        match self {
            Letter::Follow { from: seat, .. } | Letter::Fill { from: seat, .. } => *seat,
            Letter::News { to: seat, .. } | Letter::Copy { to: seat, .. } => *seat,
            Letter::Announce { from: seat, .. } | Letter::Answer { to: seat, .. } => *seat,
            Letter::Call(write) => write.from,
        }
    }

    fn is_for_leader(&self) -> bool {
        !matches!(self, Letter::News { .. } | Letter::Copy { .. } | Letter::Answer { .. })
    }
}

/// How often an agent asks to follow its copies, asks for a line, writes one, and gives a call up.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Role {
    follows: u8,
    fills: u8,
    puts: u8,
    quits: u8,
}

/// How much may happen.
#[derive(Clone, Copy, Debug)]
struct Scope {
    agents: u8,
    roles: [Role; AGENTS_MAX],
    lines: u8,
    /// How many leaders there are, one after the other.
    terms: u8,
    writes: u8,
    evictions: u8,
    /// How often time passes, and how much of it.
    ticks: Tick,
    tick_ms: u16,
    sharing: Sharing,
}

impl Scope {
    /// The four digits of each agent's role, a colon, and the other numbers in their order. With `through` behind them nobody gets to own.
    fn parse(text: &str) -> Scope {
        let sharing =
            if text.ends_with("through") { Sharing::WriteThrough } else { Sharing::WriteBack };
        let (cast, rest) = text.trim_end_matches("through").split_once(':').expect("a colon");
        let (mut agents, mut roles) = (0, [Role::default(); AGENTS_MAX]);
        for word in cast.split_whitespace() {
            let digits: [u8; 4] = word.as_bytes().try_into().expect("a role has four digits");
            let [follows, fills, puts, quits] = digits.map(|digit| digit - b'0');
            roles[usize::from(agents)] = Role { follows, fills, puts, quits };
            agents += 1;
        }
        let numbers = rest.split_whitespace().map(|word| word.parse().expect("a number"));
        let [few @ .., tick_ms] =
            <[u16; 6]>::try_from(Vec::from_iter(numbers)).expect("six numbers");
        let [lines, terms, writes, evictions, ticks] = few.map(|number| number as u8);
        let scope =
            Scope { agents, roles, lines, terms, writes, evictions, ticks, tick_ms, sharing };
        assert!(usize::from(lines) <= LINES, "few take part");
        assert!(evictions == 0 || !scope.has_owners(), "the machine has room enough");
        scope
    }

    fn has_owners(&self) -> bool {
        self.roles.iter().any(|role| role.puts > 0)
    }

    /// The leaders' clock.
    fn time(&self, at: Tick) -> Time {
        Time(u64::from(at) * u64::from(self.tick_ms) * 1_000_000)
    }

    /// The agents' clocks.
    fn moment(&self, at: Tick) -> Moment {
        Moment(self.time(at).0 / 20 * 19)
    }
}

impl core::fmt::Display for Scope {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let Scope { agents, lines, terms, writes, evictions, ticks, tick_ms, .. } = self;
        write!(f, "{agents} agents, {lines} lines, {terms} leaders, {writes} writes, ")?;
        write!(f, "{evictions} evictions, {ticks} ticks of {tick_ms} ms")
    }
}

/// Visits a scope, and adds what it saw.
///
/// # Errors
/// What is wrong, and the shortest way there.
fn explore(text: &str, states_max: usize, seen: &mut Seen) -> Result<(), String> {
    let began = std::time::Instant::now();
    let scope = Scope::parse(text);
    let mut explorer = Explorer::new(scope, Order::Fullest, seen);
    let end = explorer.run(states_max);
    let (states, steps, took) = (explorer.states(), explorer.steps, began.elapsed());
    println!("scope \"{text}\": {scope}\n{states} states, {steps} steps, in {took:.1?}");
    let [leaders, agents, letters, ran] = explorer.space.counts();
    println!("{leaders} states of a leader, {agents} of an agent, {letters} letters");
    println!("production code ran {ran} times\n");
    let Err(found) = end else { return Ok(()) };
    assert!(!found.play.is_empty(), "{}", found.what);
    let mut explorer = Explorer::new(scope, Order::Nearest, seen);
    let found = explorer.run(usize::MAX).expect_err("both orders reach the same");
    Err(format!("after {} steps: {}\n{}", found.play.len(), found.what, explorer.tell(&found.play)))
}

/// Enough for the debug build within seconds.
#[cfg(not(tercet_mutants))]
const SMALL: &[&str] = &[
    "2100: 1 2 1 1 1 250",
    "1100: 1 2 1 0 3 250",
    "1100 1100: 2 1 1 0 1 250",
    "1100 1000: 1 2 1 0 0 250",
    "0041: 1 1 0 0 1 1000",
    "0020 0010: 1 2 0 0 1 2000",
    "1100 0010: 2 1 0 0 0 1000",
    "0010: 1 1 0 0 0 1000 through",
];
/// What `make model WHAT=cache` covers.
const LARGE: &[&str] = &[
    "3100: 1 2 1 0 3 250",
    "2200: 1 1 2 0 3 250",
    "1100: 1 2 2 0 4 250",
    "3100: 1 1 1 0 6 100",
    "2100 2100: 1 1 1 0 1 250",
    "1100 1100: 2 2 1 0 1 250",
    "1100 1100: 2 1 1 0 3 250",
    "1100 1100 1100: 1 1 1 0 0 250",
    // The roll.
    "1100 1000: 1 3 1 0 1 600",
    "1100 1000 1000: 1 2 1 0 0 250",
    // Owners.
    "0010: 1 1 0 0 0 1000 through",
    "0041: 1 1 0 0 2 1000",
    "0030: 1 2 1 0 3 1000",
    "0030 0020: 1 1 0 0 2 1000",
    "0021 0010: 1 2 0 0 1 2000",
    // Owners and copies.
    "2120: 1 2 0 0 1 1000",
    "1100 0010 0010: 1 2 0 0 1 2000",
    "1100 0020: 2 2 0 0 1 2000",
    // All at once.
    "1100 1000 0010: 2 2 0 0 1 2000",
];

/// Visits scopes, and says what `engine/models/check` compares.
fn prove(scopes: &[&str], states_max: usize) -> Seen {
    let mut seen = Seen::default();
    for scope in scopes {
        explore(scope, states_max, &mut seen).unwrap_or_else(|found| panic!("{found}"));
    }
    println!("pairs: {}", seen.pairs.names().join(", "));
    println!("stances: {}", Vec::from_iter(seen.stances.iter().map(pair::Stance::name)).join(", "));
    let untaken = TRANSITIONS.iter().enumerate().filter(|(at, _)| seen.rows >> at & 1 == 0);
    println!("{} rows were taken, all but {:?}", seen.rows.count_ones(), Vec::from_iter(untaken));
    seen
}

fn assert_enough(seen: &Seen) {
    assert!(seen.usable > 0 && seen.waiting > 0, "the model says nothing");
    assert!(seen.outlived > 0 && seen.newer > 0, "no copy outlives anything");
    assert!(seen.mixed > 0, "owners and copies never meet");
    assert_eq!(seen.rows.count_ones() as usize, TRANSITIONS.len(), "each row is taken");
}

#[test]
#[cfg(not(tercet_mutants))]
fn no_agent_of_a_small_scope_uses_a_copy_of_what_was_written_since() {
    assert_enough(&prove(SMALL, 2_000_000));
}

/// `make model WHAT=cache`. `SCOPE="2100 0020: 1 2 1 0 2 250"` explores that scope alone. Commas part several.
#[test]
#[ignore = "takes minutes: make model WHAT=cache"]
fn no_agent_of_a_larger_scope_uses_a_copy_of_what_was_written_since() {
    let states_max = std::env::var("STATES").ok().and_then(|n| n.parse().ok());
    let states_max = states_max.unwrap_or(20_000_000);
    match std::env::var("SCOPE") {
        Ok(scopes) if !scopes.is_empty() => {
            drop(prove(&Vec::from_iter(scopes.split(',')), states_max))
        }
        _ => assert_enough(&prove(LARGE, states_max)),
    }
}

/// `make mutants WHAT=cache`: each planted bug of near caches is found, with the shortest way to it.
#[test]
#[cfg(tercet_mutants)]
fn bugs_planted_in_near_caches_are_found() {
    use crate::mutant::{Mutant, plant};
    const BUGS: &[(Mutant, &str)] = &[
        (Mutant::WrittenBesideCopies, "1100: 1 1 1 0 0 250"),
        (Mutant::CopyForgotten, "1100: 1 1 1 0 0 250"),
        (Mutant::CopyOfWrittenLine, "1100: 1 1 1 0 0 250"),
        (Mutant::CopiesOfBeforeForgotten, "1100: 1 2 1 0 0 250"),
        (Mutant::CopiesUnsaid, "1100: 1 2 1 0 0 250"),
        (Mutant::CopyOutlivesEviction, "1100: 1 1 0 1 0 250"),
        (Mutant::CopyUsedTooLong, "1100: 1 1 1 0 3 250"),
        (Mutant::AgentGivenUpEarly, "1100: 1 1 1 0 3 150"),
        (Mutant::CopyFilledLate, "2100: 1 1 1 0 0 250"),
        (Mutant::CopiesOutliveTenure, "3100: 1 2 1 0 3 250"),
        (Mutant::AgentOffTheRoll, "1100 1000: 1 2 1 0 0 250"),
        (Mutant::RollCallCutShort, "1100 1000: 1 2 1 0 0 250"),
        (Mutant::NobodyListedEarly, "1100: 1 3 1 0 0 250"),
        (Mutant::WrittenBesideCopies, "1100 0010: 1 1 0 0 0 1000"),
        (Mutant::OwnedLineRead, "0020: 1 1 0 0 0 1000"),
        (Mutant::OwnedLineWritten, "0020: 1 1 1 0 0 1000"),
        (Mutant::OldWriteBackTaken, "0020 0010: 1 1 0 0 2 1000"),
        (Mutant::LostLineStays, "0020: 1 1 0 0 2 1000"),
        (Mutant::OwnedTooLong, "0010: 1 1 0 0 2 1000"),
        (Mutant::WriteBesideRenewalForgotten, "0030: 1 1 0 0 1 1000"),
        (Mutant::OwnWriteUnseen, "0030: 1 1 0 0 0 1000"),
    ];
    let mut missed = Vec::new();
    for (bug, scope) in BUGS {
        plant(*bug);
        println!("---- {bug:?}");
        match explore(scope, 10_000_000, &mut Seen::default()) {
            Ok(()) => missed.push(*bug),
            Err(found) => println!("FOUND {found}"),
        }
    }
    println!("missed: {missed:?}");
    assert!(missed.is_empty(), "planted bugs were not found");
}
