//! Hand-over: who holds a lock alone releases it to one of those who wait, ahead of the line.
//!
//! - The one is named by the number that stands for its session, as a look at the lock shows it, and stands among those that
//!   a look shows: so no long line is searched.
//! - If it does not wait there any more, the lock stays held: its holder decides anew.
//! - A time for which the lock was to be held at least is given up with that, as with a conversion.

use super::rules::keeps_value;
use super::{Grant, Locks, owner_of};
use crate::limits::LOCK_PARTIES_SHOWN_MAX;
use crate::machine::context::SessionCall;
use crate::machine::sessions::{Ask, Claim, Ledger, Owner};
use crate::machine::{Outcome, Turn};
use crate::mutant::{self, Mutant};
use wire::message::LockHandOver;
use wire::past::Ended;
use wire::{Code, detail};

impl Locks {
    pub(super) fn hand_over(
        &mut self,
        ledger: &mut Ledger,
        asked: SessionCall,
        hand_over: &LockHandOver<'_>,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        let &LockHandOver { fence, to, name, .. } = hand_over;
        let slot = match self.grant_under(ledger, asked.session, (name, fence), turn) {
            Ok(slot) => slot,
            Err(code) => return ledger.refused_under(asked.session, fence, code),
        };
        let Grant { lock, count, .. } = self.grants[slot];
        if let Some(code) = keeps_value(self.locks[lock].mode) {
            return Outcome::refused(code);
        }
        if count > 1 {
            return Outcome::refused(Code::HeldAgain);
        }
        let heir = self.heir(ledger, lock, to, turn);
        if heir.is_none() && stays_held() {
            return Outcome::refused(Code::NotWaiting);
        }
        turn.step();
        self.take_grant(ledger, slot, Ended::HandedOver);
        assert!(self.locks[lock].grants.is_empty(), "it was held by nobody else");
        if let Some(heir) = heir {
            self.serve(ledger, lock, heir, turn);
        }
        self.advance(ledger, lock, turn);
        match heir {
            Some(_) => Outcome::Done { token: 0 },
            None => Outcome::refused(Code::NotWaiting),
        }
    }

    /// The first wait of a session for a lock, if it can be served once nobody holds the lock.
    fn heir(
        &self,
        ledger: &Ledger,
        lock: u32,
        to: u64,
        turn: &Turn<'_>,
    ) -> Option<(u32, Owner, Claim)> {
        let row = &self.locks[lock];
        let line = ledger.line(&row.waitlist).take(LOCK_PARTIES_SHOWN_MAX);
        let mut heirs = line.filter_map(|slot| {
            let waiter = ledger.waiter(slot);
            let Ask::Lock { claim, .. } = waiter.wait.ask else { return None };
            let served = ledger.wait_is_over(slot, turn.now).is_none() && row.has_enough(&claim);
            let named = is_named(detail::owner(ledger.session_id(waiter.wait.session).0), to);
            (served && named).then(|| (slot, owner_of(waiter), claim))
        });
        heirs.next()
    }
}

/// Whoever is named gets the lock, and nobody else.
fn is_named(owner: u64, to: u64) -> bool {
    owner == to || mutant::on(Mutant::HandOverToNext)
}

/// A lock that can't be handed over is still held.
fn stays_held() -> bool {
    !mutant::on(Mutant::HandOverLetsGo)
}
