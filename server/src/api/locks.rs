//! Locks: acquire, renew, release. A lock is held by a session: the caller's, or one that is opened for this lock alone.

mod looks;

use super::Problem;
use super::route::{Ask, Document, Route};
use super::sessions::{self, Key, SessionId};
use super::values::{self, Bytes, Decimal, Name, Prefer, Span, Within, millis, textual};
use client::guest::Guest;
use client::{Lock, LockGuard};
use engine::edge::http::{sleep, spawn};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, Instant};
use wire::Code;

/// How often the session of a lock that is waited for is renewed within its time to live.
const RENEWALS_PER_TTL: u32 = 4;
/// How often a repeated acquire is released at most.
const REPETITIONS_MAX: usize = 64;

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::new(
            "POST /v1/locks/{name}",
            "acquire",
            "Acquires a lock. Without a session it is held for its ttl after each renewal. With \
             one it is held as long as that lives. A caller that hangs up leaves the line.",
            acquire,
        )
        .leads_to(&["renew_lock", "release"], Some(("token", "/token")))
        .leads_to(&["break_lock"], Some(("fence", "/fence"))),
        Route::new(
            "POST /v1/locks/{name}/renew",
            "renew_lock",
            "Renews the session that holds a lock, and says whether it still does. After 404 or \
             409 the lock is lost: stop what it protects.",
            renew,
        ),
        Route::new(
            "POST /v1/locks/{name}/release",
            "release",
            "Releases a lock. After 404 or 409 it was lost or released before.",
            release,
        ),
        Route::new(
            "POST /v1/locks/{name}/break",
            "break_lock",
            "Takes a lock away from whoever holds it. Who is next in line gets it.",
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
            _ => return Err("this is no token that an acquire gave".into()),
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
    /// How long to wait for it, 55s at most. By default it is tried once.
    wait: Option<Span>,
    /// Without a session: how long it is held after a renewal. 1s to 10m, 30s by default.
    ttl: Option<Span>,
    /// The session that is to hold it. Its owner renews it, also while this waits.
    session: Option<SessionId>,
    /// With a session: locks of one transaction belong together, and their deadlocks are broken. Give the milliseconds since 1970 at which it began: of a circle the youngest is refused.
    transaction: Option<Decimal>,
    /// Whether others may hold it shared, too.
    shared: Option<bool>,
    /// It is a semaphore with so many permits.
    permits: Option<Within<1, { u32::MAX }>>,
    /// How many of the permits to take: 1 by default.
    weight: Option<Within<1, { u32::MAX }>>,
    /// It is held so long at most, whatever is renewed. Up to 12h.
    lease: Option<Span>,
    /// What it is for. People see that when they look at the lock.
    note: Option<Bytes<0, 96>>,
    /// `wait=30` says in seconds what the parameter does.
    #[serde(rename = "Prefer")]
    prefer: Option<Prefer>,
    /// A repetition with this key gives the same grant, while that is held.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

/// A lock that is held.
#[derive(Serialize, JsonSchema)]
struct Grant {
    /// The lock's name.
    name: Name,
    /// Higher than that of any earlier grant of this lock. Give it to what the lock protects.
    fence: Decimal,
    /// Renews and releases it, at any node. Keep it as a secret.
    token: Token,
    /// Without a session: it is surely held for so long, counted from when the request was sent.
    held_for_ms: Option<u64>,
}

impl Document for Grant {
    const HEADER: Option<(&str, &str)> = Some(("Tercet-Fence", "The fence."));

    fn header(&self) -> String {
        self.fence.to_string()
    }
}

impl Acquire {
    fn vet(&self, ask: &Ask) -> Result<(), Problem> {
        let why = match (self.session, self.transaction) {
            (Some(_), _) if self.ttl.is_some() => "a session has its own ttl. Did you mean lease?",
            (None, Some(_)) => "a transaction is of a session: name that too",
            (_, Some(_)) if ask.fingerprint.is_some() => {
                "a transaction counts its acquires, and takes no Idempotency-Key"
            }
            _ if self.permits.is_none() && self.weight.is_some() => "a weight needs permits",
            _ if self.permits.is_some() && self.shared == Some(true) => "permits are not shared",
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

    async fn of(&self, mut lock: Lock) -> Result<LockGuard, Problem> {
        if self.shared == Some(true) {
            lock = lock.shared();
        }
        if let Some(permits) = self.permits {
            lock = lock.counted(self.weight.map_or(1, |it| it.0), permits.0);
        }
        if let Some(lease) = self.lease {
            lock = lock.lease(lease.0);
        }
        let note = format!("http {}", self.note.clone().unwrap_or_default());
        Ok(lock.note(note).wait(values::wait(self.wait, self.prefer)).acquire().await?)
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
    let guard = ask.gateway.unless_stopping(asked.of(lock)).await?;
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
    let waits = futures_lite::future::or(asked.of(asked.lock(ask, &guest)), renews);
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
    /// What the acquire gave.
    token: Token,
}

impl Held {
    async fn guest(&self, ask: &Ask) -> Result<Guest, Problem> {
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
                "it was acquired very often. Release it again",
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
    /// Why. Its holder is told that.
    #[schemars(example = &"stuck")]
    reason: Bytes<1, { wire::limits::NOTE_BYTES_MAX }>,
    /// Only the grant of this fence. Without it: the oldest one.
    fence: Option<Decimal>,
}

/// A grant that was taken away.
#[derive(Serialize, JsonSchema)]
struct Broken {
    /// Its fence.
    fence: Decimal,
}

impl Document for Broken {}

async fn take(ask: Ask, take: Take, (): ()) -> Result<Broken, Problem> {
    if take.fence == Some(Decimal(0)) {
        return Err(Problem::unfit("no grant has the fence 0"));
    }
    let (locks, reason) =
        (ask.gateway.client().await?.locks(), String::from_utf8_lossy(&take.reason.0));
    Ok(Broken {
        fence: Decimal(locks.take(&take.name.0, take.fence.map(|it| it.0), reason).await?),
    })
}
