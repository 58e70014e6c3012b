//! The roll call: members call the peers that they have no link to, so that a wiped peer learns of its cluster.
//!
//! The hazard:
//!
//! 1. Node 1 starts without `--peers` and founds a cluster. Nodes 2 and 3 are added.
//! 2. Node 1 loses its disk and restarts with the same flags. It looks like a new lone node.
//! 3. It founds a second cluster at the old address, and grants a lock that the first cluster has granted already.
//!
//! Links do not prevent this: only the node with the higher id dials, and its hello does not say whom it expects. So every
//! member sends a [`RollCall`] to each unlinked peer every [`CALL_EVERY`]. A lone node listens for [`LISTEN_FOR`] before it
//! founds a cluster, and halts if it is called by its id. If it founded one without `--peers`, it also halts when it is
//! called later, for as long as it is the only member.
//!
//! A partition that separates the wiped node from all members hides the hazard until the partition heals.

use super::{Halt, NodeRecord, Origin, PeerAddresses};
use crate::ids::{ClusterId, NodeId};
use crate::machine::meta::Meta;
use crate::time::Duration;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use wire::peer::{RollCall, RollCallReply};

/// The time from the start of one call to the start of the next, unless the first takes longer.
pub const CALL_EVERY: Duration = Duration::from_millis(100);
/// The time that a call may take to connect.
pub const CALL_TIMEOUT: Duration = Duration::from_millis(300);
/// The time for which a lone node listens before it founds a cluster.
pub const LISTEN_FOR: Duration = Duration::from_millis(500);

// A call that started just before the node listened may be lost. The next one must arrive in time.
const _: () = assert!(CALL_TIMEOUT.as_millis() + CALL_EVERY.as_millis() < LISTEN_FOR.as_millis());

/// A member's view of which peers are present.
#[derive(Clone, Debug)]
pub struct Attendance {
    record: NodeRecord,
    origin: Origin,
    configured: PeerAddresses,
    members: Meta,
    linked: BTreeSet<NodeId>,
    /// Whether any peer was linked since the node started.
    was_linked: bool,
}

impl Attendance {
    /// The view of a node that has no link yet.
    pub fn new(record: NodeRecord, origin: Origin, configured: PeerAddresses) -> Attendance {
        let (members, linked) = (record.members(), BTreeSet::new());
        Attendance { record, origin, configured, members, linked, was_linked: false }
    }

    /// Takes a newer list of members.
    pub fn on_members(&mut self, members: Meta) {
        self.members = members;
    }

    /// Takes the set of peers that are linked now.
    pub fn on_links(&mut self, linked: BTreeSet<NodeId>) {
        self.was_linked |= !linked.is_empty();
        self.linked = linked;
    }

    /// The calls to repeat, each with its address. A peer is called at the address that the cluster knows, and at the one
    /// in `--peers`. A node that was removed or replaced calls nobody.
    pub fn calls(&self) -> Vec<(String, RollCall)> {
        let NodeRecord { cluster, node: own, incarnation, .. } = self.record;
        let mut calls = Vec::new();
        if self.members.node(own).is_none_or(|it| it.incarnation != incarnation) {
            return calls;
        }
        for peer in self.members.nodes().filter(|it| self.is_absent(it.node)) {
            let configured = self.configured.get(&peer.node).filter(|it| **it != peer.address);
            for address in configured.into_iter().chain([&peer.address]) {
                let call = RollCall { cluster: cluster.0, from: own.0, to: peer.node.0 };
                calls.push((address.clone(), call));
            }
        }
        calls
    }

    fn is_absent(&self, peer: NodeId) -> bool {
        peer != self.record.node && !self.linked.contains(&peer)
    }

    /// Answers a call.
    ///
    /// # Errors
    /// The [`Halt`] to make durable. The node must stop serving at once.
    pub fn on_call(&self, call: &RollCall) -> Result<RollCallReply, Halt> {
        match claim(&self.record, call) {
            Some(halt) if self.is_unconfirmed() => Err(halt),
            _ => Ok(reply(&self.record, self.origin, self.was_linked)),
        }
    }

    /// Whether no operator ever asked for this cluster: it was founded without `--peers`, and has no other member.
    fn is_unconfirmed(&self) -> bool {
        let is_alone = self.members.nodes().all(|it| it.node == self.record.node);
        let is_implicit = self.origin == Origin::Implicit && self.record.is_initial_member();
        is_implicit && is_alone
    }
}

/// The conflict that a call shows, if it comes from another cluster and names this node's id.
pub(super) fn claim(record: &NodeRecord, call: &RollCall) -> Option<Halt> {
    let cluster = ClusterId(call.cluster);
    let is_foreign = cluster != ClusterId::NONE && cluster != record.cluster;
    let is_named = call.to == record.node.0;
    (is_foreign && is_named).then_some(Halt::IdTaken { cluster, caller: NodeId(call.from) })
}

/// A node's answer to a call.
pub(super) fn reply(record: &NodeRecord, origin: Origin, was_linked: bool) -> RollCallReply {
    let restored_from = match origin {
        Origin::Restored { from } => from.0,
        Origin::Explicit | Origin::Implicit => ClusterId::NONE.0,
    };
    RollCallReply { cluster: record.cluster.0, restored_from, was_linked: was_linked.into() }
}
