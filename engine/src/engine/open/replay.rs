//! Rebuilds an engine's replicas while its WAL is read.
//!
//! A committed entry is applied as soon as it is read, and then dropped. So a restart needs memory
//! for the state and the end of each log, however large the WAL is.

use super::OpenError;
use crate::engine::{EngineConfig, ReadSnapshot};
use crate::entry::{Entry, kind};
use crate::ids::{GroupId, Incarnation};
use crate::level::Level;
use crate::machine::MachineConfig;
use crate::raft::{Configuration, PersistentState, RestoreError};
use crate::shard::snapshots::{self, Point};
use crate::shard::state::State;
use crate::shard::{PageFiles, ReplayedPages};
use crate::wal::Replay;
use alloc::vec::Vec;

/// A replica as recovered from the WAL.
pub(super) struct Recovered {
    pub group: GroupId,
    pub incarnation: Incarnation,
    pub restored: PersistentState,
    pub snapshot: Point,
    pub state: State,
    pub pages: ReplayedPages,
    /// True if the snapshot is missing or damaged. The entries after it are then skipped.
    pub is_damaged: bool,
}

impl Recovered {
    /// A replica without entries. `members` is the configuration before its first entry.
    pub fn empty(
        group: GroupId,
        incarnation: Incarnation,
        members: Configuration,
        state: State,
    ) -> Recovered {
        let mut restored = PersistentState::default();
        restored.on_configuration(members);
        let snapshot = Point::NONE;
        let pages = ReplayedPages::default();
        Recovered { group, incarnation, restored, snapshot, state, pages, is_damaged: false }
    }

    fn load(
        &mut self,
        point: Point,
        machine: &MachineConfig,
        read: &mut ReadSnapshot<'_>,
    ) -> Result<(), OpenError> {
        let group = self.group;
        let Point { index, term } = point;
        self.snapshot = point;
        self.restored.on_snapshot(index, term);

        let loaded = snapshots::read(&self.state, machine, &mut |each| read(group, index, each));
        match loaded.map_err(|_| OpenError::UnsupportedSnapshot { group, index })? {
            Some((configuration, state)) => {
                self.restored.on_configuration(configuration);
                self.state = state;
            }
            None => self.is_damaged = true,
        }
        Ok(())
    }
}

/// The consumer of a WAL's contents.
pub(super) struct Replayer<'a, 'd> {
    pub config: &'a EngineConfig,
    pub machine_config: MachineConfig,
    /// Creates a replica without entries.
    pub empty_replica: &'a dyn Fn(GroupId, Incarnation) -> Recovered,
    pub snapshot: &'a mut ReadSnapshot<'d>,
    pub page_files: Option<&'d mut dyn PageFiles>,
    /// The replicas so far. The WAL reports one after the other, so only the last one is
    /// incomplete.
    pub replicas: Vec<Recovered>,
    /// The memory that the complete replicas have left for pages of message bodies, in bytes.
    pub pages_bytes: u64,
    /// The highest feature level in any snapshot or entry so far.
    pub level: Level,
    /// The first error in handling an item.
    pub error: Option<OpenError>,
}

impl Replayer<'_, '_> {
    /// Receives the WAL's next item. The WAL's visitor cannot fail, so this keeps the first error
    /// for [`Replayer::finish`], and skips the items after it.
    pub fn visit(&mut self, replay: Replay<'_>) {
        if self.error.is_none() {
            self.error = self.replay_item(replay).err();
        }
    }

    /// Begins a new replica, or adds the item to the replica that began last.
    fn replay_item(&mut self, replay: Replay<'_>) -> Result<(), OpenError> {
        let group = replay.group();
        match replay {
            Replay::Replica { replica: incarnation, .. } => self.begin_replica(group, incarnation),
            Replay::Vote { term, vote, .. } => {
                let replica = current_replica(&mut self.replicas, group)?;
                let restored = replica.restored.on_vote(term, vote);
                restored.map_err(|error| OpenError::Contradiction { group, error })?;
            }
            Replay::Snapshot { index, term, .. } => {
                let replica = current_replica(&mut self.replicas, group)?;
                replica.load(Point { index, term }, &self.machine_config, self.snapshot)?;
                self.level = self.level.max(replica.state.level());
            }
            Replay::Commit { commit, .. } => {
                current_replica(&mut self.replicas, group)?.restored.on_commit(commit);
            }
            Replay::Entry(entry) => self.replay_entry(group, entry)?,
        }
        Ok(())
    }

    /// Adds an empty replica, which the following items fill.
    fn begin_replica(&mut self, group: GroupId, incarnation: Incarnation) {
        // The previous replica is now complete, and its pages leave less memory for this one.
        let used_bytes = self.replicas.last().map_or(0, |it| it.pages.memory_bytes());
        self.pages_bytes = self.pages_bytes.saturating_sub(used_bytes);
        self.replicas.push((self.empty_replica)(group, incarnation));
    }

    /// Appends an entry to the current replica's log, and applies it if it is committed.
    fn replay_entry(&mut self, group: GroupId, entry: Entry<'_>) -> Result<(), OpenError> {
        let replica = current_replica(&mut self.replicas, group)?;
        let Entry { header, payload, .. } = entry;
        if header.kind == kind::LEVEL {
            self.level = self.level.max(Level::decode(payload).unwrap_or_default());
        }

        // No entry can be applied at an unsupported level, or without the snapshot before it. Read
        // on only so that `finish` can report the highest level.
        if self.level > self.config.level_max || replica.is_damaged {
            return Ok(());
        }

        let appended = replica.restored.on_entry(entry);
        appended.map_err(|error| OpenError::Contradiction { group, error })?;

        if header.index <= replica.restored.commit() {
            // No client waits for a replayed entry, so only its effect on the state matters.
            let ignored_wakes = &mut Vec::new();
            let kind = self.config.kinds.read(header.kind);
            replica.state.apply(header.index, header.time, kind, payload, ignored_wakes);
            replica.restored.on_applied(header.index);

            // Keep the message bodies in memory within what is left of the budget.
            let files = self.page_files.as_deref_mut();
            replica.pages.update(group, &mut replica.state, self.pages_bytes, files);
        }
        Ok(())
    }

    /// Returns the replicas, in the order of their groups, or the reason why they cannot be used.
    pub fn finish(self) -> Result<Vec<Recovered>, OpenError> {
        if let Some(error) = self.error {
            return Err(error);
        }

        let level = self.level;
        let known = self.config.level_max;
        if level > known {
            return Err(OpenError::NewerLevel { level, known });
        }

        for replica in self.replicas.iter().filter(|it| !it.is_damaged) {
            let group = replica.group;
            replica.restored.check().map_err(|error| OpenError::Contradiction { group, error })?;
        }
        Ok(self.replicas)
    }
}

/// The replica that began last, to which the WAL's next item belongs. Fails if there is none, or if
/// it is not a replica of the item's `group`.
fn current_replica(
    replicas: &mut [Recovered],
    group: GroupId,
) -> Result<&mut Recovered, OpenError> {
    match replicas.last_mut() {
        Some(replica) if replica.group == group => Ok(replica),
        _ => Err(OpenError::Contradiction { group, error: RestoreError::NoReplica }),
    }
}
