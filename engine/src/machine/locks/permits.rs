//! Semaphores: locks that admit concurrent grants while permits are left.
//!
//! - A semaphore is a lock in *counted* mode. Each grant takes as many permits as its weight. Wait
//!   order, leases, fences and transactions work as for other locks.
//! - The latest acquire sets the total number of permits, so the total can change while the
//!   semaphore is in use. An increase serves waiters at once. After a decrease, holders keep their
//!   grants, and waiters wait until enough permits are returned.
//! - A waiter whose weight exceeds the new total is refused when it reaches the front. Otherwise it
//!   would block the waitlist for ever.
//! - A wait for permits is never part of a deadlock cycle, because any holder may return the
//!   permits that it needs.

use super::{Lock, Locks};
use crate::machine::ApplyContext;
use crate::machine::sessions::{Claim, SessionRegistry};
use wire::Code;
use wire::message::LockMode;

impl Claim {
    /// Returns an error code if the claim's fields are inconsistent with each other or with
    /// `permits`, the semaphore's total.
    pub(super) fn validate(&self, permits: u32) -> Option<Code> {
        let has_minimum_hold = self.hold_min_ms > 0;
        if self.mode == LockMode::Counted {
            if self.weight == 0 || has_minimum_hold {
                return Some(Code::BadMessage);
            }
            return (self.weight > permits).then_some(Code::WeightTooLarge);
        }

        // Only a semaphore has permits, and only an exclusive grant has a minimum hold time.
        let has_permits = self.weight != 0 || permits != 0;
        let is_exclusive = self.mode == LockMode::Exclusive;
        let is_invalid = has_permits || (has_minimum_hold && !is_exclusive);
        is_invalid.then_some(Code::BadMessage)
    }
}

/// A semaphore's total and taken permit counts.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Permits {
    /// The total number of permits.
    pub(super) permits: u32,
    /// The number of permits that grants have taken.
    pub(super) taken: u32,
}

impl Lock {
    /// The lock's permits; zero unless it is a semaphore.
    pub(super) fn permits(&self) -> Permits {
        self.extras.as_ref().map_or(Permits::default(), |extras| extras.permits)
    }

    /// Sets the total number of permits.
    pub(super) fn set_permits(&mut self, permits: u32) {
        if self.permits().permits != permits {
            self.extras.get_or_insert_default().permits.permits = permits;
        }
    }

    /// Takes the permits of a new grant. `weight` is 0 unless the lock is a semaphore.
    #[inline]
    pub(super) fn take_permits(&mut self, weight: u32) {
        if weight > 0 {
            self.extras.get_or_insert_default().permits.taken += weight;
        }
    }

    /// Gives an ended grant's permits back to the semaphore.
    #[inline]
    pub(super) fn give_back_permits(&mut self, weight: u32) {
        if weight > 0 {
            let extras = self.extras.as_mut().expect("returned permits were taken before");
            extras.permits.taken -= weight;
        }
    }

    /// True if at least `weight` permits are free.
    pub(super) fn has_permits(&self, weight: u32) -> bool {
        let Permits { taken, permits } = self.permits();
        u64::from(taken) + u64::from(weight) <= u64::from(permits)
    }

    /// False if `claim` asks for more than the total number of permits, and so can never be
    /// granted.
    pub(super) fn could_ever_grant(&self, claim: &Claim) -> bool {
        claim.mode != LockMode::Counted || claim.weight <= self.permits().permits
    }
}

impl Locks {
    /// Sets a semaphore's total number of permits, and serves the waiters for which there are now
    /// enough. Does nothing if the semaphore is not in the lock table.
    pub(super) fn set_permits(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        permits: u32,
        context: &mut ApplyContext<'_>,
    ) {
        let Some(lock) = self.locks.find(name) else { return };
        if self.locks[lock].permits().permits != permits {
            self.save_lock_for_snapshot(registry, lock);
            self.locks.row_mut(lock).set_permits(permits);
            self.serve_waiters(registry, lock, context);
        }
    }
}

/// Checks a re-entrant acquire against the semaphore rules, and returns the error code if they
/// refuse it. `held` and `weight` describe the existing grant.
pub(super) fn reentry_refusal(held: LockMode, weight: u32, claim: &Claim) -> Option<Code> {
    match (held, claim.mode) {
        (LockMode::Counted, LockMode::Counted) => {
            (claim.weight > weight).then_some(Code::WeightTooLarge)
        }
        (LockMode::Counted, _) | (_, LockMode::Counted) => Some(Code::HeldCounted),
        _ => None,
    }
}
