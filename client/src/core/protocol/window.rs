//! A session's call window in one shard: a ring that maps sequence numbers to open calls, and
//! tracks the number below which all calls are answered.

use super::proxied::{RUN_CALLS, RUN_STEP};
use alloc::vec;
use alloc::vec::Vec;
use wire::limits::{WINDOW_REPLIES_MAX, WINDOW_WAITS_MAX};

/// Places of a new window. It has more once its sequences run further ahead.
const PLACES: usize = WINDOW_REPLIES_MAX as usize;
/// Of a place whose sequence is free. No call has this index.
const FREE: u32 = u32::MAX;

const _: () = assert!(PLACES.is_power_of_two() && WINDOW_WAITS_MAX.is_power_of_two());

/// Gives out sequences and never runs further ahead of the oldest open one than a group remembers replies.
#[derive(Clone)]
pub struct Window {
    /// The first sequence, or that of the present run.
    first: u64,
    /// Whether another gateway has begun a later run.
    is_passed: bool,
    /// The oldest open sequence, or the next one when none is open.
    answered_below: u64,
    next: u64,
    /// The index of each open call, at its sequence's remainder. Their number is a power of two.
    open: Vec<u32>,
}

impl Window {
    /// A window whose first sequence is `first`.
    pub fn new(first: u64) -> Window {
        Window {
            first,
            is_passed: false,
            answered_below: first,
            next: first,
            open: vec![FREE; PLACES],
        }
    }

    /// The shard has refused a sequence as stale.
    pub(in crate::core) fn on_passed(&mut self, sequence: u64) {
        self.is_passed |= sequence >= self.first;
    }

    /// A run begins at `first`, unless calls are open that may still be done in this one.
    pub(in crate::core) fn catch_up(&mut self, first: u64) {
        if first > self.next && (self.is_passed || self.answered_below == self.next) {
            self.begin_run(first);
        }
    }

    /// A run that has used all its sequences ends: the next one begins at `first`, or as soon as it can.
    pub(in crate::core) fn keep_within_run(&mut self, first: u64) {
        if self.next - self.first >= RUN_CALLS {
            self.begin_run(first.max(self.first + RUN_STEP));
        }
    }

    /// The calls that are open have no place any more.
    fn begin_run(&mut self, first: u64) {
        for sequence in self.answered_below..self.next {
            let at = self.place(sequence);
            self.open[at] = FREE;
        }
        (self.first, self.answered_below, self.next, self.is_passed) = (first, first, first, false);
    }

    /// All calls below were answered, or will never be asked again.
    #[inline]
    pub fn answered_below(&self) -> u64 {
        self.answered_below
    }

    /// Whether the next sequence would be less than `room` ahead of the oldest open one.
    #[inline]
    pub fn has_room(&self, room: u64) -> bool {
        self.next - self.answered_below < room
    }

    /// Whether no call is open.
    pub(in crate::core) fn is_empty(&self) -> bool {
        self.answered_below == self.next
    }

    /// The next sequence, for a call, unless the oldest open one is `room` or more behind it.
    #[inline]
    pub fn take(&mut self, call: u32, room: u64) -> Option<u64> {
        assert!(room <= WINDOW_WAITS_MAX && call != FREE);
        if !self.has_room(room) {
            return None;
        }
        if !self.has_room(self.open.len() as u64) {
            self.widen();
        }
        let sequence = self.next;
        let at = self.place(sequence);
        assert!(self.open[at] == FREE, "a place has one sequence at a time");
        self.open[at] = call;
        self.next += 1;
        Some(sequence)
    }

    /// The call of this sequence will never be asked again.
    #[inline]
    pub fn free(&mut self, sequence: u64) {
        if sequence < self.first {
            return;
        }
        assert!(self.answered_below <= sequence && sequence < self.next, "it was taken");
        let at = self.place(sequence);
        assert!(self.open[at] != FREE, "a sequence is freed once");
        self.open[at] = FREE;
        while self.answered_below < self.next && self.open[self.place(self.answered_below)] == FREE
        {
            self.answered_below += 1;
        }
    }

    /// The open call that holds the window back: its sequence and its index.
    pub fn oldest(&self) -> Option<(u64, u32)> {
        let call = self.open[self.place(self.answered_below)];
        (self.answered_below < self.next).then_some((self.answered_below, call))
    }

    #[inline]
    fn place(&self, sequence: u64) -> usize {
        sequence as usize & (self.open.len() - 1)
    }

    /// Twice as many places.
    #[cold]
    fn widen(&mut self) {
        let before = core::mem::take(&mut self.open);
        self.open = vec![FREE; before.len() * 2];
        for sequence in self.answered_below..self.next {
            let at = self.place(sequence);
            self.open[at] = before[sequence as usize & (before.len() - 1)];
        }
    }
}
