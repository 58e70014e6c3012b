//! Locks: acquire, renew, release. A lock is held by a session: the caller's, or one that is opened for this lock alone.

mod looks;

use super::conditions::Guard;
use super::route::{Ask, Document, Route};
use super::sessions::{self, Key, SessionId};
use super::values::{self, Bytes, Decimal, Name, Prefer, Span, Within, millis, textual};
use crate::gateway::Problem;
use crate::http::{sleep, spawn};
use client::guest::Guest;
use client::{Lock, LockGuard};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, Instant};
use wire::Code;
use wire::limits::HOLD_MS_MAX;

/// How often the session of a lock that is waited for is renewed within its time to live.
const RENEWALS_PER_TTL: u32 = 4;
/// How often a repeated acquire is released at most.
const REPETITIONS_MAX: usize = 64;

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::new(
            "POST /v1/locks/{name}",
            "acquire",
            "Acquires a lock. Without a session, the lock is held for its ttl after each \
             renewal. With a session, it is held while that session is open. A caller that \
             disconnects leaves the wait queue.",
            acquire,
        )
        .leads_to(&["renew_lock", "release"], Some(("token", "/token")))
        .leads_to(&["break_lock"], Some(("fence", "/fence"))),
        Route::new(
            "POST /v1/locks/{name}/renew",
            "renew_lock",
            "Renews a lock's session and checks that the lock is still held. A 404 or 409 means \
             that the lock is lost: stop the work that it protects.",
            renew,
        ),
        Route::new(
            "POST /v1/locks/{name}/release",
            "release",
            "Releases a lock. A 404 or 409 means that it was already lost or released.",
            release,
        ),
        Route::new(
            "POST /v1/locks/{name}/break",
            "break_lock",
            "Revokes a lock from its holder. The next waiter is granted the lock.",
            take,
        ),
    ];
    routes.extend(looks::routes());
    routes
}

/// What renews and releases a grant, at any node: `session.fence.holder`.
#[derive(Clone, Copy)]
struct Token {
    session: SessionId,
    fence: u64,
    holder: Holder,
}
textual!(Token, {
    "pattern": "^[0-9a-f]{32}\\.[0-9]{1,20}\\.[lsk]$",
    "examples": ["687474709b3d4c2e8a6f7b1d0e9c3a45.42.l"],
});

/// Whose the session of a grant is.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Holder {
    /// This lock's alone.
    Lock = b'l',
    /// The caller's.
    Session = b's',
    /// The caller's, and each repetition under its `Idempotency-Key` counts as one more acquire.
    Keyed = b'k',
}

impl FromStr for Token {
    type Err = String;

    fn from_str(text: &str) -> Result<Token, String> {
        let (session, fence, holder) = match text.split('.').collect::<Vec<_>>()[..] {
            [session, fence, "l"] => (session, fence, Holder::Lock),
            [session, fence, "s"] => (session, fence, Holder::Session),
            [session, fence, "k"] => (session, fence, Holder::Keyed),
            _ => return Err("invalid token. Pass the one that the acquire returned".into()),
        };
        Ok(Token { session: session.parse()?, fence: fence.parse::<Decimal>()?.0, holder })
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.session, self.fence, char::from(self.holder as u8))
    }
}

#[derive(Deserialize, JsonSchema)]
struct Acquire {
    /// The lock's name.
    #[schemars(example = &"nightly")]
    name: Name,
    /// The maximum time to wait for the lock, capped at 55s, which `Preference-Applied` then reports. By default the request does not wait.
    wait: Option<Span>,
    /// The time for which the lock stays held after each renewal: 1s to 10m, 30s by default. Not allowed with `session`.
    ttl: Option<Span>,
    /// The session that will hold the lock. Keep renewing it while this request waits.
    session: Option<SessionId>,
    /// The id of the lock transaction, which owns several locks and takes part in deadlock detection. Requires `session`. Use its start time in Unix milliseconds: the youngest transaction in a deadlock cycle is refused.
    transaction: Option<Decimal>,
    /// True for shared mode. The default is exclusive.
    shared: Option<bool>,
    /// The total number of permits, which makes the lock a semaphore.
    permits: Option<Within<1, { u32::MAX }>>,
    /// The number of permits to acquire, 1 by default.
    weight: Option<Within<1, { u32::MAX }>>,
    /// The maximum time to hold the lock, regardless of renewals. At most 12h.
    lease: Option<Span>,
    /// The minimum hold time of an exclusive lock, at most 30d. Nobody else is granted the lock for this long after the grant, even if it is released or expires.
    hold_at_least: Option<Span>,
    /// A note that is shown to anyone who inspects the lock.
    note: Option<Bytes<0, 96>>,
    /// An alternative to the `wait` parameter, in seconds: `wait=30`.
    #[serde(rename = "Prefer")]
    prefer: Option<Prefer>,
    /// A retry with the same key returns the same grant, as long as that grant is held. The key must be unique to its caller, such as a UUID: callers that share a key all hold the lock at once.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

/// A granted lock.
#[derive(Serialize, JsonSchema)]
struct Grant {
    /// The lock's name.
    name: Name,
    /// The fencing token, which is higher than that of any earlier grant of this lock. Pass it to the protected resource.
    fence: Decimal,
    /// The token that renews and releases the lock, at any node. Keep it secret.
    token: Token,
    /// The guaranteed hold time in milliseconds, counted from when the request was sent. Null if the request named a session.
    held_for_ms: Option<u64>,
}

impl Document for Grant {
    const HEADER: Option<(&str, &str)> = Some(("Tercet-Fence", "The fencing token."));

    fn header(&self) -> String {
        self.fence.to_string()
    }
}

impl Acquire {
    fn vet(&self, ask: &Ask) -> Result<(), Problem> {
        let why = match (self.session, self.transaction) {
            (Some(_), _) if self.ttl.is_some() => {
                "ttl cannot be combined with session, which \
                has its own TTL. Use lease to limit the hold time"
            }
            (None, Some(_)) => "transaction requires a session. Add the session parameter",
            (_, Some(_)) if ask.fingerprint.is_some() => {
                "a transaction counts each acquire, so retries are not idempotent. Remove the \
                 Idempotency-Key"
            }
            _ if self.permits.is_none() && self.weight.is_some() => {
                "weight applies only to a semaphore. Add the permits parameter"
            }
            _ if self.permits.is_some() && self.shared == Some(true) => {
                "a semaphore has no shared mode. Remove shared or permits"
            }
            _ if self.hold_at_least.is_some()
                && (self.permits.is_some() || self.shared == Some(true)) =>
            {
                "hold_at_least needs an exclusive lock. Remove shared and permits"
            }
            _ if self.hold_at_least.is_some_and(|it| millis(it.0) > HOLD_MS_MAX.into()) => {
                "hold_at_least must be at most 30d"
            }
            _ => return Ok(()),
        };
        Err(Problem::unfit(why))
    }

    fn lock(&self, ask: &Ask, guest: &Guest) -> Lock {
        let name = &self.name.0;
        match (self.transaction, ask.fingerprint) {
            (Some(Decimal(number)), _) => guest.lock_in(name, number, number),
            // What a transaction holds it is granted again, under the same fence.
            (_, Some(print)) => guest.lock_in(name, u128::from_be_bytes(print) as u64 | 1, 0),
            (None, None) => guest.lock(name),
        }
    }

    async fn of(&self, ask: &Ask, mut lock: Lock) -> Result<LockGuard, Problem> {
        if self.shared == Some(true) {
            lock = lock.shared();
        }
        if let Some(permits) = self.permits {
            lock = lock.counted(self.weight.map_or(1, |it| it.0), permits.0);
        }
        if let Some(lease) = self.lease {
            lock = lock.lease(lease.0);
        }
        if let Some(time) = self.hold_at_least {
            lock = lock.hold_at_least(time.0);
        }
        let note = format!("http {}", self.note.clone().unwrap_or_default());
        match lock.note(note).wait(values::wait(self.wait, self.prefer)).acquire().await {
            Ok(guard) => Ok(guard),
            Err(error) => Err(looks::refusal(ask, &self.name, error).await),
        }
    }

    /// The guard is left: from here on the caller has the lock.
    fn grant(self, guard: LockGuard, holder: Holder, held_for: Option<Duration>) -> Grant {
        let token = Token { session: SessionId(guard.session()), fence: guard.fence(), holder };
        guard.leave();
        let held_for = held_for.map(|time| self.lease.map_or(time, |lease| time.min(lease.0)));
        Grant {
            name: self.name,
            fence: Decimal(token.fence),
            token,
            held_for_ms: held_for.map(millis),
        }
    }
}

async fn acquire(ask: Ask, asked: Acquire, (): ()) -> Result<Grant, Problem> {
    asked.vet(&ask)?;
    let Some(session) = asked.session else { return acquire_alone(&ask, asked).await };
    let lock = asked.lock(&ask, &session.guest(&ask).await?);
    let holder = if ask.fingerprint.is_some() { Holder::Keyed } else { Holder::Session };
    let guard = ask.gateway.unless_stopping(asked.of(&ask, lock)).await?;
    Ok(asked.grant(guard, holder, None))
}

/// Acquires in a session that is opened for it. The caller does not know that yet, so it is renewed here while the lock is waited for.
async fn acquire_alone(ask: &Ask, asked: Acquire) -> Result<Grant, Problem> {
    let (came, ttl) = (Instant::now(), asked.ttl.map_or(sessions::TTL, |ttl| ttl.0));
    let guest = SessionId::for_request(ask).guest(ask).await?.only_for(&asked.name.0);
    sessions::begin(ask, &guest, ttl).await?;
    let renewed = Cell::new(came);
    let renews = async {
        loop {
            sleep(ttl / RENEWALS_PER_TTL).await;
            let sent = Instant::now();
            // If the session ends for this, the acquire says so.
            if guest.open(ttl).await.is_ok() {
                renewed.set(sent);
            }
        }
    };
    let waits = futures_lite::future::or(asked.of(ask, asked.lock(ask, &guest)), renews);
    let guard = ask.gateway.unless_stopping(waits).await.inspect_err(|_| {
        // A repetition would have a use for the session. If this fails, it ends by its time.
        if ask.fingerprint.is_none() {
            let closes = guest.close();
            spawn(async move { drop(closes.await) });
        }
    })?;
    Ok(asked.grant(guard, Holder::Lock, Some(renewed.get() - came + ttl)))
}

#[derive(Deserialize, JsonSchema)]
struct Held {
    /// The lock's name.
    #[schemars(example = &"nightly")]
    name: Name,
    /// The token that the acquire request returned.
    token: Token,
    /// If present, the percent-encoded name of this lock.
    #[serde(rename = "Tercet-Lock")]
    lock: Option<String>,
    /// If present, the fencing token of this grant.
    #[serde(rename = "Tercet-Fence")]
    fence: Option<Decimal>,
}

impl Held {
    async fn guest(&self, ask: &Ask) -> Result<Guest, Problem> {
        // The token already makes the request conditional on its own grant.
        let guard = Guard::parse(self.lock.as_deref(), self.fence)?;
        if guard.is_some_and(|it| it.lock != self.name.0 || it.fence != self.token.fence) {
            return Err(Problem::unfit(
                "Tercet-Lock and Tercet-Fence name another grant than the token does, which this \
                 operation cannot check. Remove them",
            ));
        }
        let guest = self.token.session.guest(ask).await?;
        Ok(if self.token.holder == Holder::Lock { guest.only_for(&self.name.0) } else { guest })
    }
}

async fn renew(ask: Ask, held: Held, (): ()) -> Result<(), Problem> {
    let guest = held.guest(&ask).await?;
    guest.renew().await?;
    Ok(guest.holds(&held.name.0, held.token.fence).await?)
}

async fn release(ask: Ask, held: Held, (): ()) -> Result<(), Problem> {
    let guest = held.guest(&ask).await?;
    let release = || guest.release(&held.name.0, held.token.fence);
    release().await?;
    match held.token.holder {
        Holder::Lock => guest.close().await?,
        Holder::Session => {}
        Holder::Keyed => {
            for _ in 0..REPETITIONS_MAX {
                match release().await.map_err(Problem::from) {
                    Err(free) if matches!(free.code, Code::NotHolder | Code::StaleFence) => {
                        return Ok(());
                    }
                    again => again?,
                }
            }
            return Err(Problem::of(
                Code::HeldAgain,
                "retried acquires still hold the lock. Release it again",
            ));
        }
    }
    Ok(())
}

#[derive(Deserialize, JsonSchema)]
struct Take {
    /// The lock's name.
    #[schemars(example = &"nightly")]
    name: Name,
    /// The reason, which is reported to the holder.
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

async fn take(ask: Ask, take: Take, (): ()) -> Result<Broken, Problem> {
    if take.fence == Some(Decimal(0)) {
        return Err(Problem::unfit("fence cannot be 0. Omit it to revoke the oldest grant"));
    }
    let (locks, reason) =
        (ask.gateway.client().await?.locks(), String::from_utf8_lossy(&take.reason.0));
    Ok(Broken {
        fence: Decimal(locks.take(&take.name.0, take.fence.map(|it| it.0), reason).await?),
    })
}
