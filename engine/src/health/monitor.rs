//! An engine's measurements, and its verdict on itself.

use super::{Ailment, Report, Verdict, Vitals};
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
}

/// The state with which an engine judges itself.
pub struct Monitor {
    /// The time of the next assessment.
    pub due_at: Time,
    /// The result of the last assessment.
    pub report: Report,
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
            timeout_min,
            spread_ms: 0,
            write_began_at: None,
            longest_write: Duration::ZERO,
            ailments,
            far: Lasting::new(seconds(3), seconds(3)),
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

        let mut ailment = None;
        for (at, candidate) in Ailment::ALL.into_iter().enumerate() {
            let applies = self.shows(candidate, now, &own, seen);
            let is_lasting = self.ailments[at].update(applies);
            if is_lasting {
                ailment.get_or_insert(candidate);
            }
        }

        // A busy loop lengthens the round trips that it measures, at both of their ends.
        let margin = FAR_MARGIN + 3 * own.loop_delay;
        let is_far = seen.is_majority(|it| own.distance > 2 * it.distance + margin, false);
        let has_broken_link = seen.reports().any(|it| it.reach > own.reach);

        let verdict = Verdict {
            ailment,
            is_far: self.far.update(is_far),
            has_broken_link: self.broken_link.update(has_broken_link),
        };
        self.report = Report { vitals: own, verdict };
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
                let is_stalled =
                    own.write_time > WRITE_STALLED && seen.is_majority(is_faster, true);
                is_stalled || self.pending_write(now) > WRITE_HUNG
            }
            Ailment::Full => seen.is_short && seen.is_majority(|it| !it.has_little_room, false),
            Ailment::Starved => {
                own.loop_delay > self.timeout_min / STARVED_TIMEOUT_DIVISOR
                    && seen.is_majority(|it| it.loop_delay * WORSE_FACTOR < own.loop_delay, false)
            }
            Ailment::Behind => own.is_behind && seen.is_majority(|it| !it.is_behind, false),
            Ailment::NoLeader => seen.lacks_leader,
        }
    }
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

    /// The round trip to the nearest majority, or zero if the engine needs or hears none.
    fn distance(&self) -> Duration {
        let mut round_trips = Vec::from_iter(self.heard.iter().map(|(round_trip, _)| *round_trip));
        round_trips.extend(self.is_voter.then_some(Duration::ZERO));
        round_trips.sort_unstable();
        round_trips.get(self.majority() - 1).copied().unwrap_or_default()
    }
}
