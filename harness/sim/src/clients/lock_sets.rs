//! Clients that acquire a set of locks, all or none, with the client core's algorithm
//! (`client::core::MultiLock`).
//!
//! - A client that does not get the whole set holds none of it. [`super::cancellation`] checks for
//!   leftovers.
//! - Transactions that acquire only such sets never deadlock with each other.

use super::driver::{Client, Held, moment};
use super::handoff::Offers;
use crate::workload::calls::{Action, Claim, LOCKS, Transaction};
use crate::workload::coverage::Coverage;
use client::core::{CallId, MultiLock};
use engine::time::{Duration, Time};
use wire::Detail;

/// On average, one in this many calls starts to acquire a set of locks.
const WANTS_ONE_IN: u32 = 20;
/// The longest time that a client waits to acquire all locks of a set, in milliseconds.
const WAIT_MS_MAX: u64 = 3_000;
/// The first transaction id reserved for transactions that acquire several locks together as a set.
const NUMBERED_FROM: u64 = 1 << 32;

/// Locks that are being acquired together.
pub(crate) struct LockSet {
    together: MultiLock<Held>,
    by: Transaction,
    /// Each lock and whether it is exclusive, in the order requested.
    locks: Vec<(u8, bool)>,
    /// The acquire that is under way.
    asked: Option<CallId>,
}

/// True if this transaction id belongs to a transaction that acquires all its locks together, as a
/// `LockSet`.
pub(crate) fn acquires_set(transaction: u64) -> bool {
    transaction >= NUMBERED_FROM
}

/// Checks that a reported deadlock cycle has a member that did not acquire its locks as a set.
///
/// # Errors
/// All members acquired lock sets.
pub(crate) fn check_cycle(detail: Option<&Detail<'_>>) -> Result<(), String> {
    let Some(Detail::Circle { length, members }) = detail else { return Ok(()) };
    let is_whole = members.len() == usize::from(*length);
    if is_whole && members.iter().all(|member| acquires_set(member.transaction)) {
        return Err(format!("who acquires all at a time waits in a cycle: {detail:?}"));
    }
    Ok(())
}

impl LockSet {
    /// True if this lock of the set has been acquired.
    pub fn holds(&self, lock: u8) -> bool {
        self.together.held().iter().any(|held| held.lock == lock)
    }
}

impl Client {
    /// Sometimes starts to acquire a set of locks. Returns whether it did.
    pub(crate) fn begin_lock_set(&mut self, now: Time) -> bool {
        if self.lock_set.is_some() || self.rng.u32(..WANTS_ONE_IN) > 0 {
            return false;
        }
        let mut left: Vec<u8> = (0..LOCKS).collect();
        let count = self.rng.usize(2..=left.len());
        let locks: Vec<(u8, bool)> = (0..count)
            .map(|_| (left.swap_remove(self.rng.usize(..left.len())), self.rng.u32(..4) > 0))
            .collect();
        let names: Vec<Vec<u8>> =
            locks.iter().map(|(lock, _)| Action::Value { lock: *lock }.name()).collect();
        let wait = Duration::from_millis(self.rng.u64(..WAIT_MS_MAX));
        self.transactions_begun += 1;
        let by = Transaction {
            id: NUMBERED_FROM + self.transactions_begun,
            begun_ms: 1 + now.0 / 1_000_000,
        };
        let together = MultiLock::new(&names, moment(now) + wait);
        self.lock_set = Some(LockSet { together, by, locks, asked: None });
        true
    }

    /// Adds a grant to the lock set if `call` was made for that set. Otherwise returns the grant.
    pub(crate) fn add_to_lock_set(&mut self, call: CallId, held: Held) -> Option<Held> {
        match self.lock_set.as_mut().filter(|lock_set| lock_set.asked == Some(call)) {
            Some(lock_set) => {
                lock_set.asked = None;
                lock_set.together.on_granted(held);
                None
            }
            None => Some(held),
        }
    }

    /// Continues after the last acquire was answered: requests the next lock, completes the set, or
    /// releases it.
    pub(crate) fn advance_lock_set(
        &mut self,
        now: Time,
        offers: &mut Offers,
        cells: &mut Coverage,
    ) {
        let Some(lock_set) = &self.lock_set else { return };
        if let Some(asked) = lock_set.asked {
            if !self.open.iter().any(|open| open.call == asked) {
                cells.count_lock_set(false);
                self.release_lock_set(now);
            }
            return;
        }
        let Some((at, wait)) = lock_set.together.next(moment(now)) else {
            cells.count_lock_set(true);
            let lock_set = self.lock_set.take().expect("it was there");
            return self.holding.extend(lock_set.together.finish());
        };
        let ((lock, exclusive), by) = (lock_set.locks[at], lock_set.by);
        let wait_ms = u32::try_from(wait.as_millis()).expect("it is short");
        let claim = Claim { exclusive, ..Claim::default() };
        let action = Action::Acquire { lock, by, wait_ms, claim };
        self.show_wait(offers, &action);
        let want = self.request(action);
        let call = self.submit(now, want);
        self.lock_set.as_mut().expect("it was there").asked = Some(call);
    }

    /// Abandons the lock set, and schedules the release of the locks acquired so far.
    pub(crate) fn release_lock_set(&mut self, now: Time) {
        let lock_set = self.lock_set.take();
        for mut held in lock_set.into_iter().flat_map(|lock_set| lock_set.together.give_back()) {
            held.release_from(now);
            self.holding.push(held);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::detail::Member;

    #[test]
    fn a_deadlock_between_lock_sets_is_caught() {
        let cycle = |transactions: [u64; 2]| {
            let lock = || std::borrow::Cow::Borrowed(&b"a"[..]);
            let member = |transaction| Member { owner: 1, transaction, lock: lock() };
            Detail::cycle(transactions.map(member).into())
        };
        assert!(check_cycle(Some(&cycle([NUMBERED_FROM, NUMBERED_FROM + 1]))).is_err());
        assert_eq!(check_cycle(Some(&cycle([NUMBERED_FROM, 1]))), Ok(()));
    }
}
