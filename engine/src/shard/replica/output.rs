//! Carries out Raft's output: appends WAL records, sends messages to peers, and reports events as
//! `Note`s.

use super::Replica;
use crate::effects::{FileJob, Note, PieceRead, SnapshotRead};
use crate::ids::Position;
use crate::raft::{Body, Event, Hold, Outgoing, Persist};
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
    fn send(&self, step: &mut Step<'_>, messages: &[Outgoing]) {
        let appended = step.shared.wal.appended();
        let synced = step.shared.wal.synced();
        let peers = &mut step.effects.peers;

        // The last message that was encoded for sending now, and the size of its frame.
        let mut previous: Option<(&Outgoing, usize)> = None;
        for message in messages {
            if message.hold == Hold::AfterSync && appended > synced {
                // The message depends on records that are not synced yet.
                let mut frame = Vec::new();
                self.encode(&message.body, &mut frame);
                step.shared.held.hold(appended, message.to, frame);
            } else if let Some((sent, frame_bytes)) = previous
                && sent.to != message.to
                && sent.body == message.body
            {
                // Copy the frame from the end of the previous peer's buffer. `repeat` cannot copy
                // within one buffer, so the peers must differ.
                peers.repeat(sent.to.0, message.to.0, frame_bytes);
            } else if let Body::Snapshot(piece) = message.body
                && !self.snapshots.is_in_memory()
            {
                // The piece is sent once it has been read from the snapshot's file.
                let read = PieceRead { group: self.group, to: message.to, piece };
                step.effects.reads.push(SnapshotRead::Piece(read));
            } else {
                let buffer = peers.to(message.to.0);
                let start = buffer.len();
                self.encode(&message.body, buffer);
                previous = Some((message, buffer.len() - start));
            }
        }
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
