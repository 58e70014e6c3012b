//! Restart of a member: it queries its peers once, to check that they still belong to the cluster
//! in its data directory.

use super::{Bootstrap, BootstrapError, PeerAnswer, PeerReport};
use crate::cluster::Halt;
use crate::ids::ClusterId;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use wire::Code;
use wire::peer::RollCall;

impl Bootstrap {
    pub(super) fn start_restart(&mut self) {
        let cluster = self.record.cluster.0;
        let own = self.record.node;
        let members = self.record.members();

        // Send roll calls only if this node is still a member. A removed node's peer addresses may
        // now belong to unrelated nodes, which a roll call could halt.
        let is_member = members.node(own).is_some();
        for peer in members.nodes().filter(|peer| peer.node != own) {
            let address =
                self.configured_address(peer.node).unwrap_or_else(|| peer.address.clone());
            let call = is_member.then_some(RollCall { cluster, from: own.0, to: peer.node.0 });
            self.ask(peer.node, address, call);
        }

        if self.answers.is_empty() {
            self.succeed();
        }
    }

    pub(super) fn end_restart(&mut self, reports: Vec<PeerReport>) {
        if let Some(halt) = self.find_successor(&reports) {
            self.halt(halt);
            return;
        }

        match self.check_foreign_peers(reports) {
            Ok(()) => self.succeed(),
            Err(error) => self.finish(Err(error)),
        }
    }

    /// Returns `Halt::Superseded` if a member's address now belongs to a cluster that was restored
    /// from this cluster's backup. The operator has then replaced this cluster, and its old nodes
    /// must not revive it.
    ///
    /// As an exception, returns `None` if another member of this cluster reports `was_linked`: that
    /// member has been connected to a peer since its own start. This cluster is then still running,
    /// and the restore may be a mistake. Halting its nodes would leave only the restored cluster,
    /// which has older data.
    fn find_successor(&self, reports: &[PeerReport]) -> Option<Halt> {
        let own = self.record.cluster.0;
        let mut replies = reports.iter().filter_map(|it| Some((it.node, it.roll_call_reply?)));
        if replies.clone().any(|(_, reply)| reply.cluster == own && reply.was_linked != 0) {
            return None;
        }

        let (member, reply) = replies.find(|(_, reply)| reply.restored_from == own)?;
        Some(Halt::Superseded { cluster: ClusterId(reply.cluster), member })
    }

    /// Fails if more responding peers belong to another cluster than to this node's cluster. This
    /// node counts towards its own cluster unless it was removed, so a single foreign peer, which
    /// may itself be misconfigured, cannot stop a member from starting.
    fn check_foreign_peers(&self, reports: Vec<PeerReport>) -> Result<(), BootstrapError> {
        let is_member = self.record.members().node(self.record.node).is_some();
        let mut nodes_in_own_cluster = usize::from(is_member);
        let mut foreign_peers: Vec<String> = Vec::new();
        for PeerReport { node, answer, .. } in reports {
            match answer {
                PeerAnswer::Hello(hello) => match ClusterId(hello.cluster) {
                    ClusterId::NONE => {}
                    cluster if cluster == self.record.cluster => nodes_in_own_cluster += 1,
                    other => foreign_peers.push(format!("node {node} belongs to cluster {other}")),
                },
                PeerAnswer::Refused { code, text, .. } if code == Code::WrongCluster.number() => {
                    foreign_peers.push(format!("node {node} says: {text}"));
                }
                PeerAnswer::Refused { .. } | PeerAnswer::Silent => {}
            }
        }

        if foreign_peers.len() <= nodes_in_own_cluster {
            return Ok(());
        }

        // If this node's own member list no longer has it, report its removal as the cause.
        // Otherwise, quote the first foreign peer.
        if !is_member {
            return Err(BootstrapError::Removed);
        }
        Err(BootstrapError::OtherCluster { why: foreign_peers.swap_remove(0) })
    }
}
