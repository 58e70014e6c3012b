//! Installs the leader's snapshot: collects its pieces, decodes them into a second state machine,
//! and switches to that state once the snapshot is on disk.

use super::Point;
use super::save::Saving;
use crate::effects::Note;
use crate::ids::Index;
use crate::machine::{Checksum, Restored, Slice};
use crate::raft::{Configuration, Install};
use crate::shard::replica::Replica;
use crate::shard::replica::state::{Restoring, State};
use crate::shard::step::Step;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// A snapshot whose pieces are arriving from the leader.
pub(super) struct IncomingSnapshot {
    pub point: Point,
    /// The size of the whole snapshot, in bytes. Raft restarts the transfer if a piece has another.
    total: u64,
    pub received: u64,
    /// The Raft configuration, decoded from the start of the first piece.
    configuration: Option<Configuration>,
    /// The checksum of the bytes that follow the Raft configuration.
    sum: Checksum,
    pub pieces: Vec<Vec<u8>>,
}

impl IncomingSnapshot {
    /// Creates the snapshot that `install` belongs to, as yet without pieces.
    fn new(install: &Install) -> IncomingSnapshot {
        IncomingSnapshot {
            point: Point { index: install.index, term: install.term },
            total: install.total,
            received: 0,
            configuration: None,
            sum: Checksum::default(),
            pieces: Vec::new(),
        }
    }

    /// Stores the next piece, and adds it to the checksum.
    fn append(&mut self, install: &Install, piece: &[u8]) {
        let point = Point { index: install.index, term: install.term };
        assert_eq!(self.point, point, "consensus accepts the pieces of one snapshot in order");
        assert_eq!(self.received, install.offset, "pieces follow each other");

        // The first piece starts with the Raft configuration, which the checksum does not cover.
        if install.offset == 0
            && let Some((configuration, state_bytes)) = Configuration::split(piece)
        {
            self.configuration = Some(configuration);
            self.sum.add(state_bytes);
        } else {
            self.sum.add(piece);
        }

        self.pieces.push(piece.to_vec());
        self.received += piece.len() as u64;
        assert!(self.received <= install.total, "pieces end where the whole does");
    }
}

/// A complete snapshot from the leader, while it is decoded into a second state machine.
pub(super) struct Decoding {
    point: Point,
    configuration: Configuration,
    restoring: Restoring,
    /// The pieces that have not been fed to the restore yet.
    unread: VecDeque<Vec<u8>>,
    /// The piece that was fed last. It is held back, so that the file is completed only if the
    /// state is usable.
    held_piece: Vec<u8>,
    /// The size of the earlier pieces, which have been passed to the disk, in bytes.
    saved_bytes: u64,
}

impl Replica {
    /// Stores the next piece of the leader's snapshot. After the last piece, tries to begin the
    /// installation.
    pub(in crate::shard) fn on_piece(&mut self, install: &Install, piece: &[u8]) {
        // A first piece starts a new snapshot, which replaces any incomplete one.
        if install.offset == 0 {
            let incomplete = self.snapshots.incoming.replace(IncomingSnapshot::new(install));
            if let Some(incomplete) = incomplete {
                self.snapshots.discarded_pieces.extend(incomplete.pieces);
            }
        }

        // A piece is useless if the earlier ones have been discarded.
        let Some(incoming) = &mut self.snapshots.incoming else { return };
        incoming.append(install, piece);
        self.install_if_complete();
    }

    /// Begins to install the leader's snapshot once it is complete, and no other snapshot is being
    /// saved.
    pub(super) fn install_if_complete(&mut self) {
        if self.snapshots.is_busy() {
            return;
        }
        let complete = self.snapshots.incoming.take_if(|it| it.received >= it.total);
        let Some(incoming) = complete else { return };

        let is_intact = incoming.sum.is_valid();
        let configuration = match incoming.configuration {
            Some(decoded) if is_intact && decoded != Configuration::UNKNOWN => decoded,
            // The snapshot was damaged in transit.
            _ => {
                self.snapshots.discarded_pieces.extend(incoming.pieces);
                return self.raft.on_snapshot_refused();
            }
        };

        self.snapshots.decoding = Some(Decoding {
            point: incoming.point,
            configuration,
            restoring: self.state.restore_begin(&self.machine_config),
            unread: incoming.pieces.into(),
            held_piece: Vec::new(),
            saved_bytes: 0,
        });
    }

    /// Decodes the next slice of the leader's snapshot, and feeds the decoder another piece once it
    /// has used up its input.
    pub(super) fn continue_decoding(&mut self, step: &mut Step<'_>, slice: Slice) {
        let Some(mut decoding) = self.snapshots.decoding.take() else { return };
        let lacks_memory = self.is_forming() && step.shared.rooms.own.is_exhausted();
        if lacks_memory && decoding.unread.len() > 1 {
            // Give up the copy of a shard that splits: `finish_decoding` refuses an incomplete
            // state. The parent starts another copy once there is memory for it.
            return self.finish_decoding(step, decoding);
        }

        let restored = decoding.restoring.slice(slice);
        // Feed a complete state too: the checksum that follows it may lie in a further piece.
        if matches!(restored, Ok(Restored::NeedsInput | Restored::Whole))
            && let Some(piece) = decoding.unread.pop_front()
        {
            self.feed_piece(step, &mut decoding, piece);
            self.snapshots.decoding = Some(decoding);
        } else if restored == Ok(Restored::More) {
            self.snapshots.decoding = Some(decoding);
        } else {
            self.finish_decoding(step, decoding);
        }
    }

    /// Feeds a piece of the leader's snapshot to the decoder, and passes the previous piece to the
    /// disk. So the last piece is held back until the state proves usable.
    fn feed_piece(&self, step: &mut Step<'_>, decoding: &mut Decoding, piece: Vec<u8>) {
        // Skip the Raft configuration at the start of the first piece, which is already decoded.
        let is_first = decoding.held_piece.is_empty();
        let state_bytes = match Configuration::split(&piece) {
            Some((_, rest)) if is_first => rest,
            _ => &piece,
        };
        decoding.restoring.feed(state_bytes);

        let previous = core::mem::replace(&mut decoding.held_piece, piece);
        let offset = decoding.saved_bytes;
        decoding.saved_bytes += previous.len() as u64;
        if !is_first {
            let is_last = false;
            self.write_piece(step, decoding.point, offset, previous, is_last);
        }
    }

    /// Completes the file of the leader's snapshot with the last piece, which was held back until
    /// now. The restored state replaces the current one once the file is on disk. Refuses the
    /// snapshot if its state is incomplete, or needs a newer feature level.
    fn finish_decoding(&mut self, step: &mut Step<'_>, decoding: Decoding) {
        let Decoding { point, configuration, restoring, unread, held_piece, saved_bytes } =
            decoding;
        let group = self.group;
        let index = point.index;
        let total_bytes = saved_bytes + held_piece.len() as u64;

        let state = match restoring.finish() {
            Ok(state) if state.level() <= self.raft.level_max() => state,
            Ok(too_new_state) => {
                self.snapshots.discarded_states.push(too_new_state);
                return self.refuse_snapshot_in_decoding(step, index, saved_bytes, unread);
            }
            Err(_) => return self.refuse_snapshot_in_decoding(step, index, saved_bytes, unread),
        };

        assert!(self.snapshots.saving.is_none(), "one snapshot is saved at a time");

        // Report the installation now. The state itself is replaced later, in `record_if_saved`.
        step.effects.notes.push(Note::SnapshotInstalled { group, index, bytes: total_bytes });

        // Start to fetch and save the pages that the new state refers to.
        if let Some(bodies) = state.bodies() {
            self.pages.reconcile(bodies, step.now);
            self.pages.save_below(bodies.open_page());
        }

        // The state is usable, so complete the file with the piece that was held back.
        let is_last = true;
        self.write_piece(step, point, saved_bytes, held_piece, is_last);
        let installs = Some((configuration, state));
        self.snapshots.saving = Some(Saving { point, installs, is_written: false });
    }

    /// Refuses the leader's snapshot at `index`. Deletes its partial file, which has `saved_bytes`,
    /// and leaves the `unread` pieces to be freed in slices.
    fn refuse_snapshot_in_decoding(
        &mut self,
        step: &mut Step<'_>,
        index: Index,
        saved_bytes: u64,
        unread: VecDeque<Vec<u8>>,
    ) {
        if saved_bytes > 0 {
            step.effects.drops.push((self.group, index));
        }
        self.snapshots.discarded_pieces.extend(unread);
        self.raft.on_snapshot_refused();
    }

    /// True if the leader's snapshot is on disk and its pages are being fetched. The fetch may take
    /// minutes.
    pub(super) fn awaits_pages(&self) -> bool {
        let saving = self.snapshots.saving.as_ref();
        saving.is_some_and(|it| it.is_written && it.installs.is_some()) && !self.pages.is_whole()
    }

    /// Abandons the installation of the leader's snapshot if the pages of message bodies that it
    /// refers to are still being fetched. The leader will send the snapshot again. The pages
    /// fetched so far are kept.
    pub fn give_up_install(&mut self, step: &mut Step<'_>) {
        if !self.awaits_pages() {
            return;
        }

        let saving = self.snapshots.saving.take().expect("it awaits its pages");
        assert!(saving.is_written, "the disk has nothing of it to report");
        assert!(saving.installs.is_some(), "a replica's own snapshot is never given up");

        let index = saving.point.index;
        step.effects.drops.push((self.group, index));
        self.snapshots.discarded_states.extend(saving.installs.map(|(_, state)| state));
        self.raft.on_snapshot_refused();
        self.pages.reconcile(self.state.machine().bodies(), step.now);
    }

    /// Continues from `state`, which includes the entries up to `index`, and has the stored pages
    /// checked against it.
    pub(super) fn switch_to_installed(&mut self, step: &Step<'_>, state: State, index: Index) {
        // Later entries must not have an earlier time than the new state.
        self.raft.raise_time(state.clock());

        self.replace(state);
        if let Some(bodies) = self.state.bodies() {
            self.pages.reconcile(bodies, step.now);
        }
        self.applied = index;
    }
}
