//! A member that starts at a new address has either moved, or is a copy of a node that still runs.
//! It asks its old address before it contacts any peer, because a copy would take the original's
//! place in the cluster.
//!
//! Silence counts as a move. So a copy goes unnoticed while the original is down or unreachable.
//! Once noticed, it stays halted, so that a later start cannot meet that silence.

use super::{Bootstrap, BootstrapAction};
use crate::cluster::Halt;
use crate::ids::Incarnation;
use alloc::format;
use alloc::string::String;
use wire::peer::PeerHello;

impl Bootstrap {
    /// Asks this node's stored address, if it now has another.
    pub(super) fn check_address_change(&mut self) {
        let members = self.record.members();
        let stored = members.node(self.record.node).map(|it| it.address.clone());
        self.old_address = stored.filter(|it| !it.is_empty() && *it != self.config.advertised);
        match self.old_address.clone() {
            Some(address) => self.act(BootstrapAction::Identify { address, hello: self.hello() }),
            None => self.start_restart(),
        }
    }

    /// True if a peer's greeting may be answered. A node that asks its old address answers nobody:
    /// it may be a copy, or the question may be its own, if it still listens there.
    pub fn may_answer(&self) -> bool {
        self.old_address.is_none()
    }

    /// Handles the result of a [`BootstrapAction::Identify`]: the process at the old address, if
    /// one answered.
    pub fn on_identified(&mut self, found: Option<PeerHello>) {
        let address = self.old_address.clone().expect("only the old address is identified");
        if found.is_some_and(|other| self.is_same_node(&other)) {
            self.halt(Halt::Copied);
            return;
        }

        self.old_address = None;
        // Until the member list has changed once, the cluster uses the configured addresses.
        if !self.record.nodes.is_empty() {
            self.act(BootstrapAction::Warn(self.describe_move(&address)));
        }
        self.start_restart();
    }

    fn is_same_node(&self, other: &PeerHello) -> bool {
        let own = self.hello();
        // A member that runs version 0.4 or earlier does not tell its incarnation.
        let incarnations = [own.incarnation, Incarnation::NONE.0];
        other.cluster == own.cluster
            && other.node == own.node
            && incarnations.contains(&other.incarnation)
    }

    fn describe_move(&self, old: &str) -> String {
        let node = self.record.node;
        let new = &self.config.advertised;
        format!(
            "this node is at {new}, but the cluster directs clients and peers to {old}. If the node has moved, run `tercet cluster move-node {node} {new}`. If it has not, start it with --advertise {old}. If it is a copy, stop it, and see \"Copies of a cluster\" in the manual"
        )
    }
}
