//! Restores a backup as a new cluster, by converting each shard's snapshot.
//!
//! The new cluster has a new id, new nodes, and a multiple of the old number of shards. Each new
//! shard takes its locks, queues and cache keys from the snapshot of the one old shard that had
//! them. Its log continues at that snapshot's index and term, with new nodes as its voters.
//! [`crate::machine`] and [`crate::machine::meta`] convert the state itself.

mod decoder;
pub mod merge;

pub use decoder::{Decoder, RestoredGroup};

use crate::engine::machine_config;
use crate::ids::{ClusterId, GroupId, NodeId};
use crate::level::Level;
use crate::limits::{CACHE_BYTES_MAX, CACHE_BYTES_MIN};
use crate::machine::meta::{Meta, Node};
use crate::machine::{self, BodyPage, Corrupt, PageUse, Times};
use crate::placement::{Replicas, place};
use crate::raft::Configuration;
use crate::secret::Secret;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::backup::Head;
use wire::layout::{Layout, SHARDS_MAX};

/// A page file's magic and length lie within this many bytes.
const PAGE_HEADER_BYTES_MAX: usize = 64;

/// The parameters for restoring a backup as a new cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restoration {
    /// The id of the cluster that was backed up.
    pub from: ClusterId,
    /// The id of the new cluster.
    pub to: ClusterId,
    /// The old cluster's shard layout and cache budgets.
    pub source: Source,
    /// The new cluster's number of shards. It must pass [`Source::can_become`].
    pub shards: u32,
    /// The cache budget of each new shard, in bytes.
    pub cache_bytes_max: u64,
    /// The times at which the backup was taken and is restored.
    pub times: Times,
    /// The new cluster's nodes, in the order of their ids.
    pub members: Vec<Node>,
    /// The voters of each new group, from [`Source::place`].
    pub placement: Vec<Replicas>,
    /// The secret key with which this process seeds its hash tables.
    pub secret: Secret,
}

/// The shard layout and cache budgets of a cluster that was backed up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Source {
    /// The number of shards at the cluster's bootstrap.
    pub bootstrap_shards: u32,
    /// The cache budget of each shard at bootstrap, in bytes.
    pub bootstrap_cache_bytes: u64,
    /// The shard layout of the backup. A shard's state may still contain names that this layout
    /// assigns to another shard.
    pub layout: Layout,
    /// The cache budget of all shards together, in bytes.
    pub cache_total_bytes: u64,
    /// The number of voters that a shard should have, or 0 if the settings have none yet.
    pub replicas: u32,
}

impl Source {
    /// Reads a backup's shard layout and cache budgets from its header and its meta group's
    /// snapshot.
    ///
    /// # Errors
    /// [`Corrupt`], which says what is wrong with the bytes.
    pub fn of(head: &Head, meta: &[u8]) -> Result<Source, Corrupt> {
        let meta = Meta::restore(Restoration::state(meta).ok_or(Corrupt::NoSnapshot)?)?;
        check_level(meta.level())?;

        // If the meta state names no cluster yet, only the header has the number of shards.
        // Otherwise both must be of the same cluster.
        let bootstrap_shards = match meta.cluster() {
            ClusterId::NONE => head.shards,
            cluster if cluster.0 == head.cluster => meta.bootstrap_shards(),
            _ => return Err(Corrupt::Malformed),
        };
        let layout = Layout::with_count(bootstrap_shards, head.shards).ok_or(Corrupt::Malformed)?;

        // If the settings have no total, each shard still has its budget from the bootstrap.
        let cache_total_bytes = match meta.settings().cache_total_bytes {
            0 => head.cache_bytes_max.saturating_mul(bootstrap_shards.into()),
            total => total,
        };

        Ok(Source {
            bootstrap_shards,
            bootstrap_cache_bytes: head.cache_bytes_max,
            layout,
            cache_total_bytes,
            replicas: meta.settings().replicas,
        })
    }

    /// Assigns the groups of a new cluster to its `nodes`. `replicas` applies if the backup has no
    /// such setting.
    pub fn place(&self, shards: u32, nodes: &[NodeId], replicas: usize) -> Vec<Replicas> {
        let replicas = if self.replicas > 0 { self.replicas as usize } else { replicas };
        place(shards + 1, nodes, replicas, Level::OLDEST)
    }

    /// The cache budget that each of a new cluster's `shards` has by default, in bytes.
    pub fn cache_bytes_of(&self, shards: u32) -> u64 {
        (self.cache_total_bytes / u64::from(shards)).clamp(CACHE_BYTES_MIN, CACHE_BYTES_MAX)
    }

    /// Returns the minimum number of shards in a restored cluster. If the shard count was being
    /// doubled when the backup was taken, this is the doubled count.
    pub fn shards_min(&self) -> u32 {
        self.layout.range(0).modulus
    }

    /// True if the backup can be restored into `shards` shards. Each new shard must take all its
    /// data from a single old shard.
    pub fn can_become(&self, shards: u32) -> bool {
        (1..=SHARDS_MAX).contains(&shards) && shards.is_multiple_of(self.shards_min())
    }
}

/// The page files that precede a group's snapshot in a backup.
#[derive(Default)]
pub struct BackupPages(BTreeMap<u64, PageUse>);

impl BackupPages {
    /// Records the page file at the start of `bytes`, and returns its page number and length.
    /// `None` if the file is incomplete.
    ///
    /// # Errors
    /// [`Corrupt`] if the file is damaged, or has a newer format version.
    pub fn take(&mut self, bytes: &[u8]) -> Result<Option<(u64, usize)>, Corrupt> {
        let Some(file) = BodyPage::file_bytes(bytes).and_then(|length| bytes.get(..length)) else {
            return Ok(None);
        };
        let ((_, page), bodies) = BodyPage::from_file(file)?;
        self.0.insert(page, bodies.usage());
        Ok(Some((page, file.len())))
    }

    /// True if `bytes`, which follow the pages that were taken, are certainly the start of the
    /// snapshot and not of another page.
    pub fn end_at(bytes: &[u8]) -> bool {
        bytes.len() >= PAGE_HEADER_BYTES_MAX && BodyPage::file_bytes(bytes).is_none()
    }

    /// The numbers of the pages that `take` has recorded.
    pub fn pages(&self) -> Vec<u64> {
        self.0.keys().copied().collect()
    }
}

impl Restoration {
    /// Returns the new groups into which the backup's group `source` is restored. The last one has
    /// the same id as `source`.
    pub fn successors(&self, source: GroupId) -> Vec<GroupId> {
        let Some(shard) = source.shard() else { return alloc::vec![source] };
        let range = self.source.layout.range(shard);
        (0..self.shards).rev().filter(|it| range.leads_to(*it)).map(GroupId::of_shard).collect()
    }

    /// Returns the [successors](Restoration::successors) of which `node` has a replica.
    pub fn own_successors(&self, node: NodeId, source: GroupId) -> Vec<GroupId> {
        let mut groups = self.successors(source);
        groups.retain(|group| self.is_placed_on(node, *group));
        groups
    }

    /// True if `node` has a replica of the new `group`.
    pub fn is_placed_on(&self, node: NodeId, group: GroupId) -> bool {
        self.placement[group.0 as usize].nodes.contains(&node)
    }

    /// The configuration of the new cluster's state machines.
    pub fn machine(&self) -> machine::MachineConfig {
        machine_config(self.to, self.cache_bytes_max, self.secret)
    }

    /// Returns the state machine's bytes, which follow the Raft configuration in a snapshot. For
    /// the meta group, they include the cluster's member list. Returns `None` if the configuration
    /// cannot be decoded.
    pub fn state(snapshot: &[u8]) -> Option<&[u8]> {
        Configuration::split(snapshot).map(|(_, state)| state)
    }
}

/// Rejects a state whose feature level is newer than this build supports.
fn check_level(level: Level) -> Result<(), Corrupt> {
    if level > Level::NEWEST { Err(Corrupt::Version { got: level.0 }) } else { Ok(()) }
}
