//! The cluster settings that an operator can change at run time, and their encoding.
//!
//! ```text
//! settings  version u64 | cache total u64 | locks u32 | queues u32 | waiters u32 | replicas u32 | leader zone text
//! change    setting u8 | number u64, or text for the leader zone and a refusal, or a total
//! ```

use super::{Total, put_text, take_text};
use crate::bytes::{Put, Reader};
use crate::cache::redis::{Epoch, KeyLayout};
use crate::error::WireError;
use crate::text::Readable;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// The replication factors that a cluster can be set to.
pub const REPLICAS: [u32; 3] = [1, 3, 5];
/// The maximum percentage of a node's memory that a settings change may give to the cache. It
/// leaves room for queues, which take a quarter by default.
pub const CACHE_MEMORY_PERCENT_MAX: u64 = 70;

/// The values of all cluster settings.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Settings {
    /// A number that grows with each change; 0 = no setting has changed since the cluster's
    /// bootstrap.
    pub version: u64,
    /// The cache budget of all shards together, in bytes. Each shard's share is proportional to its
    /// part of the hash space.
    pub cache_total_bytes: u64,
    /// The maximum number of locks in one shard.
    pub locks_max: u32,
    /// The maximum number of plain queues in one shard.
    pub queues_max: u32,
    /// The maximum number of waiters on one lock or queue.
    pub waiters_max: u32,
    /// The number of voting replicas per shard. A cluster with fewer voting nodes has one replica
    /// on each.
    pub replicas: u32,
    /// The preferred zone for leaders; empty = none.
    pub leader_zone: String,
}

/// A new value of one setting.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Change {
    /// Sets [`Settings::cache_total_bytes`].
    CacheTotal(u64),
    /// Sets [`Settings::cache_total_bytes`] from a size per shard.
    CacheSize(u64),
    /// Sets [`Settings::locks_max`].
    LocksMax(u64),
    /// Sets [`Settings::queues_max`].
    QueuesMax(u64),
    /// Sets [`Settings::waiters_max`].
    WaitersMax(u64),
    /// Sets [`Settings::replicas`].
    Replicas(u64),
    /// Sets [`Settings::leader_zone`].
    LeaderZone(String),
    /// Asks the servers to convert the Redis databases to this layout. Needs feature level 22.
    RespLayout(KeyLayout),
    /// A server's step in that conversion. It fails unless the epoch may follow the present one.
    RespEpoch(Epoch),
    /// A server's refusal of that conversion, with the reason.
    RespRefusal(String),
    /// Keeps leadership off this node. Needs feature level 24.
    Cordon(u32),
    /// Ends the [`Change::Cordon`] of this node.
    Uncordon(u32),
    /// Keeps the leadership of a Raft group on a node. Needs feature level 24.
    PinLeader {
        /// The group: 0 is the meta shard, and shard `s` is group `s + 1`.
        group: u32,
        /// The node; 0 = hand the group back to the balancer.
        node: u32,
    },
    /// Makes [`Settings::cache_total_bytes`] follow the nodes' memory, until a size is set again.
    /// Needs feature level 24.
    CacheAutomatic,
    /// Sets or removes a namespace's total. Needs feature level 24.
    Total(Total),
}

impl Settings {
    /// Appends the encoded settings to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.version);
        out.put_u64(self.cache_total_bytes);
        for number in [self.locks_max, self.queues_max, self.waiters_max, self.replicas] {
            out.put_u32(number);
        }
        put_text(&self.leader_zone, out);
    }

    /// Decodes the settings from the next bytes of `from`.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the bytes are truncated or invalid.
    pub fn read(from: &mut Reader<'_>) -> Result<Settings, WireError> {
        Ok(Settings {
            version: from.u64()?,
            cache_total_bytes: from.u64()?,
            locks_max: from.u32()?,
            queues_max: from.u32()?,
            waiters_max: from.u32()?,
            replicas: from.u32()?,
            leader_zone: take_text(from)?,
        })
    }
}

impl Change {
    /// The setting's name.
    pub fn name(&self) -> &'static str {
        let (_, name, _) = self.parts();
        name
    }

    /// The setting's number on the wire, its name, and its value (0 if the value is a text).
    fn parts(&self) -> (u8, &'static str, u64) {
        match *self {
            Change::CacheTotal(number) => (1, "cache-total", number),
            Change::CacheSize(number) => (2, "cache-size", number),
            Change::LocksMax(number) => (3, "locks-max", number),
            Change::QueuesMax(number) => (4, "queues-max", number),
            Change::WaitersMax(number) => (5, "waiters-max", number),
            Change::Replicas(number) => (6, "replicas", number),
            Change::LeaderZone(_) => (7, "leader-zone", 0),
            Change::RespLayout(layout) => (8, "resp-layout", layout as u64),
            Change::RespEpoch(epoch) => (9, "resp-epoch", epoch.0),
            Change::RespRefusal(_) => (10, "resp-refusal", 0),
            Change::Cordon(node) => (11, "cordon", node.into()),
            Change::Uncordon(node) => (12, "uncordon", node.into()),
            Change::PinLeader { group, node } => {
                (13, "pin-leader", u64::from(group) << 32 | u64::from(node))
            }
            Change::CacheAutomatic => (14, "cache-total", 0),
            Change::Total(Total { measure, limit, .. }) => (15, measure.name(), limit),
        }
    }

    /// Encodes the `changes` field of a [`ClusterConfigure`](crate::message::ClusterConfigure).
    pub fn encode_all(changes: &[Change]) -> Vec<u8> {
        let mut out = Vec::new();
        for change in changes {
            let (setting, _, number) = change.parts();
            out.put_u8(setting);
            match change {
                Change::LeaderZone(text) | Change::RespRefusal(text) => put_text(text, &mut out),
                Change::Total(total) => total.write(&mut out),
                _ => out.put_u64(number),
            }
        }
        out
    }

    /// Decodes the `changes` field of a `ClusterConfigure`. The values are not validated.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if a change is badly encoded or names an unknown setting.
    pub fn decode_all(bytes: &[u8]) -> Result<Vec<Change>, WireError> {
        let mut from = Reader::new(bytes);
        let mut changes = Vec::new();
        while !from.is_empty() {
            let change = match from.u8()? {
                1 => Change::CacheTotal(from.u64()?),
                2 => Change::CacheSize(from.u64()?),
                3 => Change::LocksMax(from.u64()?),
                4 => Change::QueuesMax(from.u64()?),
                5 => Change::WaitersMax(from.u64()?),
                6 => Change::Replicas(from.u64()?),
                7 => Change::LeaderZone(take_text(&mut from)?),
                8 => Change::RespLayout(match from.u64()? {
                    0 => KeyLayout::Spread,
                    1 => KeyLayout::Single,
                    _ => return Err(WireError::Malformed),
                }),
                9 => Change::RespEpoch(Epoch(from.u64()?)),
                10 => Change::RespRefusal(take_text(&mut from)?),
                11 => Change::Cordon(take_node(&mut from)?),
                12 => Change::Uncordon(take_node(&mut from)?),
                13 => {
                    let node = from.u32()?;
                    Change::PinLeader { group: from.u32()?, node }
                }
                14 if from.u64()? == 0 => Change::CacheAutomatic,
                15 => Change::Total(Total::read(&mut from)?),
                _ => return Err(WireError::Malformed),
            };
            changes.push(change);
        }
        Ok(changes)
    }
}

/// Reads a node id, which has the width of any other value.
fn take_node(from: &mut Reader<'_>) -> Result<u32, WireError> {
    u32::try_from(from.u64()?).map_err(|_| WireError::Malformed)
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::LeaderZone(text) | Change::RespRefusal(text) => {
                write!(f, "{} = {text:?}", self.name())
            }
            Change::RespLayout(layout) => write!(f, "{} = {layout}", self.name()),
            Change::PinLeader { group, node } => {
                write!(f, "{} of group {group} = {node}", self.name())
            }
            Change::CacheAutomatic => write!(f, "{} = auto", self.name()),
            Change::Total(Total { namespace, limit, .. }) => {
                write!(f, "{} of \"{}\" = {limit}", self.name(), namespace.readable())
            }
            _ => {
                let (_, name, number) = self.parts();
                write!(f, "{name} = {number}")
            }
        }
    }
}
