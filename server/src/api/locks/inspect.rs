//! The routes that inspect locks: holders, waiters and the wait-for graph.

use super::token::{Holder, Token};
use crate::api::PAGE_ROWS;
use crate::api::events::{self, Stream};
use crate::api::route::{Document, Plain, RequestContext, Route};
use crate::api::sessions::SessionId;
use crate::api::values::{Cursor, Decimal, Encoding, Label, Name, Prefix, Span, choice, millis};
use crate::gateway::Problem;
use crate::gateway::events::event;
use crate::http::sleep;
use crate::security::Access;
use client::locks::{self, Hop, LockInfo};
use futures_lite::{StreamExt, future, stream};
use hyper::body::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::Duration;
use wire::Code;

/// The maximum number of edges in a wait-for graph.
const WAITS_MAX: usize = 2_000;
/// The interval at which a watched lock is polled. Polling is needed because a shard notifies only
/// a lock's holders of changes.
const WATCH_EVERY: Duration = Duration::from_millis(250);
/// The time limit for looking up a lock's holder after a failed acquire. When it expires, the error
/// is sent without the holder.
const HOLDER_WITHIN: Duration = Duration::from_millis(250);

pub fn routes() -> [Route; 5] {
    [
        Route::new(
            "GET /v1/locks/{name}",
            "show_lock",
            Access::Engine,
            "Shows a lock's holders and waiters. A free lock has neither.",
            show,
        ),
        Route::new(
            "GET /v1/locks/{name}/watch",
            "watch_lock",
            Access::Engine,
            "Streams a lock's state as server-sent events, for example to follow an elected \
             leader. Each lock event contains the whole state, as show_lock returns it. One is \
             sent at once, and another when the holders or the value have changed or a minimum \
             hold time has ended. The lock is read every 250 ms, so a shorter grant may be \
             missed. A problem event ends the stream.",
            watch,
        ),
        Route::new(
            "GET /v1/locks/{name}/why",
            "why",
            Access::Engine,
            "Explains why a lock is not free. It follows the locks that the holders wait for, \
             across all shards.",
            why,
        ),
        Route::new(
            "GET /v1/locks",
            "list_locks",
            Access::Engine,
            "Lists held locks, one page at a time. A lock may appear on two pages.",
            list,
        ),
        Route::new(
            "GET /v1/locks/-/graph",
            "graph",
            Access::Engine,
            "Shows the wait-for graph and its deadlock cycles.",
            graph,
        ),
    ]
}

choice!(Mode = client::LockMode { Shared, Exclusive, Counted });

/// A holder of a lock, or a waiter.
#[derive(Serialize, JsonSchema)]
struct Party {
    /// An opaque identifier of the holder's or waiter's session.
    owner: String,
    /// The id of the holder's or waiter's lock transaction.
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
    /// The remaining minimum hold time in milliseconds, during which a released lock is not
    /// granted.
    closed_ms: u64,
    /// The oldest grants, at most 64.
    held: Vec<Party>,
    /// The first waiters in the wait queue.
    line: Vec<Party>,
    /// The value that an exclusive holder last stored with the lock; empty if there is none.
    value: String,
    /// The encoding of the value.
    encoding: Encoding,
}

impl Document for Lock {}

impl Lock {
    fn of(name: &[u8], seen: &LockInfo) -> Lock {
        let [held, line] =
            [&seen.held, &seen.line].map(|all| all.iter().map(Party::from).collect());
        let LockInfo { holders, waiters, permits, closed, .. } = *seen;
        let (value, encoding) = Encoding::write(&seen.value);

        Lock {
            name: Name::of(name),
            holders,
            waiters,
            permits,
            closed_ms: millis(closed),
            held,
            line,
            value,
            encoding,
        }
    }
}

#[derive(Deserialize, JsonSchema)]
struct Which {
    /// The lock's name.
    #[schemars(example = &"nightly")]
    name: Name,
}

async fn show(ctx: RequestContext, Which { name }: Which, (): ()) -> Result<Lock, Problem> {
    Ok(Lock::of(&name.0, &ctx.gateway.client().await?.locks().show(&name.0).await?))
}

#[derive(Deserialize, JsonSchema)]
struct Watch {
    /// The lock's name.
    #[schemars(example = &"nightly")]
    name: Name,
    /// The time after which the stream ends. By default it stays open.
    within: Option<Span>,
}

/// Streams a lock's state: at once, and then whenever a poll finds that it has changed.
async fn watch(
    ctx: RequestContext,
    Watch { name, within }: Watch,
    (): (),
) -> Result<Stream, Problem> {
    let locks = ctx.gateway.client().await?.locks();
    let current = locks.show(&name.0).await?;
    let first = lock_event(&name, &current);

    // The state becomes `None` after an error, which ends the stream.
    let later = stream::unfold(Some((locks, name, current)), async |state| {
        let (locks, name, last_sent) = state?;
        loop {
            sleep(WATCH_EVERY).await;
            match locks.show(&name.0).await {
                Ok(current) if !has_changed(&last_sent, &current) => {}
                Ok(current) => {
                    return Some((lock_event(&name, &current), Some((locks, name, current))));
                }
                Err(error) => return Some((events::problem(&error.into()), None)),
            }
        }
    });
    Stream::new(&ctx.gateway, stream::once(first).chain(later), within)
}

fn lock_event(name: &Name, seen: &LockInfo) -> Bytes {
    event("lock", &json!(Lock::of(&name.0, seen)).to_string())
}

/// True if two states of a lock differ, ignoring waiters and elapsed or remaining times.
fn has_changed(before: &LockInfo, after: &LockInfo) -> bool {
    let grant = |it: &locks::Party| (it.number, it.mode);
    !before.held.iter().map(grant).eq(after.held.iter().map(grant))
        || before.holders != after.holders
        || before.value != after.value
        || before.closed.is_zero() != after.closed.is_zero()
}

/// Converts the error of a failed acquire to a problem document. If the lock was not free, this
/// reads the lock and adds these members where they apply:
///
/// - `holder`: the grant that blocked the acquire.
/// - `closed_ms`: the remaining minimum hold time, if no such grant is found.
/// - `token`: the token of a grant that the caller's session already holds.
///
/// They are omitted if the read fails or takes longer than `HOLDER_WITHIN`.
pub async fn refusal(
    ctx: &RequestContext,
    name: &Name,
    session: Option<SessionId>,
    error: client::Error,
) -> Problem {
    // The error may name the grant that blocked the acquire. Save its fencing token, because the
    // conversion to a problem consumes the error.
    let blocking_fence = match error.detail() {
        Some(client::Detail::Holder { fence, .. }) => Some(*fence),
        _ => None,
    };
    let problem = Problem::from(error);
    if !matches!(problem.code, Code::LockHeld | Code::LockTimeout) {
        return problem;
    }

    let read_lock = async {
        let lock = ctx.gateway.client().await.ok()?.locks().show(&name.0).await.ok()?;
        let token = own_token(ctx, name, session, &lock).await;
        Some((lock, token))
    };
    let timeout = async {
        sleep(HOLDER_WITHIN).await;
        None
    };
    let Some((lock, token)) = future::or(read_lock, timeout).await else { return problem };

    let problem = match token {
        Some(token) => problem.and("token", json!(token)),
        None => problem,
    };
    with_blocker(problem, &lock, blocking_fence)
}

/// Adds to `problem` what blocks `lock`: the `holder` of the grant with `blocking_fence`, or of the
/// oldest grant if that is `None`. If there is no such grant, it adds the remaining minimum hold
/// time as `closed_ms`, unless that time is zero.
fn with_blocker(problem: Problem, lock: &LockInfo, blocking_fence: Option<u64>) -> Problem {
    let holder = match blocking_fence {
        Some(fence) => lock.held.iter().find(|grant| grant.number == fence),
        None => lock.held.first(),
    };
    match holder {
        Some(holder) => problem.and("holder", json!(Party::from(holder))),
        None if lock.closed.is_zero() => problem,
        None => problem.and("closed_ms", millis(lock.closed).into()),
    }
}

/// Returns the token of the grant that `session` already holds on this lock, if there is one. A
/// caller that lost the response to an earlier acquire can recover its token this way.
async fn own_token(
    ctx: &RequestContext,
    name: &Name,
    session: Option<SessionId>,
    seen: &LockInfo,
) -> Option<Token> {
    let session = session?;
    let grant = seen.held.iter().find(|it| it.owner == locks::owner(session.0))?;

    // A grant with a deadline (`left`) may be only a reservation for a waiter that has not claimed
    // the lock yet. Return a token only if the shard confirms that the session holds the lock.
    if grant.left.is_some()
        && let Some(delegate) = ctx.gateway.delegate_if_upgraded().await.ok()?
    {
        delegate.holds(session.0, (&name.0[..], grant.number)).await.ok()?;
    }
    Some(Token { session, fence: grant.number, holder: Holder::Session })
}

/// A holder of one lock that waits for another lock.
#[derive(Serialize, JsonSchema)]
struct Chain {
    holder: Party,
    holds: Name,
    waits_for: Name,
    /// True if one transaction both holds the first lock and waits for the second; false if the
    /// grant and the wait share only a session.
    same_transaction: bool,
}

/// The chains of waits that block a lock.
#[derive(Serialize, JsonSchema)]
struct Why {
    /// The requested lock, followed by the other locks in the chains.
    locks: Vec<Lock>,
    /// The wait-for edges that were followed, starting at the requested lock.
    waits: Vec<Chain>,
    /// The deadlock cycles among those waits.
    circles: Vec<Vec<Chain>>,
    /// A description of the last deadlock that was resolved at this lock.
    last_deadlock: Option<String>,
}

impl Document for Why {}

/// Explains why a lock is not free: its holders, the locks that they wait for, and any deadlock
/// cycles (`circles` in the response).
async fn why(ctx: RequestContext, Which { name }: Which, (): ()) -> Result<Why, Problem> {
    let explanation = ctx.gateway.client().await?.locks().explain(&name.0).await?;

    // A hop is one link in a chain of waits: a holder of one lock that waits for another.
    let link_of = |hop: &Hop| Chain {
        holder: Party::from(&hop.holder),
        holds: Name::of(&hop.lock),
        waits_for: Name::of(&hop.wait.name),
        same_transaction: hop.is_same_transaction(),
    };

    // Describe the most recently broken deadlock that involved a wait for this lock. A failure to
    // read it does not fail the request.
    let last_deadlock = match &explanation.broken {
        Ok(Some(deadlock)) => {
            let age = client::text::format_duration(deadlock.ended);
            Some(format!("{age} ago: {}", deadlock.circle))
        }
        Ok(None) => None,
        Err(error) => Some(format!("not known: {error}")),
    };

    Ok(Why {
        locks: explanation.locks().map(|(name, seen)| Lock::of(name, seen)).collect(),
        waits: explanation.hops().map(link_of).collect(),
        circles: explanation
            .cycles()
            .map(|cycle| cycle.hops.iter().map(link_of).collect())
            .collect(),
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

async fn list(ctx: RequestContext, params: List, (): ()) -> Result<Locks, Problem> {
    let mut list =
        ctx.gateway.client().await?.locks().list().prefix(params.prefix.unwrap_or_default().0);
    if params.awaited == Some(true) {
        list = list.contended();
    }
    if let Some(cursor) = params.cursor {
        list = list.from(cursor.0);
    }

    let mut rest = Some(list);
    let mut locks = Vec::new();
    while locks.len() < PAGE_ROWS
        && let Some(list) = rest
    {
        let page = list.page().await?;
        rest = page.rest;
        locks.extend(page.locks.into_iter().map(|lock| ListedLock {
            // A released lock is listed without a holder while its minimum hold time lasts.
            holder: lock.closed().is_none().then(|| Party::from(&lock.party)),
            name: Name::of(&lock.name),
            holders: lock.holders,
            waiters: lock.waiters,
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

async fn graph(ctx: RequestContext, _: Plain, (): ()) -> Result<Graph, Problem> {
    let graph = ctx.gateway.client().await?.locks().graph(WAITS_MAX).await?;
    let waits = graph.waits().take(WAITS_MAX).map(|(waiter, holder, lock)| Wait {
        lock: Name::of(lock),
        in_circle: graph.is_in_cycle(waiter, holder),
        waiter: waiter.into(),
        holder: holder.into(),
    });
    let is_cut = graph.is_cut || graph.waits().nth(WAITS_MAX).is_some();
    Ok(Graph { waits: waits.collect(), is_cut })
}
