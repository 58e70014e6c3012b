//! The values that pass between the state machine and a service while one entry is applied.

use super::{Outcome, Wake};
use crate::time::Elapsed;
use alloc::vec::Vec;

/// The entry being applied: its time, its step budget, and the waiters that it wakes.
pub(super) struct ApplyContext<'w> {
    pub(super) now: Elapsed,
    /// The number of steps left.
    pub(super) steps: u32,
    /// The number of steps taken.
    pub(super) taken: u32,
    pub(super) wakes: &'w mut Vec<Wake>,
}

impl ApplyContext<'_> {
    /// Counts a step. Work that cannot be interrupted takes one even when none is left.
    pub(super) fn step(&mut self) {
        self.steps = self.steps.saturating_sub(1);
        self.taken = self.taken.saturating_add(1);
    }

    /// A context for the same entry with no steps left, in which a service updates its rows but serves no waiter.
    pub(super) fn without_steps(&mut self) -> ApplyContext<'_> {
        ApplyContext { now: self.now, steps: 0, taken: 0, wakes: self.wakes }
    }
}

/// Identifies a row in the log entry that drops it after a split.
pub(super) struct Found<'a> {
    /// The name that selects its shard.
    pub(super) name: &'a [u8],
    /// Distinguishes the row from others with the same name in its table.
    pub(super) label: &'a [u8],
    /// The number of its grants or messages, each of which takes a step to drop.
    pub(super) parts: u64,
}

impl<'a> Found<'a> {
    /// A row with neither a label nor parts.
    pub(super) fn named(name: &'a [u8]) -> Found<'a> {
        Found { name, label: &[], parts: 0 }
    }
}

/// A call and its session.
#[derive(Clone, Copy)]
pub(super) struct SessionCall {
    /// The session's slot.
    pub(super) session: u32,
    /// The call's number.
    pub(super) sequence: u64,
}

/// The result of an operation that may wait.
pub(super) enum Verdict {
    Now(Outcome),
    /// Nothing was done, because the operation's target is busy. The call is not remembered, so the client can retry
    /// it.
    NotYet,
    /// The call waits, in the waiter slot with this number.
    Later(u32),
}
