//! Accessors and operations that only the simulator and tests use.

use super::{Engine, Step};
use crate::effects::{Effects, Note};
use crate::entry::ENTRY_HEADER_BYTES;
use crate::ids::{ConnId, GroupId, NodeId};
use crate::machine::AcceptedMessage;
use crate::machine::meta::Meta;
use crate::raft::{ChangeError, MemberChange};
use crate::shard::state::State;
use crate::time::Time;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::message::SessionOpen;

impl Engine {
    /// The end of a group's read lease, if this engine leads the group and has a lease.
    pub fn lease_until(&self, group: GroupId) -> Option<Time> {
        self.shards.lease_until(self.position_of(group)?)
    }

    /// True if the WAL has room for a leader's internal entries, such as the tick that fires
    /// timers.
    pub fn accepts_internal_entries(&self) -> bool {
        self.shared.wal.has_internal_room(2 * ENTRY_HEADER_BYTES)
    }

    /// True if the WAL has room for the smallest client entry.
    pub fn accepts_client_entries(&self) -> bool {
        self.shared.wal.has_room(ENTRY_HEADER_BYTES)
    }

    /// The number of shards in the cluster.
    pub fn shard_count(&self) -> u32 {
        self.shared.layout.count()
    }

    /// A group's leader, as far as this engine knows.
    pub fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        self.known_groups.get(group.0 as usize)?.leader
    }

    /// True if a client's connection is open.
    pub fn is_connected(&self, conn: ConnId) -> bool {
        self.shared.conns.is_open(conn)
    }

    /// The cluster's nodes, as far as this engine knows them.
    pub fn nodes(&self) -> &Meta {
        &self.meta
    }

    /// Proposes a membership change in a group that this engine leads, regardless of the placement.
    /// The result is reported as [`Note::ChangeAnswered`].
    pub fn change_members(
        &mut self,
        now: Time,
        group: GroupId,
        change: MemberChange,
        effects: &mut Effects,
    ) {
        let answer = match self.position_of(group) {
            Some(at) => {
                let step = &mut Step { now, shared: &mut self.shared, effects };
                self.shards.touch(at).replica.on_change(step, change)
            }
            None => Err(ChangeError::NotLeader),
        };
        effects.notes.push(Note::ChangeAnswered { group, change, answer });
    }

    /// Starts a snapshot of a group, unless one is in progress.
    pub fn make_snapshot(&mut self, group: GroupId) {
        let at = self.position_of(group).expect("the engine has a replica");
        self.shards.touch(at).replica.make_snapshot();
    }

    /// Changes a shard's state without a log entry, as faulty memory would.
    pub fn corrupt_state(&mut self, group: GroupId) {
        let at = self.position_of(group).expect("the engine has a replica");
        let State::Data(machine) = self.shards.touch(at).state_mut() else {
            panic!("the meta shard has no sessions")
        };

        let mut body = Vec::new();
        SessionOpen { session: [0xc0; 16], ttl_ms: 300_000 }.encode(&mut body);
        machine.apply(machine.clock(), SessionOpen::KIND, &body, &mut Vec::new());
    }

    /// Proposes a cross-shard message in group `from`, which this engine must lead. Returns false
    /// if the message was not proposed.
    pub fn send_cross_shard(
        &mut self,
        now: Time,
        from: GroupId,
        to: GroupId,
        message: &[u8],
        effects: &mut Effects,
    ) -> bool {
        let Some(at) = self.position_of(from) else { return false };
        let step = &mut Step { now, shared: &mut self.shared, effects };
        self.shards.touch(at).write_to_outbox(step, to, message)
    }

    /// Sends a probe to the leader of `to` from the group `from`, which this engine must lead. A
    /// probe is a best-effort message between leaders, which is neither written to the log nor
    /// retried. Returns false if it was not sent.
    pub fn probe(
        &mut self,
        now: Time,
        from: GroupId,
        to: GroupId,
        bytes: &[u8],
        effects: &mut Effects,
    ) -> bool {
        let Some(at) = self.position_of(from) else { return false };
        let step = &mut Step { now, shared: &mut self.shared, effects };
        self.shards.touch(at).probe(step, to, bytes)
    }

    /// Takes the cross-shard messages and probes that each group has received since the last call.
    pub fn drain_cross_shard(&mut self) -> Vec<Arrived> {
        let count = self.shards.len();
        let drain = |at| {
            let shard = self.shards.get_untouched(at);
            (shard.group(), shard.drain_accepted(), shard.drain_probes())
        };
        (0..count).map(drain).collect()
    }
}

/// A group, with the cross-shard messages and the probes that it has received.
pub type Arrived = (GroupId, Vec<AcceptedMessage>, Vec<(GroupId, Box<[u8]>)>);
