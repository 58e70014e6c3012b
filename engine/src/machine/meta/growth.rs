//! The part of the meta shard's state that comes with
//! [`Level::SCALING`](crate::level::Level::SCALING): settings, split progress, profiles and the
//! placement. A *profile* has the properties that a node announces, such as its zone. The
//! *placement* assigns each shard's replicas to nodes.
//!
//! ```text
//! META_SETTINGS  settings, as in wire::cluster
//! META_PROFILE   node u32 | profile, as in wire::cluster
//! META_SPLIT     base u32 | split u32: the layout after a split
//!
//! in a snapshot  settings | base u32 | split u32 | target u32 | profiles u32 | profiles x META_PROFILE
//!                | (1 + target) x group | from level 20 on: the shard count at which to pause u32
//! group          leader u16 | voters u8 | voters x u16 | observers u8 | observers x u16, as positions among the profiles
//! ```
//!
//! This state is created by the `META_SETTINGS` entry, in which the leader records the settings
//! given at bootstrap. The stored placement starts as the one that lower levels compute by
//! consistent hashing, so reaching the level moves no replica.
//!
//! # Invariants
//!
//! - Only nodes with a profile are placed, and at least one node that is not drained has one.
//! - The shard layout advances one split at a time, up to the target number of shards.
//! - While shards split, the placement changes only if a node is drained or a replica move is
//!   redirected away from a node that is down. The placement is balanced after the last split.

use super::{Corrupt, Meta, MetaChange, Node, Standing};
use crate::ids::NodeId;
use crate::limits::ENGINES_MAX;
use crate::placement::{self, Candidate, Replicas};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};
use wire::cluster::{Profile, Settings, check_zone};
use wire::layout::{Layout, Range};

/// The shard layout, node profiles and replica placement. They exist once a `META_SETTINGS` entry
/// has been applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Growth {
    pub layout: Layout,
    pub target: u32,
    /// The number of shards at which splitting pauses; 0 = it does not.
    pub pause_at: u32,
    pub profiles: BTreeMap<NodeId, Profile>,
    /// The replica placement of the meta shard, followed by that of each of the `target` data
    /// shards.
    pub placement: Arc<[Replicas]>,
}

impl Meta {
    /// The layout after all recorded splits. Must not be called before bootstrap.
    pub fn layout(&self) -> Layout {
        self.growth.as_ref().map_or_else(|| Layout::even(self.shards), |growth| growth.layout)
    }

    /// The number of shards once all requested splits have finished.
    pub fn target_shards(&self) -> u32 {
        self.growth.as_ref().map_or(self.shards, |growth| growth.target)
    }

    /// The range of the shard that is being split, if any.
    pub fn splitting(&self) -> Option<Range> {
        let Growth { layout, target, .. } = self.growth.as_ref()?;
        (layout.count() < *target).then(|| layout.range(layout.split()))
    }

    /// True if shards remain to be split, and the operator has paused that.
    pub fn is_split_paused(&self) -> bool {
        self.growth.as_ref().is_some_and(|it| it.layout.count() == it.pause_at)
    }

    /// Applies a `SplitPause`. The shard that is being split cannot go back, so the pause begins
    /// after it.
    pub(super) fn pause_split(&mut self, pauses: bool) -> MetaChange {
        let Some(growth) = &mut self.growth else { return MetaChange::None };
        let next = growth.layout.count() + 1;

        growth.pause_at = match (pauses, growth.pause_at) {
            (true, 0) if next < growth.target => next,
            (false, 1..) => 0,
            _ => return MetaChange::None,
        };
        MetaChange::Made
    }

    /// The number of Raft groups that may exist, including the meta shard's.
    pub fn groups(&self) -> u32 {
        1 + self.target_shards()
    }

    /// The cluster's settings. Until [`Meta::has_settings`] is true, a field of 0 means that the
    /// bootstrap value applies.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// True once the settings are recorded in the log. That happens right after the upgrade to
    /// [`Level::SCALING`](crate::level::Level::SCALING), and before any change to the settings.
    pub fn has_settings(&self) -> bool {
        self.growth.is_some()
    }

    /// The cluster's settings, falling back to `bootstrap` for values that are not recorded.
    pub fn settings_or(&self, bootstrap: &Settings) -> Settings {
        let own = self.settings.clone();
        match (self.has_settings(), own.replicas) {
            (true, _) => own,
            (false, 0) => bootstrap.clone(),
            // Settings exist although the log has not recorded any, so they were restored from a
            // backup. Use them, except for the cache size, which a restore does not keep.
            (false, _) => Settings { cache_total_bytes: bootstrap.cache_total_bytes, ..own },
        }
    }

    /// Returns a node's profile. It is `None` until [`Meta::has_settings`] is true, and for a new
    /// node that has not announced its profile yet.
    pub fn profile(&self, node: NodeId) -> Option<&Profile> {
        self.growth.as_ref()?.profiles.get(&node)
    }

    /// The stored replica placement, indexed by Raft group id. `None` until [`Meta::has_settings`]
    /// is true.
    pub fn placement(&self) -> Option<&[Replicas]> {
        self.growth.as_ref().map(|growth| &*growth.placement)
    }

    /// Returns the nodes on which replicas may be placed.
    pub(super) fn candidates(&self) -> Vec<Candidate<'_>> {
        self.members().filter_map(|node| Some((node, self.profile(node)?))).collect()
    }

    /// Adapts the placement to a change of the nodes or settings.
    pub(super) fn rebalance(&mut self) {
        let Some(before) = self.placement() else { return };
        let after = placement::rebalance(before, &self.candidates(), &self.settings);
        assert_eq!(after.len(), before.len(), "rebalancing keeps every group");
        if let Some(growth) = &mut self.growth {
            growth.placement = after.into();
        }
    }

    /// Rebalances the placement, unless shards are splitting. Moving replicas then would delay the
    /// splits, because a shard cannot split while its replicas move. The placement is rebalanced
    /// after the last split anyway.
    pub(super) fn rebalance_unless_splitting(&mut self) {
        if self.splitting().is_none() {
            self.rebalance();
        }
    }

    /// Applies a `META_SETTINGS` entry, which records the initial settings and placement. Returns
    /// `None` if the entry is malformed, or the cluster cannot record its settings now.
    pub(super) fn record_settings(&mut self, payload: &[u8]) -> Option<MetaChange> {
        let settings = decode_exactly(payload, |from| Settings::read(from).ok())?;
        let members: Vec<_> = self.members().collect();
        let can_record = self.level.rules().scaling && !self.has_settings() && !members.is_empty();
        if !can_record || settings.replicas == 0 {
            return None;
        }

        // No shard has been split yet.
        let layout = Layout::new(self.shards, 0)?;

        // Start with the placement that is computed while none is recorded, so that no replica
        // moves. There is one group for each shard, and one for the meta shard.
        let placement =
            placement::place(self.groups(), &members, settings.replicas as usize, self.level);
        assert_eq!(placement.len(), self.shards as usize + 1, "every group is placed");

        let profiles = self.nodes().map(|it| (it.node, Profile::plain(it.engines))).collect();
        self.growth = Some(Growth {
            layout,
            target: self.shards,
            pause_at: 0,
            profiles,
            placement: placement.into(),
        });
        self.settings = settings;
        Some(MetaChange::Made)
    }

    /// True if a `META_PROFILE` entry with this node and profile would change the state.
    pub fn would_change_profile(&self, node: NodeId, profile: &Profile) -> bool {
        let differs =
            |row: &Node| row.engines != profile.engines || self.profile(node) != Some(profile);
        self.has_settings()
            && self.node(node).is_some_and(differs)
            && (1..=ENGINES_MAX).contains(&profile.engines)
            && (profile.zone.is_empty() || check_zone(&profile.zone).is_ok())
    }

    /// Applies a `META_PROFILE` entry, which records a node's profile.
    pub(super) fn record_profile(&mut self, payload: &[u8]) -> Option<MetaChange> {
        let (id, profile) = decode_exactly(payload, take_profile)?;
        if !self.would_change_profile(id, &profile) {
            return None;
        }

        let node = self.nodes.get_mut(&id)?;
        node.engines = profile.engines;
        let before = self.growth.as_mut()?.profiles.insert(id, profile.clone());

        let shape = |it: Profile| (it.engines, it.is_voting, it.zone);
        let is_reshaped = before.map(shape) != Some(shape(profile));
        if node.standing == Standing::In && is_reshaped {
            self.rebalance_unless_splitting();
        }
        Some(MetaChange::Made)
    }

    /// Applies a `META_SPLIT` entry, which records the shard layout after a split.
    pub(super) fn record_split(&mut self, payload: &[u8]) -> Option<MetaChange> {
        let layout = decode_exactly(payload, take_layout)?;
        let next = self.splitting()?.layout_after_split();

        // A split may be reported repeatedly. Only the first report counts.
        if layout != next {
            return None;
        }

        assert_eq!(next.count(), self.layout().count() + 1, "a split adds one shard");
        assert!(next.count() <= self.target_shards(), "splits stop at the target");
        self.growth.as_mut()?.layout = next;
        self.rebalance_unless_splitting();
        Some(MetaChange::Made)
    }

    /// Appends the settings, layout, profiles and placement to a snapshot.
    pub(super) fn write_growth(&self, out: &mut Vec<u8>) {
        self.settings.encode(out);
        let Some(Growth { layout, target, pause_at, profiles, placement }) = &self.growth else {
            // A layout begins with its base shard count, so a 0 there marks that nothing follows.
            out.put_u32(0);
            return;
        };

        assert!(layout.count() <= *target, "the layout is not past its target");
        // There is one group for each of the `target` data shards, and one for the meta shard.
        assert_eq!(placement.len(), *target as usize + 1, "the target encodes the group count");

        write_split(*layout, out);
        out.put_u32(*target);
        out.put_u32(u32::try_from(profiles.len()).expect("nodes are limited"));
        for (node, profile) in profiles {
            write_profile(*node, profile, out);
        }

        // The placement refers to a node by its position among the profiles.
        let ids: Vec<_> = profiles.keys().collect();
        let position = |node: &NodeId| {
            let at = ids.binary_search(&node).ok().and_then(|at| u16::try_from(at).ok());
            at.expect("only nodes with a profile are placed")
        };
        for group in placement.iter() {
            out.put_u16(position(&group.preferred));
            for nodes in [&group.nodes, &group.observers] {
                out.put_u8(u8::try_from(nodes.len()).expect("a group has few replicas"));
                for node in nodes {
                    out.put_u16(position(node));
                }
            }
        }

        // The format has this field only from the feature level that introduced lending.
        if self.level.rules().lending {
            out.put_u32(*pause_at);
        }
    }

    /// Reads the output of `write_growth`. A layout base of 0 means that `META_SETTINGS` was not
    /// applied yet, and nothing follows.
    pub(super) fn read_growth(&mut self, from: &mut Reader<'_>) -> Result<(), Corrupt> {
        self.settings = Settings::read(from).map_err(|_| Corrupt::Malformed)?;
        if let base @ 1.. = from.u32()? {
            let growth = take_growth(base, from).ok_or(Corrupt::Malformed)?;
            let pause_at = if self.level.rules().lending { from.u32()? } else { 0 };
            self.growth = Some(Growth { pause_at, ..growth });
        }
        Ok(())
    }
}

/// Appends the payload of a [`META_PROFILE`](crate::entry::kind::META_PROFILE) entry.
pub fn write_profile(node: NodeId, profile: &Profile, out: &mut Vec<u8>) {
    out.put_u32(node.0);
    profile.encode(out);
}

/// Appends the payload of a [`META_SPLIT`](crate::entry::kind::META_SPLIT) entry.
pub fn write_split(layout: Layout, out: &mut Vec<u8>) {
    out.put_u32(layout.base());
    out.put_u32(layout.split());
}

/// Decodes a payload with `take`, and rejects trailing bytes.
fn decode_exactly<T>(payload: &[u8], take: impl FnOnce(&mut Reader<'_>) -> Option<T>) -> Option<T> {
    let mut from = Reader::new(payload);
    take(&mut from).filter(|_| from.is_empty())
}

fn take_profile(from: &mut Reader<'_>) -> Option<(NodeId, Profile)> {
    Some((NodeId(from.u32().ok()?), Profile::read(from).ok()?))
}

fn take_layout(from: &mut Reader<'_>) -> Option<Layout> {
    Layout::new(from.u32().ok()?, from.u32().ok()?)
}

/// Reads the layout, profiles and placement that follow the layout's `base` in a snapshot. The
/// caller reads `pause_at`.
fn take_growth(base: u32, from: &mut Reader<'_>) -> Option<Growth> {
    let layout = Layout::new(base, from.u32().ok()?)?;
    let target = from.u32().ok()?;
    let profile_count = from.u32().ok()?;
    let profiles: BTreeMap<_, _> =
        (0..profile_count).map(|_| take_profile(from)).collect::<Option<_>>()?;

    // There is one group for the meta shard, and one for each of the `target` data shards.
    let ids: Vec<_> = profiles.keys().copied().collect();
    let placement = (0..=target).map(|_| take_replicas(&ids, from)).collect::<Option<_>>()?;

    let is_valid = layout.leads_to(Layout::new(target, 0)?);
    is_valid.then_some(Growth { layout, target, pause_at: 0, profiles, placement })
}

/// Reads one group's placement, which refers to each node by its position in `ids`.
fn take_replicas(ids: &[NodeId], from: &mut Reader<'_>) -> Option<Replicas> {
    let take_node = |from: &mut Reader<'_>| ids.get(usize::from(from.u16().ok()?)).copied();
    let take_nodes = |from: &mut Reader<'_>| -> Option<Vec<NodeId>> {
        let count = from.u8().ok()?;
        (0..count).map(|_| take_node(from)).collect()
    };

    let preferred = take_node(from)?;
    let nodes = take_nodes(from)?;
    let observers = take_nodes(from)?;
    nodes.contains(&preferred).then_some(Replicas { nodes, observers, preferred })
}
