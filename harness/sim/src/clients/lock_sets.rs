//! Clients that acquire a set of locks, all or none, with the client core's algorithm (`client::core::Together`).
//!
//! - A client that does not get the whole set holds none of it. [`super::cancellation`] checks for leftovers.
//! - Transactions that acquire only such sets never deadlock with each other.

use super::driver::{Client, Held, moment};
use super::handoff::Lent;
use crate::workload::calls::{Claim, Did, LOCKS, Transaction};
use crate::workload::coverage::Coverage;
use client::core::{CallId, Together};
use engine::time::{Duration, Time};
use wire::Detail;

/// A client that wants something wants several locks, one time in so many.
const WANTS_ONE_IN: u32 = 20;
/// How long it waits for all of them at most, in milliseconds.
const WAIT_MS_MAX: u64 = 3_000;
/// From here on transactions are numbered that acquire all their locks together.
const NUMBERED_FROM: u64 = 1 << 32;

/// Locks that are being acquired together.
pub(crate) struct Gathers {
    together: Together<Held>,
    by: Transaction,
    /// In the order in which they were wanted: each, and whether it is to be had alone.
    locks: Vec<(u8, bool)>,
    /// The acquire that is under way.
    asked: Option<CallId>,
}

/// Whether a transaction acquires all its locks together.
pub(crate) fn is_gathering(transaction: u64) -> bool {
    transaction >= NUMBERED_FROM
}

/// Judges a refusal: a circle has somebody in it who did not acquire all at a time.
///
/// # Errors
/// It has not.
pub(crate) fn vet_circle(stood: Option<&Detail<'_>>) -> Result<(), String> {
    let Some(Detail::Circle { length, members }) = stood else { return Ok(()) };
    let is_whole = members.len() == usize::from(*length);
    if is_whole && members.iter().all(|member| is_gathering(member.transaction)) {
        return Err(format!("who acquires all at a time waits in a circle: {stood:?}"));
    }
    Ok(())
}

impl Gathers {
    /// Whether one of these is held.
    pub fn holds(&self, lock: u8) -> bool {
        self.together.held().iter().any(|held| held.lock == lock)
    }
}

impl Client {
    /// Now and then it wants several locks.
    pub(crate) fn wants_several(&mut self, now: Time) -> bool {
        if self.gathers.is_some() || self.chance.u32(..WANTS_ONE_IN) > 0 {
            return false;
        }
        let mut left: Vec<u8> = (0..LOCKS).collect();
        let count = self.chance.usize(2..=left.len());
        let locks: Vec<(u8, bool)> = (0..count)
            .map(|_| (left.swap_remove(self.chance.usize(..left.len())), self.chance.u32(..4) > 0))
            .collect();
        let names: Vec<Vec<u8>> =
            locks.iter().map(|(lock, _)| Did::Value { lock: *lock }.name()).collect();
        let wait = Duration::from_millis(self.chance.u64(..WAIT_MS_MAX));
        self.transactions_begun += 1;
        let by = Transaction {
            id: NUMBERED_FROM + self.transactions_begun,
            begun_ms: 1 + now.0 / 1_000_000,
        };
        let together = Together::new(&names, moment(now) + wait);
        self.gathers = Some(Gathers { together, by, locks, asked: None });
        true
    }

    /// It was granted a lock: true if that is one of several.
    pub(crate) fn gather(&mut self, call: CallId, held: Held) -> Option<Held> {
        match self.gathers.as_mut().filter(|gathers| gathers.asked == Some(call)) {
            Some(gathers) => {
                gathers.asked = None;
                gathers.together.on_granted(held);
                None
            }
            None => Some(held),
        }
    }

    /// Goes on once the last acquire was answered: with the next lock, with all of them, or with none.
    pub(crate) fn gather_on(&mut self, now: Time, lent: &mut Lent, cells: &mut Coverage) {
        let Some(gathers) = &self.gathers else { return };
        if let Some(asked) = gathers.asked {
            if !self.open.iter().any(|open| open.call == asked) {
                cells.gathered(false);
                self.give_all_back(now);
            }
            return;
        }
        let Some((at, wait)) = gathers.together.next(moment(now)) else {
            cells.gathered(true);
            let gathers = self.gathers.take().expect("it was there");
            return self.holding.extend(gathers.together.finish());
        };
        let ((lock, exclusive), by) = (gathers.locks[at], gathers.by);
        let wait_ms = u32::try_from(wait.as_millis()).expect("it is short");
        let claim = Claim { exclusive, ..Claim::default() };
        let did = Did::Acquire { lock, by, wait_ms, claim };
        self.show_wait(lent, &did);
        let want = self.want(did);
        let call = self.submit(now, want);
        self.gathers.as_mut().expect("it was there").asked = Some(call);
    }

    /// What it has of several locks is to be released.
    pub(crate) fn give_all_back(&mut self, now: Time) {
        let gathers = self.gathers.take();
        for mut held in gathers.into_iter().flat_map(|gathers| gathers.together.give_back()) {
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
    fn a_circle_of_transactions_that_acquire_all_at_a_time_is_caught() {
        let circle = |transactions: [u64; 2]| {
            let lock = || std::borrow::Cow::Borrowed(&b"a"[..]);
            let member = |transaction| Member { owner: 1, transaction, lock: lock() };
            Detail::cycle(transactions.map(member).into())
        };
        assert!(vet_circle(Some(&circle([NUMBERED_FROM, NUMBERED_FROM + 1]))).is_err());
        assert_eq!(vet_circle(Some(&circle([NUMBERED_FROM, 1]))), Ok(()));
    }
}
