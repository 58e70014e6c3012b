//! HTTP workers that wait for locks, renew them, and write to a resource that rejects stale fencing
//! tokens.
//!
//! A holder counts its lock's TTL from the time at which it sent its last successful acquire or
//! renewal. Until that TTL ends, the resource must accept the holder's writes. A refusal means that
//! the lock had two holders, or that a fencing token decreased.
//!
//! Some holders stall beyond their TTL, so that every run has writes under expired locks. Some
//! ignore the reply that grants a lock, as if it had been lost.

use super::shared::{FINISH_MAX, Phase, Reply, State, Worker};
use crate::checks::{Belief, Violation, Writer, Written, lists_its_grant};
use serde_json::Value;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The number of locks.
pub const NAMES: u32 = 2;
const TTL: Duration = Duration::from_secs(3);
/// The part of a TTL that a holder does not rely on, as a margin for clock drift.
const MARGIN: Duration = Duration::from_millis(150);
const RENEWALS_MAX: u64 = 3;
/// On average, one in this many lock holders stalls for longer than its TTL.
const STALLS_ONE_IN: u64 = 60;
/// One grant in this many is treated as if its answer had been lost.
const DROPPED_ONE_IN: u64 = 8;

/// The holder's own record of a lock grant.
struct Held {
    name: u32,
    fence: u64,
    writer: Writer,
    token: String,
    until: Instant,
}

impl Held {
    fn new(name: u32, reply: &Reply, writer: Writer, until: Instant) -> Held {
        let fence = reply.answer.text("/fence").parse().unwrap_or_default();
        Held { name, fence, writer, token: reply.answer.text("/token"), until }
    }

    fn write(&self, state: &mut State) -> Result<(), Violation> {
        if state.fences.write(self.name, self.fence, self.writer)? == Written::Taken {
            return Ok(());
        }
        let says = if Instant::now() + MARGIN < self.until { Belief::Held } else { Belief::Lost };
        state.fences.check_late_writer(self.name, self.fence, says)
    }

    /// Makes a fenced write before and after each renewal of the lease, and then releases the lock.
    fn work(mut self, worker: &mut Worker) {
        let (lock, token) = (path(self.name), self.token.clone());
        worker.judge(|state| self.write(state));
        if worker.one_in(STALLS_ONE_IN) {
            sleep(TTL * 2);
        }
        for _ in 0..worker.random.u64(1..=RENEWALS_MAX) {
            worker.pause();
            worker.judge(|state| self.write(state));
            let renewal = worker.succeeds(&format!("POST {lock}/renew?token={token}"), "");
            let Some(renewal) = renewal else { break };
            self.until = renewal.sent + TTL;
            worker.state().counts.renewals += 1;
            worker.judge(|state| self.write(state));
        }
        release(worker, self.name, &token);
    }
}

fn path(name: u32) -> String {
    format!("/v1/locks/chaos-http-lock-{name}")
}

fn release(worker: &mut Worker, name: u32, token: &str) {
    worker.call(&format!("POST {}/release?token={token}", path(name)), "");
}

/// Waits for a random lock, with up to 3 long polls. Returns the lock's number and the reply if the
/// lock was granted.
///
/// If `is_keyed`, the request has an idempotency key. Half of the keyed requests use `keep_place`,
/// to stay in the wait queue between polls. One in `DROPPED_ONE_IN` is sent again after the grant,
/// as if the reply had been lost.
fn acquire(worker: &mut Worker, owner: &str, is_keyed: bool) -> Option<(u32, Reply)> {
    let name = worker.random.u32(0..NAMES);
    let mut line = format!("POST {}?wait=700ms&{owner}", path(name));
    if is_keyed {
        line += if worker.random.bool() { "&keep_place=2s" } else { "" };
        line = worker.keyed(&line);
    }
    let mut polls = std::iter::from_fn(|| worker.call(&line, "")).take(3);
    let reply = polls.find(|it| it.answer.text("/title") != "lock-timeout");
    let reply = reply.filter(|it| it.answer.status == 200)?;
    if is_keyed && worker.one_in(DROPPED_ONE_IN) {
        return Some((name, worker.succeeds(&line, "")?));
    }
    Some((name, reply))
}

pub fn without_session(mut worker: Worker) {
    let mut writer = Writer { holder: worker.id, grant: 0 };
    while worker.is(Phase::Running) {
        worker.pause();
        let (ttl, is_keyed) = (format!("ttl={}s", TTL.as_secs()), worker.random.bool());
        let Some((name, reply)) = acquire(&mut worker, &ttl, is_keyed) else { continue };
        worker.state().counts.grants_without_session += 1;
        writer.grant += 1;
        let held_for = reply.answer.json()["held_for_ms"].as_u64().unwrap_or_default();
        let until = reply.sent + Duration::from_millis(held_for);
        Held::new(name, &reply, writer, until).work(&mut worker);
    }
}

pub fn in_session(mut worker: Worker) {
    let (mut session, mut writer) = (Session::default(), Writer { holder: worker.id, grant: 0 });
    while worker.is(Phase::Running) {
        worker.pause();
        let Some(until) = session.renew(&mut worker) else { continue };
        let owner = format!("session={}&note={}", session.id, session.note);
        match acquire(&mut worker, &owner, true) {
            Some((name, reply)) if !worker.one_in(DROPPED_ONE_IN) => {
                worker.state().counts.grants_in_session += 1;
                writer.grant += 1;
                Held::new(name, &reply, writer, until).work(&mut worker);
            }
            _ => {}
        }
        session.release_listed(&mut worker);
    }
    // Check that every lock becomes free. The session is kept open, so that its expiry cannot hide
    // a grant that the worker failed to release.
    let deadline = Instant::now() + FINISH_MAX;
    while let Some(name) = (0..NAMES).find(|name| !is_free(&mut worker, *name)) {
        if !worker.is(Phase::Finishing) || Instant::now() > deadline {
            let what = format!("{} is not free {FINISH_MAX:?} after the last acquire", path(name));
            return worker.judge(|_| Err(Violation { rule: "lock-stays-held", what }));
        }
        worker.pause();
        session.renew(&mut worker);
        session.release_listed(&mut worker);
    }
}

fn show(worker: &mut Worker, name: u32) -> Option<Value> {
    Some(worker.succeeds(&format!("GET {}", path(name)), "")?.answer.json())
}

fn is_free(worker: &mut Worker, name: u32) -> bool {
    show(worker, name).is_some_and(|lock| lock["holders"] == 0 && lock["waiters"] == 0)
}

fn fence_of(grant: &Value) -> Option<u64> {
    grant["fence"].as_str()?.parse().ok()
}

/// A worker's session. Its id is empty while none is open.
#[derive(Default)]
struct Session {
    id: String,
    /// The note that this session attaches to its grants, so that it can recognize them when it
    /// inspects a lock.
    note: String,
}

impl Session {
    /// Renews the session, first opening one if none is open. Returns the time until which the
    /// session is guaranteed to live.
    fn renew(&mut self, worker: &mut Worker) -> Option<Instant> {
        if self.id.is_empty() {
            let line = worker.keyed(&format!("POST /v1/sessions?ttl={}s", TTL.as_secs()));
            self.id = worker.succeeds(&line, "")?.answer.text("/session");
            self.note = format!("{:016x}", worker.random.draw());
        }
        let reply = worker.call(&format!("POST /v1/sessions/{}/renew", self.id), "")?;
        if reply.answer.status >= 300 {
            self.id.clear();
            return None;
        }
        Some(reply.sent + TTL)
    }

    /// Inspects a lock, and returns the fencing token of its grant if this session is the holder.
    fn holds(&self, worker: &mut Worker, name: u32) -> Option<u64> {
        let holder = show(worker, name)?["held"].get(0)?.clone();
        // Ignore a provisional grant, because `release_listed` compares this result with the
        // session's list of locks, which omits such grants. A grant is provisional if a
        // `keep_place` waiter got the lock between two long polls, and has not polled again. It has
        // an expiry time, `left_ms`. This session's other grants have none, because it never asks
        // for a lease.
        fence_of(&holder)
            .filter(|_| holder["left_ms"].is_null())
            .filter(|_| holder["note"].as_str().is_some_and(|it| it.ends_with(&self.note)))
    }

    /// Lists the session's locks, checks that the list agrees with an inspection of each lock, and
    /// releases the listed locks.
    fn release_listed(&self, worker: &mut Worker) -> Option<()> {
        if self.id.is_empty() {
            return None;
        }
        let before: Vec<_> = (0..NAMES).map(|name| self.holds(worker, name)).collect();
        let reply = worker.succeeds(&format!("GET /v1/sessions/{}/locks", self.id), "")?;
        let document = reply.answer.json();
        for (name, before) in (0..NAMES).zip(before) {
            let is_this = |it: &&Value| it["name"].as_str() == path(name).rsplit('/').next();
            let grants: Vec<_> =
                document["locks"].as_array().into_iter().flatten().filter(is_this).collect();
            let listed: Vec<_> = grants.iter().copied().filter_map(fence_of).collect();
            let after = before.and_then(|_| self.holds(worker, name));
            worker.judge(|_| lists_its_grant(before, &listed, after));
            for grant in grants {
                worker.state().counts.recovered_grants += 1;
                release(worker, name, grant["token"].as_str().unwrap_or_default());
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(
        state: &mut State,
        holder: u32,
        fence: u64,
        left: Duration,
    ) -> Result<(), &'static str> {
        let (writer, until) = (Writer { holder, grant: 1 }, Instant::now() + left);
        Held { name: 0, fence, writer, token: String::new(), until }
            .write(state)
            .map_err(|it| it.rule)
    }

    #[test]
    fn two_holders_and_a_falling_fence_are_caught_but_an_expired_holder_is_only_refused() {
        let (mut state, long) = (State::new(NAMES), Duration::from_secs(3_600));
        assert_eq!(write(&mut state, 1, 5, long), Ok(()));
        assert_eq!(write(&mut state, 2, 7, long), Ok(()));
        assert_eq!(write(&mut state, 1, 5, Duration::ZERO), Ok(()));
        assert_eq!(write(&mut state, 1, 5, long), Err("late-holder"));
        assert_eq!(write(&mut state, 3, 6, long), Err("late-holder"));
        assert_eq!(write(&mut state, 3, 7, long), Err("fence-twice"));
    }
}
