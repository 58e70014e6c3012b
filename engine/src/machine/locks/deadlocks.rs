//! Deadlock detection within one shard: cycles of transactions that hold locks and wait for each other.
//!
//! # How it works
//!
//! - A cycle can close only when a holder begins to wait, or when a waiting transaction gets a grant. Such a transaction is a suspect,
//!   and is checked in the same entry ([`Locks::break_circles`]). Other transactions cost nothing.
//! - A waiter waits for all holders of the lock, because the waiters ahead of it need them to leave too.
//! - A waiter for a semaphore waits for no particular holder, because any of them may return the permits that it needs.
//! - A breadth-first search from the suspect finds the shortest cycle.
//! - The youngest member, by (start time, session, number), is refused. It keeps its locks until its client releases them. The suspect
//!   may be another member, and then keeps waiting.
//!
//! # Invariants
//!
//! - The verdict is part of the entry: every replica reaches it, from the state at that moment.
//! - Only a transaction in a cycle is refused.
//!
//! Leaders find the cycles that cross shards or exceed [`CIRCLE_LOOKS_MAX`], and end a wait with an entry (`apply/deadlocks.rs`).
//!
//! # Sources
//!
//! Rosenkrantz, Stearns, Lewis: System level concurrency control for distributed database systems, 1978: the youngest yields.

use super::{FEW_GRANTS, Locks, owner_of};
use crate::ids::SessionId;
use crate::level::Level;
use crate::limits::CIRCLE_LOOKS_MAX;
use crate::machine::Turn;
use crate::machine::collections::slab::List;
use crate::machine::sessions::{Ask, Ledger, Owner, Resource};
use crate::mutant::{self, Mutant};
use crate::time::Elapsed;
use alloc::borrow::Cow;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Included};
use wire::Code;
use wire::detail::{self, Detail, Member};
use wire::message::LockMode;

/// Somebody who is waited for, directly or by way of others.
struct Reached {
    owner: Owner,
    /// The wait that led here, a slot, and whose it is, by its place among those reached.
    by: Option<(u32, usize)>,
}

impl Locks {
    /// Notes somebody who may have closed a circle.
    #[inline]
    pub(super) fn suspect(&mut self, ledger: &Ledger, owner: Owner) {
        if owner.transaction.is_tracked() && ledger.holds_and_waits(owner) && breaks_circles() {
            self.suspects.push(owner);
        }
    }

    /// Breaks the circles that the entry closed.
    #[inline]
    pub(in crate::machine) fn break_circles(&mut self, ledger: &mut Ledger, turn: &mut Turn<'_>) {
        if !self.suspects.is_empty() {
            self.look_at_suspects(ledger, turn);
        }
    }

    #[cold]
    fn look_at_suspects(&mut self, ledger: &mut Ledger, turn: &mut Turn<'_>) {
        let mut looks = CIRCLE_LOOKS_MAX;
        // To refuse somebody may let others in, who are suspects then.
        while let Some(owner) = self.suspects.pop() {
            while let Some(circle) = self.find_circle(ledger, owner, &mut looks) {
                self.refuse_youngest(ledger, circle, turn);
            }
        }
    }

    /// The shortest circle through a transaction: the waits that it is made of, each for the owner of the next.
    fn find_circle(&self, ledger: &Ledger, start: Owner, looks: &mut u32) -> Option<Vec<u32>> {
        let mut seen = BTreeSet::from([start.key()]);
        let mut reached = Vec::from([Reached { owner: start, by: None }]);
        let mut at = 0;
        while at < reached.len() {
            let owner = reached[at].owner;
            for wait in ledger.waits_in(owner).iter().copied() {
                for holder in self.waited_for(ledger, wait) {
                    *looks = looks.checked_sub(1)?;
                    if closes(holder, start) {
                        return Some(way_to(&reached, at, wait));
                    }
                    if !ledger.waits_in(holder).is_empty() && seen.insert(holder.key()) {
                        reached.push(Reached { owner: holder, by: Some((wait, at)) });
                    }
                }
            }
            at += 1;
        }
        None
    }

    /// Who holds the lock that a wait is for, but for the one who waits.
    fn waited_for(&self, ledger: &Ledger, wait: u32) -> impl Iterator<Item = Owner> {
        let (own, for_all) = (owner_of(ledger.waiter(wait)), self.is_for_all(ledger, wait));
        let first = self.locks[lock_of(ledger, wait)].grants.first().filter(|_| for_all);
        let holders = List::iter_from(first, &self.grants).map(|grant| self.grants[grant].owner());
        holders.filter(move |holder| !holder.is(own))
    }

    /// Whether a wait is for each of those who hold its lock. Permits may come back from any of their holders. And whoever
    /// stands behind somebody who is being let in, or has left, may be let in itself with the next entries.
    fn is_for_all(&self, ledger: &Ledger, wait: u32) -> bool {
        let waitlist = &self.locks[lock_of(ledger, wait)].waitlist;
        let moves = waitlist.unserved() > 0 || ledger.first_is_over(waitlist, ledger.clock());
        if moves && ledger.level() >= Level::MENDED {
            return false;
        }
        let ask = ledger.waiter(wait).wait.ask;
        let counted = matches!(ask, Ask::Lock { claim, .. } if claim.mode == LockMode::Counted);
        !counted || self.locks[lock_of(ledger, wait)].mode != LockMode::Counted
    }

    fn refuse_youngest(&mut self, ledger: &mut Ledger, mut circle: Vec<u32>, turn: &mut Turn<'_>) {
        let youngest = (0..circle.len()).max_by_key(|at| age(ledger, circle[*at]));
        circle.rotate_left(youngest.expect("a circle has members"));
        let members = circle.iter().map(|wait| member(ledger, *wait)).collect();
        self.refuse_for(ledger, circle[0], Detail::circle(members), turn);
    }

    /// Ends a wait that is a part of a circle.
    pub(in crate::machine) fn refuse_for(
        &mut self,
        ledger: &mut Ledger,
        wait: u32,
        circle: Detail<'static>,
        turn: &mut Turn<'_>,
    ) {
        ledger.note_deadlock(&circle);
        let outcome = ledger.refused_for(Code::Deadlock, circle);
        let lock = lock_of(ledger, wait);
        ledger.end_wait(self.waitlist(lock), wait, outcome, turn);
        self.deadlocks += 1;
        self.advance(ledger, lock, turn);
    }
}

// ---- What is asked for circles over several shards ----

impl Locks {
    /// When that grant was given for whose end a wait has waited longest; [`Elapsed::MAX`] = nobody holds the lock now.
    pub(in crate::machine) fn kept_since(&self, ledger: &Ledger, wait: u32) -> Elapsed {
        let oldest = self.locks[lock_of(ledger, wait)].grants.first();
        oldest.map_or(Elapsed::MAX, |oldest| self.grants[oldest].since)
    }

    /// The fence by which an owner keeps a wait waiting, if it does.
    pub(in crate::machine) fn fence_against(
        &self,
        ledger: &Ledger,
        wait: u32,
        owner: Owner,
    ) -> Option<u64> {
        let keeps = self.is_for_all(ledger, wait) && !owner.is(owner_of(ledger.waiter(wait)));
        let held = self.grant_of(lock_of(ledger, wait), owner).filter(|_| keeps);
        held.map(|grant| self.grants[grant].fence())
    }

    /// Who keeps a wait waiting, and by which fence. Of a lock that more hold than `most` so many are looked at: those whose
    /// turn it is, which moves on.
    pub(in crate::machine) fn holders_against(
        &self,
        ledger: &Ledger,
        wait: u32,
        turn: &mut (u32, u64),
        most: usize,
    ) -> Vec<(Owner, u64)> {
        if !self.is_for_all(ledger, wait) {
            return Vec::new();
        }
        let (lock, own) = (lock_of(ledger, wait), owner_of(ledger.waiter(wait)));
        let grants = &self.locks[lock].grants;
        let slots: Vec<u32> = if grants.len() <= most.max(FEW_GRANTS) {
            grants.iter(&self.grants).collect()
        } else {
            let (first, last) = ((lock, (0, 0)), (lock, (u32::MAX, u64::MAX)));
            let behind = self.crowded.range((Excluded((lock, *turn)), Included(last)));
            let before = self.crowded.range(first..=(lock, *turn));
            let slots: Vec<u32> = behind.chain(before).map(|(_, slot)| *slot).take(most).collect();
            *turn = slots.last().map_or(*turn, |slot| self.grants[*slot].owner().key());
            slots
        };
        let holders =
            slots.iter().map(|slot| (self.grants[*slot].owner(), self.grants[*slot].fence()));
        holders.filter(|(owner, _)| !owner.is(own)).collect()
    }
}

/// The waits from the first one reached to the one at `last`, and `wait`, which is that one's.
fn way_to(reached: &[Reached], last: usize, wait: u32) -> Vec<u32> {
    let mut way = Vec::from([wait]);
    let mut at = last;
    while let Some((wait, from)) = reached[at].by {
        way.push(wait);
        at = from;
    }
    way.reverse();
    way
}

/// A way is a circle when it comes back to where it began.
fn closes(holder: Owner, start: Owner) -> bool {
    holder.is(start) || mutant::on(Mutant::AnyWayIsACircle)
}

/// Transactions that wait for each other do not wait for ever.
fn breaks_circles() -> bool {
    !mutant::on(Mutant::CirclesStay)
}

/// The lock that a transaction waits for.
fn lock_of(ledger: &Ledger, wait: u32) -> u32 {
    match ledger.waiter(wait).resource {
        Resource::Lock(lock) => lock,
        Resource::Queue(_) => unreachable!("transactions wait for locks"),
    }
}

/// Of a wait's transaction: the greatest is the youngest.
fn age(ledger: &Ledger, wait: u32) -> (u64, SessionId, u64) {
    let Owner { session, transaction } = owner_of(ledger.waiter(wait));
    let begun_ms = match mutant::on(Mutant::OldestYields) {
        true => u64::MAX - transaction.begun_ms,
        false => transaction.begun_ms,
    };
    (begun_ms, ledger.session_id(session), transaction.id)
}

fn member(ledger: &Ledger, wait: u32) -> Member<'static> {
    let row = ledger.waiter(wait);
    member_of(ledger, owner_of(row), &row.wait.name)
}

/// An owner that waits for a lock, as a report of a deadlock shows it.
pub(super) fn member_of(ledger: &Ledger, owner: Owner, lock: &[u8]) -> Member<'static> {
    let Owner { session, transaction } = owner;
    Member {
        owner: detail::owner(ledger.session_id(session).0),
        transaction: transaction.id,
        lock: Cow::Owned(lock.to_vec()),
    }
}
