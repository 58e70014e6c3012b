//! The index of what each lock transaction holds and awaits in this shard, for deadlock detection.
//!
//! Only a transaction that may hold several locks has a row. One with a single lock cannot be in a cycle, and costs nothing here. The
//! index is derived from the grants and waiters, and is in no snapshot.

use super::Ledger;
use super::waiters::Ask;
use crate::limits::TRANSACTION_WAITS_MAX;
use crate::mutant::{self, Mutant};
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::vec::Vec;
use core::ops::Bound;

/// A transaction as its client names it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::machine) struct Transaction {
    /// When it began, by its client's clock, in milliseconds; 0 = it holds one lock at most.
    pub(in crate::machine) begun_ms: u64,
    /// Its number in its session.
    pub(in crate::machine) id: u64,
}

impl Transaction {
    /// The session itself, as calls without a transaction have it.
    pub(in crate::machine) const NONE: Transaction = Transaction { begun_ms: 0, id: 0 };

    /// Whether it may be in a circle.
    pub(in crate::machine) fn is_tracked(self) -> bool {
        self.begun_ms > 0
    }
}

/// Whose a grant or a wait is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) struct Owner {
    /// The session's slot.
    pub(in crate::machine) session: u32,
    pub(in crate::machine) transaction: Transaction,
}

impl Owner {
    /// What tells it from all others.
    #[inline]
    pub(in crate::machine) fn key(self) -> (u32, u64) {
        match mutant::on(Mutant::TransactionsAreOne) {
            true => (self.session, 0),
            false => (self.session, self.transaction.id),
        }
    }

    /// Whether both are one.
    #[inline]
    pub(in crate::machine) fn is(self, other: Owner) -> bool {
        self.key() == other.key()
    }
}

/// What the tracked transactions have and wait for, by session and number.
pub(super) type Transactions = BTreeMap<(u32, u64), Stake>;

/// The waits of the others: session, number, and the waiter's slot.
pub(super) type LoneWaits = BTreeMap<(u32, u64, u32), ()>;

/// What one of them has and waits for.
#[derive(Default)]
pub(super) struct Stake {
    /// How many grants it has.
    pub(super) grants: u32,
    /// Its waits, as slots: the first that began first.
    pub(super) waits: Vec<u32>,
}

impl Ledger {
    /// A transaction was granted a lock.
    #[inline]
    pub(in crate::machine) fn note_grant(&mut self, owner: Owner) {
        if owner.transaction.is_tracked() {
            self.transactions.entry(owner.key()).or_default().grants += 1;
        }
    }

    /// A grant of a transaction is over.
    #[inline]
    pub(in crate::machine) fn note_grant_over(&mut self, owner: Owner) {
        if owner.transaction.is_tracked() {
            self.change_stake(owner, |stake| stake.grants -= 1);
        }
    }

    /// A transaction waits from now on.
    #[inline]
    pub(super) fn note_wait(&mut self, session: u32, ask: Ask, (ticket, waiter): (u64, u32)) {
        let Some(owner) = ask.owner(session) else { return };
        if owner.transaction.is_tracked() {
            self.transactions.entry(owner.key()).or_default().waits.push(waiter);
            self.tracked_waits.insert(ticket, waiter);
        } else if owner.transaction != Transaction::NONE {
            let (session, number) = owner.key();
            let before = self.lone_waits.insert((session, number, waiter), ());
            assert!(before.is_none(), "a wait begins once");
        }
    }

    /// A wait of a transaction is over.
    #[inline]
    pub(super) fn note_wait_over(&mut self, session: u32, ask: Ask, (ticket, waiter): (u64, u32)) {
        let Some(owner) = ask.owner(session) else { return };
        if owner.transaction.is_tracked() {
            self.change_stake(owner, |stake| stake.waits.retain(|slot| *slot != waiter));
            self.tracked_waits.remove(&ticket);
        } else if owner.transaction != Transaction::NONE {
            let (session, number) = owner.key();
            let was = self.lone_waits.remove(&(session, number, waiter));
            assert!(was.is_some(), "a wait that ends had begun");
        }
    }

    fn change_stake(&mut self, owner: Owner, change: impl FnOnce(&mut Stake)) {
        let Entry::Occupied(mut row) = self.transactions.entry(owner.key()) else {
            unreachable!("a transaction that has something has a row");
        };
        change(row.get_mut());
        if row.get().grants == 0 && row.get().waits.is_empty() {
            row.remove();
        }
    }

    /// Whether a transaction holds something and waits for something: others can't be in a circle.
    #[inline]
    pub(in crate::machine) fn holds_and_waits(&self, owner: Owner) -> bool {
        let stake = self.transactions.get(&owner.key());
        stake.is_some_and(|stake| stake.grants > 0 && !stake.waits.is_empty())
    }

    /// The waits of a transaction that may hold several locks, as slots: the first that began first. With its session they
    /// are over.
    pub(in crate::machine) fn waits_in(&self, owner: Owner) -> &[u32] {
        match self.transactions.get(&owner.key()) {
            Some(stake) if !self.has_ended(owner.session) => &stake.waits,
            _ => &[],
        }
    }

    /// Whether a transaction waits by so many calls that one more would make its grants too much work.
    pub(in crate::machine) fn waits_too_often(&self, owner: Owner) -> bool {
        let (session, number) = owner.key();
        let lone = self.lone_waits.range((session, number, 0)..=(session, number, u32::MAX));
        self.waits_in(owner).len() + lone.take(TRANSACTION_WAITS_MAX).count()
            >= TRANSACTION_WAITS_MAX
    }

    /// All calls by which an owner waits, as slots: the first that began first.
    pub(in crate::machine) fn waits_by(&self, owner: Owner) -> Vec<u32> {
        if owner.transaction == Transaction::NONE {
            return self.waits_of(owner.session);
        }
        let (session, number) = owner.key();
        let lone = self.lone_waits.range((session, number, 0)..=(session, number, u32::MAX));
        let mut waits = self.waits_in(owner).to_vec();
        waits.extend(lone.map(|((_, _, waiter), ())| *waiter));
        waits.sort_unstable_by_key(|waiter| self.waiter(*waiter).ticket);
        waits
    }

    /// Whether a tracked transaction waits.
    #[inline]
    pub(in crate::machine) fn has_tracked_waits(&self) -> bool {
        !self.tracked_waits.is_empty()
    }

    /// The waits of tracked transactions that began after the one with this ticket: tickets with slots, in order.
    #[inline]
    pub(in crate::machine) fn tracked_waits_after(
        &self,
        ticket: u64,
    ) -> impl Iterator<Item = (u64, u32)> {
        let later = (Bound::Excluded(ticket), Bound::Unbounded);
        self.tracked_waits.range(later).map(|(ticket, waiter)| (*ticket, *waiter))
    }
}
