//! The implementation of the lock routes for a cluster below feature level 15. The gateway sends
//! the lock requests in the caller's session. If the caller has no session, the gateway opens one
//! for each lock.

use super::{Acquire, Held, Holder, caller, inspect};
use crate::api::route::RequestContext;
use crate::api::sessions::{self, SessionId};
use crate::gateway::Problem;
use crate::http::{sleep, spawn};
use client::gateway::Granted;
use client::proxy::ProxiedSession;
use std::cell::Cell;
use std::time::{Duration, Instant};
use wire::Code;

/// The number of times per TTL that a session is renewed while it waits for a lock.
const RENEWALS_PER_TTL: u32 = 4;
/// The maximum number of extra releases that `release` sends for a lock acquired with an
/// `Idempotency-Key`. Below feature level 15, each retry of the acquire counts as a reentrant
/// acquire, and needs its own release.
const REPETITIONS_MAX: usize = 64;
/// The start time that declares that a transaction holds at most one lock.
const BEGUN_MS_FOR_ONE_LOCK: u64 = 0;

pub async fn acquire(
    ctx: &RequestContext,
    params: &Acquire,
    owner: SessionId,
) -> Result<Granted, Problem> {
    if params.transaction.is_some() && ctx.has_idempotency_key() {
        return Err(Problem::invalid(
            "a transaction's acquire can be retried only from feature level 15 on. Remove the \
             Idempotency-Key, or finish the cluster's upgrade",
        ));
    }

    let session = owner.borrowed(ctx).await?;
    match params.lease_ttl() {
        Some(ttl) => {
            acquire_in_own_session(ctx, params, session.only_for(&params.name.0), ttl).await
        }
        None => Ok(Granted { fence: wait(ctx, params, &session).await?, held_for: None }),
    }
}

/// Acquires a lock in a session opened just for it. The caller does not have the session's ID yet,
/// so this function renews the session during the wait.
async fn acquire_in_own_session(
    ctx: &RequestContext,
    params: &Acquire,
    session: ProxiedSession,
    ttl: Duration,
) -> Result<Granted, Problem> {
    let started_at = Instant::now();
    sessions::open_rate_limited(ctx, || session.open(ttl)).await?;

    let renewed_at = Cell::new(started_at);
    let keep_renewing = async {
        loop {
            sleep(ttl / RENEWALS_PER_TTL).await;
            let sent = Instant::now();
            // Ignore a failed renewal. If the session expires as a result, the acquire reports
            // that.
            let is_renewed = session.open(ttl).await.is_ok();
            if is_renewed {
                renewed_at.set(sent);
            }
        }
    };
    let acquired = futures_lite::future::or(wait(ctx, params, &session), keep_renewing).await;

    // After a failure, close the session, unless a retry with the same `Idempotency-Key` needs it.
    // If closing fails, the session expires.
    if acquired.is_err() && !ctx.has_idempotency_key() {
        let closes = session.close();
        spawn(async move { drop(closes.await) });
    }

    let fence = acquired?;

    // The session lasts for `ttl` after its last renewal. `held_for` counts from the start.
    let held_for = renewed_at.get() - started_at + ttl;
    Ok(Granted { fence, held_for: Some(held_for) })
}

/// Waits for the lock, and returns its fencing token.
async fn wait(
    ctx: &RequestContext,
    params: &Acquire,
    session: &ProxiedSession,
) -> Result<u64, Problem> {
    let name = &params.name.0;
    let mut lock = match (params.transaction, ctx.fingerprint) {
        (Some(transaction), _) => session.lock_in(name, transaction.number, transaction.begun_ms),
        // A request with an `Idempotency-Key` has a fingerprint. Derive the transaction from it, so
        // that a retry reacquires the same grant, with the same fencing token.
        (None, Some(fingerprint)) => {
            // `| 1` avoids the invalid number 0.
            let transaction_number = u128::from_be_bytes(fingerprint) as u64 | 1;
            session.lock_in(name, transaction_number, BEGUN_MS_FOR_ONE_LOCK)
        }
        (None, None) => session.lock(name),
    };

    if params.shared == Some(true) {
        lock = lock.shared();
    }
    if let Some(permits) = params.permits {
        lock = lock.permits(params.weight.map_or(1, |it| it.0), permits.0);
    }
    if let Some(lease) = params.lease {
        lock = lock.lease(lease.0);
    }
    if let Some(time) = params.hold_at_least {
        lock = lock.hold_at_least(time.0);
    }

    match lock.on_behalf_of(caller(ctx)).note(params.note()).wait(params.wait()).acquire().await {
        Ok(guard) => {
            // The HTTP caller releases the lock later, so dropping the guard must not release it.
            let fence = guard.fence();
            guard.detach();
            Ok(fence)
        }
        Err(error) => Err(inspect::refusal(ctx, &params.name, params.session, error).await),
    }
}

async fn session_of(ctx: &RequestContext, held: &Held) -> Result<ProxiedSession, Problem> {
    let session = held.token.session.borrowed(ctx).await?;
    Ok(if held.token.holder == Holder::Lease { session.only_for(&held.name.0) } else { session })
}

pub async fn renew(ctx: &RequestContext, held: &Held) -> Result<(), Problem> {
    let session = session_of(ctx, held).await?;
    session.renew().await?;
    Ok(session.holds(&held.name.0, held.token.fence).await?)
}

/// Releases a lock, and then whatever else its acquire has left behind.
pub async fn release(ctx: &RequestContext, held: &Held) -> Result<(), Problem> {
    let session = session_of(ctx, held).await?;
    session.release(&held.name.0, held.token.fence).await?;

    match held.token.holder {
        // The session was opened only for this lock.
        Holder::Lease => Ok(session.close().await?),
        // The session is the caller's, and stays open.
        Holder::Session => Ok(()),
        // The acquire had an `Idempotency-Key`, so it may have been retried.
        Holder::Keyed => release_retried_acquires(&session, held).await,
    }
}

/// Releases the lock repeatedly until `session` no longer holds it, because each retry of the
/// acquire took the lock once more. Fails if all of `REPETITIONS_MAX` releases find it still held.
async fn release_retried_acquires(session: &ProxiedSession, held: &Held) -> Result<(), Problem> {
    for _ in 0..REPETITIONS_MAX {
        match session.release(&held.name.0, held.token.fence).await.map_err(Problem::from) {
            // One more acquire is undone, and others may remain.
            Ok(()) => {}
            // No acquire remains.
            Err(problem) if matches!(problem.code, Code::NotHolder | Code::StaleFence) => {
                return Ok(());
            }
            Err(problem) => return Err(problem),
        }
    }
    Err(Problem::of(Code::HeldAgain, "retried acquires still hold the lock. Release it again"))
}
