//! The values that pass between the state machine and a service while one entry is applied.

use super::{Outcome, Wake};
use crate::time::Elapsed;
use alloc::vec::Vec;

/// The entry that is being applied: its time, what it may still do, and who is to be told.
pub(super) struct Turn<'w> {
    pub(super) now: Elapsed,
    /// How many steps are left.
    pub(super) steps: u32,
    /// How many were taken.
    pub(super) taken: u32,
    pub(super) wakes: &'w mut Vec<Wake>,
}

impl Turn<'_> {
    /// Takes a step. There may be none left: what can't be cut short takes it all the same.
    pub(super) fn step(&mut self) {
        self.steps = self.steps.saturating_sub(1);
        self.taken = self.taken.saturating_add(1);
    }
}

/// A call, and whose it is.
#[derive(Clone, Copy)]
pub(super) struct SessionCall {
    /// The session's slot.
    pub(super) session: u32,
    /// The call's number.
    pub(super) sequence: u64,
}

/// What came of an operation that may wait.
pub(super) enum Verdict {
    Now(Outcome),
    /// Nothing was done: what it touches is unfinished. It is not remembered, and may come again.
    NotYet,
    /// It waits; the waiter's slot.
    Later(u32),
}
