//! Attributes each committed entry to the feature whose client sent it, and records which features
//! have acted on each shard.
//!
//! A log entry does not name its connection. So a session is attributed to the first client that
//! names it in a request.

use crate::model::{Id, Model, Origin};
use crate::workload::auth::{own_session, sessions_of};
use crate::{Feature, Features};
use engine::entry::{Entry, kind};
use engine::machine::{Applied, Outcome};
use std::collections::BTreeMap;
use wire::Request;
use wire::limits::FRAME_BYTES_MAX;
use wire::queues::subscription::Address;

/// The kind of client that uses a connection.
#[derive(Clone, Copy)]
pub(crate) struct Sender {
    pub feature: Feature,
    /// True if the client connects as a principal with limited rights and with quotas.
    pub is_tenant: bool,
}

pub(crate) struct Activity {
    /// The features of the run.
    features: Features,
    senders: BTreeMap<Id, Sender>,
    /// The features that have acted on each shard.
    pub shards: Vec<Features>,
}

impl Activity {
    pub fn new(features: Features, shards: u32) -> Activity {
        Activity {
            features,
            senders: BTreeMap::new(),
            shards: vec![Features::NONE; shards as usize],
        }
    }

    /// Attributes the sessions that a request names to its sender.
    pub fn on_request(&mut self, sender: Sender, frame: &[u8]) {
        let Ok(Some(frame)) = wire::split(frame, FRAME_BYTES_MAX) else { return };
        let Ok(request) = Request::read(frame.header.kind, frame.body) else { return };
        for session in sessions_of(&request) {
            self.senders.entry(session).or_insert(sender);
        }
    }

    /// The sender of an entry's request. It is `None` for a leader's own entry, and for the
    /// requests of the fuzzer and the flood, which belong to no feature.
    pub fn sender(&self, entry: &Entry<'_>) -> Option<Sender> {
        let request = Request::read(entry.header.kind, entry.payload).ok()?;
        self.senders.get(&own_session(&request)?).copied()
    }

    /// Records an entry that `model` has applied. Neither a refused call nor the upkeep of a
    /// session counts as acting.
    pub fn on_entry(&mut self, entry: &Entry<'_>, sender: Option<Sender>, model: &Model) {
        let shard = model.range.shard;
        match entry.header.kind {
            kind::LEVEL => self.add(shard, Feature::Upgrades),
            kind::NEAR_CACHE_LEASE => self.add(shard, Feature::NearCaches),
            _ => {}
        }

        let Some(sender) = sender else { return };
        let request = Request::read(entry.header.kind, entry.payload).ok();
        let Some(name) = request.as_ref().and_then(Request::name) else { return };
        if matches!(model.topics.applied, Applied::Done(Outcome::Refused { .. })) {
            return;
        }

        self.add(shard, sender.feature);
        if sender.is_tenant {
            self.add(shard, Feature::Auth);
        }
        if sender.feature == Feature::Topics && Address::parse(name).is_some() {
            self.add(shard, Feature::Subscriptions);
        }
    }

    pub fn on_split(&mut self, parent: u32) {
        self.add(parent, Feature::Splits);
        self.shards.push(Features::from_iter([Feature::Splits]));
    }

    /// Records that a feature has acted, if the run has it. Every run raises its level, and most
    /// have some near caches.
    fn add(&mut self, shard: u32, feature: Feature) {
        if self.features.has(feature) {
            self.shards[shard as usize].add(feature);
        }
    }
}

/// Returns whether the reference model must apply an entry from this sender.
pub(super) fn origin_of(sender: Option<Sender>) -> Origin {
    let is_modelled = sender.is_none_or(|sender| sender.feature.is_modelled());
    if is_modelled { Origin::Modelled } else { Origin::Other }
}
