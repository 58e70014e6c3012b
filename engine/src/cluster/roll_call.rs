//! The roll call: members call the peers that they have no link to, so that a wiped peer learns of
//! its cluster.
//!
//! The hazard:
//!
//! 1. Node 1 starts without `--peers` and founds a cluster. Nodes 2 and 3 are added.
//! 2. Node 1 loses its disk and restarts with the same flags. It looks like a new lone node.
//! 3. It founds a second cluster at the old address, and grants a lock that the first cluster has
//!    granted already.
//!
//! Ordinary peer connections (links) do not prevent this: only the node with the higher id dials,
//! and its hello does not say whom it expects. So every member sends a [`RollCall`] to each
//! unlinked peer every [`CALL_EVERY`]. A node without peers listens for [`LISTEN_FOR`] before it
//! founds a cluster, and halts if a roll call names its id. A later roll call halts it too, if it
//! founded its cluster without `--peers` and is still the only member.
//!
//! If a partition separates the wiped node from all members, the second cluster runs undetected
//! until the partition heals.

use super::{Halt, NodeRecord, Origin, PeerAddresses};
use crate::ids::{ClusterId, NodeId};
use crate::machine::meta::Meta;
use crate::time::Duration;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use wire::peer::{RollCall, RollCallReply};

/// The interval between roll calls to a peer, measured from start to start. A call that takes
/// longer delays the next.
pub const CALL_EVERY: Duration = Duration::from_millis(100);
/// The connection timeout for a roll call.
pub const CALL_TIMEOUT: Duration = Duration::from_millis(300);
/// The time for which a lone node listens before it founds a cluster.
pub const LISTEN_FOR: Duration = Duration::from_millis(500);

// A roll call that starts just before the lone node begins to listen may be lost. The node must
// listen long enough for that call to time out and the next one to arrive.
const _: () = assert!(CALL_TIMEOUT.as_millis() + CALL_EVERY.as_millis() < LISTEN_FOR.as_millis());

/// A node's roll call state: the cluster's members, and which of them the node is connected to.
#[derive(Clone, Debug)]
pub struct Attendance {
    record: NodeRecord,
    origin: Origin,
    configured: PeerAddresses,
    members: Meta,
    linked: BTreeSet<NodeId>,
    /// True if this node has been connected to any peer since it started.
    was_linked: bool,
}

impl Attendance {
    /// Creates the roll call state of a node that is not yet connected to any peer.
    pub fn new(record: NodeRecord, origin: Origin, configured: PeerAddresses) -> Attendance {
        let members = record.members();
        Attendance {
            record,
            origin,
            configured,
            members,
            linked: BTreeSet::new(),
            was_linked: false,
        }
    }

    /// Replaces the member list with a newer one.
    pub fn on_members(&mut self, members: Meta) {
        self.members = members;
    }

    /// Records the set of peers that are linked now.
    pub fn on_links(&mut self, linked: BTreeSet<NodeId>) {
        self.was_linked |= !linked.is_empty();
        self.linked = linked;
    }

    /// The roll calls to send periodically to unlinked peers, each with its destination address. A
    /// peer is called at its address in the member list, and also at the one in `--peers` if that
    /// differs. The list is empty if this node was removed or replaced.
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

    /// Answers a roll call.
    ///
    /// # Errors
    /// The [`Halt`] to make durable. The node must stop serving at once.
    pub fn on_call(&self, call: &RollCall) -> Result<RollCallReply, Halt> {
        match claim(&self.record, call) {
            Some(halt) if self.is_unconfirmed() => Err(halt),
            _ => Ok(reply(&self.record, self.origin, self.was_linked)),
        }
    }

    /// True if this cluster may have been founded by accident: this node founded it without
    /// `--peers`, and is its only member.
    fn is_unconfirmed(&self) -> bool {
        let is_alone = self.members.nodes().all(|it| it.node == self.record.node);
        let is_implicit = self.origin == Origin::Implicit && self.record.is_initial_member();
        is_implicit && is_alone
    }
}

/// Returns `Halt::IdTaken` if a roll call comes from another cluster and names this node's id. The
/// caller decides whether to halt.
pub(super) fn claim(record: &NodeRecord, call: &RollCall) -> Option<Halt> {
    let cluster = ClusterId(call.cluster);
    let is_foreign = cluster != ClusterId::NONE && cluster != record.cluster;
    let is_named = call.to == record.node.0;
    (is_foreign && is_named).then_some(Halt::IdTaken { cluster, caller: NodeId(call.from) })
}

/// Builds this node's reply to a roll call.
pub(super) fn reply(record: &NodeRecord, origin: Origin, was_linked: bool) -> RollCallReply {
    let restored_from = match origin {
        Origin::Restored { from } => from.0,
        Origin::Explicit | Origin::Implicit => ClusterId::NONE.0,
    };
    RollCallReply { cluster: record.cluster.0, restored_from, was_linked: was_linked.into() }
}
