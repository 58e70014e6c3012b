//! The lock routes: acquire, renew, convert and release. If the request names a session, that
//! session owns the lock. Otherwise the owner is a lease that is created for this one lock.

mod legacy;
mod inspect;
mod of_session;
mod token;

use super::conditions::Guard;
use super::route::{self, Document, RequestContext, Route};
use super::sessions::{self, Key, SessionId};
use super::values::{self, Bytes, Decimal, Name, Prefer, Span, Within, millis};
use crate::gateway::Problem;
use crate::security::Access;
use client::gateway::{Granted, LockOrder};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::Duration;
use token::{Holder, Token, TransactionId};
use wire::limits::{HOLD_MS_MAX, LEASE_MS_MAX, LOCK_VALUE_BYTES_MAX, WAIT_MS_MAX};
use wire::message::{LockAcquireFor, LockConvert, LockMode, ReleaseScope};
use wire::{Call, Code};

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::new(
            "POST /v1/locks/{name}",
            "acquire",
            Access::Engine,
            "Acquires a lock. Without a session, the lock is held for its ttl after each \
             renewal. With a session, it is held while that session is open. A caller that \
             disconnects leaves the wait queue.",
            acquire,
        )
        .leads_to(&["renew_lock", "upgrade", "downgrade", "release"], Some(("token", "/token")))
        .leads_to(&["break_lock"], Some(("fence", "/fence"))),
        Route::new(
            "POST /v1/locks/{name}/cancel",
            "cancel_acquire",
            Access::Engine,
            "Cancels an acquire that has an Idempotency-Key. Send the same key and exactly the same \
             query string. A 409 means that the acquire has already succeeded: release the lock \
             with the `token` in the response.",
            cancel,
        ).with_required_idempotency_key(),
        Route::new(
            "POST /v1/locks/{name}/renew",
            "renew_lock",
            Access::Engine,
            "Renews a lock's lease or session, and checks that the lock is still held. A 404 or 409 means \
             that the lock is lost: stop the work that it protects.",
            renew,
        ),
        Route::new(
            "POST /v1/locks/{name}/release",
            "release",
            Access::Engine,
            "Releases a lock. A 404 or 409 means that it was already lost or released.",
            release,
        ),
        Route::new(
            "POST /v1/locks/{name}/upgrade",
            "upgrade",
            Access::Engine,
            "Converts a shared lock to an exclusive one, ahead of other waiters. The response \
             has a new fencing token and a new token. After a refusal the lock is still shared.",
            upgrade,
        ),
        Route::new(
            "POST /v1/locks/{name}/downgrade",
            "downgrade",
            Access::Engine,
            "Converts an exclusive lock to a shared one without releasing it. Its token stays valid.",
            downgrade,
        ),
        Route::new(
            "POST /v1/locks/{name}/break",
            "break_lock",
            Access::Engine,
            "Revokes a lock from its holder. The next waiter is granted the lock.",
            revoke,
        ),
    ];

    routes.extend(inspect::routes());
    routes.extend(of_session::routes());
    routes
}

#[derive(Deserialize, JsonSchema)]
struct Acquire {
    /// The lock's name.
    #[schemars(example = &"nightly")]
    name: Name,
    /// The maximum time to wait for the lock. A wait above 55s is reduced to 55s, and the
    /// `Preference-Applied` response header reports this. By default the request does not wait.
    wait: Option<Span>,
    /// The time for which the lock stays held after each renewal: 1s to 10m, 30s by default. Not
    /// allowed with `session`.
    ttl: Option<Span>,
    /// The session that will hold the lock. Keep renewing it while this request waits.
    session: Option<SessionId>,
    /// The id of the lock transaction, which owns several locks and takes part in deadlock
    /// detection. Requires `session`. Get the id from begin_transaction. A plain number also works:
    /// it must be unique within the session, and in a deadlock cycle the transaction with the
    /// highest number is refused.
    transaction: Option<TransactionId>,
    /// The time for which the request keeps its place in the wait queue after it has timed out or
    /// disconnected, at most 10m. To poll, repeat it with the same `Idempotency-Key`, which is
    /// required. If its turn comes between two polls, the lock is reserved for the rest of that
    /// time.
    keep_place: Option<Span>,
    /// True for shared mode. The default is exclusive.
    shared: Option<bool>,
    /// The total number of permits. Setting this makes the lock a semaphore.
    permits: Option<Within<1, { u32::MAX }>>,
    /// The number of permits to acquire, 1 by default.
    weight: Option<Within<1, { u32::MAX }>>,
    /// The maximum time to hold the lock, regardless of renewals. At most 12h.
    lease: Option<Span>,
    /// The minimum hold time of an exclusive lock, at most 30d. Nobody else is granted the lock for
    /// this long after the grant, even if it is released or expires.
    hold_at_least: Option<Span>,
    /// A note that is shown to anyone who inspects the lock.
    note: Option<Bytes<0, 96>>,
    /// An alternative to the `wait` parameter, in seconds: `wait=30`.
    #[serde(rename = "Prefer")]
    prefer: Option<Prefer>,
    /// A retry with the same key takes over the earlier wait, or returns the same grant while the
    /// grant is held. After the release, a retry is refused. The key must be unique to one acquire,
    /// such as a UUID: callers that share a key all hold the lock at once.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

/// A granted lock.
#[derive(Serialize, JsonSchema)]
struct Grant {
    /// The lock's name.
    name: Name,
    /// The fencing token, which is higher than that of any earlier grant of this lock. Pass it to
    /// the protected resource.
    fence: Decimal,
    /// The token that renews and releases the lock, at any node. Keep it secret.
    token: Token,
    /// The guaranteed hold time in milliseconds, counted from when the request was sent. Null if
    /// the request named a session, and after a conversion.
    held_for_ms: Option<u64>,
}

impl Document for Grant {
    const HEADER: Option<(&str, &str)> = Some(("Tercet-Fence", "The fencing token."));

    fn header(&self) -> String {
        self.fence.to_string()
    }
}

impl Acquire {
    /// Fails if a parameter is out of range, or conflicts with another.
    fn validate(&self, ctx: &RequestContext) -> Result<(), Problem> {
        let is_outside = |span: Option<Span>, min_ms: u64, max_ms: u32| {
            span.is_some_and(|span| !(min_ms..=max_ms.into()).contains(&millis(span.0)))
        };
        let is_semaphore = self.permits.is_some();
        let is_shared = self.shared == Some(true);

        let why = if self.session.is_some() && self.ttl.is_some() {
            "ttl cannot be combined with session, which has its own TTL. Use lease to limit the \
             hold time"
        } else if self.transaction.is_some() && self.session.is_none() {
            "transaction requires a session. Add the session parameter"
        } else if self.transaction.is_some_and(|id| id.number == 0 || id.begun_ms == 0) {
            "transaction cannot be 0"
        } else if self.keep_place.is_some() && !ctx.has_idempotency_key() {
            "keep_place requires an Idempotency-Key, by which the next poll finds its place"
        } else if is_outside(self.keep_place, 1, WAIT_MS_MAX) {
            "keep_place must be 1ms to 10m"
        } else if is_outside(self.lease, 1, LEASE_MS_MAX) {
            "lease must be 1ms to 12h"
        } else if self.weight.is_some() && !is_semaphore {
            "weight applies only to a semaphore. Add the permits parameter"
        } else if is_semaphore && is_shared {
            "a semaphore has no shared mode. Remove shared or permits"
        } else if self.hold_at_least.is_some() && (is_semaphore || is_shared) {
            "hold_at_least needs an exclusive lock. Remove shared and permits"
        } else if is_outside(self.hold_at_least, 0, HOLD_MS_MAX) {
            "hold_at_least must be at most 30d"
        } else {
            // Only the range of `ttl` remains to be checked.
            sessions::ttl(self.ttl)?;
            return Ok(());
        };
        Err(Problem::invalid(why))
    }

    /// The TTL of the lease that will own the lock, or `None` if the caller's session will own it.
    fn lease_ttl(&self) -> Option<Duration> {
        sessions::ttl(self.ttl).ok().filter(|_| self.session.is_none())
    }

    fn wait(&self) -> Duration {
        values::wait(self.wait, self.prefer)
    }

    fn note(&self) -> String {
        format!("http {}", self.note.clone().unwrap_or_default())
    }

    /// Returns the session or lease that will own the lock, and the holder kind for the lock's
    /// token.
    async fn owner(&self, ctx: &RequestContext) -> Result<(SessionId, Holder), Problem> {
        Ok(match self.session {
            None => (SessionId::for_request(ctx).await?, Holder::Lease),
            Some(session) if ctx.has_idempotency_key() && self.transaction.is_none() => {
                (session, Holder::Keyed)
            }
            Some(session) => (session, Holder::Session),
        })
    }

    /// Acquires the lock for `owner`, which is a session or a lease. From feature level 15 on, the
    /// gateway's delegate sends the request on the owner's behalf.
    async fn run(&self, ctx: &RequestContext, owner: SessionId) -> Result<Granted, Problem> {
        // Below level 15, fall back to the legacy path. That path cannot keep a place in the wait
        // queue, so such a request goes to the delegate, whose error names the required level.
        if self.keep_place.is_none() {
            let is_below_level_15 = ctx.gateway.delegate_if_upgraded().await?.is_none();
            if is_below_level_15 {
                return legacy::acquire(ctx, self, owner).await;
            }
        }

        let order = LockOrder {
            owner: owner.owner()?,
            // A TTL creates the lease. A session already exists, and passes 0.
            ttl_ms: self.lease_ttl().map_or(0, millis_u32),
            key: ctx.fingerprint,
            keep_ms: millis_or_zero(self.keep_place),
        };
        let note = self.note();
        let message = self.to_message(&note);

        match ctx.gateway.delegate().await?.acquire_for(&caller(ctx), order, &message).await {
            Ok(granted) => Ok(granted),
            Err(error) => Err(inspect::refusal(ctx, &self.name, self.session, error).await),
        }
    }

    /// Converts the parameters to the wire message, in which an omitted option is 0.
    fn to_message<'a>(&'a self, note: &'a str) -> LockAcquireFor<'a> {
        // The `permits` parameter makes the lock a semaphore, of which the caller takes `weight`.
        let is_semaphore = self.permits.is_some();
        let weight = if is_semaphore { self.weight.map_or(1, |it| it.0) } else { 0 };
        let mode = if is_semaphore {
            LockMode::Counted
        } else if self.shared == Some(true) {
            LockMode::Shared
        } else {
            LockMode::Exclusive
        };

        LockAcquireFor {
            call: Call::NONE,
            transaction: self.transaction.map_or(0, |it| it.number),
            begun_ms: self.transaction.map_or(0, |it| it.begun_ms),
            wait_ms: millis_u32(self.wait()),
            lease_ms: millis_or_zero(self.lease),
            hold_min_ms: millis_or_zero(self.hold_at_least),
            // Accept any number of waiters ahead.
            ahead_max: u32::MAX,
            permits: self.permits.map_or(0, |it| it.0),
            weight,
            mode,
            name: &self.name.0,
            note: note.as_bytes(),
        }
    }
}

/// The text that identifies the holder in a lock's note. A native client writes its host name and
/// process ID there. An HTTP caller has its IP address, or `?` if that is unknown, and `-` for the
/// process ID.
fn caller(ctx: &RequestContext) -> String {
    ctx.from.map_or_else(|| "? -".into(), |it| format!("{} -", it.ip().to_canonical()))
}

/// Converts a duration to `u32` milliseconds. The caller must have validated its range.
fn millis_u32(duration: Duration) -> u32 {
    u32::try_from(millis(duration)).expect("every limit fits")
}

fn millis_or_zero(span: Option<Span>) -> u32 {
    span.map_or(0, |span| millis_u32(span.0))
}

async fn acquire(ctx: RequestContext, params: Acquire, (): ()) -> Result<Grant, Problem> {
    params.validate(&ctx)?;
    let (session, holder) = params.owner(&ctx).await?;
    let Granted { fence, held_for } =
        ctx.gateway.unless_stopping(params.run(&ctx, session)).await?;

    let held_for = held_for.map(|time| params.lease.map_or(time, |lease| time.min(lease.0)));
    let token = Token { session, fence, holder };
    Ok(Grant { name: params.name, fence: Decimal(fence), token, held_for_ms: held_for.map(millis) })
}

/// For a `/cancel` request, computes the fingerprint (see `route::fingerprint`) of the acquire to
/// cancel. The two requests differ only in the path's `/cancel` suffix, so this hashes the request
/// without the suffix.
fn cancelled_fingerprint(ctx: &RequestContext) -> Option<[u8; 16]> {
    let mut head = ctx.head.clone();
    let uri = &ctx.head.uri;
    let path = uri.path().strip_suffix("/cancel")?;
    let query = uri.query().map(|it| format!("?{it}")).unwrap_or_default();
    head.uri = format!("{path}{query}").parse().ok()?;
    route::fingerprint(ctx.gateway.principal(), &head, &[])
}

/// Cancels a waiting acquire, whose parameters and `Idempotency-Key` this request repeats. If the
/// lock has already been granted, this fails with the token that releases it.
async fn cancel(mut ctx: RequestContext, params: Acquire, (): ()) -> Result<(), Problem> {
    // A lease's id is derived from the request's fingerprint. Adopt the acquire's fingerprint, so
    // that `params.owner` below finds the same owner as the acquire did.
    ctx.fingerprint = cancelled_fingerprint(&ctx);
    let Some(fingerprint) = ctx.fingerprint else {
        return Err(Problem::invalid("cancel requires the Idempotency-Key of the acquire. Add it"));
    };
    params.validate(&ctx)?;

    let (session, holder) = params.owner(&ctx).await?;
    let is_lease = params.session.is_none();
    let transaction = params.transaction.map_or(0, |it| it.number);
    let delegate = ctx.gateway.delegate().await?;

    let fence =
        match delegate.cancel(session.owner()?, fingerprint, transaction, &params.name.0).await {
            Ok(Some(granted_fence)) => granted_fence,
            // The acquire has no grant.
            Ok(None) => return Ok(()),
            // The acquire's lease does not exist, so there is no wait or grant to cancel.
            Err(error) if is_lease && error.code() == Some(Code::OwnerUnknown) => return Ok(()),
            Err(error) => return Err(error.into()),
        };

    let token = Token { session, fence, holder };
    let why = "the acquire has already succeeded. Release the lock with the token in this response";
    Err(Problem::of(Code::LockHeld, why).and("token", json!(token)))
}

/// Declares the parameter struct of a request on a held lock: the common fields, plus the given
/// ones.
macro_rules! on_held_lock {
    ($name:ident { $($(#[$about:meta])* $field:ident: $type:ty,)* }) => {
        #[derive(Deserialize, JsonSchema)]
        struct $name {
            /// The lock's name.
            #[schemars(example = &"nightly")]
            name: Name,
            /// The token that the acquire request returned.
            token: Token,
            $($(#[$about])* $field: $type,)*
            /// If present, the percent-encoded name of this lock.
            #[serde(rename = "Tercet-Lock")]
            lock: Option<String>,
            /// If present, the fencing token of this grant.
            #[serde(rename = "Tercet-Fence")]
            fence: Option<Decimal>,
        }

        impl $name {
            fn held(&self) -> Result<Held, Problem> {
                Held::new(&self.name, self.token, Guard::parse(self.lock.as_deref(), self.fence)?)
            }
        }
    };
}

on_held_lock!(WithToken {});
on_held_lock!(Release {
    /// A value of up to 256 bytes to store with an exclusive lock. The show_lock operation returns
    /// this value. An empty value removes the stored one.
    value: Option<Bytes<0, LOCK_VALUE_BYTES_MAX>>,
});
on_held_lock!(Upgrade {
    /// The maximum time to wait for the other holders. A wait above 55s is reduced to 55s, and the
    /// `Preference-Applied` response header reports this. By default the request does not wait.
    wait: Option<Span>,
    /// An alternative to the `wait` parameter, in seconds: `wait=30`.
    #[serde(rename = "Prefer")]
    prefer: Option<Prefer>,
    /// A retry with the same key takes over the earlier wait, or returns the same grant. Without a
    /// key, the new token cannot be recovered if the response is lost.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
});

/// A held lock, as identified by the name and the token in a request.
struct Held {
    name: Name,
    token: Token,
}

impl Held {
    fn new(name: &Name, token: Token, guard: Option<Guard>) -> Result<Held, Problem> {
        // The headers `Tercet-Lock` and `Tercet-Fence` make a request conditional on a grant being
        // held. This operation can check only the grant in `token`, so refuse headers that name a
        // different one.
        if guard.is_some_and(|guard| guard.lock != name.0 || guard.fence != token.fence) {
            return Err(Problem::invalid(
                "Tercet-Lock and Tercet-Fence name another grant than the token does, which this \
                 operation cannot check. Remove them",
            ));
        }

        token.session.owner()?;
        Ok(Held { name: name.clone(), token })
    }

    fn grant(&self) -> (&[u8], u64) {
        (&self.name.0, self.token.fence)
    }

    /// Upgrades the lock if `mode` is exclusive, and downgrades it if `mode` is shared. An upgrade
    /// waits up to `wait` for the other holders.
    async fn convert(
        self,
        ctx: &RequestContext,
        mode: LockMode,
        wait: Duration,
    ) -> Result<Grant, Problem> {
        let Held { name, token } = self;
        let wait_ms = millis_u32(wait);

        // Only an upgrade changes the token, so only an upgrade needs an idempotency key for
        // retries.
        let is_upgrade = mode == LockMode::Exclusive;
        let key = if is_upgrade { ctx.fingerprint } else { None };

        // A conversion creates no lease (`ttl_ms`), and keeps no place in the queue (`keep_ms`).
        let order = LockOrder { owner: token.session.0, ttl_ms: 0, key, keep_ms: 0 };
        let convert =
            LockConvert { call: Call::NONE, fence: token.fence, wait_ms, mode, name: &name.0 };

        let converted = async { Ok(ctx.gateway.delegate().await?.convert(order, &convert).await?) };
        let Granted { fence, .. } = ctx.gateway.unless_stopping(converted).await?;
        Ok(Grant {
            name,
            fence: Decimal(fence),
            token: Token { fence, ..token },
            held_for_ms: None,
        })
    }
}

async fn renew(ctx: RequestContext, it: WithToken, (): ()) -> Result<(), Problem> {
    let held = it.held()?;
    let Some(delegate) = ctx.gateway.delegate_if_upgraded().await? else {
        return legacy::renew(&ctx, &held).await;
    };

    let owner = held.token.session.0;
    match held.token.holder {
        Holder::Lease => delegate.renew_lease(owner, &held.name.0).await?,
        Holder::Session | Holder::Keyed => delegate.renew(owner).await?,
    }
    Ok(delegate.holds(owner, held.grant()).await?)
}

async fn release(ctx: RequestContext, it: Release, (): ()) -> Result<(), Problem> {
    let held = it.held()?;
    let value = it.value.as_ref().map(|value| &value.0[..]);

    let is_legacy = value.is_none() && ctx.gateway.delegate_if_upgraded().await?.is_none();
    if is_legacy {
        return legacy::release(&ctx, &held).await;
    }

    let scope = match held.token.holder {
        Holder::Lease => ReleaseScope::Owner,
        Holder::Keyed => ReleaseScope::Grant,
        Holder::Session => ReleaseScope::Acquire,
    };
    let delegate = ctx.gateway.delegate().await?;
    Ok(delegate.release(held.token.session.0, held.grant(), scope, value).await?)
}

async fn upgrade(ctx: RequestContext, it: Upgrade, (): ()) -> Result<Grant, Problem> {
    it.held()?.convert(&ctx, LockMode::Exclusive, values::wait(it.wait, it.prefer)).await
}

async fn downgrade(ctx: RequestContext, it: WithToken, (): ()) -> Result<Grant, Problem> {
    it.held()?.convert(&ctx, LockMode::Shared, Duration::ZERO).await
}

#[derive(Deserialize, JsonSchema)]
struct Revoke {
    /// The lock's name.
    #[schemars(example = &"nightly")]
    name: Name,
    /// The reason for revoking the lock. It is reported to the holder.
    #[schemars(example = &"stuck")]
    reason: Bytes<1, { wire::limits::NOTE_BYTES_MAX }>,
    /// The fencing token of the grant to revoke. By default the oldest grant is revoked.
    fence: Option<Decimal>,
}

/// A revoked grant.
#[derive(Serialize, JsonSchema)]
struct Broken {
    /// The fencing token of the revoked grant.
    fence: Decimal,
}

impl Document for Broken {}

async fn revoke(ctx: RequestContext, params: Revoke, (): ()) -> Result<Broken, Problem> {
    if params.fence == Some(Decimal(0)) {
        return Err(Problem::invalid("fence cannot be 0. Omit it to revoke the oldest grant"));
    }

    let locks = ctx.gateway.client().await?.locks();
    let reason = String::from_utf8_lossy(&params.reason.0);
    let fence = locks.revoke(&params.name.0, params.fence.map(|it| it.0), reason).await?;
    Ok(Broken { fence: Decimal(fence) })
}
