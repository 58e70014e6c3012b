//! A session's call window: the outcomes that its client may ask for again.
//!
//! A window holds the calls at or above its `answered_below`: at most [`WINDOW_REPLIES_MAX`] ordinary calls, and [`WINDOW_WAITS_MAX`]
//! calls that are numbered separately because they may wait for long ([`Call::APART`](wire::Call::APART)).

use crate::machine::Outcome;
use alloc::collections::VecDeque;
use wire::Call;
use wire::limits::{WINDOW_REPLIES_MAX, WINDOW_WAITS_MAX};

/// The outcomes that a session's client may ask for again.
#[derive(Default)]
pub(super) struct Window {
    pub(super) answered_below: u64,
    /// Calls at or above `answered_below`, by sequence.
    pub(super) calls: VecDeque<(u64, Remembered)>,
}

/// What is remembered of a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::machine) enum Remembered {
    Outcome(Outcome),
    /// It waits; the waiter's slot.
    Waiting(u32),
}

impl Window {
    #[inline]
    fn find(&self, sequence: u64) -> Result<usize, usize> {
        // Calls come mostly in order: look at the end first.
        match self.calls.back() {
            None => Err(0),
            Some((last, _)) if *last < sequence => Err(self.calls.len()),
            Some(_) => self.calls.binary_search_by_key(&sequence, |(s, _)| *s),
        }
    }

    /// What is remembered of a call.
    #[inline]
    pub(super) fn get(&self, sequence: u64) -> Option<&Remembered> {
        self.find(sequence).ok().map(|at| &self.calls[at].1)
    }

    /// Remembers a call, anew or in place of what was.
    #[inline]
    pub(super) fn set(&mut self, sequence: u64, what: Remembered) {
        assert!(sequence >= self.answered_below, "an answered call is not remembered");
        match self.find(sequence) {
            Ok(at) => self.calls[at].1 = what,
            Err(at) if at == self.calls.len() => self.calls.push_back((sequence, what)),
            Err(at) => self.calls.insert(at, (sequence, what)),
        }
        let most = if Call::is_apart(sequence) { WINDOW_WAITS_MAX } else { WINDOW_REPLIES_MAX };
        assert!(self.calls.len() as u64 <= most, "the window is bounded");
    }

    /// Takes the first call out that is below `below`. `answered_below` moves with what is taken, so that others may follow
    /// with a later entry.
    pub(super) fn take_below(&mut self, below: u64) -> Option<Remembered> {
        let next = self.calls.front().map_or(u64::MAX, |(sequence, _)| *sequence);
        self.answered_below = self.answered_below.max(below.min(next));
        if next >= below {
            return None;
        }
        assert!(self.answered_below <= next, "what was taken does not come back");
        self.answered_below = next + 1;
        self.calls.pop_front().map(|(_, what)| what)
    }

    /// Forgets a call.
    pub(super) fn forget(&mut self, sequence: u64) {
        if let Ok(at) = self.find(sequence) {
            self.calls.remove(at);
        }
    }

    /// Takes the first call out that is below `answered_below`.
    pub(super) fn take_answered(&mut self) -> Option<Remembered> {
        let (sequence, _) = self.calls.front()?;
        if *sequence >= self.answered_below {
            return None;
        }
        self.calls.pop_front().map(|(_, what)| what)
    }

    /// The waiters of calls that wait.
    pub(super) fn waiting(&self) -> impl Iterator<Item = u32> + '_ {
        self.calls.iter().filter_map(|(_, what)| match what {
            Remembered::Waiting(waiter) => Some(*waiter),
            Remembered::Outcome(_) => None,
        })
    }
}
