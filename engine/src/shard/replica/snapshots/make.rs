//! Makes a snapshot of the applied state in slices, and passes it on to whatever it was made for.

use super::{OutgoingSnapshot, PIECE, Point, Snapshots};
use crate::machine::{Slice, SliceProgress};
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use alloc::vec::Vec;

/// The purpose of the snapshot that is being made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Disk,
    Followers,
    Backup,
    /// The snapshot seeds the child shard of a split.
    Seed,
}

/// The properties of a new snapshot that depend on its goal.
struct Plan {
    point: Point,
    /// True if another replica will start from the snapshot.
    is_for_other_replica: bool,
}

/// A snapshot that is being made.
pub(super) struct Making {
    pub goal: Goal,
    /// The last log entry that the snapshot includes, or `None` until the snapshot has begun.
    point: Option<Point>,
    /// The complete pieces. Empty in a snapshot for the disk, whose pieces are written out at once.
    pub pieces: Vec<Vec<u8>>,
    /// The piece that is being filled.
    piece: Vec<u8>,
    /// The total size of the snapshot pieces completed so far, in bytes.
    completed_bytes: u64,
    /// True if a backup will read the snapshot, from memory or from the disk.
    is_for_backup: bool,
    /// For a backup: the pages that the snapshot refers to.
    pages: Vec<u64>,
    /// For a backup from the disk: the checksum of the pieces completed so far.
    sum: u32,
}

impl Making {
    /// Removes the complete pieces from the buffer `piece`, and returns each with its offset in the
    /// snapshot. If `progress` is `Done`, also returns the final piece, which may be shorter.
    fn take_complete_pieces(&mut self, progress: SliceProgress) -> Vec<(u64, Vec<u8>)> {
        // Leave the last byte in the buffer, so that the final piece is never empty.
        let rest = (self.piece.len().saturating_sub(1) / PIECE) * PIECE;

        // Copy the pieces, because a large row can make the buffer take twice the memory that a
        // piece needs.
        let mut cut = Vec::from_iter(self.piece[..rest].chunks(PIECE).map(|it| (0, it.to_vec())));
        self.piece.drain(..rest);
        if progress == SliceProgress::Done {
            cut.push((0, core::mem::take(&mut self.piece)));
        }

        for (offset, piece) in &mut cut {
            *offset = self.completed_bytes;
            self.completed_bytes += piece.len() as u64;
        }
        cut
    }
}

impl Snapshots {
    pub(super) fn make(&mut self, goal: Goal) {
        assert!(self.making.is_none(), "one snapshot is made at a time");
        self.making = Some(Making {
            goal,
            point: None,
            pieces: Vec::new(),
            piece: Vec::new(),
            completed_bytes: 0,
            is_for_backup: goal == Goal::Backup,
            pages: Vec::new(),
            sum: 0,
        });
    }
}

impl Replica {
    /// Starts a snapshot of the applied state, so that the WAL can free older entries. False if one
    /// is in progress, or if the last one has that state, is intact, and no backup needs a new one.
    pub fn make_snapshot(&mut self) -> bool {
        let is_needed = self.applied > self.snapshots.durable()
            || self.snapshots.is_damaged
            || self.is_backup_file_due();
        let is_busy = self.snapshots.is_busy() || self.snapshots.making.is_some();
        if !is_needed || self.is_unloaded || is_busy {
            return false;
        }

        self.snapshots.make(Goal::Disk);
        true
    }

    /// Makes the next slice of the snapshot in progress. Complete pieces go to the disk or stay in
    /// memory, depending on the snapshot's goal.
    pub(super) fn continue_making(&mut self, step: &mut Step<'_>, slice: Slice) {
        let Some(mut making) = self.snapshots.making.take() else { return };

        // A snapshot that cannot begin is dropped.
        let Some((point, progress)) = self.encode_slice(&mut making, slice) else { return };

        for (offset, bytes) in making.take_complete_pieces(progress) {
            match making.goal {
                Goal::Followers | Goal::Backup | Goal::Seed => making.pieces.push(bytes),
                Goal::Disk => {
                    if making.is_for_backup {
                        making.sum = wire::crc::append(making.sum, &bytes);
                    }

                    // Once the snapshot is done, `completed_bytes` is its total size.
                    let piece_end = offset + bytes.len() as u64;
                    let is_last =
                        progress == SliceProgress::Done && piece_end == making.completed_bytes;
                    self.write_piece(step, point, offset, bytes, is_last);
                }
            }
        }

        match progress {
            SliceProgress::More => self.snapshots.making = Some(making),
            SliceProgress::Done => self.finish_making(step, making, point),
        }
    }

    /// Appends the snapshot's next slice to `making.piece`, or its first bytes if it has not begun.
    /// Returns the snapshot's point and progress, or `None` if it cannot begin.
    fn encode_slice(
        &mut self,
        making: &mut Making,
        slice: Slice,
    ) -> Option<(Point, SliceProgress)> {
        let Some(point) = making.point else { return self.begin_making(making) };
        Some((point, self.state.snapshot_slice(slice, &mut making.piece)))
    }

    /// Passes a complete snapshot on to whatever it was made for.
    fn finish_making(&mut self, step: &mut Step<'_>, making: Making, point: Point) {
        let Making { goal, pieces, completed_bytes: total, is_for_backup, pages, sum, .. } = making;
        let snapshot = OutgoingSnapshot { point, pieces, total };

        match goal {
            Goal::Disk => {
                self.on_all_pieces_queued(step, point, total);
                if is_for_backup {
                    self.on_backup_file_written(point, total, sum, pages);
                }
            }
            Goal::Backup => self.backup_made(step, snapshot, pages),
            Goal::Seed => self.seed_made(snapshot),
            Goal::Followers => {
                let Point { index, term } = point;
                self.raft.on_snapshot_ready(step.now, index, term, total);
                if self.raft.offered() != Some(index) {
                    // No follower needs the snapshot any more.
                    return self.snapshots.discard(snapshot);
                }
                if let Some(older) = self.snapshots.outgoing.replace(snapshot) {
                    self.snapshots.discard(older);
                }
            }
        }
    }

    /// Starts the snapshot from the applied state. Returns its index and term, and whether its
    /// first bytes already complete it. Returns `None` if the log no longer has the applied entry's
    /// term, or if the snapshot was for a split's child that no longer needs it.
    fn begin_making(&mut self, making: &mut Making) -> Option<(Point, SliceProgress)> {
        let term = self.raft.log().term_at(self.applied)?;
        let applied_point = Point { index: self.applied, term };
        let Plan { point, is_for_other_replica } = self.prepare_for_goal(making, applied_point)?;
        making.point = Some(point);

        // A snapshot consists of the Raft configuration followed by the state. One that initializes
        // another replica also includes the recent cache changes, so that watches can continue.
        self.raft.log().configuration_at(self.applied).encode(&mut making.piece);
        let progress = match &mut self.state {
            State::Data(machine) if is_for_other_replica => {
                machine.seed_begin(&mut making.piece);
                SliceProgress::More
            }
            state => state.snapshot_begin(&mut making.piece),
        };
        Some((point, progress))
    }

    /// Prepares what the goal of a new snapshot needs. The plan says at which entry the snapshot is
    /// made, and whether another replica (a follower, or a split's child) will start from it.
    /// Returns `None` if the snapshot was for a split's child that no longer needs it.
    fn prepare_for_goal(&mut self, making: &mut Making, applied_point: Point) -> Option<Plan> {
        let plan = match making.goal {
            Goal::Followers => {
                self.keep_later_entries_for_followers();
                Plan { point: applied_point, is_for_other_replica: true }
            }
            Goal::Disk => {
                // If followers wait for a snapshot file, this one serves them too.
                let serves_followers = self.is_snapshot_awaited();
                if serves_followers {
                    self.keep_later_entries_for_followers();
                }

                making.is_for_backup = self.is_backup_file_due();
                self.request_page_files(making);
                Plan { point: applied_point, is_for_other_replica: serves_followers }
            }
            Goal::Backup => {
                self.request_page_files(making);
                Plan { point: applied_point, is_for_other_replica: false }
            }
            Goal::Seed => {
                // If the split has already frozen the shard, the point is its `SPLIT` entry.
                let seed_point = self.begin_seed(applied_point)?;
                Plan { point: seed_point, is_for_other_replica: true }
            }
        };
        Some(plan)
    }

    /// Has Raft keep the entries after the snapshot that begins now, because followers need those
    /// too.
    fn keep_later_entries_for_followers(&mut self) {
        self.raft.on_snapshot_begun(self.applied);
    }

    /// Has all sealed pages written to their files, because the snapshot refers to them. A backup
    /// includes those files, so they are also listed, and kept unchanged until it ends.
    fn request_page_files(&mut self, making: &mut Making) {
        let Some(bodies) = self.state.bodies() else { return };
        self.pages.save_below(bodies.open_page());
        if making.is_for_backup {
            making.pages = bodies.pages_from(0).collect();
            self.pages.backup_below = bodies.open_page();
        }
    }
}
