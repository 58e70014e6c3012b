//! The parts of the nodes' statuses that describe their health, and the choice of leaders.

use super::growth::{ids, leader_rows};
use super::{Group, Growth, MemberKind, State, View, groups, number, text};
use serde_json::Value;

/// The suspicion level (phi) from which a node no longer counts as heard.
const SUSPECTED: f64 = 8.0;

/// The reason why a node is sick, as the node itself reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Sickness {
    /// `isolated`, `stalled-disk`, `full`, `starved` or `behind`. Later releases may add others.
    pub state: String,
    /// The cause and the remedy, for operators.
    pub cause: String,
}

impl Growth {
    /// Collects the nodes' health, the operator's choices of leaders, and the leaders' reasons.
    pub(super) fn read_health(&mut self, statuses: &[Option<Value>]) {
        for status in statuses.iter().flatten() {
            let Some(node) = number(status, "node") else { continue };
            let health = &status["health"];

            // A shard without a leader shows in the shard's own state.
            if let Some((state, cause)) =
                text(Some(health), "state").zip(text(Some(health), "cause"))
                && state != "no-leader"
            {
                self.sick.insert(node, Sickness { state, cause });
            }
            if let Some(ahead_ms) = health["clock_ahead_ms"].as_i64() {
                self.clocks_ahead_ms.insert(node, ahead_ms);
            }

            let running = statuses.iter().flatten().filter_map(|it| number(it, "node"));
            let unheard = Vec::from_iter(running.filter(|it| *it != node && !hears(status, *it)));
            if unheard.is_empty() {
                continue;
            }
            if health["broken_link"] == true {
                self.broken_links.insert(node, unheard.clone());
            }
            self.unheard.insert(node, unheard);
        }

        for (group, row) in leader_rows(statuses) {
            self.leader_reasons.extend(text(Some(row), "leader_reason").map(|it| (group, it)));
        }

        let newest = statuses.iter().flatten().max_by_key(|status| meta_commit(status));
        for member in newest.into_iter().filter_map(|it| it["members"].as_array()).flatten() {
            let Some(node) = number(member, "node") else { continue };
            if member["cordoned"] == true {
                self.cordoned.insert(node);
            }
            self.pins.extend(ids(&member["pinned_groups"]).into_iter().map(|group| (group, node)));
        }
    }

    /// Returns the state of the cluster: that of its worst group, and at best degraded while a
    /// voter is sick. [Stalled groups](Growth::stalled_groups) count as having no majority.
    pub fn state(&self, view: &View) -> State {
        let has_sick_voter = |group: &Group| {
            group.member_ids(MemberKind::Voters).iter().any(|node| self.sick.contains_key(node))
        };

        if !self.stalled_groups(view).is_empty() {
            State::NoMajority
        } else if view.groups.iter().any(has_sick_voter) {
            view.state().max(State::Degraded)
        } else {
            view.state()
        }
    }

    /// Returns the groups whose majority needs a voter that stores nothing, because it is full or
    /// its disk is stalled. Their writes wait.
    pub fn stalled_groups(&self, view: &View) -> Vec<u32> {
        let stores_nothing = |node: &u32| {
            self.sick.get(node).is_some_and(|it| it.state == "full" || it.state == "stalled-disk")
        };

        view.groups(|group| {
            let mut voters = group.member_ids(MemberKind::Voters);
            voters.retain(|node| answers(view, *node));
            let storing = voters.iter().filter(|node| !stores_nothing(node)).count();
            storing < voters.len() && storing < majority(group)
        })
    }

    /// Returns the voters of `group` that answer, are healthy, and keep up with its leader.
    pub fn working_voters(&self, view: &View, group: &Group) -> Vec<u32> {
        let mut voters = group.member_ids(MemberKind::Voters);
        voters.retain(|node| {
            answers(view, *node) && !self.sick.contains_key(node) && !group.missing.contains(node)
        });
        voters
    }

    /// Returns the groups that would lack a working majority without the nodes `stopped`.
    pub fn majorities_lost_without(&self, view: &View, stopped: &[u32]) -> Vec<u32> {
        view.groups(|group| {
            let mut remaining = self.working_voters(view, group);
            remaining.retain(|node| !stopped.contains(node));

            let could_lead = |node: &u32| {
                let followers = remaining.iter().filter(|other| self.are_linked(*node, **other));
                followers.count() >= majority(group)
            };

            // Only a leader knows whether the other voters keep up.
            group.leader.is_none() || !remaining.iter().any(could_lead)
        })
    }

    /// True if two running nodes hear each other, or are the same.
    pub fn are_linked(&self, one: u32, other: u32) -> bool {
        let misses = |node, peer| self.unheard.get(&node).is_some_and(|it| it.contains(&peer));
        !misses(one, other) && !misses(other, one)
    }
}

fn majority(group: &Group) -> usize {
    group.member_ids(MemberKind::Voters).len() / 2 + 1
}

fn answers(view: &View, node: u32) -> bool {
    view.node(node).is_some_and(|it| it.error.is_none())
}

/// True if the node with this status hears `peer`, or does not say.
fn hears(status: &Value, peer: u32) -> bool {
    let is_heard = |link: &Value| {
        let is_suspected = link["phi"].as_f64().is_some_and(|phi| phi >= SUSPECTED);
        link["node"] == peer && link["linked"] == true && !is_suspected
    };
    status["twins"].as_array().is_none_or(|links| links.iter().any(is_heard))
}

/// Describes a wall clock that is `ahead_ms` ahead of the majority's.
pub fn describe_skew(ahead_ms: i64) -> String {
    let seconds = ahead_ms.unsigned_abs() / 1000;
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    format!("its clock is {seconds} s {direction} the majority's. Check its time synchronization")
}

/// The commit index of a node's replica of the meta shard, if it has one.
fn meta_commit(status: &Value) -> Option<u64> {
    groups(status).find(|row| row["group"] == 0)?["commit"].as_u64()
}

#[cfg(test)]
mod tests {
    use super::super::{Member, Node};
    use super::*;
    use serde_json::json;

    /// Three nodes with one group, which node 1 leads.
    fn view(missing: &[u32]) -> View {
        let node = |id| Node {
            id,
            address: String::new(),
            error: None,
            incarnation: None,
            level_max: None,
            phi: None,
            round_trip_us: None,
            standing: None,
            epoch: None,
            keeps: [0].into(),
        };
        let group = Group {
            leader: Some(1),
            members: [1, 2, 3].map(|node| Member { node, voter: true }).into(),
            missing: missing.to_vec(),
            ..Group::unreported(0)
        };
        let nodes = [1, 2, 3].map(node).into();
        View { cluster: String::new(), epoch: 1, level: None, nodes, groups: vec![group] }
    }

    fn with_ailment(node: u32, state: &str) -> Growth {
        let health = json!({ "state": state, "cause": "why" });
        Growth::new(&[Some(json!({ "node": node, "health": health }))])
    }

    #[test]
    fn a_sick_voter_degrades_the_cluster_and_a_sick_node_without_a_vote_does_not() {
        assert_eq!(with_ailment(1, "full").state(&view(&[])), State::Degraded);
        assert_eq!(with_ailment(4, "full").state(&view(&[])), State::Settled);
        assert_eq!(with_ailment(1, "no-leader").state(&view(&[])), State::Settled);
    }

    #[test]
    fn a_node_can_stop_only_while_the_others_work() {
        let healthy = Growth::default();
        assert!(healthy.majorities_lost_without(&view(&[]), &[2]).is_empty());
        assert_eq!(healthy.majorities_lost_without(&view(&[]), &[2, 3]), [0]);
        assert_eq!(healthy.majorities_lost_without(&view(&[3]), &[2]), [0]);

        let hung = with_ailment(3, "stalled-disk");
        assert_eq!(hung.majorities_lost_without(&view(&[]), &[2]), [0]);
        assert!(hung.majorities_lost_without(&view(&[]), &[3]).is_empty());
    }

    #[test]
    fn a_node_cannot_stop_while_the_others_do_not_hear_each_other() {
        let status = |node: u32, heard: &[u32]| {
            let links = heard.iter().map(|it| json!({ "node": it, "linked": true, "phi": 0.1 }));
            Some(json!({ "node": node, "twins": Vec::from_iter(links) }))
        };
        let growth = Growth::new(&[status(1, &[3]), status(2, &[1, 3]), status(3, &[1, 2])]);

        assert_eq!(growth.majorities_lost_without(&view(&[]), &[3]), [0]);
        assert!(growth.majorities_lost_without(&view(&[]), &[2]).is_empty());
    }

    #[test]
    fn a_group_that_needs_a_full_voter_has_no_majority() {
        let mut view = view(&[2, 3]);
        view.nodes[1].error = Some("refused".into());
        assert_eq!(with_ailment(3, "full").state(&view), State::NoMajority);
        assert_eq!(with_ailment(3, "behind").state(&view), State::Degraded);
    }

    #[test]
    fn cordons_and_pins_come_from_the_newest_replica_of_the_meta_shard() {
        let status = |commit: u64, cordoned: bool| {
            let member = json!({ "node": 2, "cordoned": cordoned, "pinned_groups": [commit] });
            Some(json!({ "members": [member], "groups": [{ "group": 0, "commit": commit }] }))
        };
        let growth = Growth::new(&[status(5, false), status(7, true), status(6, false)]);
        assert_eq!((growth.cordoned, growth.pins), ([2].into(), [(7, 2)].into()));
    }
}
