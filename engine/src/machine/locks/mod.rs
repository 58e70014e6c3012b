//! Shared and exclusive locks, granted strictly first come, first served to sessions or their
//! transactions.
//!
//! # How it works
//!
//! - An acquire is granted at once if nobody waits and its mode is compatible with the holders'.
//!   Otherwise it waits, or is refused if it has no wait time. A shared acquire queues behind a
//!   waiting exclusive one, so neither starves.
//! - **Owners.** A grant belongs to a transaction of a session, or to the session itself if the
//!   call names no transaction. Transactions of the same session exclude each other like any other
//!   owners.
//! - **Re-entrancy.** An owner that acquires a lock that it holds succeeds at once, with the same
//!   fence, and the grant's count rises. An exclusive grant covers a shared acquire, and the longer
//!   lease applies. Each release lowers the count, and the grant ends at zero. An exclusive acquire
//!   by a shared holder is refused, because it would wait for itself.
//! - **Conversion** (`convert.rs`) upgrades a shared grant ahead of the waiters, or downgrades an
//!   exclusive one.
//! - **Semaphores** (`permits.rs`) admit grants in counted mode while permits are left.
//! - **Retained state** (`retained.rs`): a lock's value and minimum hold time can outlast its last
//!   grant.
//! - **Deadlock cycles** among transactions are broken by the entry that closes them
//!   (`deadlocks.rs`).
//! - **A lease** that expires ends its grant, regardless of the re-entrancy count. A grant without
//!   a lease lasts as long as its session.
//! - **Provisional grants** (`proxied.rs`) serve clients that wait by polling through a gateway. A
//!   grant that is made between two polls lapses unless the next poll claims it.
//! - **Revocation** (`take.rs`) ends another owner's grant by force.
//! - **Fills** (`fills.rs`) are grants that a write to a cache key ends.
//! - **Resuming** (`resume.rs`) moves a grant to the new session of a restarted client.
//! - **Hand-over** (`hand_over.rs`) releases a lock to a chosen waiter.
//! - **Reads** (`show.rs`) list locks, holders and waiters.
//! - **Notices** (`notice.rs`) tell a holder that others wait, or that it has lost the lock.
//! - **Fences** (fencing tokens) come from the state machine's counter, so they increase across all
//!   its locks.
//! - A waiter whose wait or session has expired gets no grant, even if its timer has not fired yet.
//!
//! # Invariants
//!
//! - A lock has one exclusive grant, or only shared grants, or only counted ones. An owner has at
//!   most one of them.
//! - A holder waits for its own lock only to upgrade it, and at most one upgrade waits at a time.
//! - A lock without holders has no waiters and no row, with two exceptions: it has retained state,
//!   or the work of serving its next waiter was deferred (`apply/deferred.rs`).
//!
//! # Left out
//!
//! Acquiring several locks atomically. Clients acquire them one after the other.

mod grant;
mod convert;
mod deadlocks;
mod fills;
mod hand_over;
mod permits;
mod proxied;
mod retained;
mod resume;
mod rules;
mod expiry;
mod foreign;
mod shares;
mod show;
mod notice;
mod take;
mod codec;
mod compat;
#[cfg(any(test, feature = "simulator"))]
mod inspect;

use self::codec::{LoadingLock, PartialLock};
use self::grant::Grant;
use self::permits::Permits;
use self::retained::{LockExtras, held_until};
use self::rules::{lease_deadline, refusal_unless_exclusive};

use self::expiry::LockLookup;
use super::collections::slab::{List, Slab};
use super::collections::small_bytes::SmallBytes;
use super::collections::table::{Probe, Row, Table};
use super::context::{SessionCall, Verdict};
use super::sessions::{
    Claim, HistoryEvent, Owned, Owner, Resource, SessionRegistry, Timer, Transaction, Wait,
    WaitRequest, Waiter, Waitlist,
};
use crate::budget::node::Shortage;
use crate::level::Level;
use crate::limits::{GRANTS_MAX, LOCKS_MAX, WAITERS_MAX};
use crate::machine::{ApplyContext, Outcome};
use crate::secret::Secret;
use crate::status::MachineStatus;
use crate::time::{Elapsed, millis};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::command::{LockOp, Release};
use wire::locks::history::EndReason;
use wire::message::{LockAcquireFor, LockMode};
use wire::{Code, Detail};

/// The maximum number of a lock's grants that are searched linearly. A lock with more grants uses
/// [`Locks::grant_index`].
const FEW_GRANTS: usize = 8;

/// One shard's locks.
pub(super) struct Locks {
    locks: Table<Lock>,
    grants: Slab<Grant>,
    /// Maps (lock slot, owner) to a grant's slot, for locks with more than [`FEW_GRANTS`]. Slots
    /// differ between replicas, so no outcome may depend on the order of this map.
    grant_index: BTreeMap<(u32, (u32, u64)), u32>,
    /// Owners that started a wait or got a grant during the current log entry, and so may have
    /// created a deadlock cycle.
    suspects: Vec<Owner>,
    /// Metrics since this state was created or loaded: expired leases, and calls refused because of
    /// a deadlock.
    leases_expired: u64,
    pub(super) deadlocks: u64,
    /// Three limits from the cluster's settings: the number of locks, the total number of grants
    /// and waiting calls, and the number of waiters per lock.
    locks_max: usize,
    claims_max: usize,
    waiters_max: usize,
    /// The feature level at the time when the snapshot in progress began.
    walk_level: Level,
    /// The lock that the snapshot in progress has only partly written, if any.
    partial: Option<PartialLock>,
    /// The lock that is partly read from a snapshot, if any.
    read: Option<LoadingLock>,
}

/// The row of a lock that has holders or retained state.
struct Lock {
    name: SmallBytes,
    /// The cached hash of `name`.
    probe: Probe,
    /// The mode of all current grants.
    mode: LockMode,
    /// The total size of the grants' notes.
    note_bytes: u32,
    /// Rarely used fields: permits, value and minimum hold.
    extras: Option<Box<LockExtras>>,
    /// The grants, ordered by fencing token.
    grants: List,
    waitlist: Waitlist,
}

impl Row for Lock {
    type Key = [u8];
    fn key(&self) -> &[u8] {
        &self.name
    }
}

impl Lock {
    fn new(name: &[u8], probe: Probe, mode: LockMode) -> Lock {
        Lock {
            name: name.into(),
            probe,
            mode,
            note_bytes: 0,
            extras: None,
            grants: List::EMPTY,
            waitlist: Waitlist::EMPTY,
        }
    }

    /// True if `claim` is compatible with the current grants.
    fn admits(&self, claim: &Claim) -> bool {
        let is_compatible = match (self.mode, claim.mode) {
            (LockMode::Shared, LockMode::Shared) => true,
            (LockMode::Counted, LockMode::Counted) => self.has_permits(claim.weight),
            _ => false,
        };
        self.grants.is_empty() || is_compatible
    }
}

impl Locks {
    pub(super) fn new(secret: Secret) -> Locks {
        Locks {
            locks: Table::new(secret),
            grants: Slab::new(),
            grant_index: BTreeMap::new(),
            suspects: Vec::new(),
            leases_expired: 0,
            deadlocks: 0,
            locks_max: LOCKS_MAX,
            claims_max: GRANTS_MAX,
            waiters_max: WAITERS_MAX,
            walk_level: Level::OLDEST,
            partial: None,
            read: None,
        }
    }

    /// Sets the maximum number of locks, and of waiters per lock.
    pub(super) fn set_limits(&mut self, locks_max: usize, waiters_max: usize) {
        self.locks_max = locks_max;
        self.waiters_max = waiters_max;
        self.claims_max = GRANTS_MAX.max(GRANTS_MAX / LOCKS_MAX * locks_max);
    }

    /// Returns the number of locks that are held, store a value, or are unavailable until a minimum
    /// hold time ends.
    pub(super) fn len(&self) -> usize {
        self.locks.len()
    }

    /// Returns a `MachineStatus` with only the lock counters filled in.
    pub(super) fn status(&self) -> MachineStatus {
        MachineStatus {
            locks: self.locks.len() as u64,
            lock_grants: self.grants.len() as u64,
            lock_leases_expired: self.leases_expired,
            lock_deadlocks: self.deadlocks,
            ..MachineStatus::default()
        }
    }

    /// True if no lock has a grant.
    pub(super) fn is_free(&self) -> bool {
        self.grants.len() == 0
    }

    pub(super) fn waitlist(&mut self, lock: u32) -> &mut Waitlist {
        &mut self.locks.rows_mut()[lock].waitlist
    }

    /// Applies a lock operation.
    pub(super) fn request(
        &mut self,
        registry: &mut SessionRegistry,
        call: SessionCall,
        op: &LockOp<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        match op {
            LockOp::Acquire(it) => self.acquire(registry, call, it, context),
            LockOp::Release(Release { name, fence, value, .. }) => {
                Verdict::Now(self.release(registry, call.session, name, *fence, *value, context))
            }
            LockOp::Convert(it) => self.convert(registry, call, it, context),
            LockOp::Revoke(it) => self.take(registry, call, it, context),
            LockOp::HandOver(it) => Verdict::Now(self.hand_over(registry, call, it, context)),
            LockOp::Resume(it) => Verdict::Now(self.resume(registry, call, it, context)),
            LockOp::CancelAcquire { .. } => unreachable!("it has an owner, which `apply/` handles"),
        }
    }

    /// Grants a lock, adds the call to the lock's waitlist, or refuses the call.
    fn acquire(
        &mut self,
        registry: &mut SessionRegistry,
        call: SessionCall,
        acquire: &LockAcquireFor<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        let &LockAcquireFor { name, mode, permits, note, .. } = acquire;
        let claim = claim_of(acquire);
        if let Some(code) = claim.validate(permits) {
            return Verdict::Now(Outcome::refused(code));
        }
        let owner = acquiring_owner(call, acquire);

        // Timers may be late. If this owner has a grant of the lock whose lease has expired, end
        // it, so that the acquire does not count as re-entrant.
        self.end_owner_lease_if_expired(registry, name, owner, context);

        // The latest acquire sets a semaphore's total number of permits.
        if mode == LockMode::Counted {
            self.set_permits(registry, name, permits, context);
        }

        // End the lock's other overdue grants and waits too, as far as the step budget allows.
        let probe = self.locks.probe(name);
        let lookup = self.find_and_expire(registry, &probe, name, context);

        // A lock without a row is free.
        let Some(lock) = lookup.lock() else {
            if self.locks.len() >= self.locks_max || self.is_out_of_room(registry) {
                return Verdict::Now(Outcome::refused(Code::StateFull));
            }
            let mut row = Lock::new(name, probe, mode);
            row.set_permits(permits);
            let lock = self.locks.insert_at(probe, row);
            return Verdict::Now(self.grant(registry, lock, owner, claim, note));
        };

        // A re-entrant acquire adds no grant, so it needs no room.
        if let Some(grant) = self.grant_of(lock, owner) {
            return Verdict::Now(self.grant_again(registry, grant, claim));
        }
        if self.is_out_of_room(registry) {
            return Verdict::Now(Outcome::refused(Code::StateFull));
        }
        if self.admits_newcomer(lock, &claim) {
            return Verdict::Now(self.grant(registry, lock, owner, claim, note));
        }

        // The lock cannot be granted now, so the call waits if it may.
        if acquire.wait_ms > 0 {
            return self.wait_to_acquire(registry, lock, call, acquire, context);
        }

        // If overdue grants or waits remain, the lock may turn out to be free once they have ended.
        match lookup {
            LockLookup::Unfinished(_) => Verdict::NotYet,
            _ => Verdict::Now(self.refusal_with_holder(registry, lock, Code::LockHeld)),
        }
    }

    /// Adds an acquire to a lock's waitlist, unless the waitlist or the owner has too many waits.
    #[inline]
    fn wait_to_acquire(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        call: SessionCall,
        acquire: &LockAcquireFor<'_>,
        context: &ApplyContext<'_>,
    ) -> Verdict {
        let &LockAcquireFor { note, wait_ms, ahead_max, .. } = acquire;
        let owner = acquiring_owner(call, acquire);
        if self.is_waitlist_full(lock, ahead_max) || registry.is_at_wait_limit(owner) {
            return Verdict::Now(Outcome::refused(Code::WaitersFull));
        }

        let request =
            WaitRequest::Lock { claim: claim_of(acquire), transaction: owner.transaction };
        let deadline = context.now + millis(wait_ms);
        Verdict::Later(self.start_wait(registry, lock, call, request, deadline, note))
    }

    /// True if the shard can store no further grant or wait: the two have reached their shared
    /// limit, or the log has recorded a shortage that affects locks.
    #[inline(always)]
    fn is_out_of_room(&self, registry: &SessionRegistry) -> bool {
        let claims = self.grants.len() + registry.lock_waiters() as usize;
        let is_at_limit = claims >= self.claims_max && registry.rules().bounded_work;
        is_at_limit || registry.shortage.has(Shortage::LOCKS)
    }

    /// True if a lock's waitlist is at the shard's limit, or has more than the `ahead_max` waiters
    /// that a caller accepts before it.
    #[inline]
    fn is_waitlist_full(&self, lock: u32, ahead_max: u32) -> bool {
        let waiters_max = self.waiters_max.min((ahead_max as usize).saturating_add(1));
        self.locks[lock].waitlist.len() >= waiters_max
    }

    /// True if nobody waits for a lock, and it can grant `claim` now.
    #[inline]
    fn admits_newcomer(&self, lock: u32, claim: &Claim) -> bool {
        let row = &self.locks[lock];
        row.waitlist.is_empty() && row.admits(claim) && !self.is_closed(lock)
    }

    /// Adds a call to a lock's waitlist, and marks its owner for the deadlock check. Returns the
    /// waiter's slot.
    fn start_wait(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        call: SessionCall,
        request: WaitRequest,
        deadline: Elapsed,
        note: &[u8],
    ) -> u32 {
        let SessionCall { session, sequence } = call;
        let name = self.locks[lock].name.clone();
        let since = registry.since();
        let note = note.into();
        let wait = Wait { session, sequence, deadline, request, name, note, since, proxy: None };
        let waiter = registry.start_wait(self.waitlist(lock), Resource::Lock(lock), wait);

        if let Some(owner) = request.owner(session) {
            self.queue_deadlock_check(registry, owner);
        }
        waiter
    }

    /// Decrements a grant's acquire count, and stores `value` if given. Only an exclusive holder
    /// may store a value.
    fn release(
        &mut self,
        registry: &mut SessionRegistry,
        session: u32,
        name: &[u8],
        fence: u64,
        value: Option<&[u8]>,
        context: &mut ApplyContext<'_>,
    ) -> Outcome {
        // Unlike an acquire, skip `find_and_expire`: a release depends only on the caller's own
        // grant.
        let slot = match self.grant_with_fence(registry, session, name, fence, context) {
            Ok(slot) => slot,
            Err(code) => return registry.refuse_missing_grant(session, fence, code),
        };
        let Grant { lock, count, .. } = self.grants[slot];

        if let Some(value) = value {
            if let Some(code) = refusal_unless_exclusive(self.locks[lock].mode) {
                return Outcome::refused(code);
            }
            self.store_value(registry, lock, fence, value);
        }

        assert!(count > 0, "a claimed grant counts at least one acquire");
        let acquires_left = count - 1;
        if acquires_left > 0 {
            // The grant stays. A snapshot in progress needs the lock's state before the change.
            self.save_lock_for_snapshot(registry, lock);
            self.grants[slot].count = acquires_left;
        } else {
            // End the grant, and serve the next waiters.
            self.drop_grant(registry, slot, EndReason::Released);
            self.serve_waiters(registry, lock, context);
        }

        // The reply to a release carries no fence.
        Outcome::Done { token: 0 }
    }

    /// Finds a session's grant by lock name and fence. If its lease has expired, ends the grant and
    /// returns an error.
    fn grant_with_fence(
        &mut self,
        registry: &mut SessionRegistry,
        session: u32,
        name: &[u8],
        fence: u64,
        context: &mut ApplyContext<'_>,
    ) -> Result<u32, Code> {
        let Some(slot) = self.claimed_grant_by_fence(registry, name, session, fence) else {
            let other = self.locks.find(name).and_then(|lock| self.any_grant(lock, session));
            let other = other.filter(|slot| self.grants[*slot].deadline > context.now);
            return Err(if other.is_some() { Code::StaleFence } else { Code::NotHolder });
        };

        if self.grants[slot].deadline <= context.now {
            context.step();
            self.lease_ended(registry, slot, context);
            return Err(Code::NotHolder);
        }
        Ok(slot)
    }

    /// Builds a refusal whose detail describes the lock's oldest grant, or a semaphore's permits.
    pub(super) fn refusal_with_holder(
        &self,
        registry: &SessionRegistry,
        lock: u32,
        code: Code,
    ) -> Outcome {
        let row = &self.locks[lock];
        let Lock { mode, grants, .. } = row;
        match grants.first().map(|oldest| self.grants[oldest].fence()) {
            Some(_) if *mode == LockMode::Counted => {
                let Permits { taken, permits } = row.permits();
                registry.refused_for(code, Detail::Permits { taken, permits })
            }
            Some(fence) => {
                assert!(fence > 0, "a grant has a fence");
                registry.refused_for(code, Detail::Holder { fence, mode: *mode })
            }
            None => Outcome::refused(code),
        }
    }

    /// Ends a grant whose lease has expired, and serves the lock's waiters.
    pub(super) fn lease_ended(
        &mut self,
        registry: &mut SessionRegistry,
        grant: u32,
        context: &mut ApplyContext<'_>,
    ) {
        assert!(self.grants[grant].deadline <= context.now, "a lease never ends early");
        let lock = self.drop_grant(registry, grant, EndReason::Lapsed);
        self.serve_waiters(registry, lock, context);
    }

    /// Creates a grant for an owner that has none on this lock. The lock must admit `claim`.
    fn grant(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        owner: Owner,
        claim: Claim,
        note: &[u8],
    ) -> Outcome {
        assert!(self.locks[lock].admits(&claim), "an exclusive grant is the only grant");
        self.save_lock_for_snapshot(registry, lock);
        self.locks.row_mut(lock).mode = claim.mode;

        let fence = registry.issue_number();
        let now = registry.clock();
        let held_until = held_until(claim.hold_min_ms, now);
        let mut grant = Grant::new(lock, owner, fence, held_until, note);
        grant.weight = claim.weight;
        grant.deadline = lease_deadline(claim.lease_ms, now);
        grant.since = registry.since();

        let slot = self.grants.insert(grant);
        self.link_grant(registry, slot);
        Outcome::Done { token: fence }
    }

    /// Links a grant to its lock and its session, and arms its lease timer.
    #[inline]
    fn link_grant(&mut self, registry: &mut SessionRegistry, slot: u32) {
        let grant = &self.grants[slot];
        let owner = grant.owner();
        let note_bytes = note_length(grant.note());
        let fence = grant.fence();
        let &Grant { lock, deadline, weight, .. } = grant;

        let row = self.locks.row_mut(lock);
        row.take_permits(weight);
        row.note_bytes += note_bytes;
        row.grants.push(&mut self.grants, slot);

        registry.arm(deadline, fence, Timer::LockLease(slot));
        self.index_grant(lock, slot);
        registry.own(owner.session, fence, Owned::Grant(slot));
        registry.count_transaction_grant(owner);
        if fills::is_fill_note(self.grants[slot].note()) {
            self.index_fill(registry, slot);
        }
    }

    /// Applies a re-entrant acquire: raises the count of the grant in `slot`. A provisional grant
    /// (one made between two polls, which no caller has received yet) becomes claimed.
    fn grant_again(&mut self, registry: &mut SessionRegistry, slot: u32, claim: Claim) -> Outcome {
        if let Err(refused) = self.check_reentry(registry, slot, &claim) {
            return refused;
        }

        self.save_lock_for_snapshot(registry, self.grants[slot].lock);
        let grant = &mut self.grants[slot];
        let now = registry.clock();

        // A provisional grant has a count of 0, so counting this acquire also claims it.
        let was_provisional = !grant.is_claimed();
        grant.count += 1;
        grant.hold_until(held_until(claim.hold_min_ms, now));

        // The deadline of a provisional grant was only the time limit for claiming it, so the
        // requested lease replaces it. Otherwise the longer lease applies.
        let old_deadline = grant.deadline;
        let requested = lease_deadline(claim.lease_ms, now);
        let deadline = if was_provisional { requested } else { requested.max(old_deadline) };

        let fence = grant.fence();
        if deadline != old_deadline {
            grant.deadline = deadline;
            registry.disarm(old_deadline, fence);
            registry.arm(deadline, fence, Timer::LockLease(slot));
        }
        Outcome::Done { token: fence }
    }

    /// Checks that the owner of the grant in `slot` may acquire its lock again, with `claim`.
    #[inline]
    fn check_reentry(
        &self,
        registry: &SessionRegistry,
        slot: u32,
        claim: &Claim,
    ) -> Result<(), Outcome> {
        let owner = self.grants[slot].owner();
        let Grant { lock, count, weight, .. } = self.grants[slot];
        let held_mode = self.locks[lock].mode;

        if let Some(code) = permits::reentry_refusal(held_mode, weight, claim) {
            return Err(Outcome::refused(code));
        }

        // A shared holder that asks for the exclusive mode would wait for itself.
        let would_wait_for_itself = !held_mode.covers(claim.mode);
        let would_overflow_count = count == u32::MAX;
        if would_wait_for_itself || would_overflow_count {
            // `HeldShared` advises a transaction to convert its grant instead.
            let is_transaction = owner.transaction != Transaction::NONE;
            let code = if is_transaction { Code::HeldShared } else { Code::LockHeld };
            return Err(self.refusal_with_holder(registry, lock, code));
        }

        // An upgrade will change the mode and fence that this caller would rely on.
        if self.waits_to_upgrade(registry, lock, owner) {
            return Err(Outcome::refused(Code::HeldAgain));
        }
        Ok(())
    }

    /// Ends a grant. Returns its lock's slot, for which the caller must call
    /// [`Locks::serve_waiters`].
    pub(super) fn drop_grant(
        &mut self,
        registry: &mut SessionRegistry,
        slot: u32,
        end: EndReason,
    ) -> u32 {
        let grant = self.remove_grant(registry, slot, end);
        let lock = grant.lock;
        if grant.deadline <= registry.clock() {
            self.leases_expired += 1;
        }

        let held_until = grant.held_until();
        if held_until > registry.clock() && self.locks[lock].mode == LockMode::Exclusive {
            self.close(registry, lock, held_until, grant.fence());
        }
        lock
    }

    /// Removes a grant from its lock and its session, disarms its timer, and records it in the
    /// history.
    #[inline(always)]
    fn remove_grant(&mut self, registry: &mut SessionRegistry, slot: u32, end: EndReason) -> Grant {
        let lock = self.grants[slot].lock;
        self.save_lock_for_snapshot(registry, lock);
        self.locks.row_mut(lock).grants.unlink(&mut self.grants, slot);
        let grant = self.grants.remove(slot);

        let row = self.locks.row_mut(lock);
        let owner = grant.owner();
        row.give_back_permits(grant.weight);
        row.note_bytes -= note_length(grant.note());

        registry.record_history(&HistoryEvent {
            lock: &row.name,
            probe: Some(row.probe),
            owner,
            number: grant.fence(),
            since: grant.since,
            mode: row.mode,
            weight: grant.weight,
            end,
            note: grant.note(),
        });

        registry.disarm(grant.deadline, grant.fence());
        registry.disown(owner.session, grant.fence(), Owned::Grant(slot));
        registry.uncount_transaction_grant(owner);
        self.unindex_grant(lock, owner);
        if fills::is_fill_note(grant.note()) {
            self.unindex_fill(registry, lock, slot);
        }
        grant
    }

    /// Updates the grant index after the grant in `slot` was added to a lock.
    #[inline]
    fn index_grant(&mut self, lock: u32, slot: u32) {
        let grants = &self.locks[lock].grants;
        let rows = &self.grants;
        if grants.len() <= FEW_GRANTS {
            return;
        }

        // A lock that has just exceeded the threshold needs all its grants indexed.
        let fresh = if grants.len() == FEW_GRANTS + 1 { grants.first() } else { Some(slot) };
        for slot in List::iter_from(fresh, rows) {
            let before = self.grant_index.insert((lock, rows[slot].owner().key()), slot);
            assert!(before.is_none(), "an owner has one grant of a lock");
        }
    }

    /// Updates the grant index after `owner`'s grant was removed from a lock.
    #[inline]
    fn unindex_grant(&mut self, lock: u32, owner: Owner) {
        let grants = self.locks[lock].grants;
        if grants.len() < FEW_GRANTS {
            return;
        }

        let held = self.grant_index.remove(&(lock, owner.key()));
        assert!(held.is_some(), "a lock with many grants has them all indexed");

        // The lock is back at the threshold, so its other grants leave the index too.
        if grants.len() == FEW_GRANTS {
            for slot in grants.iter(&self.grants) {
                self.grant_index.remove(&(lock, self.grants[slot].owner().key()));
            }
        }
    }

    /// Serves waiters in order, while the lock admits them and the step budget lasts. Then removes
    /// the lock's row if it is unused.
    pub(super) fn serve_waiters(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        context: &mut ApplyContext<'_>,
    ) {
        while let Some(waiter) = registry.next_waiter(self.waitlist(lock), context) {
            let waiter_row = registry.waiter(waiter);
            if !self.can_answer(lock, waiter_row) {
                break;
            }

            // A waiter that does not ask for a new grant is a holder that waits to upgrade.
            let owner = owner_of(waiter_row);
            let WaitRequest::Lock { claim, .. } = waiter_row.wait.request else {
                let outcome = self.upgrade(registry, lock, owner);
                registry.end_wait(self.waitlist(lock), waiter, outcome, context);
                continue;
            };

            // Refuse a waiter that asks for more permits than the semaphore now has in total.
            if !self.locks[lock].could_ever_grant(&claim) {
                let outcome = Outcome::refused(Code::WeightTooLarge);
                registry.end_wait(self.waitlist(lock), waiter, outcome, context);
                continue;
            }

            self.serve(registry, lock, waiter, owner, claim, context);
        }

        // If the step budget ran out, a deferred job serves the remaining waiters.
        self.update_unserved(registry, lock);

        let row = &self.locks[lock];
        let has_deferred_job = row.waitlist.has_unserved_waiter();
        let is_in_use = !row.grants.is_empty() || has_deferred_job || row.has_retained_state();
        if !is_in_use {
            assert!(row.waitlist.is_empty(), "a free lock has no waiters");
            let probe = row.probe;
            self.save_lock_for_snapshot(registry, lock);
            self.locks.remove_at(probe, lock);
        }
    }

    /// Grants the lock to a waiter.
    #[inline]
    fn serve(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        waiter: u32,
        owner: Owner,
        claim: Claim,
        context: &mut ApplyContext<'_>,
    ) {
        let note = registry.waiter(waiter).wait.note.clone();
        let outcome = self.grant(registry, lock, owner, claim, &note);
        if let Some(until) = registry.provisional_until(waiter) {
            self.make_provisional(registry, lock, owner, until);
        }
        registry.end_wait(self.waitlist(lock), waiter, outcome, context);

        // The new holder may have other waiting calls. Answer any that wait for this same lock.
        // Those that wait for other locks may now form a cycle, so queue the holder for the
        // deadlock check.
        if registry.session_has_waits(owner.session) {
            self.grant_other_waits(registry, lock, owner, context);
            self.queue_deadlock_check(registry, owner);
        }
    }

    /// Schedules a deferred job if the lock's first waiter can be served now, and otherwise cancels
    /// any such job.
    fn update_unserved(&mut self, registry: &mut SessionRegistry, lock: u32) {
        let unserved = self.admitted(registry, lock);
        let row = &self.locks[lock];
        if row.waitlist.unserved() != unserved {
            let waitlist = self.waitlist(lock);
            registry.update_unserved(waitlist, Resource::Lock(lock), unserved);
        }
    }

    /// Answers the other waiting calls of an owner that has just got the lock, as if they were new
    /// re-entrant acquires.
    fn grant_other_waits(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        owner: Owner,
        context: &mut ApplyContext<'_>,
    ) {
        for waiter in registry.waits_of_owner(owner) {
            let row = registry.waiter(waiter);
            let WaitRequest::Lock { claim, .. } = row.wait.request else { continue };
            if row.resource != Resource::Lock(lock) {
                continue;
            }

            // If the owner is a plain session, the list also contains the waits of that session's
            // transactions, each of which is a separate owner.
            if !owner_of(row).is(owner) {
                continue;
            }

            let outcome = match registry.expired_wait_error(waiter, context.now) {
                Some(code) => Outcome::refused(code),
                None => {
                    let grant = self.grant_of(lock, owner).expect("it was just granted");
                    self.grant_again_to_waiter(registry, grant, waiter, claim)
                }
            };
            registry.end_wait(self.waitlist(lock), waiter, outcome, context);
        }
    }

    /// Serves a waiter from the grant that its owner already has, and returns the wait's outcome.
    #[inline]
    fn grant_again_to_waiter(
        &mut self,
        registry: &mut SessionRegistry,
        grant: u32,
        waiter: u32,
        claim: Claim,
    ) -> Outcome {
        match registry.provisional_until(waiter) {
            // The wait is between two polls of a gateway, so no call can receive the grant now. The
            // next poll claims the grant, and raises its acquire count then.
            Some(until) => self.await_claim(registry, grant, until),
            None => self.grant_again(registry, grant, claim),
        }
    }

    /// True if a lock has a non-provisional, unexpired, exclusive grant with this fencing token.
    pub(super) fn is_held_under(
        &self,
        registry: &SessionRegistry,
        name: &[u8],
        fence: u64,
    ) -> bool {
        let Some(lock) = self.locks.find(name).map(|lock| &self.locks[lock]) else { return false };
        let grant = lock.grants.first().filter(|_| lock.mode == LockMode::Exclusive);
        let grant = grant.filter(|grant| self.grants[*grant].fence() == fence);
        grant.is_some_and(|slot| {
            self.grants[slot].is_claimed() && !self.is_grant_expired(registry, slot)
        })
    }

    /// The slot of an owner's grant on a lock, if it has one.
    fn grant_of(&self, lock: u32, owner: Owner) -> Option<u32> {
        let grants = &self.locks[lock].grants;
        if grants.len() > FEW_GRANTS {
            return self.grant_index.get(&(lock, owner.key())).copied();
        }
        grants.iter(&self.grants).find(|grant| self.grants[*grant].owner().is(owner))
    }

    /// Finds the non-provisional grant with this fencing token that a session, or any of its
    /// transactions, holds on a lock. The session indexes its grants by token, so the lock's name
    /// is only compared, not hashed.
    fn claimed_grant_by_fence(
        &self,
        registry: &SessionRegistry,
        name: &[u8],
        session: u32,
        fence: u64,
    ) -> Option<u32> {
        let Some(Owned::Grant(slot)) = registry.owned(session, fence) else { return None };
        let grant = &self.grants[slot];
        (grant.is_claimed() && *self.locks[grant.lock].name == *name).then_some(slot)
    }

    /// The slot of any one grant that a session or its transactions have on a lock.
    fn any_grant(&self, lock: u32, session: u32) -> Option<u32> {
        let grants = &self.locks[lock].grants;
        if grants.len() > FEW_GRANTS {
            let all = (lock, (session, 0))..=(lock, (session, u64::MAX));
            return self.grant_index.range(all).next().map(|(_, slot)| *slot);
        }
        grants.iter(&self.grants).find(|slot| self.grants[*slot].session() == session)
    }

    /// True if the first waiter can be answered now: with a grant, or with a refusal because it can
    /// never succeed.
    fn can_answer(&self, lock: u32, next: &Waiter) -> bool {
        match next.wait.request {
            WaitRequest::Lock { ref claim, .. } => {
                let row = &self.locks[lock];
                !row.could_ever_grant(claim) || (row.admits(claim) && !self.is_closed(lock))
            }
            WaitRequest::Upgrade { .. } => self.ends_upgrade(lock, owner_of(next)),
            WaitRequest::Pop { .. } | WaitRequest::Receive(_) => {
                unreachable!("a lock's waiters ask for the lock")
            }
        }
    }

    /// Returns the ticket of the lock's first waiter if that waiter can be served now, and 0
    /// otherwise.
    fn admitted(&self, registry: &SessionRegistry, lock: u32) -> u64 {
        let next = registry.first_in(&self.locks[lock].waitlist);
        next.filter(|next| self.can_answer(lock, next)).map_or(0, |next| next.ticket)
    }
}

/// The terms on which an acquire asks for its grant.
#[inline(always)]
fn claim_of(acquire: &LockAcquireFor<'_>) -> Claim {
    let &LockAcquireFor { mode, lease_ms, hold_min_ms, weight, .. } = acquire;
    Claim { mode, lease_ms, hold_min_ms, weight }
}

/// The owner that an acquire's grant or wait belongs to.
#[inline(always)]
fn acquiring_owner(call: SessionCall, acquire: &LockAcquireFor<'_>) -> Owner {
    let transaction = Transaction { id: acquire.transaction, begun_ms: acquire.begun_ms };
    Owner { session: call.session, transaction }
}

/// The owner of a wait for a lock.
fn owner_of(waiter: &Waiter) -> Owner {
    let owner = waiter.wait.request.owner(waiter.wait.session);
    owner.expect("a lock's waiters ask for the lock")
}

fn note_length(note: &[u8]) -> u32 {
    u32::try_from(note.len()).expect("a note has its limit")
}
