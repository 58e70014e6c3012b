//! A gateway's wait sessions.
//!
//! A gateway's calls use a session with a long TTL, so that they survive an election. Its waits
//! must end soon after the gateway dies, so they use sessions with a TTL of [`WAIT_SESSION_TTL`].
//! These sessions own nothing. If one is lost, its waits are resent in its replacement, and take
//! over the state recorded under their idempotency keys.
//!
//! One long wait holds its session's wait window back, so there are several such sessions. Each is opened on first use, and closed
//! when idle.

use super::calls::Call;
use crate::core::base::time::{Moment, millis, minus_drift};
use crate::core::protocol::session::Session;
use crate::core::types::outcome::SessionEnd;
use crate::core::types::request::ShardRequest;
use crate::core::{CallId, Core, SessionKey};
use crate::limits::{WAIT_SESSION_IDLE, WAIT_SESSION_TTL, WAIT_SESSIONS};
use alloc::vec::Vec;
use core::time::Duration;

/// The wait sessions of a core. There are none unless it is a gateway's.
#[derive(Default)]
pub(in crate::core) struct WaitSessions {
    /// The key of the first wait session. The others follow consecutively.
    first: u32,
    /// The time at which each wait session was last assigned a call.
    used_at: Vec<Moment>,
}

impl WaitSessions {
    #[inline]
    pub fn are_used(&self) -> bool {
        !self.used_at.is_empty()
    }

    #[inline]
    pub fn contains(&self, key: SessionKey) -> bool {
        (key.0.wrapping_sub(self.first) as usize) < self.used_at.len()
    }

    /// Whether a call may be sent again in a new session, even if it has been applied.
    pub fn repeats<A: ShardRequest>(&self, call: &Call<A>) -> bool {
        self.contains(call.session) && call.ask.facts().grants
    }

    fn keys(&self) -> impl Iterator<Item = SessionKey> + use<> {
        (self.first..self.first + self.used_at.len() as u32).map(SessionKey)
    }
}

impl<A: ShardRequest> Core<A> {
    /// Makes this core a gateway's: from now on, calls that wait go into wait sessions. They must acquire nothing for those
    /// sessions, which the requests of [`gateway`](crate::core::gateway) ensure.
    pub fn use_wait_sessions(&mut self, now: Moment) {
        if self.waits.are_used() {
            return;
        }
        assert!(
            self.sessions.len() == self.settings.sessions as usize,
            "it has no proxied session"
        );
        self.waits = WaitSessions {
            first: self.settings.sessions,
            used_at: alloc::vec![now; WAIT_SESSIONS],
        };
        self.settings.sessions += WAIT_SESSIONS as u32;
        self.sessions.extend((0..WAIT_SESSIONS).map(|_| Session::new(self.rng.session_id(), 0)));
    }

    /// Whether a key is that of a wait session.
    pub fn is_wait_session(&self, key: SessionKey) -> bool {
        self.waits.contains(key)
    }

    pub(in crate::core) fn ttl_of(&self, key: SessionKey) -> Duration {
        if self.waits.contains(key) { WAIT_SESSION_TTL } else { self.settings.session_ttl }
    }

    /// The time for which a session certainly lives after a heartbeat was sent.
    pub(in crate::core) fn lease_of(&self, key: SessionKey) -> Duration {
        if self.waits.contains(key) { minus_drift(WAIT_SESSION_TTL) } else { self.lease }
    }

    /// Chooses the first wait session whose window in a shard has room.
    #[cold]
    pub(in crate::core) fn wait_session(&mut self, now: Moment, shard: u32) -> SessionKey {
        let has_room = |key: &SessionKey| {
            self.sessions[key.0 as usize]
                .in_shard(shard)
                .is_none_or(|in_shard| in_shard.has_wait_room())
        };
        let key = self.waits.keys().find(has_room).unwrap_or(SessionKey(self.waits.first));
        self.waits.used_at[(key.0 - self.waits.first) as usize] = now;
        key
    }

    /// Closes the wait sessions that are open and idle, so that an idle gateway causes no renewals.
    pub(in crate::core) fn close_idle_wait_sessions(&mut self, now: Moment) {
        for (at, key) in self.waits.keys().enumerate() {
            let session = &self.sessions[key.0 as usize];
            if now.since(self.waits.used_at[at]) >= WAIT_SESSION_IDLE
                && session.by_shard().next().is_some()
                && session.by_shard().all(|(_, in_shard)| in_shard.is_idle())
            {
                self.end_session(now, key, SessionEnd::Closed);
            }
        }
    }

    /// Sends a wait again, for the rest of its time, in the session that has replaced its own.
    pub(in crate::core) fn repeat_wait(&mut self, now: Moment, id: CallId) {
        let call = self.calls.get_mut(id.0).expect("the caller found it");
        call.ambiguous |= call.may_be_applied();
        if call.ask.wait_ms() > 0 {
            let waited = millis(now.since(core::mem::replace(&mut call.begun, now)));
            let all = call.ask.wait_ms() + core::mem::take(&mut call.rest_ms);
            // Wait at least 1 ms: only a waiting call takes over the earlier wait, and so ends it.
            call.ask.set_wait_ms(all.saturating_sub(waited).max(1));
        }
        call.slot = None;
        let (place, sent) = (call.place, call.sent.take());
        self.retire_attempt(id, place, sent);
        self.dispatch(now, id);
    }
}
