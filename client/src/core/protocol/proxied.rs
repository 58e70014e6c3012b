//! Sessions that several gateways share, on behalf of callers that run no client. From feature
//! level 15 on, [`gateway`](crate::core::gateway) needs none of this.
//!
//! A *proxied session* is opened and renewed by its owner, the gateways' caller. The core only
//! makes calls in it: it sends no heartbeats for it and never closes it. A gateway's own session is
//! shared too, because any other gateway may ack or nack the messages that it received.
//!
//! # How it works
//! A shard deduplicates calls by sequence number, so two gateways must never use the same one. Each
//! gateway numbers its calls in *runs*: blocks of consecutive numbers, derived from its wall clock
//! and its node id. The `wait` bit marks the numbers of long waits, which are counted separately. A
//! sequence number has this layout:
//!
//! ```text
//! bit 63    62 .. 22                    21 .. 15    14 .. 0
//! wait      start of the run, in ms     node        call within the run
//! ```
//!
//! Once a shard sees a call from a later run, it treats all calls of earlier runs as answered. It
//! ends their waits, and refuses them as `sequence-stale`. A refused call was not applied, unless
//! the reply to an earlier attempt was lost. If it was certainly not applied, it is renumbered in a
//! run that starts now.
//!
//! # Invariants
//! - Runs of different nodes share no sequence number, unless the node ids differ by a multiple of
//!   [`NODES`].
//! - Wall clocks need not agree: a gateway whose clock is behind has its calls refused, and retries
//!   them until its clock passes the start of the session's latest run. A sequence number is reused
//!   only if a clock is set back to the exact millisecond of the session's last run.
//! - A call that may have been applied is never renumbered.

use super::calls::Call;
use super::session::Session;
use crate::core::base::time::{Moment, millis};
use crate::core::types::outcome::Obstacle;
use crate::core::types::request::ShardRequest;
use crate::core::{CallId, Core, SessionId, SessionKey};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

/// The number of sequence numbers in a run, which is a block of numbers that only one gateway uses.
pub(in crate::core) const RUN_CALLS: u64 = 1 << 15;
/// The number of node ids that a sequence number can distinguish.
const NODES: u64 = wire::topology::NODE_ID_SPAN as u64;
/// The increase in a run's first sequence number per millisecond of wall-clock time. A run is a
/// block of `RUN_CALLS` sequence numbers, and each millisecond has one run for each node.
pub(in crate::core) const RUN_STEP: u64 = RUN_CALLS * NODES;
/// The epoch of the timestamps that are encoded in sequence numbers: the start of 2025, in Unix
/// milliseconds. Timestamps fit until 2094.
const EPOCH_MS: u64 = 1_735_689_600_000;
/// The highest timestamp, in milliseconds, that can be encoded in a sequence number.
const MS_MAX: u64 = wire::Call::WAIT_WINDOW_START / RUN_STEP - 1;
/// The minimum time for which a proxied session's state is kept after its last use. A session that
/// is attached again derives its sequence numbers from the current millisecond. Without this delay,
/// it could get numbers that it has just used.
const LINGER: Duration = Duration::from_millis(10);
/// The minimum number of proxied sessions at which unused sessions are removed.
const SWEEP_MIN: usize = 64;

/// The scheme by which a proxied session's calls get their sequence numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Numbering {
    /// Each gateway takes sequence numbers from its own blocks (runs), so no two calls share a
    /// number. Use this for calls on locks and received messages. Once the session has ended, a
    /// call fails with `SessionLost`, whether or not it was applied.
    Runs,
    /// Calls are numbered from 1, so a caller that repeats a call in the same session gets the
    /// original reply.
    ///
    /// Do not use this for a call that waits, or that obtains a lock or a message. An acquire and
    /// its repetition would get the same grant. If one of them were abandoned, the core would
    /// release the lock while the other's caller was using it.
    Repeated,
}

/// The gateway's node id, and a reading of its wall clock that was taken at `at`.
#[derive(Clone, Copy, Debug)]
struct WallClock {
    node: u32,
    at: Moment,
    /// The Unix time in milliseconds.
    ms: u64,
}

/// One proxied session's sequence numbering scheme, number of users and time of last use.
struct Usage {
    numbering: Numbering,
    users: u32,
    used_at: Moment,
}

/// The sessions in which a gateway's client core makes calls on behalf of its callers.
#[derive(Default)]
pub(in crate::core) struct ProxiedSessions {
    /// The wall clock, or `None` if the core does not belong to a gateway.
    wall_clock: Option<WallClock>,
    usages: BTreeMap<SessionKey, Usage>,
    /// The sessions that use `Numbering::Runs`, by id.
    by_id: BTreeMap<SessionId, SessionKey>,
    free: Vec<SessionKey>,
    /// The size of `usages` that triggers the next sweep of unused sessions.
    sweep_at: usize,
}

impl ProxiedSessions {
    /// Returns the first of a new run of consecutive sequence numbers, derived from the wall clock
    /// and the node id. Returns `None` if the session does not use `Numbering::Runs`.
    #[inline]
    pub fn run(&self, now: Moment, key: SessionKey) -> Option<u64> {
        let WallClock { node, at, ms } = self.wall_clock?;
        let ms = ms.saturating_sub(EPOCH_MS) + now.since(at).as_millis() as u64;
        let first = ms.clamp(1, MS_MAX) * RUN_STEP + u64::from(node) % NODES * RUN_CALLS;
        (!self.is_repeated(key)).then_some(first)
    }

    pub fn has(&self, key: SessionKey) -> bool {
        self.usages.contains_key(&key)
    }

    /// Returns whether `key` is a proxied session with `Numbering::Runs`. Calls in such a session
    /// affect only the session's own locks and messages, which are all released when the session
    /// ends. A call that is open at that point can fail with `SessionLost` instead of an unknown
    /// outcome, because it no longer matters whether the call was applied.
    pub fn effects_end_with_session(&self, key: SessionKey) -> bool {
        self.usages.get(&key).is_some_and(|usage| usage.numbering == Numbering::Runs)
    }

    fn is_repeated(&self, key: SessionKey) -> bool {
        self.usages.get(&key).is_some_and(|usage| usage.numbering == Numbering::Repeated)
    }
}

impl<A: ShardRequest> Core<A> {
    /// Marks the core as the gateway of `node`, and sets its wall clock to the Unix time `ms`, in
    /// milliseconds. Call it again to update the clock.
    pub fn on_wall_clock(&mut self, now: Moment, node: u32, ms: u64) {
        self.proxied.wall_clock = Some(WallClock { node, at: now, ms });
    }

    /// Returns whether `on_wall_clock` has marked the core as a gateway.
    pub fn is_gateway(&self) -> bool {
        self.proxied.wall_clock.is_some()
    }

    /// Attaches session `id`, and returns the key for making calls in it. The key is valid until
    /// the session is [detached](Core::detach_session).
    pub fn attach_session(
        &mut self,
        now: Moment,
        id: SessionId,
        numbering: Numbering,
    ) -> SessionKey {
        assert!(self.is_gateway(), "only a gateway has proxied sessions");
        if let Some(own) = self.session_keys().find(|key| self.session_id(*key) == id) {
            return own;
        }

        let known = self.proxied.by_id.get(&id).filter(|_| numbering == Numbering::Runs);
        let key = match known {
            Some(&key) => key,
            None => self.admit(now, id, numbering),
        };
        self.proxied.usages.get_mut(&key).expect("it is attached").users += 1;
        key
    }

    /// Decrements an attached session's user count. The session's calls in progress continue.
    pub fn detach_session(&mut self, now: Moment, key: SessionKey) {
        if let Some(usage) = self.proxied.usages.get_mut(&key) {
            usage.users -= 1;
            usage.used_at = now;
        }
    }

    fn admit(&mut self, now: Moment, id: SessionId, numbering: Numbering) -> SessionKey {
        if self.proxied.usages.len() >= self.proxied.sweep_at {
            self.sweep(now);
        }

        let key = self.proxied.free.pop().unwrap_or(SessionKey(self.sessions.len() as u32));
        match self.sessions.get_mut(key.0 as usize) {
            Some(before) => *before = Session::proxied(id, before.incarnation.wrapping_add(1)),
            None => self.sessions.push(Session::proxied(id, 0)),
        }

        self.proxied.usages.insert(key, Usage { numbering, users: 0, used_at: now });
        if numbering == Numbering::Runs {
            self.proxied.by_id.insert(id, key);
        }
        key
    }

    /// Removes the proxied sessions that have had no user and no open call for `LINGER`.
    fn sweep(&mut self, now: Moment) {
        let calling: BTreeSet<SessionKey> = self.calls.iter().map(|(_, it)| it.session).collect();
        let ProxiedSessions { usages, by_id, free, sweep_at, .. } = &mut self.proxied;
        for (key, usage) in usages.iter_mut() {
            if calling.contains(key) {
                usage.used_at = now;
            }
        }

        let is_over = |usage: &Usage| usage.users == 0 && now.since(usage.used_at) >= LINGER;
        free.extend(usages.iter().filter(|(_, usage)| is_over(usage)).map(|(key, _)| *key));
        usages.retain(|_, usage| !is_over(usage));
        by_id.retain(|_, key| usages.contains_key(key));
        *sweep_at = SWEEP_MIN.max(2 * usages.len());
    }

    /// Returns true if a call that was refused with `SequenceStale` is safe to retry under a new
    /// sequence number.
    ///
    /// This applies only in a session that gateways share, where the refusal means that a later
    /// block of sequence numbers is in use. It must also be certain that no earlier attempt was
    /// applied.
    pub(in crate::core) fn was_superseded(&self, now: Moment, id: CallId) -> bool {
        let call = &self.calls[id.0];
        let incarnation = self.sessions[call.session.0 as usize].incarnation;
        let has_slot = call.slot.is_some_and(|slot| slot.incarnation == incarnation);
        has_slot && !call.ambiguous && self.proxied.run(now, call.session).is_some()
    }

    /// Retries a call under a new sequence number, because the old one was superseded. The time
    /// already waited is deducted from the call's wait.
    pub(in crate::core) fn renumber(&mut self, now: Moment, id: CallId, why: Obstacle) {
        let call = self.calls.get_mut(id.0).expect("the caller found it");
        let Call { session: key, shard, .. } = *call;
        let slot = call.slot.take().expect("it was superseded");
        if call.request.wait_ms() > 0 {
            let waited = millis(now.since(call.begun));
            call.begun = now;
            call.request.set_wait_ms(call.request.wait_ms().saturating_sub(waited));
        }

        let in_shard = self.sessions[key.0 as usize]
            .in_shard_mut(shard)
            .expect("a numbered call has a window");
        in_shard.on_superseded(slot.sequence);
        in_shard.catch_up(self.proxied.run(now, key).expect("it was superseded"));

        let pause = self.next_backoff(id);
        self.retry(now, id, pause, why);
        self.free_slot(now, key, shard, slot);
    }
}
