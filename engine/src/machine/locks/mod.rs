//! Locks: shared and exclusive, strictly first come, first served; owned by sessions, or by their transactions.
//!
//! # How it works
//!
//! - An acquire is granted at once if nobody waits and the holders admit it; else it is refused (a
//!   try) or stands in line. A shared one behind a waiting exclusive one waits: nobody starves.
//! - **Owners.** A grant is owned by a transaction of a session, or by the session itself, as calls without a transaction
//!   have it. Transactions of one session exclude each other as others do.
//! - **Re-entrant.** An owner that asks for what it holds gets it at once, ahead of the line, with the
//!   same fence, and the grant counts one more. Exclusive covers shared. The longer lease
//!   counts. A release takes one off; the lock is free when as many releases came as acquires. Asking
//!   for exclusive while holding shared is refused: it would wait for itself.
//! - **Conversion** (`convert.rs`) makes a shared grant exclusive, ahead of the line, or an exclusive one shared.
//! - **Semaphores** (`permits.rs`): counted grants stand beside each other as long as there are permits.
//! - A value, and a time for which others are kept out, may remain when nobody holds it (`retained.rs`).
//! - **Deadlock cycles** among transactions are broken by the entry that closes them (`deadlocks.rs`).
//! - **Lease.** It ends the grant, whatever its count. Without one the grant lasts as long as the session.
//! - **Provisional grants** (`proxied.rs`) go to waits that are between two polls, and lapse unless a poll claims them.
//! - **Force** (`take.rs`) takes a lock away from whoever holds it.
//! - **Resuming** (`resume.rs`) makes a grant another session's, of the same owner.
//! - **Hand-over** (`hand_over.rs`) releases a lock to one of those who wait, ahead of the line.
//! - **Reads** (`show.rs`) show who holds a lock and who waits for it, and list locks.
//! - **Notices** (`notice.rs`) tell a holder that others wait, or that it holds the lock no more.
//! - **Fences** come from the machine's counter, so they rise over all locks.
//! - Before a grant the waiter is looked at again: one whose wait or session has run out is not
//!   granted even if its timer has not fired.
//!
//! # Invariants
//!
//! - Holders are one exclusive, any number of shared grants, or counted ones; one grant per owner and lock.
//! - An owner never waits for a lock that it holds, but to have it alone; one at a time waits for that.
//! - A lock that nobody holds has no waiters, and no record; but for one that is unfinished
//!   (`apply/deferred.rs`), whose next waiter is admitted, and for one of which something remains.
//!
//! # Left out
//!
//! Locks of several names at once: clients acquire them one after the other.

mod grant;
mod convert;
mod deadlocks;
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

use self::codec::OpenLock;
use self::grant::Grant;
use self::permits::Permits;
use self::retained::{Remains, held_until};
use self::rules::{
    after_release, claimed_lease, covers, excludes, given_back, is_any_fence_right, is_next,
    is_try, keeps_value, lapsed, lease_deadline, longer_lease, most_ahead,
};

use self::expiry::Settled;
use super::collections::slab::{List, Slab};
use super::collections::small_bytes::SmallBytes;
use super::collections::table::{Probe, Row, Table};
use super::context::{SessionCall, Verdict};
use super::sessions::{
    Ask, Claim, EndsNow, Ledger, Owned, Owner, Resource, Timer, Transaction, Wait, Waiter, Waitlist,
};
use crate::level::Level;
use crate::limits::{GRANTS_MAX, LOCKS_MAX, WAITERS_MAX};
use crate::machine::{Outcome, Turn};
use crate::secret::Secret;
use crate::status::MachineStatus;
use crate::time::millis;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::message::{LockAcquire, LockAcquireFor, LockAcquireIn, LockMode, LockRequest};
use wire::past::Ended;
use wire::{Code, Detail};

/// A lock with so many grants is searched from end to end; of one with more each grant stands in [`Locks::crowded`].
const FEW_GRANTS: usize = 8;

/// One shard's locks.
pub(super) struct Locks {
    locks: Table<Lock>,
    grants: Slab<Grant>,
    /// The grants of locks with more than [`FEW_GRANTS`], by lock and owner: slots, which decide nothing.
    crowded: BTreeMap<(u32, (u32, u64)), u32>,
    /// Who holds something and began to wait, or waits and was granted something, with the entry that is being applied.
    suspects: Vec<Owner>,
    /// Since they were made or read: grants that ended with their lease, and calls that were refused as a deadlock.
    leases_expired: u64,
    deadlocks: u64,
    /// The limits of the cluster's settings: locks, their grants and waits together, and the waiters of one lock.
    locks_max: usize,
    claims_max: usize,
    waiters_max: usize,
    /// The level at which the snapshot that is being made was begun.
    walk_level: Level,
    /// The row of which only some was written to the snapshot that is being made.
    open: Option<OpenLock>,
    /// A lock of which only some was read from a snapshot, and how many grants are to come.
    read: Option<(u32, u32)>,
}

/// A lock that somebody holds, or of which something remains.
struct Lock {
    name: SmallBytes,
    /// Of its name.
    probe: Probe,
    /// Of the grants.
    mode: LockMode,
    /// What the notes of its grants take, in bytes.
    note_bytes: u32,
    /// What few locks have.
    remains: Option<Box<Remains>>,
    /// By fence.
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
        let (grants, waitlist) = (List::EMPTY, Waitlist::EMPTY);
        let (note_bytes, remains) = (0, None);
        let name = name.into();
        Lock { name, probe, mode, note_bytes, remains, grants, waitlist }
    }

    /// Whether the holders let somebody in.
    fn admits(&self, claim: &Claim) -> bool {
        let beside = match (self.mode, claim.mode) {
            (LockMode::Shared, LockMode::Shared) => true,
            (LockMode::Counted, LockMode::Counted) => self.has_permits(claim.weight),
            _ => false,
        };
        self.grants.is_empty() || beside || !excludes(self.mode)
    }
}

impl Locks {
    /// No locks.
    pub(super) fn new(secret: Secret) -> Locks {
        Locks {
            locks: Table::new(secret),
            grants: Slab::new(),
            crowded: BTreeMap::new(),
            suspects: Vec::new(),
            leases_expired: 0,
            deadlocks: 0,
            locks_max: LOCKS_MAX,
            claims_max: GRANTS_MAX,
            waiters_max: WAITERS_MAX,
            walk_level: Level::OLDEST,
            open: None,
            read: None,
        }
    }

    /// Sets the most locks, and the most waiters of each.
    pub(super) fn set_limits(&mut self, locks_max: usize, waiters_max: usize) {
        (self.locks_max, self.waiters_max) = (locks_max, waiters_max);
        self.claims_max = GRANTS_MAX.max(GRANTS_MAX / LOCKS_MAX * locks_max);
    }

    /// How many locks are held, or have a value, or are closed.
    pub(super) fn len(&self) -> usize {
        self.locks.len()
    }

    /// How many there are of everything that locks have.
    pub(super) fn status(&self) -> MachineStatus {
        MachineStatus {
            locks: self.locks.len() as u64,
            lock_grants: self.grants.len() as u64,
            lock_leases_expired: self.leases_expired,
            lock_deadlocks: self.deadlocks,
            ..MachineStatus::default()
        }
    }

    /// Whether nobody holds anything.
    pub(super) fn is_free(&self) -> bool {
        self.grants.len() == 0
    }

    /// Who waits for a lock.
    pub(super) fn waitlist(&mut self, lock: u32) -> &mut Waitlist {
        &mut self.locks.rows_mut()[lock].waitlist
    }

    /// Does what a call asks for.
    pub(super) fn request(
        &mut self,
        ledger: &mut Ledger,
        asked: SessionCall,
        request: &LockRequest<'_>,
        turn: &mut Turn<'_>,
    ) -> Verdict {
        match request {
            LockRequest::LockAcquire(it) => self.acquire(ledger, asked, &by_session(*it), turn),
            LockRequest::LockAcquireIn(it) => self.acquire(ledger, asked, &for_nothing(*it), turn),
            LockRequest::LockAcquireFor(it) => self.acquire(ledger, asked, it, turn),
            LockRequest::LockRelease(it) => {
                Verdict::Now(self.release(ledger, asked.session, (it.name, it.fence), None, turn))
            }
            LockRequest::LockReleaseWith(it) => {
                let (grant, value) = ((it.name, it.fence), Some(it.value));
                Verdict::Now(self.release(ledger, asked.session, grant, value, turn))
            }
            LockRequest::LockConvert(it) => self.convert(ledger, asked, it, turn),
            LockRequest::LockTake(it) => self.take(ledger, asked, it, turn),
            LockRequest::LockHandOver(it) => Verdict::Now(self.hand_over(ledger, asked, it, turn)),
            LockRequest::LockResume(it) => Verdict::Now(self.resume(ledger, asked, it, turn)),
            // `apply/` unwraps guarded writes and calls on behalf of an owner. A read is never proposed.
            LockRequest::LockGuarded(_)
            | LockRequest::LockAcquireAs(_)
            | LockRequest::LockConvertAs(_)
            | LockRequest::LockReleaseAs(_)
            | LockRequest::LockCancelAs(_)
            | LockRequest::LockListOwned(_)
            | LockRequest::LockValue(_)
            | LockRequest::LockShow(_)
            | LockRequest::LockJournal(_)
            | LockRequest::LockWatch(_)
            | LockRequest::LockList(_) => Verdict::Now(Outcome::refused(Code::UnknownKind)),
        }
    }

    fn acquire(
        &mut self,
        ledger: &mut Ledger,
        asked: SessionCall,
        acquire: &LockAcquireFor<'_>,
        turn: &mut Turn<'_>,
    ) -> Verdict {
        let &LockAcquireFor { name, wait_ms, lease_ms, mode, ahead_max, note, .. } = acquire;
        let &LockAcquireFor { hold_min_ms, permits, weight, .. } = acquire;
        let claim = Claim { mode, lease_ms, hold_min_ms, weight };
        if let Some(code) = claim.vet(permits) {
            return Verdict::Now(Outcome::refused(code));
        }
        let transaction = Transaction { id: acquire.transaction, begun_ms: acquire.begun_ms };
        let owner = Owner { session: asked.session, transaction };
        self.end_own_lease(ledger, name, owner, turn);
        if mode == LockMode::Counted {
            self.set_permits(ledger, name, permits, turn);
        }
        let probe = self.locks.probe(name);
        let settled = self.settled_lock(ledger, &probe, name, turn);
        let claims = self.grants.len() + ledger.lock_waiters() as usize;
        let full = claims >= self.claims_max && ledger.level() >= Level::BOUNDED;
        let Some(lock) = settled.lock() else {
            if self.locks.len() >= self.locks_max || full {
                return Verdict::Now(Outcome::refused(Code::StateFull));
            }
            let mut row = Lock::new(name, probe, mode);
            row.set_permits(permits);
            let lock = self.locks.insert_at(probe, row);
            return Verdict::Now(self.grant(ledger, lock, owner, claim, note));
        };
        if let Some(grant) = self.grant_of(lock, owner) {
            return Verdict::Now(self.grant_again(ledger, grant, claim));
        }
        if full {
            return Verdict::Now(Outcome::refused(Code::StateFull));
        }
        let row = &self.locks[lock];
        if is_next(&row.waitlist) && row.admits(&claim) && !self.is_closed(lock) {
            return Verdict::Now(self.grant(ledger, lock, owner, claim, note));
        }
        if is_try(wait_ms) {
            return match settled {
                Settled::Unfinished(_) => Verdict::NotYet,
                _ => Verdict::Now(self.refusal(ledger, lock, Code::LockHeld)),
            };
        }
        let is_full = row.waitlist.len() >= self.waiters_max.min(most_ahead(ahead_max));
        if is_full || ledger.waits_too_often(owner) {
            return Verdict::Now(Outcome::refused(Code::WaitersFull));
        }
        let ask = Ask::Lock { claim, transaction };
        Verdict::Later(self.start_wait(ledger, lock, (asked, ask, wait_ms), note, turn))
    }

    /// Puts a call in a lock's line. Perhaps that closes a circle.
    fn start_wait(
        &mut self,
        ledger: &mut Ledger,
        lock: u32,
        (asked, ask, wait_ms): (SessionCall, Ask, u32),
        note: &[u8],
        turn: &Turn<'_>,
    ) -> u32 {
        let SessionCall { session, sequence } = asked;
        let name = self.locks[lock].name.clone();
        let (deadline, since, note) = (turn.now + millis(wait_ms), ledger.since(), note.into());
        let wait = Wait { session, sequence, deadline, ask, name, note, since, proxy: None };
        let waiter = ledger.start_wait(self.waitlist(lock), Resource::Lock(lock), wait);
        if let Some(owner) = ask.owner(session) {
            self.suspect(ledger, owner);
        }
        waiter
    }

    /// Releases a lock; with a value, which only who holds it exclusively may leave.
    fn release(
        &mut self,
        ledger: &mut Ledger,
        session: u32,
        grant: (&[u8], u64),
        value: Option<&[u8]>,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        // What is due of others' is no matter of a release.
        let slot = match self.grant_under(ledger, session, grant, turn) {
            Ok(slot) => slot,
            Err(code) => {
                self.leave_lost_value(ledger, grant, value);
                return ledger.refused_under(session, grant.1, code);
            }
        };
        let (fence, &Grant { lock, count, .. }) = (self.grants[slot].fence(), &self.grants[slot]);
        if let Some(value) = value {
            if let Some(code) = keeps_value(self.locks[lock].mode) {
                return Outcome::refused(code);
            }
            self.leave_value(ledger, lock, fence, value);
        }
        let left = after_release(count);
        if left > 0 {
            self.keep_lock(ledger, lock);
            self.grants[slot].count = left;
        } else {
            let lock = self.drop_grant(ledger, slot, Ended::Released);
            self.advance(ledger, lock, turn);
        }
        Outcome::Done { token: 0 }
    }

    /// The grant that a session has on a lock under a fence. One whose lease is due ends here.
    fn grant_under(
        &mut self,
        ledger: &mut Ledger,
        session: u32,
        (name, fence): (&[u8], u64),
        turn: &mut Turn<'_>,
    ) -> Result<u32, Code> {
        let other = || self.any_grant(self.locks.find(name)?, session);
        let slot = match self.numbered_grant(ledger, name, session, fence) {
            Some(slot) => slot,
            None => match other().filter(|slot| self.grants[*slot].deadline > turn.now) {
                Some(slot) if is_any_fence_right() => slot,
                Some(_) => return Err(Code::StaleFence),
                None => return Err(Code::NotHolder),
            },
        };
        if self.grants[slot].deadline <= turn.now {
            turn.step();
            self.lease_ended(ledger, slot, turn);
            return Err(Code::NotHolder);
        }
        Ok(slot)
    }

    /// A refusal that says who holds the lock, if somebody does.
    pub(super) fn refusal(&self, ledger: &Ledger, lock: u32, code: Code) -> Outcome {
        let row = &self.locks[lock];
        let Lock { mode, grants, .. } = row;
        match grants.first().map(|oldest| self.grants[oldest].fence()) {
            Some(_) if *mode == LockMode::Counted => {
                let Permits { taken, permits } = row.permits();
                ledger.refused_for(code, Detail::Permits { taken, permits })
            }
            Some(fence) => {
                assert!(fence > 0, "a grant has a fence");
                ledger.refused_for(code, Detail::Holder { fence, mode: *mode })
            }
            None => Outcome::refused(code),
        }
    }

    /// A lease ran out.
    pub(super) fn lease_ended(&mut self, ledger: &mut Ledger, grant: u32, turn: &mut Turn<'_>) {
        assert!(self.grants[grant].deadline <= turn.now, "a lease never ends early");
        let lock = self.drop_grant(ledger, grant, lapsed());
        self.advance(ledger, lock, turn);
    }

    /// Grants the lock, which admits it, to an owner that does not hold it.
    fn grant(
        &mut self,
        ledger: &mut Ledger,
        lock: u32,
        owner: Owner,
        claim: Claim,
        note: &[u8],
    ) -> Outcome {
        assert!(self.locks[lock].admits(&claim), "an exclusive grant stands alone");
        self.keep_lock(ledger, lock);
        self.locks.row_mut(lock).mode = claim.mode;
        let (fence, now) = (ledger.issue(), ledger.clock());
        let held_until = held_until(claim.hold_min_ms, now);
        let mut grant = Grant::new(lock, owner, fence, held_until, note);
        grant.weight = claim.weight;
        grant.deadline = lease_deadline(claim.lease_ms, now);
        grant.since = ledger.since();
        let slot = self.grants.insert(grant);
        self.link_grant(ledger, slot);
        Outcome::Done { token: fence }
    }

    /// Ties a grant to its lock, its session and its timer.
    #[inline]
    fn link_grant(&mut self, ledger: &mut Ledger, slot: u32) {
        let grant = &self.grants[slot];
        let (owner, note_bytes) = (grant.owner(), length(grant.note()));
        let (fence, &Grant { lock, deadline, weight, .. }) = (grant.fence(), grant);
        let row = self.locks.row_mut(lock);
        row.take_permits(weight);
        row.note_bytes += note_bytes;
        row.grants.push(&mut self.grants, slot);
        ledger.arm(deadline, fence, Timer::LockLease(slot));
        self.crowd(lock, slot);
        ledger.own(owner.session, fence, Owned::Grant(slot));
        ledger.note_grant(owner);
    }

    /// Grants a lock again to an owner that holds it. This claims a provisional grant.
    fn grant_again(&mut self, ledger: &mut Ledger, slot: u32, claim: Claim) -> Outcome {
        let (owner, &Grant { lock, count, weight, .. }) =
            (self.grants[slot].owner(), &self.grants[slot]);
        let held = self.locks[lock].mode;
        if let Some(code) = permits::refuses_again((held, weight), &claim) {
            return Outcome::refused(code);
        }
        if !covers(held, claim.mode) || count == u32::MAX {
            let converts = owner.transaction != Transaction::NONE;
            let code = if converts { Code::HeldShared } else { Code::LockHeld };
            return self.refusal(ledger, lock, code);
        }
        if self.upgrades(ledger, lock, owner) {
            return Outcome::refused(Code::HeldAgain);
        }
        self.keep_lock(ledger, lock);
        let (grant, now) = (&mut self.grants[slot], ledger.clock());
        let is_claim = !grant.is_claimed();
        grant.count += 1;
        grant.hold_until(held_until(claim.hold_min_ms, now));
        let (fence, before) = (grant.fence(), grant.deadline);
        let asked = lease_deadline(claim.lease_ms, now);
        let deadline =
            if is_claim { claimed_lease(asked, before) } else { longer_lease(asked, before) };
        if deadline != before {
            grant.deadline = deadline;
            ledger.disarm(before, fence);
            ledger.arm(deadline, fence, Timer::LockLease(slot));
        }
        Outcome::Done { token: fence }
    }

    /// Ends a grant and names its lock, which the caller advances.
    pub(super) fn drop_grant(&mut self, ledger: &mut Ledger, slot: u32, end: Ended) -> u32 {
        let grant = self.take_grant(ledger, slot, end);
        let (lock, held_until) = (grant.lock, grant.held_until());
        self.leases_expired += u64::from(grant.deadline <= ledger.clock());
        if held_until > ledger.clock() && self.locks[lock].mode == LockMode::Exclusive {
            self.close(ledger, lock, held_until, grant.fence());
        }
        lock
    }

    /// Unties a grant from its lock, its session and its timer.
    #[inline(always)]
    fn take_grant(&mut self, ledger: &mut Ledger, slot: u32, end: Ended) -> Grant {
        let lock = self.grants[slot].lock;
        self.keep_lock(ledger, lock);
        self.locks.row_mut(lock).grants.unlink(&mut self.grants, slot);
        let grant = self.grants.remove(slot);
        let (row, owner) = (self.locks.row_mut(lock), grant.owner());
        row.give_back_permits(given_back(grant.weight));
        row.note_bytes -= length(grant.note());
        ledger.note_over(&EndsNow {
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
        ledger.disarm(grant.deadline, grant.fence());
        ledger.disown(owner.session, grant.fence(), Owned::Grant(slot));
        ledger.note_grant_over(owner);
        self.uncrowd(lock, owner);
        grant
    }

    /// A lock has one grant more.
    #[inline]
    fn crowd(&mut self, lock: u32, slot: u32) {
        let (grants, rows) = (&self.locks[lock].grants, &self.grants);
        if grants.len() <= FEW_GRANTS {
            return;
        }
        let fresh = if grants.len() == FEW_GRANTS + 1 { grants.first() } else { Some(slot) };
        for slot in List::iter_from(fresh, rows) {
            let before = self.crowded.insert((lock, rows[slot].owner().key()), slot);
            assert!(before.is_none(), "an owner has one grant of a lock");
        }
    }

    /// A lock has one grant less: that of `owner`.
    #[inline]
    fn uncrowd(&mut self, lock: u32, owner: Owner) {
        let grants = self.locks[lock].grants;
        if grants.len() < FEW_GRANTS {
            return;
        }
        let held = self.crowded.remove(&(lock, owner.key()));
        assert!(held.is_some(), "a grant of a crowded lock is found by its owner");
        if grants.len() == FEW_GRANTS {
            for slot in grants.iter(&self.grants) {
                self.crowded.remove(&(lock, self.grants[slot].owner().key()));
            }
        }
    }

    /// Grants the lock to whoever is next, as long as it admits them and the steps go; forgets it when nobody
    /// holds it.
    pub(super) fn advance(&mut self, ledger: &mut Ledger, lock: u32, turn: &mut Turn<'_>) {
        while let Some(waiter) = ledger.next_waiter(self.waitlist(lock), turn) {
            let row = ledger.waiter(waiter);
            if !self.admits_next(lock, row) {
                break;
            }
            let owner = owner_of(row);
            let Ask::Lock { claim, .. } = row.wait.ask else {
                let outcome = self.upgrade(ledger, lock, owner);
                ledger.end_wait(self.waitlist(lock), waiter, outcome, turn);
                continue;
            };
            if !self.locks[lock].has_enough(&claim) {
                let outcome = Outcome::refused(Code::WeightTooLarge);
                ledger.end_wait(self.waitlist(lock), waiter, outcome, turn);
                continue;
            }
            self.serve(ledger, lock, (waiter, owner, claim), turn);
        }
        self.note_next(ledger, lock);
        let row = &self.locks[lock];
        if row.grants.is_empty() && row.waitlist.unserved() == 0 && !row.remains() {
            assert!(row.waitlist.is_empty(), "a free lock has no waiters");
            let probe = row.probe;
            self.keep_lock(ledger, lock);
            self.locks.remove_at(probe, lock);
        }
    }

    /// Grants the lock to somebody who waits for it.
    #[inline]
    fn serve(
        &mut self,
        ledger: &mut Ledger,
        lock: u32,
        (waiter, owner, claim): (u32, Owner, Claim),
        turn: &mut Turn<'_>,
    ) {
        let note = ledger.waiter(waiter).wait.note.clone();
        let outcome = self.grant(ledger, lock, owner, claim, &note);
        if let Some(until) = ledger.provisional_until(waiter) {
            self.make_provisional(ledger, lock, owner, until);
        }
        ledger.end_wait(self.waitlist(lock), waiter, outcome, turn);
        // Perhaps it waits for that or another one, too.
        if ledger.session_waits(owner.session) {
            self.grant_other_waits(ledger, lock, owner, turn);
            self.suspect(ledger, owner);
        }
    }

    /// Notes whether who is next is admitted and was not served.
    fn note_next(&mut self, ledger: &mut Ledger, lock: u32) {
        let unserved = self.admitted(ledger, lock);
        let row = &self.locks[lock];
        if row.waitlist.unserved() != unserved {
            let waitlist = self.waitlist(lock);
            ledger.note_next(waitlist, Resource::Lock(lock), unserved);
        }
    }

    /// An owner that was granted a lock and waits for it by other calls too holds it now: those
    /// calls are answered as if they came now.
    fn grant_other_waits(
        &mut self,
        ledger: &mut Ledger,
        lock: u32,
        owner: Owner,
        turn: &mut Turn<'_>,
    ) {
        for waiter in ledger.waits_by(owner) {
            let row = ledger.waiter(waiter);
            let Ask::Lock { claim, .. } = row.wait.ask else { continue };
            if row.resource != Resource::Lock(lock) || !owner_of(row).is(owner) {
                continue;
            }
            let outcome = match ledger.wait_is_over(waiter, turn.now) {
                Some(code) => Outcome::refused(code),
                None => {
                    let grant = self.grant_of(lock, owner).expect("it was just granted");
                    match ledger.provisional_until(waiter) {
                        Some(until) => self.await_claim(ledger, grant, until),
                        None => self.grant_again(ledger, grant, claim),
                    }
                }
            };
            ledger.end_wait(self.waitlist(lock), waiter, outcome, turn);
        }
    }

    /// Whether somebody holds a lock alone under this fence, and nothing of that is due.
    pub(super) fn is_held_under(&self, ledger: &Ledger, name: &[u8], fence: u64) -> bool {
        let Some(lock) = self.locks.find(name).map(|lock| &self.locks[lock]) else { return false };
        let grant = lock.grants.first().filter(|_| lock.mode == LockMode::Exclusive);
        let grant = grant.filter(|grant| self.grants[*grant].fence() == fence);
        grant.is_some_and(|it| self.grants[it].is_claimed() && !self.is_grant_over(ledger, it))
    }

    /// The grant that an owner has on a lock.
    fn grant_of(&self, lock: u32, owner: Owner) -> Option<u32> {
        let grants = &self.locks[lock].grants;
        if grants.len() > FEW_GRANTS {
            return self.crowded.get(&(lock, owner.key())).copied();
        }
        grants.iter(&self.grants).find(|grant| self.grants[*grant].owner().is(owner))
    }

    /// The claimed grant that a session has on a lock under a fence, whichever transaction's it is.
    /// The session knows it by its fence, so the name is compared and need not be hashed.
    fn numbered_grant(
        &self,
        ledger: &Ledger,
        name: &[u8],
        session: u32,
        fence: u64,
    ) -> Option<u32> {
        let Some(Owned::Grant(slot)) = ledger.owned(session, fence) else { return None };
        let grant = &self.grants[slot];
        (grant.is_claimed() && *self.locks[grant.lock].name == *name).then_some(slot)
    }

    /// A grant that a session has on a lock, if it has one.
    fn any_grant(&self, lock: u32, session: u32) -> Option<u32> {
        let grants = &self.locks[lock].grants;
        if grants.len() > FEW_GRANTS {
            let all = (lock, (session, 0))..=(lock, (session, u64::MAX));
            return self.crowded.range(all).next().map(|(_, slot)| *slot);
        }
        grants.iter(&self.grants).find(|slot| self.grants[*slot].session() == session)
    }

    /// Whether who is next for a lock can be served: admitted, or told that it waits in vain.
    fn admits_next(&self, lock: u32, next: &Waiter) -> bool {
        match next.wait.ask {
            Ask::Lock { ref claim, .. } => {
                let row = &self.locks[lock];
                !row.has_enough(claim) || (row.admits(claim) && !self.is_closed(lock))
            }
            Ask::Upgrade { .. } => self.ends_upgrade(lock, owner_of(next)),
            Ask::Pop { .. } | Ask::Receive(_) => unreachable!("a lock's waiters ask for the lock"),
        }
    }

    /// The ticket of who is next, if that one can be served; else 0.
    fn admitted(&self, ledger: &Ledger, lock: u32) -> u64 {
        let next = ledger.first_in(&self.locks[lock].waitlist);
        next.filter(|next| self.admits_next(lock, next)).map_or(0, |next| next.ticket)
    }
}

/// Who waits for a lock.
fn owner_of(waiter: &Waiter) -> Owner {
    let owner = waiter.wait.ask.owner(waiter.wait.session);
    owner.expect("a lock's waiters ask for the lock")
}

/// An acquire that names no transaction: the session itself is to own the lock.
#[inline(always)]
fn by_session(
    LockAcquire { call, wait_ms, lease_ms, mode, name }: LockAcquire<'_>,
) -> LockAcquireFor<'_> {
    let (transaction, begun_ms, ahead_max) = (0, 0, u32::MAX);
    #[rustfmt::skip]
    let in_none = LockAcquireIn { call, transaction, begun_ms, wait_ms, lease_ms, ahead_max, mode, name };
    for_nothing(in_none)
}

/// An acquire that says no more than it did below [`Level::LOCKS`].
#[inline(always)]
fn for_nothing(acquire: LockAcquireIn<'_>) -> LockAcquireFor<'_> {
    let LockAcquireIn { call, transaction, begun_ms, wait_ms, lease_ms, .. } = acquire;
    LockAcquireFor {
        call,
        transaction,
        begun_ms,
        wait_ms,
        lease_ms,
        hold_min_ms: 0,
        ahead_max: acquire.ahead_max,
        permits: 0,
        weight: 0,
        mode: acquire.mode,
        name: acquire.name,
        note: &[],
    }
}

/// A note's bytes.
fn length(note: &[u8]) -> u32 {
    u32::try_from(note.len()).expect("a note has its limit")
}
