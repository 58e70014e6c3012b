//! Makes a snapshot durable: writes its file, records it in the WAL, and frees what it replaces.

use super::Point;
use crate::controller::Cause;
use crate::effects::{Note, SnapshotPart};
use crate::ids::{Index, Position};
use crate::raft::Configuration;
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::time::Time;
use crate::wal::Record;
use alloc::vec::Vec;

/// A snapshot that is being written to disk.
pub(super) struct Saving {
    pub point: Point,
    /// For a snapshot received from the leader: the members and state to install once the snapshot
    /// is on disk.
    pub installs: Option<(Configuration, State)>,
    /// True once the snapshot file is on disk, and only the queue pages that it refers to remain to
    /// be saved.
    pub is_written: bool,
}

impl Replica {
    /// Notes that all pieces of a snapshot have been passed to the disk.
    pub(super) fn on_all_pieces_queued(&mut self, step: &mut Step<'_>, point: Point, bytes: u64) {
        let index = point.index;
        step.effects.notes.push(Note::SnapshotMade { group: self.group, index, bytes });
        assert!(self.snapshots.saving.is_none(), "one snapshot is saved at a time");
        assert!(bytes > 0, "a snapshot has bytes");
        self.stream.on_made(point, bytes);
        self.snapshots.saving = Some(Saving { point, installs: None, is_written: false });
    }

    /// Has a piece written to the snapshot's file. The `last` piece completes the file.
    pub(super) fn write_piece(
        &self,
        step: &mut Step<'_>,
        point: Point,
        offset: u64,
        bytes: Vec<u8>,
        last: bool,
    ) {
        let group = self.group;
        let Point { index, term } = point;
        assert!(!bytes.is_empty(), "a part has bytes");
        step.shared.rooms.written_bytes += bytes.len() as u64;

        let is_urgent = step.shared.controller.is_in_effect(Cause::Wal);
        step.effects.saves.push(SnapshotPart {
            group,
            index,
            term,
            offset,
            bytes,
            last,
            is_urgent,
        });
    }

    /// Lets the WAL free its oldest segment, which still has this replica's entries `first..=last`.
    /// If `first` is applied, this starts a snapshot. Otherwise it copies the entries to the end of
    /// the WAL. Returns true if a snapshot was started.
    pub fn unpin(&mut self, step: &mut Step<'_>, first: Index, last: Index) -> bool {
        if first <= self.applied {
            // If a snapshot from the leader is still waiting for its pages, abandon it, because it
            // blocks `make_snapshot`. Fetching the pages can take minutes, and meanwhile the WAL,
            // which all shards share, could fill up.
            self.give_up_install(step);
            return self.make_snapshot();
        }

        self.copy_to_wal_end(step, first, last);
        false
    }

    /// Appends the unapplied entries `first..=last` to the WAL again, as far as they fit into the
    /// current WAL batch. The rest is left to a later iteration of the event loop.
    fn copy_to_wal_end(&self, step: &mut Step<'_>, first: Index, last: Index) {
        let log = self.raft.log();
        let group = self.group;
        assert!(first >= log.first_index(), "what is not applied is in memory");
        assert!(last <= log.last_index(), "the WAL holds no more than the log");

        // Each record has one run of entries that are contiguous in memory. A run has at least one
        // entry, so it may exceed the room.
        let mut from = first;
        while from <= last {
            let room = step.shared.wal.carry_room();
            let to = log.run_end(from, last, room);
            let bytes = log.bytes(from, to);
            let last_term = log.term_at(to).expect("a run lies in memory");
            if bytes.len() > room {
                break;
            }

            let record = Record::Carry { group, first: from, last: to, last_term, bytes };
            step.shared.wal.append(record);
            from = to.next();
        }
    }

    /// Handles the completed write of a snapshot file.
    pub fn on_saved(&mut self, step: &mut Step<'_>, index: Index) {
        let Some(saving) = &mut self.snapshots.saving else { return };
        let saving_index = saving.point.index;
        assert_eq!(saving_index, index, "one snapshot of a group is saved at a time");
        saving.is_written = true;
        self.record_if_saved(step);
    }

    /// Records a saved snapshot in the WAL once the snapshot's pages are also on disk. A snapshot
    /// received from the leader is abandoned if no replica supplies its pages. Waiting for them
    /// forever could deadlock the shard:
    ///
    /// 1. Node 1 sends a snapshot to node 2, and fails. Node 2 accepts no entries until it has the
    ///    snapshot's pages.
    /// 2. Node 3 has the entries that fill those pages, but does not know that they are committed.
    ///    So it has not applied them, and cannot supply the pages.
    /// 3. Node 3 can commit nothing without node 2, so each waits for the other.
    pub(in crate::shard) fn record_if_saved(&mut self, step: &mut Step<'_>) {
        if self.awaits_pages() && !self.may_install_without_pages(step.now) {
            if self.pages.is_starved(step.now) {
                self.ask_leader_what_it_lacks(step);
                self.give_up_install(step);
            }
        } else if let Some(saving) =
            self.snapshots.saving.take_if(|it| it.is_written && self.pages.is_saved())
        {
            self.record(step, saving);
        }
    }

    /// True if a voter has waited in vain for pages that its leader lacks too. It then installs the
    /// snapshot, and goes on fetching them as it would damaged ones.
    ///
    /// The leader may need this voter to commit anything, even the entries that have removed those
    /// pages' messages: it can delete a page, restart, and forget that they are committed. A
    /// learner keeps waiting, so that it cannot replace a voter that has the pages.
    fn may_install_without_pages(&self, now: Time) -> bool {
        let installs = self.snapshots.saving.as_ref().and_then(|it| it.installs.as_ref());
        let is_voter = installs
            .is_some_and(|(members, _)| members.is_voter(self.node, self.raft.incarnation()));
        is_voter && self.pages.is_starved(now) && self.pages.lacks_only_what_leader_lacks()
    }

    /// Appends the WAL record of a snapshot that is on disk. A snapshot from the leader also
    /// replaces the state.
    fn record(&mut self, step: &mut Step<'_>, saving: Saving) {
        let Point { index, term } = saving.point;
        match saving.installs {
            Some((configuration, state)) => {
                // Let Raft emit the snapshot's WAL record, so that the record precedes all entries
                // that Raft appends later.
                let out = &mut step.shared.out;
                self.raft.on_snapshot_installed(step.now, index, term, configuration, out);
                self.switch_to_installed(step, state, index);

                // This appends the record that Raft emitted above.
                self.process_output(step);
            }
            None => {
                // Record the saved snapshot's own index and term. `self.applied` may have advanced
                // while it was written.
                step.shared.wal.append(Record::Snapshot { group: self.group, index, term });
            }
        }

        self.snapshots.recording = Some((saving.point, step.shared.wal.appended()));
    }

    /// Handles a WAL sync up to `position`. If that covers a pending snapshot's record, the
    /// snapshot becomes the durable one.
    #[inline]
    pub(in crate::shard) fn on_recorded(&mut self, step: &mut Step<'_>, position: Position) {
        if let Some((point, _)) =
            self.snapshots.recording.take_if(|(_, recorded)| *recorded <= position)
        {
            self.on_record_durable(step, point);
        }
    }

    /// Makes the snapshot at `point` the durable one, now that its WAL record is synced, and
    /// releases the previous snapshot.
    #[cold]
    #[inline(never)]
    fn on_record_durable(&mut self, step: &mut Step<'_>, point: Point) {
        let Point { index, term } = point;
        let previous_index = core::mem::replace(&mut self.snapshots.durable, point).index;
        assert!(previous_index <= index, "a newer snapshot replaces an older one");
        self.snapshots.is_damaged = false;

        self.release_older_file(step, previous_index);
        self.raft.snapshot_made(index, term);
        self.end_wait_for_file(step);
        self.on_backup_file_durable(step, point);

        // A complete snapshot from the leader may have waited for this one.
        self.install_if_complete();
    }

    /// Deletes the file of the snapshot that was durable before the current one, unless a backup
    /// still reads it.
    fn release_older_file(&mut self, step: &mut Step<'_>, previous_index: Index) {
        if previous_index == self.snapshots.durable() {
            // The snapshot was written again under the same name, and its bytes may differ.
            if !self.snapshots.is_in_memory() {
                self.raft.withdraw_offer();
            }
        } else if previous_index > Index::ZERO && !self.hand_file_to_backup(step, previous_index) {
            step.effects.drops.push((self.group, previous_index));
        }
    }
}
