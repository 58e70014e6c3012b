//! The values that pass between the state machine and a service while one entry is applied.

use super::{Outcome, Wake};
use crate::time::Elapsed;
use alloc::vec::Vec;

/// The context for applying one log entry: the entry's time, its budget of work steps, and the
/// waiting calls that it wakes.
pub(super) struct ApplyContext<'w> {
    pub(super) now: Elapsed,
    /// The number of work steps left in the entry's budget.
    pub(super) steps: u32,
    /// The number of work steps that the entry has taken.
    pub(super) steps_taken: u32,
    pub(super) wakes: &'w mut Vec<Wake>,
}

impl<'w> ApplyContext<'w> {
    /// Creates a context whose work budget has no limit.
    #[inline(always)]
    pub(super) fn unlimited(now: Elapsed, wakes: &'w mut Vec<Wake>) -> ApplyContext<'w> {
        ApplyContext { now, steps: u32::MAX, steps_taken: 0, wakes }
    }

    /// Charges one step to the entry's budget. Work that cannot be interrupted may call this even
    /// when the budget is used up.
    pub(super) fn step(&mut self) {
        self.steps = self.steps.saturating_sub(1);
        self.steps_taken = self.steps_taken.saturating_add(1);
    }

    /// Returns a context for the same entry with a work budget of zero steps. With it, a service
    /// updates its rows but serves no waiter.
    pub(super) fn without_steps(&mut self) -> ApplyContext<'_> {
        ApplyContext { now: self.now, steps: 0, steps_taken: 0, wakes: self.wakes }
    }
}

/// The identity of a row, as found by the scan that follows a shard split. If the row now belongs
/// to the other shard, the leader lists this identity in a `SPLIT_DROP` entry, which removes the
/// row here.
pub(super) struct Found<'a> {
    /// The name that determines which shard the row belongs to.
    pub(super) name: &'a [u8],
    /// Distinguishes the row from others with the same name in its table.
    pub(super) label: &'a [u8],
    /// The number of grants or messages in the row. Dropping each one costs one step of the work
    /// budget.
    pub(super) parts: u64,
}

impl<'a> Found<'a> {
    /// Describes a row that its name alone identifies, and that has no grants or messages.
    pub(super) fn named(name: &'a [u8]) -> Found<'a> {
        Found { name, label: &[], parts: 0 }
    }
}

/// A call and its session.
#[derive(Clone, Copy)]
pub(super) struct SessionCall {
    /// The session's slot.
    pub(super) session: u32,
    /// The call's sequence number within the session.
    pub(super) sequence: u64,
}

/// The result of an operation that may wait.
pub(super) enum Verdict {
    Now(Outcome),
    /// Nothing was done, because the operation's target is busy. The call is not remembered, so the
    /// client can retry it.
    NotYet,
    /// The call must wait. The value is its slot in the waiter table.
    Later(u32),
}

impl Verdict {
    /// Refuses a call. `Busy` is not remembered, so that a retry can succeed.
    pub(super) fn refused(code: wire::Code) -> Verdict {
        if code == wire::Code::Busy {
            Verdict::NotYet
        } else {
            Verdict::Now(Outcome::refused(code))
        }
    }
}
