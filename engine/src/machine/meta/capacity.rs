//! The operator's choices on room: the namespaces' totals, and whether the cache's size follows the
//! nodes' memory.
//!
//! ```text
//! in a snapshot  automatic u8 | count u32 | count x total, as in wire::cluster
//! ```
//!
//! # Invariants
//!
//! - The totals of cache memory add up to at most 7/8 of the cache, unless a restore has made the
//!   cache smaller.

use super::{Corrupt, Meta, Refusal, sum_by_node};
use crate::budget::accounts::{Account, Limits, read_limits, write_limits};
use crate::budget::cache_covering;
use crate::ids::NodeId;
use crate::level::Level;
use crate::limits::{CACHE_BYTES_MAX, CACHE_BYTES_MIN};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wire::Code;
use wire::bytes::{Put, Reader};
use wire::cluster::{Change, Measure, Profile, Settings, TOTALS_MAX, Total};
use wire::limits::NAME_BYTES_MAX;
use wire::text::Readable;

/// The highest total, which leaves room for the sums of a plan.
const TOTAL_MAX: u64 = 1 << 56;

/// The operator's choices on room.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Capacity {
    /// True if the cache's size follows the nodes' memory.
    pub is_automatic: bool,
    /// The namespaces' totals.
    pub totals: Arc<Limits>,
}

impl Capacity {
    /// The cache memory that the totals reserve.
    pub fn reserved_bytes(&self) -> u64 {
        let of_cache = self.totals.iter().filter(|(it, _)| it.measure == Measure::CacheBytes);
        of_cache.map(|(_, total)| total).sum()
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.put_u8(self.is_automatic.into());
        write_limits(&self.totals, out);
    }

    pub(super) fn read(from: &mut Reader<'_>) -> Result<Capacity, Corrupt> {
        let is_automatic = from.u8()? != 0;
        let totals = read_limits(from).ok_or(Corrupt::Malformed)?;
        Ok(Capacity { is_automatic, totals: Arc::new(totals) })
    }

    fn set_total(&mut self, total: &Total) -> Result<(), Refusal> {
        let Total { namespace, measure, limit } = total;
        let invalid = |text| Err(Refusal::new(Code::SettingInvalid, text));
        if namespace.is_empty() || namespace.len() > NAME_BYTES_MAX || namespace.contains(&b'/') {
            return invalid(format!(
                "a namespace is the part of a name before its first /, and has 1 to {NAME_BYTES_MAX} bytes; got \"{}\"",
                namespace[..namespace.len().min(64)].readable()
            ));
        }
        if *limit > TOTAL_MAX {
            return invalid(format!("{} must be at most {TOTAL_MAX}; got {limit}", measure.name()));
        }

        let totals = Arc::make_mut(&mut self.totals);
        let account = Account::new(namespace, *measure);
        if *limit == 0 {
            totals.remove(&account);
        } else {
            totals.insert(account, *limit);
        }

        if totals.len() > TOTALS_MAX {
            return invalid(format!("a cluster can have {TOTALS_MAX} totals. Remove one first"));
        }
        Ok(())
    }
}

impl Meta {
    /// The operator's choices on room.
    pub fn capacity(&self) -> &Capacity {
        &self.capacity
    }

    /// Keeps the cache at the size that a restore gives it.
    pub fn fix_cache_size(&mut self) {
        self.capacity.is_automatic = false;
    }

    /// Makes a change to `state`. Returns true if the change concerns nothing else.
    pub(super) fn change_capacity(
        &self,
        state: &mut Capacity,
        change: &Change,
    ) -> Result<bool, Refusal> {
        if matches!(change, Change::CacheTotal(_) | Change::CacheSize(_)) {
            state.is_automatic = false;
        }
        if !matches!(change, Change::CacheAutomatic | Change::Total(_)) {
            return Ok(false);
        }

        if !self.level.rules().totals {
            let text = format!(
                "totals and automatic sizes need feature level {}. Upgrade all nodes, and start them without --level-max",
                Level::TOTALS
            );
            return Err(Refusal::new(Code::LevelTooLow, text));
        }

        match change {
            Change::Total(total) => state.set_total(total)?,
            _ => state.is_automatic = true,
        }
        Ok(true)
    }

    /// Checks that the cache has room for the totals, unless a change makes that no worse.
    pub(super) fn check_totals(&self, settings: &Settings, new: &Capacity) -> Result<(), Refusal> {
        let cache = settings.cache_total_bytes;
        let reserved = new.reserved_bytes();
        let is_worse =
            reserved > self.capacity.reserved_bytes() || cache < self.settings.cache_total_bytes;
        if !is_worse || cache_covering(reserved) <= cache {
            return Ok(());
        }

        let text = format!(
            "the namespaces' totals would reserve {} MiB, and may have {} MiB, which is 7/8 of the cache. Lower a total, or raise cache-total",
            reserved.div_ceil(1 << 20),
            (cache - cache / 8) >> 20
        );
        Err(Refusal::new(Code::Unaffordable, text))
    }

    /// Fits an automatic cache to the nodes. Must be called after each change, before the epoch
    /// rises.
    pub(super) fn size_cache(&mut self) {
        let Some(bytes) = self.automatic_cache_bytes() else { return };
        if bytes != self.settings.cache_total_bytes {
            self.settings.cache_total_bytes = bytes;
            self.settings.version = self.epoch + 1;
        }
    }

    /// The largest cache that a majority of each shard's voters can hold. Returns `None` if the
    /// size is not automatic, or a voter has not announced its memory.
    fn automatic_cache_bytes(&self) -> Option<u64> {
        let placement = self.placement().filter(|_| self.capacity.is_automatic)?;
        let shards = u64::from(self.target_shards());
        let hosted = sum_by_node(placement, |_| 1);
        let of_node = |node: &NodeId| {
            let profile = self.profile(*node).filter(|it| it.memory_bytes > 0)?;
            Some(crate::budget::scale(automatic_cache(profile), shards, hosted[node]))
        };

        let mut bytes = CACHE_BYTES_MAX * shards;
        for replicas in &placement[1..] {
            let sizes = replicas.nodes.iter().map(of_node).collect::<Option<_>>()?;
            bytes = bytes.min(of_majority(sizes)?);
        }

        let least = cache_covering(self.capacity.reserved_bytes()).max(CACHE_BYTES_MIN * shards);
        Some((bytes - bytes % CACHE_BYTES_MIN).max(least))
    }
}

/// The highest value that a majority of `values` reaches.
pub fn of_majority(mut values: Vec<u64>) -> Option<u64> {
    values.sort_unstable();
    values.get(values.len().checked_sub(1)? / 2).copied()
}

/// The cache that a node holds if its size is automatic: half of its memory. The disk must have
/// room for two snapshots of that, beside the messages.
fn automatic_cache(profile: &Profile) -> u64 {
    let Profile { memory_bytes, disk_bytes, .. } = *profile;
    let on_disk = if disk_bytes == 0 { u64::MAX } else { disk_bytes / 8 };
    on_disk.clamp(memory_bytes / 8, memory_bytes / 2)
}
