//! The commands that move leadership and prepare a restart: `transfer-leader`, `cordon`,
//! `uncordon` and `can-stop`.

use super::{Outcome, PollTerms, Tool, check_member, check_meta_majority, no_leader, table};
use crate::Done;
use crate::output::{Failure, exit};
use client::survey::{Group, Growth, MemberKind, View, sorted};
use serde_json::json;
use std::process::ExitCode;
use std::time::Duration;
use wire::cluster::Change;

/// The time allowed for a leadership transfer.
const TRANSFER_MAX: Duration = Duration::from_secs(5);
/// The feature level from which the cluster remembers cordons and transfers.
const CHOSEN_LEADERS_LEVEL: u64 = 24;

impl Tool<'_> {
    /// Transfers the leadership of `group` to node `id`, and waits until that node leads.
    pub(super) fn transfer(&mut self, group: u32, id: u32) -> Result<Outcome, Failure> {
        let (view, growth) = self.survey()?;
        check_member(&view, id)?;
        let old_leader = find_group(&view, group)?.leader;
        check_may_lead(id, &growth)?;

        self.transport.leader_move(&self.servers, group, id)?;
        let is_lasting = remembers_leaders(&view) && view.membership_blocker().is_none();
        if is_lasting {
            self.add_cause_to_error(self.transport.leader_pin(&self.servers, group, Some(id)))?;
        }

        let terms = PollTerms {
            timeout: TRANSFER_MAX,
            timeout_error_prefix: format!(
                "the transfer of group {group} to node {id} was requested"
            ),
            must_stay_done_for: &|_| Duration::ZERO,
        };
        self.poll_until(&terms, |view, _| match view.groups[group as usize].leader {
            Some(leader) if leader == id => Ok(()),
            Some(leader) => Err(format!("node {leader} leads group {group}")),
            None => Err(no_leader(&[group])),
        })?;

        self.output.note(&match is_lasting {
            true => format!("to hand the shard back: tercet cluster transfer-leader {group} auto"),
            false => format!(
                "the transfer lasts only seconds. A lasting one needs feature level {CHOSEN_LEADERS_LEVEL}, and a leader of the meta shard"
            ),
        })?;
        Ok(Outcome {
            document: json!({
                "group": group, "leader": id, "before": old_leader, "pinned": is_lasting,
            }),
            text: format!("node {id} leads {}", name(group)),
        })
    }

    /// Ends the transfer of `group`, if there was one.
    pub(super) fn hand_back(&mut self, group: u32) -> Result<Outcome, Failure> {
        let view = self.view()?;
        let leader = find_group(&view, group)?.leader;

        if remembers_leaders(&view) {
            check_meta_majority(&view)?;
            self.add_cause_to_error(self.transport.leader_pin(&self.servers, group, None))?;
        }
        Ok(Outcome {
            document: json!({ "group": group, "leader": leader, "pinned": false }),
            text: format!("the cluster chooses the leader of {}", name(group)),
        })
    }

    /// Cordons node `id`, and waits until it leads nothing that another voter could lead.
    pub(super) fn cordon(&mut self, id: u32, timeout: Duration) -> Result<Outcome, Failure> {
        self.change_cordon(id, Change::Cordon(id))?;

        let terms = PollTerms {
            timeout,
            timeout_error_prefix: format!("node {id} is cordoned"),
            must_stay_done_for: &|_| Duration::ZERO,
        };
        let (view, _) =
            self.poll_until(&terms, |view, growth| has_handed_over(id, view, growth))?;

        let leads = view.groups(|group| group.leader == Some(id));
        let text = match leads.is_empty() {
            true => format!("node {id} is cordoned, and leads no shard"),
            false => format!(
                "node {id} is cordoned, but no other voter can lead {}",
                table::names(&leads)
            ),
        };
        Ok(Outcome { document: json!({ "node": id, "cordoned": true, "leads": leads }), text })
    }

    pub(super) fn uncordon(&mut self, id: u32) -> Result<Outcome, Failure> {
        self.change_cordon(id, Change::Uncordon(id))?;
        Ok(Outcome {
            document: json!({ "node": id, "cordoned": false }),
            text: format!("node {id} may lead again"),
        })
    }

    fn change_cordon(&mut self, id: u32, change: Change) -> Result<(), Failure> {
        let view = self.view()?;
        check_member(&view, id)?;
        check_meta_majority(&view)?;

        if !remembers_leaders(&view) {
            let text = format!(
                "cordons need feature level {CHOSEN_LEADERS_LEVEL}. Upgrade all nodes, and start them without --level-max. A node that stops hands over its shards anyway"
            );
            return Err(Failure::Other(exit::FAILED, text));
        }
        self.add_cause_to_error(self.transport.cluster_configure(&self.servers, &[change]))
    }

    /// Tells whether every shard would keep a working majority without the nodes `ids`.
    pub(super) fn can_stop(&mut self, ids: &[u32]) -> Done {
        let (view, growth) = self.survey()?;
        ids.iter().try_for_each(|id| check_member(&view, *id))?;

        let mut ids = sorted(ids.to_vec());
        ids.dedup();
        let at_risk = growth.majorities_lost_without(&view, &ids);
        let not_working = voters_not_working(&at_risk, &view, &growth);

        let nodes = table::nodes(&ids);
        let mut text = match at_risk.is_empty() {
            true => format!("{nodes} can stop: every shard keeps a working majority"),
            false => format!(
                "{nodes} cannot stop: there would be no working majority for {}",
                table::names(&at_risk)
            ),
        };
        for id in not_working.iter().filter(|id| !ids.contains(id)) {
            text += &format!("\nnode {id} {}", why_not_working(*id, &view, &growth));
        }

        if !at_risk.is_empty() {
            text += &describe_obstacles(&ids, &view, &growth);
        }

        let document = json!({
            "nodes": ids,
            "can_stop": at_risk.is_empty(),
            "groups_at_risk": at_risk,
            "nodes_not_working": not_working,
        });
        self.output.result(&document, &text)?;
        Ok(if at_risk.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(exit::FAILED) })
    }
}

fn remembers_leaders(view: &View) -> bool {
    view.level.is_some_and(|level| level >= CHOSEN_LEADERS_LEVEL)
}

fn find_group(view: &View, group: u32) -> Result<&Group, Failure> {
    view.groups.get(group as usize).ok_or_else(|| {
        let last = view.groups.len() - 1;
        Failure::Usage(format!(
            "there is no group {group}: this cluster has groups 0 to {last}, and shard s is group s + 1"
        ))
    })
}

fn name(group: u32) -> String {
    match group.checked_sub(1) {
        Some(shard) => format!("shard {shard} (group {group})"),
        None => String::from("the meta shard (group 0)"),
    }
}

/// Fails if node `id` cannot lead, or would give leadership away again at once.
fn check_may_lead(id: u32, growth: &Growth) -> Result<(), Failure> {
    let text = if growth.cordoned.contains(&id) {
        format!("node {id} is cordoned. Run `tercet cluster uncordon {id}` first")
    } else if growth.non_voting.contains(&id) {
        format!("node {id} is non-voting, so it cannot lead")
    } else if let Some(sickness) = growth.sick.get(&id) {
        format!("node {id} {}", table::describe_sickness(sickness))
    } else {
        return Ok(());
    };
    Err(Failure::Other(exit::FAILED, text))
}

/// Succeeds if node `id` leads no group that another voter could lead. The error describes the
/// remaining work.
fn has_handed_over(id: u32, view: &View, growth: &Growth) -> Result<(), String> {
    let is_pending = |group: &Group| {
        let voters = growth.working_voters(view, group);
        let has_successor = voters.iter().any(|it| *it != id && !growth.cordoned.contains(it));
        let is_moving = group.leader.is_none() && group.hears_of_leader;
        has_successor && (group.leader == Some(id) || is_moving)
    };

    let pending = view.groups(is_pending);
    match pending.is_empty() {
        true => Ok(()),
        false => Err(format!("the leadership of {} is moving", table::names(&pending))),
    }
}

/// Returns the nodes that vote in one of `groups`, and do not work there.
fn voters_not_working(groups: &[u32], view: &View, growth: &Growth) -> Vec<u32> {
    let mut nodes = Vec::new();
    for group in groups.iter().map(|group| &view.groups[*group as usize]) {
        let working = growth.working_voters(view, group);
        let voters = group.member_ids(MemberKind::Voters);
        nodes.extend(voters.into_iter().filter(|node| !working.contains(node)));
    }

    nodes.sort_unstable();
    nodes.dedup();
    nodes
}

/// Returns lines about what else keeps the nodes `stopped` from stopping: broken links between the
/// other nodes, and shards with too few voters.
fn describe_obstacles(stopped: &[u32], view: &View, growth: &Growth) -> String {
    let mut text = String::new();
    let others =
        Vec::from_iter(view.nodes.iter().map(|it| it.id).filter(|it| !stopped.contains(it)));
    for one in &others {
        for other in others.iter().filter(|it| *it > one && !growth.are_linked(*one, **it)) {
            text += &format!("\nthe link between nodes {one} and {other} is broken");
        }
    }

    let has_too_few = |group: &Group| {
        let voters = group.member_ids(MemberKind::Voters);
        let remaining = voters.iter().filter(|it| !stopped.contains(it)).count();
        remaining <= voters.len() / 2
    };
    if view.groups.iter().any(has_too_few) {
        text += "\ntoo few voters would remain even if all were healthy, so waiting does not help";
    }
    text
}

fn why_not_working(id: u32, view: &View, growth: &Growth) -> String {
    if view.node(id).is_none_or(|node| node.error.is_some()) {
        String::from("does not answer")
    } else if let Some(sickness) = growth.sick.get(&id) {
        table::describe_sickness(sickness)
    } else {
        String::from("does not keep up with its leaders")
    }
}
