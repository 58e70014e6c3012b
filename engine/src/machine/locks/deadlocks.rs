//! Deadlock detection within one shard: cycles of transactions that hold locks and wait for each
//! other.
//!
//! # How it works
//!
//! - A cycle can close only when a holder begins to wait, or when a waiting transaction gets a
//!   grant. Such a transaction is a suspect, and is checked in the same entry
//!   ([`Locks::break_cycles`]). Other transactions cost nothing.
//! - A waiter counts as waiting for all holders of the lock. Even a shared waiter waits for shared
//!   holders, because it is queued behind an exclusive waiter that does.
//! - A waiter for a semaphore waits for no particular holder, because any of them may return the
//!   permits that it needs.
//! - A breadth-first search from the suspect finds the shortest cycle.
//! - The cycle's youngest transaction, by (start time, session, number), has its wait refused. It
//!   keeps its locks until its client releases them. If the suspect is not the youngest, it keeps
//!   waiting.
//!
//! # Invariants
//!
//! - Detection is part of applying a log entry, so every replica refuses the same wait.
//! - Only a transaction in a cycle is refused.
//!
//! Leaders find the cycles that cross shards or exceed [`CYCLE_VISITS_MAX`], and end a wait with an
//! entry (`apply/deadlocks.rs`).
//!
//! # Sources
//!
//! Rosenkrantz, Stearns, Lewis: System level concurrency control for distributed database systems,
//! 1978: the youngest yields.

use super::{FEW_GRANTS, Locks, owner_of};
use crate::ids::SessionId;
use crate::limits::CYCLE_VISITS_MAX;
use crate::machine::ApplyContext;
use crate::machine::collections::slab::List;
use crate::machine::sessions::{Owner, Resource, SessionRegistry, WaitRequest};
use crate::time::Elapsed;
use alloc::borrow::Cow;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Included};
use wire::Code;
use wire::detail::{self, Detail, Member};
use wire::message::LockMode;

/// An owner that the cycle search has reached: the search's starting owner waits for it, directly
/// or transitively.
struct Reached {
    owner: Owner,
    /// The edge by which the search reached this owner; `None` for the starting owner.
    edge: Option<Edge>,
}

/// A wait that the cycle search has followed.
#[derive(Clone, Copy)]
struct Edge {
    /// The wait's slot.
    wait: u32,
    /// The index of the wait's owner in the list of reached owners.
    from: usize,
}

impl Locks {
    /// Queues an owner for the deadlock check if it both holds and awaits locks, and so may have
    /// completed a cycle.
    #[inline]
    pub(super) fn queue_deadlock_check(&mut self, registry: &SessionRegistry, owner: Owner) {
        if owner.transaction.is_tracked() && registry.holds_and_waits(owner) {
            self.suspects.push(owner);
        }
    }

    /// Breaks the deadlock cycles that the current log entry has created.
    #[inline]
    pub(in crate::machine) fn break_cycles(
        &mut self,
        registry: &mut SessionRegistry,
        context: &mut ApplyContext<'_>,
    ) {
        if !self.suspects.is_empty() {
            self.check_suspects(registry, context);
        }
    }

    #[cold]
    fn check_suspects(&mut self, registry: &mut SessionRegistry, context: &mut ApplyContext<'_>) {
        let mut budget = CYCLE_VISITS_MAX;
        // `suspects` can grow during this loop: refusing a wait may grant the lock to other
        // waiters, which must then be checked for cycles too.
        while let Some(owner) = self.suspects.pop() {
            while let Some(cycle) = self.find_cycle(registry, owner, &mut budget) {
                self.refuse_youngest(registry, cycle, context);
            }
        }
    }

    /// Finds the shortest deadlock cycle through a transaction. Each returned wait is blocked by
    /// the owner of the next wait. Each holder that is visited takes 1 from `budget`, and the
    /// search gives up with `None` when that runs out.
    fn find_cycle(
        &self,
        registry: &SessionRegistry,
        start: Owner,
        budget: &mut u32,
    ) -> Option<Vec<u32>> {
        let mut seen = BTreeSet::from([start.key()]);
        let mut reached = Vec::from([Reached { owner: start, edge: None }]);

        // `reached` is also the queue of the breadth-first search, which continues at `front`.
        let mut front = 0;
        while front < reached.len() {
            let owner = reached[front].owner;
            for wait in registry.tracked_waits_of(owner).iter().copied() {
                for holder in self.all_blocking_holders(registry, wait) {
                    *budget = budget.checked_sub(1)?;
                    if holder.is(start) {
                        return Some(path_to(&reached, front, wait));
                    }

                    // A holder that waits for nothing cannot be in a cycle.
                    if registry.tracked_waits_of(holder).is_empty() {
                        continue;
                    }
                    let is_new = seen.insert(holder.key());
                    if is_new {
                        let edge = Some(Edge { wait, from: front });
                        reached.push(Reached { owner: holder, edge });
                    }
                }
            }
            front += 1;
        }
        None
    }

    /// Returns the holders that block a wait, excluding the owner that is waiting.
    fn all_blocking_holders(
        &self,
        registry: &SessionRegistry,
        wait: u32,
    ) -> impl Iterator<Item = Owner> {
        let own = owner_of(registry.waiter(wait));
        let for_all = self.is_blocked_by_all_holders(registry, wait);
        let first = self.locks[lock_of(registry, wait)].grants.first().filter(|_| for_all);
        let holders = List::iter_from(first, &self.grants).map(|grant| self.grants[grant].owner());
        holders.filter(move |holder| !holder.is(own))
    }

    /// True if this wait cannot be granted until every current holder has released the lock.
    /// Returns false in two cases:
    ///
    /// - The wait is for semaphore permits, which any one holder may return.
    /// - From `Level::LOCK_FIXES` on: the lock's first waiter can already be granted, or has
    ///   expired. The next log entries will advance the waitlist, and may grant this wait too.
    fn is_blocked_by_all_holders(&self, registry: &SessionRegistry, wait: u32) -> bool {
        let waitlist = &self.locks[lock_of(registry, wait)].waitlist;
        let moves =
            waitlist.has_unserved_waiter() || registry.first_is_over(waitlist, registry.clock());
        if moves && registry.rules().lock_fixes {
            return false;
        }

        let request = registry.waiter(wait).wait.request;
        let counted =
            matches!(request, WaitRequest::Lock { claim, .. } if claim.mode == LockMode::Counted);
        !counted || self.locks[lock_of(registry, wait)].mode != LockMode::Counted
    }

    fn refuse_youngest(
        &mut self,
        registry: &mut SessionRegistry,
        mut cycle: Vec<u32>,
        context: &mut ApplyContext<'_>,
    ) {
        let youngest = (0..cycle.len()).max_by_key(|at| age(registry, cycle[*at]));
        cycle.rotate_left(youngest.expect("a cycle has members"));
        let members = cycle.iter().map(|wait| member(registry, *wait)).collect();
        self.refuse_deadlocked(registry, cycle[0], Detail::cycle(members), context);
    }

    /// Breaks a deadlock cycle by refusing one of its waits.
    pub(in crate::machine) fn refuse_deadlocked(
        &mut self,
        registry: &mut SessionRegistry,
        wait: u32,
        cycle: Detail<'static>,
        context: &mut ApplyContext<'_>,
    ) {
        registry.note_deadlock(&cycle);
        let outcome = registry.refused_for(Code::Deadlock, cycle);

        let lock = lock_of(registry, wait);
        registry.end_wait(self.waitlist(lock), wait, outcome, context);
        self.deadlocks += 1;
        self.serve_waiters(registry, lock, context);
    }
}

// ---- Queries for cross-shard deadlock detection ----

impl Locks {
    /// The start time of the oldest grant of the awaited lock; [`Elapsed::MAX`] if the lock has no
    /// holder.
    pub(in crate::machine) fn oldest_grant_time(
        &self,
        registry: &SessionRegistry,
        wait: u32,
    ) -> Elapsed {
        let oldest = self.locks[lock_of(registry, wait)].grants.first();
        oldest.map_or(Elapsed::MAX, |oldest| self.grants[oldest].since)
    }

    /// Returns the fencing token of `owner`'s grant, if that grant blocks `wait`.
    pub(in crate::machine) fn blocking_fence(
        &self,
        registry: &SessionRegistry,
        wait: u32,
        owner: Owner,
    ) -> Option<u64> {
        let blocks = self.is_blocked_by_all_holders(registry, wait)
            && !owner.is(owner_of(registry.waiter(wait)));
        let held = self.grant_of(lock_of(registry, wait), owner).filter(|_| blocks);
        held.map(|grant| self.grants[grant].fence())
    }

    /// The owners that block a wait, with their fences. A lock with more holders than both `most`
    /// and [`FEW_GRANTS`] is paged: only the next `most` after `cursor` are returned. The cursor is
    /// the [`Owner::key`] of the last holder that was returned, and advances round-robin.
    pub(in crate::machine) fn blocking_holders(
        &self,
        registry: &SessionRegistry,
        wait: u32,
        cursor: &mut (u32, u64),
        most: usize,
    ) -> Vec<(Owner, u64)> {
        // A wait that can be granted without every holder releasing is no edge of a deadlock cycle.
        if !self.is_blocked_by_all_holders(registry, wait) {
            return Vec::new();
        }

        let lock = lock_of(registry, wait);
        let waiting_owner = owner_of(registry.waiter(wait));
        let grants = &self.locks[lock].grants;

        // Paging needs the grant index, which omits a lock with few grants.
        let is_paged = grants.len() > most.max(FEW_GRANTS);
        let slots: Vec<u32> = if is_paged {
            self.next_page_of_grants(lock, cursor, most)
        } else {
            grants.iter(&self.grants).collect()
        };

        // An owner that waits to upgrade is a holder too, but does not block itself.
        let holders =
            slots.iter().map(|slot| (self.grants[*slot].owner(), self.grants[*slot].fence()));
        holders.filter(|(holder, _)| !holder.is(waiting_owner)).collect()
    }

    /// Returns the slots of up to `most` grants of an indexed lock, and moves `cursor` to the owner
    /// of the last one. The page starts after the owner whose key is `cursor`, and wraps around to
    /// the lock's first owner.
    fn next_page_of_grants(&self, lock: u32, cursor: &mut (u32, u64), most: usize) -> Vec<u32> {
        let first = (lock, (0, 0));
        let last = (lock, (u32::MAX, u64::MAX));
        let after_cursor = self.grant_index.range((Excluded((lock, *cursor)), Included(last)));
        let up_to_cursor = self.grant_index.range(first..=(lock, *cursor));
        let slots: Vec<u32> =
            after_cursor.chain(up_to_cursor).map(|(_, slot)| *slot).take(most).collect();

        if let Some(slot) = slots.last() {
            *cursor = self.grants[*slot].owner().key();
        }
        slots
    }
}

/// Rebuilds the cycle that the search found, as a list of waiter slots: the waits that lead from
/// the search's starting owner to `reached[last]`, and then `wait`, which closes the cycle.
fn path_to(reached: &[Reached], last: usize, wait: u32) -> Vec<u32> {
    let mut path = Vec::from([wait]);
    let mut at = last;
    while let Some(Edge { wait, from }) = reached[at].edge {
        path.push(wait);
        at = from;
    }
    path.reverse();
    path
}

/// The lock that a transaction waits for.
fn lock_of(registry: &SessionRegistry, wait: u32) -> u32 {
    match registry.waiter(wait).resource {
        Resource::Lock(lock) => lock,
        Resource::Queue(_) => unreachable!("transactions wait for locks"),
    }
}

/// A key that orders waits by their transaction's age. The youngest transaction has the greatest
/// key.
fn age(registry: &SessionRegistry, wait: u32) -> (u64, SessionId, u64) {
    let Owner { session, transaction } = owner_of(registry.waiter(wait));
    (transaction.begun_ms, registry.session_id(session), transaction.id)
}

fn member(registry: &SessionRegistry, wait: u32) -> Member<'static> {
    let row = registry.waiter(wait);
    member_of(registry, owner_of(row), &row.wait.name)
}

/// Describes an owner and the lock that it awaits, for a deadlock report.
pub(super) fn member_of(registry: &SessionRegistry, owner: Owner, lock: &[u8]) -> Member<'static> {
    let Owner { session, transaction } = owner;
    Member {
        owner: detail::owner(registry.session_id(session).0),
        transaction: transaction.id,
        lock: Cow::Owned(lock.to_vec()),
    }
}
