//! Model checking of near caches: every state that a shard's leaders and their agents can reach within a small scope, by the
//! production code of both sides.
//!
//! # What holds
//!
//! No agent may use a copy of a line once somebody may have seen a newer version of it, or that the line is gone. And no write
//! waits for something that never ends.
//!
//! At most one agent may use a line as its own. Then no copy of it may be used, and the shard does not show it. Whoever shows a line shows
//! its last write, also one that was done in an owner's memory, unless the line was removed as lost.
//!
//! # How it works
//!
//! *A state* is a leader (its [`Directory`](crate::shard::leader::cache::near::Directory), the log's end, what waits, its [`store`]), some agents
//! (each with its [`Copies`](client::core::Copies), and as an [`owner`]), what is on its way between them, and the time. [`explore`]
//! visits all of them. After a violation it begins again, breadth first, for a shortest way there.
//!
//! *The network* forgets nothing: each letter may come at any later moment, any number of times, or never. That is loss, doubling
//! and reordering in one.
//!
//! *Time* passes for all at once, in coarse ticks. The agents' clocks are slower by a twentieth, which is all that may be. An agent
//! that stands still is one that does nothing while time passes, and it may use its copies whenever it wakes. One that crashed
//! never wakes.
//!
//! *Another leader* begins at any moment, with any part of what was not committed. Consensus is not run here: nobody who led before
//! answers what came after that. What it answers late is a letter that comes late.
//!
//! *Smaller.* Each state of a leader and of an agent is kept once, and each step of it computed once ([`space`]). A letter whose
//! agent can heed no answer to it any more is dropped. Agents of one role are alike, and lines too: they take part in their order.
//! A state stands for all that differ from it only by fewer letters. States of a leader or an agent are told apart by 64 bits.
//!
//! # Left out
//!
//! What [`Shard`](crate::shard::Shard) does around its directory is written down once more in [`leader`], a few lines for each of its
//! functions. Nor are there hand-overs, lines that end by themselves, limits that are reached, and a shard's word on copies that is
//! older than half a minute. No policy changes, no owned line is evicted, and the group's clock loses no time with a leader.
//! The simulator has these: `harness/src/sim/copies.rs`.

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
/// What `make cache-model` covers.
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

/// Visits scopes, and says what `.ci/near-caches` compares.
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

/// `make cache-model`. `SCOPE="2100 0020: 1 2 1 0 2 250"` explores that scope alone. Commas part several.
#[test]
#[ignore = "takes minutes: make cache-model"]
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

/// `make cache-model-mutants`: each planted bug of near caches is found, with the shortest way to it.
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
