//! The cluster settings that affect the outcome of log entries. All replicas must switch to new
//! values at the same entry, so each shard receives them through its own log.

use super::Machine;
use crate::limits::{
    LOCKS_MAX, LOCKS_SETTING_MAX, QUEUES_MAX, QUEUES_SETTING_MAX, WAITERS_MAX, WAITERS_SETTING_MAX,
};
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};
use wire::cache::redis::{DATABASES, Epoch, KeyLayout};

/// The payload of a [`SHARD_SETTINGS`](crate::entry::kind::SHARD_SETTINGS) entry. A value of 0
/// selects the default. Lowering a limit on locks, queues or waiters does not remove existing ones.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ShardSettings {
    /// The version of the settings. A shard accepts only settings with a higher version than its
    /// current ones.
    pub version: u64,
    /// The cache budget of all shards together, in bytes. The default is the budget at bootstrap.
    pub cache_total_bytes: u64,
    /// The maximum number of locks in a shard.
    pub locks_max: u32,
    /// The maximum number of plain queues in a shard.
    pub queues_max: u32,
    /// The maximum number of waiters on one lock or queue.
    pub waiters_max: u32,
    /// The epoch of the Redis databases. It is encoded only if it is not the first.
    pub resp_epoch: Epoch,
}

impl ShardSettings {
    /// Encodes the fields in order.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64(self.version);
        out.put_u64(self.cache_total_bytes);
        out.put_u32(self.locks_max);
        out.put_u32(self.queues_max);
        out.put_u32(self.waiters_max);
        if self.resp_epoch != Epoch::FIRST {
            out.put_u64(self.resp_epoch.0);
        }
        out
    }

    /// Decodes the settings. Returns `None` if the payload is too short.
    pub fn decode(payload: &[u8]) -> Option<ShardSettings> {
        let mut from = Reader::new(payload);
        Some(ShardSettings {
            version: from.u64().ok()?,
            cache_total_bytes: from.u64().ok()?,
            locks_max: from.u32().ok()?,
            queues_max: from.u32().ok()?,
            waiters_max: from.u32().ok()?,
            resp_epoch: from.u64().map_or(Epoch::FIRST, Epoch),
        })
    }
}

impl Machine {
    /// Returns the version of the shard's settings, or 0 if the shard uses the defaults.
    pub fn settings_version(&self) -> u64 {
        self.split.settings.version
    }

    /// The epoch of the Redis databases in this shard.
    pub fn resp_epoch(&self) -> Epoch {
        self.split.settings.resp_epoch
    }

    /// The shard's share of the cluster's cache, in proportion to its range, in bytes.
    /// [`Machine::cache_limit`] adds loans. During a split, the shard may use twice as much until
    /// it has dropped the other half's entries.
    pub fn cache_bytes_max(&self) -> u64 {
        let Some(range) = self.range() else { return self.config.cache_bytes_max };
        match self.split.settings.cache_total_bytes {
            0 => {
                self.config.cache_bytes_max / u64::from(range.modulus / self.split.bootstrap_shards)
            }
            total => total / u64::from(range.modulus),
        }
    }

    /// Applies a [`SHARD_SETTINGS`](crate::entry::kind::SHARD_SETTINGS) entry. The entry is ignored
    /// while the shard's range is unknown, because the cache budget depends on the range.
    pub(in crate::machine) fn apply_shard_settings(&mut self, payload: &[u8]) {
        if let Some(settings) = ShardSettings::decode(payload)
            && settings.version > self.settings_version()
            && self.range().is_some()
        {
            self.split.settings = settings;
            self.void_open_grant();
            self.enforce_settings();
        }
    }

    /// Passes the current settings on: the budget to the cache, and the limits on rows and waiters
    /// to the locks and queues.
    pub(super) fn enforce_settings(&mut self) {
        assert!(
            self.range().is_some() || self.split.settings == ShardSettings::default(),
            "a shard takes settings only once it has a range"
        );

        let ShardSettings { locks_max, queues_max, waiters_max, .. } = self.split.settings;
        let limit = |set: u32, default, most| {
            if set == 0 { default } else { usize::min(set as usize, most) }
        };
        let waiters_max = limit(waiters_max, WAITERS_MAX, WAITERS_SETTING_MAX);
        self.locks.set_limits(limit(locks_max, LOCKS_MAX, LOCKS_SETTING_MAX), waiters_max);
        self.queues.set_limits(limit(queues_max, QUEUES_MAX, QUEUES_SETTING_MAX), waiters_max);

        self.cache.set_budget(self.cache_bytes_max(), self.has_foreign_rows());
        self.cache.set_limit(self.cache_limit());
        self.cache.epoch = self.resp_epoch();
        self.place_databases();
    }

    /// Tells the cache which Redis databases have no keys in this shard. In the single layout, that
    /// is all but those whose tag is in its range, except during a conversion or a split.
    pub(in crate::machine) fn place_databases(&mut self) {
        let epoch = self.resp_epoch();
        let is_single = epoch.is_serving() && epoch.layout() == KeyLayout::Single;
        let is_settled = self.rules().reserved_budgets && is_single && !self.has_foreign_rows();

        let range = self.range().filter(|_| is_settled);
        let is_absent = |database: &u8| {
            range.is_some_and(|it| !it.contains(KeyLayout::Single.prefix(*database)))
        };
        let absent = (0..DATABASES).filter(is_absent).map(|database| 1 << database);
        self.cache.set_absent_databases(absent.sum());
    }
}
