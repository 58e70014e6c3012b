//! Following shard splits.
//!
//! Every connection begins with a `LayoutFollow`. The node then sends each new layout before any reply that depends on it. So all that
//! the core has heard from a parent shard when it learns of the split dates from before the split, and the child has inherited it:
//!
//! - Each session's state in the parent is copied to the child, with its lease and its numbering.
//! - Open calls move by name, and keep their sequence numbers. The child remembers the parent's replies, so they are applied once.
//! - An attempt that is in flight stays valid, because the parent either answered it before the split or refuses it.
//! - A call that is routed by a name but does not contain it would succeed in the parent without
//!   effect, so it is sent again.
//!
//! # Invariants
//! - The layout only grows, and the map has a placement row for each of its shards.
//! - A lease that is reported for a shard never outlasts the leases in the shards that inherited the session from it. A driver can
//!   therefore keep a grant under the shard that made it.

use super::calls::FreedEarly;
use super::lifecycle::close;
use super::links::Purpose;
use crate::core::base::time::Moment;
use crate::core::types::map::ClusterMap;
use crate::core::types::outcome::ConnectionError;
use crate::core::types::request::ShardRequest;
use crate::core::{CallId, Caller, Core, LinkId, SessionKey, Submission};
use wire::layout::{Layout, Range};
use wire::message::{LayoutFollow, SessionClose, ShardLayout};
use wire::topology::Placement;
use wire::{Header, WireError};

impl<A: ShardRequest> Core<A> {
    /// The latest known layout of the shards. It is meaningful once the topology is known.
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// The number of shards at the cluster's bootstrap or restore.
    pub fn birth_shards(&self) -> u32 {
        self.bootstrap_shards.unwrap_or(self.layout.base())
    }

    /// Like [`Core::submit`], for a request that belongs in the shard of `name`, whether or not it contains that name.
    pub fn submit_for(&mut self, now: Moment, order: Submission<A>, name: &[u8]) -> CallId {
        self.submit_for_hash(now, order, wire::name::hash(name))
    }

    pub(crate) fn submit_for_hash(
        &mut self,
        now: Moment,
        order: Submission<A>,
        hash: u64,
    ) -> CallId {
        let shard = Some(self.layout.shard_of_hash(hash));
        let id = self.submit(now, Submission { shard, ..order });
        if let Some(call) = self.calls.get_mut(id.0).filter(|call| call.ask.name().is_empty()) {
            call.anchor = Some(hash);
        }
        id
    }

    /// The shard of a request for which the caller has chosen `shard`, perhaps by an earlier layout.
    pub(in crate::core) fn present_shard(&self, shard: u32, name: &[u8]) -> u32 {
        let initial_shards = self.birth_shards();
        if self.layout.count() == initial_shards || name.is_empty() {
            return shard;
        }
        let hash = wire::name::hash(name);
        if self.layout.descends(initial_shards, hash, shard) {
            self.layout.shard_of_hash(hash)
        } else {
            shard
        }
    }

    /// Asks for the layouts on a connection, before anything else is sent on it.
    pub(in crate::core) fn follow_layout(&mut self, now: Moment, link: LinkId) {
        let (header, follow) = (Header::new(LayoutFollow::KIND, 0), LayoutFollow { reserved: 0 });
        self.send_prompt(now, link, header, Purpose::Layout, |out| follow.encode(out));
    }

    /// Handles a layout that a node has sent, as a reply or as a notification.
    pub(in crate::core) fn on_layout(
        &mut self,
        now: Moment,
        link: LinkId,
        body: &[u8],
    ) -> Result<(), WireError> {
        let announced = ShardLayout::decode(body)?;
        let layout = announced.layout().ok_or(WireError::Malformed)?;
        if self.map.is_none() {
            // The first topology may come from a node that knows of fewer splits.
            self.layout = self.layout.max(layout);
        } else if self.is_related(layout) {
            self.grow(now, layout);
        } else {
            self.disconnect(now, link, ConnectionError::OtherCluster);
            return Ok(());
        }
        self.bootstrap_shards = Some(announced.birth);
        Ok(())
    }

    /// Whether a layout can be an earlier or a later one of this cluster.
    pub(in crate::core) fn is_related(&self, layout: Layout) -> bool {
        self.layout.leads_to(layout) || layout.leads_to(self.layout)
    }

    /// Follows the splits that lead to `layout`, if it is later than the known one.
    pub(in crate::core) fn grow(&mut self, now: Moment, layout: Layout) {
        while self.layout < layout {
            let [parent, child] = self.layout.range(self.layout.split()).halves();
            self.layout = self.layout.next();
            extend(self.map.as_mut().expect("splits are followed from a topology"), self.layout);
            self.routes.resize(self.layout.count() as usize, None);
            self.follow_split(now, parent.shard, child);
        }
    }

    fn follow_split(&mut self, now: Moment, parent: u32, child: Range) {
        for session in &mut self.sessions {
            session.inherit(now, parent, child.shard);
        }
        let calls = self.calls_that(|call| call.shard == parent);
        calls.iter().for_each(|id| self.assign(*id, parent, child));
        for session in &mut self.sessions {
            let has_moved = |id: &CallId| self.calls.get(id.0).is_some_and(|it| it.shard != parent);
            session.divide_queues(parent, child.shard, has_moved);
        }
        // From here on calls are sent, which needs consistent windows.
        for id in calls {
            let Some(call) = self.calls.get(id.0) else { continue };
            if call.shard == child.shard && call.anchor.is_some() {
                self.resend(now, id);
            } else if call.ask.kind() == SessionClose::KIND && call.caller == Caller::Nobody {
                let order = close(call.ask.clone(), call.session, call.deadline.since(now));
                self.register(now, child.shard, order);
            }
        }
        for key in (0..).map(SessionKey).take(self.sessions.len()) {
            self.fill_window(now, key, parent);
            self.fill_window(now, key, child.shard);
        }
        self.session_due(now);
    }

    /// Gives a call of the parent to one half, and frees its sequence number in the other.
    fn assign(&mut self, id: CallId, parent: u32, child: Range) {
        let call = self.calls.get_mut(id.0).expect("the caller found it");
        let name = Some(call.ask.name()).filter(|name| !name.is_empty());
        let moves =
            name.map(wire::name::hash).or(call.anchor).is_some_and(|it| child.contains_hash(it));
        let (own, other) = if moves { (child.shard, parent) } else { (parent, child.shard) };
        call.shard = own;
        let session = &mut self.sessions[call.session.0 as usize];
        let slot = call.slot.filter(|it| {
            it.incarnation == session.incarnation && call.freed_early == FreedEarly::No
        });
        let Some(slot) = slot else { return };
        let in_shard = session.in_shard_mut(other).expect("both halves have the session");
        in_shard.free(slot.sequence);
    }
}

/// Adds the shards of a later layout to a map. A child begins on the nodes of its parent.
pub(super) fn extend(map: &mut ClusterMap, layout: Layout) {
    for shard in map.layout().count()..layout.count() {
        let parent = map.placement.get(&(shard - layout.range(shard).modulus / 2));
        let (leader, replicas) =
            parent.map(|it| (it.leader, it.replicas.clone())).unwrap_or_default();
        map.placement.insert(shard, Placement { shard, leader, replicas });
    }
    map.shards = map.shards.max(layout.base());
}
