//! Taking a lock away from whoever holds it, for people who must go on.
//!
//! - A call takes one grant: the oldest, or one of those that a look shows. So an entry does no more than that, however
//!   many share the lock.
//! - The grant ends as one whose lease ends: who is next is served. Its session is told when it uses the fence
//!   (`sessions/revoked.rs`).
//! - From [`Level::MINIMUM_HOLDS`] on, the grant's minimum hold time ends with it, and a lock that such a time keeps closed
//!   is reopened. Below that level the lock stays closed.

use super::Locks;
use super::expiry::Settled;
use crate::level::Level;
use crate::limits::LOCK_PARTIES_SHOWN_MAX;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::sessions::Ledger;
use crate::machine::{Outcome, Turn};
use crate::mutant::{self, Mutant};
use wire::Code;
use wire::message::LockTake;
use wire::past::Ended;

impl Locks {
    pub(super) fn take(
        &mut self,
        ledger: &mut Ledger,
        asked: SessionCall,
        take: &LockTake<'_>,
        turn: &mut Turn<'_>,
    ) -> Verdict {
        let &LockTake { fence, name, reason, .. } = take;
        let probe = self.locks.probe(name);
        let lock = match self.settled_lock(ledger, &probe, name, turn) {
            Settled::Unfinished(_) => return Verdict::NotYet,
            Settled::Held(lock) => lock,
            Settled::Free => return Verdict::Now(Outcome::refused(Code::NotHolder)),
        };
        let Some(slot) = self.shown_grant(ledger, lock, fence) else {
            return Verdict::Now(self.reopen(ledger, (lock, asked.session), take, turn));
        };
        let (session, fence) = (self.grants[slot].session(), self.grants[slot].fence());
        ledger.note_taken(session, fence, reason);
        ledger.note_forced((name, fence), (Some(session), asked.session), reason);
        if ends_taken() {
            turn.step();
            if ends_minimum_hold(ledger) {
                self.keep_lock(ledger, lock);
                self.grants[slot].forget_hold();
            }
            self.drop_grant(ledger, slot, Ended::Taken);
            self.advance(ledger, lock, turn);
        }
        Verdict::Now(Outcome::Done { token: fence })
    }

    /// Opens a lock that the minimum hold time of its last grant keeps closed. `by` is the caller's session.
    fn reopen(
        &mut self,
        ledger: &mut Ledger,
        (lock, by): (u32, u32),
        take: &LockTake<'_>,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        let closed = self.closed_by(lock).filter(|fence| take.fence == 0 || take.fence == *fence);
        let Some(fence) = closed.filter(|_| ends_minimum_hold(ledger)) else {
            return Outcome::refused(Code::NotHolder);
        };
        assert!(self.locks[lock].grants.is_empty(), "a closed lock is not held");
        ledger.note_forced((take.name, fence), (None, by), take.reason);
        turn.step();
        self.unclose(ledger, lock);
        self.advance(ledger, lock, turn);
        Outcome::Done { token: fence }
    }

    /// The grant that has a fence, among those that a look shows; of fence 0 the oldest.
    fn shown_grant(&self, ledger: &Ledger, lock: u32, fence: u64) -> Option<u32> {
        let shown = self.locks[lock].grants.iter(&self.grants).take(LOCK_PARTIES_SHOWN_MAX);
        let mut shown = shown.filter(|grant| !self.is_grant_over(ledger, *grant));
        shown.find(|grant| fence == 0 || self.grants[*grant].fence() == fence)
    }
}

/// Breaking a lock ends its minimum hold time.
fn ends_minimum_hold(ledger: &Ledger) -> bool {
    ledger.level() >= Level::MINIMUM_HOLDS && !mutant::on(Mutant::BrokenStaysClosed)
}

/// A grant that is taken away is over.
fn ends_taken() -> bool {
    !mutant::on(Mutant::TakenStaysHeld)
}
