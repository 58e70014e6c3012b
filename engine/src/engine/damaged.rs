//! Replicas whose snapshot was missing or damaged when the engine opened. The engine's other shards
//! are not affected.
//!
//! Such a replica has lost entries that it acknowledged, so it takes no part in its group:
//!
//! 1. The node answers the leader's appends with [`Absent`](wire::peer::Absent), and the leader
//!    removes the replica.
//! 2. The node asks whether the replica is still a member ([`Stray`]). Once the removal is
//!    committed, the leader replies with [`Leave`], and the replica is deleted.
//! 3. The leader adds a new replica, as a learner first ([`moves`](crate::shard::moves)).
//!
//! # Invariants
//!
//! - The replica's files stay until the other voters, as a majority, have committed its removal.
//!   Without that majority they may be needed for a recovery.
//! - Its entries do not keep the WAL from being freed, or two nodes with full WALs could wait for
//!   each other's removal. So the caller copies them to a file when the engine opens.

use super::Engine;
use super::nodes::send_frame;
use crate::effects::Effects;
use crate::ids::{GroupId, Incarnation, Index, NodeId, Term};
use crate::wal::{Pin, Record};
use alloc::vec::Vec;
use wire::peer::{Leave, Stray};

/// A replica whose snapshot is missing or damaged.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("E102 the snapshot of {} at index {snapshot} is missing or damaged", .group.shard_name())]
pub struct DamagedReplica {
    /// The replica's Raft group.
    pub group: GroupId,
    /// The last log index that the snapshot includes.
    pub snapshot: Index,
    /// The replica's incarnation.
    pub incarnation: Incarnation,
    pub(super) term: Term,
    /// The numbers of the replica's page files.
    pub(super) pages: Vec<u64>,
}

impl Engine {
    /// The replicas that could not be opened, and that their groups have not removed yet.
    pub fn damaged(&self) -> &[DamagedReplica] {
        &self.damaged
    }

    pub(super) fn is_damaged(&self, group: GroupId) -> bool {
        self.damaged.iter().any(|replica| replica.group == group)
    }

    /// Frees entries of a damaged replica that pin a segment, by recording a snapshot that does not
    /// exist. The replica then stays damaged even if its own snapshot is put back.
    #[cold]
    pub(super) fn unpin_damaged(&mut self, Pin { group, last, .. }: Pin) {
        if let Some(replica) = self.damaged.iter().find(|it| it.group == group) {
            self.shared.wal.append(Record::Snapshot { group, index: last, term: replica.term });
        }
    }

    /// Asks a peer whether the damaged replicas are still members. Only a leader answers, and only
    /// to say no.
    pub(super) fn ask_about_damaged(&self, peer: NodeId, effects: &mut Effects) {
        for replica in &self.damaged {
            let query = Stray { term: replica.term.0, incarnation: replica.incarnation.0 };
            send_frame(effects, peer, replica.group, Stray::KIND, |b| query.encode(b));
        }
    }

    /// Deletes a group's damaged replica, if `leave` dismisses it.
    pub(super) fn dismiss_damaged(&mut self, group: GroupId, leave: &Leave) {
        let is_dismissed = |replica: &DamagedReplica| {
            replica.group == group
                && replica.incarnation.0 == leave.incarnation
                && replica.term.0 <= leave.term
        };
        if let Some(at) = self.damaged.iter().position(is_dismissed) {
            let replica = self.damaged.remove(at);
            self.remove_damaged(replica);
        }
    }
}
