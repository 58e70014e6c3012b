//! The part of a shard that every replica has, whatever its role: Raft, the state machine, and what
//! it keeps on disk.
//!
//! Clients that wait for a proposal or a read are not tracked here, but in the
//! [`leader`](super::leader)'s state.
//!
//! # Invariants
//!
//! - Only committed entries are applied, in order.
//! - A snapshot is on disk before the WAL records it, and that record is durable before anything
//!   that the snapshot replaces is freed.

mod apply;
pub(super) mod backup;
pub mod balance;
pub mod checks;
pub(crate) mod codec;
mod expiry;
mod feed;
pub(super) mod lag;
mod levels;
pub(super) mod members;
pub mod moves;
mod output;
pub(super) mod pages;
pub(super) mod reads;
pub mod salvage;
pub(crate) mod snapshots;
pub mod state;
pub(super) mod status;
mod stream;
mod unload;

use super::clients::caller::Caller;
use super::clients::responder::Hint;
use super::step::Step;
use crate::budget::node::Footprint;
use crate::effects::Note;
use crate::ids::{GroupId, Index, NodeId};
use crate::machine::{self, Prefetched};
use crate::raft::{Member, Message, Raft};
use crate::time::{Elapsed, Time};
use alloc::boxed::Box;
use alloc::vec::Vec;
use backup::Backup;
use balance::Balance;
use checks::Checks;
use feed::{Feeder, Forming};
use moves::Moves;
use pages::PageStore;
use snapshots::{Point, Snapshots};
use state::State;
use wire::peer::Append;
use wire::{Code, Kind};

/// One replica of a shard.
pub struct Replica {
    pub(super) group: GroupId,
    pub(super) node: NodeId,
    pub(super) raft: Raft,
    pub(super) state: State,
    /// The parameters of this shard's state machine.
    pub(super) machine_config: machine::MachineConfig,
    pub(super) applied: Index,
    /// The state machine's next deadline. It is cached here, so that an idle shard's state machine
    /// is never accessed.
    pub(super) next_deadline: Option<Elapsed>,
    /// Scratch space for the hash table positions of keys that were prefetched into the CPU cache.
    pub(super) prefetched: Prefetched,
    pub(super) pages: PageStore,
    pub(super) balance: Balance,
    pub(super) lag: lag::Lag,
    pub(super) moves: Moves,
    pub(super) snapshots: Snapshots,
    pub(super) checks: Checks,
    /// True while `state` is empty although entries were applied: see [`unload`].
    is_unloaded: bool,
    /// The size of the state that was last unloaded. Its room stays reserved for the state that
    /// replaces it.
    unloaded: Footprint,
    reload: Option<Box<unload::Reload>>,
    stream: stream::Stream,
    /// True while background work frees the memory between cache entries.
    pub(crate) is_compacting: bool,
    /// The snapshot for a backup, if one is in progress.
    backup: Option<Backup>,
    /// In the parent of a split: the progress of copying this replica to the child's replica on
    /// this node.
    pub(super) feeder: Option<Box<Feeder>>,
    /// In the child of a split: the progress of copying the parent, until this replica is a member
    /// of its own group.
    pub(super) forming: Option<Box<Forming>>,
    /// The target of this replica's last leadership transfer.
    pub(super) transferee: Option<NodeId>,
    /// The number of leadership transfers attempted since the node began to stop. `None` if the
    /// node is not stopping.
    pub(super) resignations: Option<u8>,
    /// True if the replica has caught up with all committed entries at least once since it was
    /// opened.
    pub(super) has_caught_up: bool,
    /// The log index of the last reported Raft configuration.
    reported_members_index: Index,
    /// The members of that configuration.
    reported_members: Vec<Member>,
}

impl Replica {
    /// Creates a replica from its stored state. `state` includes the entries that `raft` counts as
    /// applied.
    pub(super) fn new(
        node: NodeId,
        mut raft: Raft,
        balance: Balance,
        moves: Moves,
        state: State,
        machine_config: machine::MachineConfig,
        snapshot: Point,
    ) -> Replica {
        let applied = raft.applied();
        assert!(applied >= snapshot.index, "the state includes the snapshot");
        assert!(raft.commit() >= applied, "only what is committed is in it");

        // Advance Raft's clock to the state machine's clock. After a snapshot, the log may have no
        // entry from which Raft could take the time.
        raft.raise_time(state.clock());

        Replica {
            group: raft.group(),
            node,
            raft,
            next_deadline: state.next_deadline(),
            state,
            machine_config,
            applied,
            prefetched: Prefetched::default(),
            pages: PageStore::default(),
            balance,
            lag: lag::Lag::default(),
            moves,
            snapshots: Snapshots::new(snapshot),
            checks: Checks::default(),
            is_unloaded: false,
            unloaded: Footprint::default(),
            reload: None,
            stream: stream::Stream::default(),
            is_compacting: false,
            backup: None,
            feeder: None,
            forming: None,
            transferee: None,
            resignations: None,
            has_caught_up: false,
            reported_members_index: Index::ZERO,
            reported_members: Vec::new(),
        }
    }

    /// The node that the placement prefers as this shard's leader.
    pub fn preferred(&self) -> NodeId {
        self.balance.preferred()
    }

    /// The nodes on which the placement wants a voting replica.
    pub fn hosts(&self) -> impl Iterator<Item = NodeId> {
        self.moves.wanted().iter().copied()
    }

    /// True if the cache has begun a compaction, which background work must finish.
    pub fn needs_compaction(&self) -> bool {
        matches!(&self.state, State::Data(machine) if machine.is_compacting())
    }

    /// Starts to return the memory between the cache's entries to the allocator.
    pub fn begin_compaction(&mut self) {
        if let State::Data(machine) = &mut self.state {
            machine.begin_compaction();
        }
    }

    /// The replica's use of memory and disk space.
    pub fn footprint(&self) -> Footprint {
        let State::Data(machine) = &self.state else { return Footprint::default() };

        let of_machine = if self.is_unfinished_child(machine) {
            self.footprint_as_copy(machine)
        } else {
            self.footprint_as_state(machine)
        };
        of_machine + self.footprint_besides_machine()
    }

    /// The footprint of the machine of a split's unfinished child. That machine is only a copy, for
    /// which the parent has checked the free memory, so it counts as a snapshot and not as state.
    /// An unloaded copy reserves only the disk space for its snapshot.
    fn footprint_as_copy(&self, machine: &machine::Machine) -> Footprint {
        if self.is_unloaded {
            Footprint { disk: self.unloaded.state(), ..Footprint::default() }
        } else {
            let copy_bytes = machine.footprint().state();
            Footprint { snapshots: copy_bytes, disk: copy_bytes, ..Footprint::default() }
        }
    }

    /// The footprint of a machine that is the shard's state, with the disk space for its snapshot
    /// and the memory for a compaction that is due.
    fn footprint_as_state(&self, machine: &machine::Machine) -> Footprint {
        // An unloaded state has been freed, but it still counts with its earlier size. That
        // reserves the space for the state that replaces it.
        let size = if self.is_unloaded { self.unloaded } else { machine.footprint() };

        // A compaction may have the cache in memory twice, and a split ends with one.
        let is_finishing_split = machine.phase() != machine::Phase::Serving;
        let is_compaction_due = machine.is_compacting() || is_finishing_split;
        let compacting = if is_compaction_due { size.cache } else { 0 };

        let logs = machine.message_bytes();
        size + Footprint { disk: size.state(), compacting, logs, ..Footprint::default() }
    }

    /// The footprint of the log, the pages of message bodies and the snapshots, and the memory that
    /// the replica waits for.
    fn footprint_besides_machine(&self) -> Footprint {
        let (page_bytes, unsaved_page_bytes) = self.pages.memory();
        let (_, limits) = self.state.machine().queue_room();
        Footprint {
            bodies: page_bytes + self.pages.bytes_in_flight(limits.page_bytes),
            logs: self.raft.log().bytes_after(Index::ZERO),
            snapshots: self.snapshots.kept_bytes(),
            // The disk needs space for the pages that have no file, and for the entries that are
            // not applied yet, which may all add to the state.
            disk: unsaved_page_bytes + self.raft.log().bytes_after(self.applied),
            awaited: self.awaited_memory(),
            ..Footprint::default()
        }
    }

    /// True if this replica belongs to the child of a split that has not ended: it is still copying
    /// its parent, or it has applied the cut (the `SPLIT` entry) and is finishing the split.
    fn is_unfinished_child(&self, machine: &machine::Machine) -> bool {
        // Parent and child both apply the cut. It names the parent's range, which tells them apart.
        let is_finishing_split = machine.phase() != machine::Phase::Serving;
        let is_child_after_cut = is_finishing_split
            && machine.cut().is_some_and(|cut| Some(cut.range.shard) != self.group.shard());
        is_child_after_cut || self.is_forming()
    }

    /// Sets the limits, in bytes, that the WAL's size imposes on one append and on the uncommitted
    /// log.
    pub fn set_wal_limits(&mut self, append_bytes: usize, uncommitted_bytes: usize) {
        self.raft.set_limits(append_bytes, uncommitted_bytes);
    }

    /// See [`Raft::restore_conflict`].
    pub fn restore_conflict(&mut self, leader: NodeId) {
        self.raft.restore_conflict(leader);
    }

    /// See [`Raft::set_reluctant`].
    pub fn set_reluctant(&mut self, is_reluctant: bool) {
        self.raft.set_reluctant(is_reluctant);
    }

    /// See [`Raft::on_pieces_delayed`].
    pub fn on_pieces_delayed(&mut self, now: Time) {
        self.raft.on_pieces_delayed(now);
    }

    /// See [`Raft::set_log_limit`].
    pub fn set_log_limit(&mut self, bytes: u64, tail: Option<usize>) {
        self.raft.set_log_limit(bytes, tail);
    }

    /// Proposes an entry within the limits for clients' entries, and reserves its space in the WAL.
    /// Returns its index, or `None` if the WAL has no room or Raft refuses.
    #[inline(always)]
    pub(super) fn propose_if_room(
        &mut self,
        step: &mut Step<'_>,
        kind: Kind,
        payload: &[u8],
    ) -> Option<Index> {
        if !step.has_room(payload.len()) {
            return None;
        }

        let time = self.raft.clock(step.now);
        let no_principal = 0;
        let index = self.raft.propose(kind, no_principal, time, payload).ok()?;
        step.take_room(payload.len());
        Some(index)
    }

    /// Proposes all of `entries` or none, and returns the index of the first.
    pub(super) fn propose_together(
        &mut self,
        step: &mut Step<'_>,
        entries: &[(Kind, &[u8])],
    ) -> Option<Index> {
        // The leader's own entries have a reserve in the WAL, so the others fit if the largest
        // does.
        let largest = entries.iter().map(|(_, payload)| payload.len()).max()?;
        if !step.has_room(largest) {
            return None;
        }

        let time = self.raft.clock(step.now);
        let first = self.raft.propose_together(time, entries).ok()?;
        entries.iter().for_each(|(_, payload)| step.take_room(payload.len()));
        Some(first)
    }

    /// Passes a peer's message to Raft.
    #[inline]
    pub(super) fn on_message(&mut self, step: &mut Step<'_>, from: NodeId, message: Message<'_>) {
        // A replica may free (unload) its state to make room for the leader's snapshot. A piece of
        // a snapshot can start that, and until it is over some messages are treated as lost.
        let concerns_unload = self.is_unloaded || matches!(message, Message::Snapshot(_));
        let is_dropped = concerns_unload && self.drops_for_unload(step, &message);
        if is_dropped {
            return;
        }

        self.raft.on_message(step.now, from, message, &mut step.shared.out);

        if let Message::Append(append) = &message {
            self.note_leaders_commit(step.now, Index(append.commit));
            if !self.has_caught_up {
                self.has_caught_up = self.has_reached_commit_of(append);
            }
        }

        // Raft only accepts a piece of a snapshot. Its bytes are stored here.
        if let Some(install) = step.shared.out.install.take()
            && let Message::Snapshot(piece) = message
        {
            self.on_piece(&install, piece.bytes);
        }
    }

    /// True if the replica has reached the commit index in the current leader's `append`, and the
    /// entry there is of the current term. A new leader's commit index may be out of date until it
    /// commits such an entry.
    fn has_reached_commit_of(&self, append: &Append<'_>) -> bool {
        let commit = self.raft.commit();
        !self.is_unloaded
            && commit.0 >= append.commit
            && append.term == self.raft.term().0
            && self.raft.log().term_at(commit) == Some(self.raft.term())
    }

    /// True if the replica waits for its WAL records to become durable.
    pub fn awaits_sync(&self) -> bool {
        self.raft.awaits_sync() || self.snapshots.awaits_sync()
    }

    /// Passes the applied index to Raft, and reports any newly applied membership change.
    #[inline]
    pub(super) fn note_applied(&mut self, step: &mut Step<'_>) {
        self.raft.on_applied(self.applied.min(self.raft.commit()));

        let index = self.raft.log().configuration_index();
        if index != self.reported_members_index && index <= self.applied {
            self.reported_members_index = index;
            // Report only if the members differ. Some configuration entries change only the group's
            // timeouts.
            if self.reported_members != self.raft.configuration().members() {
                self.reported_members = self.raft.configuration().members().to_vec();
                step.effects.notes.push(Note::Members { group: self.group, index });
            }
        }
    }

    /// Redirects a caller to the leader.
    pub(super) fn redirect_to_leader(&mut self, step: &mut Step<'_>, caller: Caller) {
        match self.raft.leader().filter(|leader| *leader != self.node) {
            Some(leader) => {
                let hint = Hint { node: Some(leader), engine: step.shared.engine, retry_ms: 0 };
                step.responder().error(caller, Code::NotLeader, hint);
            }
            None => {
                // Suggest an earlier retry if this replica is the leader. A leader gets here only
                // while a split has briefly paused the shard.
                let hint = Hint::retry(if self.raft.is_leader() { 5 } else { 20 });
                step.responder().error(caller, Code::Unavailable, hint);
            }
        }
    }
}
