//! The engine's part in cluster settings, node profiles and the progress of splits.
//!
//! This file has the log entries and messages that the engine generates without a client's request.
//! Each is repeated until the replicated state reflects it, so a lost message or a leader change
//! only causes a delay.
//!
//! - The meta leader records the cluster's initial settings, the profiles that nodes announce, and
//!   each finished split.
//! - A shard's leader proposes the shard's range of name hashes once. It proposes the settings
//!   whenever the meta shard has newer ones.

mod costs;
mod lending;
mod liveness;
mod requests;
mod room;
mod survey;

pub(super) use liveness::Liveness;
pub(super) use survey::Survey;

use super::{Engine, EngineConfig};
use crate::effects::Effects;
use crate::entry::kind;
use crate::ids::{GroupId, NodeId};
use crate::limits::{LOCKS_MAX, QUEUES_MAX, WAITERS_MAX};
use crate::machine::meta::{self, Meta};
use crate::machine::{Machine, ShardSettings, range_payload};
use crate::shard::Shard;
use crate::shard::state::State;
use crate::time::{Duration, Time};
use alloc::string::String;
use alloc::vec::Vec;
use wire::bytes::Reader;
use wire::cache::redis::Epoch;
use wire::cluster::{Change, Profile, Settings};
use wire::layout::Layout;
use wire::message::ClusterConfigure;
use wire::peer::{NodeProfile, SizeAutomatically};
use wire::{Kind, WireError};

/// The delay after which a leader checks whether the entry that it proposed has taken effect.
const PROPOSE_RETRY: Duration = Duration::from_millis(20);
/// The time after which a node announces its profile again.
const ANNOUNCE_RETRY: Duration = Duration::from_millis(200);

impl EngineConfig {
    /// The cluster settings with which a new cluster starts.
    pub fn bootstrap_settings(&self) -> Settings {
        let number = |value: usize| u32::try_from(value).expect("a default is small");
        Settings {
            version: 0,
            cache_total_bytes: self.cache_bytes_max.saturating_mul(self.shards.into()),
            locks_max: number(LOCKS_MAX),
            queues_max: number(QUEUES_MAX),
            waiters_max: number(WAITERS_MAX),
            replicas: number(self.replication),
            leader_zone: String::new(),
        }
    }

    fn own_profile(&self) -> Profile {
        Profile { engines: self.engines, ..self.profile.clone() }
    }
}

impl Engine {
    /// True if the new meta state `next` changes the cluster settings, or lacks this node's current
    /// profile.
    pub(super) fn has_due_settings(&self, next: &Meta) -> bool {
        next.settings() != self.meta.settings() || self.owes_profile(next)
    }

    /// True if this node is new, and the meta shard does not have its profile yet. Always false
    /// except on the engine that hosts the meta shard.
    pub(super) fn is_unannounced(&self) -> bool {
        self.owes_profile(&self.meta) && self.meta.profile(self.config.node).is_none()
    }

    fn owes_profile(&self, meta: &Meta) -> bool {
        self.belongs_to_this_engine(GroupId::META)
            && meta.would_change_profile(self.config.node, &self.config.own_profile())
    }

    /// Does this module's periodic work: it reports this node's free resources and the budgets of
    /// the shards that are led here, proposes the entries that are due, announces this node's
    /// profile if the meta shard lacks it, and checks for blocked replica moves.
    pub(super) fn propagate_settings(&mut self, now: Time, effects: &mut Effects) {
        self.announce_room(effects);
        self.report_budgets(now, effects);
        self.propose_due_entries(now, effects);
        if self.owes_profile(&self.meta) {
            self.announce_profile(now, effects);
        }
        if self.config.has_default_cache && self.belongs_to_this_engine(GroupId::META) {
            self.ask_for_automatic_size(now, effects);
        }
        self.check_liveness(now, effects);
    }

    /// Asks the meta leader to make a new cluster's cache automatic, until it has, or until a
    /// size has been set.
    fn ask_for_automatic_size(&mut self, now: Time, effects: &mut Effects) {
        if self.meta.has_settings() && !self.has_first_cache_size(&self.meta) {
            self.config.has_default_cache = false;
        } else if self.meta.has_settings() && self.meta.level().rules().totals {
            let message = SizeAutomatically { node: self.config.node.0 };
            self.shared
                .envelopes
                .put(GroupId::META, SizeAutomatically::KIND, |b| message.encode(b));
            self.send_envelopes(now, effects);
            self.broadcast_at = self.broadcast_at.min(now + ANNOUNCE_RETRY);
        }
    }

    /// True if the cache still has the fixed size with which the cluster started.
    fn has_first_cache_size(&self, meta: &Meta) -> bool {
        let first_bytes = self.config.bootstrap_settings().cache_total_bytes;
        meta.settings().cache_total_bytes == first_bytes && !meta.capacity().is_automatic
    }

    /// Makes the cache automatic, if this engine leads the meta shard and no size has been
    /// set, not even by an entry that is still to be applied.
    fn on_size_automatically(&mut self, now: Time, effects: &mut Effects) {
        let Some(at) = self.led_position_of(GroupId::META) else { return };
        let is_applied = self.shards[at].raft().last_index() == self.shards[at].applied();
        let is_unchanged = self.led_meta().is_some_and(|meta| self.has_first_cache_size(meta));
        if !is_applied || !is_unchanged {
            self.broadcast_at = self.broadcast_at.min(now + PROPOSE_RETRY);
            return;
        }

        let mut payload = Vec::new();
        let changes = &Change::encode_all(&[Change::CacheAutomatic]);
        ClusterConfigure { changes }.encode(&mut payload);
        self.with_shard(now, GroupId::META, effects, |shard, step| {
            shard.propose_report(step, ClusterConfigure::KIND, &payload);
        });
    }

    /// Proposes at most one entry in each group that is led here. After a proposal, the next
    /// periodic broadcast comes early, to repeat that entry or to propose the next one.
    fn propose_due_entries(&mut self, now: Time, effects: &mut Effects) {
        for at in 0..self.shards.len() {
            let shard = &self.shards[at];
            if !shard.raft().is_leader() || !shard.state().level().rules().scaling {
                continue;
            }
            let Some((kind, payload)) = self.due_entry(shard) else { continue };

            self.with_shard(now, shard.group(), effects, |shard, step| {
                shard.propose_setting(step, kind, &payload);
            });
            self.broadcast_at = self.broadcast_at.min(now + PROPOSE_RETRY);
        }
    }

    /// Sends this node's profile to the meta leader. The next periodic broadcast comes early, to
    /// repeat the profile if it has not been recorded by then.
    fn announce_profile(&mut self, now: Time, effects: &mut Effects) {
        let mut profile = Vec::new();
        self.config.own_profile().encode(&mut profile);

        let message = NodeProfile { node: self.config.node.0, profile: &profile };
        self.shared.envelopes.put(GroupId::META, NodeProfile::KIND, |b| message.encode(b));
        self.send_envelopes(now, effects);
        self.broadcast_at = self.broadcast_at.min(now + ANNOUNCE_RETRY);
    }

    /// The kind and payload of the entry that the leader of a data shard or of the meta shard must
    /// propose next, if any.
    fn due_entry(&self, shard: &Shard) -> Option<(Kind, Vec<u8>)> {
        if let State::Data(machine) = shard.state() {
            let number = shard.group().shard()?;
            self.due_in_shard(machine, number).or_else(|| self.due_shortage(shard, machine))
        } else {
            self.due_in_meta(shard.state().meta()?)
        }
    }

    /// The entry that records the cluster's initial settings, if the meta shard has none yet.
    fn due_in_meta(&self, meta: &Meta) -> Option<(Kind, Vec<u8>)> {
        if meta.has_settings() {
            return None;
        }

        let mut payload = Vec::new();
        meta.settings_or(&self.config.bootstrap_settings()).encode(&mut payload);
        Some((kind::META_SETTINGS, payload))
    }

    /// The entry that a shard's leader must propose next: `SHARD_RANGE` if the shard has no hash
    /// range yet, or else `SHARD_SETTINGS` if the meta shard has newer settings.
    ///
    /// A shard that is paused for a split would ignore the settings, so they are left for a later
    /// periodic broadcast.
    fn due_in_shard(&self, machine: &Machine, shard: u32) -> Option<(Kind, Vec<u8>)> {
        if machine.range().is_none() {
            return Some((kind::SHARD_RANGE, range_payload(shard, self.config.shards)));
        }

        let &Settings { version, cache_total_bytes, locks_max, queues_max, waiters_max, .. } =
            self.meta.settings();
        let resp_epoch = self.meta.resp_layout().epoch;
        let settings = ShardSettings {
            version,
            cache_total_bytes,
            locks_max,
            queues_max,
            waiters_max,
            resp_epoch,
        };

        // A changed layout of the Redis databases must wait until the shard's level supports it.
        let is_supported = resp_epoch == Epoch::FIRST || machine.rules().layouts;
        let is_newer = self.meta.has_settings() && machine.settings_version() < version;
        let is_due = is_newer && is_supported && !machine.is_paused();
        is_due.then(|| (kind::SHARD_SETTINGS, settings.encode()))
    }

    /// The applied state of the meta shard, if this engine leads it.
    fn led_meta(&self) -> Option<&Meta> {
        let shard = &self.shards[self.position_of(GroupId::META)?];
        shard.state().meta().filter(|_| shard.raft().is_leader())
    }

    /// Proposes the profile that a node announces, if this engine leads the meta shard and the
    /// profile would change its state.
    fn on_profile(
        &mut self,
        now: Time,
        body: &[u8],
        effects: &mut Effects,
    ) -> Result<(), WireError> {
        let message = NodeProfile::view(body)?;
        let node = NodeId(message.node);
        let profile = Profile::read(&mut Reader::new(message.profile))?;
        let would_change_state =
            self.led_meta().is_some_and(|meta| meta.would_change_profile(node, &profile));
        if !would_change_state {
            return Ok(());
        }

        let mut payload = Vec::new();
        meta::write_profile(node, &profile, &mut payload);

        // Recording a new node's profile lets it get replicas, so it must have room for them.
        // `survey_room_for_node` starts a survey, and is false until the node has replied to it.
        // The node repeats its announcement, so it is checked again.
        let is_new = self.meta.profile(node).is_none();
        let is_memory_known = profile.memory_bytes > 0;
        if is_new && is_memory_known {
            let has_room = self.survey_room_for_node(now, node, &payload, effects);
            if !has_room {
                return Ok(());
            }
        }

        self.with_shard(now, GroupId::META, effects, |shard, step| {
            shard.propose_report(step, kind::META_PROFILE, &payload);
        });
        Ok(())
    }

    /// Handles a new shard's report that the split leading to `layout` is complete. The report is
    /// ignored unless this engine leads the meta shard, and that split is the one in progress.
    pub(super) fn on_split_done(&mut self, now: Time, layout: Layout, effects: &mut Effects) {
        let splitting = self.led_meta().and_then(Meta::splitting);
        if splitting.is_some_and(|range| range.layout_after_split() == layout) {
            let mut payload = Vec::new();
            meta::write_split(layout, &mut payload);
            self.with_shard(now, GroupId::META, effects, |shard, step| {
                shard.propose_report(step, kind::META_SPLIT, &payload);
            });
        }
    }
}
