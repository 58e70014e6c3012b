//! Scrubbing: the engine has its files verified in the background, so that damage is repaired
//! before a restart needs them.
//!
//! A *pass* checks the high-water mark, the WAL's segments and the snapshots, one file at a time.
//! The caller paces its reads. All of that data is also in memory, so a repair needs no peer, and
//! the engine keeps serving:
//!
//! - A damaged snapshot is written again.
//! - A damaged segment is [retired](crate::wal::Wal::retire).
//! - A damaged high-water mark is written again when the WAL opens its next segment.
//!
//! Message bodies are not all in memory. Each replica scrubs its own [page
//! files](crate::shard::PageFiles), and fetches a damaged one from a peer.

use super::Engine;
use crate::effects::{Effects, FileCheck, FileJob, Note};
use crate::ids::Index;
use crate::status::ScrubStatus;
use crate::time::Time;
use alloc::vec::Vec;

/// The progress of scrubbing.
pub(super) struct Scrub {
    /// The time at which the next pass begins, or `None` during a pass.
    due_at: Option<Time>,
    /// The files that this pass has yet to check, in reverse order.
    unchecked: Vec<FileCheck>,
    /// The end of the last pass.
    finished_at: Option<Time>,
    /// The number of damaged files that were found since the start.
    damaged: u64,
}

impl Scrub {
    pub fn new(due_at: Time) -> Scrub {
        Scrub { due_at: Some(due_at), unchecked: Vec::new(), finished_at: None, damaged: 0 }
    }
}

impl Engine {
    /// Continues the repairs, and begins a pass if one is due. Called about once a second.
    pub(super) fn scrub(&mut self, now: Time, effects: &mut Effects) {
        if self.shared.wal.has_lost_files() {
            return;
        }
        self.continue_repairs();

        if self.scrub.due_at.is_some_and(|due_at| due_at <= now) {
            self.scrub.due_at = None;
            self.scrub.unchecked = self.list_files();
            self.scrub.unchecked.reverse();
            self.check_next_file(now, effects);
        }
    }

    fn list_files(&self) -> Vec<FileCheck> {
        let mut files = Vec::from([FileCheck::HighWaterMark]);
        files.extend(self.shared.wal.synced_segments().into_iter().map(FileCheck::Segment));
        for shard in self.shards.iter().filter(|it| it.snapshot_index() > Index::ZERO) {
            files.push(FileCheck::Snapshot { group: shard.group(), index: shard.snapshot_index() });
        }
        files
    }

    fn check_next_file(&mut self, now: Time, effects: &mut Effects) {
        while let Some(file) = self.scrub.unchecked.pop() {
            if self.needs_file(file) {
                effects.files.push(FileJob::Check(file));
                return;
            }
        }

        self.scrub.finished_at = Some(now);
        self.scrub.due_at = Some(now + self.config.check_every);
    }

    /// False if a file is already being replaced, or has been freed and perhaps reused.
    fn needs_file(&self, file: FileCheck) -> bool {
        let wal = &self.shared.wal;
        match file {
            _ if wal.has_lost_files() => false,
            FileCheck::HighWaterMark => !wal.is_retiring(),
            FileCheck::Segment(segment) => wal.is_in_use(segment.number),
            FileCheck::Snapshot { group, index } => self.position_of(group).is_some_and(|at| {
                let shard = &self.shards[at];
                shard.snapshot_index() == index && !shard.replica.has_damaged_snapshot()
            }),
        }
    }

    /// Handles the result of a file's background check for corruption. Starts to replace a damaged
    /// file that is still needed, and goes on to the next file.
    pub(super) fn on_checked(
        &mut self,
        now: Time,
        file: FileCheck,
        is_intact: bool,
        effects: &mut Effects,
    ) {
        if !is_intact && self.needs_file(file) {
            self.scrub.damaged += 1;
            effects.notes.push(Note::FileDamaged { file });

            // A retired segment is freed as soon as possible. Retiring the newest one opens another
            // segment, which also rewrites the high-water mark.
            match file {
                FileCheck::HighWaterMark => self.shared.wal.retire_newest(),
                FileCheck::Segment(segment) => self.shared.wal.retire(segment.number),
                FileCheck::Snapshot { group, .. } => {
                    self.with_shard(now, group, effects, |it, _| it.replica.on_snapshot_damaged());
                }
            }
            self.continue_repairs();
        }

        self.check_next_file(now, effects);
    }

    /// Handles the deletion of the data directory. The input may be repeated.
    pub(super) fn on_files_lost(&mut self, now: Time) {
        if !self.shared.wal.has_lost_files() {
            self.shared.wal.on_files_lost();
            for shard in self.shards.touch_all() {
                shard.replica.on_files_lost(now);
            }
        }
    }

    fn continue_repairs(&mut self) {
        self.shared.wal.continue_retiring();
        for at in 0..self.shards.len() {
            if self.shards[at].replica.has_damaged_snapshot() && self.may_start_snapshot() {
                self.shards.touch(at).replica.make_snapshot();
            }
        }
    }

    pub(super) fn scrub_status(&self, now: Time) -> ScrubStatus {
        let lacks_snapshot = self.shards.iter().any(|it| it.replica.has_damaged_snapshot());
        ScrubStatus {
            last_pass: self.scrub.finished_at.map(|at| now.since(at)),
            damaged: self.scrub.damaged,
            is_repairing: lacks_snapshot || self.shared.wal.is_retiring(),
        }
    }
}
