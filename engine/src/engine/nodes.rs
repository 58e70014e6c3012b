//! The cluster's nodes as this engine knows them, and what nodes say to each other beside consensus.
//!
//! The truth is the meta group's state. Whoever applies it tells the other nodes, and the other engines of its
//! own; the higher epoch wins. From the nodes follows the placement, and each group's leader makes it so
//! ([`moves`](crate::shard::moves)).
//!
//! A node that keeps no replica of a group learns from its leader who leads it ([`Leads`]), so that it can send
//! clients there.

use super::splits::is_split_message;
use super::{Engine, Known, placements};
use crate::effects::{Effects, Note, Outdated};
use crate::ids::{GroupId, Incarnation, NodeId, Term};
use crate::level::Level;
use crate::limits::{MEMBERS_MAX, META_REPEATED_BYTES_PER_SECOND};
use crate::machine::Corrupt;
use crate::machine::meta::Meta;
use crate::mutant::{self, Mutant};
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};
use wire::peer::{
    Absent, Append, FeatureLevel, Join, Leads, Leave, Mail, MailTaken, Nodes, PageAsk, PageGive,
};
use wire::peer::{
    ClientsFull, ExpiryClocks, OutageAsk, OutageReply, Probe, Pulse, Snapshot, Stray,
};
use wire::peer::{PageCensus, PageMissing, StateHash};
use wire::{Header, Kind, WireError};

/// How often an engine says which groups it leads, if nothing changes.
const LEADS_EVERY: Duration = Duration::from_secs(1);
/// The largest cluster in which every engine passes on each new state of the meta shard.
const RELAYING_NODES_MAX: usize = 9;

impl Engine {
    /// A peer's frame that is not consensus.
    ///
    /// # Errors
    /// [`WireError::Malformed`] when the body is no such message: it is as good as lost.
    pub(super) fn on_word(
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
            Pulse::KIND => {
                let timeout_min = self.timeout_towards(peer);
                self.shared.peers.on_pulse(now, peer, &Pulse::view(body)?, timeout_min, effects);
                if self.sheds_clients(now) {
                    // An idle shard is suspended, and would keep its leadership.
                    self.shards.touch_all().for_each(|_| {});
                }
            }
            ClientsFull::KIND => self.shared.peers.on_full(now, peer, &ClientsFull::view(body)?),
            Nodes::KIND => self.on_nodes(Nodes::view(body)?.nodes, effects),
            Leads::KIND => self.on_leads(now, peer, Leads::view(body)?.rows, effects),
            Join::KIND => {
                let join = Join::view(body)?;
                self.on_make(now, group, Incarnation(join.incarnation), effects);
            }
            Stray::KIND => {
                let stray = Stray::view(body)?;
                self.with_shard(now, group, effects, |it, step| it.on_stray(step, peer, &stray));
            }
            StateHash::KIND => {
                let hash = StateHash::view(body)?;
                self.with_shard(now, group, effects, |it, step| {
                    it.replica.on_state_hash(step, peer, &hash)
                });
            }
            PageAsk::KIND | PageGive::KIND | PageCensus::KIND | PageMissing::KIND => {
                self.on_page_message(now, (peer, header, body), effects)?;
            }
            ExpiryClocks::KIND | OutageAsk::KIND | OutageReply::KIND => {
                self.on_outage_message(now, (peer, header, body), effects)?;
            }
            Leave::KIND => self.on_leave(group, &Leave::view(body)?, effects),
            Absent::KIND => {
                let sent_at = Time(Absent::view(body)?.sent_at);
                if let Some(at) = self.place_of(group) {
                    self.shards.touch(at).replica.on_absent(peer, sent_at);
                }
            }
            Mail::KIND | MailTaken::KIND | Probe::KIND => {
                self.on_parcel(now, header, body, effects)?;
            }
            kind if is_split_message(kind) => {
                self.on_split_message(now, (peer, header, body), effects)?;
            }
            kind if Engine::is_settings_message(kind) => {
                self.on_settings_message(now, (peer, header, body), effects)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// A peer asks for a page of message bodies, or replies.
    fn on_page_message(
        &mut self,
        now: Time,
        (peer, header, body): (NodeId, &Header, &[u8]),
        effects: &mut Effects,
    ) -> Result<(), WireError> {
        let group = GroupId(header.shard);
        match header.kind {
            PageAsk::KIND => {
                let PageAsk { page } = PageAsk::view(body)?;
                self.with_shard(now, group, effects, |it, step| {
                    it.replica.on_page_ask(step, peer, page)
                });
            }
            PageGive::KIND => {
                let give = PageGive::view(body)?;
                self.with_shard(now, group, effects, |it, step| {
                    it.replica.on_page_give(step, give)
                });
            }
            PageCensus::KIND => {
                let ask = PageCensus::view(body)?;
                self.with_shard(now, group, effects, |it, step| {
                    it.replica.on_page_census(step, peer, ask)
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

    /// The election timeout that the round trip to a peer must fit. No election needs a non-voting node, however distant it is.
    fn timeout_towards(&self, peer: NodeId) -> Duration {
        let votes = self.nodes.profile(peer).is_none_or(|profile| profile.is_voting);
        if votes && self.config.profile.is_voting {
            self.config.election_timeout_min
        } else {
            Duration::MAX
        }
    }

    /// Somebody told who the cluster's nodes are.
    fn on_nodes(&mut self, nodes: &[u8], effects: &mut Effects) {
        // Most are repetitions, whose policy is not worth decoding.
        if Meta::epoch_of(nodes).is_some_and(|epoch| epoch <= self.nodes.epoch()) {
            return;
        }
        match Meta::restore(nodes) {
            Ok(nodes) => self.adopt(nodes, effects),
            Err(Corrupt::Version { .. }) => {
                effects.outdated = Some(Outdated { level: None, known: self.config.level_max });
            }
            // As good as lost.
            Err(_) => {}
        }
    }

    /// The meta group's replica here may know more.
    pub(super) fn learn_nodes(&mut self, effects: &mut Effects) {
        let Some(at) = self.place_of(GroupId::META) else { return };
        if let Some(meta) = self.shards[at].state().meta()
            && meta.epoch() > self.nodes.epoch()
        {
            let nodes = meta.clone();
            self.adopt(nodes, effects);
        }
    }

    /// Newer nodes are known: everybody hears of it, and every group gets a new aim.
    fn adopt(&mut self, nodes: Meta, effects: &mut Effects) {
        let ours = nodes.cluster() == self.config.cluster;
        if !ours || nodes.epoch() <= self.nodes.epoch() || nodes.keepers().next().is_none() {
            return;
        }
        if nodes.level() > self.config.level_max {
            let (level, known) = (Some(nodes.level()), self.config.level_max);
            effects.outdated = Some(Outdated { level, known });
            return;
        }
        if nodes.level() > self.nodes.level() || self.has_due_settings(&nodes) {
            // The shards that are led here follow at the end of this turn.
            self.leads_at = Time::ZERO;
        }
        let has_new_policy = nodes.policy().version != self.nodes.policy().version;
        let has_new_aims = nodes.placement().is_none_or(|it| it != self.placement);
        // Only a change of the policy alone cannot affect the balance.
        self.liveness.is_balanced &= has_new_policy && nodes.epoch() == self.nodes.epoch() + 1;
        (self.nodes, self.nodes_at) = (nodes, Time::ZERO);
        if has_new_policy {
            self.on_policy(effects);
        }
        self.shared.peers.retain(|node| self.nodes.node(node).is_some());
        if has_new_aims {
            self.placement = placements(&self.config, &self.nodes);
        }
        self.learn_groups(effects);
        self.split_at = Time::ZERO;
        for shard in self.shards.touch_all() {
            shard.replica.aim(&self.placement[shard.group().0 as usize]);
        }
        let mut bytes = Vec::new();
        self.nodes.snapshot(&mut bytes);
        if self.relays_nodes() {
            let peers = self.shared.peers.linked.iter();
            peers.for_each(|peer| write_nodes(&bytes, effects.peers.to(peer.0)));
        }
        effects.nodes = Some(bytes);
    }

    /// In a small cluster every engine passes a new state on, which gets it around broken links. In a large one that would be quadratic,
    /// so only the replicas of the meta shard do.
    fn relays_nodes(&self) -> bool {
        self.shared.peers.linked.len() < RELAYING_NODES_MAX
            || self.place_of(GroupId::META).is_some()
    }

    /// The link to a peer stands: it is told what it may have missed.
    pub(super) fn greet(&mut self, now: Time, peer: NodeId, effects: &mut Effects) {
        self.shared.peers.link(now, peer);
        self.leads_at = now;
        if self.nodes.epoch() > 0 {
            let mut bytes = Vec::new();
            self.nodes.snapshot(&mut bytes);
            write_nodes(&bytes, effects.peers.to(peer.0));
        }
    }

    /// The link is gone, and with it what was known over it: which groups its node leads.
    pub(super) fn part(&mut self, peer: NodeId, effects: &mut Effects) {
        let is_node = self.nodes.node(peer).is_some();
        self.shared.peers.unlink(peer, is_node);
        for group in self.groups() {
            if self.is_known_by_links(group) {
                self.forget_leader(group, peer, effects);
            }
        }
    }

    /// Whether who leads a group is known over this engine's links alone. No replica of it is here, and it is no other
    /// engine's: what another engine told does not hang on a link of this one, and that one says when it is over.
    fn is_known_by_links(&self, group: GroupId) -> bool {
        let ours = self.is_ours(group) || mutant::on(Mutant::LinkTakesHints);
        ours && !self.has_informed_replica(group)
    }

    /// Whether a replica here is the source of who leads a group. A forming child is that only while it follows a leader: it reports
    /// that leader once, so the other engines would not learn it again.
    fn has_informed_replica(&self, group: GroupId) -> bool {
        let shard = self.place_of(group).map(|at| &self.shards[at]);
        shard.is_some_and(|it| !it.is_forming() || it.raft().leader().is_some())
    }

    /// A node is not known to lead a group any more, if it was: the other engines hear of it.
    pub(super) fn forget_leader(&mut self, group: GroupId, leader: NodeId, effects: &mut Effects) {
        let known = &mut self.known[group.0 as usize];
        if known.leader == Some(leader) {
            known.leader = None;
            effects.notes.push(Note::Leader { group, term: known.term, leader: None });
        }
    }

    /// Sets whether this engine has almost no free slot for client connections. Its peers learn it with the next pulse.
    pub fn set_clients_full(&mut self, is_full: bool) {
        self.shared.peers.is_full = is_full;
    }

    /// Reports that the last slot for client connections is taken. The engine hands its leaderships over until it is no longer
    /// [almost full](Engine::set_clients_full).
    pub fn on_clients_exhausted(&mut self) {
        self.shared.peers.is_exhausted = true;
    }

    /// Whether this engine has run out of slots for clients, while a running peer that may lead has room for them.
    pub(super) fn sheds_clients(&self, now: Time) -> bool {
        let peers = &self.shared.peers;
        let votes = |node: NodeId| self.nodes.profile(node).is_none_or(|it| it.is_voting);
        let mut running = peers.linked.difference(&peers.suspected);
        peers.is_exhausted && running.any(|node| votes(*node) && peers.has_room(now, *node))
    }

    // ---- Who leads what ----

    /// Tells every node which groups are led here of which it keeps no replica, who the cluster's nodes are, and, as
    /// long as the cluster may go to a higher level, what this node knows: what was lost comes again.
    pub(super) fn tell_leads(&mut self, now: Time, effects: &mut Effects) {
        if now < self.leads_at && !self.shared.readings.has_news {
            return;
        }
        self.shared.readings.has_news = false;
        self.send_expiry_clocks(now, effects);
        let leads = self.shards.iter().any(|shard| shard.raft().is_leader());
        if self.nodes.epoch() > 0 && self.leads_group(GroupId::META) && now >= self.nodes_at {
            let mut bytes = Vec::new();
            self.nodes.snapshot(&mut bytes);
            self.nodes_at =
                now + Duration::from_secs((bytes.len() / META_REPEATED_BYTES_PER_SECOND) as u64);
            self.shared
                .peers
                .linked
                .iter()
                .for_each(|peer| write_nodes(&bytes, effects.peers.to(peer.0)));
        }
        for peer in &self.shared.peers.linked {
            self.shared.scratch.clear();
            for shard in self.shards.iter().filter(|shard| shard.raft().is_leader()) {
                let members = shard.raft().configuration().members();
                if members.iter().any(|member| member.node == *peer) {
                    continue;
                }
                let count = u8::try_from(members.len()).expect("a group has few members");
                self.shared.scratch.put_u32(shard.group().0);
                self.shared.scratch.put_u64(shard.raft().term().0);
                self.shared.scratch.put_u8(count);
                for member in members {
                    self.shared.scratch.put_u32(member.node.0);
                }
            }
            if !self.shared.scratch.is_empty() {
                let rows = &self.shared.scratch;
                let header = Header::new(Leads::KIND, 0);
                wire::frame(effects.peers.to(peer.0), &header, |b| Leads { rows }.encode(b));
            }
        }
        let rises = self.nodes.level() < self.config.level_max;
        if rises {
            self.tell_level(effects);
        }
        self.leads_at = if leads || rises { now + LEADS_EVERY } else { Time::MAX };
        self.raise_levels(now, effects);
        self.keep_settings(now, effects);
    }

    fn on_leads(&mut self, now: Time, peer: NodeId, mut rows: &[u8], effects: &mut Effects) {
        while let Some((group, term, members, rest)) = split_lead(rows) {
            rows = rest;
            // A peer with another engine count also reports the groups of this node's other engines.
            if !self.is_ours(group) {
                continue;
            }
            let here = self.has_informed_replica(group);
            let Some(known) = self.known.get_mut(group.0 as usize) else { continue };
            if here || term < known.term {
                continue;
            }
            if group == GroupId::META {
                self.meta_heard_at = now;
            }
            let news = known.leader != Some(peer) || known.term != term;
            *known = Known { leader: Some(peer), term, members };
            if news {
                effects.notes.push(Note::Leader { group, term, leader: Some(peer) });
            }
        }
    }

    /// Another engine of this node knows who leads a group.
    pub(super) fn on_hint(&mut self, group: GroupId, leader: Option<NodeId>) {
        if self.place_of(group).is_none() && hints_are_taken() {
            // That engine may know of a split before this one does, and does not repeat the hint.
            self.know_up_to(group);
            self.known[group.0 as usize].leader = leader;
        }
    }

    /// Another engine of this node knows who the cluster's nodes are.
    pub(super) fn on_siblings_nodes(&mut self, nodes: &[u8], effects: &mut Effects) {
        if siblings_are_believed() {
            self.on_nodes(nodes, effects);
        }
    }

    // ---- Replicas that come and go ----

    /// An entry or a snapshot came for a group of which nothing is kept here.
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
        // One that ends here is about to be gone: then it is said.
        if !self.is_ours(group) || self.is_ending(group) {
            return;
        }
        if let Ok(sent_at) = sent_at {
            say(effects, peer, group, Absent::KIND, |b| Absent { sent_at }.encode(b));
        }
    }

    fn on_leave(&mut self, group: GroupId, leave: &Leave, effects: &mut Effects) {
        let Some(at) = self.place_of(group) else { return };
        let raft = self.shards[at].raft();
        let life = raft.incarnation();
        if life == Incarnation(leave.incarnation) && Term(leave.term) >= raft.term() {
            self.on_remove(group, life, effects);
        }
    }

    /// The number of groups whose wanted replica on this node is missing, or does not vote yet. A new node that is not placed yet counts 1.
    pub(super) fn lacking(&self) -> usize {
        let votes = |group: GroupId| {
            let raft = self.place_of(group).map(|at| self.shards[at].raft());
            raft.is_some_and(|raft| {
                raft.configuration().is_voter(self.config.node, raft.incarnation())
            })
        };
        let existing = (0..=self.shared.layout.count()).map(GroupId);
        let observes =
            |group| self.place_of(group).is_some_and(|at| self.shards[at].applied().0 > 0);
        let ours = existing.zip(&self.placement).filter(|(group, _)| self.is_ours(*group));
        let lacking = ours.filter(|(group, wanted)| {
            wanted.nodes.contains(&self.config.node) && !votes(*group)
                || wanted.observers.contains(&self.config.node) && !observes(*group)
        });
        lacking.count() + usize::from(self.is_unannounced())
    }

    pub(super) fn leads_group(&self, group: GroupId) -> bool {
        self.place_of(group).is_some_and(|at| self.shards[at].raft().is_leader())
    }
}

/// Who leads another engine's group, that engine says.
fn hints_are_taken() -> bool {
    !mutant::on(Mutant::HintsIgnored)
}

/// What one engine learned of the nodes all of its node's know: only those with a replica of the meta group learn it
/// there.
fn siblings_are_believed() -> bool {
    !mutant::on(Mutant::SiblingsUnheard)
}

fn say(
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

/// The first row of a [`Leads`], and what follows.
fn split_lead(rows: &[u8]) -> Option<(GroupId, Term, Vec<NodeId>, &[u8])> {
    let mut rows = Reader::new(rows);
    let (group, term) = (GroupId(rows.u32().ok()?), Term(rows.u64().ok()?));
    let count = usize::from(rows.u8().ok()?);
    if count > MEMBERS_MAX {
        return None;
    }
    let members = (0..count).map(|_| rows.u32().map(NodeId).ok());
    let members = members.collect::<Option<_>>()?;
    Some((group, term, members, rows.rest()))
}
