//! Semaphores: counted grants stand beside each other as long as there are permits.
//!
//! - A semaphore is a lock that is held in the mode *counted*. Each grant has as many permits as its weight. All else is as
//!   with locks: the line, first come, first served; leases; fences; transactions.
//! - How many permits there are is what the newest acquire said. So the number changes while the semaphore is used: with
//!   more of them who waits is served at once, with fewer the holders stay, and others wait until enough came back.
//! - Who waits for more than there are any more is refused when it is next: it would wait for ever, and all behind it.
//! - A wait for permits closes no circle: any of the holders may give back what is needed.

use super::{Lock, Locks};
use crate::machine::Turn;
use crate::machine::sessions::{Claim, Ledger};
use crate::mutant::{self, Mutant};
use wire::Code;
use wire::message::LockMode;

impl Claim {
    /// What is wrong with it by itself, of a semaphore with so many permits.
    pub(super) fn vet(&self, permits: u32) -> Option<Code> {
        let counted = self.mode == LockMode::Counted;
        if counted && (self.weight == 0 || self.hold_min_ms > 0) {
            return Some(Code::BadMessage);
        }
        let alone = self.mode == LockMode::Exclusive;
        if !counted && ((self.weight, permits) != (0, 0) || (self.hold_min_ms > 0 && !alone)) {
            return Some(Code::BadMessage);
        }
        (counted && self.weight > permits).then_some(Code::WeightTooLarge)
    }
}

/// A semaphore's permits.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Permits {
    /// How many there are.
    pub(super) permits: u32,
    /// How many of them its grants have.
    pub(super) taken: u32,
}

impl Lock {
    /// Its permits: none if it is no semaphore.
    pub(super) fn permits(&self) -> Permits {
        self.remains.as_ref().map_or(Permits::default(), |remains| remains.permits)
    }

    /// It has so many from now on.
    pub(super) fn set_permits(&mut self, permits: u32) {
        if self.permits().permits != permits {
            self.remains.get_or_insert_default().permits.permits = permits;
        }
    }

    /// A grant takes so many of them: none, of a lock that is no semaphore.
    #[inline]
    pub(super) fn take_permits(&mut self, weight: u32) {
        if weight > 0 {
            self.remains.get_or_insert_default().permits.taken += weight;
        }
    }

    /// A grant gives so many of them back.
    #[inline]
    pub(super) fn give_back_permits(&mut self, weight: u32) {
        if weight > 0 {
            let remains = self.remains.as_mut().expect("who gives permits back had taken them");
            remains.permits.taken -= weight;
        }
    }

    /// Whether so many permits are left.
    pub(super) fn has_permits(&self, weight: u32) -> bool {
        let Permits { taken, permits } = self.permits();
        u64::from(taken) + u64::from(asks_for(weight)) <= u64::from(permits)
    }

    /// Whether there are as many permits as are asked for, taken or not.
    pub(super) fn has_enough(&self, claim: &Claim) -> bool {
        claim.mode != LockMode::Counted
            || claim.weight <= self.permits().permits
            || !refuses_too_many()
    }
}

impl Locks {
    /// Says how many permits a semaphore has from now on, if it has a record. With more of them others may be served.
    pub(super) fn set_permits(
        &mut self,
        ledger: &mut Ledger,
        name: &[u8],
        permits: u32,
        turn: &mut Turn<'_>,
    ) {
        let Some(lock) = self.locks.find(name) else { return };
        if self.locks[lock].permits().permits != permits && changes_live() {
            self.keep_lock(ledger, lock);
            self.locks.row_mut(lock).set_permits(permits);
            self.advance(ledger, lock, turn);
        }
    }
}

/// Why somebody who holds something of a name is not granted more of it, as far as semaphores are concerned.
pub(super) fn refuses_again((held, weight): (LockMode, u32), claim: &Claim) -> Option<Code> {
    match (held, claim.mode) {
        (LockMode::Counted, LockMode::Counted) => {
            (claim.weight > weight).then_some(Code::WeightTooLarge)
        }
        (LockMode::Counted, _) | (_, LockMode::Counted) => Some(Code::HeldCounted),
        _ => None,
    }
}

/// An acquire takes as many permits as it asks for.
fn asks_for(weight: u32) -> u32 {
    if mutant::on(Mutant::WeightIgnored) { 1 } else { weight }
}

/// Who asks for more than there are does not stand in everybody's way.
fn refuses_too_many() -> bool {
    !mutant::on(Mutant::TooManyPermitsWait)
}

/// A semaphore has as many permits as the newest acquire says.
fn changes_live() -> bool {
    !mutant::on(Mutant::PermitsNeverChange)
}
