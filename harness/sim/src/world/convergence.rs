//! The checks at the end of a run: the cluster has converged, and nothing is left over.

use super::World;
use crate::Failure;
use crate::checkers::heartbeats::serves;
use crate::layout::{EngineId, INITIAL_MEMBERS};
use crate::model::Model;
use crate::workload::names::is_modelled;
use engine::engine::Engine;
use engine::entry::kind;
use engine::ids::{GroupId, NodeId};
use engine::level::Level;
use engine::limits::SNAPSHOT_IDLE_MS_MAX;
use engine::machine::SharedTable;
use engine::machine::meta::Meta;
use engine::raft::{Configuration, Suffrage};
use engine::shard::Shard;
use engine::time::Duration;

/// The interval between checks for overdue work.
const CHECK_EVERY: Duration = Duration::from_millis(10);
/// An abandoned shard must have forgotten its clients after this many ticks, which are
/// `FORGETTING_STEP` apart.
const FORGETTING_TICKS: u32 = 100;
const FORGETTING_STEP: Duration = Duration::from_secs(24 * 3_600);

impl World {
    pub(super) fn has_converged(&self) -> bool {
        self.unfinished_work().next().is_none()
            && self.page_left().is_none()
            && self.growth_left().is_none()
            && !self.subscriber_waits()
            && self.unanswered_fuzz().is_none()
            && self.invariants.models.iter().all(Model::is_quiescent)
            && self.invariants.outbox.is_delivered()
            && self.groups().all(|group| self.is_whole(group) && self.is_balanced(group))
            && self.engines().all(|(_, engine)| engine.damaged().is_empty())
            && self.outdated_engine().is_none()
            && self.newest_nodes().is_none_or(|meta| meta.rebalanced().is_none())
            && self.unrepaired_rot().is_none()
    }

    /// Describes an engine with an outdated member list, layout or leader, if any. An engine learns
    /// about groups that it does not host from the other engines of its node.
    fn outdated_engine(&self) -> Option<String> {
        let nodes = self.newest_nodes()?;
        let leads = |group| self.replicas(group).find(|(_, shard)| shard.raft().is_leader());
        let leader = |group| Some(NodeId(leads(group)?.0 + 1));
        let mut members =
            self.engines().filter(|(at, _)| nodes.node(NodeId(at.node + 1)).is_some());
        members.find_map(|(EngineId { node, engine }, it)| {
            let who = format!("engine {engine} of node {} does not know", node + 1);
            if it.nodes().epoch() != nodes.epoch() {
                return Some(format!("{who} the cluster's nodes"));
            }
            if it.layout() != nodes.layout() {
                return Some(format!("{who} the layout"));
            }
            let unknown = self.groups().find(|group| it.leader_of(*group) != leader(*group))?;
            Some(format!("{who} who leads group {unknown}"))
        })
    }

    /// Every Raft group that exists according to the committed splits.
    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        (0..=self.invariants.splits.layout.count()).map(GroupId)
    }

    /// True if a Raft group has converged: its members are on the nodes that the meta shard
    /// assigns, all its replicas are up and have applied the same index, and no other node has a
    /// replica of it.
    fn is_whole(&self, group: GroupId) -> bool {
        let Some(members) = self.invariants.members(group) else { return false };
        let all = members.members();
        let replicas: Vec<&Shard> = self.replicas(group).map(|(_, shard)| shard).collect();
        let first = replicas.first().map(|shard| shard.applied());
        let node_count = self.newest_nodes().map_or(0, |nodes| nodes.members().count());
        let voting = self.voting_nodes().count();
        let observers = if group == GroupId::META { 0 } else { node_count - voting };
        let leader = replicas.iter().find(|shard| shard.raft().is_leader());
        members.voters().count() == self.voters_of(group, voting)
            && all.len() == members.voters().count() + observers
            && leader.is_some_and(|leader| leader.is_placed())
            && all.iter().all(|it| (it.suffrage == Suffrage::Voter) == self.growth.votes(it.node))
            && replicas.len() == all.len()
            && replicas.iter().all(|shard| shard.state().level() == Level::NEWEST)
            && replicas.iter().all(|shard| {
                *shard.raft().configuration() == *members && Some(shard.applied()) == first
            })
            && self.replicas(group).all(|(id, shard)| is_member(members, id, shard))
    }

    /// The number of voters in a group's committed configuration.
    pub(super) fn voters(&self, group: GroupId) -> u64 {
        self.invariants.members(group).map_or(0, |members| members.voters().count() as u64)
    }

    /// The newest meta state that any running engine has.
    pub(super) fn newest_nodes(&self) -> Option<&Meta> {
        self.engines().map(|(_, engine)| engine.nodes()).max_by_key(|nodes| nodes.epoch())
    }

    /// The running replicas of a group, each with its node.
    pub(super) fn replicas(&self, group: GroupId) -> impl Iterator<Item = (u32, &Shard)> {
        self.all().filter_map(move |id| {
            let engine = self.engine(self.layout.engine_for(id, group))?;
            let shard = engine.shards().iter().find(|shard| shard.group() == group)?;
            Some((id, shard))
        })
    }

    /// The engine that leads a group in the highest term, if any leads it.
    pub(super) fn leading_engine(&self, group: GroupId) -> Option<EngineId> {
        let leaders = self.replicas(group).filter(|(_, shard)| shard.raft().is_leader());
        let (node, _) = leaders.max_by_key(|(_, shard)| shard.raft().term())?;
        Some(self.layout.engine_for(node, group))
    }

    /// True if the newest meta state lists the node with this index.
    pub(super) fn is_member(&self, node: u32) -> bool {
        self.newest_nodes().is_some_and(|meta| meta.node(NodeId(node + 1)).is_some())
    }

    /// True if a group is led by its preferred node. If that node is not a voter, any leader is
    /// accepted.
    pub(super) fn is_balanced(&self, group: GroupId) -> bool {
        let voters = self.invariants.members(group).into_iter().flat_map(Configuration::voters);
        let voters: Vec<NodeId> = voters.map(|member| member.node).collect();
        self.replicas(group).all(|(_, shard)| {
            let (leader, preferred) = (shard.raft().leader(), shard.preferred());
            leader == Some(preferred) || leader.is_some() && !voters.contains(&preferred)
        })
    }

    pub(super) fn describe_divergence(&self) -> String {
        let outdated_engine =
            self.outdated_engine().map(|what| format!("{what}; ")).unwrap_or_default();
        let growth = self.growth_left().map(|what| format!("{what}; ")).unwrap_or_default();
        let mut text = growth + &outdated_engine;
        text.extend(self.unfinished_work().map(|what| format!("{what}; ")));
        if let Some(request) = self.unanswered_fuzz() {
            text.push_str(&format!("\n  request {request} of the fuzzer is not answered"));
        }
        text.push_str(&self.invariants.outbox.undelivered());

        text.extend(self.page_left());
        text.extend(self.unrepaired_rot());

        for group in self.groups() {
            text.push_str(&format!("\n  group {group}: {:?}", self.invariants.members(group)));
        }
        for id in self.all().filter(|id| !self.is_up(*id)) {
            text.push_str(&format!("\n  node {} is down", id + 1));
        }
        for (at, engine) in self.engines() {
            let (id, nodes) = (at.node as usize, engine.nodes());
            let known = self.groups().map(|group| engine.leader_of(group).map_or(0, |it| it.0));
            text.push_str(&format!(
                "\n  node {}, engine {}: build of level {}, nodes of epoch {} at level {}, leaders {:?}",
                id + 1,
                at.engine,
                self.nodes[id].build.level,
                nodes.epoch(),
                nodes.level(),
                known.collect::<Vec<_>>()
            ));
            for shard in engine.shards() {
                let (group, level) = (shard.group(), shard.state().level());
                text.push_str(&format!(", group {group} at {level}"));
            }
            let status = engine.status(self.clocks[id].read(self.now));
            text.push_str(&format!(", {:?}", status.health));
            text.push_str(&format!(", {:?}, damaged: {:?}", status.wal, engine.damaged()));
            for group in status.groups {
                text.push_str(&format!("\n  node {} {group:?}", id + 1));
            }
        }
        text
    }

    /// Checks that the modelled clients have left no lock, waiter or message.
    pub(super) fn check_empty(&self) -> Result<(), Failure> {
        for model in &self.invariants.models {
            let left = model.shadow().holdings(is_modelled);
            let things =
                [left.locks, left.lock_waiters, left.messages_ready, left.messages_in_flight];
            // Two kinds of leftovers are allowed: the fuzzer's messages, which nobody consumes, and
            // locks that store a value.
            if things != [model.values.len() as u64, 0, model.messages.len() as u64, 0] {
                return Err(Failure::Safety(format!("something is left: {left:?}")));
            }
        }
        Ok(())
    }

    /// Checks that no shard would keep a session, a lease or an idempotency record forever, if all
    /// clients vanished.
    pub(super) fn check_forgetting(&self) -> Result<(), Failure> {
        for model in &self.invariants.models {
            let mut machine = model.topics.copy_of_shadow();
            for _ in 0..FORGETTING_TICKS {
                let later = machine.clock() + FORGETTING_STEP;
                machine.apply(later, kind::TICK, &[], &mut Vec::new());
            }
            machine.verify();

            let tables = [SharedTable::RecentSessions, SharedTable::Leases, SharedTable::Records];
            if let Some(table) = tables.into_iter().find(|it| machine.fill_of(*it).used > 0) {
                let shard = model.range.shard;
                return Err(Failure::Safety(format!("shard {shard} never empties {table:?}")));
            }
        }
        Ok(())
    }

    /// Periodically updates each shard's unavailable time, and checks that nothing is overdue.
    pub(super) fn poll_overdue(&mut self) -> Result<(), Failure> {
        let passed = self.now.since(self.checked_at);
        if passed < CHECK_EVERY {
            return Ok(());
        }
        self.checked_at = self.now;
        let mut calm = !self.is_faulty();
        for shard in 0..self.invariants.splits.layout.count() {
            let (at, available) = (shard as usize, self.is_available(GroupId::of_shard(shard)));
            let was_available = std::mem::replace(&mut self.available[at], available);
            if !(available && was_available) {
                self.invariants.models[at].unavailable += passed;
                calm = false;
            }
            if available {
                let lost = self.clock_lost(shard);
                self.invariants.models[at].unavailable += lost;
            }
        }
        if calm {
            self.invariants.deadlocks.on_calm(passed).map_err(Failure::Liveness)?;
        }
        self.each_workload(|workload, world| workload.poll(world))?;
        self.check_overdue()
    }

    /// Records the leader's reading of the shard's clock. Returns how far that clock has moved
    /// backwards since the last call, up to 10 s.
    ///
    /// The clock can move backwards when the leader changes. A restarted replica resumes the clock
    /// from its last log entry, and an idle leader writes an entry only every 10 s.
    fn clock_lost(&mut self, shard: u32) -> Duration {
        let replicas = self.replicas(GroupId::of_shard(shard));
        let leaders = replicas.filter(|(_, it)| it.raft().is_leader());
        let (id, leader) = leaders.max_by_key(|(_, it)| it.raft().term()).expect("one leads");
        let clock = leader.clock(self.clocks[id as usize].read(self.now));
        let before = std::mem::replace(&mut self.leaders_clocks[shard as usize], clock);
        before.since(clock).min(Duration::from_secs(10))
    }

    pub(super) fn check_overdue(&self) -> Result<(), Failure> {
        for (model, shard) in self.invariants.models.iter().zip(0..) {
            let late = model.check_overdue(self.now);
            late.map_err(|why| Failure::Safety(format!("shard {shard}, late: {why}")))?;
        }
        Ok(())
    }

    /// True if a group can commit: its leader has committed in its term, and is connected to a
    /// majority that has all committed entries. A lagging follower does not count:
    ///
    /// 1. Node 2 leads, and commits 3,000 entries with node 3. Node 1 was down, and has 900 of
    ///    them.
    /// 2. Node 3 is cut off. Node 1 answers node 2, but nothing commits until node 1 has caught up.
    ///
    /// Nor does a follower whose WAL is full, because it accepts no entries until a snapshot frees
    /// space. Nor does a sick one that the leader has left behind. If the other follower lags, the
    /// leader turns to the sick one again only when that lag has lasted for seconds.
    pub(super) fn is_available(&self, group: GroupId) -> bool {
        let Some(members) = self.invariants.members(group) else { return false };
        let runs = |id: u32| {
            let is_paused = self.now < self.slot(self.layout.engine_for(id, group)).paused_until;
            !is_paused && !self.nodes[id as usize].sickness.applies(self.now)
        };
        let meet =
            |a: u32, b: u32| !self.blocked.contains(&(a, b)) && !self.blocked.contains(&(b, a));
        let newest = self.replicas(group).map(|(_, shard)| shard.raft().term()).max();
        self.replicas(group).any(|(id, shard)| {
            let is_paused = group.shard().is_some_and(|it| self.invariants.splits.is_paused(it));
            let leads = shard.raft().confirmed_at().is_some() && serves(shard) && !is_paused;
            let newest = Some(shard.raft().term()) == newest;
            let has_all = |other: u32| {
                let progress = shard.raft().progress().iter();
                let mut progress = progress.filter(|it| it.left_behind.is_none());
                progress.any(|it| it.node.0 == other + 1 && it.matched >= shard.raft().commit())
            };
            let takes = |id: u32, what: fn(&Engine) -> bool| {
                self.engine(self.layout.engine_for(id, group)).is_some_and(what)
            };
            let follows =
                |other: u32| has_all(other) && takes(other, Engine::accepts_client_entries);
            let meets = |other: u32| other == id || meet(id, other) && follows(other);
            let majority_of = |members: &Configuration| {
                let voters = self.replicas(group).filter(|(other, shard)| {
                    runs(*other) && is_voter(members, *other, shard) && meets(*other)
                });
                voters.count() >= members.majority()
            };
            // Require a majority in both the committed configuration and the leader's newest one.
            // The leader uses a membership change as soon as it appends it, but the change may
            // never be committed, so either configuration may be the one that counts.
            let majorities = majority_of(members) && majority_of(shard.raft().configuration());
            // Require room in the leader's WAL. If uncommitted entries fill it, the engine cannot
            // append the entries that expire sessions and leases, in any group that it leads.
            let takes = takes(id, Engine::accepts_internal_entries);
            // A group is unavailable during a leadership transfer, because its leader proposes
            // nothing.
            let is_transferring = shard.raft().is_transferring();
            leads && newest && runs(id) && majorities && takes && !is_transferring
        })
    }

    /// Checks that no unused snapshot stays in memory.
    pub(super) fn check_memory(&mut self) -> Result<(), Failure> {
        let kept = |world: &World| {
            let shards = world.groups().flat_map(|group| world.replicas(group));
            let kept = shards.filter(|(_, shard)| shard.snapshot_bytes() > 0);
            kept.map(|(id, shard)| (id + 1, shard.group())).next()
        };
        if kept(self).is_some() {
            // Wait for idle snapshots to be freed. Twice the idle timeout is enough even on the
            // slowest clock.
            self.until(self.now + Duration::from_millis(2 * SNAPSHOT_IDLE_MS_MAX))?;
        }
        match kept(self) {
            None => Ok(()),
            Some((node, group)) => {
                let what = format!("group {group}: node {node} keeps a snapshot that nobody takes");
                Err(Failure::Liveness(what))
            }
        }
    }

    /// Checks that the converged replicas of each group have identical snapshots.
    pub(super) fn compare_states(&self) -> Result<(), Failure> {
        for group in self.groups() {
            let mut first: Option<(u32, Vec<u8>)> = None;
            for (id, shard) in self.replicas(group) {
                let mut bytes = Vec::new();
                shard.state().snapshot(&mut bytes);
                if let Some(model) =
                    group.shard().map(|shard| &self.invariants.models[shard as usize])
                {
                    model.compare_shadow(shard, &bytes).map_err(Failure::Safety)?;
                }
                let (other, known) = first.get_or_insert_with(|| (id, bytes.clone()));
                if *known != bytes {
                    let (a, b) = (*other + 1, id + 1);
                    let what = format!("group {group}: nodes {a} and {b} differ at equal index");
                    return Err(Failure::Safety(what));
                }
            }
        }
        Ok(())
    }

    /// The number of voters that a group has after convergence.
    pub(super) fn voters_of(&self, group: GroupId, node_count: usize) -> usize {
        match (group, node_count, self.newest_nodes().map_or(0, |it| it.settings().replicas)) {
            (GroupId::META, 9.., _) => 7,
            (GroupId::META, 5.., _) => 5,
            // With four nodes in three zones, the meta shard keeps 3 voters. A fourth would put
            // half of the voters in one zone.
            (GroupId::META, 4, _) if self.has_three_zones() => 3,
            (GroupId::META, _, ..=INITIAL_MEMBERS) | (.., 0) => {
                node_count.min(INITIAL_MEMBERS as usize)
            }
            (.., replicas) => node_count.min(replicas as usize),
        }
    }
}

fn is_voter(members: &Configuration, id: u32, shard: &Shard) -> bool {
    members.is_voter(NodeId(id + 1), shard.raft().incarnation())
}

/// True if a replica has the incarnation that the configuration lists for its node.
pub(super) fn is_member(members: &Configuration, id: u32, shard: &Shard) -> bool {
    let member = members.member(NodeId(id + 1));
    member.is_some_and(|member| member.incarnation == shard.raft().incarnation())
}
