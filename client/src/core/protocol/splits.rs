//! The client's handling of shard splits. A split moves half of a *parent* shard's names to a new
//! *child* shard. The *layout* says which shard has which names.
//!
//! Every connection begins with a `LayoutFollow` request. The node then sends each new layout
//! before any reply that depends on it. So when the core learns of a split, every reply that it has
//! had from the parent shard predates the split, and also holds for the child. The core then does
//! the following:
//!
//! - It copies each session's state in the parent to the child, including the lease and the
//!   sequence numbers.
//! - It assigns each open call to the shard that now has the call's name. The call keeps its
//!   sequence number. The child inherits the parent's stored replies, so the call is still applied
//!   only once.
//! - It leaves attempts in flight alone. If the name has moved, the parent either answered the
//!   attempt before the split or refuses it.
//! - As an exception, it resends a moved call whose request does not contain the name that routes
//!   it (`Call::name_hash`). The parent cannot tell that such a call has moved, and would report
//!   success without any effect.
//!
//! # Invariants
//! - The layout only grows, and the map has a placement row for each of its shards.
//! - The lease reported for a shard never outlasts the session's leases in that shard's children. A
//!   driver can therefore keep checking a grant against the lease of the shard that made it, even
//!   after the grant has moved.

use super::calls::FreedEarly;
use super::lifecycle::background;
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

    /// Like [`Core::submit`], but routes the request to the shard of `name`. The request itself
    /// need not contain that name.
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
        if let Some(call) = self.calls.get_mut(id.0).filter(|call| call.request.name().is_empty()) {
            call.name_hash = Some(hash);
        }
        id
    }

    /// Corrects a shard number that the caller may have chosen before a split. Returns the shard
    /// that now has `name` if that is a descendant of `shard`, and `shard` otherwise.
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

    /// Subscribes to layout changes on a connection. This must be the connection's first request.
    pub(in crate::core) fn request_layout_updates(&mut self, now: Moment, link: LinkId) {
        let header = Header::new(LayoutFollow::KIND, 0);
        let follow = LayoutFollow { reserved: 0 };
        self.send_own_request(now, link, header, Purpose::Layout, |out| follow.encode(out));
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
            // There is no topology yet. Remember the newest layout, because the first topology may
            // come from a node that knows of fewer splits.
            self.layout = self.layout.max(layout);
        } else if self.could_be_own_layout(layout) {
            self.grow(now, layout);
        } else {
            self.disconnect(now, link, ConnectionError::OtherCluster);
            return Ok(());
        }

        self.bootstrap_shards = Some(announced.birth);
        Ok(())
    }

    /// True if `layout` could be an earlier or a later layout of this cluster.
    pub(in crate::core) fn could_be_own_layout(&self, layout: Layout) -> bool {
        self.layout.leads_to(layout) || layout.leads_to(self.layout)
    }

    /// If `layout` is later than the core's current layout, applies each split between the two.
    pub(in crate::core) fn grow(&mut self, now: Moment, layout: Layout) {
        while self.layout < layout {
            let [parent, child] = self.layout.range(self.layout.split()).halves();
            self.layout = self.layout.next();
            extend(self.map.as_mut().expect("splits are followed from a topology"), self.layout);
            self.routes.resize(self.layout.count() as usize, None);
            self.follow_split(now, parent.shard, child);
        }
    }

    /// Applies one split: copies the sessions to `child`, and moves the calls whose names it has
    /// taken over.
    fn follow_split(&mut self, now: Moment, parent: u32, child: Range) {
        for session in &mut self.sessions {
            session.inherit(now, parent, child.shard);
        }

        let calls = self.calls_that(|call| call.shard == parent);
        self.divide_calls(&calls, parent, child);

        // Send only after the division, which frees sequence numbers in the windows of both halves.
        for id in calls {
            self.repeat_in_child_if_needed(now, id, child.shard);
        }
        for key in (0..).map(SessionKey).take(self.sessions.len()) {
            self.fill_window(now, key, parent);
            self.fill_window(now, key, child.shard);
        }

        // Schedule a check of the sessions, because `inherit` may have made heartbeats due.
        self.schedule_session_check(now);
    }

    /// Divides the parent's open `calls` between the halves of a split. Afterwards, each call has a
    /// sequence number or a place in a session's queue only in its own half.
    fn divide_calls(&mut self, calls: &[CallId], parent: u32, child: Range) {
        for &id in calls {
            self.assign(id, parent, child);
        }
        for session in &mut self.sessions {
            let has_moved = |id: &CallId| self.calls.get(id.0).is_some_and(|it| it.shard != parent);
            session.divide_queues(parent, child.shard, has_moved);
        }
    }

    /// Sends one of the parent's calls to `child` if the child needs it, and the parent would not
    /// redirect it there.
    fn repeat_in_child_if_needed(&mut self, now: Moment, id: CallId, child: u32) {
        let Some(call) = self.calls.get(id.0) else { return };

        if call.shard == child && call.name_hash.is_some() {
            // The call has moved by its `name_hash`: the hash of a name that the request itself
            // does not contain. The parent cannot tell that it has moved.
            self.resend(now, id);
        } else if call.request.kind() == SessionClose::KIND && call.caller == Caller::Nobody {
            // The core is closing a session in the background. The child has inherited that
            // session, so it must be closed there too.
            let close = background(call.request.clone(), call.session, call.deadline.since(now));
            self.register(now, child, close);
        }
    }

    /// After `parent` has split, assigns one of its open calls to the half that now has the call's
    /// name. The split copied the session's window of sequence numbers to both halves, so this also
    /// frees the call's number in the other half.
    fn assign(&mut self, id: CallId, parent: u32, child: Range) {
        let call = self.calls.get_mut(id.0).expect("the caller found it");
        let name = Some(call.request.name()).filter(|name| !name.is_empty());
        let hash = name.map(wire::name::hash).or(call.name_hash);
        let moves = hash.is_some_and(|hash| child.contains_hash(hash));
        let (own, other) = if moves { (child.shard, parent) } else { (parent, child.shard) };
        call.shard = own;

        let session = &mut self.sessions[call.session.0 as usize];
        let slot = call.slot.filter(|slot| {
            slot.incarnation == session.incarnation && call.freed_early == FreedEarly::No
        });
        let Some(slot) = slot else { return };
        let in_shard = session.in_shard_mut(other).expect("both halves have the session");
        in_shard.free(slot.sequence);
    }
}

/// Adds the shards of a later layout to a cluster map. Each new shard starts on the nodes of the
/// shard that it was split from.
pub(super) fn extend(map: &mut ClusterMap, layout: Layout) {
    let mut known = map.layout();
    while known.count() < layout.count() {
        let shard = known.count();
        let parent = map.placement.get(&known.split());
        let (leader, replicas) =
            parent.map(|row| (row.leader, row.replicas.clone())).unwrap_or_default();
        map.placement.insert(shard, Placement { shard, leader, replicas });
        known = known.next();
    }

    map.shards = map.shards.max(layout.base());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_that_is_two_doublings_behind_places_each_shard_with_its_ancestor() {
        let row = |shard| (shard, Placement { shard, leader: shard + 1, replicas: [].into() });
        let placement = (0..2).map(row).collect();
        let mut map =
            ClusterMap { epoch: 1, cluster: [1; 16], shards: 2, nodes: [].into(), placement };
        extend(&mut map, Layout::even(8));
        assert_eq!(map.layout(), Layout::even(8));
        assert!(map.placement.values().map(|it| it.leader).eq([1, 2, 1, 2, 1, 2, 1, 2]));
    }
}
