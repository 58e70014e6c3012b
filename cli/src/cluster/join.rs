//! Checks before a node is added, and advice afterwards.

use super::{Candidate, Tool};
use crate::output::{Failure, exit};
use client::admin::Topology;
use client::survey::statuses;
use wire::topology::{NODE_ID_SPAN, ids_collide};

/// The most nodes that `--peers` may name.
const PEERS_MAX: usize = 9;

/// Fails if the candidate is new and its id collides with a member's.
pub(super) fn check_id(candidate: &Candidate, topology: &Topology) -> Result<(), Failure> {
    let id = candidate.node;
    let is_member = topology.nodes.iter().any(|node| node.id == id);
    match topology.nodes.iter().find(|node| ids_collide(node.id, id)) {
        Some(other) if !is_member => Err(Failure::Other(
            exit::FAILED,
            format!(
                "nothing was done: the ids of node {id} and node {} differ by a multiple of {NODE_ID_SPAN}, so their HTTP gateways could confuse the calls of a session. Start the new node with another --node and an empty data directory",
                other.id
            ),
        )),
        _ => Ok(()),
    }
}

impl Tool<'_> {
    /// Names each member whose `--peers` names no other node, and the `--peers` that it should get. `joiner` at `address`
    /// was just added to the `members`.
    pub(super) fn advise_peers(
        &self,
        members: &Topology,
        joiner: u32,
        address: &str,
    ) -> Result<(), Failure> {
        for (node, status) in
            members.nodes.iter().zip(statuses(&self.transport.probe_all(&members.nodes)))
        {
            let peers = status.as_ref().and_then(|status| status["config"]["peers"].as_str());
            if node.id == joiner || peers.is_none_or(|peers| peers.contains(',')) {
                continue;
            }
            let others = members.nodes.iter().filter(|it| it.id != node.id && it.id != joiner);
            let mut rows = vec![(node.id, node.address.as_str()), (joiner, address)];
            rows.extend(others.map(|it| (it.id, it.address.as_str())).take(PEERS_MAX - rows.len()));
            rows.sort_unstable();
            let rows: Vec<String> = rows.iter().map(|(id, at)| format!("{id}={at}")).collect();
            self.output.note(&format!(
                "node {} has no other node in its --peers, so after losing its disk it would try to bootstrap a second cluster. Add this to its configuration; no restart is needed: --peers '{}'",
                node.id,
                rows.join(",")
            ))?;
        }
        Ok(())
    }
}
