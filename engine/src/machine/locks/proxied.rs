//! Lock behaviour that is specific to a gateway's calls, which `apply/proxied.rs` dispatches.
//!
//! A gateway's client can wait for a lock by repeating its acquire, which is called *polling*.
//! Between polls, its wait keeps its position for a limited time, and is called a *ticket*. A
//! ticket may reach the front of the waitlist while no poll is pending. There is then no call to
//! answer, and the caller may never return. So the grant is *provisional*: it excludes others, but
//! has an acquire count of 0 and lapses when the ticket would have expired. The owner's next
//! acquire *claims* it, which starts its lease and its minimum hold time.
//!
//! # Invariants
//!
//! - A grant that was returned to a caller is claimed, and never becomes provisional again.
//! - Nobody can rely on a provisional grant: its owner's listing omits it, and its fencing token
//!   cannot be used to release the lock, confirm the grant or guard a write.

use super::Locks;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::sessions::{Claim, Owner, SessionRegistry, Timer, Transaction};
use crate::machine::{ApplyContext, Outcome};
use crate::time::Elapsed;
use wire::command::Release;
use wire::locks::history::EndReason;
use wire::message::{LockAcquireFor, LockMode, ReleaseScope};

impl Locks {
    /// Acquires a lock. If the transaction already holds it, the call is a retry: it extends the
    /// grant's lease, but does not raise the re-entrancy count.
    pub(in crate::machine) fn acquire_once(
        &mut self,
        registry: &mut SessionRegistry,
        call: SessionCall,
        acquire: &LockAcquireFor<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        let verdict = self.acquire(registry, call, acquire, context);

        if matches!(verdict, Verdict::Now(Outcome::Done { .. })) {
            let transaction = Transaction { id: acquire.transaction, begun_ms: acquire.begun_ms };
            let owner = Owner { session: call.session, transaction };
            let grant = self.locks.find(acquire.name).and_then(|lock| self.grant_of(lock, owner));
            let grant = &mut self.grants[grant.expect("it was just granted")];

            // If this call was a retry, `acquire` counted it as re-entrant. Undo that, so that one
            // release frees the grant however often the acquire was retried.
            grant.count = (grant.count - 1).max(1);
        }
        verdict
    }

    /// Marks an owner's newly issued grant as provisional, meaning that no caller has received it
    /// yet.
    #[cold]
    pub(super) fn make_provisional(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        owner: Owner,
        until: Elapsed,
    ) {
        let slot = self.grant_of(lock, owner).expect("it was just granted");
        let grant = &mut self.grants[slot];
        assert!(grant.count == 1, "no call has been answered with it");
        grant.count = 0;
        grant.forget_hold();
        self.lapse_at(registry, slot, until);
    }

    /// Returns the outcome of a wait whose owner has just received the grant in `slot` through
    /// another wait. It is used if the wait's client is between two polls, so that there is no call
    /// to answer.
    ///
    /// The grant's re-entrancy count is not raised, because the client's next poll will raise it.
    /// If no caller has received the grant yet, the grant is kept until at least `until`, so that
    /// the next poll can still claim it.
    #[cold]
    pub(super) fn await_claim(
        &mut self,
        registry: &mut SessionRegistry,
        slot: u32,
        until: Elapsed,
    ) -> Outcome {
        if !self.grants[slot].is_claimed() && self.grants[slot].deadline < until {
            self.lapse_at(registry, slot, until);
        }
        Outcome::Done { token: self.grants[slot].fence() }
    }

    fn lapse_at(&mut self, registry: &mut SessionRegistry, slot: u32, until: Elapsed) {
        let grant = &mut self.grants[slot];
        assert!(!grant.is_claimed(), "only a provisional grant lapses with its ticket");
        registry.disarm(grant.deadline, grant.fence());
        grant.deadline = until;
        registry.arm(until, grant.fence(), Timer::LockLease(slot));
    }

    /// Cancels the acquire with idempotency key `key`, whose owner has the grant in `slot`.
    ///
    /// If no caller has received the grant yet, ends it and returns `None`. Otherwise the grant is
    /// kept. The result is then its fencing token if the cancelled acquire had obtained or
    /// re-entered the grant, and `None` if only other acquires had.
    pub(in crate::machine) fn cancel_grant(
        &mut self,
        registry: &mut SessionRegistry,
        slot: u32,
        key: [u8; 16],
        context: &mut ApplyContext<'_>,
    ) -> Option<u64> {
        let grant = &self.grants[slot];
        if grant.is_claimed() {
            let Owner { session, transaction } = grant.owner();
            let token = grant.fence();
            let recorded = registry.recorded(registry.principal(session), key);
            let counts = !transaction.is_tracked() || recorded == Some(Outcome::Done { token });
            return counts.then_some(token);
        }

        context.step();
        let lock = self.drop_grant(registry, slot, EndReason::Released);
        self.serve_waiters(registry, lock, context);
        None
    }

    /// Releases an owner's grant: either one reentrant acquire or the whole grant, depending on the
    /// request's scope.
    pub(in crate::machine) fn release_for(
        &mut self,
        registry: &mut SessionRegistry,
        owner: u32,
        release: &Release<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Outcome {
        let &Release { name, fence, value, scope } = release;
        let outcome = self.release(registry, owner, name, fence, value, context);

        // To end the whole grant, release its remaining acquires as if they were one.
        let is_whole = scope != ReleaseScope::Acquire && matches!(outcome, Outcome::Done { .. });
        match self.claimed_grant_by_fence(registry, name, owner, fence).filter(|_| is_whole) {
            Some(grant) => {
                assert!(self.grants[grant].count > 0, "other acquires are left");
                self.grants[grant].count = 1;
                self.release(registry, owner, name, fence, None, context)
            }
            None => outcome,
        }
    }

    /// True if an owner has a grant of the named lock.
    pub(in crate::machine) fn has_grant(&self, name: &[u8], owner: Owner) -> bool {
        self.locks.find(name).is_some_and(|lock| self.grant_of(lock, owner).is_some())
    }

    /// True if a new owner would get the named lock without waiting.
    pub(in crate::machine) fn is_free_for(&self, name: &[u8], mode: LockMode, weight: u32) -> bool {
        let claim = Claim { mode, weight, lease_ms: 0, hold_min_ms: 0 };
        self.locks.find(name).is_none_or(|lock| self.admits_newcomer(lock, &claim))
    }

    /// The slot of an owner's unexpired grant of a lock, whether claimed or provisional.
    pub(in crate::machine) fn live_grant(
        &self,
        registry: &SessionRegistry,
        name: &[u8],
        owner: Owner,
    ) -> Option<u32> {
        self.grant_of(self.locks.find(name)?, owner)
            .filter(|it| !self.is_grant_expired(registry, *it))
    }

    /// True if an owner has an unexpired grant of the lock with this fencing token.
    pub(in crate::machine) fn is_held_by(
        &self,
        registry: &SessionRegistry,
        owner: u32,
        name: &[u8],
        fence: u64,
    ) -> bool {
        let grant = self.claimed_grant_by_fence(registry, name, owner, fence);
        grant.is_some_and(|grant| !self.is_grant_expired(registry, grant))
    }
}
