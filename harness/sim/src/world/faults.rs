//! Fault injection: chooses the faults for a seed, and schedules them.

use super::World;
use super::events::{Event, Incoming};
use crate::checkers::invariants::Triggers;
use crate::checkers::specs::Room;
use crate::clients::{Load, TwoLeaders};
use crate::layout::EngineId;
use crate::model::ENTRY_OVERHEAD_BYTES;
use crate::workload::topics;
use crate::{Options, Shape};
use engine::ids::GroupId;
use engine::machine::Slice;
use engine::time::{Duration, Time};
use wire::random::Random;

/// The conditions of a run. They are drawn from the seed, so seeds differ in their kinds of faults and load as well as
/// in timing.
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
    /// The maximum clock rate error, in parts per million. Leases are safe only up to [`CLOCKS_OFF_BOUND`].
    pub(super) clocks_off_millionths_max: i32,
}

/// The event that unblocks all links.
const HEAL: Event = Event::Cut { blocked: Vec::new(), buffers: false };

/// The largest clock rate error at which leader leases are treated as safe, in parts per million.
///
/// A lease lasts 0.9 of the followers' shortest election timeout. In the worst case, the leader's clock is slow by `d`
/// and a follower's is fast by `d`. The lease still ends first if `0.9 / (1 - d) <= 1 / (1 + d)`, which is true up to d
/// = 1/19.
pub(super) const CLOCKS_OFF_BOUND: i32 = 50_000;

/// The number of disk losses attempted in a run with membership changes. An attempt is skipped unless the cluster can
/// tolerate the loss at that moment.
const LOSSES_TRIED: u32 = 12;
/// The longest pause of a node, unless its host is suspended.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The time after an election during which clients write to the new leader and read from the deposed one. The deposed
/// leader steps down within this time.
const TWO_LEADERS_FOR: Duration = Duration::from_millis(200);
/// The heartbeat interval of an idle leader.
pub(super) const HEARTBEAT: Duration = Duration::from_millis(50);
/// The length of the pause in `pause_leader`. It usually exceeds a follower's election timeout, so a new leader is
/// elected. But it ends just before the paused leader would step down, so that node resumes still believing that it
/// leads.
const LEADER_PAUSE_MILLIS: std::ops::Range<u64> = 240..299;
/// In one of this many seeds, nodes have unequal election timeouts.
const UNEQUAL_ONE_IN: u64 = 4;
/// While the node with the slowest clock leads, each commit isolates that node with probability `1 / SLOWEST_ONE_IN`.
const SLOWEST_ONE_IN: u32 = 10;
/// A cache budget that is large enough for all keys, in bytes.
const ROOM_ENOUGH: u64 = 1 << 20;
/// In one of this many seeds, the cache has room for at most two entries of the largest size.
const SCARCE_ONE_IN: u64 = 7;
/// The assumed length of a cache key, in bytes, for sizing a small cache.
const KEY_BYTES: usize = 8;
/// The minimum length of a value that clients write, in bytes.
const VALUE_BYTES_MIN: usize = 8;
/// One in this many commits triggers the fault `restart_last_voter`, which tests that a node does not vote right after
/// a restart.
const VOTER_RESTART_ONE_IN: u32 = 40;
/// The time in `restart_last_voter` from cutting the first voter off from the leader to restarting the second voter, in
/// milliseconds. The first voter is requesting votes by then.
const VOTER_RESTART_MILLIS: std::ops::Range<u64> = 160..460;
/// In one of this many seeds, most client calls acquire locks.
const LOCK_HEAVY_ONE_IN: u64 = 3;
/// In every fourth lock-heavy seed, clients make almost only lock calls, and use rare kinds of waits.
const RARE_WAITS_ONE_IN: u64 = 4 * LOCK_HEAVY_ONE_IN;
/// In one of this many seeds, all clients have near caches.
const HOT_KEYS_ONE_IN: u64 = 6;
/// In one of this many seeds, clients watch keys.
const WATCHED_ONE_IN: u64 = 5;
/// In one of this many seeds, clients take ownership of cache entries.
const OWNED_ONE_IN: u64 = 11;
/// The number of seeds out of every 13 in which clients send lists of cache operations.
const LISTED_IN_13: u64 = 2;
/// In 1 seed of this many, clients barely pause (see `Conditions::busy`). The mild conditions of a run with topics take
/// precedence.
const BUSY_ONE_IN: u64 = 23;
/// In one of this many seeds, the membership changes.
pub(super) const MEMBERS_CHANGE_ONE_IN: u64 = 3;

impl Conditions {
    pub(super) fn new(seeds: &mut Random, options: &Options) -> Conditions {
        let mut drawn = Conditions::draw(seeds, options.seed);
        let off = options.clocks_off_millionths;
        drawn.clocks_off_millionths_max = off.unwrap_or(drawn.clocks_off_millionths_max);
        let conditions = match options.shape {
            // Use milder faults in 3 of 4 seeds with topics, so that messages get through the many steps of their
            // lifecycle.
            Shape::Drawn if topics::are_used(options) && seeds.u32(..4) > 0 => Conditions {
                sync_micros_max: 400,
                late_micros_max: 2_000,
                fault_every_millis_max: 2_000,
                aims: false,
                save_millis_max: 50,
                segment_bytes: 256 << 10,
                ..drawn
            },
            Shape::Drawn if options.seed % BUSY_ONE_IN == BUSY_ONE_IN - 1 => drawn.busy(),
            Shape::Drawn | Shape::Tight | Shape::Redis => drawn,
            Shape::Gateways | Shape::Auth => drawn.without_clients(seeds),
            // Mild conditions keep the cluster available most of the time, so that clients reach the rate of about 100
            // calls per second that `Shape::Steady` promises.
            Shape::Steady => Conditions {
                sync_micros_max: drawn.sync_micros_max.min(5_000),
                late_micros_max: drawn.late_micros_max.min(20_000),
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
                ..drawn
            },
        };
        if options.splits { conditions.for_splits(seeds) } else { conditions }
    }

    /// Adjusts the conditions for a run with shard splits:
    ///
    /// - Faults are milder in 5 seeds of 6, so that shards stay busy and splits make progress during the fault phase.
    /// - More seeds have watches and owned keys.
    /// - The cache starts larger, because each doubling of the shard count halves a shard's budget.
    fn for_splits(mut self, seeds: &mut Random) -> Conditions {
        self.load.watches |= seeds.u32(..4) == 0;
        self.load.owns |= seeds.u32(..10) == 0;
        self.cache_bytes_max *= if self.room() == Room::Scarce { 2 } else { 4 };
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

    /// Adjusts the conditions for a run without ordinary clients: members seldom change, and the cache evicts nothing.
    /// Faults are milder in 2 seeds of 3, so that long waits and polls can complete.
    fn without_clients(self, seeds: &mut Random) -> Conditions {
        let load = Load { clients: 0, lists: false, ..self.load };
        let members_change = self.members_change && seeds.u32(..4) == 0;
        let conditions = Conditions { load, members_change, cache_bytes_max: ROOM_ENOUGH, ..self };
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

    /// Makes clients run with almost no pauses or waits, and makes the cluster fast enough to keep up. Disables the
    /// faults that are triggered by commits and votes (`aims`), because so many commits would trigger them almost
    /// constantly.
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

    /// Reports whether the cache is large enough for all keys.
    pub(super) fn room(&self) -> Room {
        if self.cache_bytes_max >= ROOM_ENOUGH { Room::Enough } else { Room::Scarce }
    }

    fn draw(seeds: &mut Random, seed: u64) -> Conditions {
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
            save_millis_max: one_of([50, 150, 500]),
            value_bytes_max: one_of([8, 512, 4 << 10]) as usize,
            cache_bytes_max: ROOM_ENOUGH,
            balance_millis: one_of([20, 200, 600]),
            members_change: seed % MEMBERS_CHANGE_ONE_IN == 1,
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
                hot_keys: seed % HOT_KEYS_ONE_IN == 4,
                evicts: false,
                watches: seed % WATCHED_ONE_IN == 3,
                owns: seed % OWNED_ONE_IN == 1,
                lists: seed % 13 < LISTED_IN_13,
            },
            unequal_timeouts: seed % UNEQUAL_ONE_IN == 3,
            clocks_off_millionths_max: [0, CLOCKS_OFF_BOUND / 50, CLOCKS_OFF_BOUND]
                [(seed / 3 % 3) as usize],
        };
        // In some seeds, make the cache so small that it evicts. Skip seeds with hot keys, whose linearizability check
        // would take too long: it must consider an eviction after each of a key's many writes.
        if seed % SCARCE_ONE_IN == SCARCE_ONE_IN - 1 && !drawn.load.hot_keys {
            // In half of these seeds, all entries have the same size, so the leader always finds one to evict.
            let alike = (seed / SCARCE_ONE_IN).is_multiple_of(2);
            if alike {
                drawn.value_bytes_max = VALUE_BYTES_MIN;
            }
            let longest = (KEY_BYTES + drawn.value_bytes_max + ENTRY_OVERHEAD_BYTES) as u64;
            drawn.cache_bytes_max = if alike { 2 * longest } else { longest + longest / 4 };
            drawn.load.evicts = true;
        }
        // Use mild faults, because a rare kind of lock wait takes many steps to set up, and a lost session undoes them.
        if drawn.load.rare_waits {
            (drawn.sync_micros_max, drawn.late_micros_max) = (400, 2_000);
            drawn.fault_every_millis_max = 3_000;
        }
        drawn
    }
}

impl World {
    pub(super) fn schedule_faults(&mut self) {
        let (end, nodes) = (self.options.faulty, self.nodes.len() as u32);
        let mut at = Duration::from_millis(self.faults.u64(300..1500));
        while at < end {
            let lasts = Duration::from_millis(self.faults.u64(20..1800));
            match self.faults.u32(..18) {
                kind @ 0..=3 => {
                    let node = self.faults.u32(..nodes);
                    // Begin a graceful shutdown first. The crash may interrupt it at any step.
                    if kind == 0 {
                        self.schedule(at - lasts / 100, Event::Resign { node });
                    }
                    self.schedule(at, Event::Crash { node });
                    self.schedule(at + lasts, Event::Start { node });
                }
                4..=5 => {
                    for node in self.all() {
                        self.schedule(at, Event::Crash { node });
                        let late = Duration::from_millis(self.faults.u64(0..300));
                        self.schedule(at + late, Event::Start { node });
                    }
                }
                6..=7 => {
                    let node = self.faults.u32(..nodes);
                    // Sometimes the host is suspended for longer than a session's TTL.
                    let suspended = self.faults.u32(..4) == 0;
                    let lasts = if suspended { lasts * 3 } else { lasts.min(PAUSE_MAX) };
                    self.schedule(at, Event::Pause { node, until: Time(0) + at + lasts });
                }
                8 => self.isolate(at, self.slowest),
                9..=10 => {
                    let isolated = self.faults.u32(..nodes);
                    self.isolate_in_steps(at, isolated);
                }
                11 => {
                    let node = self.faults.u32(..nodes);
                    self.schedule(at, Event::SyncFails { node });
                }
                12 => {
                    let node = self.faults.u32(..nodes);
                    self.schedule(at, Event::Full { node, until: Time(0) + at + lasts });
                }
                _ => {
                    let (blocked, buffers) = (self.cut(), self.faults.bool());
                    self.schedule(at, Event::Cut { blocked, buffers });
                    self.schedule(at + lasts, HEAL);
                }
            }
            let every = self.conditions.fault_every_millis_max;
            at += Duration::from_millis(self.faults.u64(50..every));
        }
        if self.conditions.members_change {
            for _ in 0..LOSSES_TRIED {
                let at = Duration::from_millis(self.membership.u64(1_000..7_000));
                let node = self.membership.u32(..nodes);
                self.schedule(at, Event::LoseDisk { node });
            }
        }
    }

    /// Schedules pauses and link failures that affect a single engine, if nodes run several engines.
    pub(super) fn schedule_faults_of_engines(&mut self) {
        let (end, nodes, engines) =
            (self.options.faulty, self.nodes.len() as u32, self.layout.engines);
        if engines == 1 {
            return;
        }
        self.schedule(Duration::from_millis(100), Event::Misdirect);
        let mut at = Duration::from_millis(self.siblings.u64(300..1_000));
        while at < end {
            let (node, engine) = (self.siblings.u32(..nodes), self.siblings.u32(..engines));
            if self.siblings.bool() {
                let lasts = Duration::from_millis(self.siblings.u64(1..500));
                let engine_id = EngineId { node, engine };
                self.schedule(at, Event::Stall { engine_id, until: Time(0) + at + lasts });
            } else {
                let peer = (node + self.siblings.u32(1..nodes)) % nodes;
                self.schedule(at, Event::Relink { engine, nodes: [node, peer] });
            }
            at += Duration::from_millis(self.siblings.u64(50..800));
        }
    }

    /// Injects faults at critical moments. `triggers` says what node `id` did in its last loop iteration, such as
    /// voting or committing. For example, one or all nodes briefly lose power while a vote is being written, or right
    /// after a commit.
    pub(super) fn aim(&mut self, id: u32, triggers: Triggers) {
        if let Some(group) = triggers.elected.filter(|_| self.is_faulty()) {
            self.aim_at_promotion(group, id);
        }
        if !self.conditions.aims || !self.is_faulty() {
            return;
        }
        if let Some(group) = triggers.elected {
            self.use_two_leaders(group, id);
            // Sometimes crash the new leader, just before or after the other nodes learn of its election.
            if self.leader_faults.u32(..5) == 0 {
                self.crash_briefly(id);
            }
        } else if triggers.committed && self.leader_faults.u32(..60) == 0 {
            self.pause_leader(id);
        } else if triggers.committed && self.leader_faults.u32(..200) == 0 {
            self.isolate_in_steps(Duration::ZERO, id);
        } else if triggers.committed
            && id == self.slowest
            && self.leader_faults.u32(..SLOWEST_ONE_IN) == 0
        {
            // Isolate the leader with the slowest clock. Its lease lasts longest in true time, so it is the most likely
            // to overlap with a new leader.
            self.isolate(Duration::ZERO, id);
        }
        let voted = triggers.voted && self.aims.u32(..6) == 0;
        let committed = triggers.committed && self.aims.u32(..150) == 0;
        if voted {
            self.crash_briefly(id);
        } else if committed {
            let nodes = self.nodes.len() as u32;
            let spared = self.aims.u32(..2 * nodes);
            self.all().filter(|node| *node != spared).for_each(|node| self.crash_briefly(node));
        }
        if triggers.committed && self.restart_faults.u32(..VOTER_RESTART_ONE_IN) == 0 {
            self.restart_last_voter();
        }
    }

    /// Sometimes crashes a node that opens a WAL segment, just before or after the high-water mark is durable.
    pub(super) fn aim_at_opening(&mut self, id: u32) {
        if self.conditions.aims && self.is_faulty() && self.aims.u32(..24) == 0 {
            self.crash_briefly(id);
        }
    }

    /// If an old leader has not noticed an election, makes idle clients write to the new leader and read from the old
    /// one.
    fn use_two_leaders(&mut self, group: GroupId, elected: u32) {
        let mut others = self.replicas(group).filter(|(id, _)| *id != elected);
        let Some((deposed, _)) = others.find(|(_, shard)| shard.raft().is_leader()) else { return };
        let Some(shard) = group.0.checked_sub(1) else { return };
        drop(others);
        let until = self.now + TWO_LEADERS_FOR;
        self.clients.use_two_leaders(TwoLeaders { shard, deposed, elected, until });
        self.client_at.iter_mut().for_each(|at| *at = self.now);
    }

    /// Tests that a leader does not extend its lease with stale heartbeat acknowledgements:
    ///
    /// 1. The leader is paused right after it sends a round of heartbeats.
    /// 2. Once the acknowledgements are in its inbox, it is cut off from its peers, but not from clients.
    /// 3. It resumes, and handles the acknowledgements and new requests in one iteration. Another node may lead by
    ///    then.
    fn pause_leader(&mut self, leader: u32) {
        let clock = &self.clocks[leader as usize];
        // Find the time of the next round of heartbeats. All groups of a node send them at multiples of `HEARTBEAT` on
        // the node's clock.
        let every = HEARTBEAT.as_nanos() as u64;
        let round = Time((clock.read(self.now).0 / every + 1) * every);
        let sent = clock.true_time_of(round).since(self.now) + Duration::from_micros(25);
        let lasts = Duration::from_millis(self.leader_faults.u64(LEADER_PAUSE_MILLIS));
        let until = self.now + sent + lasts;
        self.schedule(sent, Event::Pause { node: leader, until });
        let echoed = sent + Duration::from_micros(self.leader_faults.u64(400..4_000));
        let others = self.all().filter(|other| *other != leader);
        let blocked = others.flat_map(|other| [(leader, other), (other, leader)]).collect();
        self.schedule(echoed, Event::Cut { blocked, buffers: false });
        self.schedule(sent + lasts + HEARTBEAT, HEAL);
    }

    pub(super) fn resign(&mut self, node: u32) {
        self.layout
            .engine_ids(node)
            .for_each(|engine_id| self.deliver(engine_id, Incoming::Resign));
    }

    pub(super) fn crash_briefly(&mut self, node: u32) {
        let soon = Duration::from_micros(self.aims.u64(..300));
        let back = Duration::from_micros(self.aims.u64(300..3_000));
        self.schedule(soon, Event::Crash { node });
        self.schedule(soon + back, Event::Start { node });
    }

    /// Cuts a node, ideally a leader, off in two steps: first from one voter, then from the remaining nodes. Those
    /// nodes may restart at the second step. This tests that no new leader is elected before the old leader's lease
    /// ends.
    fn isolate_in_steps(&mut self, at: Duration, isolated: u32) {
        let nodes = self.nodes.len() as u32;
        let first = (isolated + self.faults.u32(1..nodes)) % nodes;
        let others = self.all().filter(|other| *other != isolated && *other != first);
        let others: Vec<u32> = others.collect();
        let both = |a: u32, b: u32| [(a, b), (b, a)];
        let buffers = self.faults.bool();
        self.schedule(at, Event::Cut { blocked: both(isolated, first).to_vec(), buffers });
        let then = at + Duration::from_millis(self.faults.u64(150..500));
        if self.faults.bool() {
            for node in others {
                self.schedule(then, Event::Crash { node });
                self.schedule(then + Duration::from_micros(500), Event::Start { node });
            }
        }
        let blocked = self.all().filter(|other| *other != isolated).flat_map(|o| both(isolated, o));
        let blocked = blocked.collect();
        self.schedule(then, Event::Cut { blocked, buffers });
        let lasts = Duration::from_millis(self.faults.u64(100..600));
        self.schedule(then + lasts, HEAL);
    }

    /// Tests that a node does not vote right after a restart:
    ///
    /// 1. The meta shard's leader A is cut off from voter B. The shard is idle, so B's log stays complete, and B keeps
    ///    requesting votes. Voter C still hears A, and refuses.
    /// 2. C restarts, and is cut off from A. A's lease relies on C's earlier acknowledgement, so C must still refuse.
    fn restart_last_voter(&mut self) {
        let replicas = self.replicas(GroupId::META);
        let replicas = replicas.map(|(id, shard)| (id, shard.raft().is_leader()));
        let replicas: Vec<(u32, bool)> = replicas.collect();
        let followers = replicas.iter().filter(|(_, leads)| !leads);
        let others: Vec<u32> = followers.map(|(id, _)| *id).collect();
        let leader = replicas.iter().find(|(_, leads)| *leads).map(|(id, _)| *id);
        let Some(leader) = leader.filter(|_| replicas.len() == 3 && others.len() == 2) else {
            return;
        };
        let engine = self.engine(self.layout.engine_for(leader, GroupId::META));
        if engine.is_none_or(|engine| engine.lease_until(GroupId::META).is_none()) {
            return;
        }
        let first = self.restart_faults.usize(..2);
        let (cut_off, restarted) = (others[first], others[1 - first]);
        let both = |a: u32, b: u32| [(a, b), (b, a)];
        let (blocked, buffers) = (both(leader, cut_off).to_vec(), false);
        self.schedule(Duration::ZERO, Event::Cut { blocked, buffers });
        let then = Duration::from_millis(self.restart_faults.u64(VOTER_RESTART_MILLIS));
        self.schedule(then, Event::Crash { node: restarted });
        self.schedule(then + Duration::from_micros(500), Event::Start { node: restarted });
        let blocked = others.iter().flat_map(|other| both(leader, *other)).collect();
        self.schedule(then, Event::Cut { blocked, buffers });
        self.schedule(then + Duration::from_millis(200), HEAL);
    }

    /// Temporarily cuts a node off from all its peers. The node may be a leader whose slow clock prolongs its lease.
    pub(super) fn isolate(&mut self, at: Duration, isolated: u32) {
        let others = self.all().filter(|other| *other != isolated);
        let blocked = others.flat_map(|other| [(isolated, other), (other, isolated)]).collect();
        let buffers = self.faults.bool();
        self.schedule(at, Event::Cut { blocked, buffers });
        let lasts = Duration::from_millis(self.faults.u64(200..500));
        self.schedule(at + lasts, HEAL);
    }

    /// Replaces the set of blocked links. Buffered frames then arrive all at once and in order, or are all lost, as
    /// after a reconnect.
    pub(super) fn set_links(&mut self, blocked: Vec<(u32, u32)>, buffers: bool) {
        (self.blocked, self.buffers) = (blocked.into_iter().collect(), buffers);
        let is_lost = self.network.u32(..3) == 0;
        for event in std::mem::take(&mut self.buffered) {
            if !is_lost {
                // Retry the delivery. `on_peer_frame` buffers or drops the frame if its link is still blocked.
                self.schedule(Duration::ZERO, event);
            }
        }
    }

    /// Randomly chooses links to block: all links of one node, only that node's outgoing links, or an arbitrary set.
    pub(super) fn cut(&mut self) -> Vec<(u32, u32)> {
        let nodes = self.all();
        let all = self.all().flat_map(|a| nodes.clone().map(move |b| (a, b)));
        let all = all.filter(|(a, b)| a != b);
        let isolated = self.faults.u32(..self.nodes.len() as u32);
        match self.faults.u32(..3) {
            0 => all.filter(|(a, b)| *a == isolated || *b == isolated).collect(),
            1 => all.filter(|(a, _)| *a == isolated).collect(),
            _ => all.filter(|_| self.faults.bool()).collect(),
        }
    }

    pub(super) fn stop_faults(&mut self) {
        self.blocked.clear();
        self.buffered.clear();
        // Speed up snapshots so that the clients can finish. Freeing a WAL segment takes a snapshot of every group, and
        // splits create many groups. With the smallest WAL and the slowest snapshots, session renewals alone would fill
        // the WAL faster than it is freed.
        if self.options.splits {
            self.conditions.save_millis_max = self.conditions.save_millis_max.min(150);
        }
        // Cancel the faults that are still scheduled, but keep the restarts.
        self.bodies.iter_mut().flatten().for_each(|event| {
            if let Event::Crash { node } | Event::LoseDisk { node } | Event::SyncFails { node } =
                event
            {
                *event = Event::Start { node: *node };
            } else if let Event::Full { until, .. } = event {
                *until = Time(0);
            } else if let Event::Pause { until, .. } | Event::Stall { until, .. } = event {
                *until = Time(0);
            } else if let Event::Cut { blocked, .. } = event {
                blocked.clear();
            }
        });
        for node in &mut self.nodes {
            (node.full_until, node.sync_fails) = (Time(0), false);
            node.slots.iter_mut().for_each(|slot| slot.paused_until = Time(0));
        }
        self.finish_upgrade();
        for node in self.all() {
            self.schedule(Duration::from_millis(1), Event::Start { node });
        }
        self.clients.finish();
    }
}
