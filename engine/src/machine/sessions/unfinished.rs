//! The list of deferred jobs: work that was too much for one log entry, and that
//! `apply/deferred.rs` continues in later entries.
//!
//! # Invariants
//!
//! - The list is derived from the rest of the state, and is in no snapshot. There is a job for each
//!   ended session that still owns something, each lock whose next waiter can be admitted, and each
//!   queue with both a ready message and a waiter.
//! - A job's key is the same on every replica: a session's number, or the ticket of the next waiter
//!   of a lock or queue.

use super::{Resource, SessionRegistry};
use alloc::vec::Vec;

/// A job that needs more steps than one log entry may use, so it continues while later entries are
/// applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) enum DeferredJob {
    /// Release the objects of the ended session in this slot.
    Session(u32),
    /// Serve the next waiters of a lock or queue.
    Next(Resource),
}

impl SessionRegistry {
    /// True if any deferred job is pending.
    #[inline]
    pub(in crate::machine) fn has_unfinished(&self) -> bool {
        !self.unfinished.is_empty()
    }

    /// The first `count` deferred jobs, with their keys.
    pub(in crate::machine) fn first_unfinished(&self, count: usize) -> Vec<(u64, DeferredJob)> {
        let first = self.unfinished.iter().take(count);
        first.map(|(number, job)| (*number, *job)).collect()
    }

    /// True if `job` is still pending under the key `number`.
    pub(in crate::machine) fn is_unfinished(&self, number: u64, job: DeferredJob) -> bool {
        self.unfinished.get(&number) == Some(&job)
    }

    /// Moves a job from the key `before` to the key `after`. A key of 0 means that the job is not
    /// listed.
    pub(super) fn note_unfinished(&mut self, before: u64, after: u64, job: DeferredJob) {
        if before == after {
            return;
        }

        if before > 0 {
            let was = self.unfinished.remove(&before);
            assert!(was == Some(job), "a job is listed under its own key");
        }

        if after > 0 {
            let was = self.unfinished.insert(after, job);
            assert!(was.is_none(), "a key has one job");
        }
    }
}
