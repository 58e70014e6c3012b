//! A gateway's *wait sessions*: the short-lived sessions in which it makes calls that wait.
//!
//! A gateway's ordinary calls use a session with a long TTL, so that they survive an election. Its
//! waiting calls must end soon after the gateway dies, so they use sessions with a TTL of
//! [`WAIT_SESSION_TTL`].
//!
//! A wait session owns no lock or message. If it is lost, its calls are resent in the session that
//! replaces it. Each resent call takes over the wait or grant that the shard has recorded under its
//! idempotency key.
//!
//! There are several wait sessions, because one long wait can block further calls in its session: a
//! session's sequence numbers may run only a fixed distance ahead of its oldest open call. Each
//! wait session is opened on first use, and closed when idle.

use super::calls::Call;
use crate::core::base::time::{Moment, millis, minus_drift};
use crate::core::protocol::session::Session;
use crate::core::types::outcome::SessionEnd;
use crate::core::types::request::ShardRequest;
use crate::core::{CallId, Core, SessionKey};
use crate::limits::{WAIT_SESSION_IDLE, WAIT_SESSION_TTL, WAIT_SESSIONS};
use alloc::vec::Vec;
use core::time::Duration;

/// The short-TTL sessions in which a gateway makes calls that wait. Empty unless the core belongs
/// to a gateway.
#[derive(Default)]
pub(in crate::core) struct WaitSessions {
    /// The `SessionKey` of the first wait session. The remaining ones have the keys that follow it.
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

    /// Returns whether a call is resent when its session is lost, even if it may have been applied.
    ///
    /// This is true for a gateway's call that waits for a lock or a message. Resending is safe: the
    /// shard recognizes an acquire by its idempotency key, and a gateway's waiting receive takes no
    /// message.
    pub fn is_resent_after_session_loss<A: ShardRequest>(&self, call: &Call<A>) -> bool {
        self.contains(call.session) && call.request.facts().grants
    }

    fn keys(&self) -> impl Iterator<Item = SessionKey> + use<> {
        (self.first..self.first + self.used_at.len() as u32).map(SessionKey)
    }
}

impl<A: ShardRequest> Core<A> {
    /// Puts this core in gateway mode. From now on, calls that wait use separate sessions with a
    /// short TTL, so that they end soon after the gateway dies.
    ///
    /// Those sessions must never own a lock or a message. The requests that
    /// [`gateway`](crate::core::gateway) builds ensure this.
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

    /// Returns whether `key` identifies one of the sessions that a gateway uses for waiting calls.
    pub fn is_wait_session(&self, key: SessionKey) -> bool {
        self.waits.contains(key)
    }

    pub(in crate::core) fn ttl_of(&self, key: SessionKey) -> Duration {
        if self.waits.contains(key) { WAIT_SESSION_TTL } else { self.settings.session_ttl }
    }

    /// Returns how long a session is guaranteed to stay alive, counted from when a heartbeat was
    /// sent.
    pub(in crate::core) fn lease_of(&self, key: SessionKey) -> Duration {
        if self.waits.contains(key) { minus_drift(WAIT_SESSION_TTL) } else { self.lease }
    }

    /// Chooses the session for a gateway's waiting call: the first wait session that has room in
    /// its window for `shard`.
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

    /// Closes the idle sessions among those reserved for waiting calls, so that an idle gateway
    /// sends no session renewals.
    pub(in crate::core) fn close_idle_wait_sessions(&mut self, now: Moment) {
        for (at, key) in self.waits.keys().enumerate() {
            let session = &self.sessions[key.0 as usize];
            let is_idle = now.since(self.waits.used_at[at]) >= WAIT_SESSION_IDLE
                && session.by_shard().next().is_some()
                && session.by_shard().all(|(_, in_shard)| in_shard.is_idle());
            if is_idle {
                self.end_session(now, key, SessionEnd::Closed);
            }
        }
    }

    /// Resends a waiting call whose session was lost. The call uses the replacement session, and
    /// waits for its remaining time.
    pub(in crate::core) fn repeat_wait(&mut self, now: Moment, id: CallId) {
        let call = self.calls.get_mut(id.0).expect("the caller found it");
        call.ambiguous |= call.may_be_applied();

        if call.request.wait_ms() > 0 {
            let waited = millis(now.since(call.begun));
            call.begun = now;
            let all = call.request.wait_ms() + core::mem::take(&mut call.wait_left_ms);
            // Wait at least 1 ms. The earlier attempt may still be waiting in the shard, and only a
            // retry with a nonzero wait replaces it.
            call.request.set_wait_ms(all.saturating_sub(waited).max(1));
        }

        call.slot = None;
        let stage = call.stage;
        let sent = call.sent.take();
        self.retire_attempt(id, stage, sent);
        self.dispatch(now, id);
    }
}
