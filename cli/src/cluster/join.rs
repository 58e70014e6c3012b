//! The checks that run before a node is added to the cluster, and the advice that is printed
//! afterwards.

use super::{Candidate, POLL_EVERY, Tool, plan};
use crate::output::{Failure, exit};
use client::admin::{Planned, Topology};
use client::survey::statuses;
use serde_json::Value;
use std::time::{Duration, Instant};
use wire::cluster::State;
use wire::topology::{NODE_ID_SPAN, ids_collide};

/// The maximum number of nodes in `--peers`.
const PEERS_MAX: usize = 9;
/// The time allowed for a new node to announce itself to the cluster. Which replicas it gets is not
/// known until then.
const ANNOUNCED_WITHIN: Duration = Duration::from_secs(30);

/// Fails if the joining node is not a member yet, and its ID differs from a member's ID by a
/// multiple of `NODE_ID_SPAN`. An HTTP gateway puts its node ID modulo `NODE_ID_SPAN` into the
/// sequence numbers of its calls, so the two nodes could give different calls the same number.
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
    /// Waits until the new node `id` has announced itself, and prints all warnings about the
    /// resulting placement. Returns one of them for the JSON output, which has room for only one.
    pub(super) fn warn_of_placement(&mut self, id: u32) -> Result<Option<String>, Failure> {
        let idle_warning = self.warn_if_idle(id)?;
        let overload_warning = self.warn_of_overloads()?.pop();
        Ok(idle_warning.or(overload_warning))
    }

    /// Waits until the new node `id` has announced itself. Prints and returns a warning if the
    /// resulting placement gives it no replica of a data shard.
    fn warn_if_idle(&mut self, id: u32) -> Result<Option<String>, Failure> {
        let Some(state) = self.await_announcement(id)? else { return Ok(None) };
        if !plan::is_idle(&state, id) {
            return Ok(None);
        }

        let shards = state.target_shards;
        let nodes = state.nodes.len();
        let text = format!(
            "node {id} gets no replica of a data shard, because the cluster has only {shards} shards for {nodes} nodes. See `tercet cluster plan`"
        );
        self.output.note(&format!("warning: {text}"))?;
        Ok(Some(text))
    }

    /// Waits until the new node `id` has announced itself, and returns the cluster's state at that
    /// time. Returns `None` if the state cannot be read, because older releases do not report it.
    fn await_announcement(&mut self, id: u32) -> Result<Option<State>, Failure> {
        let begun = Instant::now();
        loop {
            let Ok(state) = self.state() else { return Ok(None) };
            if state.nodes.iter().any(|node| node.id == id && node.is_announced) {
                return Ok(Some(state));
            }

            // Stop waiting if the cluster has found the node too small for its replicas.
            let why_unaffordable = self.preview_cost_and_warn(Planned::Join(id))?;
            if let Some(why) = why_unaffordable {
                let text = format!(
                    "node {id} is added, but gets no replicas: {why}. Restart it with more room, or run `tercet cluster remove-node {id}`"
                );
                return Err(Failure::Other(exit::FAILED, text));
            }

            if begun.elapsed() >= ANNOUNCED_WITHIN {
                let text = format!(
                    "node {id} is added, but has not announced itself after {ANNOUNCED_WITHIN:?}. Read its log, and run the same again to continue"
                );
                return Err(Failure::Other(exit::UNFINISHED, text));
            }
            std::thread::sleep(POLL_EVERY);
        }
    }

    /// Prints a recommended `--peers` value for each member whose current value lists no other
    /// node. After losing its disk, such a member would try to bootstrap a second cluster. `joiner`
    /// and `address` are the ID and address of the node that has just joined.
    pub(super) fn recommend_peers_option(
        &self,
        members: &Topology,
        joiner: u32,
        address: &str,
    ) -> Result<(), Failure> {
        let statuses = statuses(&self.transport.probe_all(&members.nodes));
        for (node, status) in members.nodes.iter().zip(statuses) {
            if node.id == joiner || !status.as_ref().is_some_and(lists_only_itself) {
                continue;
            }

            let peers = recommended_peers(members, (node.id, &node.address), (joiner, address));
            self.output.note(&format!(
                "node {} has no other node in its --peers, so after losing its disk it would try to bootstrap a second cluster. Add this to its configuration; no restart is needed: --peers '{peers}'",
                node.id
            ))?;
        }
        Ok(())
    }
}

/// True if a node's status reports a `--peers` value that names no other node. The value's entries
/// are separated by commas.
fn lists_only_itself(status: &Value) -> bool {
    status["config"]["peers"].as_str().is_some_and(|peers| !peers.contains(','))
}

/// Returns a `--peers` value for `member`: the member itself, the new node `joiner`, and as many
/// other members as fit. `member` and `joiner` are each an ID and an address.
fn recommended_peers(members: &Topology, member: (u32, &str), joiner: (u32, &str)) -> String {
    let (member_id, _) = member;
    let (joiner_id, _) = joiner;
    let others = members.nodes.iter().filter(|it| it.id != member_id && it.id != joiner_id);

    let mut peers = vec![member, joiner];
    let room = PEERS_MAX - peers.len();
    peers.extend(others.map(|it| (it.id, it.address.as_str())).take(room));
    peers.sort_unstable();

    let entries: Vec<String> = peers.iter().map(|(id, at)| format!("{id}={at}")).collect();
    entries.join(",")
}
