//! The queue entries that only a leader can propose, because they depend on the wall clock and its
//! resources: the ticks of schedules, and the memory and disk budgets of queues.
//!
//! The leader also validates new schedules, and warns of queues that are halted or nearly full.

use super::cron::{self, Ticks};
use crate::budget::Demand;
use crate::effects::Note;
use crate::entry::kind;
use crate::ids::Index;
use crate::level::Level;
use crate::limits::{
    ANSWER_PAGES_MAX, FIRINGS_AT_ONCE_MAX, PAGE_BYTES_MAX, PAGE_BYTES_MIN, TICK_LATE_MS_MAX,
};
use crate::machine::{BackfillTurn, BodyAt, Machine, Phase, QueueRoom, ScheduleTick};
use crate::shard::clients::caller::Caller;
use crate::shard::clients::responder::Hint;
use crate::shard::leader::admission::is_nearly_full;
use crate::shard::leader::base::Context;
use crate::shard::replica::Replica;
use crate::shard::step::{QueueBudget, Step};
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use wire::limits::VALUE_BYTES_MAX;
use wire::message::QueueSchedule;
use wire::queues::{Missed, Schedule};
use wire::{Code, Kind};

/// The interval at which the wall clock is read while schedules exist. Polling is needed because
/// the wall clock can jump.
const CLOCK_CHECK_EVERY: Duration = Duration::from_secs(1);
/// The delay before a refused entry is proposed again.
const RETRY: Duration = Duration::from_millis(20);
/// The maximum number of backfills that advance at once.
const BACKFILLS_AT_ONCE_MAX: usize = 8;
/// The minimum interval between warnings about halted or nearly full queues.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// The step back of the wall clock from which schedules follow it, in milliseconds. After a shorter
/// one they wait, so that no tick fires twice.
const REWIND_MS_MIN: u64 = 60_000;
/// The maximum number of schedules whose next tick moves back in one loop iteration.
const REWINDS_AT_ONCE_MAX: usize = 256;
/// The time for which the wall clock must stay back before schedules follow it.
const REWIND_AFTER: Duration = Duration::from_secs(5);

/// The leader's state for its background queue tasks: proposing schedule ticks, queue budgets and
/// backfills, and warning about full queues.
pub struct QueueDuties {
    /// The log index of the last proposed tick or budget. No more are proposed until this index is
    /// applied.
    proposed: Index,
    pub wake_at: Time,
    warn_at: Time,
    /// The page of message bodies that a new subscription's backfill waits for.
    pub needed_page: Option<u64>,
    /// The backfill that was last looked at.
    last_backfill: BackfillTurn,
    /// The latest wall clock time from which a next tick may have been computed. A new leader does
    /// not know it, and checks all schedules.
    latest_ms: u64,
    /// The time since which the wall clock has been far before `latest_ms`.
    set_back_since: Option<Time>,
    /// The wall clock time up to which ticks may have fired before a rewind.
    fired_until_ms: u64,
}

impl QueueDuties {
    pub fn new() -> QueueDuties {
        QueueDuties {
            proposed: Index::ZERO,
            wake_at: Time::MAX,
            warn_at: Time::ZERO,
            needed_page: None,
            last_backfill: BackfillTurn::FIRST,
            latest_ms: u64::MAX,
            set_back_since: None,
            fired_until_ms: 0,
        }
    }

    /// Proposes the schedule ticks that are due, and a new queue budget if one is needed. Both are
    /// computed from the applied state. The next loop iteration flushes the entries.
    #[inline]
    pub fn propose_due(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        self.wake_at = Time::MAX;
        if cx.replica.state.has_queues() && self.proposed <= cx.replica.applied {
            self.propose_entries(cx, step);
        }
    }

    /// Warns of queues that are halted or nearly full.
    fn warn_of_queues(&mut self, replica: &Replica, step: &mut Step<'_>) {
        let machine = replica.state.machine();
        let group = replica.group;
        let (rows_bytes, limits) = machine.queue_room();
        let bodies_bytes = machine.bodies_bytes();
        let halted = machine.queues_halted();

        let mut warn = |note| {
            step.effects.notes.push(note);
            self.warn_at = step.now + WARN_EVERY;
        };

        if is_nearly_full(rows_bytes, limits.rows_bytes) {
            warn(Note::QueuesFull { group, bytes: rows_bytes });
        }
        if is_nearly_full(bodies_bytes, limits.bodies_bytes) {
            warn(Note::QueuesFillDisk { group, bytes: bodies_bytes });
        }
        if halted > 0 {
            warn(Note::QueuesHalted { group, partitions: halted });
        }
    }

    /// Adds a `SCHEDULE_FIRE` entry to `entries` for each schedule whose tick is due, up to a
    /// limit. If it reaches one that is not due, it sets `wake_at` to check again.
    fn fire_due_schedules(
        &mut self,
        machine: &Machine,
        step: &Step<'_>,
        entries: &mut Vec<(Kind, Vec<u8>)>,
    ) {
        if machine.next_ticks().next().is_none() {
            return;
        }
        let Some(now_ms) = step.shared.majority_clock.map(|clock| clock.read(step.now)) else {
            // The engine has not read the wall clock yet.
            self.wake_at = step.now + CLOCK_CHECK_EVERY;
            return;
        };

        // The schedules are ordered by their next ticks, so the first that is not due ends the
        // loop.
        for (number, schedule) in machine.next_ticks().take(FIRINGS_AT_ONCE_MAX) {
            if now_ms < schedule.next_ms {
                let left = Duration::from_millis(schedule.next_ms - now_ms);
                self.wake_at = step.now + left.min(CLOCK_CHECK_EVERY);
                break;
            }
            let tick = fire(number, &schedule, now_ms, self.fired_until_ms);
            entries.push((kind::SCHEDULE_FIRE, tick.encode()));
        }

        if machine.rules().rewound_ticks {
            self.rewind_schedules(machine, step.now, now_ms, entries);
        }
    }

    /// Adds entries that move the next ticks back, if they were computed while the wall clock was
    /// far ahead. Otherwise the schedules would be silent until it got there again.
    fn rewind_schedules(
        &mut self,
        machine: &Machine,
        now: Time,
        now_ms: u64,
        entries: &mut Vec<(Kind, Vec<u8>)>,
    ) {
        let tolerated_ms = now_ms.saturating_add(REWIND_MS_MIN);
        if self.latest_ms <= tolerated_ms {
            self.latest_ms = self.latest_ms.max(now_ms);
            self.set_back_since = None;
            return;
        }
        let since = *self.set_back_since.get_or_insert(now);
        if now.since(since) < REWIND_AFTER {
            return;
        }

        let rewinds = machine.next_ticks().filter_map(|(number, schedule)| {
            let ticks = Ticks::read(schedule.when, schedule.zone, Level::NEWEST)?;
            let next_ms = ticks.after(now_ms)?;
            let skips_a_tick = schedule.next_ms > ticks.after(tolerated_ms)?;
            let tick_ms = schedule.next_ms;
            skips_a_tick.then_some(ScheduleTick {
                schedule: number,
                tick_ms,
                next_ms,
                pushes: false,
            })
        });

        let rewinds = Vec::from_iter(rewinds.take(REWINDS_AT_ONCE_MAX));
        if rewinds.is_empty() {
            self.latest_ms = now_ms;
        }
        for rewind in rewinds {
            self.fired_until_ms = self.fired_until_ms.max(rewind.tick_ms);
            entries.push((kind::SCHEDULE_FIRE, rewind.encode()));
        }
    }

    /// Adds the next `BACKFILL` entry of some new subscriptions to `entries`.
    ///
    /// A *backfill* copies a topic's retained messages into a new subscription. Its entries say
    /// which copies pass the subscription's filter, and in which groups they are. That depends on
    /// the message bodies, so a backfill may first need a page of bodies from disk.
    fn advance_backfills(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        entries: &mut Vec<(Kind, Vec<u8>)>,
    ) {
        self.needed_page = None;
        let machine = replica.state.machine();
        let pages = &replica.pages;
        let body_in_memory = |at: BodyAt| pages.get(at.page())?.body(at.slot());

        // Backfills take turns, so start after the one that was handled last. Each yields the
        // payload of its next entry, or else the number of a page that it needs in memory first.
        let backfills = machine.backfill_steps(self.last_backfill, body_in_memory);
        for (backfill, payload_or_page) in backfills.take(BACKFILLS_AT_ONCE_MAX) {
            self.last_backfill = backfill;
            match payload_or_page {
                Ok(payload) => entries.push((kind::BACKFILL, payload)),
                Err(page) => self.needed_page = self.needed_page.or(Some(page)),
            }
        }

        // Load only the first missing page, and try again soon. A page that has just filled up is
        // still in the state machine, so `take_page_updates` first moves it to `replica.pages`.
        if let Some(page) = self.needed_page {
            replica.take_page_updates();
            replica.need_page(step, page);
            self.wake_at = self.wake_at.min(step.now + RETRY);
        }
    }

    /// Proposes a new queue budget, the schedule ticks and the backfill steps that are due, and
    /// sets `wake_at`. Also warns of queues that need attention.
    fn propose_entries(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        assert!(self.proposed <= cx.replica.applied, "no tick is proposed twice");
        if !cx.replica.rules().topics {
            return;
        }

        if step.now >= self.warn_at {
            self.warn_of_queues(cx.replica, step);
        }

        let machine = cx.replica.state.machine();
        let mut entries = Vec::new();
        let may_borrow = machine.rules().lending && step.shared.layout.count() > 1;
        if let Some(room) = budget_to_propose(machine, step.shared.queue_share, may_borrow) {
            entries.push((kind::QUEUE_ROOM, room.encode()));
        }
        self.fire_due_schedules(machine, step, &mut entries);
        self.advance_backfills(cx.replica, step, &mut entries);

        // After a proposal, wake at once, so that the next loop iteration flushes it.
        for (kind, payload) in entries {
            let proposed = cx.propose_own(step, kind, &payload);
            match proposed {
                Some(index) => {
                    self.proposed = index;
                    self.wake_at = step.now;
                }
                None => self.wake_at = self.wake_at.min(step.now + RETRY),
            }
        }
    }
}

/// Refuses a schedule that never ticks, or that cannot be parsed at the shard's feature level.
/// Returns true if it refused the request.
///
/// If the feature level is too low for the schedule's time zone name, the error is `BadSchedule`,
/// as it would be from an older build. That error makes the client retry with the zone's POSIX
/// rule.
#[cold]
pub fn refuses_schedule(
    replica: &Replica,
    step: &mut Step<'_>,
    caller: Caller,
    schedule: &QueueSchedule<'_>,
) -> bool {
    let ticks_at = |level| {
        Ticks::read(schedule.when, schedule.zone, level).and_then(|it| it.after(0)).is_some()
    };
    let level = replica.state.level();
    if schedule.when.is_empty() || ticks_at(level) {
        return false;
    }

    if ticks_at(Level::EXTENDED_SCHEDULES) && cron::read_zone(schedule.zone, level).is_some() {
        replica.refuse_for_level(step, caller, Level::EXTENDED_SCHEDULES);
    } else {
        step.responder().error(caller, Code::BadSchedule, Hint::NONE);
    }
    true
}

/// Returns the queue budget to propose, given the shard's `share` of the node's resources, or
/// `None` if no update is needed. A changed limit alone causes no proposal while usage is far below
/// both the old and the new limit.
fn budget_to_propose(machine: &Machine, share: QueueBudget, may_borrow: bool) -> Option<QueueRoom> {
    let (rows, current) = machine.queue_room();
    let page_bytes = (share.pages_bytes / ANSWER_PAGES_MAX as u64)
        .clamp(PAGE_BYTES_MIN.into(), PAGE_BYTES_MAX.into()) as u32;
    let mut rows_bytes = share.rows_bytes;
    let mut bodies_bytes =
        if machine.rules().backlog_budgets { share.disk_bytes } else { u64::MAX };
    if may_borrow {
        rows_bytes = limit_before_grant(rows, current.rows_bytes, rows_bytes);
        bodies_bytes =
            limit_before_grant(machine.bodies_bytes(), current.bodies_bytes, bodies_bytes);
    }

    let matters = |used: u64, new: u64, old: u64| {
        !machine.has_grant() && new != old && used > new.min(old) / 16
    };
    let bodies_used = || machine.bodies_bytes() + VALUE_BYTES_MAX as u64;
    let is_due = page_bytes != current.page_bytes
        || matters(rows, rows_bytes, current.rows_bytes)
        || matters(bodies_used(), bodies_bytes, current.bodies_bytes);

    // Do not change the budget during a split. With more shards, each gets a smaller share. But
    // this shard may still store the messages that move to the other shard, and they would count
    // against that smaller budget.
    let is_due = is_due && machine.phase() == Phase::Serving;
    is_due.then_some(QueueRoom { rows_bytes, page_bytes, bodies_bytes })
}

/// The limit of a shard that has had no grant yet. A restored shard may need more than its `share`
/// for what it has `used`. It then keeps its `present` limit, which the first grant corrects.
fn limit_before_grant(used: u64, present: u64, share: u64) -> u64 {
    let needs_loan = Demand::of_unevictable(present, used).need > share;
    if needs_loan && present < u64::MAX { present.max(share) } else { share }
}

/// Builds the log entry for a schedule whose tick is due, or whose first tick is not computed yet.
/// The ticks before `fired_until_ms` may have fired before a rewind.
fn fire(number: u64, schedule: &Schedule<'_>, now_ms: u64, fired_until_ms: u64) -> ScheduleTick {
    let tick_ms = schedule.next_ms;
    assert!(tick_ms <= now_ms, "no tick is proposed early");

    // `from_ms` is the time after which the next tick lies. Continuing from `now_ms` passes over
    // all missed ticks.
    let is_missed = now_ms - tick_ms > TICK_LATE_MS_MAX;
    let (pushes, from_ms) = match schedule.missed {
        _ if tick_ms == 0 => (false, now_ms),
        // The clock has jumped forward again, so it was wrong when it went back.
        _ if is_missed && tick_ms < fired_until_ms => (false, now_ms),
        Missed::Skip | Missed::Once if is_missed => (schedule.missed == Missed::Once, now_ms),
        _ => (true, tick_ms),
    };

    let ticks = Ticks::read(schedule.when, schedule.zone, Level::NEWEST);
    let next_ms = ticks.and_then(|ticks| ticks.after(from_ms));
    ScheduleTick { schedule: number, tick_ms, next_ms: next_ms.unwrap_or(u64::MAX), pushes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_ticks_push_nothing_one_message_or_one_each() {
        let at = |missed, now_ms| {
            let (label, when, zone, payload) = (&[], b"@every 1000", &[], &[]);
            let schedule = Schedule {
                next_ms: 5_000,
                pushed: 0,
                skipped: 0,
                priority: 0,
                missed,
                label,
                when,
                zone,
                payload,
            };
            let ScheduleTick { pushes, next_ms, .. } = fire(1, &schedule, now_ms, 0);
            (pushes, next_ms)
        };
        assert_eq!(at(Missed::Skip, 6_500), (true, 6_000), "it is only late");
        assert_eq!(at(Missed::Skip, 60_500), (false, 61_000));
        assert_eq!(at(Missed::Once, 60_500), (true, 61_000));
        assert_eq!(at(Missed::All, 60_500), (true, 6_000));
    }

    #[test]
    fn a_restored_shard_keeps_the_loan_that_its_messages_need() {
        assert_eq!(limit_before_grant(45, 90, 33), 90);
        assert_eq!(limit_before_grant(10, 90, 33), 33, "a loan that is not needed ends");
        assert_eq!(limit_before_grant(45, u64::MAX, 33), 33, "no limit is no loan");
    }
}
