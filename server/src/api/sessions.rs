//! The session routes. A session owns a caller's locks and deliveries, and can be renewed at any
//! node. Its expiry releases them all.

use super::route::{Document, RequestContext, Route};
use super::values::{Bytes, Span, millis, textual};
use crate::gateway::Problem;
use crate::security::Access;
use client::core::Numbering;
use client::proxy::ProxiedSession;
use client::topic::Topic;
use client::{Cache, Operation};
use hyper::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use wire::Code;
use wire::limits::{SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN};

/// The default TTL of a session.
const TTL: Duration = Duration::from_secs(30);
/// The time for which the response to a write with an `Idempotency-Key` is remembered while the
/// cluster's feature level is below 15.
const KEY_REMEMBERED: Duration = Duration::from_secs(120);

/// The prefix of every session ID that the HTTP API generates.
const ID_PREFIX: &[u8] = b"http";

pub fn routes() -> Vec<Route> {
    vec![
        Route::new(
            "POST /v1/sessions",
            "open_session",
            Access::Engine,
            "Opens a session. If it is not renewed within its TTL, it expires and its locks and \
             messages are released.",
            open,
        )
        .leads_to(
            &[
                "renew_session",
                "close_session",
                "begin_transaction",
                "list_session_locks",
                "acquire",
                "pop",
            ],
            Some(("session", "/session")),
        ),
        Route::new(
            "POST /v1/sessions/{session}/renew",
            "renew_session",
            Access::Engine,
            "Renews a session. It stays open for at least its TTL, counted from when this \
             request was sent. A 404 means that it has ended and lost its locks and messages.",
            renew,
        ),
        Route::new(
            "DELETE /v1/sessions/{session}",
            "close_session",
            Access::Engine,
            "Closes a session. Its locks are released, and its unacknowledged messages return to \
             their queues.",
            close,
        ),
    ]
}

/// A session's ID. Only the principal that opened the session may use it; anybody may use a session
/// that was opened anonymously.
#[derive(Clone, Copy)]
pub struct SessionId(pub [u8; 16]);
textual!(SessionId, { "pattern": "^[0-9a-f]{32}$", "examples": ["687474709b3d4c2e8a6f7b1d0e9c3a45"] });

/// The type of the `Idempotency-Key` header parameter. It validates the header and lists it in the
/// OpenAPI document. Handlers do not read it, because `RequestContext::fingerprint` already
/// includes the key.
pub type Key = Option<Bytes<1, 255>>;

impl SessionId {
    /// Returns the ID for a new session or lease. With an `Idempotency-Key`, every retry gets the
    /// same ID. Without one, the ID is random.
    pub async fn for_request(ctx: &RequestContext) -> Result<SessionId, Problem> {
        let mut id = match ctx.fingerprint {
            Some(fingerprint) => fingerprint,
            None => ctx.gateway.delegate().await?.random(),
        };
        id[..ID_PREFIX.len()].copy_from_slice(ID_PREFIX);
        Ok(SessionId(id))
    }

    /// True if this ID was created for an HTTP caller by `for_request`. It is false for the ID in
    /// the receipt of a pop without a `session` parameter, which names a lease or session of the
    /// gateway. Callers see no other kind of ID.
    pub fn is_callers(self) -> bool {
        self.0.starts_with(ID_PREFIX)
    }

    /// Returns the ID's bytes. Fails unless the session was opened over HTTP, because callers may
    /// use and close only such sessions.
    pub fn owner(self) -> Result<[u8; 16], Problem> {
        let why = "this session was not opened over HTTP. Open one with POST /v1/sessions";
        self.is_callers().then_some(self.0).ok_or_else(|| Problem::of(Code::SessionUnknown, why))
    }

    /// Returns a proxy that acts for this session. It is used while the cluster's feature level is
    /// below 15.
    pub async fn borrowed(self, ctx: &RequestContext) -> Result<ProxiedSession, Problem> {
        ctx.gateway.borrowed(self.owner()?, Numbering::Runs).await
    }

    /// Renews the session in all shards.
    pub async fn renew(self, ctx: &RequestContext) -> Result<(), Problem> {
        let renewed = match ctx.gateway.delegate_if_upgraded().await? {
            Some(delegate) => delegate.renew(self.owner()?),
            None => self.borrowed(ctx).await?.renew(),
        };
        Ok(renewed.await?)
    }

    /// Returns a handle to the topic `name`. Messages received through it belong to this session or
    /// lease.
    pub async fn topic(self, ctx: &RequestContext, name: &[u8]) -> Result<Topic, Problem> {
        let topic = match ctx.gateway.delegate_if_upgraded().await? {
            Some(delegate) if self.is_callers() => delegate.topic(self.0, name),
            Some(delegate) => delegate.leased_topic(self.0, name),
            None => ctx.gateway.borrowed(self.0, Numbering::Runs).await?.topic(name),
        };
        Ok(topic.without_creating())
    }
}

impl FromStr for SessionId {
    type Err = String;

    fn from_str(text: &str) -> Result<SessionId, String> {
        let is_plain =
            text.len() == 32 && text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        let id = u128::from_str_radix(text, 16).ok().filter(|_| is_plain);
        let id = id.ok_or("a session id must be 32 lowercase hexadecimal digits")?;
        Ok(SessionId(id.to_be_bytes()))
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// Validates the `ttl` of a session or a lease, and applies its default.
pub fn ttl(given: Option<Span>) -> Result<Duration, Problem> {
    let ttl = given.map_or(TTL, |ttl| ttl.0);
    match (SESSION_TTL_MS_MIN.into()..=SESSION_TTL_MS_MAX.into()).contains(&millis(ttl)) {
        true => Ok(ttl),
        false => {
            Err(Problem::invalid(format!("ttl must be 1 s to 10 min; got {} ms", millis(ttl))))
        }
    }
}

/// Calls `open` to open a session for a request, subject to the rate limit on new sessions.
pub async fn open_rate_limited(
    ctx: &RequestContext,
    open: impl FnOnce() -> Operation<()>,
) -> Result<(), Problem> {
    ctx.gateway.admit_session().await?;
    open().await.map_err(|error| match error.code() {
        Some(Code::SessionUnknown) => Problem::key_used(),
        _ => error.into(),
    })
}

/// Returns a cache handle for the request's single write to `key`. With an `Idempotency-Key`, that
/// write is applied once however often it is sent.
pub async fn cache_for_write(ctx: &RequestContext, key: &[u8]) -> Result<Cache, Problem> {
    let Some(fingerprint) = ctx.fingerprint else {
        return Ok(ctx.gateway.client().await?.cache());
    };

    if let Some(delegate) = ctx.gateway.delegate_if_upgraded().await? {
        return Ok(delegate.cache_once(fingerprint));
    }

    let session = ctx.gateway.borrowed(fingerprint, Numbering::Repeated).await?.only_for(key);
    open_rate_limited(ctx, || session.open(KEY_REMEMBERED)).await?;
    Ok(session.cache())
}

#[derive(Deserialize, JsonSchema)]
struct Open {
    /// The session's TTL, counted from each renewal: 1s to 10m, 30s by default.
    ttl: Option<Span>,
    /// A retry with the same key returns the same session.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

/// An open session.
#[derive(Serialize, JsonSchema)]
struct Session {
    /// The session's id. Keep it secret: any caller with the same principal can act for the
    /// session, and anyone at all if it was opened without a credential.
    session: SessionId,
    /// The session's TTL, counted from each renewal.
    ttl: Span,
}

impl Document for Session {
    const STATUS: StatusCode = StatusCode::CREATED;
    const HEADER: Option<(&str, &str)> = Some(("Location", "The session's path."));

    fn header(&self) -> String {
        format!("/v1/sessions/{}", self.session)
    }
}

async fn open(ctx: RequestContext, open: Open, (): ()) -> Result<Session, Problem> {
    let ttl = ttl(open.ttl)?;
    let session = SessionId::for_request(&ctx).await?;

    // Most requests through `delegate` need feature level 15, but no level check is needed here.
    // Opening and closing a session use no call sequence numbers, so they work the same way at
    // every level.
    let delegate = ctx.gateway.delegate().await?;
    open_rate_limited(&ctx, || delegate.open(session.0, ttl)).await?;
    Ok(Session { session, ttl: Span(ttl) })
}

#[derive(Deserialize, JsonSchema)]
struct Which {
    /// The session's id.
    session: SessionId,
}

async fn renew(ctx: RequestContext, which: Which, (): ()) -> Result<(), Problem> {
    which.session.renew(&ctx).await
}

async fn close(ctx: RequestContext, which: Which, (): ()) -> Result<(), Problem> {
    Ok(ctx.gateway.delegate().await?.close(which.session.owner()?).await?)
}
