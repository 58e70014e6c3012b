//! A replica's persistent state, rebuilt by replaying the WAL.

use super::{Configuration, Log};
use crate::entry::{Entry, kind};
use crate::ids::{Index, NodeId, Term};
use crate::limits::LOG_KEPT_BYTES_MAX;

/// One group's state as recovered from the WAL. Pass it every record of the group, oldest first.
///
/// The WAL must be synced before the replay, because every replayed record is treated as durable.
pub struct PersistentState {
    pub(super) log: Log,
    pub(super) term: Term,
    pub(super) vote: Option<NodeId>,
    pub(super) commit: Index,
    pub(super) snapshot: Index,
    pub(super) applied: Index,
}

impl Default for PersistentState {
    fn default() -> PersistentState {
        PersistentState {
            log: Log::default(),
            term: Term::ZERO,
            vote: None,
            commit: Index::ZERO,
            snapshot: Index::ZERO,
            applied: Index::ZERO,
        }
    }
}

/// An inconsistency in the replayed records, caused by WAL damage or a bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RestoreError {
    /// Entries are missing before this one.
    #[error("entry {index} follows entry {last}: the entries between them are missing")]
    Gap {
        /// The index of the entry after the gap.
        index: Index,
        /// The index of the last entry before the gap.
        last: Index,
    },
    /// A different entry already has this index, and was not truncated.
    #[error("entry {index} is in the WAL twice, with different contents")]
    Conflict {
        /// The entry's index.
        index: Index,
    },
    /// An entry has a lower term than the preceding entry.
    #[error("entry {index} has a lower term than the entry before it")]
    TermFell {
        /// The entry's index.
        index: Index,
    },
    /// A configuration entry cannot be decoded.
    #[error("entry {index} holds a membership that this version cannot read")]
    Members {
        /// The entry's index.
        index: Index,
    },
    /// The WAL has records for a group that has no replica on this node.
    #[error("the WAL has records for this shard, but lists no replica of it on this node")]
    NoReplica,
    /// The term decreased, or the vote changed within a term.
    #[error("the vote in term {term} contradicts an earlier record")]
    Vote {
        /// The term of the contradictory vote record.
        term: Term,
    },
    /// The log ends before the commit index.
    #[error("entry {commit} is committed, but the log ends at entry {last}")]
    Short {
        /// The commit index.
        commit: Index,
        /// The log's last index.
        last: Index,
    },
}

impl PersistentState {
    /// The term of the last replayed vote.
    pub fn term(&self) -> Term {
        self.term
    }

    /// Replays a log entry. An entry that a snapshot covers is ignored. So is an identical
    /// duplicate, because reclaiming WAL space can copy an entry into a newer segment.
    ///
    /// # Errors
    /// - [`RestoreError::Gap`] if earlier entries are missing.
    /// - [`RestoreError::Conflict`] if a different entry has the same index.
    /// - [`RestoreError::TermFell`] if the term is lower than the previous entry's.
    /// - [`RestoreError::Members`] if the entry contains a membership that cannot be decoded.
    pub fn on_entry(&mut self, entry: Entry<'_>) -> Result<(), RestoreError> {
        let index = entry.header.index;
        let is_covered_by_snapshot = index < self.log.first_index();
        if is_covered_by_snapshot {
            return Ok(());
        }

        let last = self.log.last_index();
        if index > last.next() {
            return Err(RestoreError::Gap { index, last });
        }

        if let Some(there) = self.log.entry(index) {
            let same = there.bytes == entry.bytes;
            return if same { Ok(()) } else { Err(RestoreError::Conflict { index }) };
        }

        if entry.header.term < self.log.last_term() {
            return Err(RestoreError::TermFell { index });
        }
        let is_configuration = entry.header.kind == kind::MEMBERS;
        if is_configuration && Configuration::decode(entry.payload).is_none() {
            return Err(RestoreError::Members { index });
        }

        self.log.extend(entry.bytes);
        Ok(())
    }

    /// Replays a record of a term and of the vote that this replica cast in that term.
    ///
    /// # Errors
    /// [`RestoreError::Vote`] if the term decreases, or the vote changes within a term.
    pub fn on_vote(&mut self, term: Term, vote: Option<NodeId>) -> Result<(), RestoreError> {
        let changed = term == self.term && self.vote.is_some() && self.vote != vote;
        if term < self.term || changed {
            return Err(RestoreError::Vote { term });
        }

        self.term = term;
        self.vote = vote;
        Ok(())
    }

    /// Replays the record of a durable snapshot, which replaces the log up to `index`.
    pub fn on_snapshot(&mut self, index: Index, term: Term) {
        if index <= self.snapshot {
            return;
        }

        self.snapshot = index;
        self.applied = self.applied.max(index);
        self.commit = self.commit.max(index);

        if self.log.term_at(index) == Some(term) {
            self.log.drop_to(index);
        } else if index >= self.log.first_index() {
            // The log ends before `index`, or has an entry of another term there. The snapshot is
            // committed, so it replaces the whole log.
            self.log.reset(index, term, Configuration::UNKNOWN);
        }
    }

    /// Sets the membership before the log's first entry: that of the newest snapshot, or the
    /// group's initial one.
    pub fn on_configuration(&mut self, configuration: Configuration) {
        self.log.init_configuration(configuration);
    }

    /// Replays a commit index. Entries can be applied during the replay only if it precedes them.
    pub fn on_commit(&mut self, commit: Index) {
        self.commit = self.commit.max(commit);
    }

    /// The highest index that is known to be committed.
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// Notes that the next entry was applied during the replay. Only the newest applied entries
    /// stay in memory.
    pub fn on_applied(&mut self, index: Index) {
        assert!(index == self.applied.next(), "entries are applied in order");
        assert!(index <= self.commit, "only what is committed is applied");

        self.applied = index;
        if self.log.bytes_after(Index::ZERO) > 2 * LOG_KEPT_BYTES_MAX as u64 {
            self.log.drop_to(self.log.kept_from(LOG_KEPT_BYTES_MAX).min(index));
        }
    }

    /// The last index included in the newest snapshot; zero if there is none.
    #[cfg(test)]
    pub fn snapshot_index(&self) -> Index {
        self.snapshot
    }

    /// Validates the state after the last WAL record is replayed.
    ///
    /// # Errors
    /// [`RestoreError::Short`] if the log ends before the commit index.
    pub fn check(&self) -> Result<(), RestoreError> {
        let last = self.log.last_index();
        if self.commit > last {
            return Err(RestoreError::Short { commit: self.commit, last });
        }
        Ok(())
    }
}
