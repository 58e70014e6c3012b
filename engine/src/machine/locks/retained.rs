//! State that a lock retains without a holder: its value, and the rest of a minimum hold time.
//!
//! - **Value.** An exclusive holder may store a value when it releases the lock. Nothing else
//!   changes the value, so a holder reads the same one for as long as it holds the lock.
//! - **Minimum hold.** An exclusive grant may exclude other owners for a minimum time from its
//!   start. If the grant ends sooner, by release, lease expiry or the end of its session, the lock
//!   is *closed* for the remaining time. A closed lock is granted to nobody, unless an operator
//!   reopens it (`take.rs`). An outage counts towards that time, as it does towards a TTL.
//!
//! A lock that has a value or is closed keeps its row in the table. Values, minimum holds and
//! semaphore permits are rare, so they are boxed in `LockExtras` and cost other locks only one
//! pointer.

use super::permits::Permits;
use super::{Lock, Locks};
use crate::machine::sessions::{SessionRegistry, Timer};
use crate::machine::{ApplyContext, View};
use crate::time::{Duration, Elapsed, millis};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The rarely used fields of a lock.
#[derive(Default)]
pub(super) struct LockExtras {
    /// A semaphore's permits. Unlike the other fields, they do not keep the row alive after its
    /// last grant.
    pub(super) permits: Permits,
    /// The value that an exclusive holder last stored; empty if there is none.
    pub(super) value: Box<[u8]>,
    /// The fencing token of the grant that stored `value`; 0 if no value was stored.
    pub(super) writer_fence: u64,
    /// Set if a grant ended before its minimum hold time.
    pub(super) closed: Option<Closed>,
}

/// The rest of an ended grant's minimum hold time.
#[derive(Clone, Copy)]
pub(super) struct Closed {
    /// The end of the minimum hold time.
    pub(super) until: Elapsed,
    /// The fencing token of the ended grant.
    pub(super) fence: u64,
}

impl Lock {
    /// True if the lock has a stored value or a running minimum hold time, and so needs its row
    /// even without holders.
    pub(super) fn has_retained_state(&self) -> bool {
        self.extras.as_ref().is_some_and(|it| !it.value.is_empty() || it.closed.is_some())
    }
}

impl Locks {
    /// True while the minimum hold time of an ended grant prevents new grants.
    pub(super) fn is_closed(&self, lock: u32) -> bool {
        self.opens_at(lock).is_some()
    }

    /// If an ended grant's minimum hold time is blocking the lock, returns the time at which the
    /// lock becomes available.
    pub(super) fn opens_at(&self, lock: u32) -> Option<Elapsed> {
        self.locks[lock].extras.as_ref()?.closed.map(|closed| closed.until)
    }

    /// Returns the fencing token of the ended grant whose minimum hold time still blocks new grants
    /// of a lock.
    pub(super) fn closed_by(&self, lock: u32) -> Option<u64> {
        self.locks[lock].extras.as_ref()?.closed.map(|closed| closed.fence)
    }

    /// Blocks new grants of a lock after an exclusive grant has ended, until that grant's minimum
    /// hold time has passed.
    pub(super) fn close(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        until: Elapsed,
        fence: u64,
    ) {
        assert!(!self.is_closed(lock), "a closed lock is not granted");
        let extras = self.locks.row_mut(lock).extras.get_or_insert_default();
        extras.closed = Some(Closed { until, fence });
        registry.arm(until, fence, Timer::LockOpens(lock));
    }

    /// Takes an outage off every minimum hold time that is still running. This visits all locks,
    /// but only once after an outage, before the shard serves again.
    pub(in crate::machine) fn shorten_holds(
        &mut self,
        registry: &mut SessionRegistry,
        outage: Duration,
    ) {
        self.shorten_holds_of_grants(registry, outage);
        self.shorten_holds_of_closed_locks(registry, outage);
    }

    /// Takes an outage off the running holds of the present grants.
    fn shorten_holds_of_grants(&mut self, registry: &mut SessionRegistry, outage: Duration) {
        let now = registry.clock();
        let held = self.grants.iter().filter(|(_, grant)| grant.held_until() > now);
        for slot in Vec::from_iter(held.map(|(slot, _)| slot)) {
            // A snapshot in progress needs the lock as it was before this change.
            self.save_lock_for_snapshot(registry, self.grants[slot].lock);
            let grant = &mut self.grants[slot];
            let until = grant.held_until().saturating_sub(outage).max(now);

            // `hold_until` can only extend a hold, so cancel the old hold first.
            grant.forget_hold();
            grant.hold_until(until);
        }
    }

    /// Takes an outage off the running holds that ended grants have left, which keep locks closed.
    fn shorten_holds_of_closed_locks(&mut self, registry: &mut SessionRegistry, outage: Duration) {
        let now = registry.clock();
        let closed =
            self.locks.iter().filter_map(|(lock, row)| Some((lock, row.extras.as_ref()?.closed?)));
        let running = closed.filter(|(_, closed)| closed.until > now);
        for (lock, Closed { until, fence }) in Vec::from_iter(running) {
            // Reopening and closing moves the timer.
            self.force_open(registry, lock);
            self.close(registry, lock, until.saturating_sub(outage).max(now), fence);
        }
    }

    /// Handles the expiry of a minimum hold time: makes the lock available again and serves its
    /// waiters.
    pub(in crate::machine) fn on_hold_expired(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        context: &mut ApplyContext<'_>,
    ) {
        self.open(registry, lock);
        self.serve_waiters(registry, lock, context);
    }

    /// Makes a lock available again after its minimum hold time has passed. The caller must then
    /// call [`Locks::serve_waiters`].
    pub(super) fn open(&mut self, registry: &mut SessionRegistry, lock: u32) {
        assert!(
            self.opens_at(lock) <= Some(registry.clock()),
            "a lock never opens early by itself"
        );
        self.force_open(registry, lock);
    }

    /// Makes a lock available again, even if its minimum hold time has not passed. The caller must
    /// then call [`Locks::serve_waiters`].
    pub(super) fn force_open(&mut self, registry: &mut SessionRegistry, lock: u32) {
        self.save_lock_for_snapshot(registry, lock);
        let extras = self.locks.row_mut(lock).extras.as_mut();
        let Closed { until, fence } =
            extras.and_then(|it| it.closed.take()).expect("it was closed");
        registry.disarm(until, fence);
        self.drop_extras(lock);
    }

    /// Stores an exclusive holder's value in the lock. An empty value removes the previous one.
    pub(super) fn store_value(
        &mut self,
        registry: &SessionRegistry,
        lock: u32,
        fence: u64,
        value: &[u8],
    ) {
        self.save_lock_for_snapshot(registry, lock);
        let extras = self.locks.row_mut(lock).extras.get_or_insert_default();
        extras.value = value.into();
        extras.writer_fence = fence;
        self.drop_extras(lock);
    }

    /// Frees a lock's `LockExtras` once the lock has no retained state and its permits are the
    /// default.
    fn drop_extras(&mut self, lock: u32) {
        let row = self.locks.row_mut(lock);
        if !row.has_retained_state() && row.permits() == Permits::default() {
            row.extras = None;
        }
    }

    /// Returns a lock's stored value. The value's version is the fencing token of the grant that
    /// stored it.
    pub(in crate::machine) fn value(&self, name: &[u8]) -> View<'_> {
        let lock = self.locks.find(name).map(|lock| &self.locks[lock]);
        let extras = lock.and_then(|lock| lock.extras.as_deref());
        match extras.filter(|extras| !extras.value.is_empty()) {
            Some(LockExtras { value, writer_fence, .. }) => {
                View::Entry { version: *writer_fence, value }
            }
            None => View::Entry { version: 0, value: &[] },
        }
    }
}

/// Returns when the minimum hold time ends for a grant that starts at `now`, or [`Elapsed::ZERO`]
/// if `hold_min_ms` is 0.
pub(super) fn held_until(hold_min_ms: u32, now: Elapsed) -> Elapsed {
    if hold_min_ms == 0 {
        return Elapsed::ZERO;
    }
    now + millis(hold_min_ms)
}
