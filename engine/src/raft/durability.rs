//! Tracks how much of the log is durable, and whether the term and vote are.
//!
//! Each append is recorded as a pair (WAL position, last index). When the WAL is synced up to a
//! position, the pairs up to it are removed, and the log is durable up to their index. Syncs are
//! identified by position because an index can be reused:
//!
//! 1. Follower A appends 5..9 at position 70, and the sync of 70 is slow.
//! 2. A new leader truncates 7..9 and writes another 7 at position 71.
//! 3. The sync of 70 completes. It does not cover the new entry 7, so step 2 must lower the pair
//!    (70, 9) to (70, 6). Had A kept "index 9 is durable after this sync", it would acknowledge an
//!    entry 7 that a power failure could still lose.

use crate::ids::{Index, Position};
use alloc::collections::VecDeque;

/// Tracks entries and votes through three stages: emitted to the caller, appended to the WAL, and
/// durable.
#[cfg_attr(test, derive(Clone, Debug))]
pub(super) struct Durability {
    /// The last index emitted for the caller to append to the WAL.
    emitted: Index,
    /// The last emitted index, while the caller has not yet reported its WAL position with
    /// `on_appended`.
    waiting: Option<Index>,
    /// The WAL position and last index of each unsynced append, in order of position.
    marks: VecDeque<(Position, Index)>,
    durable: Index,
    vote: VoteState,
    synced: Position,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum VoteState {
    Durable,
    Emitted,
    Appended(Position),
}

impl Durability {
    pub fn new(durable: Index) -> Durability {
        Durability {
            emitted: durable,
            waiting: None,
            marks: VecDeque::new(),
            durable,
            vote: VoteState::Durable,
            synced: Position::ZERO,
        }
    }

    pub fn emitted(&self) -> Index {
        self.emitted
    }

    pub fn durable(&self) -> Index {
        self.durable
    }

    /// Whether the current term and vote are durable.
    pub fn vote_is_durable(&self) -> bool {
        self.vote == VoteState::Durable
    }

    /// Whether any emitted record is not durable yet.
    pub fn awaits_sync(&self) -> bool {
        self.waiting.is_some() || !self.marks.is_empty() || !self.vote_is_durable()
    }

    pub fn on_emitted(&mut self, last: Index) {
        assert!(last > self.emitted, "entries are emitted once");
        assert!(self.durable <= self.emitted, "durable entries were emitted");
        self.emitted = last;
        self.waiting = Some(last);
    }

    pub fn on_vote_emitted(&mut self) {
        self.vote = VoteState::Emitted;
    }

    /// Reports that the entries at and after `from` were truncated. Pending syncs no longer make
    /// those indexes durable.
    pub fn on_truncated(&mut self, from: Index) {
        let last = from.prev();
        self.emitted = self.emitted.min(last);
        self.durable = self.durable.min(last);
        self.waiting = self.waiting.map(|w| w.min(last));

        // Lower the index of each pending sync, so that its completion does not mark the
        // replacement entries as durable.
        for (_, index) in &mut self.marks {
            *index = (*index).min(last);
        }
        assert!(self.durable <= self.emitted, "durable entries were emitted");
    }

    /// Notes that the WAL record for a snapshot installed at `index` was handed to the caller for
    /// writing. Until that record is synced, the log counts as durable only up to `commit` at most,
    /// because later entries on disk may conflict with the snapshot.
    pub fn on_snapshot(&mut self, index: Index, commit: Index) {
        assert!(commit < index, "a snapshot is installed to get ahead");
        self.marks.clear();
        self.durable = self.durable.min(commit);
        self.emitted = index;
        self.waiting = Some(index);
    }

    /// Reports that all records emitted so far are in WAL batches up to `position`.
    pub fn on_appended(&mut self, position: Position) {
        assert!(position > self.synced, "a synced batch takes no more records");

        if let Some(last) = self.waiting.take() {
            match self.marks.back_mut() {
                Some((at, index)) if *at == position => *index = (*index).max(last),
                back => {
                    assert!(back.is_none_or(|(at, _)| *at < position), "positions rise");
                    self.marks.push_back((position, last));
                }
            }
        }

        if self.vote == VoteState::Emitted {
            self.vote = VoteState::Appended(position);
        }
    }

    pub fn on_synced(&mut self, position: Position) {
        self.synced = self.synced.max(position);

        while let Some((at, index)) = self.marks.front().copied() {
            if at > position {
                break;
            }
            self.durable = self.durable.max(index);
            self.marks.pop_front();
        }

        if let VoteState::Appended(at) = self.vote
            && at <= position
        {
            self.vote = VoteState::Durable;
        }
        assert!(self.durable <= self.emitted, "durable entries were emitted");
    }

    /// Makes positions relative to the last sync, so that equivalent states reached by different
    /// histories compare equal.
    #[cfg(test)]
    pub fn rebase(&mut self) {
        let by = core::mem::replace(&mut self.synced, Position::ZERO).0;
        for (at, _) in &mut self.marks {
            at.0 -= by;
        }
        if let VoteState::Appended(at) = &mut self.vote {
            at.0 -= by;
        }
    }
}
