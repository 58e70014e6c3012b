//! Membership changes, made by an operator and by an adversary.
//!
//! The operator adds, drains and forgets nodes, as `tercet cluster` does. The cluster then moves
//! the shards' replicas by itself.
//!
//! The adversary asks Raft leaders directly to add, promote or remove members, whatever nodes the
//! meta shard has assigned to their groups. The groups must then return to their assigned nodes.
//! The adversary gives each new replica a unique incarnation, because the engine assumes that
//! incarnations are unique.

use crate::Feature;
use crate::layout::INITIAL_MEMBERS;
use crate::world::World;
use crate::world::events::{Event, Incoming};
use engine::ids::{ConnId, GroupId, Incarnation, Index, NodeId};
use engine::machine::meta::Standing as Place;
use engine::raft::{Configuration, Member, MemberChange, Suffrage};
use engine::time::Duration;
use std::collections::BTreeSet;
use wire::Header;
use wire::message::{NodeAdd, NodeDrain, NodeForget};

/// The operator's connection index. No client uses this index.
const OPERATOR: u32 = 900;
/// The leader is partitioned during a learner's promotion with a probability of 1 in this number.
const PROMOTIONS_CUT_ONE_IN: u32 = 4;
/// The duration of a targeted network partition of the leader. It is long enough to elect another
/// leader.
const CUT_OFF: Duration = Duration::from_millis(500);

impl World {
    pub(in crate::world) fn step_membership(&mut self) {
        if !self.is_faulty() {
            return;
        }
        let group = GroupId(self.membership.u32(..=self.invariants.splits.layout.count()));
        if self.membership.u32(..4) > 0 {
            self.change_members(group);
        } else {
            let id = self.membership.u32(..self.nodes.len() as u32);
            self.operate(id);
        }
        // Changes are rarer in a run with splits, because a shard cannot split while its members
        // change.
        let slowness = if self.options.has(Feature::Splits) { 5 } else { 1 };
        let next = Duration::from_millis(slowness * self.membership.u64(10..120));
        self.schedule(next, Event::ChangeMembers);
    }

    /// Adds, drains or forgets a node, depending on its current state.
    pub(in crate::world) fn operate(&mut self, id: u32) {
        let Some(nodes) = self.newest_nodes().cloned() else { return };
        let node = id + 1;
        let incarnation = self.incarnation(id);
        let node_count = self.voting_nodes().count();
        let idle = || {
            self.groups().all(|group| {
                self.invariants.members(group).is_some_and(|m| m.member(NodeId(node)).is_none())
            })
        };
        let address = format!("node{node}:7400");
        let add = |replaces| NodeAdd {
            incarnation: incarnation.0,
            node,
            engines: self.layout.engines_of(node - 1),
            replaces,
            address: address.as_bytes(),
        };
        let mut frame = Vec::new();
        match nodes.node(NodeId(node)) {
            None => send(&mut frame, NodeAdd::KIND, |b| add(0).encode(b)),
            Some(known) if known.incarnation != incarnation => {
                send(&mut frame, NodeAdd::KIND, |b| add(1).encode(b));
            }
            Some(known) if known.standing == Place::In => {
                // Two nodes need each other, so a second drain must not leave one whose disk was
                // lost.
                let may_leave_two = self.staying_nodes() <= INITIAL_MEMBERS as usize;
                if node_count <= INITIAL_MEMBERS as usize || may_leave_two && self.has_lost_member()
                {
                    return;
                }
                send(&mut frame, NodeDrain::KIND, |b| NodeDrain { node }.encode(b));
            }
            Some(_) if idle() => {
                send(&mut frame, NodeForget::KIND, |b| NodeForget { node }.encode(b));
            }
            Some(_) => send(&mut frame, NodeAdd::KIND, |b| add(1).encode(b)),
        }
        let to = self.membership.u32(..self.nodes.len() as u32);
        self.send_as_operator(to, frame);
    }

    /// The number of voting nodes that are left if every drain takes effect that is in some log of
    /// the meta shard.
    pub(super) fn staying_nodes(&self) -> usize {
        let mut staying = BTreeSet::from_iter(self.voting_nodes());
        for (_, replica) in self.replicas(GroupId::META) {
            let log = replica.raft().log();
            let unapplied = (replica.applied().0 + 1..=log.last_index().0)
                .filter_map(|it| log.entry(Index(it)));
            let drains = unapplied.filter(|entry| entry.header.kind == NodeDrain::KIND);
            for drain in drains.filter_map(|entry| NodeDrain::decode(entry.payload).ok()) {
                staying.remove(&NodeId(drain.node));
            }
        }
        staying.len()
    }

    /// True if some group still has a member whose disk was lost.
    fn has_lost_member(&self) -> bool {
        self.damage.dead.iter().any(|(group, incarnation)| {
            let members = self.invariants.members(*group);
            members.is_some_and(|all| all.members().iter().any(|it| it.incarnation == *incarnation))
        })
    }

    /// Sends a request for the meta shard to a node, and does not wait for the reply.
    pub(in crate::world) fn send_as_operator(&mut self, to: u32, frame: Vec<u8>) {
        self.incarnations += 1;
        let conn = ConnId { index: OPERATOR, generation: self.incarnations };
        let to = self.layout.engine_for(to, GroupId::META);
        self.deliver(to, Incoming::Opened(conn));
        self.deliver(to, Incoming::Request(conn, frame));
        self.deliver(to, Incoming::Closed(conn));
    }

    pub(in crate::world) fn change_members(&mut self, group: GroupId) {
        let leaders = self.replicas(group).filter(|(_, shard)| shard.raft().is_leader());
        let Some((leader, shard)) = leaders.max_by_key(|(_, shard)| shard.raft().term()) else {
            return;
        };
        let members = shard.raft().configuration().clone();
        // In 7 of 8 cases, wait until the previous membership change is committed.
        if shard.raft().change_in_flight().is_some() && self.membership.u32(..8) > 0 {
            return;
        }
        let voters = members.voters().count();
        let learner = members.members().iter().find(|m| m.suffrage == Suffrage::Learner).copied();
        let (any, draw) =
            (self.membership.usize(..members.members().len()), self.membership.u32(..8));
        let any = members.members()[any];
        let node_count = self.voting_nodes().count();
        let enough = self.voters_of(group, node_count.max(INITIAL_MEMBERS as usize));
        // `well` is false if a member's data is permanently lost. Remove no voter then: `any` might
        // be a healthy one, and removing it could leave the group without a working majority.
        let well =
            !members.members().iter().any(|m| self.damage.dead.contains(&(group, m.incarnation)));
        let change = match learner {
            Some(learner) if draw > 0 => promote(learner),
            Some(learner) => remove(learner),
            None if voters > enough && well => remove(any),
            None if voters < enough || draw < 5 => {
                return self.join(group, leader, &members);
            }
            None if draw < 6 && well => remove(any),
            None => return,
        };
        let promotes = matches!(change, MemberChange::Promote { .. });
        if promotes && self.membership.u32(..PROMOTIONS_CUT_ONE_IN) == 0 {
            self.cut_off(leader, None);
        }
        self.deliver(self.layout.engine_for(leader, group), Incoming::Change(group, change));
    }

    /// Creates an empty replica on a node outside the group, and asks the leader to add it as a
    /// learner.
    fn join(&mut self, group: GroupId, leader: u32, members: &Configuration) {
        let id = self.membership.u32(..self.nodes.len() as u32);
        let known = members.member(NodeId(id + 1)).is_some();
        if known || self.replicas(group).any(|(other, _)| other == id) {
            return;
        }
        self.incarnations += 1;
        let mut id_bytes = [0xee; 16];
        id_bytes[..4].copy_from_slice(&self.incarnations.to_le_bytes());
        let incarnation = Incarnation(id_bytes);
        self.deliver(
            self.layout.engine_for(id, group),
            Incoming::CreateReplica(group, incarnation),
        );
        let add = MemberChange::AddLearner { node: NodeId(id + 1), incarnation };
        self.deliver(self.layout.engine_for(leader, group), Incoming::Change(group, add));
    }

    /// Temporarily cuts all of a node's links, except its link to `spared`.
    fn cut_off(&mut self, isolated: u32, spared: Option<u32>) {
        let others = self.all().filter(|other| *other != isolated && Some(*other) != spared);
        let blocked = others.flat_map(|other| [(isolated, other), (other, isolated)]).collect();
        self.schedule(Duration::ZERO, Event::Cut { blocked, buffers: false });
        self.schedule(CUT_OFF, Event::Cut { blocked: Vec::new(), buffers: false });
    }

    /// Injects a fault during a learner's promotion. It applies if a member is still a learner in
    /// the log of the newly `elected` leader, but already a voter in another replica's log:
    ///
    /// 1. The leader is cut off from every node except the learner's, so only the learner gets the
    ///    leader's first entry.
    /// 2. The leader loses its disk.
    ///
    /// The learner then has the newest log, and refuses to vote for the replicas that need its
    /// vote. This tests that the group still elects a leader.
    pub(in crate::world) fn aim_at_promotion(&mut self, group: GroupId, elected: u32) {
        let configurations =
            || self.replicas(group).map(|(id, it)| (id, it.raft().configuration()));
        let Some((_, own)) = configurations().find(|(id, _)| *id == elected) else { return };
        let is_promoted = |it: &&Member| {
            let votes = |(_, other): (u32, &Configuration)| other.is_voter(it.node, it.incarnation);
            it.suffrage == Suffrage::Learner && configurations().any(votes)
        };
        let Some(learner) = own.members().iter().find(is_promoted).copied() else { return };
        self.cut_off(elected, Some(learner.node.0 - 1));
        let after = Duration::from_millis(self.membership.u64(1..100));
        self.schedule(after, Event::LoseDisk { node: elected });
    }
}

fn remove(Member { node, incarnation, .. }: Member) -> MemberChange {
    MemberChange::Remove { node, incarnation }
}

fn promote(Member { node, incarnation, .. }: Member) -> MemberChange {
    MemberChange::Promote { node, incarnation }
}

fn send(out: &mut Vec<u8>, kind: wire::Kind, body: impl FnOnce(&mut Vec<u8>)) {
    wire::frame(out, &Header::new(kind, 1), body);
}
