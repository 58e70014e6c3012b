//! An engine's measurements, and its verdict on itself.

use super::{Ailment, Report, Vitals};
use crate::time::{Duration, Time};
use alloc::vec::Vec;

/// The mean interval between assessments. Their timer also samples the loop's delay.
pub const ASSESS_EVERY: Duration = Duration::from_millis(210);
/// The width of the range over which that interval varies, in milliseconds. A node with a CPU quota
/// runs in periods, and the samples must fall on all of their phases.
const SPREAD_MS: u64 = 101;
/// The step by which the interval moves through that range, in milliseconds.
const SPREAD_STEP_MS: u64 = 62;
/// The duration from which a WAL write counts as stalled, if the majority's are much shorter.
const WRITE_STALLED: Duration = Duration::from_secs(1);
/// The duration from which a WAL write counts as stalled, whatever the other nodes do.
const WRITE_HUNG: Duration = Duration::from_secs(10);
/// The loop is starved if its mean delay exceeds the shortest election timeout divided by this.
const STARVED_TIMEOUT_DIVISOR: u32 = 8;
/// The factor by which a write time or a loop delay must exceed the majority's.
const WORSE_FACTOR: u32 = 4;
/// A node is far if its distance exceeds twice the majority's by this much.
const FAR_MARGIN: Duration = Duration::from_millis(10);
/// The time for which a node still counts as far after its round trips have become short. A thin
/// link looks well as soon as its node leads nothing.
const FAR_HELD_FOR: Duration = Duration::from_secs(15);
/// The time after its start for which an engine may not have heard its peers yet.
const STARTING_FOR: Duration = Duration::from_secs(3);
/// The weight of a new sample in the moving averages is one in this many.
const MEMORY: u32 = 8;

/// The facts of one assessment.
pub struct Observation<'a> {
    /// The number of voting nodes in the cluster.
    pub voters: usize,
    /// True if this node is one of them.
    pub is_voter: bool,
    /// The other voting nodes that the engine hears: the round trip to each, and its vitals unless
    /// it runs an older version.
    pub heard: &'a [(Duration, Option<Vitals>)],
    /// True if the node is short of memory or disk space.
    pub is_short: bool,
    /// True if its resident memory is close to the budget, which may pass by itself.
    pub is_critical: bool,
    /// See [`Vitals::has_little_room`].
    pub has_little_room: bool,
    /// See [`Vitals::is_behind`].
    pub is_behind: bool,
    /// True if a replica knows no leader.
    pub lacks_leader: bool,
    /// True if the engine has a replica.
    pub has_replica: bool,
}

/// A condition that begins and ends only after it has lasted.
struct Lasting {
    onset: u32,
    recovery: u32,
    score: u32,
    is_on: bool,
}

impl Lasting {
    /// Creates a condition that begins after `onset` without a break, and ends after `recovery`.
    /// It also begins if it keeps returning.
    fn new(onset: Duration, recovery: Duration) -> Lasting {
        let steps = |time: Duration| time.as_millis().div_ceil(ASSESS_EVERY.as_millis()) as u32;
        Lasting { onset: steps(onset), recovery: steps(recovery).max(1), score: 0, is_on: false }
    }

    /// Adds an assessment, and returns whether the condition is on. Assessments are counted instead
    /// of time, so a single pause of this node is not lasting.
    fn update(&mut self, applies: bool) -> bool {
        let top = self.onset * self.recovery;
        self.score = match applies {
            true => (self.score + self.recovery).min(top),
            false => self.score.saturating_sub(self.onset),
        };
        self.is_on = self.score == top || (self.is_on && self.score > 0);
        self.is_on
    }

    /// Begins the condition without waiting for it to last.
    fn begin(&mut self) {
        self.score = self.onset * self.recovery;
        self.is_on = true;
    }
}

/// The state with which an engine judges itself.
pub struct Monitor {
    /// The time of the next assessment.
    pub due_at: Time,
    /// The result of the last assessment.
    pub report: Report,
    started_at: Time,
    timeout_min: Duration,
    /// The position of the current interval in its range, in milliseconds.
    spread_ms: u64,
    /// The start of the WAL write in flight.
    write_began_at: Option<Time>,
    /// The longest WAL write that has completed since the last assessment.
    longest_write: Duration,
    /// The conditions of [`Ailment::ALL`].
    ailments: [Lasting; Ailment::ALL.len()],
    far: Lasting,
    far_until: Time,
    broken_link: Lasting,
}

impl Monitor {
    /// Creates the monitor of a healthy engine with these bounds of the election timeout.
    pub fn new(now: Time, timeout_min: Duration, timeout_max: Duration) -> Monitor {
        let seconds = Duration::from_secs;
        let at_once = Duration::ZERO;
        let ailments = Ailment::ALL.map(|ailment| match ailment {
            Ailment::Isolated => Lasting::new(ASSESS_EVERY, at_once),
            Ailment::StalledDisk => Lasting::new(2 * ASSESS_EVERY, seconds(1)),
            Ailment::Full => Lasting::new(seconds(1), ASSESS_EVERY),
            Ailment::Starved => Lasting::new(seconds(3), seconds(5)),
            Ailment::Behind => Lasting::new(seconds(1), seconds(2)),
            // Leaders must have had the time to leave a broken link.
            Ailment::NoLeader => Lasting::new(seconds(5) + 2 * timeout_max, at_once),
        });

        Monitor {
            due_at: now + ASSESS_EVERY,
            report: Report::default(),
            started_at: now,
            timeout_min,
            spread_ms: 0,
            write_began_at: None,
            longest_write: Duration::ZERO,
            ailments,
            far: Lasting::new(seconds(3), seconds(3)),
            far_until: now,
            broken_link: Lasting::new(seconds(2), seconds(3)),
        }
    }

    /// Notes the start of a WAL write.
    #[inline]
    pub fn on_write_begun(&mut self, now: Time) {
        self.write_began_at = Some(now);
    }

    /// Notes that the WAL write is durable.
    #[inline]
    pub fn on_synced(&mut self, now: Time) {
        // Most writes are far too short to matter.
        if let Some(began_at) = self.write_began_at.take()
            && now > began_at + WRITE_STALLED / (2 * WORSE_FACTOR)
        {
            self.longest_write = self.longest_write.max(now.since(began_at));
        }
    }

    /// Forgets the age of the write in flight, because the whole process was paused.
    pub fn on_resumed(&mut self, now: Time) {
        self.write_began_at = self.write_began_at.map(|_| now);
    }

    /// Takes new measurements, and judges them. Call it once [`Monitor::due_at`] has come.
    pub fn assess(&mut self, now: Time, seen: &Observation<'_>) {
        let own = self.measure(now, seen);
        self.spread_ms = (self.spread_ms + SPREAD_STEP_MS) % SPREAD_MS;
        let shortest = ASSESS_EVERY - Duration::from_millis(SPREAD_MS / 2);
        self.due_at = now + shortest + Duration::from_millis(self.spread_ms);

        for ailment in Ailment::ALL {
            let applies = self.shows(ailment, now, &own, seen);
            self.ailments[position(ailment)].update(applies);
        }

        // A busy loop lengthens the round trips that it measures, at both of their ends.
        let margin = FAR_MARGIN + 3 * own.loop_delay;
        let is_far = seen.is_majority(|it| own.distance > 2 * it.distance + margin, false);
        let has_broken_link = seen.reports().any(|it| it.reach > own.reach);

        if self.far.update(is_far) {
            self.far_until = now + FAR_HELD_FOR;
        }

        self.report.vitals = own;
        self.report.verdict.is_far = now < self.far_until;
        self.report.verdict.has_broken_link = self.broken_link.update(has_broken_link);
        self.assess_room(now, seen);
    }

    /// Judges only the node's room. Call it when a shortage begins, so that the peers leave the
    /// node behind before they would refuse writes for it.
    pub fn assess_room(&mut self, now: Time, seen: &Observation<'_>) {
        // No shard stops growing for a non-voting node, so the others' room does not matter.
        if seen.is_short && (!seen.is_voter || seen.has_majority_room()) {
            self.ailments[position(Ailment::Full)].begin();
        }

        // A node that starts without room must be sent nothing until it knows about the others.
        let is_presumed_full = seen.is_short
            && self.is_starting(now)
            && seen.reports().count() < seen.majority()
            && seen.voters > seen.majority();

        let mut lasting = Ailment::ALL.into_iter().filter(|it| self.has(*it));
        let ailment = if is_presumed_full { Some(Ailment::Full) } else { lasting.next() };
        self.report.verdict.ailment = ailment;
    }

    /// True while the engine may not have heard its peers yet, so that its verdict says little.
    pub fn is_starting(&self, now: Time) -> bool {
        now.since(self.started_at) < STARTING_FOR
    }

    fn has(&self, ailment: Ailment) -> bool {
        self.ailments[position(ailment)].is_on
    }

    fn measure(&mut self, now: Time, seen: &Observation<'_>) -> Vitals {
        let before = self.report.vitals;
        let faded = |time: Duration| time - time / MEMORY;

        // A long write is remembered for a while, so that a series of them counts as one stall.
        let completed = core::mem::take(&mut self.longest_write);
        let remembered = faded(before.write_time.min(2 * WRITE_STALLED));
        let write_time = remembered.max(completed).max(self.pending_write(now));

        // Limit the sample, so that one long pause does not look like a starved loop.
        let lateness = now.since(self.due_at).min(self.timeout_min);

        Vitals {
            write_time,
            loop_delay: faded(before.loop_delay) + lateness / MEMORY,
            distance: seen.distance(),
            reach: seen.reach() as u32,
            has_little_room: seen.has_little_room,
            is_behind: seen.is_behind,
        }
    }

    /// The age of the WAL write in flight, or zero.
    fn pending_write(&self, now: Time) -> Duration {
        self.write_began_at.map_or(Duration::ZERO, |at| now.since(at))
    }

    /// True if this assessment shows an ailment.
    fn shows(&self, ailment: Ailment, now: Time, own: &Vitals, seen: &Observation<'_>) -> bool {
        match ailment {
            Ailment::Isolated => {
                seen.reach() < seen.majority() && (seen.lacks_leader || !seen.has_replica)
            }
            Ailment::StalledDisk => {
                let is_faster = |it: &Vitals| it.write_time * WORSE_FACTOR < own.write_time;
                let is_worse = seen.is_majority(is_faster, true) || seen.is_unanimous(is_faster);
                (own.write_time > WRITE_STALLED && is_worse) || self.pending_write(now) > WRITE_HUNG
            }
            Ailment::Full => {
                // A node that was left behind cannot catch up, whatever has become of the others.
                let is_stuck = self.has(Ailment::Full) && seen.is_short && seen.is_behind;
                is_stuck || ((seen.is_short || seen.is_critical) && seen.has_majority_room())
            }
            Ailment::Starved => {
                own.loop_delay > self.timeout_min / STARVED_TIMEOUT_DIVISOR
                    && seen.is_majority(|it| it.loop_delay * WORSE_FACTOR < own.loop_delay, false)
            }
            Ailment::Behind => own.is_behind && seen.is_majority(|it| !it.is_behind, false),
            Ailment::NoLeader => seen.lacks_leader,
        }
    }
}

/// The index of an ailment in [`Ailment::ALL`].
fn position(ailment: Ailment) -> usize {
    ailment as usize - 1
}

impl Observation<'_> {
    fn majority(&self) -> usize {
        self.voters / 2 + 1
    }

    fn reach(&self) -> usize {
        self.heard.len() + usize::from(self.is_voter)
    }

    fn reports(&self) -> impl Iterator<Item = &Vitals> {
        self.heard.iter().filter_map(|(_, vitals)| vitals.as_ref())
    }

    /// True if the other nodes that do well form a majority. `is_unknown_well` applies to those
    /// that report no vitals.
    fn is_majority(&self, is_well: impl Fn(&Vitals) -> bool, is_unknown_well: bool) -> bool {
        let vitals = self.heard.iter().map(|(_, vitals)| vitals.as_ref());
        vitals.filter(|it| it.map_or(is_unknown_well, &is_well)).count() >= self.majority()
    }

    /// True if the engine hears another voting node, and all that it hears do well.
    fn is_unanimous(&self, is_well: impl Fn(&Vitals) -> bool) -> bool {
        let mut vitals = self.heard.iter().map(|(_, vitals)| vitals.as_ref());
        !self.heard.is_empty() && vitals.all(|it| it.is_some_and(&is_well))
    }

    fn has_majority_room(&self) -> bool {
        self.is_majority(|it| !it.has_little_room, false)
    }

    /// The round trip to the nearest majority, or zero if the engine needs or hears none.
    fn distance(&self) -> Duration {
        let mut round_trips = Vec::from_iter(self.heard.iter().map(|(round_trip, _)| *round_trip));
        round_trips.extend(self.is_voter.then_some(Duration::ZERO));
        round_trips.sort_unstable();
        round_trips.get(self.majority() - 1).copied().unwrap_or_default()
    }
}
