//! Implements `tercet cluster remove-node`, and the hint that recommends this command when a dead
//! node blocks a cluster change.

use super::{
    Outcome, PollTerms, STABLE_FOR, Tool, Wait, check_member, check_meta_majority, no_leader, table,
};
use crate::output::{Failure, exit};
use client::admin::Planned;
use client::survey::{Group, Growth, MemberKind, Node, View, sorted};
use client::text::format_ranges;
use serde_json::json;

impl Tool<'_> {
    pub(super) fn preview_removal(&mut self, ids: &[u32]) -> Result<Outcome, Failure> {
        let view = self.view()?;
        ids.iter().try_for_each(|id| check_member(&view, *id))?;
        check_meta_majority(&view)?;
        self.dry_run(Planned::Remove(ids))
    }

    /// Fails if the remaining nodes lack room for the replicas of these nodes.
    pub(super) fn check_removal(&mut self, ids: &[u32]) -> Result<(), Failure> {
        // `remove` reports a missing majority.
        if check_meta_majority(&self.view()?).is_err() {
            return Ok(());
        }

        let why_unaffordable = self.preview_cost_and_warn(Planned::Remove(ids))?;
        let Some(why) = why_unaffordable else { return Ok(()) };
        let text = format!(
            "no node was removed: {why}. To go on regardless, run `{} --force`",
            remove_command(ids)
        );
        Err(Failure::Other(exit::FAILED, text))
    }

    /// Removes nodes. All of them are marked as drained before the wait begins, so that no replica
    /// moves to a node that is also being removed.
    pub(super) fn remove(&mut self, ids: &[u32], wait: Wait) -> Result<Outcome, Failure> {
        let (view, growth) = self.survey()?;
        let ids = self.members_among(ids, &view)?;
        check_meta_majority(&view)?;
        self.check_enough_voters_remain(&view, &growth, &ids)?;

        for id in &ids {
            self.add_cause_to_error(self.transport.node_drain(&self.servers, *id))?;
        }
        self.warn_of_overloads()?;

        let Wait::AtMost(timeout) = wait else {
            return Ok(outcome(&ids, Stage::Draining));
        };

        let timeout_error_prefix = match ids[..] {
            [id] => format!("node {id} is drained"),
            _ => format!("nodes {} are drained", format_ranges(&ids)),
        };
        let terms =
            PollTerms { timeout, timeout_error_prefix, must_stay_done_for: &|_| STABLE_FOR };
        self.poll_until(&terms, |view, growth| have_no_replicas(&ids, view, growth))?;

        // The nodes have no replicas left, so they can leave the cluster's membership.
        for id in &ids {
            self.add_cause_to_error(self.transport.node_forget(&self.servers, *id))?;
        }
        Ok(outcome(&ids, Stage::Removed))
    }

    /// Returns the members among `ids`, sorted and without duplicates.
    fn members_among(&self, ids: &[u32], view: &View) -> Result<Vec<u32>, Failure> {
        let mut ids = sorted(ids.to_vec());
        ids.dedup();

        // Skip IDs that are not members, because an earlier run may have removed them. Fail only if
        // none is a member.
        let (members, gone): (Vec<u32>, Vec<u32>) =
            ids.into_iter().partition(|id| view.node(*id).is_some());
        if members.is_empty() {
            gone.iter().try_for_each(|id| check_member(view, *id))?;
        }

        for id in gone {
            self.output.note(&format!("the cluster has no node {id}; removing the others"))?;
        }
        Ok(members)
    }

    /// Warns if the removal would leave fewer voting nodes than the number of replicas per shard.
    /// Fails if the removal of several nodes would leave none.
    fn check_enough_voters_remain(
        &self,
        view: &View,
        growth: &Growth,
        gone: &[u32],
    ) -> Result<(), Failure> {
        // Skip the meta shard, which has more replicas than the data shards in a large cluster.
        let voters = view.groups.iter().skip(1).map(|it| it.member_ids(MemberKind::Voters).len());
        let replicas = voters.max().unwrap_or(0);

        let stays = |node: &&Node| {
            !gone.contains(&node.id) && !is_drained(node) && !growth.non_voting.contains(&node.id)
        };
        let left = view.nodes.iter().filter(stays).count();

        // The cluster itself refuses to drain the last voting node. With several nodes, that
        // refusal would come only after the others are drained, so fail before draining any.
        if left == 0 && gone.len() > 1 {
            let text = "nothing was done: no voting node would remain. Add one first";
            return Err(Failure::Other(exit::FAILED, text.into()));
        }

        if left > 0 && left < replicas {
            self.output.note(&format!(
                "with {left} nodes, each shard has {left} replicas instead of {replicas} and tolerates fewer failures. Add a node soon"
            ))?;
        }
        Ok(())
    }
}

/// The point that a removal has reached when the command ends.
#[derive(PartialEq)]
enum Stage {
    Draining,
    Removed,
}

/// Describes drained nodes, with what the operator must do next.
fn outcome(ids: &[u32], stage: Stage) -> Outcome {
    let state = match stage {
        Stage::Draining => format!(
            "draining: its replicas are moving away. Leave it running until `{}`, run again, has finished",
            remove_command(ids)
        ),
        Stage::Removed => String::from("removed: stop it, and do not use its data directory again"),
    };

    let is_removed = stage == Stage::Removed;
    let lines: Vec<String> = ids.iter().map(|id| format!("node {id} is {state}")).collect();
    Outcome {
        document: json!({ "node": ids[0], "nodes": ids, "drained": true, "removed": is_removed }),
        text: lines.join("\n"),
    }
}

/// Succeeds if these nodes have no replicas left. The error describes the remaining work.
fn have_no_replicas(ids: &[u32], view: &View, growth: &Growth) -> Result<(), String> {
    for id in ids {
        let left = table::replicas_of(*id, view, growth);
        if !left.is_empty() {
            return Err(format!(
                "{} replicas left on node {id}: groups {}",
                left.len(),
                format_ranges(&left)
            ));
        }
    }

    let leaderless = view.leaderless();
    if !leaderless.is_empty() {
        return Err(no_leader(&leaderless));
    }

    // Keep waiting while any leader is out of date or is changing its group's members. A leader
    // that has not learned of the drain could still add a replica on a drained node.
    if !view.lagging_leaders().is_empty() || view.groups.iter().any(|it| it.changing) {
        return Err("the last changes are not committed yet".into());
    }
    Ok(())
}

/// If a replica move or a split is waiting for unresponsive nodes, returns advice to start or
/// remove them, to be appended to a message. Otherwise returns an empty string.
pub(super) fn blocked_by_dead_nodes(view: &View, growth: &Growth) -> String {
    let dead = view.nodes.iter().filter(|it| it.error.is_some() && !is_drained(it));
    let blocking: Vec<u32> =
        dead.map(|it| it.id).filter(|id| is_awaited(*id, view, growth)).collect();
    if blocking.is_empty() {
        return String::new();
    }

    format!(
        ". That needs nodes {}, which do not answer. Start them, or if they are lost, run `{}`",
        format_ranges(&blocking),
        remove_command(&blocking)
    )
}

/// True if node `id` has yet to become a voter of a group, or to copy a shard for a split.
fn is_awaited(id: u32, view: &View, growth: &Growth) -> bool {
    let awaits_voter = |group: &Group| {
        let is_wanted = group.wanted.as_ref().is_some_and(|it| it.contains(&id));
        let is_voter = group.member(id).is_some_and(|it| it.voter);
        is_wanted && !is_voter
    };
    let awaits_copy = growth.split.as_ref().is_some_and(|it| it.waits_for.contains(&id));
    view.groups.iter().any(awaits_voter) || awaits_copy
}

fn is_drained(node: &Node) -> bool {
    node.standing.as_deref() == Some("drained")
}

fn remove_command(ids: &[u32]) -> String {
    ids.iter().fold("tercet cluster remove-node".into(), |line, id| format!("{line} {id}"))
}
