//! The effects of a call into Raft, as data.

use super::Log;
use crate::ids::{Index, NodeId, Term};
use alloc::vec::Vec;
use wire::peer;

/// The effects for the caller to carry out. The caller must drain them after **every** call into
/// Raft, because their log ranges are valid only until the next call.
///
/// **Order**: append the `persist` records to the WAL in order, call
/// [`Raft::on_appended`](super::Raft::on_appended) once with the position of the last, then handle
/// the other fields.
#[derive(Default)]
pub struct Output {
    /// Records to append to the WAL.
    pub persist: Vec<Persist>,
    /// Messages to send to peers.
    pub messages: Vec<Outgoing>,
    /// A snapshot piece from the message just handled. The caller must store its bytes.
    pub install: Option<Install>,
    /// A follower that needs entries which are no longer in memory. The caller must create a
    /// snapshot and call [`Raft::on_snapshot_ready`](super::Raft::on_snapshot_ready). The request
    /// is repeated after a timeout.
    pub snapshot_wanted: Option<NodeId>,
    /// Events to report.
    pub events: Vec<Event>,
}

impl Output {
    /// Whether there are no effects.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.persist.is_empty()
            && self.messages.is_empty()
            && self.install.is_none()
            && self.snapshot_wanted.is_none()
            && self.events.is_empty()
    }

    /// Removes all effects, keeping the allocated capacity.
    #[cfg(test)]
    pub fn clear(&mut self) {
        self.persist.clear();
        self.messages.clear();
        self.install = None;
        self.snapshot_wanted = None;
        self.events.clear();
    }

    pub(super) fn send(&mut self, to: NodeId, hold: Hold, body: Body) {
        self.messages.push(Outgoing { to, hold, body });
    }
}

/// An event that a replica reports to its caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// The leader changed, as far as this replica knows.
    Leader {
        /// The term in which the leader changed.
        term: Term,
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// This replica begins to campaign.
    Campaign {
        /// The term for which the replica campaigns.
        term: Term,
    },
    /// The leader sends a snapshot, because a follower is too far behind to catch up from the log.
    SnapshotSent {
        /// The follower.
        to: NodeId,
    },
    /// The leader has found that a follower lacks entries which it acknowledged.
    Reverted {
        /// The follower.
        node: NodeId,
        /// The last index that it acknowledged.
        acknowledged: Index,
        /// The last index at which its log can match.
        kept: Index,
        /// True if its replica is replaced, and false if it only gets the entries again.
        is_replaced: bool,
    },
    /// A conflict with a leader's log has begun or ended. The caller must store that.
    Conflict {
        /// The leader that lacks committed entries of this replica, or `None` once the conflict has
        /// ended.
        leader: Option<NodeId>,
    },
    /// Another node claims to lead beside this replica's leader, and is ignored.
    SecondLeader {
        /// The node.
        node: NodeId,
        /// This replica's term.
        term: Term,
    },
}

/// A record for the WAL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Persist {
    /// A contiguous run of log entries. [`Log::bytes`] returns their bytes.
    Entries {
        /// The first entry's index.
        first: Index,
        /// The last entry's index.
        last: Index,
        /// The last entry's term.
        last_term: Term,
    },
    /// Removes the entries at and after `from`.
    Truncate {
        /// The first index to remove.
        from: Index,
    },
    /// The current term, and the candidate that this node voted for in that term.
    Vote {
        /// The term.
        term: Term,
        /// The candidate voted for, if any.
        vote: Option<NodeId>,
    },
    /// Records that an installed snapshot replaces the log up to `index`. The snapshot's file is
    /// already durable.
    Snapshot {
        /// The last index included in the snapshot.
        index: Index,
        /// The term of the snapshot's last entry.
        term: Term,
    },
}

/// The condition for sending a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hold {
    /// Send the message immediately.
    Now,
    /// Send the message only after all WAL records emitted so far are synced, including those from
    /// the current call into Raft.
    AfterSync,
}

/// A message to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Outgoing {
    /// The recipient.
    pub to: NodeId,
    /// The condition that must hold before the message is sent.
    pub hold: Hold,
    /// The message to send.
    pub body: Body,
}

/// A message's content: either the wire message, or a reference to bytes in the log or a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Body {
    /// Asks for a vote.
    Vote(peer::Vote),
    /// The reply to a vote request.
    VoteReply(peer::VoteReply),
    /// Entries of the log, or a heartbeat.
    Append(AppendRange),
    /// The reply to an append.
    AppendReply(peer::AppendReply),
    /// A piece of a snapshot.
    Snapshot(SnapshotPiece),
    /// The reply to a snapshot piece.
    SnapshotReply(peer::SnapshotReply),
    /// Asks the follower to campaign.
    TimeoutNow(peer::TimeoutNow),
    /// Tells a replica that it does not belong to the group.
    Leave(peer::Leave),
}

/// An `Append` message that refers to its entries by log index instead of containing them. The
/// entries are contiguous in memory, from `prev_index + 1` through `last`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AppendRange {
    /// The leader's term.
    pub term: Term,
    /// The index before the first entry.
    pub prev_index: Index,
    /// The term of the entry at `prev_index`.
    pub prev_term: Term,
    /// The index of the last entry, or `prev_index` if there are no entries.
    pub last: Index,
    /// The leader's commit index.
    pub commit: Index,
    /// The leader's timestamp, which the reply echoes.
    pub sent_at: u64,
}

impl AppendRange {
    /// Builds the wire message, which borrows its entries from `log`.
    pub fn message<'a>(&self, log: &'a Log) -> peer::Append<'a> {
        let count = self.last.0 - self.prev_index.0;
        let entries =
            if count == 0 { &[][..] } else { log.bytes(self.prev_index.next(), self.last) };

        peer::Append {
            term: self.term.0,
            prev_index: self.prev_index.0,
            prev_term: self.prev_term.0,
            commit: self.commit.0,
            sent_at: self.sent_at,
            count: u32::try_from(count).expect("a message's entries fit a message"),
            entries,
        }
    }
}

/// A piece of the snapshot most recently passed to `Raft::on_snapshot_ready`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotPiece {
    /// The leader's term.
    pub term: Term,
    /// The last index included in the snapshot.
    pub index: Index,
    /// The term of the snapshot's last entry.
    pub index_term: Term,
    /// The leader's timestamp, which the reply echoes.
    pub sent_at: u64,
    /// The piece's offset in the snapshot, in bytes.
    pub offset: u64,
    /// The piece's length, in bytes.
    pub length: usize,
    /// The size of the whole snapshot, in bytes.
    pub total: u64,
}

impl SnapshotPiece {
    /// The piece's byte range in the snapshot.
    pub fn range(&self) -> core::ops::Range<usize> {
        let start = usize::try_from(self.offset).expect("a snapshot lies in memory");
        start..start + self.length
    }

    /// Builds the wire message. `bytes` must be the part of the snapshot at
    /// [`SnapshotPiece::range`].
    pub fn message<'a>(&self, bytes: &'a [u8]) -> peer::Snapshot<'a> {
        assert_eq!(bytes.len(), self.length, "the bytes are those of the piece");
        peer::Snapshot {
            term: self.term.0,
            index: self.index.0,
            index_term: self.index_term.0,
            sent_at: self.sent_at,
            offset: self.offset,
            total: self.total,
            bytes,
        }
    }
}

/// A request to store the snapshot piece in the message just handled.
///
/// A piece at `offset` 0 starts a new snapshot, and earlier pieces are discarded. After the piece
/// that ends at `total`, the caller makes the snapshot durable, restores its state from it, and
/// calls [`Raft::on_snapshot_installed`](super::Raft::on_snapshot_installed).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Install {
    /// The last index included in the snapshot.
    pub index: Index,
    /// The term of the snapshot's last entry.
    pub term: Term,
    /// The piece's offset, in bytes. All earlier bytes are already stored.
    pub offset: u64,
    /// The size of the whole snapshot, in bytes.
    pub total: u64,
}
