//! Looking at locks: who holds one, who waits, and for whom.

use crate::api::route::{Ask, Document, Plain, Route};
use crate::api::values::{Cursor, Decimal, Label, Name, Prefix, choice, millis};
use crate::api::{PAGE_ROWS, Problem};
use client::locks::{self, Hop, Seen};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Waits that a graph has at most.
const WAITS_MAX: usize = 2_000;

pub fn routes() -> [Route; 4] {
    [
        Route::new(
            "GET /v1/locks/{name}",
            "show_lock",
            "Shows who holds a lock and who waits for it. A free one has neither.",
            show,
        ),
        Route::new(
            "GET /v1/locks/{name}/why",
            "why",
            "Says why a lock is not free. It follows what its holders wait for, over all shards.",
            why,
        ),
        Route::new(
            "GET /v1/locks",
            "list_locks",
            "Lists the locks that are held, a page at a time. One may stand in two pages.",
            list,
        ),
        Route::new(
            "GET /v1/locks/-/graph",
            "graph",
            "Shows who waits for whom, and the circles in that.",
            graph,
        ),
    ]
}

choice!(Mode = client::LockMode { Shared, Exclusive, Counted });

/// Who holds a lock, or waits for it.
#[derive(Serialize, JsonSchema)]
struct Party {
    /// Stands for its session.
    owner: String,
    /// Its transaction.
    transaction: Decimal,
    /// Null while it waits.
    fence: Option<Decimal>,
    mode: Mode,
    /// The permits of a semaphore that it has or wants.
    weight: u32,
    /// For how long it has held the lock, or waited.
    since_ms: Option<u64>,
    /// What is left of its lease or its wait.
    left_ms: Option<u64>,
    /// What its client said of it.
    note: Label,
}

impl From<&locks::Party> for Party {
    fn from(it: &locks::Party) -> Party {
        Party {
            owner: format!("{:016x}", it.owner),
            transaction: Decimal(it.transaction),
            fence: (it.acquires > 0).then_some(Decimal(it.number)),
            mode: it.mode.into(),
            weight: it.weight,
            since_ms: it.since.map(millis),
            left_ms: it.left.map(millis),
            note: Label::of(&it.note),
        }
    }
}

/// A lock at one moment.
#[derive(Serialize, JsonSchema)]
struct Lock {
    name: Name,
    /// How many hold it.
    holders: u32,
    /// How many wait for it.
    waiters: u32,
    /// Of a semaphore: how many permits it has.
    permits: u32,
    /// For how long nobody gets it although nobody holds it.
    closed_ms: u64,
    /// Its oldest grants, 64 at most.
    held: Vec<Party>,
    /// The next who wait.
    line: Vec<Party>,
}

impl Document for Lock {}

impl Lock {
    fn of(name: &[u8], seen: &Seen) -> Lock {
        let [held, line] =
            [&seen.held, &seen.line].map(|all| all.iter().map(Party::from).collect());
        let Seen { holders, waiters, permits, closed, .. } = *seen;
        Lock {
            name: Name::of(name),
            holders,
            waiters,
            permits,
            closed_ms: millis(closed),
            held,
            line,
        }
    }
}

#[derive(Deserialize, JsonSchema)]
struct Which {
    /// The lock's name.
    #[schemars(example = &"nightly")]
    name: Name,
}

async fn show(ask: Ask, Which { name }: Which, (): ()) -> Result<Lock, Problem> {
    Ok(Lock::of(&name.0, &ask.gateway.client().await?.locks().show(&name.0).await?))
}

/// Somebody who holds a lock, and waits for another one.
#[derive(Serialize, JsonSchema)]
struct Chain {
    holder: Party,
    holds: Name,
    waits_for: Name,
    /// Whether one transaction does both. If not, one session does.
    same_transaction: bool,
}

/// What keeps a lock from being free.
#[derive(Serialize, JsonSchema)]
struct Why {
    /// The lock that was asked for, then those on the way.
    locks: Vec<Lock>,
    /// The waits that were followed.
    waits: Vec<Chain>,
    /// Those who wait for each other.
    circles: Vec<Vec<Chain>>,
    /// The last deadlock that was broken at this lock, in words.
    last_deadlock: Option<String>,
}

impl Document for Why {}

async fn why(ask: Ask, Which { name }: Which, (): ()) -> Result<Why, Problem> {
    let why = ask.gateway.client().await?.locks().why(&name.0).await?;
    let chain = |hop: &Hop| Chain {
        holder: Party::from(&hop.holder),
        holds: Name::of(&hop.lock),
        waits_for: Name::of(&hop.wait.name),
        same_transaction: hop.is_one(),
    };
    let last_deadlock = match &why.broken {
        Ok(last) => {
            last.as_ref().map(|it| format!("{} ago: {}", client::words::span(it.ended), it.circle))
        }
        Err(error) => Some(format!("not known: {error}")),
    };
    Ok(Why {
        locks: why.locks().map(|(name, seen)| Lock::of(name, seen)).collect(),
        waits: why.hops().map(chain).collect(),
        circles: why.circles().map(|circle| circle.hops.iter().map(chain).collect()).collect(),
        last_deadlock,
    })
}

#[derive(Deserialize, JsonSchema)]
struct List {
    /// Only locks whose names begin so.
    prefix: Option<Prefix>,
    /// Only those that somebody waits for.
    awaited: Option<bool>,
    /// What the page before gave as `next`.
    cursor: Option<Cursor>,
}

/// A lock in a list.
#[derive(Serialize, JsonSchema)]
struct ListedLock {
    name: Name,
    holders: u32,
    waiters: u32,
    /// Its oldest grant.
    holder: Option<Party>,
}

/// A page of locks.
#[derive(Serialize, JsonSchema)]
struct Locks {
    locks: Vec<ListedLock>,
    /// The cursor of the next page; null behind the last one.
    next: Option<Cursor>,
}

impl Document for Locks {}

async fn list(ask: Ask, asked: List, (): ()) -> Result<Locks, Problem> {
    let mut list =
        ask.gateway.client().await?.locks().list().prefix(asked.prefix.unwrap_or_default().0);
    if asked.awaited == Some(true) {
        list = list.awaited();
    }
    if let Some(cursor) = asked.cursor {
        list = list.from(cursor.0);
    }
    let (mut rest, mut locks) = (Some(list), Vec::new());
    while let Some(list) = rest.take_if(|_| locks.len() < PAGE_ROWS) {
        let page = list.page().await?;
        rest = page.rest;
        locks.extend(page.locks.into_iter().map(|it| ListedLock {
            holder: it.closed().is_none().then(|| Party::from(&it.party)),
            name: Name::of(&it.name),
            holders: it.holders,
            waiters: it.waiters,
        }));
    }
    locks.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(Locks { locks, next: rest.map(|list| Cursor(list.cursor())) })
}

/// Somebody waits for somebody else.
#[derive(Serialize, JsonSchema)]
struct Wait {
    lock: Name,
    waiter: Party,
    holder: Party,
    /// Whether it is part of a circle.
    in_circle: bool,
}

/// Who waits for whom.
#[derive(Serialize, JsonSchema)]
struct Graph {
    waits: Vec<Wait>,
    /// Whether there are more waits than these.
    is_cut: bool,
}

impl Document for Graph {}

async fn graph(ask: Ask, _: Plain, (): ()) -> Result<Graph, Problem> {
    let graph = ask.gateway.client().await?.locks().graph(WAITS_MAX).await?;
    let waits = graph.waits().take(WAITS_MAX).map(|(waiter, holder, lock)| Wait {
        lock: Name::of(lock),
        in_circle: graph.is_caught(waiter, holder),
        waiter: waiter.into(),
        holder: holder.into(),
    });
    let is_cut = graph.is_cut || graph.waits().nth(WAITS_MAX).is_some();
    Ok(Graph { waits: waits.collect(), is_cut })
}
