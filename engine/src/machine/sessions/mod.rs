//! Sessions, and the [`SessionRegistry`], which holds them and the other state that services share:
//! the clock, the counter, timers and waiters.
//!
//! A service (locks, queues or the cache) takes the registry as an argument, and changes it only
//! through the registry's methods. The registry sees no service's rows: it refers to them by slot,
//! and to messages by id.
//!
//! # Invariants
//!
//! - The clock is the highest time of any applied entry, and the counter is the last number issued
//!   as a fence, version or id. Neither goes back.
//! - Each deadline has one timer. A session lists each grant, waiter and in-flight message that it
//!   owns, under that object's fence, ticket or id. Each waiting call is in one waitlist.

mod codec;
mod compat;
mod fills;
mod holdings;
mod numbers;
mod history;
mod rows;
mod revoked;
mod timers;
mod transactions;
mod unfinished;
#[cfg(any(test, feature = "simulator"))]
mod inspect;
mod waiters;
mod window;
mod deliveries;
mod idempotency;
mod leases;
mod principals;
mod proxied;
mod range;

pub(super) use self::history::{HistoryEvent, left_ms, millis_since};
pub(super) use self::holdings::Owned;
#[cfg(any(test, feature = "simulator"))]
pub(super) use self::inspect::Census;
pub(super) use self::leases::Lease;
pub use self::principals::Usage;
pub(super) use self::proxied::Proxy;
pub(super) use self::rows::CallStatus;
pub(super) use self::timers::{QueueTimer, Timer};
pub(super) use self::transactions::{Owner, Transaction};
pub(super) use self::unfinished::DeferredJob;
pub(super) use self::waiters::{
    Claim, QueueId, ReceiveOptions, Resource, Wait, WaitRequest, Waiter, Waitlist,
};
pub(super) use self::window::CallState;

use self::fills::Fills;
use self::history::LockHistory;
use self::idempotency::Records;
use self::rows::Sessions;
use self::timers::Timers;
use self::transactions::{Transactions, UntrackedWaits};
use self::waiters::Waiters;
use crate::budget::node::Shortage;
use crate::level::{Level, Rules};
use crate::machine::Outcome;
use crate::secret::Secret;
use crate::time::{Duration, Elapsed};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use wire::auth::PrincipalId;
use wire::layout::Range;
use wire::{Code, Detail};

/// State shared by locks, queues and the cache: sessions, waiters, timers, the clock, and the
/// counter that issues fences, versions and ids.
pub(super) struct SessionRegistry {
    /// The highest timestamp of any applied entry.
    clock: Elapsed,
    /// The last number issued as a fence, version, id, ticket or session number.
    issued: u64,
    level: Level,
    timers: Timers,
    sessions: Sessions,
    waiters: Waiters,
    records: Records,
    /// Each principal's usage of locks and waits. It is derived from the state machine's rows.
    usage: BTreeMap<PrincipalId, Usage>,
    transactions: Transactions,
    untracked_waits: UntrackedWaits,
    /// Maps a ticket to its waiter's slot, for each transaction's wait that deadlock detection
    /// tracks.
    tracked_waits: BTreeMap<u64, u32>,
    /// The time at which the last near-cache lease ends. Near caches may hold entries until then.
    near_cache_lease_until: Elapsed,
    /// The sorted ids of the near caches that may have copies of this shard's cache entries. An
    /// empty list does not mean none: it means that any near cache may have copies.
    near_caches: Box<[[u8; 16]]>,
    /// Deferred jobs, which need more than one log entry. A job that cleans up an ended session is
    /// keyed by the session's number, and a job that serves waiters by the next waiter's ticket.
    unfinished: BTreeMap<u64, DeferredJob>,
    /// The recent history of locks. Not replicated state.
    history: LockHistory,
    /// The range of names that the shard owns after a split. `has_foreign_rows` is true while the
    /// services still have rows outside that range. Both fields are derived from other state.
    range: Option<Range>,
    has_foreign_rows: bool,
    /// The kinds of state that must not grow.
    pub(super) shortage: Shortage,
    pub(super) fills: Fills,
}

impl SessionRegistry {
    pub(super) fn new(secret: Secret) -> SessionRegistry {
        SessionRegistry {
            clock: Elapsed::ZERO,
            issued: 0,
            level: Level::OLDEST,
            timers: Timers::default(),
            sessions: Sessions::new(secret),
            waiters: Waiters::new(),
            records: Records::new(secret),
            usage: BTreeMap::new(),
            transactions: Transactions::new(),
            untracked_waits: UntrackedWaits::new(),
            tracked_waits: BTreeMap::new(),
            near_cache_lease_until: Elapsed::ZERO,
            near_caches: Box::default(),
            unfinished: BTreeMap::new(),
            history: LockHistory::new(secret),
            range: None,
            has_foreign_rows: false,
            shortage: Shortage::NONE,
            fills: Fills::default(),
        }
    }

    /// The highest timestamp of any applied entry.
    #[inline]
    pub(super) fn clock(&self) -> Elapsed {
        self.clock
    }

    /// Advances the clock to an entry's timestamp, and returns the clock's new value. The clock
    /// never moves backward.
    #[inline]
    pub(super) fn advance_clock(&mut self, time: Elapsed) -> Elapsed {
        self.clock = self.clock.max(time);
        self.clock
    }

    /// The current time for TTLs and delays: the shard's clock plus the total duration of its
    /// outages.
    #[inline]
    pub(super) fn expiry_clock(&self) -> Elapsed {
        self.expiry_time(self.clock)
    }

    /// Converts a time from the shard's clock to the expiry clock.
    #[inline]
    pub(super) fn expiry_time(&self, at: Elapsed) -> Elapsed {
        Elapsed(at.0.saturating_add(self.timers.expiries.downtime))
    }

    /// Converts a time from the expiry clock to the shard's clock.
    pub(super) fn expiry_to_shard_time(&self, deadline: Elapsed) -> Elapsed {
        self.timers.expiries.expiry_to_shard_time(deadline)
    }

    /// The total duration of the recorded outages.
    pub(super) fn downtime(&self) -> Duration {
        Duration::from_nanos(self.timers.expiries.downtime)
    }

    /// Makes the duration of an outage count towards TTLs and delays, by advancing their clock
    /// (`expiry_clock`) to at least `time`. The shard's `clock` does not move, so no lease or
    /// session expires because of the outage.
    pub(super) fn count_outage(&mut self, time: Elapsed) {
        assert!(self.rules().outages, "an older snapshot has no place for it");
        if time > self.expiry_clock() {
            self.timers.set_downtime(time.0 - self.clock.0);
        }
        assert!(self.expiry_clock() >= time, "the outage is counted");
    }

    /// True if any cache entry has a TTL.
    pub(super) fn has_expiring_keys(&self) -> bool {
        !self.timers.expiries.keys.is_empty()
    }

    /// The shard's feature level.
    #[inline]
    pub(super) fn level(&self) -> Level {
        self.level
    }

    #[inline(always)]
    pub(super) fn rules(&self) -> Rules {
        self.level.rules()
    }

    /// Builds a refusal, with `detail` if the feature level supports details.
    pub(super) fn refused_for(&self, code: Code, detail: Detail<'static>) -> Outcome {
        let detail = (self.rules().error_details).then(|| Box::new(detail));
        Outcome::Refused { code, detail }
    }

    /// The start time for a new grant or wait; [`Elapsed::ZERO`] at feature levels that do not
    /// store it.
    pub(super) fn since(&self) -> Elapsed {
        if self.rules().extended_locks { self.clock } else { Elapsed::ZERO }
    }

    /// Raises the feature level, and migrates the session state that depends on it.
    pub(super) fn raise_level(&mut self, level: Level) {
        let before = self.level;
        self.level = before.max(level);
        if !before.rules().bounded_work && self.rules().bounded_work {
            self.remember_by_time();
        }
    }

    /// Returns the time at which the last near-cache lease ends. Near caches may hold entries until
    /// then.
    pub(super) fn near_cache_lease_until(&self) -> Elapsed {
        self.near_cache_lease_until
    }

    /// The sorted ids of the near caches that may have copies of this shard's cache entries. An
    /// empty list does not mean none: it means that any near cache may have copies.
    pub(super) fn near_caches(&self) -> &[[u8; 16]] {
        &self.near_caches
    }

    /// Records that these near caches may hold cached entries up to the time `until`.
    pub(super) fn extend_near_cache_lease(&mut self, until: Elapsed, near_caches: &[[u8; 16]]) {
        if self.rules().cache_ownership {
            self.near_caches = near_caches.into();
        }
        self.near_cache_lease_until = self.near_cache_lease_until.max(until);
    }

    /// Returns the next number of the shard's counter, for use as a fence, version, id, ticket or
    /// session number.
    #[inline]
    pub(super) fn issue_number(&mut self) -> u64 {
        self.issued = self.issued.checked_add(1).expect("2^64 numbers are never used up");
        self.issued
    }

    /// Returns the last number issued as a fencing token, version, id, ticket or session number.
    pub(super) fn issued(&self) -> u64 {
        self.issued
    }

    /// Advances the shard's counter to `issued`, so that all later fences, versions and ids are
    /// higher.
    pub(super) fn skip_to(&mut self, issued: u64) {
        assert!(issued >= self.issued, "no number is issued twice");
        self.issued = issued;
    }

    // ---- Timers ----

    /// Arms a timer for the object that `number` identifies. Does nothing for a deadline of
    /// [`Elapsed::MAX`].
    #[inline]
    pub(super) fn arm(&mut self, deadline: Elapsed, number: u64, timer: Timer) {
        self.timers.arm(deadline, number, timer);
    }

    /// Disarms an object's timer if it has not fired yet. The timers of live sessions, messages and
    /// TTLs are in separate maps, and need `disarm_session`, `disarm_message` or `disarm_expiry`.
    #[inline]
    pub(super) fn disarm(&mut self, deadline: Elapsed, number: u64) {
        self.timers.disarm(deadline, number);
    }

    /// Disarms the timer of a TTL or a delay, if the timer has not fired yet.
    #[inline]
    pub(super) fn disarm_expiry(&mut self, deadline: Elapsed, number: u64) {
        if deadline != Elapsed::MAX {
            self.timers.disarm_expiry(deadline, number);
        }
    }

    /// Disarms the visibility timer of a message in flight, if the timer has not fired yet.
    #[inline]
    pub(super) fn disarm_message(&mut self, deadline: Elapsed, id: u64) {
        self.timers.disarm_message(deadline, id);
    }

    /// Removes the first timer that is due at `now`. Returns the timer with the number that
    /// identifies its object.
    pub(super) fn take_due(&mut self, now: Elapsed) -> Option<(u64, Timer)> {
        self.timers.take_due(now)
    }

    /// True if a timer that is due at `now` has not fired yet.
    #[inline]
    pub(super) fn has_overdue_timer(&self, now: Elapsed) -> bool {
        self.timers.has_overdue_timer(now)
    }

    /// The time at which the next timer or deferred job is due; `None` if there is neither. A
    /// pending deferred job is due immediately.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Elapsed> {
        let unfinished = (!self.unfinished.is_empty()).then_some(self.clock);
        self.timers.next_deadline().into_iter().chain(unfinished).min()
    }
}
