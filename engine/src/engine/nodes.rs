//! This engine's copy of the member list, and the peer messages that are not part of Raft.
//!
//! The authoritative member list is in the meta group's state. An engine that applies a change to
//! that state sends the new state to the other nodes, and to the other engines of its own node. A
//! receiver keeps the copy with the higher epoch (version number). The state also determines which
//! nodes should have each group's replicas, and each group's leader moves replicas to match
//! ([`moves`](crate::shard::moves)).
//!
//! A leader announces itself to the nodes without a replica of its group ([`Leads`]), so that they
//! can redirect clients.

mod health;
mod links;

pub(super) use health::Skew;

use super::splits::is_split_message;
use super::{Engine, KnownGroup, wanted_placement};
use crate::effects::{Effects, Note, Outdated};
use crate::ids::{GroupId, Incarnation, NodeId, Term};
use crate::level::Level;
use crate::limits::{MEMBERS_MAX, META_REPEATED_BYTES_PER_SECOND};
use crate::machine::Corrupt;
use crate::machine::meta::Meta;
use crate::shard::{Shard, Step};
use crate::share::Roster;
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};
use wire::peer::{
    Absent, Append, FeatureLevel, Join, Leads, Leave, Mail, MailTaken, Nodes, PageAsk, PageGive,
};
use wire::peer::{
    ClientsFull, ExpiryClocks, OutageAsk, OutageReply, Probe, Pulse, Snapshot, Stray,
};
use wire::peer::{Fragment, LinkAck, LinkMark, ReplicaSize, Vitals};
use wire::peer::{PageCensus, PageMissing, Rebuild, StateHash};
use wire::{Header, Kind, WireError};

/// The interval at which an engine tells its peers which groups it leads.
const LEADS_EVERY: Duration = Duration::from_secs(1);
/// The largest number of nodes at which every engine still relays each new state of the meta shard
/// to its peers.
const RELAYING_NODES_MAX: usize = 9;

/// A row of a [`Leads`] message: a group that the sender leads.
struct LeadsRow {
    group: GroupId,
    term: Term,
    members: Vec<NodeId>,
}

impl Engine {
    /// Handles a peer's frame that is not a Raft message.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the body cannot be decoded. The message then counts as lost.
    pub(super) fn on_control_message(
        &mut self,
        now: Time,
        peer: NodeId,
        header: &Header,
        body: &[u8],
        effects: &mut Effects,
    ) -> Result<(), WireError> {
        let group = GroupId(header.shard);
        match header.kind {
            FeatureLevel::KIND => {
                self.on_peer_level(now, peer, Level(FeatureLevel::view(body)?.newest));
            }
            Pulse::KIND => self.on_pulse(now, peer, &Pulse::view(body)?, effects),
            Vitals::KIND => self.on_vitals(now, peer, &Vitals::view(body)?, effects),
            LinkMark::KIND | LinkAck::KIND | Fragment::KIND => {
                self.on_link_message(now, peer, header, body, effects)?;
            }
            ClientsFull::KIND => self.shared.peers.on_full(now, peer, &ClientsFull::view(body)?),
            Nodes::KIND => self.on_nodes(Nodes::view(body)?.nodes, effects),
            Leads::KIND => self.on_leads(now, peer, Leads::view(body)?.rows, effects),
            Join::KIND => {
                let join = Join::view(body)?;
                self.create_replica(now, group, Incarnation(join.incarnation), effects);
            }
            Stray::KIND => {
                let query = Stray::view(body)?;
                self.with_shard(now, group, effects, |it, step| it.on_orphan(step, peer, &query));
            }
            StateHash::KIND | Rebuild::KIND | ReplicaSize::KIND => {
                self.on_check_message(now, peer, header, body, effects)?;
            }
            PageAsk::KIND | PageGive::KIND | PageCensus::KIND | PageMissing::KIND => {
                self.on_page_message(now, peer, header, body, effects)?;
            }
            ExpiryClocks::KIND | OutageAsk::KIND | OutageReply::KIND => {
                self.on_outage_message(now, peer, header, body, effects)?;
            }
            Leave::KIND => self.on_leave(group, &Leave::view(body)?, effects),
            Absent::KIND => {
                let sent_at = Time(Absent::view(body)?.sent_at);
                if let Some(at) = self.position_of(group) {
                    self.shards.touch(at).replica.on_absent(peer, sent_at);
                }
            }
            Mail::KIND | MailTaken::KIND | Probe::KIND => {
                self.on_envelope(now, header, body, effects)?;
            }
            kind if is_split_message(kind) => {
                self.on_split_message(now, peer, header, body, effects)?;
            }
            kind if Engine::is_settings_message(kind) => {
                self.on_settings_message(now, peer, header, body, effects)?;
            }
            _ => {}
        }

        Ok(())
    }

    fn on_pulse(&mut self, now: Time, peer: NodeId, pulse: &Pulse, effects: &mut Effects) {
        let timeout_min = self.timeout_towards(peer);
        self.shared.peers.on_pulse(now, peer, pulse, timeout_min, effects);

        if self.should_offload_clients(now) {
            // This engine can accept no more client connections, so it should hand the leadership
            // of its groups to peers. Wake all shards, because one that is suspended as idle would
            // not start that transfer.
            for _touched in self.shards.touch_all() {}
        }
    }

    /// Handles a replica's hash of its state, its size, or its request to be rebuilt.
    fn on_check_message(
        &mut self,
        now: Time,
        peer: NodeId,
        header: &Header,
        body: &[u8],
        effects: &mut Effects,
    ) -> Result<(), WireError> {
        let group = GroupId(header.shard);
        if header.kind == StateHash::KIND {
            let hash = StateHash::view(body)?;
            self.with_shard(now, group, effects, |shard, step| {
                shard.replica.on_state_hash(step, peer, &hash)
            });
        } else if header.kind == ReplicaSize::KIND {
            let size = ReplicaSize::view(body)?;
            self.with_shard(now, group, effects, |it, _| it.replica.on_replica_size(peer, size));
        } else {
            let request = Rebuild::view(body)?;
            self.with_shard(now, group, effects, |it, step| it.on_rebuild(step, peer, &request));
        }
        Ok(())
    }

    /// Handles a peer's request for a page of message bodies, or its reply to such a request.
    fn on_page_message(
        &mut self,
        now: Time,
        peer: NodeId,
        header: &Header,
        body: &[u8],
        effects: &mut Effects,
    ) -> Result<(), WireError> {
        let group = GroupId(header.shard);
        match header.kind {
            PageAsk::KIND => {
                let PageAsk { page } = PageAsk::view(body)?;
                self.with_shard(now, group, effects, |shard, step| {
                    shard.replica.on_page_ask(step, peer, page)
                });
            }
            PageGive::KIND => {
                let give = PageGive::view(body)?;
                self.with_shard(now, group, effects, |shard, step| {
                    shard.replica.on_page_give(step, give)
                });
            }
            PageCensus::KIND => {
                let ask = PageCensus::view(body)?;
                self.with_shard(now, group, effects, |shard, step| {
                    shard.replica.on_page_census(step, peer, ask)
                });
            }
            PageMissing::KIND => {
                let reply = PageMissing::view(body)?;
                self.with_shard(now, group, effects, |it, _| it.on_page_missing(peer, reply));
            }
            _ => {}
        }
        Ok(())
    }

    /// The election timeout against which a peer's round-trip time is checked, to warn of a slow
    /// link. It is `Duration::MAX` if either node is non-voting, because no election needs that
    /// link.
    fn timeout_towards(&self, peer: NodeId) -> Duration {
        let votes = self.meta.profile(peer).is_none_or(|profile| profile.is_voting);
        if votes && self.config.profile.is_voting {
            self.config.election_timeout_min
        } else {
            Duration::MAX
        }
    }

    /// Handles a snapshot of the meta group's state, from a peer or from another engine of this
    /// node.
    pub(super) fn on_nodes(&mut self, nodes: &[u8], effects: &mut Effects) {
        // Most snapshots repeat a known state, so check the epoch first to avoid decoding the
        // access policy.
        if Meta::epoch_of(nodes).is_some_and(|epoch| epoch <= self.meta.epoch()) {
            return;
        }

        match Meta::restore(nodes) {
            Ok(nodes) => self.adopt(nodes, effects),
            Err(Corrupt::Version { .. }) => {
                effects.outdated = Some(Outdated { level: None, known: self.config.level_max });
            }
            // A malformed message is treated as lost.
            Err(_) => {}
        }
    }

    /// Adopts the state of the local meta replica, if it is newer than this engine's copy.
    pub(super) fn adopt_local_meta(&mut self, effects: &mut Effects) {
        let Some(at) = self.position_of(GroupId::META) else { return };
        if let Some(meta) = self.shards[at].state().meta()
            && meta.epoch() > self.meta.epoch()
            && !self.shards[at].replica.has_diverged()
        {
            let nodes = meta.clone();
            self.adopt(nodes, effects);
        }
    }

    /// Adopts a newer meta state: updates each replica's target placement, and passes the state on.
    fn adopt(&mut self, received: Meta, effects: &mut Effects) {
        let is_same_cluster = received.cluster() == self.config.cluster;
        let is_newer = received.epoch() > self.meta.epoch();
        let has_members = received.members().next().is_some();
        if !is_same_cluster || !is_newer || !has_members {
            return;
        }

        // This node must stop if it does not support the cluster's feature level.
        if received.level() > self.config.level_max {
            let level = Some(received.level());
            let known = self.config.level_max;
            effects.outdated = Some(Outdated { level, known });
            return;
        }

        // Compare the two states before the old one is replaced.
        let has_new_policy = received.policy().version != self.meta.policy().version;
        // A state that stores no placement always counts as having a new one, because the placement
        // is then computed from its member list.
        let has_new_placement = received.placement().is_none_or(|it| it != self.placement);
        self.schedule_work_for(&received, has_new_policy);
        self.meta = received;

        // Update everything that is derived from the state.
        self.shared.capacity = self.meta.capacity().clone();
        if has_new_policy {
            self.shared.roster = Roster::of(self.meta.policy());
            self.on_policy(effects);
        }
        self.shared.peers.retain(|node| self.meta.node(node).is_some());
        if has_new_placement {
            self.placement = wanted_placement(&self.config, &self.meta);
        }
        self.learn_groups(effects);
        for shard in self.shards.touch_all() {
            shard.replica.set_placement(&self.placement[shard.group().0 as usize]);
        }
        self.update_fitness(self.shared.conns.latencies.now);

        self.pass_on_meta(effects);
    }

    /// Makes the periodic work due that `next` calls for. `next` is the meta state that is about to
    /// replace `self.meta`.
    fn schedule_work_for(&mut self, next: &Meta, has_new_policy: bool) {
        if next.level() > self.meta.level() || self.has_due_settings(next) {
            // Make `do_periodic_work` run at the end of this iteration. It proposes the new feature
            // level and settings in the shards that this engine leads.
            self.broadcast_at = Time::ZERO;
        }

        if next.capacity() != self.meta.capacity() {
            self.plan_budgets_at = Time::ZERO;
        }

        // The new state may call for rebalancing, so clear the cached `is_balanced`. Keep it only
        // if the sole change (the epoch rose by 1) was to the access policy, which does not affect
        // placement.
        let is_policy_only = has_new_policy && next.epoch() == self.meta.epoch() + 1;
        if !is_policy_only {
            self.liveness.is_balanced = false;
        }

        // Every new state makes two timers due at once: that for resending the state, and that for
        // advancing a split.
        self.resend_meta_at = Time::ZERO;
        self.drive_split_at = Time::ZERO;
    }

    /// Sends this engine's copy of the meta state to the node's other engines, and to the peers if
    /// this engine relays it.
    fn pass_on_meta(&self, effects: &mut Effects) {
        let mut bytes = Vec::new();
        self.meta.snapshot(&mut bytes);

        if self.relays_nodes() {
            for peer in &self.shared.peers.linked {
                write_nodes(&bytes, effects.peers.to(peer.0));
            }
        }
        effects.nodes = Some(bytes);
    }

    /// True if this engine forwards a new state of the meta shard to its peers. In a small cluster
    /// every engine does, so the state reaches a node even if one of its links is broken. In a
    /// large cluster that would take a quadratic number of messages, so only engines with a replica
    /// of the meta shard do.
    fn relays_nodes(&self) -> bool {
        self.shared.peers.linked.len() < RELAYING_NODES_MAX
            || self.position_of(GroupId::META).is_some()
    }

    /// Records a new link, and sends the peer the member list and leaderships that it may have
    /// missed.
    pub(super) fn on_link_up(&mut self, now: Time, peer: NodeId, effects: &mut Effects) {
        self.shared.peers.link(now, peer);
        self.open_link(peer);
        self.broadcast_at = now;

        if self.meta.epoch() > 0 {
            let mut bytes = Vec::new();
            self.meta.snapshot(&mut bytes);
            write_nodes(&bytes, effects.peers.to(peer.0));
        }
    }

    /// Records a lost link, and forgets the leaderships that the peer announced over it.
    pub(super) fn on_link_down(&mut self, peer: NodeId, effects: &mut Effects) {
        let is_node = self.meta.node(peer).is_some();
        self.shared.peers.unlink(peer, is_node);
        self.shared.links.close(peer);
        self.shared.rooms.on_down(peer);

        for group in self.groups() {
            if self.is_known_by_links(group) {
                self.forget_leader(group, peer, effects);
            }
        }
    }

    /// True if this engine learns a group's leader only from announcements over its own peer links.
    ///
    /// It is false if a local replica knows the leader through Raft. It is also false for another
    /// engine's group, because that engine has its own links and reports the loss of the leader
    /// itself.
    fn is_known_by_links(&self, group: GroupId) -> bool {
        self.belongs_to_this_engine(group) && !self.has_informed_replica(group)
    }

    /// True if this engine learns a group's leader from a local replica. `on_link_down` does not
    /// forget the leader of such a group.
    ///
    /// For a split's new shard whose replica is still copying the parent, this is true only while
    /// that replica knows a leader. If it were false then, `on_link_down` would tell this node's
    /// other engines to forget the leader. They would not learn it again, because a replica reports
    /// each leader only once.
    fn has_informed_replica(&self, group: GroupId) -> bool {
        let shard = self.position_of(group).map(|at| &self.shards[at]);
        shard.is_some_and(|it| !it.is_forming() || it.raft().leader().is_some())
    }

    /// Clears a group's known leader if it is `leader`, and notifies the node's other engines.
    pub(super) fn forget_leader(&mut self, group: GroupId, leader: NodeId, effects: &mut Effects) {
        let known = &mut self.known_groups[group.0 as usize];
        if known.leader == Some(leader) {
            known.leader = None;
            effects.notes.push(Note::Leader { group, term: known.term, leader: None });
        }
    }

    /// Sets whether this engine has almost no free slot for client connections. Peers are told with
    /// the next peer heartbeat.
    pub fn set_clients_full(&mut self, is_full: bool) {
        self.shared.peers.is_full = is_full;
    }

    /// Reports that the last slot for client connections is taken. The engine then transfers
    /// leadership of its groups to peers until it is no longer [almost
    /// full](Engine::set_clients_full).
    pub fn on_clients_exhausted(&mut self) {
        self.shared.peers.is_exhausted = true;
    }

    /// True if this engine has no free slots for clients, and a running peer that is allowed to
    /// lead has some.
    pub(super) fn should_offload_clients(&self, now: Time) -> bool {
        let peers = &self.shared.peers;
        let votes = |node: NodeId| self.meta.profile(node).is_none_or(|it| it.is_voting);
        let mut running = peers.linked.difference(&peers.suspected);
        peers.is_exhausted && running.any(|node| votes(*node) && peers.has_room(now, *node))
    }

    // ---- Leader announcements ----

    /// Does the engine's periodic work, if it is due: sends the periodic messages, retries the
    /// requests of replicas that cannot continue, and proposes any pending feature level or
    /// settings in the groups that this engine leads.
    pub(super) fn do_periodic_work(&mut self, now: Time, effects: &mut Effects) {
        // The work is due ahead of its timer if a leader has just begun to serve, because that
        // leader must report its expiry clock at once.
        let is_due = now >= self.broadcast_at || self.shared.readings.is_report_due;
        if !is_due {
            return;
        }
        self.shared.readings.is_report_due = false;

        self.send_periodic_messages(now, effects);

        // An engine that has lost its files keeps trying to hand its leaderships to peers.
        if self.shared.wal.has_lost_files() {
            for shard in self.shards.touch_all() {
                shard.replica.resign_again();
            }
        }
        self.ask_for_rebuilds(now, effects);
        self.report_replica_sizes(effects);

        // Set the timer first, because the two calls below may move it to an earlier time.
        self.broadcast_at = now + LEADS_EVERY;
        self.raise_levels(now, effects);
        self.propagate_settings(now, effects);

        // This comes last, because `propagate_settings` updates this node's own report of its room.
        self.review_write_rates(now);
    }

    /// Sends each peer the following messages. Repeating them makes up for lost ones.
    ///
    /// 1. The expiry clocks of the groups that this engine leads.
    /// 2. The meta state, if this engine leads the meta group and a repetition is due.
    /// 3. The question whether this engine's damaged replicas are still members.
    /// 4. The groups that this engine leads and of which the peer has no replica.
    /// 5. The highest feature level that this node supports, while the cluster's level is lower.
    fn send_periodic_messages(&mut self, now: Time, effects: &mut Effects) {
        self.send_expiry_clocks(now, effects);

        let has_applied_state = self.meta.epoch() > 0;
        if has_applied_state && self.leads_group(GroupId::META) && now >= self.resend_meta_at {
            self.repeat_nodes(now, effects);
        }

        for peer in &self.shared.peers.linked {
            self.ask_about_damaged(*peer, effects);
            announce_leaderships(self.shards.as_slice(), *peer, &mut self.shared.scratch, effects);
        }

        if self.meta.level() < self.config.level_max {
            self.broadcast_level(effects);
        }
    }

    /// Takes the next step towards a rebuild for each replica whose state has diverged.
    fn ask_for_rebuilds(&mut self, now: Time, effects: &mut Effects) {
        for at in 0..self.shards.len() {
            if self.shards[at].replica.has_diverged() {
                let step = &mut Step { now, shared: &mut self.shared, effects };
                self.shards.touch(at).replica.ask_for_rebuild(step);
            }
        }
    }

    /// Resends the meta state to all peers. A larger state is repeated less often.
    fn repeat_nodes(&mut self, now: Time, effects: &mut Effects) {
        let mut bytes = Vec::new();
        self.meta.snapshot(&mut bytes);

        let pause_secs = (bytes.len() / META_REPEATED_BYTES_PER_SECOND) as u64;
        self.resend_meta_at = now + Duration::from_secs(pause_secs);

        for peer in &self.shared.peers.linked {
            write_nodes(&bytes, effects.peers.to(peer.0));
        }
    }

    /// Records the groups that `peer` announces as led by itself.
    fn on_leads(&mut self, now: Time, peer: NodeId, mut rows: &[u8], effects: &mut Effects) {
        while let Some((row, rest)) = parse_leads_row(rows) {
            rows = rest;

            // A peer with a different engine count also reports groups of this node's other
            // engines.
            if self.belongs_to_this_engine(row.group) {
                self.on_leader_announced(now, peer, row, effects);
            }
        }
    }

    /// Handles the announcement that `peer` leads one of this engine's groups. Ignores it if a
    /// later term of that group is known.
    fn on_leader_announced(
        &mut self,
        now: Time,
        peer: NodeId,
        LeadsRow { group, term, members }: LeadsRow,
        effects: &mut Effects,
    ) {
        let learns_leader_from_replica = self.has_informed_replica(group);
        let Some(known) = self.known_groups.get_mut(group.0 as usize) else { return };
        if term < known.term {
            return;
        }

        if learns_leader_from_replica {
            // The announcement serves only to detect that the group has removed the local replica.
            if !members.contains(&self.config.node) {
                known.removed_by = Some((peer, term));
            }
        } else {
            // The announcement is how this engine hears from the group's leader.
            if group == GroupId::META {
                self.meta_heard_at = now;
            }

            let has_changed = known.leader != Some(peer) || known.term != term;
            *known = KnownGroup { leader: Some(peer), term, members, removed_by: None };
            if has_changed {
                effects.notes.push(Note::Leader { group, term, leader: Some(peer) });
            }
        }
    }

    /// Records a group's leader as reported by another engine of this node.
    pub(super) fn on_hint(&mut self, group: GroupId, leader: Option<NodeId>) {
        if self.position_of(group).is_none() {
            // The other engine may learn of a split before this one does, and sends the hint only
            // once, so add the group now.
            self.add_groups_up_to(group);
            self.known_groups[group.0 as usize].leader = leader;
        }
    }

    // ---- Missing and removed replicas ----

    /// Replies `Absent` to an append or a snapshot for a group without a local replica.
    pub(super) fn answer_absent(
        &mut self,
        peer: NodeId,
        header: &Header,
        body: &[u8],
        effects: &mut Effects,
    ) {
        let group = GroupId(header.shard);
        let sent_at = match header.kind {
            Append::KIND => Append::view(body).map(|m| m.sent_at),
            Snapshot::KIND => Snapshot::view(body).map(|m| m.sent_at),
            _ => return,
        };

        // Do not answer for another engine's group, or while the replica's removal is not yet
        // durable.
        if !self.belongs_to_this_engine(group) || self.is_being_removed(group) {
            return;
        }

        if let Ok(sent_at) = sent_at {
            send_frame(effects, peer, group, Absent::KIND, |b| Absent { sent_at }.encode(b));
        }

        // A replica that could not be opened stays on disk until it is no longer a member. The
        // sender leads the group, so it can say whether that is the case.
        if self.is_damaged(group) {
            self.ask_about_damaged(peer, effects);
        }
    }

    fn on_leave(&mut self, group: GroupId, leave: &Leave, effects: &mut Effects) {
        let Some(at) = self.position_of(group) else {
            self.dismiss_damaged(group, leave);
            return;
        };

        let raft = self.shards[at].raft();
        let incarnation = raft.incarnation();
        let is_dismissed =
            incarnation == Incarnation(leave.incarnation) && Term(leave.term) >= raft.term();
        // A replica in conflict with its leader may have the only copy of acknowledged writes.
        if is_dismissed && raft.conflict().is_none() {
            self.remove_replica(group, incarnation, effects);
        }
    }

    /// The number of replicas that the placement assigns to this engine but that are missing or not
    /// yet voters. A new node that has no placement yet reports 1.
    pub(super) fn lacking(&self) -> usize {
        let votes = |group: GroupId| {
            let raft = self.position_of(group).map(|at| self.shards[at].raft());
            raft.is_some_and(|raft| {
                raft.configuration().is_voter(self.config.node, raft.incarnation())
            })
        };
        let observes =
            |group| self.position_of(group).is_some_and(|at| self.shards[at].applied().0 > 0);

        let existing = (0..=self.shared.layout.count()).map(GroupId);
        let ours =
            existing.zip(&self.placement).filter(|(group, _)| self.belongs_to_this_engine(*group));
        let lacking = ours.filter(|(group, wanted)| {
            let lacks_voter = wanted.nodes.contains(&self.config.node) && !votes(*group);
            lacks_voter || (wanted.observers.contains(&self.config.node) && !observes(*group))
        });

        lacking.count() + usize::from(self.is_unannounced())
    }

    pub(super) fn leads_group(&self, group: GroupId) -> bool {
        self.led_position_of(group).is_some()
    }

    /// The position of a group's shard, if this engine leads the group.
    pub(super) fn led_position_of(&self, group: GroupId) -> Option<usize> {
        self.position_of(group).filter(|at| self.shards[*at].raft().is_leader())
    }
}

pub(super) fn send_frame(
    effects: &mut Effects,
    to: NodeId,
    group: GroupId,
    kind: Kind,
    body: impl FnOnce(&mut Vec<u8>),
) {
    let header = Header { shard: group.0, ..Header::new(kind, 0) };
    wire::frame(effects.peers.to(to.0), &header, body);
}

fn write_nodes(nodes: &[u8], out: &mut Vec<u8>) {
    wire::frame(out, &Header::new(Nodes::KIND, 0), |b| Nodes { nodes }.encode(b));
}

/// Sends `peer` a [`Leads`] message with the led shards that it cannot know about, if there are
/// any. `rows` is a scratch buffer.
fn announce_leaderships(shards: &[Shard], peer: NodeId, rows: &mut Vec<u8>, effects: &mut Effects) {
    rows.clear();
    for shard in shards {
        if shard.raft().is_leader() && needs_announcement(shard, peer) {
            put_leads_row(shard, rows);
        }
    }

    if !rows.is_empty() {
        let header = Header::new(Leads::KIND, 0);
        wire::frame(effects.peers.to(peer.0), &header, |b| Leads { rows }.encode(b));
    }
}

/// True if `peer` has no replica from which to learn that this node leads `shard`.
fn needs_announcement(shard: &Shard, peer: NodeId) -> bool {
    // A node that lost its disk is still a member, but has no replica.
    let mut followers = shard.raft().progress().iter();
    let is_absent = followers.any(|it| it.node == peer && it.is_absent());

    let members = shard.raft().configuration().members();
    is_absent || !members.iter().any(|member| member.node == peer)
}

/// Appends the row of a [`Leads`] message for a shard that this node leads.
fn put_leads_row(shard: &Shard, out: &mut Vec<u8>) {
    let members = shard.raft().configuration().members();
    let count = u8::try_from(members.len()).expect("a group has few members");

    out.put_u32(shard.group().0);
    out.put_u64(shard.raft().term().0);
    out.put_u8(count);
    for member in members {
        out.put_u32(member.node.0);
    }
}

/// Parses the first row of a [`Leads`] message, and returns it with the remaining bytes.
fn parse_leads_row(rows: &[u8]) -> Option<(LeadsRow, &[u8])> {
    let mut rows = Reader::new(rows);
    let group = GroupId(rows.u32().ok()?);
    let term = Term(rows.u64().ok()?);
    let count = usize::from(rows.u8().ok()?);
    if count > MEMBERS_MAX {
        return None;
    }

    let members = (0..count).map(|_| rows.u32().map(NodeId).ok());
    let members = members.collect::<Option<_>>()?;
    Some((LeadsRow { group, term, members }, rows.rest()))
}
