//! Creates a local replica when it joins a group, and deletes it after its removal.
//!
//! Deletion has three steps: wait until no snapshot of the replica is being written, append a
//! removal record to the WAL, and delete the files once that record is durable. After a crash in
//! between, the replica is either intact, or gone except for files that the WAL does not refer to.
//!
//! # Invariants
//!
//! - A group gets a new local replica only after the previous one is completely deleted.
//! - Each replica has its own incarnation. It inherits no vote or acknowledgement from an earlier
//!   one, and is never mistaken for it.

use super::{DamagedReplica, Engine, open};
use crate::budget::log::{Backlog, LogBudget};
use crate::controller::Cause;
use crate::effects::{Effects, FileJob, Note, PageJob};
use crate::ids::{GroupId, Incarnation, Index, NodeId, Position};
use crate::limits::LOG_KEPT_BYTES_MAX;
use crate::shard::{Shard, Step};
use crate::time::Time;
use crate::wal::Record;
use alloc::vec::Vec;

/// A replica that is being deleted.
pub(super) struct Removal {
    group: GroupId,
    incarnation: Incarnation,
    /// The record that marks the replica as removed. `None` until it is appended.
    record: Option<RemovalRecord>,
    /// The page files to delete.
    pages: Vec<u64>,
    /// True if the replica has diverged, so that its files are set aside instead of deleted.
    keeps_files: bool,
}

/// The WAL record that marks a replica as removed.
#[derive(Clone, Copy)]
struct RemovalRecord {
    position: Position,
    /// The index of the replica's snapshot, which is deleted once the record is durable.
    snapshot: Option<Index>,
}

impl Engine {
    /// Creates an empty replica that joins `group`. Does nothing if that is not possible now.
    pub(super) fn create_replica(
        &mut self,
        now: Time,
        group: GroupId,
        incarnation: Incarnation,
        effects: &mut Effects,
    ) {
        // The bootstrap incarnation identifies the replicas that founded their groups. A new, empty
        // replica must not be mistaken for one of them.
        let is_reserved = self.config.bootstrap_incarnation() == Some(incarnation)
            || incarnation == Incarnation::NONE;
        if !self.belongs_to_this_engine(group) || is_reserved {
            return;
        }

        // The group has a replica here already. If this request is a repetition, report it again.
        if let Some(at) = self.position_of(group) {
            if self.shards[at].raft().incarnation() == incarnation {
                effects.notes.push(Note::ReplicaMade { group });
            }
            return;
        }

        // An earlier replica of the group must be completely deleted first.
        let has_remains = self.is_being_removed(group) || self.is_damaged(group);
        if has_remains || !self.shared.wal.can_add_group(group) {
            return;
        }

        self.shared.wal.append(Record::Replica { group, replica: Some(incarnation) });
        let wanted = &self.placement[group.0 as usize];
        let shard = open::joining(&self.config, wanted, &self.shared.wal, group, incarnation, now);
        self.shards.push(shard);

        // A new group reduces every other group's share of the WAL, so update their limits.
        self.update_wal_limits();
        self.divide_queue_budget();
        effects.notes.push(Note::ReplicaMade { group });
    }

    /// Queues the deletion of this engine's replica of `group`, if it has this incarnation.
    pub(super) fn remove_replica(
        &mut self,
        group: GroupId,
        incarnation: Incarnation,
        effects: &mut Effects,
    ) {
        if self.is_being_removed(group) {
            return;
        }

        let Some(at) = self.position_of(group) else {
            return effects.notes.push(Note::ReplicaRemoved { group });
        };

        // A delayed request must not delete a replica that has been created since.
        let shard = &self.shards[at];
        if shard.raft().incarnation() != incarnation {
            return;
        }

        // The files of a diverged replica are set aside, so that they can be examined.
        let keeps_files = shard.replica.has_diverged();
        let removal = Removal { group, incarnation, record: None, pages: Vec::new(), keeps_files };
        self.removals.push(removal);
    }

    /// Records the removal of a replica that was never opened, and so writes no file.
    pub(super) fn remove_damaged(&mut self, replica: DamagedReplica) {
        let DamagedReplica { group, incarnation, snapshot, pages, .. } = replica;
        let position = self.shared.wal.append(Record::Replica { group, replica: None });
        let record = Some(RemovalRecord { position, snapshot: Some(snapshot) });
        self.removals.push(Removal { group, incarnation, record, pages, keeps_files: false });
    }

    /// Restores a conflict between a replica and a leader that an earlier run has stored.
    pub(super) fn restore_conflict(
        &mut self,
        group: GroupId,
        leader: NodeId,
        effects: &mut Effects,
    ) {
        match self.position_of(group) {
            Some(at) => {
                self.shards.touch(at).replica.restore_conflict(leader);
                effects.notes.push(Note::Conflict { group, leader: Some(leader) });
            }
            None => effects.files.push(FileJob::SaveConflict { group, leader: None }),
        }
    }

    pub(super) fn update_wal_limits(&mut self) {
        let append = self.shared.wal.append_bytes_max();
        let tail = self.shared.wal.tail_bytes_max();
        for shard in self.shards.touch_all() {
            shard.replica.set_wal_limits(append, tail);
        }
    }

    /// Divides the node's queue budget equally among its engines, and then among this engine's data
    /// shards.
    pub(super) fn divide_queue_budget(&mut self) {
        let shards = self.shards.iter().filter(|shard| shard.group() != GroupId::META).count();
        self.shared.queue_share =
            self.config.queue_budget.among(self.config.engines as usize).among(shards);
    }

    /// Divides the engine's memory for logs among its shards, and sets the rate of large writes.
    #[cold]
    pub(super) fn divide_log_budget(&mut self, now: Time) {
        let held = |shard: &Shard| shard.raft().log().bytes_after(Index::ZERO);
        let leaders = || self.shards.iter().filter(|it| it.raft().is_leader());
        let state = self.shared.rooms.own.used.state() / u64::from(self.config.engines);
        let budget = LogBudget::new(self.config.log_bytes, state, leaders().map(held));

        let controller = &mut self.shared.controller;
        let backlog = Backlog {
            lag_bytes: leaders().map(|it| it.replica.lag_bytes()).sum(),
            written_bytes: controller.take_admitted_bytes(Cause::Lag),
        };
        let rate = self.pacing.catch_up.review(now, &budget, backlog);
        controller.set_rate(now, Cause::Lag, rate);

        for at in 0..self.shards.len() {
            let held = held(&self.shards[at]);
            if held > LOG_KEPT_BYTES_MAX as u64 / 2 {
                let tail = budget.tail(self.shards.len());
                self.shards.touch(at).replica.set_log_limit(budget.limit(held), tail);
            }
        }
    }

    /// True while the group's local replica is being deleted and the deletion is not yet durable.
    pub(super) fn is_being_removed(&self, group: GroupId) -> bool {
        self.removals.iter().any(|removal| removal.group == group)
    }

    /// Appends a removal record to the WAL for each replica that is being deleted. Skips replicas
    /// that are still writing a file.
    pub(super) fn log_removals(&mut self, now: Time, effects: &mut Effects) {
        for number in 0..self.removals.len() {
            let Removal { group, record, .. } = self.removals[number];
            let is_logged = record.is_some();
            if is_logged {
                continue;
            }
            let Some(at) = self.position_of(group) else { continue };

            if self.shards[at].replica.is_disk_idle() {
                self.log_removal(now, number, at, effects);
            } else {
                // A later call tries again. If the replica is busy fetching the pages of a leader's
                // snapshot, which can take minutes, abandon that snapshot to shorten the wait.
                let step = &mut Step { now, shared: &mut self.shared, effects };
                self.shards.touch(at).replica.give_up_install(step);
            }
        }
    }

    /// Ends the replica at `at`, which `self.removals[number]` deletes, and appends its removal
    /// record to the WAL. The replica must have no disk work in progress.
    fn log_removal(&mut self, now: Time, number: usize, at: usize, effects: &mut Effects) {
        let Removal { group, incarnation, .. } = self.removals[number];
        let shard = self.shards.remove(at);
        assert_eq!(shard.raft().incarnation(), incarnation, "the replica is unchanged");

        // `Shard::end` appends the removal record, and returns the files to delete after it.
        let (snapshot, pages) = shard.end(&mut Step { now, shared: &mut self.shared, effects });
        let position = self.shared.wal.appended();
        self.removals[number].record = Some(RemovalRecord { position, snapshot });
        self.removals[number].pages = pages;

        // The remaining replicas now share the queue budget, and this node does not lead the group.
        self.divide_queue_budget();
        self.forget_leader(group, self.config.node, effects);
    }

    /// Deletes the files of the replicas whose removal record has become durable.
    pub(super) fn finish_removals(&mut self, effects: &mut Effects) {
        let synced = self.shared.wal.synced();
        let is_durable =
            |removal: &mut Removal| removal.record.is_some_and(|it| it.position <= synced);

        for removal in self.removals.extract_if(.., is_durable) {
            let snapshot = removal.record.and_then(|it| it.snapshot);
            let group = removal.group;
            let pages = removal.pages.iter().copied();

            if removal.keeps_files {
                effects.pages.extend(pages.map(|page| PageJob::SetAside { group, page }));
                effects.files.extend(snapshot.map(|index| FileJob::SetAside { group, index }));
            } else {
                effects.pages.extend(pages.map(|page| PageJob::Remove { group, page }));
                effects.drops.extend(snapshot.map(|index| (group, index)));
            }

            effects.notes.push(Note::ReplicaRemoved { group });
        }
    }
}
