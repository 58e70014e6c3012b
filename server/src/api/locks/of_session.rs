//! The HTTP routes for a session's locks: issuing a transaction id, and listing the locks that the
//! session holds.

use super::token::{Holder, Token, TransactionId};
use crate::api::PAGE_ROWS;
use crate::api::route::{Document, RequestContext, Route};
use crate::api::sessions::SessionId;
use crate::api::values::{Cursor, Decimal, Name, millis};
use crate::gateway::Problem;
use crate::security::Access;
use client::locks::Listed;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::{SystemTime, UNIX_EPOCH};

pub fn routes() -> [Route; 2] {
    [
        Route::new(
            "POST /v1/sessions/{session}/transactions",
            "begin_transaction",
            Access::Engine,
            "Issues the id of a new lock transaction, and renews the session. A transaction \
             needs no commit: it ends when its locks are released.",
            begin,
        ),
        Route::new(
            "GET /v1/sessions/{session}/locks",
            "list_session_locks",
            Access::Engine,
            "Lists the locks that a session holds, with their tokens. Use it to find a grant \
             whose response was lost.",
            list,
        ),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct Begin {
    /// The session's id.
    session: SessionId,
}

/// A new lock transaction.
#[derive(Serialize, JsonSchema)]
struct Begun {
    /// The transaction's id. Pass it as the `transaction` parameter of each acquire in this
    /// transaction.
    transaction: TransactionId,
}

impl Document for Begun {}

async fn begin(ctx: RequestContext, it: Begin, (): ()) -> Result<Begun, Problem> {
    it.session.renew(&ctx).await?;

    // An acquire refuses a transaction id in which either field is 0.
    let begun_ms = millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()).max(1);
    let random = ctx.gateway.delegate().await?.random();
    let number = u128::from_be_bytes(random) as u64 | 1;
    Ok(Begun { transaction: TransactionId { begun_ms, number } })
}

#[derive(Deserialize, JsonSchema)]
struct List {
    /// The session's id.
    session: SessionId,
    /// The `next` value of the previous page.
    cursor: Option<Cursor>,
}

/// A lock that a session holds.
#[derive(Serialize, JsonSchema)]
struct SessionLock {
    name: Name,
    /// The fencing token.
    fence: Decimal,
    /// The token that releases the lock.
    token: Token,
    /// The number of the transaction that holds the lock.
    transaction: Decimal,
    /// The number of releases that are needed to free the lock.
    acquires: u32,
    /// The time for which the lock has been held, in milliseconds.
    since_ms: Option<u64>,
}

/// A page of a session's locks.
#[derive(Serialize, JsonSchema)]
struct SessionLocks {
    locks: Vec<SessionLock>,
    /// The cursor of the next page; null after the last.
    next: Option<Cursor>,
}

impl Document for SessionLocks {}

/// Lists one page of the locks that a session holds, shard by shard. The cursor is a shard and a
/// position (`place`) within it.
async fn list(ctx: RequestContext, it: List, (): ()) -> Result<SessionLocks, Problem> {
    let delegate = ctx.gateway.delegate().await?;
    let session = it.session;
    let mut cursor = it.cursor.map_or(client::Cursor { shard: 0, place: 0 }, |it| it.0);
    if cursor.shard >= delegate.shards() {
        return Err(Problem::invalid("invalid cursor. Pass the previous page's next value"));
    }

    let mut locks = Vec::new();
    let mut listed = std::collections::HashSet::new();
    while cursor.shard < delegate.shards() && locks.len() < PAGE_ROWS {
        let (page, next_place) =
            delegate.locks(session.owner()?, cursor.shard, cursor.place).await?;
        for Listed { name, party, .. } in page {
            let fence = party.number;

            // Skip duplicates: if a shard splits during the listing, the new shard lists the moved
            // locks again.
            let is_new = listed.insert((name.clone(), fence));
            if is_new {
                locks.push(SessionLock {
                    name: Name::of(&name),
                    fence: Decimal(fence),
                    token: Token { session, fence, holder: Holder::Session },
                    transaction: Decimal(party.transaction),
                    acquires: party.acquires,
                    since_ms: party.since.map(millis),
                });
            }
        }

        // After a shard's last page, `next_place` is 0, which is also where the next shard starts.
        let is_shard_finished = next_place == 0;
        if is_shard_finished {
            cursor.shard += 1;
        }
        cursor.place = next_place;
    }

    let next = (cursor.shard < delegate.shards()).then_some(Cursor(cursor));
    Ok(SessionLocks { locks, next })
}
