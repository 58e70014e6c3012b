//! Carries out Raft's output: appends WAL records, sends messages to peers, and reports events as
//! `Note`s.

use super::{Replica, codec};
use crate::effects::{FileJob, Note, PieceRead, SnapshotRead};
use crate::ids::{Index, NodeId, Position, Term};
use crate::peers::links::Class;
use crate::raft::{AppendRange, Body, Event, Hold, Outgoing, Persist, SnapshotPiece};
use crate::shard::step::Step;
use crate::wal::{Record, Wal};
use alloc::vec::Vec;

impl Replica {
    /// Carries out the WAL records, messages and events that Raft has put in `step.shared.out`.
    /// This does not create or drop the `Leader` state. After a Raft call that can change the role,
    /// use `Shard::process_output` instead.
    #[inline]
    pub(in crate::shard) fn process_output(&mut self, step: &mut Step<'_>) {
        if !step.shared.out.is_empty() {
            self.carry_out(step);
        }
    }

    /// Appends the WAL records, then sends the messages. The order matters: a message that needs a
    /// sync waits only for the records appended before it.
    fn carry_out(&mut self, step: &mut Step<'_>) {
        let mut out = core::mem::take(&mut step.shared.out);
        assert!(out.install.is_none(), "the snapshot piece was taken with its message");

        if !out.persist.is_empty() {
            let mut position = Position::ZERO;
            for persist in out.persist.drain(..) {
                position = self.persist(&mut step.shared.wal, persist);
            }
            assert!(position > step.shared.wal.synced(), "what was just appended is not synced");
            self.raft.on_appended(position);
        }

        self.send(step, &out.messages);
        out.messages.clear();

        for event in out.events.drain(..) {
            if let Event::Conflict { leader } = event {
                step.effects.files.push(FileJob::SaveConflict { group: self.group, leader });
            }

            let note = Note::of_raft(self.group, event);
            // During a split, do not report "no leader" for a replica of the new (child) shard that
            // is still copying its parent. The child may already have a leader on another node,
            // which this engine learns of from its peers. Reporting "no leader" would make this
            // node's other engines forget that leader.
            let is_leaderless = matches!(note, Note::Leader { leader: None, .. });
            let is_misleading = is_leaderless && self.is_forming();
            if !is_misleading {
                step.effects.notes.push(note);
            }
        }

        // Put the emptied buffers back, so that they are reused.
        let is_snapshot_wanted = out.snapshot_wanted.take().is_some();
        step.shared.out = out;
        if is_snapshot_wanted {
            self.offer_snapshot(step);
        }
    }

    /// Sends Raft messages to peers. Followers that keep up get identical appends, so a repeated
    /// message is copied instead of encoded and checksummed again.
    fn send(&mut self, step: &mut Step<'_>, messages: &[Outgoing]) {
        let appended = step.shared.wal.appended();
        let synced = step.shared.wal.synced();

        // The last message that was encoded for sending now, and the size of its frame.
        let mut previous: Option<(&Outgoing, usize)> = None;
        for message in messages {
            let to = message.to;
            if message.hold == Hold::AfterSync && appended > synced {
                // The message depends on records that are not synced yet.
                let mut frame = Vec::new();
                self.encode(&message.body, &mut frame);
                step.shared.held.hold(appended, to, frame);
            } else if let Body::Snapshot(piece) = message.body {
                self.send_piece(step, to, piece);
                previous = None;
            } else if let Body::Append(range) = &message.body
                && !self.is_admitted(step, to, range)
            {
                self.send_behind_queue(step, to, *range);
                previous = None;
            } else if let Some((sent, frame_bytes)) = previous
                && sent.to != to
                && sent.body == message.body
            {
                // Copy the frame from the end of the previous peer's buffer. `repeat` cannot copy
                // within one buffer, so the peers must differ.
                step.effects.peers.repeat(sent.to.0, to.0, frame_bytes);
            } else {
                let buffer = step.effects.peers.to(to.0);
                let start = buffer.len();
                self.encode(&message.body, buffer);
                previous = Some((message, buffer.len() - start));
            }
        }
    }

    /// True if an append may be sent now, in which case the link has counted its entries.
    #[inline]
    fn is_admitted(&self, step: &mut Step<'_>, to: NodeId, range: &AppendRange) -> bool {
        let links = &mut step.shared.links;
        if range.last == range.prev_index {
            return !links.has_queue(to, self.group);
        }

        let bytes = self.raft.log().bytes_between(range.prev_index, range.last);
        links.admit(to, self.group, class_of(range), bytes)
    }

    /// Handles an append that the link does not admit. Entries wait for the link, and a heartbeat
    /// overtakes them.
    #[cold]
    fn send_behind_queue(&mut self, step: &mut Step<'_>, to: NodeId, range: AppendRange) {
        if range.last == range.prev_index {
            // The follower would reject a heartbeat that names an entry which is still queued.
            let bare = AppendRange {
                prev_index: Index::ZERO,
                prev_term: Term::ZERO,
                last: Index::ZERO,
                ..range
            };
            self.encode(&Body::Append(bare), step.effects.peers.to(to.0));
        } else {
            let mut frame = Vec::new();
            self.encode(&Body::Append(range), &mut frame);
            step.shared.links.enqueue(to, self.group, class_of(&range), frame);
        }
        self.raft.set_queued(to, true);
    }

    #[cold]
    fn send_piece(&mut self, step: &mut Step<'_>, to: NodeId, piece: SnapshotPiece) {
        if piece.length == 0 {
            let out = step.effects.peers.to(to.0);
            codec::encode(self.group, &Body::Snapshot(piece), self.raft.log(), &[], out);
        } else if self.snapshots.is_in_memory() {
            let mut frame = Vec::new();
            self.encode(&Body::Snapshot(piece), &mut frame);
            self.send_for_catching_up(step, to, frame);
        } else {
            // The piece is sent once it has been read from the snapshot's file.
            let read = PieceRead { group: self.group, to: Some(to), piece };
            step.effects.reads.push(SnapshotRead::Piece(read));
        }
    }

    /// Sends a frame with a piece of a snapshot or a page, or lets it wait for the link.
    pub(super) fn send_for_catching_up(&mut self, step: &mut Step<'_>, to: NodeId, frame: Vec<u8>) {
        let links = &mut step.shared.links;
        let is_admitted = links.admit(to, self.group, Class::CatchUp, frame.len() as u64);
        if is_admitted {
            step.effects.peers.to(to.0).extend_from_slice(&frame);
        } else {
            links.enqueue(to, self.group, Class::CatchUp, frame);
            self.raft.set_queued(to, true);
        }
    }

    /// Handles the report that the shard's last queued frame has left for `node`.
    pub fn on_queue_sent(&mut self, node: NodeId) {
        self.raft.set_queued(node, false);
    }

    fn persist(&self, wal: &mut Wal, persist: Persist) -> Position {
        let group = self.group;
        wal.append(match persist {
            Persist::Entries { first, last, last_term } => {
                let bytes = self.raft.log().bytes(first, last);
                let commit = self.raft.commit();
                Record::Entries { group, first, last, last_term, commit, bytes }
            }
            Persist::Truncate { from } => Record::Truncate { group, from },
            Persist::Vote { term, vote } => Record::Vote { group, term, vote },
            Persist::Snapshot { index, term } => Record::Snapshot { group, index, term },
        })
    }
}

/// The urgency of an append: no commit waits for entries that are committed already.
#[inline]
fn class_of(range: &AppendRange) -> Class {
    if range.prev_index < range.commit { Class::CatchUp } else { Class::Live }
}
