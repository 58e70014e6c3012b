//! A cluster whose initial members all start from one backup. Each restores its own shards once the
//! cluster is founded, so the bootstrap is the commit point.
//!
//! The replicas of a shard must be equal, so the members must agree on two things. Both are part of
//! the ids that every bootstrap exchanges and stores:
//!
//! ```text
//! incarnation  "RSTR" | mark u32 | 8 random bytes
//! cluster id   8 random bytes | Unix time in microseconds u64
//! ```
//!
//! - The [`RestoreMark`] stands for the backup, and for all settings that affect its conversion. A
//!   cluster is founded only by members with the same mark, or by members that all have none.
//! - The time is the base of the new cluster's fencing tokens.

use super::NodeRecord;
use crate::ids::{ClusterId, RestoreMark};
use wire::bytes::{put_u64_at, u64_at};

/// The offset of the time in a cluster id.
const TIME_AT: usize = 8;

/// Puts the time of a restore, in Unix microseconds, into a random cluster id.
pub fn with_time(ClusterId(mut bytes): ClusterId, now_us: u64) -> ClusterId {
    put_u64_at(&mut bytes, TIME_AT, now_us);
    ClusterId(bytes)
}

/// The time that [`with_time`] has put into a cluster id.
pub fn time_of(cluster: ClusterId) -> u64 {
    u64_at(&cluster.0, TIME_AT)
}

impl NodeRecord {
    /// True if the node has founded a cluster from a backup, and has yet to restore its shards. The
    /// restore saves the member list last.
    pub fn awaits_restore(&self) -> bool {
        let is_marked = RestoreMark::of(self.incarnation).is_some();
        is_marked && self.is_initial_member() && self.nodes.is_empty()
    }
}
