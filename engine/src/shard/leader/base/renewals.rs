//! When sessions were last renewed: a leader's memory, and what it proposes renewals from.
//!
//! Signs of life are not logged one by one. A session is renewed when a sign of life comes at least
//! an eighth of its time to live after its last renewal; all renewals of a turn are one entry. The
//! machine's own deadline is five quarters of the time to live after the renewal that it applied, and
//! a client is told `Alive` only while that leaves it a whole time to live: so no session is
//! ended early, even when the leader dies before the renewal that this sign of life caused.

use super::Context;
use crate::ids::SessionId;
use crate::limits::RENEWALS_PER_ENTRY_MAX;
use crate::mutant::{self, Mutant};
use crate::secret::Secret;
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use hashbrown::HashTable;

/// How often a session is renewed within its time to live, at most.
const RENEWALS_PER_TTL: u32 = 8;

struct Renewal {
    session: SessionId,
    renewed_at: Time,
}

/// The renewals of one group's sessions.
pub struct Renewals {
    renewed: HashTable<Renewal>,
    /// Sessions for the next renewal entry.
    due: Vec<SessionId>,
    /// Clients choose their sessions' ids.
    secret: Secret,
}

impl Renewals {
    /// No session is known.
    pub fn new(secret: Secret) -> Renewals {
        Renewals { renewed: HashTable::new(), due: Vec::new(), secret }
    }

    /// A sign of life. `ttl` is the session's time to live.
    pub fn touch(&mut self, now: Time, session: SessionId, ttl: Duration) {
        if self.due.len() >= RENEWALS_PER_ENTRY_MAX {
            return; // The next sign of life renews it.
        }
        let (secret, key) = (self.secret, self.secret.hash(&session.0));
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

    /// Writes down the sessions to renew, as the payload of a renewal entry. They stay due until
    /// [`Renewals::on_proposed`]: the entry may be refused.
    pub fn write_due(&self, payload: &mut Vec<u8>) {
        assert!(self.due.len() <= RENEWALS_PER_ENTRY_MAX, "a renewal entry is bounded");
        payload.clear();
        self.due.iter().for_each(|session| payload.extend_from_slice(&session.0));
    }

    /// Whether a session is to be renewed.
    pub fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// The entry that renews them was proposed.
    pub fn on_proposed(&mut self) {
        self.due.clear();
    }

    /// Forgets sessions that `lives` does not know any more.
    pub fn sweep(&mut self, mut lives: impl FnMut(SessionId) -> bool) {
        self.renewed.retain(|record| lives(record.session));
    }

    /// How many sessions are remembered.
    pub fn len(&self) -> usize {
        self.renewed.len()
    }
}

impl Context<'_> {
    /// A session gave a sign of life. Whether this replica vouches for a whole time to live from now:
    /// only if the applied state itself says that the session ends no sooner, and only by a clock that
    /// whoever leads next goes by:
    ///
    /// 1. Node 1 restarts, and leads. Its clock stands a second behind the others', which have not heard of it.
    /// 2. By its clock a session ends in a whole time to live. Node 1 says so, and falls.
    /// 3. Node 2 leads, and ends the session a second early.
    ///
    /// Once an entry of node 1's own term is committed, whoever leads next has it, and its clock with it.
    pub fn on_heartbeat(&mut self, now: Time, session: SessionId) -> bool {
        let Some(ttl) = self.touch(now, session) else { return false };
        self.is_backed(now, session, ttl)
    }

    /// Whether a session lives for a whole time to live from now, whoever leads next.
    fn is_backed(&self, now: Time, session: SessionId, ttl: Duration) -> bool {
        if mutant::on(Mutant::AliveUnbacked) {
            return true;
        }
        let deadline = self.replica.state.session_deadline(session);
        let lasts = deadline.is_some_and(|deadline| deadline >= self.replica.raft.clock(now) + ttl);
        lasts && self.goes_by_the_groups_clock(now)
    }

    /// A leader's clock is the group's once an entry of its own term is committed.
    fn goes_by_the_groups_clock(&self, now: Time) -> bool {
        self.replica.raft.is_confirmed(now) || mutant::on(Mutant::VouchedBeforeOwnCommit)
    }

    /// Notes a heartbeat of a session, and returns its TTL if it is alive.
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
