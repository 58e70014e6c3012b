//! The simulated operator of a run with splits. It doubles the shard count once or twice. In some
//! seeds it also changes cluster settings.
//!
//! The operator ignores replies, so it resends its requests. It sends a split request until the
//! meta shard has recorded the target shard count, and a settings change `ATTEMPTS` times.

mod faults;
mod sizes;

use super::World;
use super::events::Event;
use crate::clients::sends::encode;
use crate::layout::NODES_MAX;
use crate::{Coverage, Failure, Feature, Options};
use engine::ids::ConnId;
use engine::ids::{GroupId, NodeId};
use engine::limits::CACHE_BYTES_MIN;
use engine::shard::Shard;
use engine::shard::state::State;
use engine::time::{Duration, Time};
use std::collections::{BTreeMap, BTreeSet};
use wire::cluster::{Change, Profile};
use wire::layout::Layout;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{ClusterConfigure, ClusterSplit, ShardLayout};
use wire::random::Random;

/// Settings change in 1 seed of this many. Nodes have zones with the same probability.
const SETTINGS_ONE_IN: u32 = 3;
/// Among the seeds with membership changes, 1 in this many makes the last node non-voting.
const OBSERVER_ONE_IN: u64 = 4;
/// The zones of the nodes.
const ZONES: [&str; 5] = ["a", "b", "c", "a", "b"];
/// The number of times that a settings change is sent. Retries are needed because the meta shard's
/// leader answers `busy` while it reviews a change.
const ATTEMPTS: u32 = 4;

pub(super) struct Growth {
    rng: Random,
    /// A fault is injected in 1 of this many steps of a split.
    faults_one_in: u32,
    /// The earliest time at which the operator next asks to double the shard count.
    split_at: Time,
    /// True if the operator asks for the final shard count at once, instead of one doubling at a
    /// time.
    is_one_request: bool,
    pub(super) changes_settings: bool,
    has_zones: bool,
    has_observer: bool,
    /// True if the nodes announce their memory, and the operator may choose automatic sizes.
    has_sizes: bool,
    /// True if each shard grows to five replicas before the split, provided that there are spare
    /// nodes.
    wants_five_replicas: bool,
    /// The change that is being sent, and its remaining attempts.
    change: Option<(Change, u32)>,
    /// The time at which the last announcement of a split reaches a client, by connection index and
    /// generation.
    announced_at: BTreeMap<(u32, u32), Time>,
}

impl Growth {
    pub(super) fn new(options: &Options) -> Growth {
        let mut rng = Random::new(options.seed ^ 0x7370_6c69_7473_0000);
        let mut one_in = |seeds| options.has(Feature::Splits) && rng.u32(..seeds) == 0;
        let (changes_settings, has_zones) = (one_in(SETTINGS_ONE_IN), one_in(SETTINGS_ONE_IN));
        let has_observer =
            options.has(Feature::Splits) && options.seed.is_multiple_of(OBSERVER_ONE_IN);
        Growth {
            faults_one_in: [3, 6, 12, 50][rng.usize(..4)],
            split_at: Time(0) + Duration::from_millis(rng.u64(1_000..3_500)),
            is_one_request: rng.bool(),
            changes_settings,
            has_zones,
            has_observer,
            has_sizes: changes_settings && !options.has(Feature::Tight),
            wants_five_replicas: changes_settings && !has_observer,
            change: None,
            announced_at: BTreeMap::new(),
            rng,
        }
    }

    /// The profile that a node announces, with its zone and whether it may vote.
    pub(super) fn profile(&self, node: u32) -> Profile {
        let zone = if self.has_zones { ZONES[node as usize] } else { "" };
        let is_voting = self.votes(NodeId(node + 1));
        let memory_bytes = if self.has_sizes { sizes::memory_of(NodeId(node + 1)) } else { 0 };
        Profile { zone: zone.into(), is_voting, memory_bytes, ..Profile::plain(1) }
    }

    /// True if a node may have voting replicas.
    pub(super) fn votes(&self, node: NodeId) -> bool {
        !self.has_observer || node.0 < NODES_MAX
    }
}

/// True if one of the frames in `bytes` is a layout in which a shard has split.
fn announces_split(mut bytes: &[u8]) -> bool {
    while let Ok(Some(frame)) = wire::split(bytes, FRAME_BYTES_MAX) {
        if frame.header.kind == ShardLayout::KIND
            && let Ok(it) = ShardLayout::decode(frame.body)
            && it.layout().is_some_and(|layout| layout.count() > it.birth)
        {
            return true;
        }
        bytes = &bytes[frame.used..];
    }
    false
}

impl World {
    /// Draws the delay of replies on a client's connection. Replies may overtake each other, but
    /// not the announcement of a split: the protocol relies on TCP to deliver that before the
    /// replies that depend on it.
    pub(super) fn reply_delay(
        &mut self,
        ConnId { index, generation }: ConnId,
        bytes: &[u8],
    ) -> Duration {
        let (drawn, conn) = (self.now + self.delay(), (index, generation));
        let arrival = self.growth.announced_at.get(&conn).map_or(drawn, |at| drawn.max(*at));
        if self.options.has(Feature::Splits) && announces_split(bytes) {
            self.growth.announced_at.insert(conn, arrival);
        }
        arrival.since(self.now)
    }

    /// Sends the simulated operator's next requests to split shards or change settings.
    pub(super) fn grow(&mut self) {
        let is_faulty = self.is_faulty();
        let known = self.newest_nodes().map(|it| (it.layout().count(), it.target_shards()));
        let (count, target) = known.unwrap_or((0, self.layout.shards));
        if target < self.layout.target || is_faulty {
            let next = Duration::from_millis(self.growth.rng.u64(20..80));
            self.schedule(next, Event::Grow);
        }
        if is_faulty && self.raise_replicas() {
            return;
        }
        let growth = &mut self.growth;
        if count > 0 && count < target {
            growth.split_at = self.now + Duration::from_millis(growth.rng.u64(..1_500));
        } else if target < self.layout.target && self.now >= growth.split_at {
            let shards = if growth.is_one_request { self.layout.target } else { 2 * target };
            self.ask_meta_leader(ClusterSplit { shards });
        }
        if self.growth.changes_settings && is_faulty {
            self.change_settings();
        }
    }

    /// Adds the spare nodes, and then requests five replicas per shard. Returns false if there is
    /// nothing to do.
    fn raise_replicas(&mut self) -> bool {
        let has_five = self.newest_nodes().is_some_and(|it| it.settings().replicas == NODES_MAX);
        self.growth.wants_five_replicas &= self.conditions.members_change && !has_five;
        if !self.growth.wants_five_replicas {
            return false;
        }
        match self.all().find(|id| self.voting_nodes().all(|node| node.0 != id + 1)) {
            Some(spare) => self.operate(spare),
            None => {
                let changes = &Change::encode_all(&[Change::Replicas(NODES_MAX.into())]);
                self.ask_meta_leader(ClusterConfigure { changes });
            }
        }
        true
    }

    fn change_settings(&mut self) {
        if self.growth.rng.u32(..16) == 0 {
            self.growth.change = Some((self.draw_change(), ATTEMPTS));
        }
        let Some((change, attempts)) = self.growth.change.take() else { return };
        let changes = &Change::encode_all(std::slice::from_ref(&change));
        self.ask_meta_leader(ClusterConfigure { changes });
        self.growth.change = (attempts > 1).then(|| (change, attempts - 1));
    }

    /// Draws a random change of settings. Any limit that it sets is too high for the workload to
    /// reach.
    fn draw_change(&mut self) -> Change {
        // The replica count changes between 3 and `other_replicas`, which is normally 1. Use 5
        // instead if this run can lose disks or has a wrong wall clock, because a shard with one
        // replica tolerates neither fault.
        let needs_majority = self.conditions.members_change || self.has_wall_clock_jumps();
        let has_sizes = self.growth.has_sizes;
        let (other_replicas, rng) = (if needs_majority { 5 } else { 1 }, &mut self.growth.rng);
        match rng.u32(..8) {
            // The budgets of a tight run and of the Redis port are sized for their data.
            0..2 if self.host.is_some() => Change::Replicas(3),
            0 | 2 if has_sizes && rng.u32(..4) > 0 => Change::CacheAutomatic,
            0..2 => {
                Change::CacheTotal(CACHE_BYTES_MIN * u64::from(self.layout.target * rng.u32(1..4)))
            }
            2 => Change::WaitersMax(rng.u64(1_000..2_000)),
            3 => Change::LeaderZone(["", "a", "c"][rng.usize(..3)].into()),
            4 => Change::Replicas(3),
            _ => Change::Replicas(other_replicas),
        }
    }

    /// Sends a request to the meta shard's leader, if it has one, and does not wait for the reply.
    pub(super) fn ask_meta_leader<'a>(&mut self, request: impl Into<wire::Request<'a>>) {
        if let Some(leader) = self.leading_engine(GroupId::META) {
            self.send_as_operator(leader.node, encode(0, 1, &request.into()));
        }
    }

    /// Describes any splits or setting changes that have not finished yet.
    pub(super) fn growth_left(&self) -> Option<String> {
        let (meta, goal) = (self.newest_nodes()?, Layout::even(self.layout.target));
        if meta.layout() != goal {
            let (layout, target) = (meta.layout(), meta.target_shards());
            return Some(format!("the meta shard has {layout:?} and the target {target}"));
        }
        if let Some((shard, phase)) = self.invariants.splits.unfinished() {
            return Some(format!("shard {shard} is {phase:?}"));
        }
        let version = meta.settings().version;
        let lags = |shard: &Shard| matches!(shard.state(), State::Data(it) if it.settings_version() != version);
        let group = self.groups().find(|group| self.replicas(*group).any(|(_, it)| lags(it)))?;
        Some(format!("group {group} lacks version {version} of the settings"))
    }

    /// At the end of a run with splits, verifies each replica's state and each shard's spread over
    /// zones. Adds the cases that the splits covered to `cells`.
    pub(super) fn check_splits(&self, cells: &mut Coverage) -> Result<(), Failure> {
        let Some(meta) = self.newest_nodes().filter(|_| self.options.has(Feature::Splits)) else {
            return Ok(());
        };
        for group in self.groups().skip(1) {
            self.replicas(group).for_each(|(_, shard)| shard.state().verify());
            self.check_zones(group).map_err(Failure::Safety)?;
        }
        if meta.capacity().is_automatic {
            sizes::check(meta).map_err(Failure::Safety)?;
            cells.add("cache", "of automatic size");
        }
        cells.join(&self.invariants.splits.cells);
        let seen = self.invariants.models.iter().flat_map(|model| &model.split_cells);
        seen.for_each(|(what, how)| cells.add(what, how));
        cells.add("replicas", &meta.settings().replicas.to_string());
        let has_zones = self.growth.has_zones;
        cells.add("nodes", if has_zones { "in zones" } else { "without zones" });
        cells.add("nodes", if self.layout.engines > 1 { "several engines" } else { "one engine" });
        if meta.members().any(|node| !self.growth.votes(node)) {
            cells.add("nodes", "a non-voting one");
        }
        Ok(())
    }

    /// The nodes that are not drained, and may have voting replicas.
    pub(super) fn voting_nodes(&self) -> impl Iterator<Item = NodeId> {
        let members = self.newest_nodes().into_iter().flat_map(|meta| meta.members());
        members.filter(|node| self.growth.votes(*node))
    }

    /// True if zones are enabled and the voting nodes span exactly three zones.
    pub(super) fn has_three_zones(&self) -> bool {
        let zones = self.voting_nodes().map(|node| ZONES[node.0 as usize - 1]);
        self.growth.has_zones && BTreeSet::from_iter(zones).len() == 3
    }

    /// Checks that a shard's voters are spread over as many zones as possible.
    fn check_zones(&self, group: GroupId) -> Result<(), String> {
        let zone = |node: NodeId| ZONES[node.0 as usize - 1];
        let voters =
            self.invariants.members(group).into_iter().flat_map(|members| members.voters());
        let voters = Vec::from_iter(voters.map(|member| zone(member.node)));
        let (used, all) =
            (BTreeSet::from_iter(&voters), BTreeSet::from_iter(self.voting_nodes().map(zone)));
        hold!(
            !self.growth.has_zones || used.len() == voters.len().min(all.len()),
            "group {group} has voters in {voters:?}, and there are nodes in {all:?}"
        );
        Ok(())
    }
}
