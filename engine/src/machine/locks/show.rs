//! Reads of locks: the holders and waiters of one lock, and lists of locks.
//!
//! # How it works
//!
//! - A read of one lock returns its oldest grants and first waiters, and the total of each. If one
//!   of these grants or waits has expired at the time of the read, the read is delayed until a log
//!   entry has ended that grant or wait.
//! - A list pages through the rows by slot (`machine/pagination.rs`), and shows each as of the last
//!   applied entry.
//!
//! # Invariants
//!
//! - The cost of a page is bounded by its limits, however many locks there are.
//! - Session ids are never shown, because anyone who knows an id can act for that session.

use super::permits::Permits;
use super::retained::Closed;
use super::{Grant, Lock, Locks, owner_of};
use crate::ids::SessionId;
use crate::limits::{LOCK_LIST_BYTES_MAX, LOCK_LIST_SLOTS_MAX, LOCK_PARTIES_SHOWN_MAX};
use crate::machine::pagination::{ListPage, NO_NEXT_PAGE, PageLimits};
use crate::machine::sessions::{
    Owned, Owner, Resource, SessionRegistry, WaitRequest, Waiter, left_ms, millis_since,
};
use crate::machine::{ReadAt, View};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::locks::{Party, Row};
use wire::message::{LockFilter, LockList, LockListOwned, LockMode, LockRows, LockState};
use wire::{Code, detail};

/// The maximum number of rows in one page of an owner's grants.
const OWNED_ROWS_MAX: usize = 256;

/// The state that is reported for a lock that is not in the lock table.
const FREE: LockState<'static> = LockState {
    holders: 0,
    waiters: 0,
    permits: 0,
    taken: 0,
    closed_ms: 0,
    value: &[],
    held: &[],
    line: &[],
};

impl Locks {
    /// The state of one lock, with its holders and waiters. Returns [`View::Due`] if a change to
    /// that state is overdue, so that the read waits for the log entry that makes the change.
    pub(in crate::machine) fn show(
        &self,
        registry: &SessionRegistry,
        name: &[u8],
        now: Elapsed,
    ) -> View<'static> {
        let Some(lock_slot) = self.locks.find(name) else { return state_answer(&FREE) };
        let lock = &self.locks[lock_slot];
        let Lock { mode, grants, waitlist, extras, .. } = lock;

        let is_minimum_hold_over = self.opens_at(lock_slot).is_some_and(|opens| opens <= now);
        if waitlist.has_unserved_waiter() || is_minimum_hold_over {
            return View::Due;
        }

        let mut held = Vec::new();
        for slot in grants.iter(&self.grants).take(LOCK_PARTIES_SHOWN_MAX) {
            let grant = &self.grants[slot];
            if grant.deadline <= now || registry.is_session_over(grant.session(), now) {
                return View::Due;
            }
            describe_holder(registry, grant, *mode, now).write(&mut held);
        }

        let mut waiting = Vec::new();
        for slot in registry.waitlist_slots(waitlist).take(LOCK_PARTIES_SHOWN_MAX) {
            if registry.expired_wait_error(slot, now).is_some() {
                return View::Due;
            }
            describe_waiter(registry, registry.waiter(slot), now).write(&mut waiting);
        }

        let Permits { taken, permits } = lock.permits();
        state_answer(&LockState {
            holders: count(grants.len()),
            waiters: count(waitlist.len()),
            // A semaphore's total is reported only while some permits are taken.
            permits: if taken > 0 { permits } else { 0 },
            taken,
            closed_ms: self.opens_at(lock_slot).map_or(0, |opens| left_ms(opens, now)),
            value: extras.as_ref().map_or(&[], |extras| &extras.value),
            held: &held,
            line: &waiting,
        })
    }

    /// True if the named lock has a waiter.
    #[inline]
    pub(in crate::machine) fn has_waiters(&self, registry: &SessionRegistry, name: &[u8]) -> bool {
        // Without contention in the shard, the count saves the lookup.
        registry.lock_waiters() > 0
            && self.locks.find(name).is_some_and(|lock| !self.locks[lock].waitlist.is_empty())
    }

    /// Lists one page of locks or of waiters.
    pub(in crate::machine) fn list(
        &self,
        registry: &SessionRegistry,
        list: &LockList<'_>,
        at: ReadAt,
    ) -> View<'static> {
        let slots = match list.listed {
            LockFilter::Held | LockFilter::Awaited => self.locks.slots(),
            LockFilter::Waits => registry.waiter_slots(),
        };
        let limits = PageLimits {
            slots: LOCK_LIST_SLOTS_MAX,
            rows: list.rows_max,
            bytes: LOCK_LIST_BYTES_MAX,
        };

        let page = ListPage::read(list.cursor, at.tenure, slots, &limits, |slot, rows| {
            if let Some(row) = self.row_at(registry, list, slot, at.clock) {
                row.write(rows);
            }
        });
        page_answer(&page)
    }

    /// The name of a grant's lock.
    pub(in crate::machine) fn name_of_grant(&self, grant: u32) -> &[u8] {
        &self.locks[self.grants[grant].lock].name
    }

    /// Lists one page of an owner's grants. The cursor is a fencing token, so it stays valid after
    /// a leader change.
    pub(in crate::machine) fn list_owned(
        &self,
        registry: &SessionRegistry,
        list: &LockListOwned,
        now: Elapsed,
    ) -> View<'static> {
        let Some(owner) = registry.find_session(SessionId(list.owner)) else {
            return View::Refused(Code::OwnerUnknown);
        };

        // A page covers the owner's next grants and waiters, by fence or ticket, but lists only
        // the grants.
        let page = registry.owned_after(owner, list.cursor, OWNED_ROWS_MAX);

        let mut rows = Vec::new();
        for (_, owned) in &page {
            let Owned::Grant(slot) = *owned else { continue };
            let grant = &self.grants[slot];
            let lock = &self.locks[grant.lock];

            // Skip locks that a split has moved to another shard. Also skip a grant that no acquire
            // call has returned yet. The caller would conclude that it holds the lock, but the
            // grant lapses unless an acquire claims it.
            if registry.is_foreign_row(&lock.name) || !grant.is_claimed() {
                continue;
            }

            // The grant is overdue, so the read waits for the log entry that ends it.
            if grant.deadline <= now || registry.is_session_over(owner, now) {
                return View::Due;
            }

            let party = describe_holder(registry, grant, lock.mode, now);
            row_of(lock, party).write(&mut rows);
        }

        // Only a full page has a cursor, which is its last fence or ticket.
        let cursor = page.get(OWNED_ROWS_MAX - 1).map_or(NO_NEXT_PAGE, |(number, _)| *number);
        page_answer(&ListPage { cursor, restarted: false.into(), rows })
    }

    /// Builds the listing row for `slot`, if the slot is in use and matches the request's filters.
    /// The slot is a waiter's if waits are listed, and otherwise a lock's.
    fn row_at<'a>(
        &'a self,
        registry: &'a SessionRegistry,
        list: &LockList<'_>,
        slot: u32,
        now: Elapsed,
    ) -> Option<Row<'a>> {
        let (lock, party) = match list.listed {
            LockFilter::Waits => {
                let waiter = registry.waiter_at(slot)?;
                let Resource::Lock(lock) = waiter.resource else { return None };
                (&self.locks[lock], describe_waiter(registry, waiter, now))
            }
            LockFilter::Held | LockFilter::Awaited => {
                let lock = self.locks.get(slot)?;
                (lock, self.listed_holder(registry, lock, now)?)
            }
        };

        let is_any_owner_wanted = list.owner == 0;
        let matches_owner = is_any_owner_wanted || list.owner == party.owner;
        let matches_filter = match list.listed {
            LockFilter::Awaited => !lock.waitlist.is_empty(),
            LockFilter::Held | LockFilter::Waits => true,
        };
        let matches_name =
            lock.name.starts_with(list.prefix) && !registry.is_foreign_row(&lock.name);
        (matches_name && matches_owner && matches_filter).then(|| row_of(lock, party))
    }

    /// The holder that a listing shows for a lock: that of its oldest grant, or a placeholder while
    /// an ended grant's minimum hold time blocks the lock. Returns `None` for a row that exists
    /// only for its stored value, or for a waiter that has yet to be served.
    fn listed_holder<'a>(
        &'a self,
        registry: &SessionRegistry,
        lock: &Lock,
        now: Elapsed,
    ) -> Option<Party<'a>> {
        if let Some(oldest) = lock.grants.first() {
            return Some(describe_holder(registry, &self.grants[oldest], lock.mode, now));
        }

        let Closed { until, fence } = lock.extras.as_ref()?.closed?;
        Some(closed_placeholder(until, fence, now))
    }
}

/// The listing row that shows a lock with one of its holders or waiters.
fn row_of<'a>(lock: &'a Lock, party: Party<'a>) -> Row<'a> {
    let holders = count(lock.grants.len());
    let waiters = count(lock.waitlist.len());
    Row { name: &lock.name, holders, waiters, party }
}

fn page_answer(page: &ListPage) -> View<'static> {
    let mut body = Vec::new();
    LockRows { cursor: page.cursor, anew: page.restarted, rows: &page.rows }.encode(&mut body);
    View::Answer { kind: LockRows::KIND, body }
}

fn state_answer(state: &LockState<'_>) -> View<'static> {
    let mut body = Vec::new();
    state.encode(&mut body);
    View::Answer { kind: LockState::KIND, body }
}

/// Describes the holder of a grant.
fn describe_holder<'a>(
    registry: &SessionRegistry,
    grant: &'a Grant,
    mode: LockMode,
    now: Elapsed,
) -> Party<'a> {
    let (owner, transaction) = public_ids(registry, grant.owner());
    Party {
        owner,
        transaction,
        number: grant.fence(),
        since_ms: since_ms(grant.since, now),
        left_ms: left_ms(grant.deadline, now),
        // Show at least one acquire. A grant that no caller has received yet has a count of 0, and
        // clients would mistake its holder for a waiter.
        acquires: grant.count.max(1),
        weight: grant.weight,
        mode,
        note: grant.note(),
    }
}

/// Builds the placeholder holder that is listed for a released lock whose minimum hold time has not
/// ended yet.
fn closed_placeholder(opens: Elapsed, fence: u64, now: Elapsed) -> Party<'static> {
    Party {
        owner: 0,
        transaction: 0,
        number: fence,
        since_ms: 0,
        left_ms: left_ms(opens, now),
        acquires: 0,
        weight: 0,
        mode: LockMode::Exclusive,
        note: &[],
    }
}

/// Describes a waiter for a lock.
fn describe_waiter<'a>(registry: &SessionRegistry, waiter: &'a Waiter, now: Elapsed) -> Party<'a> {
    let (owner, transaction) = public_ids(registry, owner_of(waiter));
    let (mode, weight) = match waiter.wait.request {
        WaitRequest::Lock { claim, .. } => (claim.mode, claim.weight),
        WaitRequest::Upgrade { .. } => (LockMode::Exclusive, 0),
        WaitRequest::Pop { .. } | WaitRequest::Receive(_) => {
            unreachable!("a lock's waiters ask for the lock")
        }
    };

    Party {
        owner,
        transaction,
        number: waiter.ticket,
        since_ms: since_ms(waiter.wait.since, now),
        left_ms: left_ms(waiter.wait.deadline, now),
        acquires: 0,
        weight,
        mode,
        note: &waiter.wait.note,
    }
}

/// The ids under which an owner is shown to clients: a number derived from its secret session id,
/// and its transaction number.
fn public_ids(registry: &SessionRegistry, owner: Owner) -> (u64, u64) {
    (detail::owner(registry.session_id(owner.session).0), owner.transaction.id)
}

/// The milliseconds since `began`, rounded up; 0 if `began` is unknown.
pub(super) fn since_ms(began: Elapsed, now: Elapsed) -> u64 {
    if began == Elapsed::ZERO { 0 } else { millis_since(began, now) }
}

pub(super) fn count(rows: usize) -> u32 {
    u32::try_from(rows).expect("limits keep rows under 2^32")
}
