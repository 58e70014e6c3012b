//! Offers a snapshot to followers, and serves the pieces of a snapshot that is in memory.

use super::make::Goal;
use super::{PIECE, Point, SentFrom};
use crate::ids::Index;
use crate::raft::Body;
use crate::shard::replica::{Replica, codec};
use crate::shard::step::Step;
use alloc::borrow::Cow;
use alloc::vec::Vec;

/// A snapshot in memory, to be read piece by piece.
pub(in crate::shard) struct OutgoingSnapshot {
    pub(super) point: Point,
    /// The snapshot's bytes. All pieces except the last have the same size.
    pub(super) pieces: Vec<Vec<u8>>,
    pub(super) total: u64,
}

impl OutgoingSnapshot {
    /// The last entry that the snapshot includes.
    pub(in crate::shard) fn point(&self) -> Point {
        self.point
    }

    /// The index of the last entry that the snapshot includes.
    pub(in crate::shard) fn index(&self) -> Index {
        self.point.index
    }

    /// The snapshot's size, in bytes.
    pub(in crate::shard) fn total(&self) -> u64 {
        self.total
    }

    /// Returns the bytes from `offset` to the end of the piece that contains it, or `None` if
    /// `offset` is past the end of the snapshot or that piece was freed.
    pub(in crate::shard) fn piece_at(&self, offset: u64) -> Option<&[u8]> {
        let offset = usize::try_from(offset).ok()?;
        self.pieces.get(offset / PIECE)?.get(offset % PIECE..).filter(|bytes| !bytes.is_empty())
    }

    /// Frees the pieces before the one that contains `offset`.
    pub(in crate::shard) fn free_before(&mut self, offset: u64) {
        let before = self.pieces.iter_mut().take((offset / PIECE as u64) as usize);
        for piece in before.rev().take_while(|piece| !piece.is_empty()) {
            *piece = Vec::new();
        }
    }

    /// Returns the snapshot's bytes in `range`.
    fn read(&self, range: core::ops::Range<usize>) -> Cow<'_, [u8]> {
        assert!(range.end as u64 <= self.total, "a piece lies in its snapshot");
        let at = range.start / PIECE;
        let from = range.start % PIECE;
        let end = from + range.len();
        if let Some(bytes) = self.pieces[at].get(from..end) {
            return Cow::Borrowed(bytes);
        }

        // The range spans several pieces, so it must be copied.
        let pieces = self.pieces[at..].iter().flatten();
        Cow::Owned(pieces.skip(from).take(range.len()).copied().collect())
    }
}

impl Replica {
    /// Offers a snapshot to a follower, now or once it is made. Uses the first of these that fits:
    ///
    /// 1. The snapshot in memory, if the log still has all entries after it.
    /// 2. The snapshot that is being made for followers.
    /// 3. A snapshot file, existing or new, if [`Replica::offer_file`] chooses one.
    /// 4. A new snapshot in memory.
    pub(in crate::shard) fn offer_snapshot(&mut self, step: &mut Step<'_>) {
        if let Some(outgoing) = &self.snapshots.outgoing
            && outgoing.index().next() >= self.raft.log().first_index()
        {
            let Point { index, term } = outgoing.point;
            return self.raft.on_snapshot_ready(step.now, index, term, outgoing.total);
        }

        // A snapshot that is already being made for followers will serve this one too, so no
        // second one needs to follow it.
        let goal_in_progress = self.snapshots.making.as_ref().map(|making| making.goal);
        if goal_in_progress == Some(Goal::Followers) {
            self.snapshots.is_wanted_by_followers = false;
            return;
        }

        // This offers or requests a file, unless the snapshot is better sent from memory.
        let source = self.offer_file(step);
        if source == SentFrom::File {
            return;
        }

        // Make a snapshot in memory, after any other one that is in progress.
        match goal_in_progress {
            Some(_) => self.snapshots.is_wanted_by_followers = true,
            None => self.snapshots.make(Goal::Followers),
        }
    }

    /// Encodes a peer message as a frame. Log entries and snapshot pieces are copied directly from
    /// the log or the snapshot.
    pub(in crate::shard) fn encode(&self, body: &Body, out: &mut Vec<u8>) {
        let piece = match (body, &self.snapshots.outgoing) {
            (Body::Snapshot(piece), Some(outgoing)) => outgoing.read(piece.range()),
            _ => Cow::default(),
        };
        codec::encode(self.group, body, self.raft.log(), &piece, out);
    }
}
