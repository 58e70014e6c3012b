//! The parts of the nodes' statuses that describe splits, zones, non-voting replicas and state
//! checks.

use super::{MemberKind, Sickness, State, View, as_number, epoch, groups, number, sorted, text};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use wire::cache::redis::KeyLayout;

/// Cluster state that a [`View`] omits: splits, zones, non-voting replicas, the nodes' health, the
/// choice of leaders, and the results of the checks for diverged replicas. It is empty if the nodes
/// run an older release that does not report these.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Growth {
    /// The split in progress.
    pub split: Option<Split>,
    /// The zone of each node that has one.
    pub zones: BTreeMap<u32, String>,
    /// The nodes whose replicas never vote.
    pub non_voting: BTreeSet<u32>,
    /// Maps a group to the nodes whose replica's state differed from the majority's at its last
    /// state check.
    pub diverged: BTreeMap<u32, Vec<u32>>,
    /// The connected clients that do not support shard splits.
    pub old_clients: Vec<OldClient>,
    /// The layout of the Redis databases, or `None` if the nodes are too old to report it.
    pub resp_layout: Option<RespLayout>,
    /// Maps a node that answers, but acknowledges no writes, to its error.
    pub failures: BTreeMap<u32, String>,
    /// The nodes that report that they are sick.
    pub sick: BTreeMap<u32, Sickness>,
    /// Maps a node to the running nodes that it has not heard for seconds, although others do.
    pub broken_links: BTreeMap<u32, Vec<u32>>,
    /// Maps a node to the running nodes that it does not hear at present.
    pub(super) unheard: BTreeMap<u32, Vec<u32>>,
    /// Maps a node whose wall clock differs from the majority's to the time by which it is ahead.
    pub clocks_ahead_ms: BTreeMap<u32, i64>,
    /// The nodes that an operator keeps leadership off.
    pub cordoned: BTreeSet<u32>,
    /// Maps a group to the node to which an operator has transferred its leadership.
    pub pins: BTreeMap<u32, u32>,
    /// Maps a group to the reason why its preferred node does not lead it: `pinned` if the leader
    /// is the operator's choice, or else that the preferred node is `down`, `sick`, `cordoned`,
    /// `far`, has a `broken-link`, or is `returning`.
    pub leader_reasons: BTreeMap<u32, String>,
    observers: BTreeMap<u32, Vec<u32>>,
    /// Maps a group to the nodes whose replica has committed writes that a leader lacks.
    ahead: BTreeMap<u32, Vec<u32>>,
}

/// Acknowledged writes that some nodes have, and that the other voters have lost.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Revert {
    /// The running voters that lack the writes.
    pub reverted: Vec<u32>,
    /// The nodes that have the writes.
    pub intact: Vec<u32>,
    /// The groups in which that is so.
    pub groups: Vec<u32>,
}

/// The layout of the Redis databases, and the progress of a conversion.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RespLayout {
    /// The layout in which commands are served, or `None` during a conversion.
    pub serving: Option<KeyLayout>,
    /// The layout that the operator has asked for.
    pub wanted: KeyLayout,
    /// The reason why the last conversion was refused, if it was.
    pub refusal: Option<String>,
    /// The version of the cluster's settings. A report with a higher version is newer.
    pub version: u64,
}

impl RespLayout {
    fn of(status: &Value) -> Option<RespLayout> {
        let row = &status["resp_layout"];
        let layout = |field: &str| row[field].as_str()?.parse().ok();
        Some(RespLayout {
            serving: layout("serving"),
            wanted: layout("wanted")?,
            refusal: text(Some(row), "refusal"),
            version: row["version"].as_u64()?,
        })
    }
}

/// The progress of a split.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Split {
    /// The number of shards that the cluster will have when all splits are complete.
    pub target: u32,
    /// The shard that is being split.
    pub shard: u32,
    /// The split phase that the shard's leader reports, or `None` if there is no leader:
    ///
    /// - `serving`: before and after the split.
    /// - `frozen` or `clearing`: the shard is paused.
    /// - `sweeping`: the shard is dropping the cache entries that moved to the new shard.
    pub phase: Option<String>,
    /// The nodes that have not yet copied the shard's state for the child shard.
    pub waits_for: Vec<u32>,
    /// True if the operator has paused the split before this shard.
    pub is_paused: bool,
}

impl Split {
    /// Reads the split in progress from a status. `leaders` maps a group to its leader's row.
    fn of(status: &Value, leaders: &BTreeMap<u32, &Value>) -> Option<Split> {
        let split = &status["split"];
        let target = number(split, "target")?;
        let shard = number(split, "shard")?;

        let leader = leaders.get(&shard.saturating_add(1));
        let phase = leader.map(|row| row["split_phase"].as_str().unwrap_or("serving").into());
        let waits_for = leader.map_or_else(Vec::new, |row| ids(&row["split_waits_for"]));
        Some(Split { target, shard, phase, waits_for, is_paused: split["paused"] == true })
    }
}

/// A set of clients that do not support shard splits, and that share a name and a host.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct OldClient {
    /// The configured client name, which may be empty.
    pub name: String,
    /// The clients' IP address, or an empty string if it is unknown.
    pub address: String,
    /// The number of connections from these clients, summed over all nodes.
    pub connections: u32,
}

impl Growth {
    /// Collects the cluster's zones, split progress and replica problems from the nodes' status
    /// documents, as returned by
    /// [`statuses`](super::statuses).
    pub fn new(statuses: &[Option<Value>]) -> Growth {
        let mut growth = Growth::default();
        let Some(newest) = statuses.iter().flatten().max_by_key(|status| epoch(status)) else {
            return growth;
        };

        // The members come from the node that has seen the newest topology.
        for member in newest["members"].as_array().into_iter().flatten() {
            let Some(node) = number(member, "node") else { continue };
            if let Some(zone) = text(Some(member), "zone") {
                growth.zones.insert(node, zone);
            }
            if member["voting"] == false {
                growth.non_voting.insert(node);
            }
        }

        let leaders = leader_rows(statuses);
        growth.diverged = diverged_replicas(statuses);
        growth.observers = leaders.iter().map(|(group, row)| (*group, observers(row))).collect();
        growth.ahead = replicas_ahead_of_leader(statuses);
        growth.failures = failures(statuses);
        growth.split = Split::of(newest, &leaders);
        growth.resp_layout =
            statuses.iter().flatten().filter_map(RespLayout::of).max_by_key(|it| it.version);
        growth.old_clients = old_clients(statuses);
        growth.read_health(statuses);
        growth
    }

    /// Returns the nodes that have a non-voting replica of `group`, as reported by the group's
    /// leader. A [`View`] omits those replicas.
    pub fn observers(&self, group: u32) -> &[u32] {
        self.observers.get(&group).map_or(&[], Vec::as_slice)
    }

    /// Returns the groups in which `node` has a non-voting replica.
    pub fn observed_by(&self, node: u32) -> Vec<u32> {
        let observed = self.observers.iter().filter(|(_, nodes)| nodes.contains(&node));
        observed.map(|(group, _)| *group).collect()
    }

    /// Returns the cases in which replicas have committed writes that their leader lacks.
    pub fn reverts(&self, view: &View) -> Vec<Revert> {
        let is_up = |node: &u32| view.node(*node).is_some_and(|it| it.error.is_none());
        let mut cases = BTreeMap::<_, Vec<u32>>::new();
        for group in &view.groups {
            let Some(intact) = self.ahead.get(&group.group) else { continue };
            let mut reverted = sorted(group.member_ids(MemberKind::Voters));
            reverted.retain(|node| is_up(node) && !intact.contains(node));
            cases.entry((reverted, sorted(intact.clone()))).or_default().push(group.group);
        }

        let cases = cases.into_iter();
        cases.map(|((reverted, intact), groups)| Revert { reverted, intact, groups }).collect()
    }

    /// Returns the groups that have no majority although every node answers and works.
    pub fn lost_majorities(&self, view: &View) -> Vec<u32> {
        let all_work = self.failures.is_empty() && view.nodes.iter().all(|it| it.error.is_none());
        view.groups(|group| all_work && group.state() == State::NoMajority)
    }

    /// Returns, for each zone, the groups that would lose their majority if the zone failed. Zones
    /// with no such group are omitted.
    pub fn critical_zones(&self, view: &View) -> BTreeMap<&str, Vec<u32>> {
        let mut critical = BTreeMap::<&str, Vec<u32>>::new();
        for group in &view.groups {
            let voters = group.member_ids(MemberKind::Voters);
            let zones: Vec<&String> =
                voters.iter().filter_map(|node| self.zones.get(node)).collect();
            for zone in BTreeSet::from_iter(&zones) {
                let left = voters.len() - zones.iter().filter(|other| other == &zone).count();
                if left <= voters.len() / 2 {
                    critical.entry(zone).or_default().push(group.group);
                }
            }
        }
        critical
    }
}

/// Returns the node ids of a group's permanent non-voting replicas: learners that will not be
/// promoted.
pub(super) fn observers(row: &Value) -> Vec<u32> {
    let members = row["members"].as_array().into_iter().flatten();
    let learners = members.filter(|member| member["standing"] != "voter");
    let learners = learners.filter_map(|member| number(member, "node"));
    let wanted = ids(&row["observers"]);
    learners.filter(|node| wanted.contains(node)).collect()
}

pub(super) fn ids(list: &Value) -> Vec<u32> {
    list.as_array().into_iter().flatten().filter_map(as_number).collect()
}

pub(super) fn failures(statuses: &[Option<Value>]) -> BTreeMap<u32, String> {
    let failure = |status| number(status, "node").zip(text(Some(status), "fatal"));
    statuses.iter().flatten().filter_map(failure).collect()
}

/// Maps each group to its leader's row. If several replicas claim to lead, the one with the highest
/// term wins.
pub(super) fn leader_rows(statuses: &[Option<Value>]) -> BTreeMap<u32, &Value> {
    let mut leaders = BTreeMap::<u32, &Value>::new();
    for row in statuses.iter().flatten().flat_map(groups) {
        let Some(group) = number(row, "group") else { continue };
        let is_outdated = |known: &&Value| known["term"].as_u64() < row["term"].as_u64();
        if row["role"] == "leader" && leaders.get(&group).is_none_or(is_outdated) {
            leaders.insert(group, row);
        }
    }
    leaders
}

/// Maps a group to the nodes that any of its replicas reports as diverged, sorted and without
/// duplicates.
fn diverged_replicas(statuses: &[Option<Value>]) -> BTreeMap<u32, Vec<u32>> {
    let mut diverged = BTreeMap::<u32, Vec<u32>>::new();
    for row in statuses.iter().flatten().flat_map(groups) {
        let Some(group) = number(row, "group") else { continue };
        for node in ids(&row["diverged"]) {
            let nodes = diverged.entry(group).or_default();
            if let Err(at) = nodes.binary_search(&node) {
                nodes.insert(at, node);
            }
        }
    }
    diverged
}

fn replicas_ahead_of_leader(statuses: &[Option<Value>]) -> BTreeMap<u32, Vec<u32>> {
    let mut ahead = BTreeMap::<u32, Vec<u32>>::new();
    for status in statuses.iter().flatten() {
        let rows = groups(status).filter(|row| row["conflicts_with"].is_u64());
        for group in rows.filter_map(|row| number(row, "group")) {
            ahead.entry(group).or_default().extend(number(status, "node"));
        }
    }
    ahead
}

fn old_clients(statuses: &[Option<Value>]) -> Vec<OldClient> {
    let mut all = BTreeMap::<_, u32>::new();
    let lists = statuses.iter().flatten().filter_map(|status| status["old_clients"].as_array());
    for row in lists.flatten() {
        let key = ["name", "address"].map(|field| text(Some(row), field).unwrap_or_default());
        let connections = all.entry(key).or_default();
        *connections = connections.saturating_add(number(row, "connections").unwrap_or(0));
    }

    let rows = all.into_iter();
    rows.map(|([name, address], connections)| OldClient { name, address, connections }).collect()
}

#[cfg(test)]
mod tests {
    use super::super::Group;
    use super::*;
    use serde_json::json;

    fn leader(voters: &[u32], learners: &[u32]) -> Value {
        let voting = voters.iter().map(|node| json!({ "node": node, "standing": "voter" }));
        let learning = learners.iter().map(|node| json!({ "node": node, "standing": "learner" }));
        let peers: Vec<_> =
            voters.iter().map(|node| json!({ "node": node, "there": true })).collect();
        let members: Vec<_> = voting.chain(learning).collect();
        json!({ "group": 1, "role": "leader", "term": 2, "members": members, "wanted": voters, "peers": peers })
    }

    #[test]
    fn a_non_voting_replica_is_no_move_but_a_missing_one_is() {
        let state = |learners, observers: &[u32]| {
            let mut row = leader(&[1, 2, 3], learners);
            row["observers"] = json!(observers);
            let growth = Growth::new(&[Some(json!({ "groups": [row] }))]);
            (Group::new(1, &[(1, &row)], &[]).state(), growth.observed_by(4))
        };
        assert_eq!(state(&[4], &[4]), (State::Settled, vec![1]));
        assert_eq!(state(&[], &[4]), (State::Moving, vec![]));
        assert_eq!(state(&[4], &[]), (State::Moving, vec![]));
    }

    #[test]
    fn a_zone_is_critical_if_the_other_voters_are_no_majority() {
        let critical = |zones: &[&str]| {
            let voters: Vec<u32> = (1..).take(zones.len()).collect();
            let labelled = (1..).zip(zones).filter(|(_, zone)| !zone.is_empty());
            let zones = labelled.map(|(node, zone)| (node, zone.to_string())).collect();
            let groups = vec![Group::new(1, &[(1, &leader(&voters, &[]))], &[])];
            let view =
                View { cluster: String::new(), epoch: 0, level: None, nodes: vec![], groups };
            Growth { zones, ..Growth::default() }
                .critical_zones(&view)
                .into_keys()
                .collect::<String>()
        };
        assert_eq!(critical(&["a", "b", "c"]), "");
        assert_eq!(critical(&["a", "b", "b"]), "b");
        assert_eq!(critical(&["a", "", ""]), "", "nodes without a zone share none");
        assert_eq!(critical(&["a", "b"]), "ab");
        assert_eq!(critical(&["a", "a", "b", "b", "c"]), "");
    }

    #[test]
    fn the_newest_status_has_the_split_and_all_have_clients_and_mismatches() {
        let client = json!([{ "name": "billing", "address": "10.0.0.9", "connections": 2 }]);
        let mut parent = leader(&[1, 2, 3], &[]);
        parent["split_waits_for"] = json!([3]);
        let old = json!({ "nodes_epoch": 4, "groups": [parent], "old_clients": client });
        let new = json!({
            "nodes_epoch": 5, "split": { "shard": 0, "target": 6 }, "old_clients": client,
            "groups": [{ "group": 1, "role": "follower", "diverged": [3] }],
        });
        let growth = Growth::new(&[Some(new), None, Some(old)]);
        let phase = Some("serving".into());
        assert_eq!(
            growth.split,
            Some(Split { target: 6, shard: 0, phase, waits_for: vec![3], is_paused: false })
        );
        assert_eq!((growth.old_clients.len(), growth.old_clients[0].connections), (1, 4));
        assert_eq!(growth.diverged, [(1, vec![3])].into());
    }
}
