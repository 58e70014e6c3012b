//! What reads show of locks: who holds one and who waits for it, and which there are.
//!
//! # How it works
//!
//! - A look at one lock shows its oldest grants and the first of its line, and says how many there are of each. What is
//!   over by the reader's clock is never shown: the read waits for the entry that ends it.
//! - A list walks the rows by their slots (`machine/pagination.rs`), so many a page, and shows each as the last entry left it.
//!
//! # Invariants
//!
//! - A page costs no more than its limits say, however many locks there are.
//! - No session's id is shown: who knows it can act for it.

use super::permits::Permits;
use super::{Grant, Lock, Locks, owner_of};
use crate::ids::SessionId;
use crate::limits::{LOCK_LIST_BYTES_MAX, LOCK_LIST_SLOTS_MAX, LOCK_PARTIES_SHOWN_MAX};
use crate::machine::pagination::{ListPage, PageLimits};
use crate::machine::sessions::{
    Ask, Ledger, Owned, Owner, Resource, Waiter, left_ms, millis_since,
};
use crate::machine::{ReadAsk, ReadAt, View};
use crate::mutant::{self, Mutant};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::locks::{Party, Row};
use wire::message::{Listed, LockList, LockListOwned, LockMode, LockRequest, LockRows, LockState};
use wire::{Code, Request, detail};

/// The most rows in a page of an owner's grants.
const OWNED_ROWS_MAX: usize = 256;

/// A lock that nobody knows.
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
    /// What a read of locks shows.
    pub(in crate::machine) fn look(
        &self,
        ledger: &Ledger,
        ask: ReadAsk<'_>,
        at: ReadAt,
    ) -> View<'static> {
        match Request::read(ask.kind, ask.body) {
            Ok(Request::Lock(LockRequest::LockShow(it))) => self.show(ledger, it.name, at.clock),
            Ok(Request::Lock(LockRequest::LockList(it))) => self.list(ledger, &it, at),
            Ok(Request::Lock(LockRequest::LockListOwned(it))) => {
                self.list_owned(ledger, &it, at.clock)
            }
            Ok(Request::Lock(LockRequest::LockJournal(it))) => ledger.look_back(&it, at.clock),
            _ => View::Refused(Code::UnknownKind),
        }
    }

    /// A lock, who holds it and who waits for it.
    fn show(&self, ledger: &Ledger, name: &[u8], now: Elapsed) -> View<'static> {
        let (mut held, mut line) = (Vec::new(), Vec::new());
        let mut state = FREE;
        if let Some(slot) = self.locks.find(name) {
            let lock = &self.locks[slot];
            let Lock { mode, grants, waitlist, remains, .. } = lock;
            if waitlist.unserved() > 0 || self.opens_at(slot).is_some_and(|opens| opens <= now) {
                return View::Due;
            }
            for slot in grants.iter(&self.grants).take(holders_shown()) {
                let grant = &self.grants[slot];
                if grant.deadline <= now || ledger.is_session_over(grant.session(), now) {
                    return View::Due;
                }
                held_by(ledger, grant, *mode, now).write(&mut held);
            }
            for slot in ledger.line(waitlist).skip(served_next()).take(LOCK_PARTIES_SHOWN_MAX) {
                if ledger.wait_is_over(slot, now).is_some() {
                    return View::Due;
                }
                awaited_by(ledger, ledger.waiter(slot), now).write(&mut line);
            }
            let Permits { taken, permits } = lock.permits();
            state = LockState {
                holders: count(grants.len()),
                waiters: count(waitlist.len()),
                permits: if taken > 0 { permits } else { 0 },
                taken,
                closed_ms: self.opens_at(slot).map_or(0, |opens| left_ms(opens, now)),
                value: remains.as_ref().map_or(&[], |remains| &remains.value),
                ..FREE
            };
        }
        let mut body = Vec::new();
        LockState { held: &held, line: &line, ..state }.encode(&mut body);
        View::Answer { kind: LockState::KIND, body }
    }

    /// A page of what is there.
    fn list(&self, ledger: &Ledger, list: &LockList<'_>, at: ReadAt) -> View<'static> {
        let slots = match list.listed {
            Listed::Held | Listed::Awaited => self.locks.slots(),
            Listed::Waits => ledger.waiter_slots(),
        };
        let (rows, bytes) = (list.rows_max, LOCK_LIST_BYTES_MAX);
        let limits = PageLimits { slots: LOCK_LIST_SLOTS_MAX, rows, bytes };
        let from = (list.cursor, at.tenure);
        let ListPage { cursor, anew, rows } = ListPage::read(from, slots, &limits, |slot, rows| {
            if let Some(row) = self.row_at(ledger, list, slot, at.clock) {
                row.write(rows);
            }
        });
        let mut body = Vec::new();
        LockRows { cursor, anew, rows: &rows }.encode(&mut body);
        View::Answer { kind: LockRows::KIND, body }
    }

    /// A page of an owner's grants. Its cursor is a fencing token, so it survives a leader change.
    fn list_owned(&self, ledger: &Ledger, list: &LockListOwned, now: Elapsed) -> View<'static> {
        let Some(owner) = ledger.find_session(SessionId(list.owner)) else {
            return View::Refused(Code::OwnerUnknown);
        };
        let (owned, mut rows) =
            (ledger.owned_after(owner, list.cursor, OWNED_ROWS_MAX), Vec::new());
        for (_, thing) in &owned {
            let Owned::Grant(slot) = *thing else { continue };
            let (grant, lock) = (&self.grants[slot], &self.locks[self.grants[slot].lock]);
            // A caller may rely on a listed grant, and a read cannot claim one.
            if ledger.is_foreign_row(&lock.name) || !grant.is_claimed() {
                continue;
            }
            if grant.deadline <= now || ledger.is_session_over(owner, now) {
                return View::Due;
            }
            let (holders, waiters) = (count(lock.grants.len()), count(lock.waitlist.len()));
            let party = held_by(ledger, grant, lock.mode, now);
            Row { name: &lock.name, holders, waiters, party }.write(&mut rows);
        }
        let cursor = owned.get(OWNED_ROWS_MAX - 1).map_or(0, |(number, _)| *number);
        let mut body = Vec::new();
        LockRows { cursor, anew: 0, rows: &rows }.encode(&mut body);
        View::Answer { kind: LockRows::KIND, body }
    }

    /// What a list says of a slot, if it is to say something.
    fn row_at<'a>(
        &'a self,
        ledger: &'a Ledger,
        list: &LockList<'_>,
        slot: u32,
        now: Elapsed,
    ) -> Option<Row<'a>> {
        let (lock, party) = match list.listed {
            Listed::Waits => {
                let waiter = ledger.waiter_at(slot)?;
                let Resource::Lock(lock) = waiter.resource else { return None };
                (&self.locks[lock], awaited_by(ledger, waiter, now))
            }
            Listed::Held | Listed::Awaited => {
                let lock = self.locks.get(slot)?;
                let party = match lock.grants.first() {
                    Some(oldest) => held_by(ledger, &self.grants[oldest], lock.mode, now),
                    // Else only its value is left, or who is next was not served yet.
                    None => kept_closed(lock.remains.as_ref()?.closed?, now),
                };
                (lock, party)
            }
        };
        let is_wanted = lock.name.starts_with(list.prefix)
            && !ledger.is_foreign_row(&lock.name)
            && (list.owner == 0 || list.owner == party.owner)
            && (list.listed != Listed::Awaited || !lock.waitlist.is_empty());
        let (holders, waiters) = (count(lock.grants.len()), count(lock.waitlist.len()));
        is_wanted.then_some(Row { name: &lock.name, holders, waiters, party })
    }
}

/// Who holds a lock.
fn held_by<'a>(ledger: &Ledger, grant: &'a Grant, mode: LockMode, now: Elapsed) -> Party<'a> {
    let (owner, transaction) = said_of(ledger, grant.owner());
    Party {
        owner,
        transaction,
        number: grant.fence(),
        since_ms: since_ms(grant.since, now),
        left_ms: left_ms(grant.deadline, now),
        // A provisional grant is shown as a holder with a lease, because clients take 0 for a waiter.
        acquires: grant.count.max(1),
        weight: grant.weight,
        mode,
        note: grant.note(),
    }
}

/// Nobody, since a lock is kept from others after its grant.
fn kept_closed((opens, fence): (Elapsed, u64), now: Elapsed) -> Party<'static> {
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

/// Who waits for a lock.
fn awaited_by<'a>(ledger: &Ledger, waiter: &'a Waiter, now: Elapsed) -> Party<'a> {
    let (owner, transaction) = said_of(ledger, owner_of(waiter));
    let (mode, weight) = match waiter.wait.ask {
        Ask::Lock { claim, .. } => (claim.mode, claim.weight),
        Ask::Upgrade { .. } => (LockMode::Exclusive, 0),
        Ask::Pop { .. } | Ask::Receive(_) => unreachable!("a lock's waiters ask for the lock"),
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

/// The numbers that stand for somebody.
fn said_of(ledger: &Ledger, owner: Owner) -> (u64, u64) {
    (detail::owner(ledger.session_id(owner.session).0), owner.transaction.id)
}

/// How long ago something began, in milliseconds begun; 0 = not known.
pub(super) fn since_ms(began: Elapsed, now: Elapsed) -> u64 {
    if began == Elapsed::ZERO { 0 } else { millis_since(began, now) }
}

pub(super) fn count(rows: usize) -> u32 {
    u32::try_from(rows).expect("limits keep rows under 2^32")
}

// ---- The rules, each of which a bug may be planted in ----

/// All who hold a lock are shown, as far as there is room.
fn holders_shown() -> usize {
    if mutant::on(Mutant::OneHolderShown) { 1 } else { LOCK_PARTIES_SHOWN_MAX }
}

/// Of those who wait the next one to be served is shown first.
fn served_next() -> usize {
    usize::from(mutant::on(Mutant::NextIsNotShown))
}
