//! The WAL's state for each Raft group, and how each record changes it.
//!
//! Appending and recovery share [`Groups::apply`], so a record has the same meaning when it is read
//! as when it was written.

use super::record::{RecordHeader, RecordKind};
use super::spans::Spans;
use crate::ids::{GroupId, Incarnation, Index, NodeId, Term};
use alloc::vec::Vec;

/// A group's state in the WAL, apart from its entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupRow {
    /// The incarnation of the local replica, if there is one.
    pub replica: Option<Incarnation>,
    /// The group's current Raft term.
    pub term: Term,
    /// The node that this node voted for in `term`, if any.
    pub vote: Option<NodeId>,
    /// The highest index that was known to be committed.
    pub commit: Index,
    /// The last index included in the durable snapshot. The log begins after it.
    pub snapshot_index: Index,
    /// The term of the entry at `snapshot_index`.
    pub snapshot_term: Term,
    /// The last index of the log.
    pub last: Index,
}

impl GroupRow {
    /// The state of a Raft group that has no records in the WAL.
    pub const NEW: GroupRow = GroupRow {
        replica: None,
        term: Term::ZERO,
        vote: None,
        commit: Index::ZERO,
        snapshot_index: Index::ZERO,
        snapshot_term: Term::ZERO,
        last: Index::ZERO,
    };

    /// The first index of the log.
    pub fn first(&self) -> Index {
        self.snapshot_index.next()
    }
}

/// The WAL's state for every group: its `GroupRow`, and the locations of its entries (spans).
///
/// Invariant: the spans of a group cover exactly `row.first()..=row.last`.
#[derive(Clone, Debug)]
pub(super) struct Groups<T> {
    /// The group ids in ascending order. `rows` and `spans` have the same order.
    pub ids: Vec<GroupId>,
    pub rows: Vec<GroupRow>,
    pub spans: Vec<Spans<T>>,
}

impl<T: Copy + PartialEq> Groups<T> {
    pub fn new(ids: &[GroupId]) -> Groups<T> {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        assert!(ids.windows(2).all(|w| w[0] < w[1]), "a group is kept once");
        let rows = ids.iter().map(|_| GroupRow::NEW).collect();
        let spans = ids.iter().map(|_| Spans::new()).collect();
        Groups { ids, rows, spans }
    }

    /// The group's position in `ids`, `rows` and `spans`.
    pub fn find(&self, group: GroupId) -> Option<usize> {
        self.ids.binary_search(&group).ok()
    }

    /// Like [`Groups::find`], but inserts the group if it is unknown. An insertion increases the
    /// index of each later group by one.
    pub fn admit(&mut self, group: GroupId) -> usize {
        let at = match self.ids.binary_search(&group) {
            Ok(at) => return at,
            Err(at) => at,
        };

        self.ids.insert(at, group);
        self.rows.insert(at, GroupRow::NEW);
        self.spans.insert(at, Spans::new());

        assert!(self.ids.windows(2).all(|w| w[0] < w[1]), "the groups stay in order");
        assert!(self.rows.len() == self.ids.len(), "each group has a row");
        assert!(self.spans.len() == self.ids.len(), "each group has its spans");
        at
    }

    /// Applies a record to the group at position `at`. `place` is the location of the record's
    /// entries.
    ///
    /// # Errors
    /// Returns a description of why the record is invalid, and changes nothing.
    pub fn apply(
        &mut self,
        at: usize,
        record: &RecordHeader,
        place: T,
    ) -> Result<(), &'static str> {
        let row = &mut self.rows[at];
        let spans = &mut self.spans[at];
        let first = Index(record.first);
        let last = Index(record.last);

        match record.kind {
            RecordKind::Entries => {
                check(first == row.last.next(), "entries do not follow the log's last one")?;
                check(first <= last, "a record of entries holds none")?;

                spans.push(first, last, place);
                row.last = last;
                row.commit = row.commit.max(record.commit());
            }
            RecordKind::Carry => {
                check(first <= last, "a carry record holds no entries")?;
                check(first >= row.first(), "an entry below the snapshot is carried")?;
                check(last <= row.last, "an entry that was cut is carried")?;

                spans.assign(first, last, place);
            }
            RecordKind::Truncate => {
                check(first > row.snapshot_index, "the snapshot is cut")?;
                check(first > row.commit, "a committed entry is cut")?;

                if first <= row.last {
                    spans.truncate(first);
                    row.last = first.prev();
                }
            }
            RecordKind::Vote => {
                check(record.term >= row.term, "the term goes back")?;
                let has_voted = record.term == row.term && row.vote.is_some();
                check(!has_voted || record.vote() == row.vote, "a vote changes within its term")?;

                // In a vote record, `last` is a commit index, or zero if the record stores none.
                check(last <= row.last, "an entry beyond the log is committed")?;
                row.commit = row.commit.max(last);
                row.term = record.term;
                row.vote = record.vote();
            }
            RecordKind::Snapshot => {
                // In a snapshot record, `first` is the last index that the snapshot includes.
                check(first > row.snapshot_index, "the snapshot goes back")?;

                spans.release(first);
                row.snapshot_index = first;
                row.snapshot_term = record.term;
                row.last = row.last.max(first);
                row.commit = row.commit.max(first);
            }
            RecordKind::Replica => {
                *spans = Spans::new();
                *row = GroupRow { replica: record.incarnation(), ..GroupRow::NEW };
            }
            RecordKind::Checkpoint | RecordKind::Free => {
                return Err("the record is of no group");
            }
        }

        assert!(row.snapshot_index <= row.last, "a log does not end below its snapshot");
        if let Some((first, last)) = spans.range() {
            assert!(first == row.first(), "the spans begin where the log does");
            assert!(last == row.last, "the spans end where the log does");
        }
        Ok(())
    }
}

fn check(holds: bool, otherwise: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(otherwise) }
}
