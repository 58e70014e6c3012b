//! Timers, ordered by deadline.
//!
//! A timer belongs to one object, which stores its deadline and has a number from the registry's
//! counter. (deadline, number) orders the timers and identifies one for removal. No object has two
//! timers. Timers are not stored in snapshots. They are armed again from the objects' deadlines
//! when a snapshot is loaded.
//!
//! Separate maps keep the common cases cheap:
//!
//! - Session timers are many, and seldom change. The timers of calls change often, so they have a
//!   separate, small map.
//! - Messages that are delivered together share a deadline and have adjacent ids, so their timers
//!   are stored as bitmaps, with one bit for each message.
//! - TTLs and delays use the expiry clock, which is ahead of the shard's clock by the sum of its
//!   outages ([`crate::outage`]). Recording an outage only changes that offset, and so brings all
//!   these timers forward without touching them.

use super::SessionRegistry;
use super::numbers::Numbers;
use crate::machine::collections::slice::Slice;
use crate::time::{Duration, Elapsed};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The event that a timer triggers, with the slot of the affected row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) enum Timer {
    /// A session ends.
    SessionEnd(u32),
    /// The record of an ended session is deleted.
    SessionForget(u32),
    /// A batch of idempotency records is dropped.
    Records(u32),
    /// The lease of a lock's grant expires.
    LockLease(u32),
    /// The minimum hold time of a lock ends, so the lock can be granted again.
    LockOpens(u32),
    /// A wait for a lock or a message times out.
    Wait(u32),
    /// A message's visibility timeout ends. The timer's number is the message's id.
    Message,
    /// A message's delay or time to live ends, by the expiry clock. The timer's number is the
    /// message's id.
    MessageExpiry,
    /// A queue service timer that does not belong to a single message.
    Queue(QueueTimer, u32),
    /// A cache entry's time to live ends, by the expiry clock.
    EntryExpiry(u32),
    /// The lease of a cache entry's owner expires.
    OwnerLapse(u32),
}

/// The timers of the queue service that do not belong to a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) enum QueueTimer {
    /// A message group's pause ends, or a group that is being dead-lettered moves its next message.
    Group,
    /// A circuit breaker closes, or retained messages expire.
    Partition,
    /// A deduplication id or a reader's offset expires.
    Memo,
}

/// All armed timers of a shard.
pub(super) struct Timers {
    pub(super) sessions: BTreeMap<(Elapsed, u64), u32>,
    pub(super) messages: Numbers<Elapsed>,
    pub(super) others: BTreeMap<(Elapsed, u64), Timer>,
    pub(super) expiries: Expiries,
    /// The earliest deadline of any timer, on the shard's clock. Cached, because every log entry
    /// reads it at least once.
    earliest: Elapsed,
}

/// The timers on the expiry clock.
pub(super) struct Expiries {
    pub(super) keys: BTreeMap<(Elapsed, u64), u32>,
    pub(super) messages: Numbers<Elapsed>,
    /// The time by which the expiry clock is ahead of the shard's clock, in nanoseconds.
    pub(super) downtime: u64,
    /// The earliest deadline in `keys` and `messages`, converted to the shard's clock.
    earliest: Elapsed,
}

const NO_TIMER: (Elapsed, u64) = (Elapsed::MAX, 0);

impl Default for Timers {
    fn default() -> Timers {
        let earliest = Elapsed::MAX;
        let expiries =
            Expiries { keys: BTreeMap::new(), messages: Numbers::default(), downtime: 0, earliest };

        Timers {
            sessions: BTreeMap::new(),
            messages: Numbers::default(),
            others: BTreeMap::new(),
            expiries,
            earliest,
        }
    }
}

impl Expiries {
    /// Returns the earliest timer's deadline, and the number of the object that the timer belongs
    /// to.
    fn first(&self) -> (Elapsed, u64) {
        let key = self.keys.first_key_value().map_or(NO_TIMER, |(key, _)| *key);
        key.min(self.messages.first().unwrap_or(NO_TIMER))
    }

    /// Converts a time from the expiry clock to the shard's clock.
    #[inline]
    pub(super) fn expiry_to_shard_time(&self, deadline: Elapsed) -> Elapsed {
        deadline.saturating_sub(Duration::from_nanos(self.downtime))
    }
}

impl Timers {
    /// Arms a timer, identified by `deadline` and its object's `number`. Does nothing for a
    /// deadline of [`Elapsed::MAX`].
    #[inline]
    pub(super) fn arm(&mut self, deadline: Elapsed, number: u64, timer: Timer) {
        if deadline == Elapsed::MAX {
            return;
        }

        let before = match timer {
            Timer::SessionEnd(slot) => self.sessions.insert((deadline, number), slot).is_some(),
            Timer::Message => !self.messages.insert(deadline, number),
            Timer::EntryExpiry(_) | Timer::MessageExpiry => {
                self.arm_expiry(deadline, number, timer);
                return;
            }
            _ => self.others.insert((deadline, number), timer).is_some(),
        };
        assert!(!before, "an object has one timer");

        self.earliest = self.earliest.min(deadline);
    }

    fn arm_expiry(&mut self, deadline: Elapsed, number: u64, timer: Timer) {
        assert!(deadline != Elapsed::MAX, "what never ends has no timer");

        let expiries = &mut self.expiries;
        let before = match timer {
            Timer::EntryExpiry(slot) => expiries.keys.insert((deadline, number), slot).is_some(),
            _ => !expiries.messages.insert(deadline, number),
        };
        assert!(!before, "an object has one timer");

        expiries.earliest = expiries.earliest.min(expiries.expiry_to_shard_time(deadline));
        self.earliest = self.earliest.min(expiries.earliest);
    }

    /// Disarms and returns the expiry timer of a message or cache entry. Returns `None` if the
    /// timer has already fired.
    pub(super) fn disarm_expiry(&mut self, deadline: Elapsed, number: u64) -> Option<Timer> {
        let is_message = self.expiries.messages.remove(deadline, number);
        let timer = match is_message {
            true => Timer::MessageExpiry,
            false => Timer::EntryExpiry(self.expiries.keys.remove(&(deadline, number))?),
        };

        // Setting the same downtime again recomputes the earliest deadline.
        if self.expiries.expiry_to_shard_time(deadline) == self.expiries.earliest {
            self.set_downtime(self.expiries.downtime);
        }
        Some(timer)
    }

    /// Sets the time by which the expiry clock is ahead of the shard's clock, and recomputes the
    /// earliest deadline.
    pub(super) fn set_downtime(&mut self, nanos: u64) {
        assert!(nanos >= self.expiries.downtime, "the expiry clock never goes back");
        self.expiries.downtime = nanos;

        let (first_expiry, _) = self.expiries.first();
        self.expiries.earliest = self.expiries.expiry_to_shard_time(first_expiry);

        let (first_other, _) = self.first_on_shard_clock();
        self.earliest = first_other.min(self.expiries.earliest);
    }

    /// Disarms the timer identified by `deadline` and its object's `number`. Does nothing if the
    /// timer has already fired.
    pub(super) fn disarm(&mut self, deadline: Elapsed, number: u64) {
        if deadline != Elapsed::MAX {
            self.others.remove(&(deadline, number));
            self.refresh_earliest(deadline);
        }
    }

    /// Disarms the expiry timer of a live session, unless it has fired.
    pub(super) fn disarm_session(&mut self, deadline: Elapsed, number: u64) {
        self.sessions.remove(&(deadline, number));
        self.refresh_earliest(deadline);
    }

    /// Disarms the timer of a message, if it has not fired.
    #[inline]
    pub(super) fn disarm_message(&mut self, deadline: Elapsed, id: u64) {
        if deadline != Elapsed::MAX {
            self.messages.remove(deadline, id);
            self.refresh_earliest(deadline);
        }
    }

    /// Updates the cached earliest deadline after a timer with `deadline` was removed.
    #[inline]
    fn refresh_earliest(&mut self, deadline: Elapsed) {
        if deadline == self.earliest {
            let (first, _) = self.first_on_shard_clock();
            self.earliest = first.min(self.expiries.earliest);
        }
    }

    /// Returns the deadline and the object number of the earliest timer, ignoring those in
    /// `expiries`. The deadline is [`Elapsed::MAX`] if there is no such timer.
    fn first_on_shard_clock(&self) -> (Elapsed, u64) {
        let session = self.sessions.first_key_value().map_or(NO_TIMER, |(key, _)| *key);
        let other = self.others.first_key_value().map_or(NO_TIMER, |(key, _)| *key);
        session.min(other).min(self.messages.first().unwrap_or(NO_TIMER))
    }

    /// Removes the first timer that is due at `now`, and returns it with the number of the object
    /// that it belongs to.
    pub(super) fn take_due(&mut self, now: Elapsed) -> Option<(u64, Timer)> {
        if !self.has_overdue_timer(now) {
            return None;
        }

        // Timers run on two clocks: TTLs on the expiry clock, which also counts outages, and all
        // others on the shard's clock. Compare the first timer of each on the shard's clock.
        let (deadline, number) = self.first_on_shard_clock();
        let (ttl_deadline, ttl_number) = self.expiries.first();
        let ttl_on_shard_clock = self.expiries.earliest;

        if (ttl_on_shard_clock, ttl_number) < (deadline, number) {
            assert!(ttl_on_shard_clock == self.earliest, "the first expiry is the earliest");
            Some((ttl_number, self.disarm_expiry(ttl_deadline, ttl_number)?))
        } else {
            assert!(deadline == self.earliest, "the first one is the earliest");
            Some((number, self.disarm_on_shard_clock(deadline, number)?))
        }
    }

    /// Disarms and returns a timer on the shard's clock, whichever of the three maps has it.
    #[inline]
    fn disarm_on_shard_clock(&mut self, deadline: Elapsed, number: u64) -> Option<Timer> {
        let was_in_messages = self.messages.remove(deadline, number);
        let timer = if was_in_messages {
            Timer::Message
        } else if let Some(timer) = self.others.remove(&(deadline, number)) {
            timer
        } else {
            Timer::SessionEnd(self.sessions.remove(&(deadline, number))?)
        };

        self.refresh_earliest(deadline);
        Some(timer)
    }

    /// Frees as many timers as `slice` allows. Returns true when none is left.
    pub(super) fn free_slice(&mut self, slice: &mut Slice) -> bool {
        while let Some(_timer) = self.take_due(Elapsed::MAX) {
            let may_continue = slice.spend(1, 0);
            if !may_continue {
                return false;
            }
        }
        true
    }

    /// Returns the earliest deadline of all armed timers, or `None` if no timer is armed.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Elapsed> {
        (self.earliest != Elapsed::MAX).then_some(self.earliest)
    }

    /// True if a timer that is due at `now` has not fired yet.
    #[inline]
    pub(super) fn has_overdue_timer(&self, now: Elapsed) -> bool {
        self.earliest <= now
    }
}

impl SessionRegistry {
    /// Moves the deadline of every live session and lease by `paused`, after a pause of the shard.
    pub(in crate::machine) fn extend_sessions(&mut self, paused: Duration) {
        let rows = self.sessions.table.iter();
        let live = rows.filter(|(_, it)| !it.is_over(self.clock));
        let live: Vec<_> = live.map(|(slot, it)| (slot, it.deadline)).collect();

        for (slot, deadline) in live {
            self.set_deadline(slot, deadline + paused);
        }
    }

    /// The ids of the messages whose visibility timeouts have yet to end.
    pub(in crate::machine) fn deliveries(&self) -> impl Iterator<Item = u64> {
        let timers = self.timers.messages.iter();
        timers.filter(|(deadline, _)| *deadline > self.clock).map(|(_, id)| id)
    }
}
