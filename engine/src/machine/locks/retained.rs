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
use crate::machine::sessions::{Ledger, Timer};
use crate::machine::{Turn, View};
use crate::mutant::{self, Mutant};
use crate::time::{Elapsed, millis};
use alloc::boxed::Box;

/// What few locks have.
#[derive(Default)]
pub(super) struct Remains {
    /// As a semaphore. Nothing of that remains when nobody holds it.
    pub(super) permits: Permits,
    /// What its last exclusive holder left; empty = nothing.
    pub(super) value: Box<[u8]>,
    /// The fence under which that was written; 0 = it never was.
    pub(super) written: u64,
    /// Since its last grant is over: until when nobody gets it, and that grant's fence.
    pub(super) closed: Option<(Elapsed, u64)>,
}

impl Lock {
    /// Whether something remains of it when nobody holds it.
    pub(super) fn remains(&self) -> bool {
        self.remains.as_ref().is_some_and(|it| !it.value.is_empty() || it.closed.is_some())
    }
}

impl Locks {
    /// Whether nobody is granted the lock for now, although nobody holds it.
    pub(super) fn is_closed(&self, lock: u32) -> bool {
        self.opens_at(lock).is_some()
    }

    /// When a closed lock opens.
    pub(super) fn opens_at(&self, lock: u32) -> Option<Elapsed> {
        self.locks[lock].remains.as_ref()?.closed.map(|(until, _)| until)
    }

    /// The fence of the grant whose minimum hold time keeps a lock closed.
    pub(super) fn closed_by(&self, lock: u32) -> Option<u64> {
        self.locks[lock].remains.as_ref()?.closed.map(|(_, fence)| fence)
    }

    /// An exclusive grant is over that was to keep others out until then.
    pub(super) fn close(&mut self, ledger: &mut Ledger, lock: u32, until: Elapsed, fence: u64) {
        assert!(!self.is_closed(lock), "a closed lock is not granted");
        let remains = self.locks.row_mut(lock).remains.get_or_insert_default();
        remains.closed = Some((until, fence));
        ledger.arm(until, fence, Timer::LockOpens(lock));
    }

    /// The time is over for which a lock was kept from others: who is next is served.
    pub(in crate::machine) fn opens(
        &mut self,
        ledger: &mut Ledger,
        lock: u32,
        turn: &mut Turn<'_>,
    ) {
        self.open(ledger, lock);
        self.advance(ledger, lock, turn);
    }

    /// Opens a closed lock whose time for that has come. The caller advances it.
    pub(super) fn open(&mut self, ledger: &mut Ledger, lock: u32) {
        assert!(self.opens_at(lock) <= Some(ledger.clock()), "a lock never opens early by itself");
        self.unclose(ledger, lock);
    }

    /// Opens a closed lock, whatever is left of its time. The caller advances it.
    pub(super) fn unclose(&mut self, ledger: &mut Ledger, lock: u32) {
        self.keep_lock(ledger, lock);
        let remains = self.locks.row_mut(lock).remains.as_mut();
        let (until, fence) = remains.and_then(|it| it.closed.take()).expect("it was closed");
        ledger.disarm(until, fence);
        self.drop_remains(lock);
    }

    /// An exclusive holder leaves a value: none takes away the one before.
    pub(super) fn leave_value(&mut self, ledger: &Ledger, lock: u32, fence: u64, value: &[u8]) {
        self.keep_lock(ledger, lock);
        let remains = self.locks.row_mut(lock).remains.get_or_insert_default();
        (remains.value, remains.written) = (value.into(), fence);
        self.drop_remains(lock);
    }

    /// Whoever lost a lock leaves nothing with it: else that is a bug.
    pub(super) fn leave_lost_value(
        &mut self,
        ledger: &Ledger,
        (name, fence): (&[u8], u64),
        value: Option<&[u8]>,
    ) {
        if let Some(value) = value.filter(|_| mutant::on(Mutant::LostGrantLeavesValue))
            && let Some(lock) = self.locks.find(name)
        {
            self.leave_value(ledger, lock, fence, value);
        }
    }

    /// Forgets that something remains, if nothing does.
    fn drop_remains(&mut self, lock: u32) {
        let row = self.locks.row_mut(lock);
        if !row.remains() && row.permits() == Permits::default() {
            row.remains = None;
        }
    }

    /// The value that a lock keeps.
    pub(in crate::machine) fn value(&self, name: &[u8]) -> View<'_> {
        let lock = self.locks.find(name).map(|lock| &self.locks[lock]);
        let remains = lock.and_then(|lock| lock.remains.as_deref());
        match remains.filter(|remains| !remains.value.is_empty()) {
            Some(Remains { value, written, .. }) => View::Line { version: *written, value },
            None => View::Line { version: 0, value: &[] },
        }
    }
}

/// Until when a grant keeps others out, whatever ends it.
pub(super) fn held_until(hold_min_ms: u32, now: Elapsed) -> Elapsed {
    if hold_min_ms == 0 || mutant::on(Mutant::HoldEndsWithRelease) {
        return Elapsed::ZERO;
    }
    now + millis(hold_min_ms)
}
