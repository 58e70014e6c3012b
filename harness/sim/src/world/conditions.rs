//! The conditions of a run: its kinds of faults, the speeds and sizes of its disks, and its native
//! clients' load.

use super::hosts::{Host, TIGHT_SEGMENT_BYTES, tight_budget};
use crate::clients::Load;
use crate::layout::Layout;
use crate::model::ENTRY_OVERHEAD_BYTES;
use crate::{Feature, Options, Shape};
use engine::machine::Slice;
use engine::time::Duration;
use wire::random::Random;

/// The heartbeat interval of an idle leader.
pub(super) const HEARTBEAT: Duration = Duration::from_millis(50);

/// The conditions of a run. They are drawn from the seed, so seeds differ in their kinds of faults
/// and load as well as in timing.
pub(super) struct Conditions {
    /// The maximum time to sync a write, in microseconds.
    pub(super) sync_micros_max: u64,
    /// One in this many messages is delivered late.
    pub(super) late_one_in: u32,
    /// The maximum delay of a late message, in microseconds.
    pub(super) late_micros_max: u64,
    /// The maximum interval between two faults, in milliseconds.
    pub(super) fault_every_millis_max: u64,
    /// A node whose syncs take twenty times as long.
    pub(super) slow_node: Option<u32>,
    /// The percentage of messages that are duplicated. The duplicate may arrive much later.
    pub(super) double_percent: u32,
    /// True if votes, elections and commits trigger targeted faults.
    pub(super) aims: bool,
    /// The size of a WAL segment, in bytes. It is small so that WALs fill up.
    pub(super) segment_bytes: u64,
    /// The maximum number of WAL segments.
    pub(super) segments_max: u32,
    /// The most segments to which a WAL may grow beyond `segments_max`.
    pub(super) segments_ceiling: Option<u32>,
    /// The maximum time to save a snapshot, in milliseconds.
    pub(super) save_millis_max: u64,
    /// The time for which a preferred leader must be caught up before leadership returns to it.
    pub(super) balance_millis: u64,
    /// The maximum length of a value that clients write, in bytes.
    pub(super) value_bytes_max: usize,
    /// The cache budget of one shard, in bytes.
    pub(super) cache_bytes_max: u64,
    /// True if the membership changes, and nodes beyond the initial members join.
    pub(super) members_change: bool,
    /// The amount of a snapshot that is written or restored in one loop iteration.
    pub(super) slice: Slice,
    /// The clients' load.
    pub(super) load: Load,
    /// True if each node picks its own random election timeout every time it starts.
    pub(super) unequal_timeouts: bool,
    /// The maximum clock rate error, in parts per million. Leases are safe only up to
    /// [`CLOCKS_OFF_BOUND`].
    pub(super) clocks_off_millionths_max: i32,
}

/// The largest clock rate error at which leader leases are treated as safe, in parts per million.
///
/// A lease lasts 0.9 of the followers' shortest election timeout. In the worst case, the leader's
/// clock is slow by `d` and a follower's is fast by `d`. The lease still ends first if
/// `0.9 / (1 - d) <= 1 / (1 + d)`, which is true up to d = 1/19.
const CLOCKS_OFF_BOUND: i32 = 50_000;
/// In one of this many seeds, nodes have unequal election timeouts.
const UNEQUAL_ONE_IN: u64 = 4;
/// A cache budget that is large enough for all keys, in bytes.
const ROOM_ENOUGH: u64 = 1 << 20;
/// In one of this many seeds, the cache has room for at most two entries of the largest size.
const SCARCE_ONE_IN: u64 = 7;
/// The assumed length of a cache key, in bytes, for sizing a small cache.
const KEY_BYTES: usize = 8;
/// The minimum length of a value that clients write, in bytes.
const VALUE_BYTES_MIN: usize = 8;
/// In one of this many seeds, most client calls acquire locks.
const LOCK_HEAVY_ONE_IN: u64 = 3;
/// In every fourth lock-heavy seed, clients make almost only lock calls, and use rare kinds of
/// waits.
const RARE_WAITS_ONE_IN: u64 = 4 * LOCK_HEAVY_ONE_IN;
/// In one of this many seeds, clients watch keys.
const WATCHED_ONE_IN: u64 = 5;
/// The number of seeds out of every 13 in which clients send lists of cache operations.
const LISTED_IN_13: u64 = 2;
/// In 1 seed of this many, clients barely pause (see `Conditions::busy`). The mild conditions of a
/// run with topics take precedence.
const BUSY_ONE_IN: u64 = 23;
/// In one of this many seeds, the membership changes.
const MEMBERS_CHANGE_ONE_IN: u64 = 3;
/// The cache budget of one shard in a run with the Redis port, in bytes.
const REDIS_ROOM: u64 = 16 << 20;
/// In one of this many seeds with near caches, clients own cache entries. In the others they use a
/// few hot keys.
const OWNED_ONE_IN: u32 = 3;

impl Conditions {
    pub(super) fn new(
        seeds: &mut Random,
        options: &Options,
        layout: Layout,
        host: Option<Host>,
    ) -> Conditions {
        let mut conditions = Conditions::draw(seeds, options);
        if let Some(off) = options.clocks_off_millionths {
            conditions.clocks_off_millionths_max = off;
        }
        if options.shape == Shape::Steady {
            return conditions.steady();
        }

        if options.has(Feature::Topics) && seeds.u32(..4) > 0 {
            conditions = conditions.for_topics();
        } else if options.seed % BUSY_ONE_IN == BUSY_ONE_IN - 1 {
            conditions = conditions.busy();
        }
        if !options.features.are_modelled() {
            conditions = conditions.for_long_calls(seeds);
        }
        if options.has(Feature::Splits) {
            conditions = conditions.for_splits(seeds);
        }
        if options.has(Feature::Redis) {
            conditions = conditions.for_redis();
        }
        if !layout.is_small() {
            conditions = conditions.for_many_shards();
        }
        if let Some(host) = host.filter(|_| options.has(Feature::Tight)) {
            conditions = conditions.tight(layout, host);
        }
        conditions
    }

    /// Makes the faults mild, so that the cluster is available most of the time, and clients reach
    /// the rate of about 100 calls per second that `Shape::Steady` promises.
    fn steady(self) -> Conditions {
        Conditions {
            sync_micros_max: self.sync_micros_max.min(5_000),
            late_micros_max: self.late_micros_max.min(20_000),
            fault_every_millis_max: 3_000,
            slow_node: None,
            aims: false,
            segment_bytes: 256 << 10,
            value_bytes_max: 512,
            cache_bytes_max: ROOM_ENOUGH,
            slice: Slice { rows: 20, ..Slice::SHORT },
            members_change: false,
            unequal_timeouts: false,
            load: Load {
                clients: 7,
                pause_millis_max: 12,
                hold_millis_max: 20,
                // Pops outnumber pushes, so few messages are left to drain at the end of the run.
                push_percent: 9,
                speedup: 1,
                window_max: 1,
                lock_heavy: false,
                rare_waits: false,
                hot_keys: false,
                evicts: false,
                watches: false,
                owns: false,
                lists: false,
            },
            ..self
        }
    }

    /// Makes the faults mild, so that messages get through the many steps of their lifecycle.
    fn for_topics(self) -> Conditions {
        Conditions {
            sync_micros_max: 400,
            late_micros_max: 2_000,
            fault_every_millis_max: 2_000,
            aims: false,
            save_millis_max: 50,
            segment_bytes: 256 << 10,
            ..self
        }
    }

    /// Makes room for the Redis port's large transactions. The native clients send no lists,
    /// because the port converts the databases that those use.
    fn for_redis(self) -> Conditions {
        Conditions {
            segment_bytes: self.segment_bytes.max(128 << 10),
            segments_max: 8,
            cache_bytes_max: REDIS_ROOM,
            slice: Slice { rows: self.slice.rows * 50, ..self.slice },
            load: Load { lists: false, ..self.load },
            ..self
        }
    }

    /// Adjusts the conditions for a cluster with many shards. Faults that commits and votes trigger
    /// would never stop, and each WAL must fit the snapshots' entries of all its shards.
    fn for_many_shards(self) -> Conditions {
        Conditions {
            aims: false,
            sync_micros_max: self.sync_micros_max.min(5_000),
            save_millis_max: self.save_millis_max.min(150),
            slice: Slice { rows: self.slice.rows.max(20), ..self.slice },
            ..self
        }
    }

    fn tight(self, layout: Layout, host: Host) -> Conditions {
        let ceiling = host.segments_ceiling(layout);
        Conditions {
            segment_bytes: TIGHT_SEGMENT_BYTES,
            segments_max: ceiling.min(6),
            segments_ceiling: Some(ceiling),
            cache_bytes_max: tight_budget(layout) / u64::from(layout.shards),
            // The workers write a megabyte within seconds, and a snapshot must free the WAL as
            // fast.
            save_millis_max: 50,
            slice: Slice { rows: self.slice.rows.max(20), ..self.slice },
            ..self
        }
    }

    /// Makes the disks and the network fast.
    pub(super) fn speed_up(&mut self) {
        self.sync_micros_max = 400;
        self.late_micros_max = 200;
        self.slow_node = None;
    }

    /// Adjusts the conditions for a run with shard splits:
    ///
    /// - Faults are milder in 5 seeds of 6, so that shards stay busy and splits make progress
    ///   during the fault phase.
    /// - More seeds have watches and owned keys.
    /// - The cache starts larger, because each doubling of the shard count halves a shard's budget.
    fn for_splits(mut self, seeds: &mut Random) -> Conditions {
        self.load.watches |= seeds.u32(..4) == 0;
        self.load.owns |= seeds.u32(..10) == 0;
        self.cache_bytes_max *= if self.load.evicts { 2 } else { 4 };
        match seeds.u32(..6) {
            0 => self,
            _ => Conditions {
                sync_micros_max: self.sync_micros_max.min(5_000),
                late_micros_max: self.late_micros_max.min(20_000),
                fault_every_millis_max: 3_000,
                aims: false,
                ..self
            },
        }
    }

    /// Adjusts the conditions for the features whose calls take many steps, such as a gateway's
    /// polls or a conversion. Members seldom change, and faults are milder in 2 seeds of 3.
    fn for_long_calls(self, seeds: &mut Random) -> Conditions {
        let members_change = self.members_change && seeds.u32(..4) == 0;
        let conditions = Conditions { members_change, ..self };
        match seeds.u32(..3) {
            0 => conditions,
            1 => Conditions { fault_every_millis_max: 3_000, aims: false, ..conditions },
            _ => Conditions {
                sync_micros_max: 400,
                late_micros_max: 2_000,
                slow_node: None,
                fault_every_millis_max: 3_000,
                aims: false,
                ..conditions
            },
        }
    }

    /// Makes clients run with almost no pauses or waits, and makes the cluster fast enough to keep
    /// up. Disables the faults that are triggered by commits and votes (`aims`), because so many
    /// commits would trigger them almost constantly.
    fn busy(self) -> Conditions {
        let (pause_millis_max, hold_millis_max, push_percent, speedup) = (8, 30, 9, 20);
        Conditions {
            sync_micros_max: self.sync_micros_max.min(5_000),
            late_micros_max: self.late_micros_max.min(20_000),
            fault_every_millis_max: 3_000,
            aims: false,
            value_bytes_max: self.value_bytes_max.min(512),
            load: Load { pause_millis_max, hold_millis_max, push_percent, speedup, ..self.load },
            ..self
        }
    }

    /// Chooses the minimum election timeout for a node that is starting.
    pub(super) fn draw_timeout(&self, rng: &mut Random) -> Duration {
        let millis = if self.unequal_timeouts { [150, 150, 350, 700][rng.usize(..4)] } else { 150 };
        Duration::from_millis(millis)
    }

    fn draw(seeds: &mut Random, options: &Options) -> Conditions {
        let seed = options.seed;
        let owns = options.has(Feature::NearCaches) && seeds.u32(..OWNED_ONE_IN) == 0;
        let mut one_of = |values: [u64; 3]| values[seeds.usize(..3)];
        let mut drawn = Conditions {
            sync_micros_max: one_of([400, 5_000, 60_000]),
            late_one_in: one_of([5, 50, 200]) as u32,
            late_micros_max: one_of([2_000, 20_000, 200_000]),
            fault_every_millis_max: one_of([200, 600, 1_500]),
            slow_node: match one_of([0, 1, 2]) {
                0 => Some(one_of([0, 1, 2]) as u32),
                _ => None,
            },
            double_percent: one_of([1, 1, 15]) as u32,
            aims: one_of([0, 1, 1]) == 1,
            segment_bytes: one_of([64 << 10, 128 << 10, 256 << 10]),
            segments_max: one_of([4, 5, 6]) as u32,
            segments_ceiling: None,
            save_millis_max: one_of([50, 150, 500]),
            value_bytes_max: one_of([8, 512, 4 << 10]) as usize,
            cache_bytes_max: ROOM_ENOUGH,
            balance_millis: one_of([20, 200, 600]),
            // A node that joins during an upgrade may be too old for the cluster without ever
            // having run the newer build, which `leave_behind` would report as a failure.
            members_change: seed % MEMBERS_CHANGE_ONE_IN == 1 && !options.has(Feature::Upgrades),
            slice: Slice { rows: one_of([1, 3, 20]) as usize, ..Slice::SHORT },
            load: Load {
                clients: 6,
                pause_millis_max: 25,
                hold_millis_max: 400,
                push_percent: 13,
                speedup: 1,
                window_max: 4,
                lock_heavy: seed % LOCK_HEAVY_ONE_IN == 2,
                rare_waits: seed % RARE_WAITS_ONE_IN == 11,
                hot_keys: options.has(Feature::NearCaches) && !owns,
                evicts: false,
                watches: seed % WATCHED_ONE_IN == 3,
                owns,
                lists: seed % 13 < LISTED_IN_13,
            },
            unequal_timeouts: seed % UNEQUAL_ONE_IN == 3,
            clocks_off_millionths_max: [0, CLOCKS_OFF_BOUND / 50, CLOCKS_OFF_BOUND]
                [(seed / 3 % 3) as usize],
        };
        // In some seeds, make the cache so small that it evicts. Skip seeds with hot keys, whose
        // linearizability check would take too long: it must consider an eviction after each of a
        // key's many writes. The keys of the features that the model does not follow would not fit
        // either.
        let may_be_scarce = !drawn.load.hot_keys && options.features.are_modelled();
        if seed % SCARCE_ONE_IN == SCARCE_ONE_IN - 1 && may_be_scarce {
            // In half of these seeds, all entries have the same size, so the leader always finds
            // one to evict.
            let alike = (seed / SCARCE_ONE_IN).is_multiple_of(2);
            if alike {
                drawn.value_bytes_max = VALUE_BYTES_MIN;
            }
            let longest = (KEY_BYTES + drawn.value_bytes_max + ENTRY_OVERHEAD_BYTES) as u64;
            drawn.cache_bytes_max = if alike { 2 * longest } else { longest + longest / 4 };
            drawn.load.evicts = true;
        }
        // Use mild faults, because a rare kind of lock wait takes many steps to set up, and a lost
        // session undoes them.
        if drawn.load.rare_waits {
            (drawn.sync_micros_max, drawn.late_micros_max) = (400, 2_000);
            drawn.fault_every_millis_max = 3_000;
        }
        drawn
    }
}
