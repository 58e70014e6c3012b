//! The format of WAL records. A record is covered by its batch's checksum.
//!
//! ```text
//!  at  size  field
//!   0     4  kind    one of the table below
//!   4     4  group   0 if the record belongs to no group
//!   8     4  length  of the body, in bytes
//!  12     4  extra   vote: the candidate, 0 = none; entries: see below
//!  16     8  first   the first index that the record is about
//!  24     8  last    the last index that the record is about
//!  32     8  term
//!  40        body
//!
//!  kind           first          last         term               body
//!  1 entries      first index    last index   of the last entry  the entries, verbatim
//!  2 truncate     first removed
//!  3 vote                        see below    the term
//!  4 snapshot     its index                   of that entry
//!  5 carry        first index    last index   of the last entry  the entries, verbatim
//!  6 checkpoint   first live                                     a row for each group
//!                 segment
//!  7 free         first live
//!                 segment
//!  8 replica      bytes 0..8     bytes 8..16
//!                 of the replica's incarnation
//! ```
//!
//! In a record of entries, `extra` encodes the commit index at the time of the append, as
//! `last - commit + 1`. For example, 1 means that the whole log was committed. 0 means unknown.
//! Older builds neither write nor read this value.
//!
//! A vote record whose `last` is not 0 stores that commit index, and only repeats the term and the
//! vote. Older builds ignore `last`.
//!
//! A replica record starts a new incarnation of the group's replica, and voids all earlier records
//! of that group. An incarnation of zero means that this engine has no replica of the group.
//!
//! A checkpoint row holds a group's state before the batch that contains it. A group's first live
//! index is the one after its snapshot.
//!
//! ```text
//!  at  size  field
//!   0     4  group
//!   4     4  vote            0 = nobody
//!   8     8  term
//!  16     8  commit
//!  24     8  snapshot_index
//!  32     8  snapshot_term
//!  40     8  last            the last index of the log
//!  48    16  replica         its incarnation, 0 = no local replica
//!  64
//! ```

use super::batch::COUNTED_MAX;
use super::groups::GroupRow;
use crate::ids::{GroupId, Incarnation, Index, NodeId, Term};
use wire::bytes::{array_at, put_u32_at, put_u64_at, u32_at, u64_at};

/// Size of a record's header, in bytes.
pub const RECORD_HEADER_BYTES: usize = 40;
/// Size of a checkpoint's row, in bytes.
pub const ROW_BYTES: usize = 64;

const AT_KIND: usize = 0;
const AT_GROUP: usize = AT_KIND + 4;
const AT_LENGTH: usize = AT_GROUP + 4;
const AT_EXTRA: usize = AT_LENGTH + 4;
const AT_FIRST: usize = AT_EXTRA + 4;
const AT_LAST: usize = AT_FIRST + 8;
const AT_TERM: usize = AT_LAST + 8;
const _: () = assert!(AT_TERM + 8 == RECORD_HEADER_BYTES);

const ROW_GROUP: usize = 0;
const ROW_VOTE: usize = ROW_GROUP + 4;
const ROW_TERM: usize = ROW_VOTE + 4;
const ROW_COMMIT: usize = ROW_TERM + 8;
const ROW_SNAPSHOT_INDEX: usize = ROW_COMMIT + 8;
const ROW_SNAPSHOT_TERM: usize = ROW_SNAPSHOT_INDEX + 8;
const ROW_LAST: usize = ROW_SNAPSHOT_TERM + 8;
const ROW_REPLICA: usize = ROW_LAST + 8;
const _: () = assert!(ROW_REPLICA + 16 == ROW_BYTES);

/// The type of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum RecordKind {
    /// Log entries that are appended after the group's last entry.
    Entries = 1,
    /// Removes a group's entries, starting at the index in the header's `first` field.
    Truncate = 2,
    /// A group's term and vote.
    Vote = 3,
    /// Records that a durable snapshot has replaced a group's log up to the index in the header's
    /// `first` field.
    Snapshot = 4,
    /// A copy of existing entries, written so that their old segment can be freed.
    Carry = 5,
    /// The state of every group when the segment was opened.
    Checkpoint = 6,
    /// Records that the segments numbered below the header's `first` field are no longer needed.
    Free = 7,
    /// Creates or removes the group's replica.
    Replica = 8,
}

impl RecordKind {
    fn from_number(number: u32) -> Option<RecordKind> {
        use RecordKind::*;
        [Entries, Truncate, Vote, Snapshot, Carry, Checkpoint, Free, Replica]
            .into_iter()
            .find(|kind| *kind as u32 == number)
    }
}

/// A record's header. The meaning of each field depends on the kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordHeader {
    /// The record's type.
    pub kind: RecordKind,
    /// The Raft group that the record belongs to.
    pub group: GroupId,
    /// The length of the body, in bytes.
    pub length: u32,
    /// The candidate in a vote record, or the encoded commit index in a record of entries.
    pub extra: u32,
    /// The first index (or segment) that the record is about.
    pub first: u64,
    /// The last index that the record is about.
    pub last: u64,
    /// The term.
    pub term: Term,
}

impl RecordHeader {
    /// Creates a header for a record of `kind` about `group`, with every other field zero.
    pub const fn new(kind: RecordKind, group: GroupId) -> RecordHeader {
        RecordHeader { kind, group, length: 0, extra: 0, first: 0, last: 0, term: Term::ZERO }
    }

    /// The candidate in a vote record.
    pub fn vote(&self) -> Option<NodeId> {
        assert!(self.kind == RecordKind::Vote, "a vote has a candidate");
        node_from_number(self.extra)
    }

    /// Returns this header with a vote for `node`.
    pub fn with_vote(self, node: Option<NodeId>) -> RecordHeader {
        RecordHeader { extra: node_to_number(node), ..self }
    }

    /// The commit index when these entries were appended, or zero if it was not recorded.
    pub fn commit(&self) -> Index {
        assert!(self.kind == RecordKind::Entries, "only entries have a commit index");
        let decode = |open: u64| Index((self.last + 1).saturating_sub(open));
        if self.extra == 0 { Index::ZERO } else { decode(self.extra.into()) }
    }

    /// Returns this header with the commit index `commit`, capped at the record's last index.
    pub fn with_commit(self, commit: Index) -> RecordHeader {
        assert!(self.kind == RecordKind::Entries, "only entries have a commit index");
        let open = self.last.saturating_sub(commit.0) + 1;
        RecordHeader { extra: u32::try_from(open).unwrap_or(0), ..self }
    }

    /// Creates the header of a replica record. The record sets the incarnation of the group's
    /// replica, or removes the replica if `replica` is `None`.
    pub fn of_replica(group: GroupId, replica: Option<Incarnation>) -> RecordHeader {
        let bytes = replica_to_bytes(replica);
        RecordHeader {
            first: u64_at(&bytes, 0),
            last: u64_at(&bytes, 8),
            ..RecordHeader::new(RecordKind::Replica, group)
        }
    }

    /// The incarnation that a replica record names.
    pub fn incarnation(&self) -> Option<Incarnation> {
        let mut bytes = [0; 16];
        put_u64_at(&mut bytes, 0, self.first);
        put_u64_at(&mut bytes, 8, self.last);
        replica_from_bytes(bytes)
    }

    /// Encodes the header.
    pub fn to_bytes(&self) -> [u8; RECORD_HEADER_BYTES] {
        let mut b = [0u8; RECORD_HEADER_BYTES];
        put_u32_at(&mut b, AT_KIND, self.kind as u32);
        put_u32_at(&mut b, AT_GROUP, self.group.0);
        put_u32_at(&mut b, AT_LENGTH, self.length);
        put_u32_at(&mut b, AT_EXTRA, self.extra);
        put_u64_at(&mut b, AT_FIRST, self.first);
        put_u64_at(&mut b, AT_LAST, self.last);
        put_u64_at(&mut b, AT_TERM, self.term.0);
        b
    }
}

/// Parses the first record of a batch's body. Returns its header, its body and the remaining bytes,
/// or `None` if it is malformed.
pub fn split(bytes: &[u8]) -> Option<(RecordHeader, &[u8], &[u8])> {
    let (head, rest) = bytes.split_first_chunk::<RECORD_HEADER_BYTES>()?;
    let header = RecordHeader {
        kind: RecordKind::from_number(u32_at(head, AT_KIND))?,
        group: GroupId(u32_at(head, AT_GROUP)),
        length: u32_at(head, AT_LENGTH),
        extra: u32_at(head, AT_EXTRA),
        first: u64_at(head, AT_FIRST),
        last: u64_at(head, AT_LAST),
        term: Term(u64_at(head, AT_TERM)),
    };
    let (body, rest) = rest.split_at_checked(header.length as usize)?;

    // In a replica record, `first` and `last` are the halves of a random incarnation, so any value
    // is valid.
    let is_valid =
        header.kind == RecordKind::Replica || header.first.max(header.last) <= COUNTED_MAX;
    is_valid.then_some((header, body, rest))
}

/// The size of a checkpoint with `groups` rows, in bytes.
pub const fn checkpoint_bytes(groups: usize) -> usize {
    RECORD_HEADER_BYTES + groups * ROW_BYTES
}

/// Encodes one group's row of a checkpoint.
pub fn row_to_bytes(group: GroupId, row: &GroupRow) -> [u8; ROW_BYTES] {
    let mut b = [0u8; ROW_BYTES];
    put_u32_at(&mut b, ROW_GROUP, group.0);
    put_u32_at(&mut b, ROW_VOTE, node_to_number(row.vote));
    put_u64_at(&mut b, ROW_TERM, row.term.0);
    put_u64_at(&mut b, ROW_COMMIT, row.commit.0);
    put_u64_at(&mut b, ROW_SNAPSHOT_INDEX, row.snapshot_index.0);
    put_u64_at(&mut b, ROW_SNAPSHOT_TERM, row.snapshot_term.0);
    put_u64_at(&mut b, ROW_LAST, row.last.0);
    b[ROW_REPLICA..].copy_from_slice(&replica_to_bytes(row.replica));
    b
}

/// Decodes the rows of a checkpoint's body. Bytes after the last whole row are ignored.
pub fn rows(body: &[u8]) -> impl Iterator<Item = (GroupId, GroupRow)> {
    body.as_chunks::<ROW_BYTES>().0.iter().map(|b| {
        let row = GroupRow {
            replica: replica_from_bytes(array_at(b, ROW_REPLICA)),
            vote: node_from_number(u32_at(b, ROW_VOTE)),
            term: Term(u64_at(b, ROW_TERM)),
            commit: Index(u64_at(b, ROW_COMMIT)),
            snapshot_index: Index(u64_at(b, ROW_SNAPSHOT_INDEX)),
            snapshot_term: Term(u64_at(b, ROW_SNAPSHOT_TERM)),
            last: Index(u64_at(b, ROW_LAST)),
        };
        (GroupId(u32_at(b, ROW_GROUP)), row)
    })
}

fn replica_to_bytes(replica: Option<Incarnation>) -> [u8; 16] {
    assert!(replica != Some(Incarnation([0; 16])), "an incarnation is never all zero");
    replica.map_or([0; 16], |r| r.0)
}

fn replica_from_bytes(bytes: [u8; 16]) -> Option<Incarnation> {
    (bytes != [0; 16]).then_some(Incarnation(bytes))
}

fn node_to_number(node: Option<NodeId>) -> u32 {
    assert!(node != Some(NodeId(0)), "nodes count from 1");
    node.map_or(0, |n| n.0)
}

fn node_from_number(number: u32) -> Option<NodeId> {
    (number != 0).then_some(NodeId(number))
}
