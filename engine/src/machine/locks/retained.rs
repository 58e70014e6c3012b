//! State that a lock retains without a holder: its value, and the rest of a minimum hold time.
//!
//! - **Value.** An exclusive holder may leave a value when it releases the lock. Nothing else changes the value, so a holder reads the
//!   same one for as long as it holds the lock.
//! - **Minimum hold.** A grant may keep others out for a time from its start, whether it ends by release, by lease or with its session.
//!   The lock stays closed for the remainder, and its waiters wait, unless it is broken (`take.rs`).
//!
//! A lock with either keeps its row. Few locks have either or are semaphores, so the row spends only one pointer on them.

use super::permits::Permits;
use super::{Lock, Locks};
use crate::machine::sessions::{SessionRegistry, Timer};
use crate::machine::{ApplyContext, View};
use crate::time::{Elapsed, millis};
use alloc::boxed::Box;

/// The rarely used fields of a lock.
#[derive(Default)]
pub(super) struct LockExtras {
    /// A semaphore's permits. Unlike the other fields, they do not keep the row alive after its last grant.
    pub(super) permits: Permits,
    /// The value that an exclusive holder last stored; empty if there is none.
    pub(super) value: Box<[u8]>,
    /// The fence of the grant that stored `value`; 0 if none did.
    pub(super) written: u64,
    /// The end of the minimum hold time and the fence of its grant, if that grant has already ended.
    pub(super) closed: Option<(Elapsed, u64)>,
}

impl Lock {
    /// True if the lock has a value or is closed, and so needs its row even without holders.
    pub(super) fn has_retained_state(&self) -> bool {
        self.extras.as_ref().is_some_and(|it| !it.value.is_empty() || it.closed.is_some())
    }
}

impl Locks {
    /// True while the minimum hold time of an ended grant prevents new grants.
    pub(super) fn is_closed(&self, lock: u32) -> bool {
        self.opens_at(lock).is_some()
    }

    /// The time at which a closed lock opens.
    pub(super) fn opens_at(&self, lock: u32) -> Option<Elapsed> {
        self.locks[lock].extras.as_ref()?.closed.map(|(until, _)| until)
    }

    /// The fence of the grant whose minimum hold time keeps a lock closed.
    pub(super) fn closed_by(&self, lock: u32) -> Option<u64> {
        self.locks[lock].extras.as_ref()?.closed.map(|(_, fence)| fence)
    }

    /// Closes a lock for the rest of the minimum hold time of an exclusive grant that has ended.
    pub(super) fn close(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        until: Elapsed,
        fence: u64,
    ) {
        assert!(!self.is_closed(lock), "a closed lock is not granted");
        let extras = self.locks.row_mut(lock).extras.get_or_insert_default();
        extras.closed = Some((until, fence));
        registry.arm(until, fence, Timer::LockOpens(lock));
    }

    /// Handles the timer of a minimum hold: opens the lock and serves its waiters.
    pub(in crate::machine) fn on_hold_expired(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        context: &mut ApplyContext<'_>,
    ) {
        self.open(registry, lock);
        self.advance(registry, lock, context);
    }

    /// Opens a closed lock whose minimum hold time has passed. The caller must call [`Locks::advance`].
    pub(super) fn open(&mut self, registry: &mut SessionRegistry, lock: u32) {
        assert!(
            self.opens_at(lock) <= Some(registry.clock()),
            "a lock never opens early by itself"
        );
        self.force_open(registry, lock);
    }

    /// Opens a closed lock, even before its minimum hold time has passed. The caller must call [`Locks::advance`].
    pub(super) fn force_open(&mut self, registry: &mut SessionRegistry, lock: u32) {
        self.save_lock(registry, lock);
        let extras = self.locks.row_mut(lock).extras.as_mut();
        let (until, fence) = extras.and_then(|it| it.closed.take()).expect("it was closed");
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
        self.save_lock(registry, lock);
        let extras = self.locks.row_mut(lock).extras.get_or_insert_default();
        (extras.value, extras.written) = (value.into(), fence);
        self.drop_extras(lock);
    }

    /// Frees a lock's extras if they are all empty.
    fn drop_extras(&mut self, lock: u32) {
        let row = self.locks.row_mut(lock);
        if !row.has_retained_state() && row.permits() == Permits::default() {
            row.extras = None;
        }
    }

    /// A lock's stored value. Its version is the fence of the grant that stored it.
    pub(in crate::machine) fn value(&self, name: &[u8]) -> View<'_> {
        let lock = self.locks.find(name).map(|lock| &self.locks[lock]);
        let extras = lock.and_then(|lock| lock.extras.as_deref());
        match extras.filter(|extras| !extras.value.is_empty()) {
            Some(LockExtras { value, written, .. }) => View::Entry { version: *written, value },
            None => View::Entry { version: 0, value: &[] },
        }
    }
}

/// The end of the minimum hold time of a grant that starts `now`; [`Elapsed::ZERO`] if it has none.
pub(super) fn held_until(hold_min_ms: u32, now: Elapsed) -> Elapsed {
    if hold_min_ms == 0 {
        return Elapsed::ZERO;
    }
    now + millis(hold_min_ms)
}
