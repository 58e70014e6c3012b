//! A shard's snapshots: making them, sending them to followers, and installing the leader's.
//!
//! A snapshot replaces a prefix of the log in three steps, each of which waits for the one before:
//!
//! 1. Its file is on disk (`Input::SnapshotSaved`), and so are the [pages](super::pages) of message
//!    bodies that it refers to.
//! 2. Its WAL record is durable.
//! 3. The log prefix and the older snapshot file are freed.
//!
//! After a crash at any point, recovery finds either the old snapshot with its log, or the new one
//! with its log.
//!
//! Long work is divided into bounded *slices*. One runs in each event loop iteration, after the
//! iteration's replies ([`Replica::work`]):
//!
//! - A snapshot captures the applied state as of the snapshot's start. It is passed to the disk
//!   piece by piece while it is made. A small snapshot for followers stays in memory until none of
//!   them needs it, and a large one is [read from its file](super::stream).
//! - A snapshot received from the leader is decoded into a second state machine. Each piece goes to
//!   the disk, and leaves memory, once it is decoded. The new state machine then replaces the old
//!   one, which is also freed in slices. A large old state is [freed beforehand](super::unload).
//!
//! One snapshot is made at a time. Followers that need another one meanwhile are served next,
//! before a [backup](super::backup) or the new shard of a split. A request to compact the log
//! (`make_snapshot`) is not queued, and must be repeated later. At most one snapshot is being
//! written to disk.
//!
//! This file has the state of a replica's snapshots, and schedules the slices. [`make`] makes a
//! snapshot, [`save`] makes it durable, [`send`] offers it to followers, [`install`] installs the
//! leader's, and [`load`] reads one at startup.

mod install;
mod load;
mod make;
mod save;
mod send;

pub(crate) use load::read;
pub(in crate::shard) use send::OutgoingSnapshot;

use super::Replica;
use super::state::State;
use crate::ids::{Index, Position, Term};
use crate::limits::SNAPSHOT_PIECE_BYTES_MAX;
use crate::machine::{Slice, SliceProgress};
use crate::shard::step::Step;
use alloc::vec::Vec;
use install::{Decoding, IncomingSnapshot};
use make::{Goal, Making};
use save::Saving;

/// The size of every piece of a snapshot except the last, in bytes.
const PIECE: usize = SNAPSHOT_PIECE_BYTES_MAX;
/// The number of discarded snapshot pieces that one slice of background work frees.
const PIECES_FREED: usize = 2;

/// The last log entry that a snapshot includes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Point {
    /// The entry's index.
    pub index: Index,
    /// The entry's term.
    pub term: Term,
}

impl Point {
    /// The point of a replica that has no snapshot.
    pub const NONE: Point = Point { index: Index::ZERO, term: Term::ZERO };
}

/// The snapshots of one group.
pub struct Snapshots {
    /// The newest snapshot whose WAL record is durable.
    durable: Point,
    /// True if the file of that snapshot is damaged.
    pub(super) is_damaged: bool,
    /// The snapshot that is being made.
    making: Option<Making>,
    /// True if a snapshot for followers must be started after the snapshot in progress is finished.
    is_wanted_by_followers: bool,
    /// The snapshot that is being written to disk.
    saving: Option<Saving>,
    /// A snapshot that is on disk but whose WAL record is not durable yet, with that record's
    /// position.
    recording: Option<(Point, Position)>,
    /// The snapshot that is offered to followers.
    outgoing: Option<OutgoingSnapshot>,
    /// The snapshot that is being received from the leader.
    incoming: Option<IncomingSnapshot>,
    /// The snapshot from the leader that is being decoded, which is the first step of installing
    /// it.
    decoding: Option<Decoding>,
    /// Snapshot pieces and state machines that are no longer needed. They are freed incrementally.
    discarded_pieces: Vec<Vec<u8>>,
    discarded_states: Vec<State>,
}

/// The source of a snapshot for followers, or for a backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SentFrom {
    File,
    Memory,
}

impl Snapshots {
    /// Creates a shard's snapshot state. `durable` is the snapshot that the WAL records.
    pub fn new(durable: Point) -> Snapshots {
        Snapshots {
            durable,
            is_damaged: false,
            making: None,
            is_wanted_by_followers: false,
            saving: None,
            recording: None,
            outgoing: None,
            incoming: None,
            decoding: None,
            discarded_pieces: Vec::new(),
            discarded_states: Vec::new(),
        }
    }

    /// Returns the last index that the durable snapshot covers. WAL entries up to this index are no
    /// longer needed.
    pub fn durable(&self) -> Index {
        self.durable.index
    }

    /// True if a snapshot that will be stored on disk is being built, decoded, written to its
    /// file, or recorded in the WAL.
    pub fn is_busy(&self) -> bool {
        let making = self.making.as_ref().is_some_and(|making| making.goal == Goal::Disk);
        making || self.decoding.is_some() || self.saving.is_some() || self.recording.is_some()
    }

    /// True if a snapshot is being made to initialize the child shard of a split.
    pub fn is_seeding(&self) -> bool {
        self.making.as_ref().is_some_and(|making| making.goal == Goal::Seed)
    }

    /// The state from the leader's snapshot, once it is decoded and until it replaces the current
    /// one.
    pub(super) fn arriving(&self) -> Option<&State> {
        self.saving.as_ref()?.installs.as_ref().map(|(_, state)| state)
    }

    /// True until a replaced state machine has been freed.
    pub fn is_freeing_state(&self) -> bool {
        !self.discarded_states.is_empty()
    }

    /// True if a snapshot's WAL record is not durable yet.
    pub fn awaits_sync(&self) -> bool {
        self.recording.is_some()
    }

    /// True if a snapshot is being made, decoded or freed, all of which happen in slices.
    pub fn has_work(&self) -> bool {
        let making = self.making.is_some();
        let decoding = self.decoding.is_some();
        let discarded = !self.discarded_states.is_empty() || !self.discarded_pieces.is_empty();
        making || self.is_wanted_by_followers || decoding || discarded
    }

    /// Frees the in-memory snapshots that Raft no longer uses. `offered` is the snapshot that Raft
    /// is offering to followers, and `receiving` is the one that it is receiving from the leader.
    /// Those two are kept.
    pub fn retain_only(&mut self, offered: Option<Index>, receiving: Option<Point>) {
        if offered.is_none()
            && let Some(outgoing) = self.outgoing.take()
        {
            self.discard(outgoing);
        }
        if let Some(incoming) = self.incoming.take_if(|it| Some(it.point) != receiving) {
            self.discarded_pieces.extend(incoming.pieces);
        }
    }

    /// True if a snapshot for a follower, or from the leader, is in memory.
    #[inline]
    pub fn is_in_transit(&self) -> bool {
        self.outgoing.is_some() || self.incoming.is_some()
    }

    /// True if the snapshot that is offered to followers is in memory, and not in a file.
    pub fn is_in_memory(&self) -> bool {
        self.outgoing.is_some()
    }

    /// Returns the memory used by outgoing and incoming snapshots, in bytes.
    pub fn kept_bytes(&self) -> u64 {
        let outgoing = self.outgoing.as_ref().map_or(0, |it| it.total);
        let incoming = self.incoming.as_ref().map_or(0, |it| it.received);
        outgoing + incoming
    }

    /// Queues a snapshot that is no longer needed, so that its memory is freed incrementally.
    pub(in crate::shard) fn discard(&mut self, outgoing: OutgoingSnapshot) {
        self.discarded_pieces.extend(outgoing.pieces);
    }

    /// Frees a bounded portion of the discarded snapshot pieces and state machines.
    fn free(&mut self, slice: Slice) {
        if !self.discarded_pieces.is_empty() {
            self.discarded_pieces
                .truncate(self.discarded_pieces.len().saturating_sub(PIECES_FREED));
        } else if let Some(state) = self.discarded_states.last_mut() {
            let progress = state.free_slice(slice);
            if progress == SliceProgress::Done {
                self.discarded_states.pop();
            }
        }
    }
}

impl Replica {
    /// True if `work` has background work to do.
    pub fn has_work(&self) -> bool {
        self.snapshots.has_work()
            || self.can_reload()
            || self.is_compacting
            || matches!(&self.state, State::Data(machine) if machine.has_garbage())
            || self.is_seed_due()
            || self.is_backup_due()
            || self.checks.is_running()
    }

    /// Does one slice of the replica's background work. The first of these jobs that is due runs:
    ///
    /// 1. Continue the hash of the state, or the snapshot that is being made.
    /// 2. Start a snapshot for followers, for a backup, or for the child of a split.
    /// 3. Decode the leader's snapshot, or reload this replica's own after an unload.
    /// 4. Compact the cache.
    /// 5. Free discarded snapshot pieces and state machines.
    ///
    /// Removed collections are freed beside any of them, because a snapshot can take long.
    pub fn work(&mut self, step: &mut Step<'_>, slice: Slice) {
        if let State::Data(machine) = &mut self.state {
            machine.free_garbage(slice);
        }

        // No snapshot can begin while a hash or another snapshot is being made, so those two
        // come first.
        if self.checks.is_running() {
            self.continue_check(step, slice);
        } else if self.snapshots.making.is_some() {
            self.continue_making(step, slice);
        } else if self.snapshots.is_wanted_by_followers {
            self.snapshots.is_wanted_by_followers = false;
            if self.raft.is_leader() {
                self.snapshots.make(Goal::Followers);
            }
        } else if self.is_backup_due() {
            self.snapshots.make(Goal::Backup);
        } else if self.is_seed_due() {
            self.snapshots.make(Goal::Seed);
        } else if self.snapshots.decoding.is_some() {
            self.continue_decoding(step, slice);
        } else if self.can_reload() {
            self.continue_reload(step, slice);
        } else if self.is_compacting
            && let State::Data(machine) = &mut self.state
        {
            let may_use_more_memory = !step.shared.rooms.own.is_exhausted();
            let has_more_to_compact = machine.compact(slice.bytes, may_use_more_memory);
            self.is_compacting = has_more_to_compact;
        } else {
            self.snapshots.free(slice);
        }
    }

    /// True while a snapshot is being built or written to disk.
    pub fn is_snapshotting(&self) -> bool {
        self.snapshots.is_busy() && !self.awaits_pages()
    }

    /// True if no snapshot or page of this replica has disk work in progress.
    pub fn is_disk_idle(&self) -> bool {
        !self.snapshots.is_busy() && !self.pages.is_busy() && self.reload.is_none()
    }

    /// Replaces the state with that of an installed snapshot.
    pub(super) fn replace(&mut self, state: State) {
        self.is_unloaded = false;
        let old_state = core::mem::replace(&mut self.state, state);
        self.next_deadline = self.state.next_deadline();
        self.checks.abandon();

        // Discard any unfinished snapshot of the old state. If it was for followers, it is no
        // longer needed, because this replica does not lead. If it was for a backup, a new one will
        // be started.
        if let Some(making) = self.snapshots.making.take() {
            self.snapshots.discarded_pieces.extend(making.pieces);
        }
        self.snapshots.discarded_states.push(old_state);
    }
}
