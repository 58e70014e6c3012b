//! An engine's view of every node's memory and disk space.

use crate::budget::node::{Room, Shortage, evicts_at};
use crate::budget::relief::Relief;
use crate::ids::NodeId;
use crate::time::{Duration, Time};
use alloc::collections::BTreeMap;
use wire::peer::NodeRoom;

/// The time for which a snapshot that did not fit counts towards the disk's reserve.
const AWAITED_FOR: Duration = Duration::from_secs(1);

/// The time for which a split waits for memory, while nothing is being compacted, before the node
/// frees some.
const RECLAIM_AFTER: Duration = Duration::from_secs(3);
/// The shortest interval between two compactions for a split that waits.
const COMPACT_EVERY: Duration = Duration::from_secs(30);

/// The last known room of each node.
#[derive(Default)]
pub(crate) struct Rooms {
    /// This node's room.
    pub own: Room,
    /// The last report of each node, including this one. A node that is down keeps its budgets, and
    /// has no shortage.
    pub reports: BTreeMap<NodeId, NodeRoom>,
    /// The bytes of snapshots and pages that this engine has written since the last measurement.
    pub written_bytes: u64,
    /// The bytes that this engine has written to its WAL since `own` was assessed.
    pub logged_bytes: u64,
    /// The size of a snapshot that waits for disk space, and when it was last offered.
    awaited: Option<(u64, Time)>,
    pub relief: Relief,
    /// The time from which the node frees memory for a split that waits.
    reclaim_at: Option<Time>,
    /// The earliest time of the next compaction for such a split.
    compact_at: Time,
}

impl Rooms {
    /// Must be called when `own` has been assessed with a new measurement.
    pub fn on_measured(&mut self, now: Time) {
        let room = self.own;
        self.written_bytes = 0;
        self.awaited.take_if(|(_, at)| now.since(*at) > AWAITED_FOR);

        // A split is stalled if it waits for memory, and no compaction is freeing any.
        let is_stalled = room.used.awaited > 0 && room.used.compacting == 0;
        self.reclaim_at = is_stalled.then(|| self.reclaim_at.unwrap_or(now + RECLAIM_AFTER));
    }

    /// True if a split waits for memory that will not become free by itself.
    pub fn must_reclaim(&self, now: Time) -> bool {
        self.reclaim_at.is_some_and(|at| now >= at)
    }

    /// True if the caches may be compacted for that split now, in which case the next time is
    /// postponed.
    pub fn admits_compaction(&mut self, now: Time) -> bool {
        let is_due = now >= self.compact_at;
        if is_due {
            self.compact_at = now + COMPACT_EVERY;
        }
        is_due
    }

    /// True if `bytes` more can be written without filling the disk.
    pub fn fits_on_disk(&self, bytes: u64) -> bool {
        self.own.fits_on_disk(bytes.saturating_add(self.written_bytes))
    }

    /// True if the disk can take a snapshot of `bytes` from another replica. The state may have
    /// grown past the reserve while this node was away. The reserve then grows too, so that the
    /// node reports the space to free.
    pub fn request_disk_for_snapshot(&mut self, now: Time, bytes: u64) -> bool {
        if !self.own.fits_on_disk(bytes) {
            self.awaited = Some((bytes.min(self.own.host.disk), now));
        }
        self.fits_on_disk(bytes)
    }

    /// The size of the snapshot that waits for disk space, or 0.
    pub fn awaited_bytes(&self) -> u64 {
        self.awaited.map_or(0, |(bytes, _)| bytes)
    }

    /// The part of this node's memory for state that the cache cannot have, in bytes.
    pub fn taken_bytes(&self) -> u64 {
        let Room { used, state_max, .. } = self.own;
        let cache = self.relief.cache_max().unwrap_or(u64::MAX);
        (used.state() - used.cache).max(evicts_at(state_max).saturating_sub(cache))
    }

    pub fn shortage(&self, node: NodeId) -> Shortage {
        Shortage(self.reports.get(&node).map_or(0, |it| it.shortage))
    }

    pub fn is_critical(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|it| it.is_critical != 0)
    }

    /// Forgets the shortage of a node that cannot be reached, so that it does not stop the
    /// majority.
    pub fn on_down(&mut self, node: NodeId) {
        if let Some(report) = self.reports.get_mut(&node) {
            report.shortage = 0;
            report.is_critical = 0;
            report.taken_bytes = 0;
        }
    }
}
