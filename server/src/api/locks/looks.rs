//! Looking at locks: who holds one, who waits, and for whom.

use crate::api::PAGE_ROWS;
use crate::api::route::{Ask, Document, Plain, Route};
use crate::api::values::{Cursor, Decimal, Label, Name, Prefix, choice, millis};
use crate::gateway::Problem;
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
            "Shows a lock's holders and waiters. A free lock has neither.",
            show,
        ),
        Route::new(
            "GET /v1/locks/{name}/why",
            "why",
            "Explains why a lock is not free. It follows the locks that the holders wait for, \
             across all shards.",
            why,
        ),
        Route::new(
            "GET /v1/locks",
            "list_locks",
            "Lists held locks, one page at a time. A lock may appear on two pages.",
            list,
        ),
        Route::new(
            "GET /v1/locks/-/graph",
            "graph",
            "Shows the wait-for graph and its deadlock cycles.",
            graph,
        ),
    ]
}

choice!(Mode = client::LockMode { Shared, Exclusive, Counted });

/// A holder of a lock, or a waiter.
#[derive(Serialize, JsonSchema)]
struct Party {
    /// An opaque identifier of its session.
    owner: String,
    /// The id of its lock transaction.
    transaction: Decimal,
    /// The fencing token; null for a waiter.
    fence: Option<Decimal>,
    mode: Mode,
    /// The number of semaphore permits held or requested.
    weight: u32,
    /// The time spent holding or waiting, in milliseconds.
    since_ms: Option<u64>,
    /// The remaining lease or wait time, in milliseconds.
    left_ms: Option<u64>,
    /// The note that the client supplied.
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

/// The current state of a lock.
#[derive(Serialize, JsonSchema)]
struct Lock {
    name: Name,
    /// The number of holders.
    holders: u32,
    /// The number of waiters.
    waiters: u32,
    /// The total number of permits, if the lock is a semaphore.
    permits: u32,
    /// The remaining minimum hold time in milliseconds, during which a released lock is not granted.
    closed_ms: u64,
    /// The oldest grants, at most 64.
    held: Vec<Party>,
    /// The first waiters in the wait queue.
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

/// A holder of one lock that waits for another lock.
#[derive(Serialize, JsonSchema)]
struct Chain {
    holder: Party,
    holds: Name,
    waits_for: Name,
    /// True if the same transaction holds and waits; false if only the session is the same.
    same_transaction: bool,
}

/// The chains of waits that block a lock.
#[derive(Serialize, JsonSchema)]
struct Why {
    /// The requested lock, followed by the other locks in the chains.
    locks: Vec<Lock>,
    /// The waits that were followed.
    waits: Vec<Chain>,
    /// The deadlock cycles among those waits.
    circles: Vec<Vec<Chain>>,
    /// A description of the last deadlock that was resolved at this lock.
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
    /// Selects locks whose names have this prefix.
    prefix: Option<Prefix>,
    /// If true, selects only locks that have waiters.
    awaited: Option<bool>,
    /// The `next` value of the previous page.
    cursor: Option<Cursor>,
}

/// A lock in a listing.
#[derive(Serialize, JsonSchema)]
struct ListedLock {
    name: Name,
    holders: u32,
    waiters: u32,
    /// The holder of the oldest grant.
    holder: Option<Party>,
}

/// A page of locks.
#[derive(Serialize, JsonSchema)]
struct Locks {
    locks: Vec<ListedLock>,
    /// The cursor of the next page; null on the last page.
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

/// An edge of the wait-for graph.
#[derive(Serialize, JsonSchema)]
struct Wait {
    lock: Name,
    waiter: Party,
    holder: Party,
    /// True if the edge is part of a deadlock cycle.
    in_circle: bool,
}

/// The wait-for graph.
#[derive(Serialize, JsonSchema)]
struct Graph {
    waits: Vec<Wait>,
    /// True if the graph is truncated.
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
