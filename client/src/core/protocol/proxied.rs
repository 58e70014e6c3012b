//! Sessions that several gateways share, on behalf of callers that run no client. From feature level 15 on,
//! [`gateway`](crate::core::gateway) needs none of this.
//!
//! A *proxied session* (`Guest` in this module) is opened and renewed by its owner. The core only
//! makes calls in it: it sends no heartbeats for it and never closes it. A gateway's own session is
//! shared too, because any other gateway may ack or nack the messages that it received.
//!
//! # How it works
//! A shard deduplicates calls by sequence number, so two gateways must never use the same one. Each
//! gateway numbers its calls in *runs*:
//!
//! ```text
//! bit 63    62 .. 22                    21 .. 15    14 .. 0
//! apart     start of the run, in ms     node        call within the run
//! ```
//!
//! A later run implies that all calls of earlier runs were answered. The shard therefore refuses
//! those as `sequence-stale` and ends their waits. Such a call was not applied, unless the reply to
//! an earlier attempt was lost. It is renumbered in a run that starts now.
//!
//! # Invariants
//! - Runs of different nodes share no sequence number, unless the node ids differ by a multiple of
//!   [`NODES`].
//! - Wall clocks need not agree: a gateway whose clock is behind waits until it has caught up. A
//!   sequence number is reused only if a clock is set back to the exact millisecond of the
//!   session's last run.
//! - A call that may have been applied is never renumbered.

use super::session::Session;
use crate::core::base::time::{Moment, millis};
use crate::core::types::outcome::Obstacle;
use crate::core::types::request::ShardRequest;
use crate::core::{CallId, Core, SessionId, SessionKey};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

/// Calls of a run.
pub(in crate::core) const RUN_CALLS: u64 = 1 << 15;
/// Nodes whose runs are told apart.
const NODES: u64 = wire::topology::NODE_ID_SPAN as u64;
/// From a node's run to its next one.
pub(in crate::core) const RUN_STEP: u64 = RUN_CALLS * NODES;
/// The milliseconds of runs count from here: the begin of 2025. They last until 2094.
const EPOCH_MS: u64 = 1_735_689_600_000;
/// The last one that fits.
const MS_MAX: u64 = wire::Call::APART / RUN_STEP - 1;
/// How long a guest stays after its last use, at least. So its next run begins in another millisecond.
const STAYS: Duration = Duration::from_millis(10);
/// With fewer guests nobody looks for those that are gone.
const SWEEP_MIN: usize = 64;

/// How a guest's calls are numbered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Numbering {
    /// In runs: each call is another one. For locks and deliveries: after the session's end a call fails for that, done or not.
    Runs,
    /// From 1 on: whoever makes the same call in the same session has the same answer. Not for a call that waits, or
    /// that brings what is given back: another caller may have that.
    Repeated,
}

/// Who this gateway is, and what its calendar said when.
#[derive(Clone, Copy, Debug)]
struct Calendar {
    node: u32,
    at: Moment,
    /// Since 1970.
    ms: u64,
}

/// A session's stay.
struct Stay {
    numbering: Numbering,
    users: u32,
    used_at: Moment,
}

/// All guests of a core.
#[derive(Default)]
pub(in crate::core) struct Guests {
    /// None: the core is no gateway's.
    calendar: Option<Calendar>,
    stays: BTreeMap<SessionKey, Stay>,
    /// Those that are numbered in runs.
    by_id: BTreeMap<SessionId, SessionKey>,
    free: Vec<SessionKey>,
    /// With so many stays those are forgotten that are over.
    sweep_at: usize,
}

impl Guests {
    /// The first sequence of a run that a session begins now; none if it is not numbered so.
    #[inline]
    pub fn run(&self, now: Moment, key: SessionKey) -> Option<u64> {
        let Calendar { node, at, ms } = self.calendar?;
        let ms = ms.saturating_sub(EPOCH_MS) + now.since(at).as_millis() as u64;
        let first = ms.clamp(1, MS_MAX) * RUN_STEP + u64::from(node) % NODES * RUN_CALLS;
        (!self.is_repeated(key)).then_some(first)
    }

    pub fn has(&self, key: SessionKey) -> bool {
        self.stays.contains_key(&key)
    }

    /// Whether its calls are only about what the session holds. Once that has ended, it is no matter whether one was done.
    pub fn only_holds(&self, key: SessionKey) -> bool {
        self.stays.get(&key).is_some_and(|stay| stay.numbering == Numbering::Runs)
    }

    fn is_repeated(&self, key: SessionKey) -> bool {
        self.stays.get(&key).is_some_and(|stay| stay.numbering == Numbering::Repeated)
    }
}

impl<A: ShardRequest> Core<A> {
    /// The core is that of a node's gateway, whose calendar says so many milliseconds since 1970. It may be told again.
    pub fn on_wall_clock(&mut self, now: Moment, node: u32, ms: u64) {
        self.guests.calendar = Some(Calendar { node, at: now, ms });
    }

    /// Whether it was told that.
    pub fn is_gateway(&self) -> bool {
        self.guests.calendar.is_some()
    }

    /// The key by which calls are made in a session, until it is [detached](Core::detach_session).
    pub fn attach_session(
        &mut self,
        now: Moment,
        id: SessionId,
        numbering: Numbering,
    ) -> SessionKey {
        assert!(self.is_gateway(), "only a gateway has guests");
        if let Some(own) = self.session_keys().find(|key| self.session_id(*key) == id) {
            return own;
        }
        let known = self.guests.by_id.get(&id).filter(|_| numbering == Numbering::Runs);
        let key = known.copied().unwrap_or_else(|| self.admit(now, id, numbering));
        self.guests.stays.get_mut(&key).expect("it stays").users += 1;
        key
    }

    /// Whoever had a guest hosted makes no more calls in it. Those that are open go on.
    pub fn detach_session(&mut self, now: Moment, key: SessionKey) {
        if let Some(stay) = self.guests.stays.get_mut(&key) {
            (stay.users, stay.used_at) = (stay.users - 1, now);
        }
    }

    fn admit(&mut self, now: Moment, id: SessionId, numbering: Numbering) -> SessionKey {
        if self.guests.stays.len() >= self.guests.sweep_at {
            self.sweep(now);
        }
        let key = self.guests.free.pop().unwrap_or(SessionKey(self.sessions.len() as u32));
        match self.sessions.get_mut(key.0 as usize) {
            Some(before) => *before = Session::guest(id, before.life.wrapping_add(1)),
            None => self.sessions.push(Session::guest(id, 0)),
        }
        self.guests.stays.insert(key, Stay { numbering, users: 0, used_at: now });
        if numbering == Numbering::Runs {
            self.guests.by_id.insert(id, key);
        }
        key
    }

    /// Forgets the guests that have neither a user nor a call.
    fn sweep(&mut self, now: Moment) {
        let calling: BTreeSet<SessionKey> = self.calls.iter().map(|(_, it)| it.session).collect();
        let Guests { stays, by_id, free, sweep_at, .. } = &mut self.guests;
        stays.retain(|key, stay| {
            if calling.contains(key) {
                stay.used_at = now;
            }
            let is_over = stay.users == 0 && now.since(stay.used_at) >= STAYS;
            free.extend(is_over.then_some(*key));
            !is_over
        });
        by_id.retain(|_, key| stays.contains_key(key));
        *sweep_at = SWEEP_MIN.max(2 * stays.len());
    }

    /// Whether a call that was refused as stale was passed by another run, and certainly not done.
    pub(in crate::core) fn was_passed(&self, now: Moment, id: CallId) -> bool {
        let call = &self.calls[id.0];
        let life = self.sessions[call.session.0 as usize].life;
        let is_seated = call.seated.is_some_and(|seated| seated.life == life);
        is_seated && !call.ambiguous && self.guests.run(now, call.session).is_some()
    }

    /// Such a call goes on under another number, for what is left of its wait.
    pub(in crate::core) fn number_anew(&mut self, now: Moment, id: CallId, why: Obstacle) {
        let call = self.calls.get_mut(id.0).expect("the caller found it");
        let (key, shard) = (call.session, call.shard);
        let seated = call.seated.take().expect("it was passed");
        if call.ask.wait_ms() > 0 {
            let waited = millis(now.since(core::mem::replace(&mut call.begun, now)));
            call.ask.set_wait_ms(call.ask.wait_ms().saturating_sub(waited));
        }
        let seat = self.sessions[key.0 as usize].seat_mut(shard).expect("a sequence is of a seat");
        seat.on_passed(seated.sequence);
        seat.catch_up(self.guests.run(now, key).expect("it was passed"));
        let pause = self.pause(id);
        self.retry(now, id, pause, why);
        self.leave_seat(now, key, shard, seated);
    }
}
