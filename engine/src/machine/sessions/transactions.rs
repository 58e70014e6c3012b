//! An index of the locks that each transaction holds and awaits in this shard, for deadlock
//! detection.
//!
//! Only a transaction that may hold several locks has a row. A single-lock transaction cannot be in
//! a cycle, and costs nothing here. The index is derived from the grants and waiters, so snapshots
//! omit it.

use super::SessionRegistry;
use super::waiters::WaitRequest;
use crate::limits::TRANSACTION_WAITS_MAX;
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::vec::Vec;
use core::ops::Bound;

/// A lock transaction, as its client identifies it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::machine) struct Transaction {
    /// The start time by the client's clock, in milliseconds; 0 if the transaction holds at most
    /// one lock.
    pub(in crate::machine) begun_ms: u64,
    /// The transaction's number within its session.
    pub(in crate::machine) id: u64,
}

impl Transaction {
    /// No transaction: the session itself is the owner.
    pub(in crate::machine) const NONE: Transaction = Transaction { begun_ms: 0, id: 0 };

    /// True if the transaction may hold several locks, and so is tracked for deadlock detection.
    pub(in crate::machine) fn is_tracked(self) -> bool {
        self.begun_ms > 0
    }
}

/// The owner of a grant or a lock wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) struct Owner {
    /// The session's slot.
    pub(in crate::machine) session: u32,
    pub(in crate::machine) transaction: Transaction,
}

impl Owner {
    /// The owner's identity: its session's slot and its transaction's number.
    #[inline]
    pub(in crate::machine) fn key(self) -> (u32, u64) {
        (self.session, self.transaction.id)
    }

    /// True if both are the same owner, ignoring their start times.
    #[inline]
    pub(in crate::machine) fn is(self, other: Owner) -> bool {
        self.key() == other.key()
    }
}

/// The grants and waits of tracked transactions, by session slot and transaction number.
pub(super) type Transactions = BTreeMap<(u32, u64), TransactionActivity>;

/// The waits of untracked transactions, as (session slot, transaction number, waiter slot).
pub(super) type UntrackedWaits = BTreeMap<(u32, u64, u32), ()>;

/// The grants and waits of one tracked transaction.
#[derive(Default)]
pub(super) struct TransactionActivity {
    /// The number of grants.
    pub(super) grants: u32,
    /// The slots of the waits, oldest first.
    pub(super) waits: Vec<u32>,
}

impl SessionRegistry {
    /// Counts a new grant, if its transaction is tracked.
    #[inline]
    pub(in crate::machine) fn count_transaction_grant(&mut self, owner: Owner) {
        if owner.transaction.is_tracked() {
            self.transactions.entry(owner.key()).or_default().grants += 1;
        }
    }

    /// Removes an ended grant from its transaction's count.
    #[inline]
    pub(in crate::machine) fn uncount_transaction_grant(&mut self, owner: Owner) {
        if owner.transaction.is_tracked() {
            self.change_activity(owner, |activity| activity.grants -= 1);
        }
    }

    /// Adds a new wait to the index of waits by transaction. Does nothing for a wait outside a
    /// transaction.
    #[inline]
    pub(super) fn index_transaction_wait(
        &mut self,
        session: u32,
        request: WaitRequest,
        ticket: u64,
        waiter: u32,
    ) {
        let Some(owner) = request.owner(session) else { return };

        if owner.transaction.is_tracked() {
            self.transactions.entry(owner.key()).or_default().waits.push(waiter);
            self.tracked_waits.insert(ticket, waiter);
        } else if owner.transaction != Transaction::NONE {
            let (session, number) = owner.key();
            let before = self.untracked_waits.insert((session, number, waiter), ());
            assert!(before.is_none(), "a wait begins once");
        }
    }

    /// Removes an ended wait from the index of waits by transaction.
    #[inline]
    pub(super) fn unindex_transaction_wait(
        &mut self,
        session: u32,
        request: WaitRequest,
        ticket: u64,
        waiter: u32,
    ) {
        let Some(owner) = request.owner(session) else { return };

        if owner.transaction.is_tracked() {
            self.change_activity(owner, |activity| activity.waits.retain(|slot| *slot != waiter));
            self.tracked_waits.remove(&ticket);
        } else if owner.transaction != Transaction::NONE {
            let (session, number) = owner.key();
            let was = self.untracked_waits.remove(&(session, number, waiter));
            assert!(was.is_some(), "a wait that ends had begun");
        }
    }

    fn change_activity(&mut self, owner: Owner, change: impl FnOnce(&mut TransactionActivity)) {
        let Entry::Occupied(mut row) = self.transactions.entry(owner.key()) else {
            unreachable!("a transaction that has something has a row");
        };

        change(row.get_mut());
        if row.get().grants == 0 && row.get().waits.is_empty() {
            row.remove();
        }
    }

    /// True if a transaction has both a grant and a wait. Only then can it be in a deadlock cycle.
    #[inline]
    pub(in crate::machine) fn holds_and_waits(&self, owner: Owner) -> bool {
        let activity = self.transactions.get(&owner.key());
        activity.is_some_and(|activity| activity.grants > 0 && !activity.waits.is_empty())
    }

    /// The slots of a tracked transaction's waits, oldest first. Empty once its session has ended.
    pub(in crate::machine) fn tracked_waits_of(&self, owner: Owner) -> &[u32] {
        match self.transactions.get(&owner.key()) {
            Some(activity) if !self.has_ended(owner.session) => &activity.waits,
            _ => &[],
        }
    }

    /// True if a transaction has `TRANSACTION_WAITS_MAX` waiting calls. Granting a lock to a
    /// transaction iterates over all its waits, so the limit bounds the cost of a grant.
    pub(in crate::machine) fn is_at_wait_limit(&self, owner: Owner) -> bool {
        let (session, number) = owner.key();
        let untracked =
            self.untracked_waits.range((session, number, 0)..=(session, number, u32::MAX));
        let untracked = untracked.take(TRANSACTION_WAITS_MAX);

        self.tracked_waits_of(owner).len() + untracked.count() >= TRANSACTION_WAITS_MAX
    }

    /// The slots of all of an owner's waits, oldest first.
    pub(in crate::machine) fn waits_of_owner(&self, owner: Owner) -> Vec<u32> {
        if owner.transaction == Transaction::NONE {
            return self.waits_of(owner.session);
        }

        let (session, number) = owner.key();
        let untracked =
            self.untracked_waits.range((session, number, 0)..=(session, number, u32::MAX));

        let mut waits = self.tracked_waits_of(owner).to_vec();
        waits.extend(untracked.map(|((_, _, waiter), ())| *waiter));
        waits.sort_unstable_by_key(|waiter| self.waiter(*waiter).ticket);
        waits
    }

    /// True if any transaction that is tracked for deadlock detection is waiting.
    #[inline]
    pub(in crate::machine) fn has_tracked_waits(&self) -> bool {
        !self.tracked_waits.is_empty()
    }

    /// Iterates in order over the waits of tracked transactions that began after `ticket`, as
    /// (ticket, slot) pairs.
    #[inline]
    pub(in crate::machine) fn tracked_waits_after(
        &self,
        ticket: u64,
    ) -> impl Iterator<Item = (u64, u32)> {
        let later = (Bound::Excluded(ticket), Bound::Unbounded);
        self.tracked_waits.range(later).map(|(ticket, waiter)| (*ticket, *waiter))
    }
}
