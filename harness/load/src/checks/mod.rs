//! Oracles: each watches one promise from the outside and is simpler than what keeps it.
//!
//! # How it works
//!
//! One thread sees every request leave and every answer arrive, so what it sees is a true history:
//! a request takes effect after it was told to an oracle as sent and before its answer is told as
//! arrived. The oracles compare answers with that history and keep a few bytes per name, key or
//! message.
//!
//! - [`LockCheck`]: between a grant's arrival and its release's departure nobody else is granted the
//!   lock, but those who share it, and fences rise.
//! - [`FenceCheck`]: nobody writes under a lock with another's fence, and whoever writes too late knows that it lost the lock.
//! - [`CircleCheck`]: of transactions that wait for each other the youngest is refused, and nobody else.
//! - [`QueueCheck`]: each acknowledged push comes out, never twice under one delivery number, never
//!   after its acknowledgement.
//! - [`GroupCheck`]: the same for many threads, and a group is delivered in its order, to one consumer at a time.
//! - [`CacheCheck`]: a read is never older than what was acknowledged before it began, a version has
//!   one value, a write is applied once.
//! - [`SeenCheck`]: the first of these, for many threads at a time.
//! - [`ChangeCheck`]: a watcher is told every change once, in order.
//! - [`RisingCheck`]: the same for lines that many processes read, too often to tell one of them of each read.
//! - [`CounterCheck`], [`PushCheck`]: a write that is retried with an idempotency key is applied once.
//! - [`lists_its_grant`]: a session can find the token of each lock that it holds.
//! - [`LeaseCheck`]: a lock with a TTL and no fencing token never has two holders.
//! - [`RegisterCheck`]: an acknowledged write is never lost, and a refused one is never applied.
//!
//! # Left out
//!
//! Full linearizability (Wing and Gong) is undecidable in the time of a benchmark; these are the
//! consequences of it that a client would notice. The simulator looks further.

mod cache;
mod changes;
mod circles;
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
pub use circles::CircleCheck;
pub use fences::{FenceCheck, Says, Writer, Written};
pub use groups::{GroupCheck, Handed, Outcome};
pub use leases::{Lease, LeaseCheck};
pub use locks::{Grant, LockCheck, PERMITS};
pub use queue::QueueCheck;
pub use registers::RegisterCheck;
pub use retries::{CounterCheck, PushCheck, lists_its_grant};
pub use rising::{RisingCheck, UNASKED};
pub use seen::SeenCheck;

/// Violations whose text is kept; the rest are counted.
pub const VIOLATIONS_KEPT_MAX: usize = 16;

/// A broken promise.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{rule}: {what}")]
pub struct Violation {
    /// The promise, by its stable name.
    pub rule: &'static str,
    /// What was seen.
    pub what: String,
}

impl Violation {
    fn new(rule: &'static str, what: String) -> Result<(), Violation> {
        Err(Violation { rule, what })
    }
}

/// The violations of a run: the first ones whole, all of them counted.
#[derive(Clone, Default, Debug)]
pub struct Violations {
    /// The first [`VIOLATIONS_KEPT_MAX`].
    pub first: Vec<Violation>,
    /// How many there were.
    pub total: u64,
}

impl Violations {
    /// Takes an oracle's verdict.
    pub fn take(&mut self, verdict: Result<(), Violation>) {
        let Err(violation) = verdict else { return };
        self.total += 1;
        if self.first.len() < VIOLATIONS_KEPT_MAX {
            self.first.push(violation);
        }
    }

    /// Takes what another thread saw.
    pub fn add(&mut self, other: Violations) {
        self.total += other.total;
        let room = VIOLATIONS_KEPT_MAX.saturating_sub(self.first.len());
        self.first.extend(other.first.into_iter().take(room));
    }
}
