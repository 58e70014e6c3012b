//! Changes of the settings and of the number of shards, and the reasons to refuse them.
//!
//! The checks here need only the replicated state. The leader runs them before it proposes a
//! change, to explain a refusal, and each replica runs them again when it applies the change.

use super::{Capacity, Leadership, Meta, MetaChange, RespLayout};
use crate::ids::NodeId;
use crate::level::Level;
use crate::limits::{CACHE_BYTES_MAX, CACHE_BYTES_MIN, CACHE_MEMORY_PERCENT_MAX};
use crate::limits::{LOCKS_SETTING_MAX, QUEUES_SETTING_MAX, WAITERS_SETTING_MAX};
use crate::placement::{self, Replicas};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use wire::Code;
use wire::cluster::{Change, REPLICAS, Settings, check_zone};
use wire::layout::{Layout, SHARDS_MAX};

/// The reason why a change to the cluster is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// The error code.
    pub code: Code,
    /// A message for the operator, with the cause and the remedy.
    pub text: String,
}

/// The result of a valid change of the settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Configured {
    /// The new settings. Their version number has not been incremented yet.
    pub settings: Settings,
    /// The replica placement under the new settings.
    pub placement: Vec<Replicas>,
    /// The new state of the Redis databases' layout.
    pub resp_layout: RespLayout,
    /// The operator's new choices of leaders.
    pub leadership: Leadership,
    /// The operator's new choices on room.
    pub capacity: Capacity,
}

impl Refusal {
    /// Creates a refusal with this error code and message.
    pub fn new(code: Code, text: String) -> Refusal {
        Refusal { code, text }
    }
}

impl Meta {
    /// Checks that no shard split is in progress. `what` names the refused operation in the error
    /// message.
    ///
    /// # Errors
    /// [`Code::ChangeInProgress`] if shards are splitting.
    pub fn check_not_splitting(&self, what: &str) -> Result<(), Refusal> {
        if self.splitting().is_none() {
            return Ok(());
        }

        let count = self.layout().count();
        let target = self.target_shards();
        let advice = if self.is_split_paused() {
            "Continue it with tercet cluster split --resume".into()
        } else {
            format!("Follow it with tercet cluster split --shards {target}")
        };

        let text = format!(
            "{what} must wait for the split to {target} shards, which has reached {count}. {advice}"
        );
        Err(Refusal::new(Code::ChangeInProgress, text))
    }

    /// Refuses to drain `node` while its replacement is not ready. A new node cannot take replicas
    /// until it has announced its `Profile`. If there is such a node, and the other voting nodes
    /// are too few for some shard's replicas, draining now would leave that shard with fewer
    /// replicas. Only the leader checks this.
    ///
    /// # Errors
    /// [`Code::Busy`].
    pub fn check_drain(&self, node: NodeId) -> Result<(), Refusal> {
        let candidates = self.candidates();
        let others = candidates.iter().filter(|(id, profile)| *id != node && profile.is_voting);
        let remaining = others.count();
        let shrinks = self.placement().unwrap_or(&[]).iter().any(|it| it.nodes.len() > remaining);
        if !shrinks {
            return Ok(());
        }

        let Some(new) = self.members().find(|it| self.profile(*it).is_none()) else {
            return Ok(());
        };

        let text = format!(
            "node {new} is still being added, and is to take over from node {node}. Start it, or remove it first"
        );
        Err(Refusal::new(Code::Busy, text))
    }

    /// Validates a new target number of shards. Returns false if it equals the current target.
    ///
    /// # Errors
    /// The reason why the cluster cannot split to this number now.
    pub fn check_split(&self, shards: u32) -> Result<bool, Refusal> {
        // A split is refused until the cluster has recorded its settings and placement.
        self.placement_or_busy()?;

        let current_target = self.target_shards();
        if shards == current_target {
            return Ok(false);
        }

        self.check_not_splitting("another split")?;
        self.check_not_converting()?;

        // The final layout has `shards` shards, of which 0 have been split further.
        let final_layout = Layout::new(shards, 0);
        let is_reachable = final_layout.is_some_and(|it| self.layout().leads_to(it));
        if !is_reachable {
            let text = format!(
                "{current_target} shards cannot become {shards}: a split doubles the count, once or several times ({}, {}, ..., at most {SHARDS_MAX}), and shards never merge. For another multiple, restore a backup with tercetd restore --shards",
                2 * current_target,
                4 * current_target
            );
            return Err(Refusal::new(Code::SettingInvalid, text));
        }

        // Refuse a split that takes each shard's cache below the minimum, unless it is below
        // already.
        let has_enough_cache =
            |shards: u32| self.settings.cache_total_bytes / u64::from(shards) >= CACHE_BYTES_MIN;
        if has_enough_cache(current_target) && !has_enough_cache(shards) {
            let text = format!(
                "{shards} shards would each have less than 1 MiB of cache. Raise cache-total to at least {shards}MiB first"
            );
            return Err(Refusal::new(Code::SettingInvalid, text));
        }

        // A node without a profile cannot be given replicas yet.
        if let Some(node) = self.members().find(|node| self.profile(*node).is_none()) {
            let text = format!("node {node} is still being added. Start it, or remove it");
            return Err(Refusal::new(Code::ChangeInProgress, text));
        }

        Ok(true)
    }

    /// Validates the encoded changes of a `ClusterConfigure`, and computes their result.
    ///
    /// # Errors
    /// The reason why one of the changes is refused. None of them is made then.
    pub fn check_configure(&self, changes: &[u8]) -> Result<Configured, Refusal> {
        let old_placement = self.placement_or_busy()?;
        let changes = Change::decode_all(changes).map_err(|_| {
            Refusal::new(Code::BadMessage, "a setting is malformed, or unknown to this node".into())
        })?;

        // Apply the changes to copies. Each concerns the Redis layout, the leaders, room or a
        // setting.
        let old = &self.settings;
        let mut new = self.settings.clone();
        let mut resp_layout = self.resp_layout.clone();
        let mut leadership = self.leadership.clone();
        let mut capacity = self.capacity.clone();
        for change in &changes {
            let is_layout_change = self.change_resp_layout(&mut resp_layout, change)?;
            let is_leader_change = self.change_leadership(&mut leadership, change)?;
            let is_capacity_change = self.change_capacity(&mut capacity, change)?;
            if !is_layout_change && !is_leader_change && !is_capacity_change {
                set(&mut new, change, self.target_shards().into())
                    .map_err(|text| Refusal::new(Code::SettingInvalid, text))?;
            }
        }
        assert_eq!(new.version, old.version, "only applying a change sets the version");

        // Only two settings affect the placement.
        let mut placement = old_placement.to_vec();
        if new.replicas != old.replicas || new.leader_zone != old.leader_zone {
            self.check_not_splitting("a change of replicas or leader-zone")?;
            self.check_zones(&new)?;
            placement = placement::rebalance(old_placement, &self.candidates(), &new);
        }

        self.check_totals(&new, &capacity)?;
        let configured = Configured { settings: new, placement, resp_layout, leadership, capacity };
        self.check_cache(old_placement, &configured)?;
        Ok(configured)
    }

    /// Applies a `ClusterSplit`.
    pub(super) fn split(&mut self, shards: u32) -> Result<MetaChange, Code> {
        let is_new = self.check_split(shards).map_err(|refusal| refusal.code)?;
        let Some(growth) = self.growth.as_mut().filter(|_| is_new) else {
            return Ok(MetaChange::None);
        };

        assert_eq!(growth.layout.count(), growth.target, "the previous splits have ended");
        assert!(shards > growth.target, "shards never merge");

        let mut placement = growth.placement.to_vec();
        placement::inherit(&mut placement, shards);
        growth.target = shards;
        growth.placement = placement.into();
        Ok(MetaChange::Made)
    }

    /// Applies a `ClusterConfigure`.
    pub(super) fn configure(&mut self, changes: &[u8]) -> Result<MetaChange, Code> {
        let Configured { settings, placement, resp_layout, leadership, capacity } =
            self.check_configure(changes).map_err(|refusal| refusal.code)?;

        // The choices of leaders and on room are no settings, which each shard logs.
        let has_new_choices = leadership != self.leadership || capacity != self.capacity;
        self.leadership = leadership;
        self.capacity = capacity;

        let is_new = settings != self.settings || resp_layout != self.resp_layout;
        let Some(growth) = self.growth.as_mut().filter(|_| is_new) else {
            return Ok(if has_new_choices { MetaChange::Made } else { MetaChange::None });
        };

        assert_eq!(placement.len(), growth.placement.len(), "no setting adds or removes a group");
        growth.placement = placement.into();
        self.settings = Settings { version: self.epoch + 1, ..settings };
        self.resp_layout = resp_layout;
        Ok(MetaChange::Made)
    }

    fn placement_or_busy(&self) -> Result<&[Replicas], Refusal> {
        let text = "the cluster is still recording its settings. Try again";
        self.placement().ok_or_else(|| Refusal::new(Code::Busy, text.into()))
    }

    /// Checks new settings against the nodes and their zones. A higher replication factor needs a
    /// voting node for each replica, and no zone may get a majority of the replicas. A lower factor
    /// is always allowed.
    fn check_zones(&self, new: &Settings) -> Result<(), Refusal> {
        let nodes = self.candidates();
        let wanted = new.replicas as usize;
        let voting = || nodes.iter().filter(|(_, profile)| profile.is_voting);
        let voters = voting().count();
        let zones = placement::zone_count(&nodes);

        let refuse = |text| Err(Refusal::new(Code::TooFewZones, text));

        let adds_replicas = new.replicas > self.settings.replicas;
        if adds_replicas && voters < wanted {
            return refuse(format!(
                "{wanted} replicas need {wanted} voting nodes, and the cluster has {voters}. Add nodes first"
            ));
        }
        if adds_replicas && !placement::survives_a_zone(&nodes, wanted) {
            return refuse(format!(
                "{wanted} replicas need {wanted} voting nodes with at most {} in each zone, so that the loss of a zone leaves a majority. The {zones} zones do not have them. Add nodes in smaller or new zones, or restart nodes with another --zone",
                wanted / 2
            ));
        }

        let needs_zone_per_replica = !self.level.rules().zone_sharing;
        if adds_replicas && needs_zone_per_replica && zones < wanted {
            return refuse(format!(
                "below feature level {}, {wanted} replicas need {wanted} zones, and the voting nodes are in {zones}. Upgrade all nodes, and start them without --level-max",
                Level::ZONE_SHARING.0
            ));
        }

        // A newly chosen leader zone needs a node that can lead. An empty name chooses no zone.
        let zone = &new.leader_zone;
        let is_new_leader_zone = !zone.is_empty() && *zone != self.settings.leader_zone;
        if is_new_leader_zone && !voting().any(|(_, profile)| profile.zone == *zone) {
            return refuse(format!(
                "no voting node is in zone {zone}. Start one with --zone {zone} first"
            ));
        }
        Ok(())
    }

    /// Checks that no node's share of the cache would grow past the node's memory allowance.
    fn check_cache(&self, before: &[Replicas], after: &Configured) -> Result<(), Refusal> {
        // An automatic size follows the new placement.
        if after.capacity.is_automatic {
            return Ok(());
        }

        let per_shard = |it: &Settings| it.cache_total_bytes / u64::from(self.target_shards());
        let had = sum_by_node(before, |_| per_shard(&self.settings));

        for (node, needs) in sum_by_node(&after.placement, |_| per_shard(&after.settings)) {
            let memory = self.profile(node).map_or(0, |profile| profile.memory_bytes);
            let allowed = memory / 100 * CACHE_MEMORY_PERCENT_MAX;
            let grows = had.get(&node).is_none_or(|had| needs > *had);
            if memory > 0 && needs > allowed && grows {
                let text = format!(
                    "node {node} would need {} MiB for its share of the cache, and may use {} MiB ({CACHE_MEMORY_PERCENT_MAX} % of its memory). Choose a smaller cache, or add memory or nodes",
                    needs >> 20,
                    allowed >> 20
                );
                return Err(Refusal::new(Code::Unaffordable, text));
            }
        }
        Ok(())
    }
}

/// Returns, for each node, the sum of `of_shard(shard)` over the data shards of which the node has
/// a replica, voting or not.
pub fn sum_by_node(placement: &[Replicas], of_shard: impl Fn(u32) -> u64) -> BTreeMap<NodeId, u64> {
    let mut sums = BTreeMap::<_, u64>::new();
    for (shard, replicas) in (0..).zip(&placement[1..]) {
        for node in replicas.nodes.iter().chain(&replicas.observers) {
            let sum = sums.entry(*node).or_default();
            *sum = sum.saturating_add(of_shard(shard));
        }
    }
    sums
}

/// Changes one setting, if the new value is in range.
fn set(settings: &mut Settings, change: &Change, shards: u64) -> Result<(), String> {
    let name = change.name();
    let checked_limit = |value: u64, most: usize| {
        let valid = u32::try_from(value).ok().filter(|it| (1..=most).contains(&(*it as usize)));
        valid.ok_or_else(|| format!("{name} must be from 1 to {most}; got {value}"))
    };
    let checked_cache_total = |total: u64| match total / shards {
        CACHE_BYTES_MIN..=CACHE_BYTES_MAX => Ok(total),
        bytes => Err(format!(
            "{name} must give each of the {shards} shards from 1MiB to 1TiB; it gives {bytes} bytes"
        )),
    };

    match change {
        Change::CacheTotal(bytes) => settings.cache_total_bytes = checked_cache_total(*bytes)?,
        // This size is for each shard.
        Change::CacheSize(bytes) => {
            settings.cache_total_bytes = checked_cache_total(bytes.saturating_mul(shards))?;
        }
        Change::LocksMax(value) => settings.locks_max = checked_limit(*value, LOCKS_SETTING_MAX)?,
        Change::QueuesMax(value) => {
            settings.queues_max = checked_limit(*value, QUEUES_SETTING_MAX)?
        }
        Change::WaitersMax(value) => {
            settings.waiters_max = checked_limit(*value, WAITERS_SETTING_MAX)?
        }
        Change::Replicas(value) => {
            let valid = REPLICAS.into_iter().find(|it| u64::from(*it) == *value);
            settings.replicas =
                valid.ok_or_else(|| format!("{name} must be 1, 3 or 5; got {value}"))?;
        }
        Change::LeaderZone(zone) if zone.is_empty() => settings.leader_zone.clear(),
        Change::LeaderZone(zone) => {
            check_zone(zone)?;
            settings.leader_zone.clone_from(zone);
        }
        _ => return Err(format!("{name} is not a setting of this version")),
    }
    Ok(())
}
