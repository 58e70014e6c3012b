//! Wall clocks, persisted timestamps, and outages of the whole cluster.
//!
//! Every simulated start is a reboot, which resets the node's monotonic clock. So a node can
//! measure an outage only by comparing its wall clock with a timestamp that it persisted. A crash
//! may lose the latest timestamp.
//!
//! Some seeds add these tests:
//!
//! - While clients work, all nodes go down for seconds, and one node's wall clock jumps ahead at
//!   each boot. The usual checkers verify that nothing expires early.
//! - The run ends with one long outage. Each shard's ordinary clock must stand still during it. The
//!   shard's *expiry clock*, which measures TTLs and message delays, must advance by the length of
//!   the outage.
//! - Other seeds pause all nodes instead, while clients work and at the end. Each shard must extend
//!   its sessions and deliveries by the time that its clock counted meanwhile.

use super::World;
use super::events::Event;
use crate::layout::{CLUSTER, ENGINES_MAX_REGROUPED, EngineId, INITIAL_MEMBERS};
use crate::{Failure, Shape};
use engine::effects::Effects;
use engine::engine::{Engine, Input};
use engine::ids::GroupId;
use engine::outage::{MARGIN, regroup_stamps};
use engine::time::{Duration, Time};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use wire::random::Random;

/// The cluster has long outages in one of every `OUTAGES_ONE_IN` runs.
const OUTAGES_ONE_IN: u64 = 13;
/// The first node's wall clock when a run begins: some seconds before 8:00 UTC, so that cron
/// schedules fire.
const FIRST_UNIX_MS: u64 = 1_800_000_000_000 - 5_600;
/// The amount by which each node's wall clock is ahead of the previous node's.
const SKEW_MS: u64 = 700;
/// The amount by which a faulty wall clock jumps at each boot, in milliseconds.
const JUMP_MS: u64 = 60_000;
/// The interval at which an engine is given the wall-clock time, as in the server.
const WALL_CLOCK_EVERY: Duration = Duration::from_secs(1);
/// The longest time that an engine's persisted timestamp takes to become durable.
const SAVE_MAX: Duration = Duration::from_millis(20);
/// The time that `check_outage` lets the cluster run. Before the outage, it is enough for leaders
/// to report their clocks twice. Afterwards, it is enough to elect leaders and add the outage to
/// the shards' downtime.
const CONVERGES_WITHIN: Duration = Duration::from_millis(2_500);
/// The tolerance for late messages and stale timestamps when checking a measured outage, in
/// addition to the engine's own safety margin.
const SLACK: Duration = Duration::from_millis(500);

pub(super) struct Outages {
    rng: Random,
    are_long: bool,
    /// True if this seed pauses all nodes at once.
    has_pauses: bool,
    /// The node whose wall clock the simulator makes jump, and the sum of those jumps so far.
    wrong: (u32, u64),
    engines: BTreeMap<(u32, u32), Stamps>,
}

/// An engine's persisted timestamp, and the time of its next wall clock reading.
#[derive(Default)]
struct Stamps {
    stamp: Vec<u8>,
    /// The previous timestamp, and the time at which `stamp` becomes durable. A power failure
    /// before that time restores the previous timestamp.
    older: Option<(Vec<u8>, Time)>,
    wall_clock_at: u64,
}

impl Outages {
    pub(super) fn new(seed: u64) -> Outages {
        let mut rng = Random::new(seed ^ 0x6f75_7461_6765_7300);
        let wrong = (rng.u32(..INITIAL_MEMBERS), 0);
        let are_long = seed % OUTAGES_ONE_IN == 6;
        let has_pauses = seed % OUTAGES_ONE_IN == 7;
        Outages { rng, are_long, has_pauses, wrong, engines: BTreeMap::new() }
    }

    fn stamps(&mut self, at: EngineId) -> &mut Stamps {
        self.engines.entry((at.node, at.engine)).or_default()
    }

    /// Returns a node's wall-clock reading, in Unix milliseconds, when the simulator's true time is
    /// `world`.
    pub(super) fn unix_ms(&self, world: Time, node: u32) -> u64 {
        let jumped = if node == self.wrong.0 { self.wrong.1 } else { 0 };
        FIRST_UNIX_MS + world.0 / 1_000_000 + u64::from(node) * SKEW_MS + jumped
    }

    /// Gives an engine its node's wall-clock time if an update is due. `world` is the true time,
    /// and `now` is the node's time.
    pub(super) fn tell_wall_clock(
        &mut self,
        world: Time,
        now: Time,
        at: EngineId,
        engine: &mut Engine,
        effects: &mut Effects,
    ) {
        let stamps = self.stamps(at);
        if world.0 >= stamps.wall_clock_at {
            stamps.wall_clock_at = (world + WALL_CLOCK_EVERY).0;
            engine.on(now, Input::Calendar { unix_ms: self.unix_ms(world, at.node) }, effects);
        }
    }

    pub(super) fn save(&mut self, now: Time, at: EngineId, stamp: Vec<u8>) {
        let stamps = self.stamps(at);
        stamps.older = Some((std::mem::replace(&mut stamps.stamp, stamp), now + SAVE_MAX));
    }

    /// Redistributes a stopped node's timestamps over a new number of engines.
    pub(super) fn regroup(&mut self, world: Time, now: Time, node: u32, engines: u32) {
        let possible = || (0..ENGINES_MAX_REGROUPED).map(|engine| EngineId { node, engine });
        let old = possible().map(|at| std::mem::take(self.stamps(at)).stamp);
        let (old, unix_ms) = (Vec::from_iter(old), self.unix_ms(world, node));
        for (at, stamp) in
            possible().zip(regroup_stamps(&old, CLUSTER, None, now, unix_ms, engines))
        {
            self.stamps(at).stamp = stamp;
        }
    }

    pub(super) fn on_crash(&mut self, now: Time, node: u32) {
        for (_, stamps) in self.engines.range_mut((node, 0)..=(node, u32::MAX)) {
            stamps.wall_clock_at = 0;
            if let Some((older, _)) = stamps.older.take().filter(|(_, until)| now < *until) {
                stamps.stamp = older;
            }
        }
        if self.are_long && node == self.wrong.0 {
            self.wrong.1 += JUMP_MS;
        }
    }
}

impl World {
    /// Gives a newly opened engine the wall-clock time and its persisted timestamp.
    pub(super) fn tell_start(&mut self, at: EngineId) {
        let now = self.clocks[at.node as usize].read(self.now);
        let slot = &mut self.nodes[at.node as usize].slots[at.engine as usize];
        let (Some(engine), Some(effects)) = (&mut slot.engine, &mut slot.effects) else { return };
        self.outages.stamps(at).wall_clock_at = 0;
        self.outages.tell_wall_clock(self.now, now, at, engine, effects);
        engine.on(
            now,
            Input::Started { boot: None, stamp: &self.outages.stamps(at).stamp },
            effects,
        );
    }

    /// True if some node's wall clock jumps ahead in this run.
    pub(super) fn has_wall_clock_jumps(&self) -> bool {
        self.outages.are_long
    }

    fn has_long_outages(&self) -> bool {
        self.outages.are_long && self.options.shape != Shape::Steady
    }

    /// Schedules an outage of all nodes in the middle of the run, if this seed has one.
    pub(super) fn schedule_outage(&mut self) {
        if self.has_long_outages() {
            let at = Duration::from_millis(self.outages.rng.u64(2_000..5_000));
            let lasts = Duration::from_millis(self.outages.rng.u64(600..2_500));
            self.schedule_power_failure(at, lasts);
        }
        if self.has_pauses() {
            let at = Duration::from_millis(self.outages.rng.u64(2_000..5_000));
            let lasts = Duration::from_millis(self.outages.rng.u64(1_100..3_000));
            self.schedule_pause(at, lasts);
        }
    }

    fn has_pauses(&self) -> bool {
        self.outages.has_pauses && self.options.shape != Shape::Steady
    }

    fn schedule_pause(&mut self, at: Duration, lasts: Duration) {
        for node in self.all() {
            self.schedule(at, Event::Pause { node, until: self.now + at + lasts });
        }
    }

    /// Pauses the converged cluster for a long time, and checks that each shard has logged that.
    pub(super) fn check_pause(&mut self) -> Result<(), Failure> {
        if !self.has_pauses() {
            return Ok(());
        }
        self.until(self.now + CONVERGES_WITHIN)?;
        let before = self.clock_estimates();
        let logged_before = self.logged_pauses();

        let lasts = Duration::from_secs(self.outages.rng.u64(10..40));
        self.schedule_pause(Duration::ZERO, lasts);
        self.until(self.now + lasts + CONVERGES_WITHIN)?;

        let logged_after = self.logged_pauses();
        for (shard, pair) in before.into_iter().zip(self.shard_clocks()).enumerate() {
            let (Some(before), Some([after, _])) = pair else {
                return Err(Failure::Liveness(format!(
                    "shard {shard} has no leader around a pause"
                )));
            };

            // Any replica may lead after the pause, and continue from its own estimate.
            let counted_min = after.saturating_sub(*before.end());
            let counted_max = after.saturating_sub(*before.start());
            let logged = logged_after[shard] - logged_before[shard];
            if logged > counted_max || logged + CONVERGES_WITHIN + SLACK < counted_min {
                return Err(Failure::Safety(format!(
                    "shard {shard}: its clock counted {counted_min:?} to {counted_max:?} around a \
                     pause of {lasts:?}, and it logged a pause of {logged:?}"
                )));
            }
        }
        Ok(())
    }

    /// The range of the replicas' estimates of each shard's clock. They drift apart while a shard
    /// is idle.
    fn clock_estimates(&self) -> Vec<Option<RangeInclusive<Duration>>> {
        let of_group = |group| {
            let estimates = Vec::from_iter(self.replicas(group).map(|(node, shard)| {
                let now = self.clocks[node as usize].read(self.now);
                Duration::from_nanos(shard.clock(now).0)
            }));
            Some(*estimates.iter().min()?..=*estimates.iter().max()?)
        };
        (0..self.layout.shards).map(GroupId::of_shard).map(of_group).collect()
    }

    /// The total length of the pauses in each shard's log.
    fn logged_pauses(&self) -> Vec<Duration> {
        self.invariants.models.iter().map(|model| Duration::from_nanos(model.paused)).collect()
    }

    fn schedule_power_failure(&mut self, at: Duration, lasts: Duration) {
        for node in self.all() {
            self.schedule(at, Event::Crash { node });
            self.schedule(at + lasts, Event::Start { node });
        }
    }

    /// Stops the converged cluster for a long time. Then checks that the outage advanced each
    /// shard's expiry clock, which measures TTLs and message delays, but not the shard's ordinary
    /// clock.
    pub(super) fn check_outage(&mut self) -> Result<(), Failure> {
        if !self.has_long_outages() {
            return Ok(());
        }
        self.until(self.now + CONVERGES_WITHIN)?;
        let (began, before) = (self.now, self.shard_clocks());
        let lasts = Duration::from_secs(self.outages.rng.u64(10..40));
        self.schedule_power_failure(Duration::ZERO, lasts);
        self.until(self.now + lasts + 2 * CONVERGES_WITHIN)?;
        let passed = self.now.since(began);
        // `drift` is the most that a fast or slow node clock can add to the measurements below. It
        // builds up while the nodes run (`passed - lasts`). It also affects the wall-clock times at
        // both ends of the outage, because an engine extrapolates each from a reading that is up to
        // `WALL_CLOCK_EVERY` old.
        let off = self.conditions.clocks_off_millionths_max.unsigned_abs();
        let drift = (passed - lasts + 2 * WALL_CLOCK_EVERY) * off / 1_000_000;
        for (shard, pair) in before.into_iter().zip(self.shard_clocks()).enumerate() {
            let (Some(before), Some(after)) = pair else {
                return Err(Failure::Liveness(format!(
                    "shard {shard} has no leader around an outage"
                )));
            };
            let [group, expiry] = [0, 1].map(|clock| after[clock].saturating_sub(before[clock]));
            if group > passed - lasts + drift
                || expiry > passed + drift
                || expiry + drift + MARGIN + SLACK < passed
            {
                return Err(Failure::Safety(format!(
                    "shard {shard}: {passed:?} passed, {lasts:?} of it in an outage; its clock counted {group:?}, its expiry clock {expiry:?}"
                )));
            }
        }
        Ok(())
    }

    /// Returns `[clock, expiry clock]` for each shard, read from its leader, or `None` for a shard
    /// without a leader.
    fn shard_clocks(&self) -> Vec<Option<[Duration; 2]>> {
        let of_leader = |group| {
            let (node, shard) = self.replicas(group).find(|(_, it)| it.raft().is_leader())?;
            let now = self.clocks[node as usize].read(self.now);
            let clock = Duration::from_nanos(shard.clock(now).max(shard.state().clock()).0);
            Some([clock, clock + shard.state().downtime()])
        };
        (0..self.layout.shards).map(GroupId::of_shard).map(of_leader).collect()
    }
}
