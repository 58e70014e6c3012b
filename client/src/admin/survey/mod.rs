//! A cluster-wide view assembled from every node's status: replica placement, health and changes in
//! progress.
//!
//! [`probe_all`] queries the nodes and blocks. A [`View`] is computed from their responses, which
//! may also be obtained in any other way. In this module a *group* is a shard's Raft group: group 0
//! is the meta shard, and shard `s` is group `s + 1`.

mod growth;
mod health;

pub use growth::{Growth, OldClient, RespLayout, Revert, Split};
pub use health::{Sickness, describe_skew};

use super::{Probe, Topology};
use crate::runtime::net::transport::Transport;
use crate::runtime::text::format_ranges;
use serde_json::Value;

// Aliases for the names that earlier releases exported.
#[doc(hidden)]
pub use self::{MemberKind as Vote, describe_error as why, probe_all as look};

use std::collections::{BTreeMap, BTreeSet};

/// The state of the cluster, as reported by its nodes.
#[derive(Clone, PartialEq, Debug)]
pub struct View {
    /// The cluster's id, as hexadecimal digits.
    pub cluster: String,
    /// A counter that increases whenever the cluster's nodes change.
    pub epoch: u64,
    /// The highest feature level that any node reports, if one does.
    pub level: Option<u64>,
    /// The nodes, sorted by id.
    pub nodes: Vec<Node>,
    /// All groups, in order: 0 is the meta shard, and shard `s` is group `s + 1`.
    pub groups: Vec<Group>,
}

/// The state of one node.
#[derive(Clone, PartialEq, Debug)]
pub struct Node {
    /// The node's id.
    pub id: u32,
    /// The address at which other nodes and clients reach this node.
    pub address: String,
    /// The reason why the node did not answer, or `None` if it answered.
    pub error: Option<String>,
    /// The incarnation of the node's data directory, if the node reported its status.
    pub incarnation: Option<String>,
    /// The highest feature level that the node supports, if reported.
    pub level_max: Option<u64>,
    /// The failure detector's suspicion level for this node: the highest that any peer reports.
    pub phi: Option<f64>,
    /// The highest round-trip time from any peer, in microseconds.
    pub round_trip_us: Option<f64>,
    /// The node's membership state, `in` or `drained`, if any node reports it. A drained node is
    /// assigned no replicas.
    pub standing: Option<String>,
    /// The epoch of the newest topology that the node has seen, if reported.
    pub epoch: Option<u64>,
    /// The numbers of the groups for which the node reports a replica.
    pub keeps: BTreeSet<u32>,
}

/// The state of a shard's Raft group, as reported by its leader or, without one, by its most
/// up-to-date replica.
#[derive(Clone, PartialEq, Debug)]
pub struct Group {
    /// The group's number.
    pub group: u32,
    /// The id of the leader that is serving requests. Such a leader reports that it has committed
    /// an entry in its term, and that a majority has recently acknowledged its leadership.
    pub leader: Option<u32>,
    /// The group's replicas, excluding the permanently non-voting ones in [`Growth::observers`].
    pub members: Vec<Member>,
    /// The node ids of the unavailable voters. If the group has a leader, these are the voters that
    /// the leader cannot reach or that lag behind it. The leader itself is listed while it cannot
    /// read a stored page of queue messages. If the group has no leader, these are the voters whose
    /// node does not report a replica of the group. A node that acknowledges no writes is always
    /// listed.
    pub missing: Vec<u32>,
    /// True if a follower knows a leader, even if that leader did not answer the probe.
    pub hears_of_leader: bool,
    /// The nodes that should have a replica, if reported.
    pub wanted: Option<BTreeSet<u32>>,
    /// The preferred leader.
    pub preferred: Option<u32>,
    /// True if the status reports an uncommitted membership change, or a non-voting replica that is
    /// still to be added on a node that is not known to be down.
    pub changing: bool,
}

/// A replica of a group.
#[derive(Clone, PartialEq, Debug)]
pub struct Member {
    /// The node that has the replica.
    pub node: u32,
    /// True for a voter, and false for a learner.
    pub voter: bool,
}

impl View {
    /// Builds a view from `probes`, which must be in the order of the topology's nodes.
    pub fn new(topology: &Topology, probes: &[Result<Probe, crate::Error>]) -> View {
        let probes = Vec::from_iter(probes.iter().map(|probe| reject_foreign(probe, topology)));
        let statuses = statuses(&probes);
        let nodes = build_nodes(topology, &probes, &statuses);
        let groups = build_groups(topology, &statuses, &nodes);

        View {
            cluster: topology.cluster.iter().map(|byte| format!("{byte:02x}")).collect(),
            epoch: topology.epoch,
            level: statuses.iter().flatten().filter_map(|status| status["level"].as_u64()).max(),
            nodes,
            groups,
        }
    }

    /// Returns the node with this id.
    pub fn node(&self, id: u32) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the numbers of the groups that satisfy the predicate `holds`.
    pub fn groups(&self, holds: impl Fn(&Group) -> bool) -> Vec<u32> {
        self.groups.iter().filter(|group| holds(group)).map(|group| group.group).collect()
    }

    /// Returns the groups in which a node is a voter or learner.
    pub fn groups_of(&self, node: u32) -> Vec<u32> {
        self.groups(|group| group.member(node).is_some())
    }

    /// Returns the groups that are in `state`.
    pub fn groups_in_state(&self, state: State) -> Vec<u32> {
        self.groups(|group| group.state() == state)
    }

    /// Returns the worst state of any group.
    pub fn state(&self) -> State {
        self.groups.iter().map(Group::state).max().unwrap_or(State::Settled)
    }

    /// Returns the reason why the meta shard cannot accept a membership change, or `None` if it
    /// can.
    pub fn membership_blocker(&self) -> Option<String> {
        let meta = self.groups.first().filter(|group| group.state() >= State::NoLeader)?;
        let voters = meta.member_ids(MemberKind::Voters);

        Some(match meta.state() {
            State::NoMajority if voters.is_empty() => String::from(
                "no reachable node has a replica of the meta shard (group 0), which must commit the change. Start its nodes; if they are permanently lost, see `tercetd recover --help`",
            ),
            State::NoMajority => format!(
                "the meta shard (group 0), which must commit the change, is without a majority: its voters are nodes {}, and nodes {} do not answer. Start them; if they are permanently lost, see `tercetd recover --help`",
                format_ranges(&sorted(voters)),
                format_ranges(&sorted(meta.missing.clone()))
            ),
            _ => String::from(
                "the meta shard (group 0), which must commit the change, has no leader. Run the command again",
            ),
        })
    }

    /// Returns the groups for which no node reports being the serving leader.
    pub fn leaderless(&self) -> Vec<u32> {
        self.groups(|group| group.leader.is_none())
    }

    /// Returns the nodes that lead a group but have not yet seen the latest membership change.
    pub fn lagging_leaders(&self) -> Vec<u32> {
        let leads = |node: &&Node| self.groups.iter().any(|group| group.leader == Some(node.id));
        let behind = |node: &&Node| node.epoch.is_some_and(|epoch| epoch < self.epoch);
        self.nodes.iter().filter(leads).filter(behind).map(|node| node.id).collect()
    }

    /// Returns whether the target placement of every group was reported, so that none has to be
    /// inferred.
    pub fn is_exact(&self) -> bool {
        self.groups.iter().all(|group| group.wanted.is_some())
    }
}

impl Group {
    /// Builds group `id` from the row of its leader, or else of its most up-to-date replica. `rows`
    /// has the status rows of all groups, each with the id of the node that reported it.
    fn new(id: u32, rows: &[(u32, &Value)], nodes: &[Node]) -> Group {
        let replica_rows = rows.iter().filter(|(_, row)| number(row, "group") == Some(id));
        let hears_of_leader = replica_rows.clone().any(|(_, row)| follows_a_leader(row));

        // If several replicas claim to lead, use the one with the highest term, because only it can
        // commit.
        let rank =
            |row: &Value| (is_serving_leader(row), row["term"].as_u64(), row["commit"].as_u64());
        let Some((reporter, row)) = replica_rows.max_by_key(|(_, row)| rank(row)) else {
            return Group::unreported(id);
        };
        let leader = is_serving_leader(row).then_some(*reporter);

        let members = members_without_observers(row);
        let voters = members.iter().filter(|member| member.voter).map(|member| member.node);
        let missing =
            voters.filter(|voter| !is_available(*voter, id, leader, row, nodes)).collect();

        Group {
            group: id,
            leader,
            members,
            missing,
            hears_of_leader,
            wanted: row["wanted"].as_array().map(|ids| ids.iter().filter_map(as_number).collect()),
            preferred: number(row, "preferred"),
            changing: row["changing"] == true || lacks_observers(row, nodes),
        }
    }

    /// Returns a group of which no node reports a replica.
    fn unreported(id: u32) -> Group {
        Group {
            group: id,
            leader: None,
            members: Vec::new(),
            missing: Vec::new(),
            hears_of_leader: false,
            wanted: None,
            preferred: None,
            changing: false,
        }
    }

    /// Counts a node as unavailable, because it acknowledges no writes.
    fn exclude(&mut self, node: u32) {
        if self.leader == Some(node) {
            self.leader = None;
        }
        if self.member(node).is_some_and(|it| it.voter) && !self.missing.contains(&node) {
            self.missing.push(node);
        }
    }

    /// Returns whether the leader cannot read a stored page of queue messages. While that lasts,
    /// those messages are not delivered, and backups and the creation of new replicas are blocked.
    pub fn lacks_pages(&self) -> bool {
        self.leader.is_some_and(|leader| self.missing.contains(&leader))
    }

    /// Returns the node's replica in this group, if it has one.
    pub fn member(&self, node: u32) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Returns the node ids of the voters or of the learners.
    pub fn member_ids(&self, vote: MemberKind) -> Vec<u32> {
        let wanted = |member: &&Member| member.voter == (vote == MemberKind::Voters);
        self.members.iter().filter(wanted).map(|member| member.node).collect()
    }

    /// Returns the group's health.
    pub fn state(&self) -> State {
        let voters = self.member_ids(MemberKind::Voters);
        let there = voters.len() - self.missing.len();
        let wanted = self.wanted.as_ref().map_or(0, BTreeSet::len);

        match self.leader {
            None if there <= voters.len() / 2 && !self.hears_of_leader => State::NoMajority,
            None => State::NoLeader,
            Some(_) if there < voters.len().max(wanted) => State::Degraded,
            Some(_) if !self.is_placed() => State::Moving,
            Some(_) => State::Settled,
        }
    }

    /// Returns whether the group has a leader and no membership change is known to be pending. A
    /// member may still be down.
    pub fn is_placed(&self) -> bool {
        let members: BTreeSet<u32> = self.members.iter().map(|member| member.node).collect();
        let preferred_is_there = self.preferred.is_none_or(|node| members.contains(&node));
        self.leader.is_some()
            && !self.changing
            && preferred_is_there
            && self.wanted.as_ref().is_none_or(|wanted| *wanted == members)
            && self.members.iter().all(|member| member.voter)
    }
}

/// The health of a group, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum State {
    /// Healthy: the group has a leader, and all replicas are available and on their target nodes.
    Settled,
    /// All replicas are available, and some are moving between nodes.
    Moving,
    /// The group serves requests, but some replicas are unavailable.
    Degraded,
    /// No leader answers the survey, but either a majority of the voters answers or a follower
    /// knows a leader.
    NoLeader,
    /// Too few voters answer to elect a leader, and no follower knows one.
    NoMajority,
}

impl State {
    /// Returns the state's machine-readable name.
    pub fn name(self) -> &'static str {
        match self {
            State::Settled => "settled",
            State::Moving => "moving",
            State::Degraded => "degraded",
            State::NoLeader => "no-leader",
            State::NoMajority => "no-majority",
        }
    }
}

/// The role of a Raft group's member: voter or learner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberKind {
    /// Members that count towards a majority.
    Voters,
    /// Members that only receive the log.
    Learners,
}

/// Describes why a node did not answer.
pub fn describe_error(error: &crate::Error) -> String {
    match error {
        crate::Error::Connect { tried } => tried.clone(),
        other => other.to_string(),
    }
}

/// Returns the numbers in ascending order.
pub fn sorted(mut numbers: Vec<u32>) -> Vec<u32> {
    numbers.sort_unstable();
    numbers
}

/// Probes all nodes concurrently, and blocks until each has answered or failed.
pub fn probe_all(nodes: &[crate::Node]) -> Vec<Result<Probe, crate::Error>> {
    Transport::plain().probe_all(nodes)
}

impl Transport {
    /// Like [`probe_all`], but connects through this transport.
    pub fn probe_all(&self, nodes: &[crate::Node]) -> Vec<Result<Probe, crate::Error>> {
        super::in_parallel(nodes, |node| self.probe(&node.address))
    }
}

/// Parses each probe's status JSON, with `None` for a node that reported none.
pub fn statuses(probes: &[Result<Probe, crate::Error>]) -> Vec<Option<Value>> {
    let reported = probes.iter().map(|probe| probe.as_ref().ok()?.status.as_ref());
    reported.map(|status| serde_json::from_str(status?).ok()).collect()
}

/// Returns the number of queue messages that each group has removed because no replica could read
/// the disk page that stored them. Groups without losses are omitted.
pub fn messages_lost(statuses: &[Option<Value>]) -> BTreeMap<u32, u64> {
    let mut lost = BTreeMap::new();
    for row in statuses.iter().flatten().flat_map(groups) {
        let Some(group) = number(row, "group") else { continue };
        let Some(count @ 1..) = row["pages"]["messages_lost"].as_u64() else { continue };

        let most = lost.entry(group).or_default();
        *most = count.max(*most);
    }
    lost
}

/// Returns whether a voter of `group` is available, as [`Group::missing`] defines it. `row` is the
/// leader's row, if there is a leader.
fn is_available(voter: u32, group: u32, leader: Option<u32>, row: &Value, nodes: &[Node]) -> bool {
    let has_replica = || nodes.iter().any(|node| node.id == voter && node.keeps.contains(&group));
    let leaders_report = || {
        let peers = row["peers"].as_array()?;
        peers.iter().find(|peer| number(peer, "node") == Some(voter))?["there"].as_bool()
    };

    match leader {
        Some(leader) if leader == voter => row["pages"]["lacking"].as_u64().unwrap_or(0) == 0,
        Some(_) => leaders_report().unwrap_or_else(has_replica),
        None => has_replica(),
    }
}

/// Returns the failure detector's highest suspicion level (phi) that any peer reports for a node.
fn phi(statuses: &[Option<Value>], node: u32) -> Option<f64> {
    let peers = statuses.iter().flatten().filter_map(|status| status["twins"].as_array());
    let of_node = peers.flatten().filter(|peer| peer["node"] == node);
    of_node.filter_map(|peer| peer["phi"].as_f64()).reduce(f64::max)
}

/// Returns the round-trip time to `node` from its slowest peer. A peer reports one time per engine,
/// and the lowest of these is used for that peer.
fn round_trip_us(statuses: &[Option<Value>], node: u32) -> Option<f64> {
    let of_one = |status: &Value| {
        let peers = status["twins"].as_array()?.iter();
        let peers =
            peers.filter(|peer| number(peer, "node") == Some(node) && peer["linked"] == true);
        peers.filter_map(|peer| peer["round_trip_us"].as_f64()).reduce(f64::min)
    };
    statuses.iter().flatten().filter_map(of_one).reduce(f64::max)
}

/// Copies a probe's result, but counts an answer from a node of another cluster as no answer.
fn reject_foreign(
    probe: &Result<Probe, crate::Error>,
    topology: &Topology,
) -> Result<Probe, crate::Error> {
    match probe {
        Ok(probe) if probe.cluster != topology.cluster => {
            Err(crate::Error::Connect { tried: "a node of another cluster answers".to_owned() })
        }
        probe => probe.clone(),
    }
}

/// Builds the state of each node. `probes` and `statuses` are in the order of the topology's nodes.
fn build_nodes(
    topology: &Topology,
    probes: &[Result<Probe, crate::Error>],
    statuses: &[Option<Value>],
) -> Vec<Node> {
    let answers = topology.nodes.iter().zip(probes).zip(statuses);
    let nodes = answers.map(|((node, probe), status)| Node {
        id: node.id,
        address: node.address.clone(),
        error: probe.as_ref().err().map(describe_error),
        incarnation: text(status.as_ref(), "incarnation"),
        phi: phi(statuses, node.id),
        round_trip_us: round_trip_us(statuses, node.id),
        level_max: status.as_ref().and_then(|status| status["level_max"].as_u64()),
        standing: standing(statuses, node.id),
        epoch: status.as_ref().and_then(epoch),
        keeps: status.iter().flat_map(groups).filter_map(|row| number(row, "group")).collect(),
    });
    nodes.collect()
}

/// Builds the state of each group. `statuses` is in the order of the topology's nodes.
fn build_groups(topology: &Topology, statuses: &[Option<Value>], nodes: &[Node]) -> Vec<Group> {
    // A status has one row for each replica on its node. Pair each row with that node's id.
    let mut rows: Vec<(u32, &Value)> = Vec::new();
    for (node, status) in topology.nodes.iter().zip(statuses) {
        rows.extend(status.iter().flat_map(groups).map(|row| (node.id, row)));
    }
    let mut built = Vec::from_iter((0..=topology.shards).map(|id| Group::new(id, &rows, nodes)));

    // A node that answers, but acknowledges no writes, counts as unavailable.
    for failed in growth::failures(statuses).into_keys() {
        for group in &mut built {
            group.exclude(failed);
        }
    }
    built
}

/// True if a replica's row is that of a follower that knows its leader.
fn follows_a_leader(row: &Value) -> bool {
    row["role"] == "follower" && row["leader"].is_u64()
}

/// True if a replica's row is that of a leader, unless it reports `serves: false`. Older releases
/// omit that field.
fn is_serving_leader(row: &Value) -> bool {
    row["role"] == "leader" && row["serves"] != false
}

/// Returns whether a group's status row names an observer that has not joined the group yet. One
/// whose node is down does not count, because nothing waits for it.
fn lacks_observers(row: &Value, nodes: &[Node]) -> bool {
    let joined = growth::observers(row);
    let is_down = |id: u32| nodes.iter().any(|node| node.id == id && node.error.is_some());
    growth::ids(&row["observers"]).into_iter().any(|id| !joined.contains(&id) && !is_down(id))
}

/// Returns the members in a group's status row, except for the observers, which are the permanently
/// non-voting replicas.
fn members_without_observers(row: &Value) -> Vec<Member> {
    let observers = growth::observers(row);
    let parse = |member: &Value| {
        Some(Member { node: number(member, "node")?, voter: member["standing"] == "voter" })
    };
    let listed = row["members"].as_array().into_iter().flatten().filter_map(parse);
    listed.filter(|member| !observers.contains(&member.node)).collect()
}

/// Returns the rows of a status that describe the node's replicas, one for each group.
fn groups(status: &Value) -> impl Iterator<Item = &Value> {
    status["groups"].as_array().into_iter().flatten()
}

/// Returns a node's membership state. If several statuses report it, the one with the newest
/// topology epoch wins.
fn standing(statuses: &[Option<Value>], node: u32) -> Option<String> {
    let reported = |status: &Value| {
        let rows = status["members"].as_array()?;
        let row = rows.iter().find(|row| number(row, "node") == Some(node))?;
        Some((epoch(status), text(Some(row), "standing")?))
    };

    let reports = statuses.iter().flatten().filter_map(reported);
    let (_, newest) = reports.max_by_key(|(epoch, _)| *epoch)?;
    Some(newest)
}

/// Returns the topology epoch from a node's status.
fn epoch(status: &Value) -> Option<u64> {
    Some(status["nodes_epoch"].as_u64()? + 1)
}

fn text(value: Option<&Value>, key: &str) -> Option<String> {
    Some(String::from(value?[key].as_str()?))
}

fn number(value: &Value, key: &str) -> Option<u32> {
    as_number(&value[key])
}

fn as_number(value: &Value) -> Option<u32> {
    u32::try_from(value.as_u64()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn member(node: u32, standing: &str) -> Value {
        json!({ "node": node, "standing": standing })
    }

    fn row(role: &str, term: u64, members: &[Value]) -> Value {
        json!({ "group": 1, "role": role, "term": term, "commit": 1, "preferred": 1, "members": members })
    }

    fn group(rows: &[(u32, Value)]) -> Group {
        let all = json!({ "groups": [{ "group": 1 }] });
        let probe = |id: u32| Node {
            id,
            address: format!("a:{id}"),
            error: None,
            incarnation: None,
            level_max: None,
            phi: None,
            round_trip_us: None,
            standing: None,
            epoch: None,
            keeps: groups(&all).filter_map(|g| number(g, "group")).collect(),
        };
        let nodes: Vec<Node> = (1..=3).map(probe).collect();
        Group::new(1, &rows.iter().map(|(node, row)| (*node, row)).collect::<Vec<_>>(), &nodes)
    }

    #[test]
    fn a_view_combines_the_statuses_of_all_nodes() {
        let node = |id: u32| crate::Node { id, engines: 1, address: format!("a:{id}") };
        let nodes = vec![node(1), node(2), node(3)];
        let topology = Topology { epoch: 3, cluster: [1; 16], shards: 1, nodes, placement: vec![] };
        let probe = |node: u32, epoch: u64, standing: &str, groups: Vec<Value>| {
            let members = json!([{ "node": 2, "standing": standing }]);
            let status = json!({
                "incarnation": "0a", "nodes_epoch": epoch, "members": members, "groups": groups,
            });
            let status = Some(status.to_string());
            let (cluster, round_trip) = ([1; 16], std::time::Duration::ZERO);
            Ok(Probe { node, cluster, engines: 1, shards: 1, round_trip, status })
        };
        let leads = row("leader", 1, &[member(1, "voter"), member(2, "learner")]);
        let probes = [
            probe(1, 1, "in", vec![leads]),
            probe(2, 2, "drained", vec![]),
            Err(crate::Error::Connect { tried: String::from("nobody") }),
        ];
        let view = View::new(&topology, &probes);
        assert_eq!(
            (view.leaderless(), view.groups_of(2), view.lagging_leaders()),
            (vec![0], vec![1], vec![1])
        );
        assert_eq!(view.nodes[1].standing.as_deref(), Some("drained"), "the newest is believed");
        assert!(view.nodes[2].error.is_some() && view.nodes[0].keeps.contains(&1));
        assert!(!view.is_exact());
    }

    #[test]
    fn the_leader_of_the_highest_term_is_believed() {
        let old = row("leader", 3, &[member(1, "voter"), member(2, "voter")]);
        let new = row("leader", 4, &[member(1, "voter")]);
        let later = row("follower", 9, &[member(7, "voter")]);
        let seen = group(&[(1, old), (2, new), (3, later)]);
        assert_eq!((seen.leader, seen.member_ids(MemberKind::Voters)), (Some(2), vec![1]));
        let unled = group(&[(1, row("follower", 3, &[member(1, "voter")]))]);
        assert_eq!((unled.leader, unled.member_ids(MemberKind::Voters)), (None, vec![1]));
        assert!(!unled.is_placed() && group(&[]).leader.is_none());
    }

    #[test]
    fn a_leader_that_does_not_serve_is_not_counted() {
        let voters =
            [member(1, "voter"), member(2, "voter"), member(7, "voter"), member(8, "voter")];
        let mut cut_off = row("leader", 3, &voters);
        cut_off["serves"] = json!(false);
        let seen = group(&[(1, cut_off.clone())]);
        assert_eq!((seen.leader, seen.state()), (None, State::NoMajority), "two of four answer");
        let three = row("leader", 3, &voters[..3]);
        let mut electing = cut_off;
        electing["members"] = three["members"].clone();
        assert_eq!(group(&[(1, electing)]).state(), State::NoLeader);
        assert_eq!(group(&[(1, three)]).leader, Some(1), "an older version does not say so");
        assert_eq!(group(&[]).state(), State::NoMajority, "nobody tells of it");
    }

    #[test]
    fn a_group_that_lacks_a_replica_is_degraded() {
        let voters = [member(1, "voter"), member(2, "voter"), member(3, "voter")];
        let mut led = row("leader", 3, &voters);
        (led["serves"], led["wanted"]) = (json!(true), json!([1, 2, 3]));
        led["peers"] = json!([{ "node": 2, "there": true }, { "node": 3, "there": true }]);
        assert_eq!(group(&[(1, led.clone())]).state(), State::Settled);
        led["peers"][1]["there"] = json!(false);
        let seen = group(&[(1, led.clone())]);
        assert_eq!((seen.state(), seen.missing), (State::Degraded, vec![3]));
        led["members"] = json!(voters[..2]);
        led["peers"] = json!([{ "node": 2, "there": true }]);
        assert_eq!(group(&[(1, led.clone())]).state(), State::Degraded, "one is to come");
        led["wanted"] = json!([1, 4]);
        assert_eq!(group(&[(1, led)]).state(), State::Moving, "one is to be another");
    }

    #[test]
    fn a_group_whose_leader_cannot_read_a_page_is_degraded_and_its_losses_are_counted() {
        let mut led = row("leader", 3, &[member(1, "voter")]);
        led["pages"] = json!({ "lacking": 1, "messages_lost": 0 });
        let seen = group(&[(1, led.clone())]);
        assert_eq!((seen.state(), seen.lacks_pages()), (State::Degraded, true));
        let before = json!({ "groups": [led] });
        led["pages"] = json!({ "lacking": 0, "messages_lost": 250 });
        assert_eq!(group(&[(1, led.clone())]).state(), State::Settled);
        let statuses = [Some(json!({ "groups": [led] })), Some(before), None];
        assert_eq!(messages_lost(&statuses), [(1, 250)].into());
        assert!(messages_lost(&statuses[1..]).is_empty());
    }

    #[test]
    fn a_nodes_round_trip_is_that_from_its_farthest_peer() {
        let peer =
            |node: u32, us: f64| json!({ "node": node, "linked": true, "round_trip_us": us });
        let far = json!({ "twins": [peer(3, 9e4), peer(3, 8e4), peer(2, 500.0)] });
        let near = json!({ "twins": [peer(3, 700.0)] });
        let statuses = [Some(far), Some(near), None];
        assert_eq!(round_trip_us(&statuses, 3), Some(8e4));
        assert_eq!(round_trip_us(&statuses, 1), None);
    }

    #[test]
    fn a_group_is_placed_once_all_vote_who_should() {
        let voters = [member(1, "voter"), member(2, "voter")];
        assert!(group(&[(1, row("leader", 1, &voters))]).is_placed());
        let learns = [member(1, "voter"), member(2, "learner")];
        assert!(!group(&[(1, row("leader", 1, &learns))]).is_placed());
        let other = [member(2, "voter")];
        assert!(
            !group(&[(2, row("leader", 1, &other))]).is_placed(),
            "it should lead, and is not there"
        );
        let mut reported = row("leader", 1, &voters);
        reported["wanted"] = json!([1, 2, 3]);
        assert!(!group(&[(1, reported.clone())]).is_placed(), "one is missing");
        reported["wanted"] = json!([2, 1]);
        assert!(group(&[(1, reported.clone())]).is_placed());
        reported["changing"] = json!(true);
        assert!(!group(&[(1, reported)]).is_placed());
    }
}
