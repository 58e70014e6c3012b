//! Checkers. Each verifies one guarantee from the client's side, and is simpler than the code that
//! provides it.
//!
//! # How it works
//!
//! One thread sees every request leave and every reply arrive, so it observes a true history: a
//! request takes effect after the checker records its send, and before the checker records its
//! reply. The checkers compare replies with that history, and keep a few bytes per lock, key or
//! message.
//!
//! - [`LockCheck`]: no conflicting grant arrives between a grant and its release, and fencing
//!   tokens increase.
//! - [`FenceCheck`]: no two grants have the same fencing token, and a holder whose write is refused
//!   knows that it lost the lock.
//! - [`CycleCheck`]: the youngest transaction of a deadlock cycle is its only victim.
//! - [`QueueCheck`]: each acknowledged push is delivered, never twice under one delivery number,
//!   and never after its ack.
//! - [`GroupCheck`]: like `QueueCheck`, for many threads. It also checks that a message group is
//!   delivered in order, to one consumer at a time.
//! - [`CacheCheck`]: no read is stale, a version has one value, and a write is applied once.
//! - [`SeenCheck`]: no read is stale, across many threads.
//! - [`RisingCheck`]: no read is stale, across processes. Each process checks its own reads,
//!   because they are too frequent to send to one checker.
//! - [`ChangeCheck`]: a watcher receives every change once, in order.
//! - [`CounterCheck`], [`PushCheck`]: a write that is retried with an idempotency key is applied
//!   once.
//! - [`lists_its_grant`]: a session's list of grants includes each lock that it holds.
//! - [`LeaseCheck`]: a lock with a TTL and no fencing token never has two holders.
//! - [`RegisterCheck`]: an acknowledged write is never lost, and a refused one is never applied.
//!
//! # Left out
//!
//! A full linearizability check (Wing and Gong) is too slow for a benchmark. These checkers cover
//! the consequences that a client would notice, and the simulator checks more.

mod cache;
mod changes;
mod cycles;
mod evictions;
mod fences;
mod groups;
mod leases;
mod locks;
mod queue;
mod registers;
mod retries;
mod seen;
mod rising;
#[cfg(test)]
mod tests;

pub use cache::CacheCheck;
pub use changes::ChangeCheck;
pub use cycles::CycleCheck;
pub use evictions::Evictions;
pub use fences::{Belief, FenceCheck, Writer, Written};
pub use groups::{GroupCheck, Handed, Outcome};
pub use leases::{Lease, LeaseCheck};
pub use locks::{Grant, LockCheck, PERMITS};
pub use queue::QueueCheck;
pub use registers::RegisterCheck;
pub use retries::{CounterCheck, PushCheck, lists_its_grant};
pub use rising::{RisingCheck, UNASKED};
pub use seen::SeenCheck;

use std::collections::BTreeSet;

/// The number of violations whose text is kept. Further ones are only counted.
pub const VIOLATIONS_KEPT_MAX: usize = 16;

/// The rule that a key which was written is still there. It does not hold in a cache that evicts.
const KEY_LOST: &str = "line-lost";

/// A violated guarantee.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{rule}: {what}")]
pub struct Violation {
    /// The stable name of the violated rule.
    pub rule: &'static str,
    /// A description of what the checker observed.
    pub what: String,
}

impl Violation {
    /// Returns the violation for a read that did not find a key that had been written.
    pub fn key_lost(key: u32) -> Violation {
        Violation { rule: KEY_LOST, what: format!("key {key} was written, and is not there") }
    }

    fn new(rule: &'static str, what: String) -> Result<(), Violation> {
        Err(Violation { rule, what })
    }
}

/// The violations of a run: the first few in full, and a count of all.
#[derive(Clone, Default, Debug)]
pub struct Violations {
    /// The earliest violations, at most [`VIOLATIONS_KEPT_MAX`] of them.
    pub first: Vec<Violation>,
    /// The total number of violations.
    pub total: u64,
    /// The part of `total` that are reads of a missing key.
    pub misses: u64,
    /// The indexes of the keys that those reads did not find.
    keys_missing: BTreeSet<u32>,
}

impl Violations {
    /// Records the violation in `verdict`, if any. All violations are counted, but only the first
    /// few are stored.
    pub fn take(&mut self, verdict: Result<(), Violation>) {
        let Err(violation) = verdict else { return };
        self.total += 1;
        self.keep(violation);
    }

    /// Like [`Violations::take`], for an operation on a key. If the key is missing, evictions can
    /// excuse that later.
    pub fn take_for_key(&mut self, key: u32, verdict: Result<(), Violation>) {
        if verdict.as_ref().is_err_and(|violation| violation.rule == KEY_LOST) {
            self.misses += 1;
            self.keys_missing.insert(key);
        }
        self.take(verdict);
    }

    /// Returns the number of distinct keys that reads did not find.
    pub fn keys_missing(&self) -> u64 {
        self.keys_missing.len() as u64
    }

    /// Withdraws the reads of missing keys and returns true, unless more keys are missing than
    /// `evictions` can explain.
    pub fn excuse_misses(&mut self, evictions: u64) -> bool {
        if self.keys_missing() > evictions {
            return false;
        }

        self.first.retain(|violation| violation.rule != KEY_LOST);
        self.total -= std::mem::take(&mut self.misses);
        self.keys_missing.clear();
        true
    }

    fn keep(&mut self, violation: Violation) {
        // Missing keys may be excused later, so they must leave room for the other violations.
        let is_excusable = violation.rule == KEY_LOST;
        let kept_max = if is_excusable { VIOLATIONS_KEPT_MAX / 2 } else { VIOLATIONS_KEPT_MAX };
        if self.first.len() < kept_max {
            self.first.push(violation);
        }
    }

    /// Adds the violations that another thread found.
    pub fn add(&mut self, other: Violations) {
        self.total += other.total;
        self.misses += other.misses;
        self.keys_missing.extend(other.keys_missing);
        other.first.into_iter().for_each(|violation| self.keep(violation));
    }
}
