//! Sessions, and the [`Ledger`] that holds them with everything else the services share: the clock, the counter, timers and waiters.
//!
//! A service takes the ledger as an argument, and changes it only through its methods. The ledger sees no service's rows: it refers to
//! them by slot, and to messages by id.
//!
//! # Invariants
//!
//! - The clock is the highest time of any applied entry, and the counter is the last number issued. Neither goes back.
//! - Each deadline has one timer. Everything that a session owns is listed with that session, under its number. Each waiting call is
//!   in one waitlist.

mod codec;
mod compat;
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

pub(super) use self::history::{EndsNow, left_ms, millis_since};
pub(super) use self::holdings::Owned;
#[cfg(any(test, feature = "simulator"))]
pub(super) use self::inspect::Census;
pub(super) use self::leases::Lease;
pub use self::principals::Usage;
pub(super) use self::proxied::Proxy;
pub(super) use self::rows::{Recalled, cancels_waits, gives_grants_back};
pub(super) use self::timers::{QueueTimer, Timer};
pub(super) use self::transactions::{Owner, Transaction};
pub(super) use self::unfinished::Unfinished;
pub(super) use self::waiters::{Ask, Claim, Resource, Wait, Waiter, Waitlist, Want};
pub(super) use self::window::Remembered;

use self::history::Past;
use self::idempotency::Records;
use self::rows::Sessions;
use self::timers::Timers;
use self::transactions::{LoneWaits, Transactions};
use self::waiters::Waiters;
use crate::level::Level;
use crate::machine::Outcome;
use crate::mutant::{self, Mutant};
use crate::secret::Secret;
use crate::time::{Duration, Elapsed};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use wire::auth::PrincipalId;
use wire::layout::Range;
use wire::{Code, Detail};

/// What all services share.
pub(super) struct Ledger {
    /// The highest time of an entry applied.
    clock: Elapsed,
    /// The last number issued as a fence, version, id, ticket or session number.
    issued: u64,
    level: Level,
    timers: Timers,
    sessions: Sessions,
    waiters: Waiters,
    records: Records,
    /// Each principal's locks and waits, derived from the rows.
    usage: BTreeMap<PrincipalId, Usage>,
    transactions: Transactions,
    lone_waits: LoneWaits,
    /// The waits of tracked transactions, by ticket: slots.
    tracked_waits: BTreeMap<u64, u32>,
    /// Up to when agents may keep copies of lines, at the latest.
    copies_until: Elapsed,
    /// Who they are, in order; none = anybody.
    agents: Box<[[u8; 16]]>,
    /// What takes more than one entry, by number.
    unfinished: BTreeMap<u64, Unfinished>,
    /// What happened to locks lately: no state.
    past: Past,
    /// The shard's names, once it was split, and whether the services still have rows of others. Both are derived.
    range: Option<Range>,
    has_foreign_rows: bool,
}

impl Ledger {
    pub(super) fn new(secret: Secret) -> Ledger {
        Ledger {
            clock: Elapsed::ZERO,
            issued: 0,
            level: Level::OLDEST,
            timers: Timers::default(),
            sessions: Sessions::new(secret),
            waiters: Waiters::new(),
            records: Records::new(secret),
            usage: BTreeMap::new(),
            transactions: Transactions::new(),
            lone_waits: LoneWaits::new(),
            tracked_waits: BTreeMap::new(),
            copies_until: Elapsed::ZERO,
            agents: Box::default(),
            unfinished: BTreeMap::new(),
            past: Past::new(secret),
            range: None,
            has_foreign_rows: false,
        }
    }

    /// The highest time of an entry applied.
    #[inline]
    pub(super) fn clock(&self) -> Elapsed {
        self.clock
    }

    /// Moves the clock to the time of an entry, which may be an earlier one; says what it is then.
    #[inline]
    pub(super) fn advance_clock(&mut self, time: Elapsed) -> Elapsed {
        self.clock = self.clock.max(time);
        self.clock
    }

    /// The clock of TTLs and delays: the group's clock plus its outages.
    #[inline]
    pub(super) fn expiry_clock(&self) -> Elapsed {
        self.expiry_time(self.clock)
    }

    /// A moment of the group's clock, by the expiry clock.
    #[inline]
    pub(super) fn expiry_time(&self, at: Elapsed) -> Elapsed {
        Elapsed(at.0.saturating_add(self.timers.expiries.downtime))
    }

    /// A moment of the expiry clock, by the group's clock.
    pub(super) fn group_time(&self, deadline: Elapsed) -> Elapsed {
        self.timers.expiries.group_time(deadline)
    }

    /// The sum of the outages that were counted.
    pub(super) fn downtime(&self) -> Duration {
        Duration::from_nanos(self.timers.expiries.downtime)
    }

    /// Counts an outage: the expiry clock shows at least `time` from here on.
    pub(super) fn count_outage(&mut self, time: Elapsed) {
        assert!(self.level >= Level::OUTAGES, "an older snapshot has no place for it");
        if outage_ends_leases() {
            self.advance_clock(time);
        }
        if time > self.expiry_clock() {
            self.timers.set_downtime(time.0 - self.clock.0);
        }
        assert!(self.expiry_clock() >= time, "the outage is counted");
    }

    /// Whether any cache entry has a TTL.
    pub(super) fn has_expiring_keys(&self) -> bool {
        !self.timers.expiries.keys.is_empty()
    }

    /// The group's feature level.
    #[inline]
    pub(super) fn level(&self) -> Level {
        self.level
    }

    /// A refusal that says how things stood, if the level knows that.
    pub(super) fn refused_for(&self, code: Code, detail: Detail<'static>) -> Outcome {
        let detail = (self.level >= Level::DETAIL).then(|| Box::new(detail));
        Outcome::Refused { code, detail }
    }

    /// The moment from which something lasts, where the level knows that; else [`Elapsed::ZERO`].
    pub(super) fn since(&self) -> Elapsed {
        if self.level >= Level::LOCKS { self.clock } else { Elapsed::ZERO }
    }

    /// Raises the feature level: what it changes of the sessions changes here.
    pub(super) fn raise_level(&mut self, level: Level) {
        let before = self.level;
        self.level = before.max(level);
        if before < Level::BOUNDED && self.level >= Level::BOUNDED {
            self.remember_by_time();
        }
    }

    /// Up to when agents may keep copies of lines, at the latest.
    pub(super) fn copies_until(&self) -> Elapsed {
        self.copies_until
    }

    /// Who they are, in order; none = anybody.
    pub(super) fn agents(&self) -> &[[u8; 16]] {
        &self.agents
    }

    /// An entry says that these agents may keep copies up to then.
    pub(super) fn allow_copies(&mut self, until: Elapsed, agents: &[[u8; 16]]) {
        if self.level >= Level::OWNED {
            self.agents = agents.into();
        }
        self.copies_until = self.copies_until.max(until);
    }

    /// The next number.
    #[inline]
    pub(super) fn issue(&mut self) -> u64 {
        self.issued = self.issued.checked_add(1).expect("2^64 numbers are never used up");
        self.issued
    }

    /// The last number that was issued.
    pub(super) fn issued(&self) -> u64 {
        self.issued
    }

    /// Goes on above `issued`, which is above all that was issued.
    pub(super) fn skip_to(&mut self, issued: u64) {
        assert!(issued >= self.issued, "no number is issued twice");
        self.issued = issued;
    }

    // ---- Timers ----

    /// Arms the timer of thing `number`. A deadline of [`Elapsed::MAX`] is never.
    #[inline]
    pub(super) fn arm(&mut self, deadline: Elapsed, number: u64, timer: Timer) {
        self.timers.arm(deadline, number, timer);
    }

    /// Disarms the timer of thing `number`, which is no session, message or cache entry, if it has not fired.
    #[inline]
    pub(super) fn disarm(&mut self, deadline: Elapsed, number: u64) {
        self.timers.disarm(deadline, number);
    }

    /// The same of a TTL or a delay.
    #[inline]
    pub(super) fn disarm_expiry(&mut self, deadline: Elapsed, number: u64) {
        if deadline != Elapsed::MAX {
            self.timers.disarm_expiry(deadline, number);
        }
    }

    /// The same of a message in flight.
    #[inline]
    pub(super) fn disarm_message(&mut self, deadline: Elapsed, id: u64) {
        self.timers.disarm_message(deadline, id);
    }

    /// Takes the first timer that is due at `now`, with the number of its thing.
    pub(super) fn take_due(&mut self, now: Elapsed) -> Option<(u64, Timer)> {
        self.timers.take_due(now)
    }

    /// Whether something due at `now` has not fired.
    #[inline]
    pub(super) fn is_overdue(&self, now: Elapsed) -> bool {
        self.timers.is_overdue(now)
    }

    /// When something is due by itself: now, if something is unfinished.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Elapsed> {
        let unfinished = (!self.unfinished.is_empty()).then_some(self.clock);
        self.timers.next_deadline().into_iter().chain(unfinished).min()
    }
}

/// An outage moves only the expiry clock, so it ends no lease and no session.
fn outage_ends_leases() -> bool {
    mutant::on(Mutant::OutageEndsLeases)
}
