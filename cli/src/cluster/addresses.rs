//! `tercet cluster move-node`, and the check that all nodes can reach an address before the cluster
//! adopts it.

use super::{Candidate, Outcome, PollTerms, Tool, check_member, identify_candidate};
use crate::output::{Failure, exit};
use client::admin::{JoinMode, NodeIdentity, Reachability, Topology};
use client::survey::{self, Group, View};
use client::text::format_ranges;
use serde_json::json;
use std::net::ToSocketAddrs;
use std::time::Duration;

impl Tool<'_> {
    /// Runs `tercet cluster move-node`.
    pub(super) fn relocate(
        &mut self,
        id: u32,
        address: &str,
        timeout: Duration,
    ) -> Result<Outcome, Failure> {
        let refuse =
            |why: String| Err(Failure::Other(exit::FAILED, format!("nothing was done: {why}")));

        // Do not check that `view` shows an available cluster. It is built by probing the nodes at
        // their registered addresses, so a node that has moved appears to be down until this
        // command registers its new address.
        let view = self.view()?;
        check_member(&view, id)?;
        if view.node(id).is_some_and(|node| node.standing.as_deref() == Some("drained")) {
            return refuse(format!(
                "node {id} is drained. Finish with: tercet cluster remove-node {id}"
            ));
        }

        let candidate = identify_candidate(self.transport, address, &self.topology()?, &view)?;
        if candidate.node != id {
            return refuse(format!("node {} is at {address}, not node {id}", candidate.node));
        }

        // A node with the right ID that is in no cluster yet does not have the member's data.
        if !candidate.is_in_cluster {
            return refuse(format!(
                "node {id} at {address} has a different data directory. If the original is lost, run: tercet cluster replace-node {id} {}",
                wire::text::shell_word(address.as_bytes())
            ));
        }

        // From now on, contact the moved node at its new address too.
        self.servers.push(address.to_owned());

        // Adding a member again, with the same data directory, changes only its address.
        self.join(&candidate, address, JoinMode::New)?;

        let terms = PollTerms {
            timeout,
            timeout_error_prefix: format!("node {id} is registered at {address}"),
            must_stay_done_for: &|_| Duration::ZERO,
        };
        self.poll_until(&terms, |view, _| is_reached(view, id, address))?;
        Ok(Outcome {
            document: json!({ "node": id, "address": address }),
            text: format!("node {id} is at {address}"),
        })
    }

    /// In a single-node cluster, fails if the existing node is unreachable at its advertised
    /// address. Peers and clients will depend on that address once the cluster grows. `joiner` is
    /// the address of the node to be added.
    pub(super) fn check_sole_member_reachable(
        &self,
        topology: &Topology,
        joiner: &str,
    ) -> Result<(), Failure> {
        let [member] = &topology.nodes[..] else { return Ok(()) };
        let advertised = self.transport.advertised_nodes(&self.servers)?.swap_remove(0).address;

        let is_loopback = |address: &str| {
            address.to_socket_addrs().is_ok_and(|mut all| all.all(|it| it.ip().is_loopback()))
        };
        // Match the advertised address as text instead of resolving it. A host name often resolves
        // to loopback on its own host, although other hosts can reach it.
        let is_local = ["127.", "[::1]", "localhost:"].iter().any(|it| advertised.starts_with(it));
        if member.address == advertised && (!is_local || is_loopback(joiner)) {
            return Ok(());
        }

        let text = format!(
            "nothing was done: node {0} advertises {advertised}, which other nodes and clients cannot reach. Restart it with --advertise HOST:PORT, then run `tercet cluster move-node {0} HOST:PORT`",
            member.id
        );
        Err(Failure::Other(exit::UNAVAILABLE, text))
    }

    /// Fails if any cluster member reports that it cannot reach `candidate` at `address`. A member
    /// that does not respond causes only a warning, because it may be the node that `candidate`
    /// replaces.
    pub(super) fn check_reach(
        &mut self,
        candidate: &Candidate,
        address: &str,
    ) -> Result<(), Failure> {
        let mut others = self.topology()?.nodes;
        others.retain(|node| node.id != candidate.node);

        let mut misses = Vec::new();
        for (node, reached) in others.iter().zip(self.transport.reach(&others, address)) {
            let id = node.id;
            match reached {
                Ok(Reachability::Node(found)) if candidate.is(&found) => {}
                Ok(Reachability::Node(found)) => {
                    misses.push(format!(
                        "node {id} reaches a different node there, with id {}",
                        found.node
                    ));
                }
                Ok(Reachability::Nobody(why)) => {
                    misses.push(format!("node {id} gets no answer from that address: {why}"))
                }
                Err(error) => self.output.note(&format!(
                    "node {id} could not be asked whether it reaches {address}: {}",
                    survey::describe_error(&error)
                ))?,
            }
        }

        if misses.is_empty() {
            return Ok(());
        }
        let text = format!(
            "nothing was done: not all nodes reach node {} at {address} ({}). Give an address that all nodes and clients reach, or open the firewall",
            candidate.node,
            misses.join("; ")
        );
        Err(Failure::Other(exit::UNAVAILABLE, text))
    }
}

/// Succeeds if node `id` responds at `address`, and no shard's leader misses it. The error
/// describes the remaining work.
fn is_reached(view: &View, id: u32, address: &str) -> Result<(), String> {
    let node = view.node(id).filter(|node| node.address == address && node.error.is_none());
    node.ok_or(format!("node {id} does not answer there yet"))?;

    // Ignore leaderless shards: they may be waiting for other nodes whose addresses have also
    // changed.
    let unreached =
        view.groups(|group: &Group| group.leader.is_some() && group.missing.contains(&id));
    match unreached.is_empty() {
        true => Ok(()),
        false => Err(format!("groups {} cannot reach node {id} yet", format_ranges(&unreached))),
    }
}
impl Candidate {
    /// True if `met`, the identity that a probe reported, matches this candidate. The incarnation
    /// and the cluster ID are compared only if the probe reported them.
    fn is(&self, met: &NodeIdentity) -> bool {
        met.node == self.node
            && met.incarnation.is_none_or(|it| it == self.incarnation)
            && met.cluster.is_none_or(|it| it == self.cluster)
    }
}
