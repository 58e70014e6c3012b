//! Sessions: what a caller holds locks and messages by. It renews its session, at any node; if it dies, all of that is free.

use super::route::{Ask, Document, Route};
use super::values::{Bytes, Span, textual};
use crate::gateway::Problem;
use client::core::Numbering;
use client::guest::Guest;
use hyper::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use wire::Code;

/// How long a session lives after a renewal, if nothing is said.
pub const TTL: Duration = Duration::from_secs(30);
/// How long the answer to a request with an `Idempotency-Key` is remembered at least, where a session does that.
pub const KEY_REMEMBERED: Duration = Duration::from_secs(120);

/// How the id of each session begins that HTTP makes.
const MARK: &[u8] = b"http";

pub fn routes() -> Vec<Route> {
    vec![
        Route::new(
            "POST /v1/sessions",
            "open_session",
            "Opens a session. If it is not renewed within its TTL, it expires and its locks and \
             messages are released.",
            open,
        )
        .leads_to(
            &["renew_session", "close_session", "acquire", "pop"],
            Some(("session", "/session")),
        ),
        Route::new(
            "POST /v1/sessions/{session}/renew",
            "renew_session",
            "Renews a session. It stays open for at least its TTL, counted from when this \
             request was sent. A 404 means that it has ended and lost its locks and messages.",
            renew,
        ),
        Route::new(
            "DELETE /v1/sessions/{session}",
            "close_session",
            "Closes a session. Its locks are released, and its unacknowledged messages return to \
             their queues.",
            close,
        ),
    ]
}

/// A session's id. Whoever knows it may act for the session.
#[derive(Clone, Copy)]
pub struct SessionId(pub [u8; 16]);
textual!(SessionId, { "pattern": "^[0-9a-f]{32}$", "examples": ["687474709b3d4c2e8a6f7b1d0e9c3a45"] });

/// What the header `Idempotency-Key` says. Only the request's fingerprint is used.
pub type Key = Option<Bytes<1, 255>>;

impl SessionId {
    /// One for a request: the same for each repetition under its `Idempotency-Key`, else by chance.
    pub fn for_request(ask: &Ask) -> SessionId {
        let mut id = ask.fingerprint.unwrap_or_else(|| {
            let mut id = [0; 16];
            getrandom::fill(&mut id).expect("Linux gives random bytes once it has booted");
            id
        });
        id[..MARK.len()].copy_from_slice(MARK);
        SessionId(id)
    }

    /// The session, if it is one that HTTP made. Those of gateways stand in receipts, and are nobody else's to use or to end.
    pub async fn guest(self, ask: &Ask) -> Result<Guest, Problem> {
        if !self.0.starts_with(MARK) {
            return Err(Problem::of(
                Code::SessionUnknown,
                "this session was not opened over HTTP. Open one with POST /v1/sessions",
            ));
        }
        ask.gateway.guest(self.0, Numbering::Runs).await
    }
}

impl FromStr for SessionId {
    type Err = String;

    fn from_str(text: &str) -> Result<SessionId, String> {
        let is_plain =
            text.len() == 32 && text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        let id = u128::from_str_radix(text, 16).ok().filter(|_| is_plain);
        Ok(SessionId(
            id.ok_or("a session id must be 32 lowercase hexadecimal digits")?.to_be_bytes(),
        ))
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// Opens a session that was made for a request.
pub async fn begin(ask: &Ask, guest: &Guest, ttl: Duration) -> Result<(), Problem> {
    ask.gateway.admit_session().await?;
    guest.open(ttl).await.map_err(|error| match error.code() {
        Some(Code::SessionUnknown) => {
            let why = "this Idempotency-Key was already used for this request, and its result \
                has expired. Use a new key";
            Problem::of(Code::SequenceStale, why)
        }
        _ => error.into(),
    })
}

/// The session in which a request's one call to the shard of `name` is done once, however often the request comes. None without
/// an `Idempotency-Key`.
pub async fn once(ask: &Ask, name: &[u8]) -> Result<Option<Guest>, Problem> {
    let Some(id) = ask.fingerprint else { return Ok(None) };
    let guest = ask.gateway.guest(id, Numbering::Repeated).await?.only_for(name);
    begin(ask, &guest, KEY_REMEMBERED).await?;
    Ok(Some(guest))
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
    /// The session's id. Keep it secret: anyone who knows it can act for the session.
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

async fn open(ask: Ask, open: Open, (): ()) -> Result<Session, Problem> {
    let (session, ttl) = (SessionId::for_request(&ask), open.ttl.unwrap_or(Span(TTL)));
    begin(&ask, &session.guest(&ask).await?, ttl.0).await?;
    Ok(Session { session, ttl })
}

#[derive(Deserialize, JsonSchema)]
struct Which {
    /// The session's id.
    session: SessionId,
}

async fn renew(ask: Ask, which: Which, (): ()) -> Result<(), Problem> {
    Ok(which.session.guest(&ask).await?.renew().await?)
}

async fn close(ask: Ask, which: Which, (): ()) -> Result<(), Problem> {
    Ok(which.session.guest(&ask).await?.close().await?)
}
