//! A session's call window: the stored outcomes of recent calls, so that a retried call is answered
//! without being applied twice.
//!
//! The client has confirmed the replies to all calls numbered below `answered_below`, so a window
//! keeps only the calls from that number on. A session has at most [`WINDOW_REPLIES_MAX`] ordinary
//! calls, and [`WINDOW_WAITS_MAX`] calls that are numbered separately because they may wait for
//! long ([`Call::WAIT_WINDOW_START`](wire::Call::WAIT_WINDOW_START)).

use crate::limits::REMEMBERED_FREE_BYTES;
use crate::machine::Outcome;
use crate::share::Fill;
use alloc::collections::{BTreeMap, VecDeque};
use wire::Call;
use wire::auth::PrincipalId;
use wire::limits::{WINDOW_REPLIES_MAX, WINDOW_WAITS_MAX};

/// The stored outcomes of a session's recent calls, kept so that a retried call gets the same
/// reply.
#[derive(Default)]
pub(super) struct Window {
    pub(super) answered_below: u64,
    /// Calls at or above `answered_below`, by sequence.
    pub(super) calls: VecDeque<(u64, CallState)>,
}

/// The stored state of a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::machine) enum CallState {
    Outcome(Outcome),
    /// The call is waiting. The value is the slot of its waiter.
    Waiting(u32),
}

/// The size of the results of steps in all of a shard's windows, in bytes.
#[derive(Default)]
pub(super) struct Remembered {
    pub(super) bytes: u64,
    /// The part that each principal has in results of over [`REMEMBERED_FREE_BYTES`].
    large: BTreeMap<PrincipalId, u64>,
}

impl Remembered {
    #[inline(always)]
    pub(super) fn add(&mut self, principal: PrincipalId, call_state: &CallState) {
        let bytes = call_state.results_bytes();
        self.bytes += bytes;
        if bytes > REMEMBERED_FREE_BYTES as u64 {
            *self.large.entry(principal).or_default() += bytes;
        }
    }

    #[inline(always)]
    pub(super) fn remove(&mut self, principal: PrincipalId, call_state: &CallState) {
        let bytes = call_state.results_bytes();
        self.bytes -= bytes;
        if bytes > REMEMBERED_FREE_BYTES as u64 {
            self.remove_large(principal, bytes);
        }
    }

    /// The bytes that a principal may add within its [share](crate::share) of `limit`.
    #[inline]
    pub(super) fn room(&self, principal: PrincipalId, limit: u64) -> u64 {
        let own = self.large.get(&principal).copied().unwrap_or(0);
        Fill { used: self.bytes, capacity: limit }.room(own)
    }

    #[inline(never)]
    fn remove_large(&mut self, principal: PrincipalId, bytes: u64) {
        let own = self.large.get_mut(&principal).expect("the results were counted");
        *own -= bytes;
        if *own == 0 {
            self.large.remove(&principal);
        }
    }
}

impl CallState {
    /// The size of the call's results, if it has steps, in bytes.
    #[inline(always)]
    fn results_bytes(&self) -> u64 {
        match self {
            CallState::Outcome(Outcome::Results(results)) => results.rows().len() as u64,
            _ => 0,
        }
    }
}

impl Window {
    #[inline(always)]
    fn find(&self, sequence: u64) -> Result<usize, usize> {
        // Calls usually arrive in sequence order, so compare with the last call before searching.
        match self.calls.back() {
            None => Err(0),
            Some((last, _)) if *last < sequence => Err(self.calls.len()),
            Some(_) => self.calls.binary_search_by_key(&sequence, |(s, _)| *s),
        }
    }

    #[inline]
    pub(super) fn get(&self, sequence: u64) -> Option<&CallState> {
        let (_, call_state) = &self.calls[self.find(sequence).ok()?];
        Some(call_state)
    }

    /// Inserts or replaces the state of a call.
    #[inline(always)]
    pub(super) fn set(&mut self, sequence: u64, call_state: CallState) {
        assert!(sequence >= self.answered_below, "an answered call is not remembered");

        match self.find(sequence) {
            Ok(at) => {
                let (_, stored) = &mut self.calls[at];
                *stored = call_state;
            }
            Err(at) if at == self.calls.len() => self.calls.push_back((sequence, call_state)),
            Err(at) => self.calls.insert(at, (sequence, call_state)),
        }

        let most =
            if Call::is_in_wait_window(sequence) { WINDOW_WAITS_MAX } else { WINDOW_REPLIES_MAX };
        assert!(self.calls.len() as u64 <= most, "the window is bounded");
    }

    /// Removes and returns the oldest call if its sequence number is less than `below`.
    ///
    /// Also advances `answered_below` towards `below`, but never past a call that is still in the
    /// window. The caller may therefore stop at any point, and remove the remaining calls in a
    /// later log entry.
    pub(super) fn take_below(&mut self, below: u64) -> Option<CallState> {
        let next = self.calls.front().map_or(u64::MAX, |(sequence, _)| *sequence);
        self.answered_below = self.answered_below.max(below.min(next));
        if next >= below {
            return None;
        }

        assert!(self.answered_below <= next, "what was taken does not come back");
        self.answered_below = next + 1;
        self.calls.pop_front().map(|(_, call_state)| call_state)
    }

    pub(super) fn forget(&mut self, sequence: u64) {
        if let Ok(at) = self.find(sequence) {
            self.calls.remove(at);
        }
    }

    /// Removes and returns the oldest call if its sequence number is below `answered_below`.
    #[inline(always)]
    pub(super) fn take_answered(&mut self) -> Option<CallState> {
        let (sequence, _) = self.calls.front()?;
        if *sequence >= self.answered_below {
            return None;
        }
        self.calls.pop_front().map(|(_, call_state)| call_state)
    }

    /// The waiter slots of the window's waiting calls.
    pub(super) fn waiting(&self) -> impl Iterator<Item = u32> + '_ {
        self.calls.iter().filter_map(|(_, call_state)| match call_state {
            CallState::Waiting(waiter) => Some(*waiter),
            CallState::Outcome(_) => None,
        })
    }
}
