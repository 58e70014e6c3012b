//! Session renewals: the leader's record of when each session was last renewed, and its handling of
//! heartbeats.
//!
//! Heartbeats are not logged one by one. A heartbeat renews its session if at least 1/8 of the TTL
//! has passed since the last renewal. All renewals of a loop iteration share one entry. The state
//! machine sets a session's deadline to 5/4 of the TTL after the renewal that it applies.
//!
//! # Invariants
//!
//! - A heartbeat is answered `Alive` only if the session's deadline in the applied state is at
//!   least a whole TTL away, plus a margin for clock drift. So no session expires early, even if
//!   the leader fails before the renewal that this heartbeat caused is committed.

use super::Context;
use crate::ids::SessionId;
use crate::limits::RENEWALS_PER_ENTRY_MAX;
use crate::secret::Secret;
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use hashbrown::HashTable;

/// The maximum number of times that the leader renews a session within one TTL.
const RENEWALS_PER_TTL: u32 = 8;

/// A confirmed session must outlast its TTL by 1/40 of it. The next leader may have measured the
/// time since the last renewal with its own clock, which can be 11 % faster than this leader's.
/// With this margin, that time is at most 9/40 of the TTL here, and so at most the 1/4 that a
/// renewal adds there.
const DRIFT_MARGINS_PER_TTL: u32 = 40;

struct Renewal {
    session: SessionId,
    renewed_at: Time,
}

/// Tracks when each session was last renewed in this Raft term, and which sessions are due for
/// renewal.
pub struct Renewals {
    renewed: HashTable<Renewal>,
    /// The sessions to include in the next `RENEW` log entry.
    due: Vec<SessionId>,
    /// The hash key, which is secret because clients choose session ids.
    secret: Secret,
}

impl Renewals {
    /// Creates the empty table for a new leader, which has not renewed any session yet.
    pub fn new(secret: Secret) -> Renewals {
        Renewals { renewed: HashTable::new(), due: Vec::new(), secret }
    }

    /// Records a heartbeat, and marks the session as due for renewal unless it was renewed
    /// recently.
    pub fn touch(&mut self, now: Time, session: SessionId, ttl: Duration) {
        if self.due.len() >= RENEWALS_PER_ENTRY_MAX {
            return; // The next heartbeat renews it.
        }

        let secret = self.secret;
        let key = self.secret.hash(&session.0);
        match self.renewed.find_mut(key, |r| r.session == session) {
            Some(record) if now.since(record.renewed_at) < ttl / RENEWALS_PER_TTL => return,
            Some(record) => record.renewed_at = now,
            None => {
                let record = Renewal { session, renewed_at: now };
                self.renewed.insert_unique(key, record, |r| secret.hash(&r.session.0));
            }
        }
        self.due.push(session);
    }

    /// Encodes the sessions that are due as the payload of a renewal entry. They stay due until
    /// [`Renewals::on_proposed`] is called, because the entry may be refused.
    pub fn write_due(&self, payload: &mut Vec<u8>) {
        assert!(self.due.len() <= RENEWALS_PER_ENTRY_MAX, "a renewal entry is bounded");
        payload.clear();
        for session in &self.due {
            payload.extend_from_slice(&session.0);
        }
    }

    /// True if any session is due for renewal.
    pub fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Clears the list of sessions due for renewal, after their renewal entry has been proposed.
    pub fn on_proposed(&mut self) {
        self.due.clear();
    }

    /// Forgets the sessions for which `is_alive` is false.
    pub fn sweep(&mut self, mut is_alive: impl FnMut(SessionId) -> bool) {
        self.renewed.retain(|record| is_alive(record.session));
    }

    /// The number of sessions in the table.
    pub fn len(&self) -> usize {
        self.renewed.len()
    }
}

impl Context<'_> {
    /// Handles a session's heartbeat. True if the session is certain to live for a whole TTL from
    /// now.
    ///
    /// That needs a late enough deadline in the applied state, and a clock that the next leader
    /// will share. Otherwise:
    ///
    /// 1. Node 1 restarts and is elected. Its clock is 1 s behind those of the other nodes, which
    ///    have not heard from it yet.
    /// 2. By that clock a session has a whole TTL left. Node 1 confirms that, and fails.
    /// 3. Node 2 is elected, and expires the session 1 s early.
    ///
    /// Once an entry of node 1's own term is committed, every later leader has that entry, and with
    /// it node 1's clock.
    pub fn on_heartbeat(&mut self, now: Time, session: SessionId) -> bool {
        let Some(ttl) = self.touch(now, session) else { return false };
        self.is_backed(now, session, ttl)
    }

    /// True if the session is guaranteed to live for a full TTL from now, even if the leader
    /// changes.
    fn is_backed(&self, now: Time, session: SessionId, ttl: Duration) -> bool {
        let deadline = self.replica.state.session_deadline(session);
        let needed = self.replica.raft.clock(now) + ttl + ttl / DRIFT_MARGINS_PER_TTL;
        let lasts = deadline.is_some_and(|deadline| deadline >= needed);
        // `is_confirmed` requires, among other things, a committed entry in this term. Only then do
        // all later leaders inherit this leader's clock, by which `lasts` was computed.
        lasts && self.replica.raft.is_confirmed(now)
    }

    /// Records a session's heartbeat. Returns the session's TTL, or `None` if the session is not
    /// open.
    pub fn touch(&mut self, now: Time, session: SessionId) -> Option<Duration> {
        let ttl = self.replica.state.session_ttl(session)?;
        self.base.renewals.touch(now, session, ttl);
        Some(ttl)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_renewed_now_and_then_and_forgotten_when_it_ended() {
        let (mut renewals, mut payload) = (Renewals::new(Secret::new([7; 16])), Vec::new());
        let (session, ttl) = (SessionId([1; 16]), Duration::from_secs(8));
        renewals.touch(Time(0), session, ttl);
        for _ in 0..2 {
            renewals.write_due(&mut payload);
            assert_eq!(payload, [1; 16], "until it is proposed");
        }
        renewals.on_proposed();
        renewals.touch(Time(999_999_999), session, ttl);
        assert!(!renewals.is_due(), "too soon after the last renewal");
        renewals.touch(Time(1_000_000_000), session, ttl);
        assert!(renewals.is_due());
        renewals.sweep(|_| false);
        assert!(renewals.len() == 0);
    }
}
