//! Assigns the sequence numbers by which a shard deduplicates a session's calls. A *window* is the
//! span of numbers from the session's oldest unanswered call in that shard to its newest call. It
//! is stored as a ring that maps each number to its open call.

use super::proxied::{RUN_CALLS, RUN_STEP};
use alloc::vec;
use alloc::vec::Vec;
use wire::limits::{WINDOW_REPLIES_MAX, WINDOW_WAITS_MAX};

/// The initial number of slots. The ring grows when the open calls' sequence numbers span a wider
/// range.
const SLOTS: usize = WINDOW_REPLIES_MAX as usize;
/// The marker of a free slot. No call has this index.
const FREE: u32 = u32::MAX;

const _: () = assert!(SLOTS.is_power_of_two() && WINDOW_WAITS_MAX.is_power_of_two());

/// An allocator of sequence numbers. It limits how far they run ahead of the oldest open call,
/// because a shard remembers only a limited number of replies.
#[derive(Clone)]
pub struct Window {
    /// The window's first sequence number. In a session that gateways share, this is the start of
    /// the current *run*: a block of numbers that only this gateway uses. See `proxied.rs`.
    first: u64,
    /// True if another gateway has claimed a later block of sequence numbers. The shard then
    /// refuses this window's numbers.
    is_superseded: bool,
    /// The sequence number of the oldest open call, or `next` if no call is open.
    answered_below: u64,
    next: u64,
    /// The table index of each open call, stored at its sequence number modulo the ring's length.
    /// The length is a power of two.
    open: Vec<u32>,
}

impl Window {
    /// Creates a window whose first sequence number is `first`.
    pub fn new(first: u64) -> Window {
        Window {
            first,
            is_superseded: false,
            answered_below: first,
            next: first,
            open: vec![FREE; SLOTS],
        }
    }

    /// Records that the shard has refused a sequence number as stale.
    pub(in crate::core) fn on_superseded(&mut self, sequence: u64) {
        self.is_superseded |= sequence >= self.first;
    }

    /// In a session that gateways share, skips ahead to the block of sequence numbers that starts
    /// at `first`, if `first` is ahead of the window.
    ///
    /// Once the shard sees a number from the new block, it refuses all earlier numbers, including
    /// those of open calls. So a window with open calls skips only if the shard refuses their
    /// numbers already (`is_superseded`).
    pub(in crate::core) fn catch_up(&mut self, first: u64) {
        if first > self.next && (self.is_superseded || self.answered_below == self.next) {
            self.begin_run(first);
        }
    }

    /// Starts a new run (a block of sequence numbers) if the current run has used all of its
    /// `RUN_CALLS` numbers. The new run starts at `first` or at this node's next block, whichever
    /// is later.
    pub(in crate::core) fn renew_exhausted_run(&mut self, first: u64) {
        if self.next - self.first >= RUN_CALLS {
            self.begin_run(first.max(self.first + RUN_STEP));
        }
    }

    /// Restarts the sequence numbers at `first`. Open calls with earlier numbers lose their slots.
    fn begin_run(&mut self, first: u64) {
        for sequence in self.answered_below..self.next {
            let at = self.slot_of(sequence);
            self.open[at] = FREE;
        }

        self.first = first;
        self.answered_below = first;
        self.next = first;
        self.is_superseded = false;
    }

    /// Returns the sequence number below which every call is answered or will never be resent.
    #[inline]
    pub fn answered_below(&self) -> u64 {
        self.answered_below
    }

    /// Returns whether the next sequence number is less than `room` ahead of the oldest open
    /// call's.
    #[inline]
    pub fn has_room(&self, room: u64) -> bool {
        self.next - self.answered_below < room
    }

    /// Whether no call is open.
    pub(in crate::core) fn is_empty(&self) -> bool {
        self.answered_below == self.next
    }

    /// Assigns the next sequence number to `call`, unless that number would be `room` or more ahead
    /// of the oldest open one.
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
        let at = self.slot_of(sequence);
        assert!(self.open[at] == FREE, "a slot has one sequence at a time");
        self.open[at] = call;
        self.next += 1;
        Some(sequence)
    }

    /// Frees a sequence number, which must never be sent again.
    #[inline]
    pub fn free(&mut self, sequence: u64) {
        if sequence < self.first {
            return;
        }

        assert!(self.answered_below <= sequence && sequence < self.next, "it was taken");
        let at = self.slot_of(sequence);
        assert!(self.open[at] != FREE, "a sequence is freed once");
        self.open[at] = FREE;

        while self.answered_below < self.next
            && self.open[self.slot_of(self.answered_below)] == FREE
        {
            self.answered_below += 1;
        }
    }

    /// Returns the sequence number and the table index of the oldest open call.
    pub fn oldest(&self) -> Option<(u64, u32)> {
        let call = self.open[self.slot_of(self.answered_below)];
        (self.answered_below < self.next).then_some((self.answered_below, call))
    }

    #[inline]
    fn slot_of(&self, sequence: u64) -> usize {
        sequence as usize & (self.open.len() - 1)
    }

    /// Doubles the number of slots.
    #[cold]
    fn widen(&mut self) {
        let before = core::mem::take(&mut self.open);
        self.open = vec![FREE; before.len() * 2];
        for sequence in self.answered_below..self.next {
            let at = self.slot_of(sequence);
            self.open[at] = before[sequence as usize & (before.len() - 1)];
        }
    }
}
