//! Model checking of near caches. It explores every state that a shard's leaders and their near
//! caches can reach within small limits on keys, writes, terms and time (a `Scope`), and runs the
//! production code of both sides.
//!
//! # Properties
//!
//! No near cache may serve an entry once any client may have seen a newer version of the key, or
//! seen that the key is gone. No write waits forever.
//!
//! At most one near cache may use a key as its owner, which lets it write the key in its own
//! memory. While one does, no cached entry of the key may be served, and the shard does not return
//! the key. Every read of a key returns its last write, including a write that was made in an
//! owner's memory. The exception is a key that the shard removed because its owner's lease expired.
//!
//! # How it works
//!
//! *A state* consists of a leader (its [`Directory`](crate::shard::leader::cache::near::Directory),
//! the tail of its log, its waiting requests and its [`store`]), some near caches (each with its
//! [`Copies`](client::core::Copies), and its state as an [`owner`] of keys), the messages between
//! them, and the time. [`explore`] visits all states. After a violation it searches again, breadth
//! first, for a shortest trace.
//!
//! *The network* keeps every message, and may deliver it at any later time, any number of times, or
//! never. That models loss, duplication and reordering at once.
//!
//! *Time* advances for all parties at once, in coarse ticks. The near caches' clocks are 5 % slow,
//! which is the most that is allowed. A paused near cache is one that takes no step while time
//! passes, and it may serve its entries whenever it resumes. A crashed one never resumes.
//!
//! *A new leader* may begin at any time, with any prefix of the uncommitted entries. Raft is not
//! run: an earlier leader never answers a request that arrives after the change. Its late replies
//! are modelled as delayed messages.
//!
//! *State reduction.* Each state of a leader or a near cache is stored once, and each of its steps
//! is computed once ([`space`]). A message is dropped once its near cache would ignore every reply
//! to it. Near caches with the same role are symmetric, and so are keys, so the search introduces
//! them in a fixed order. A state subsumes all states that differ from it only by having fewer
//! messages. States of a leader or a near cache are distinguished by a 64-bit hash.
//!
//! # Limitations
//!
//! The code around the directory (`NearCaches` and the write path) is not run. [`leader`]
//! reimplements it, in a few lines for each function. The model has no leadership transfers, no
//! keys that expire, no limits that are reached, and no lease record in the log that is older than
//! 30 s. Namespace policies never change, no owned key is evicted, and the shard's clock loses no
//! time when the leader changes. The simulator covers these.

mod near_cache;
mod explore;
mod leader;
mod owner;
mod pair;
mod quick;
mod space;
mod store;

use crate::time::Time;
use client::core::mesi::TRANSITIONS;
use client::core::{Moment, WriteBackOutcome};
use explore::{Explorer, Order, Seen};
use wire::message::NearCacheMode;

const NEAR_CACHES_MAX: usize = 3;
const KEY_COUNT: usize = 2;
const KEYS: [&[u8]; KEY_COUNT] = [b"a", b"b"];

/// The index of a near cache.
type ClientIndex = u8;
/// A point in model time, in units of `Scope::tick_ms`.
type Tick = u8;
/// For each key, the value that a step wrote, if any. The next read of the key must return that
/// value.
type Newest = [Option<u8>; KEY_COUNT];

fn near_cache_id(client_index: ClientIndex) -> [u8; 16] {
    [client_index + 1; 16]
}

/// The outputs of one transition of the model.
#[derive(Default)]
struct Effects {
    sent: Vec<Message>,
    newest: Newest,
    /// The rows of [`TRANSITIONS`] that the step covered, one bit each.
    rows: u32,
}

/// A message between a near cache and the leader.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Message {
    Follow {
        from: ClientIndex,
        epoch: u8,
        dropped: u8,
        sent: Tick,
        waits: bool,
    },
    Fill {
        from: ClientIndex,
        fill: u8,
        epoch: u8,
        key_index: u8,
    },
    /// The reply to the poll that was sent in `epoch` at the tick `asked`.
    Invalidations {
        to: ClientIndex,
        epoch: u8,
        asked: Tick,
        invalidations: Invalidations,
    },
    Copy {
        to: ClientIndex,
        fill: u8,
        version: u8,
    },
    Announce {
        from: ClientIndex,
        tenure: u8,
    },
    Call(store::Write),
    Answer {
        to: ClientIndex,
        sequence: u8,
        answer: WriteBackOutcome,
    },
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Invalidations {
    tenure: u8,
    last: u8,
    keys: Box<[u8]>,
}

impl Message {
    fn near_cache(&self) -> ClientIndex {
        match self {
            Message::Follow { from: client_index, .. }
            | Message::Fill { from: client_index, .. } => *client_index,
            Message::Invalidations { to: client_index, .. }
            | Message::Copy { to: client_index, .. } => *client_index,
            Message::Announce { from: client_index, .. }
            | Message::Answer { to: client_index, .. } => *client_index,
            Message::Call(write) => write.from,
        }
    }

    fn is_for_leader(&self) -> bool {
        !matches!(
            self,
            Message::Invalidations { .. } | Message::Copy { .. } | Message::Answer { .. }
        )
    }
}

/// Limits on how many polls, fills, writes and abandoned calls one near cache may make in the
/// model.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Role {
    follows: u8,
    fills: u8,
    puts: u8,
    quits: u8,
}

/// The bounds of one exploration of the model's state space.
#[derive(Clone, Copy, Debug)]
struct Scope {
    near_caches: u8,
    roles: [Role; NEAR_CACHES_MAX],
    keys: u8,
    /// The number of successive leaders.
    terms: u8,
    writes: u8,
    evictions: u8,
    /// The maximum number of clock ticks. Each tick advances time by `tick_ms`.
    ticks: Tick,
    tick_ms: u16,
    sharing: NearCacheMode,
}

impl Scope {
    /// Parses a scope such as `2100 0020: 1 2 1 0 2 250`.
    ///
    /// Each word before the colon is one near cache's `Role`, with one digit per field. The numbers
    /// after the colon are `keys`, `terms`, `writes`, `evictions`, `ticks` and `tick_ms`. The
    /// suffix `through` selects write-through mode, in which no key is owned.
    fn parse(text: &str) -> Scope {
        let sharing = if text.ends_with("through") {
            NearCacheMode::WriteThrough
        } else {
            NearCacheMode::WriteBack
        };
        let (cast, rest) = text.trim_end_matches("through").split_once(':').expect("a colon");
        let (mut near_caches, mut roles) = (0, [Role::default(); NEAR_CACHES_MAX]);
        for word in cast.split_whitespace() {
            let digits: [u8; 4] = word.as_bytes().try_into().expect("a role has four digits");
            let [follows, fills, puts, quits] = digits.map(|digit| digit - b'0');
            roles[usize::from(near_caches)] = Role { follows, fills, puts, quits };
            near_caches += 1;
        }
        let numbers = rest.split_whitespace().map(|word| word.parse().expect("a number"));
        let [few @ .., tick_ms] =
            <[u16; 6]>::try_from(Vec::from_iter(numbers)).expect("six numbers");
        let [keys, terms, writes, evictions, ticks] = few.map(|number| number as u8);
        let scope =
            Scope { near_caches, roles, keys, terms, writes, evictions, ticks, tick_ms, sharing };
        assert!(usize::from(keys) <= KEY_COUNT, "the scope has too many keys");
        assert!(evictions == 0 || !scope.has_owners(), "the machine has room enough");
        scope
    }

    fn has_owners(&self) -> bool {
        self.roles.iter().any(|role| role.puts > 0)
    }

    /// Converts a model tick to the time on the leaders' clock.
    fn time(&self, at: Tick) -> Time {
        Time(u64::from(at) * u64::from(self.tick_ms) * 1_000_000)
    }

    /// Converts a model tick to the time on the near caches' clocks, which are 5 % slow.
    fn moment(&self, at: Tick) -> Moment {
        Moment(self.time(at).0 / 20 * 19)
    }
}

impl core::fmt::Display for Scope {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let Scope { near_caches, keys, terms, writes, evictions, ticks, tick_ms, .. } = self;
        write!(f, "{near_caches} near caches, {keys} keys, {terms} leaders, {writes} writes, ")?;
        write!(f, "{evictions} evictions, {ticks} ticks of {tick_ms} ms")
    }
}

/// Explores a scope, and adds its coverage to `seen`.
///
/// # Errors
/// The violation, with a shortest trace.
fn explore(text: &str, states_max: usize, seen: &mut Seen) -> Result<(), String> {
    let began = std::time::Instant::now();
    let scope = Scope::parse(text);
    let mut explorer = Explorer::new(scope, Order::Fullest, seen);
    let end = explorer.run(states_max);
    let (states, steps, took) = (explorer.states(), explorer.steps, began.elapsed());
    println!("scope \"{text}\": {scope}\n{states} states, {steps} steps, in {took:.1?}");
    let [leaders, near_caches, messages, ran] = explorer.space.counts();
    println!("{leaders} states of a leader, {near_caches} of a near cache, {messages} messages");
    println!("production code ran {ran} times\n");
    let Err(found) = end else { return Ok(()) };
    assert!(!found.trace.is_empty(), "{}", found.what);
    let mut explorer = Explorer::new(scope, Order::Nearest, seen);
    let found = explorer.run(usize::MAX).expect_err("both orders reach the same");
    Err(format!(
        "after {} steps: {}\n{}",
        found.trace.len(),
        found.what,
        explorer.format_trace(&found.trace)
    ))
}

/// Model bounds that are small enough for a debug build to explore within seconds.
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
/// The scopes that `make model WHAT=cache` explores.
const LARGE: &[&str] = &[
    "3100: 1 2 1 0 3 250",
    "2200: 1 1 2 0 3 250",
    "1100: 1 2 2 0 4 250",
    "3100: 1 1 1 0 6 100",
    "2100 2100: 1 1 1 0 1 250",
    "1100 1100: 2 2 1 0 1 250",
    "1100 1100: 2 1 1 0 3 250",
    "1100 1100 1100: 1 1 1 0 0 250",
    // Scopes that exercise the logged list of lease holders.
    "1100 1000: 1 3 1 0 1 600",
    "1100 1000 1000: 1 2 1 0 0 250",
    // Scopes in which near caches own keys.
    "0010: 1 1 0 0 0 1000 through",
    "0041: 1 1 0 0 2 1000",
    "0030: 1 2 1 0 3 1000",
    "0030 0020: 1 1 0 0 2 1000",
    "0021 0010: 1 2 0 0 1 2000",
    // Scopes with both owned keys and cached entries.
    "2120: 1 2 0 0 1 1000",
    "1100 0010 0010: 1 2 0 0 1 2000",
    "1100 0020: 2 2 0 0 1 2000",
    // A scope that combines lease holder lists, owned keys and cached entries.
    "1100 1000 0010: 2 2 0 0 1 2000",
];

/// Explores the scopes, and panics on a violation. Prints the abstract states (see `pair.rs`) that
/// were reached, so that `engine/models/check` can compare them with those of the Murphi models.
fn prove(scopes: &[&str], states_max: usize) -> Seen {
    let mut seen = Seen::default();
    for scope in scopes {
        explore(scope, states_max, &mut seen).unwrap_or_else(|found| panic!("{found}"));
    }
    println!("pairs: {}", seen.pairs.names().join(", "));
    println!(
        "stances: {}",
        Vec::from_iter(seen.owner_views.iter().map(pair::OwnerView::name)).join(", ")
    );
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
fn no_near_cache_of_a_small_scope_serves_a_stale_entry() {
    assert_enough(&prove(SMALL, 2_000_000));
}

/// Run by `make model WHAT=cache`. To choose the scopes, set `SCOPE` to a comma-separated list,
/// such as `SCOPE="2100 0020: 1 2 1 0 2 250"`. `Scope::parse` describes the format.
#[test]
#[ignore = "takes minutes: make model WHAT=cache"]
fn no_near_cache_of_a_larger_scope_serves_a_stale_entry() {
    let states_max = std::env::var("STATES").ok().and_then(|n| n.parse().ok());
    let states_max = states_max.unwrap_or(20_000_000);
    match std::env::var("SCOPE") {
        Ok(scopes) if !scopes.is_empty() => {
            drop(prove(&Vec::from_iter(scopes.split(',')), states_max))
        }
        _ => assert_enough(&prove(LARGE, states_max)),
    }
}
