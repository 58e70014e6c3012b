//! Waiting calls. One kind of waitlist serves both locks and queues.
//!
//! # How it works
//!
//! - A call that cannot be satisfied now joins the [`Waitlist`] in the row of its *resource*: the
//!   lock or queue that it waits for. The waiters themselves are stored here, so every wait ends in
//!   the same way: by timeout, by cancellation, with its session, or by being served.
//! - A service gets the next waiter from [`SessionRegistry::next_waiter`]. With
//!   [`SessionRegistry::update_unserved`] it reports whether it has left a waiter that could be
//!   served, so that a later log entry serves that waiter.
//! - A waiter stores its resource's name, because the session's snapshot row needs it and the
//!   registry sees no service's rows.
//!
//! # Invariants
//!
//! - A waitlist is ordered by *ticket*, a number that each waiter gets on arrival. The exception is
//!   an upgrade from shared to exclusive, which goes first, because nobody else could be served
//!   before it.
//! - A waiter whose wait or session has expired is not served, even if its timer has not fired.

use super::proxied::Proxy;
use super::rows::SessionState;
use super::{CallState, DeferredJob, Owned, Owner, SessionRegistry, Timer, Transaction, Usage};
use crate::machine::collections::slab::{Linked, Links, List, NIL, Slab};
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::{ApplyContext, Outcome, Wake};
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Code;
use wire::auth::PrincipalId;
use wire::message::{LockMode, QueueReceive};
use wire::queues::{Fill, SubQueue};

/// All waiting calls of a shard.
pub(super) struct Waiters {
    pub(super) rows: Slab<Waiter>,
    /// The number of waiters for locks.
    pub(super) for_locks: u64,
    /// Waits that were read from a snapshot and are not in a waitlist yet, by ticket.
    pub(super) loaded: BTreeMap<u64, Wait>,
    /// Maps (owner's slot, idempotency key) to the slot of a wait that a gateway began.
    pub(super) proxied: BTreeMap<(u32, [u8; 16]), u32>,
}

/// A call that waits.
pub(in crate::machine) struct Waiter {
    /// A number from the shard's counter. It increases in arrival order, and determines the
    /// waiter's position in the waitlist.
    pub(in crate::machine) ticket: u64,
    pub(in crate::machine) resource: Resource,
    pub(in crate::machine) wait: Wait,
    links: Links,
}

/// The caller, deadline and request of a wait.
pub(in crate::machine) struct Wait {
    /// The session's slot.
    pub(in crate::machine) session: u32,
    pub(in crate::machine) sequence: u64,
    pub(in crate::machine) deadline: Elapsed,
    pub(in crate::machine) request: WaitRequest,
    /// The name of the awaited lock or queue.
    pub(in crate::machine) name: SmallBytes,
    /// The caller's free-text note, for diagnosis.
    pub(in crate::machine) note: SmallBytes,
    /// The time at which the wait began, or [`Elapsed::ZERO`] if the feature level was below
    /// `Level::EXTENDED_LOCKS` then.
    pub(in crate::machine) since: Elapsed,
    /// Set if a gateway began this wait for a client. `session` is then the slot of the client's
    /// session or lease, not of the gateway's session, and `sequence` is the waiter's ticket.
    pub(in crate::machine) proxy: Option<Box<Proxy>>,
}

/// The options of a lock acquire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) struct Claim {
    pub(in crate::machine) mode: LockMode,
    /// The duration of the grant's lease, in milliseconds; 0 = the grant lasts as long as the
    /// session.
    pub(in crate::machine) lease_ms: u32,
    /// The minimum time for which no other owner gets the lock, counted from the grant.
    pub(in crate::machine) hold_min_ms: u32,
    /// The number of semaphore permits to take.
    pub(in crate::machine) weight: u32,
}

/// The operation for which a call waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) enum WaitRequest {
    Lock {
        claim: Claim,
        transaction: Transaction,
    },
    /// An upgrade of the transaction's shared grant to exclusive.
    Upgrade {
        transaction: Transaction,
    },
    Pop {
        visibility_ms: u32,
    },
    Receive(ReceiveOptions),
}

/// The options of a receive; [`QueueReceive`] documents them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) struct ReceiveOptions {
    pub(in crate::machine) visibility_ms: u32,
    pub(in crate::machine) most: u16,
    pub(in crate::machine) side: SubQueue,
    pub(in crate::machine) fill: Fill,
    pub(in crate::machine) is_prefetch: bool,
    pub(in crate::machine) is_overflow: bool,
}

impl ReceiveOptions {
    pub(in crate::machine) fn of(receive: &QueueReceive<'_>) -> ReceiveOptions {
        let &QueueReceive { visibility_ms, most, side, fill, ahead, overflow, .. } = receive;
        let most = u16::try_from(most).expect("the request was validated");
        ReceiveOptions {
            visibility_ms,
            most,
            side,
            fill,
            is_prefetch: ahead > 0,
            is_overflow: overflow > 0,
        }
    }
}

impl WaitRequest {
    /// The options of a pop or a receive. Panics for a lock request.
    #[inline]
    pub(in crate::machine) fn options(self) -> ReceiveOptions {
        match self {
            WaitRequest::Pop { visibility_ms } => ReceiveOptions {
                visibility_ms,
                most: 1,
                side: SubQueue::Live,
                fill: Fill::Spread,
                is_prefetch: false,
                is_overflow: false,
            },
            WaitRequest::Receive(options) => options,
            WaitRequest::Lock { .. } | WaitRequest::Upgrade { .. } => {
                unreachable!("it asks for a message")
            }
        }
    }

    /// Returns the lock owner, which is `session` plus this request's transaction. Returns `None`
    /// for a queue request.
    pub(in crate::machine) fn owner(self, session: u32) -> Option<Owner> {
        match self {
            WaitRequest::Lock { transaction, .. } | WaitRequest::Upgrade { transaction } => {
                Some(Owner { session, transaction })
            }
            WaitRequest::Pop { .. } | WaitRequest::Receive(_) => None,
        }
    }

    /// The error that this request gets when its wait times out.
    fn timeout(self) -> Code {
        match self {
            WaitRequest::Lock { .. } | WaitRequest::Upgrade { .. } => Code::LockTimeout,
            WaitRequest::Pop { .. } | WaitRequest::Receive(_) => Code::QueueEmpty,
        }
    }
}

/// The awaited lock or queue, by slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::machine) enum Resource {
    Lock(u32),
    Queue(QueueId),
}

/// The slot of a queue's row in the table of queues. Like any slot, it is local to a replica, and
/// is reused once the row is removed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::machine) struct QueueId(pub(in crate::machine) u32);

impl QueueId {
    /// The id that means "no queue". It takes half the space of an `Option`.
    pub(in crate::machine) const NIL: QueueId = QueueId(NIL);
}

/// The list of calls waiting on one lock or one message queue.
#[derive(Clone, Copy)]
#[repr(C, packed(4))]
pub(in crate::machine) struct Waitlist {
    /// The waiters, in ticket order.
    pub(super) list: List,
    /// The first waiter's ticket if that waiter could be served, but was left to a deferred job;
    /// otherwise 0.
    unserved: u64,
}

impl Waitlist {
    pub(in crate::machine) const EMPTY: Waitlist = Waitlist { list: List::EMPTY, unserved: 0 };

    #[inline]
    pub(in crate::machine) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(in crate::machine) fn len(&self) -> usize {
        self.list.len()
    }

    /// True if the first waiter could be served, but was left to a deferred job.
    #[inline]
    pub(in crate::machine) fn has_unserved_waiter(&self) -> bool {
        self.unserved != 0
    }

    /// The first waiter's ticket if that waiter could be served, but was left to a deferred job;
    /// otherwise 0.
    #[inline]
    pub(in crate::machine) fn unserved(&self) -> u64 {
        self.unserved
    }
}

impl Linked for Waiter {
    fn links(&self) -> &Links {
        &self.links
    }
    fn links_mut(&mut self) -> &mut Links {
        &mut self.links
    }
}

impl Waiters {
    pub(super) const fn new() -> Waiters {
        Waiters {
            rows: Slab::new(),
            for_locks: 0,
            loaded: BTreeMap::new(),
            proxied: BTreeMap::new(),
        }
    }
}

impl SessionRegistry {
    pub(in crate::machine) fn waiter(&self, slot: u32) -> &Waiter {
        &self.waiters.rows[slot]
    }

    /// The slots of the waiters in `waitlist`, in order.
    pub(in crate::machine) fn waitlist_slots(
        &self,
        waitlist: &Waitlist,
    ) -> impl Iterator<Item = u32> {
        waitlist.list.iter(&self.waiters.rows)
    }

    /// Returns a number that is greater than every waiter's slot index.
    pub(in crate::machine) fn waiter_slots(&self) -> u32 {
        u32::try_from(self.waiters.rows.slots()).expect("limits keep rows under 2^32")
    }

    /// The waiter in a slot, unless the slot is free.
    pub(in crate::machine) fn waiter_at(&self, slot: u32) -> Option<&Waiter> {
        self.waiters.rows.get(slot)
    }

    /// True if any call is waiting for a lock or a message.
    pub(in crate::machine) fn has_waiters(&self) -> bool {
        self.waiters.rows.len() > 0
    }

    /// The number of calls that are waiting for locks.
    pub(in crate::machine) fn lock_waiters(&self) -> u64 {
        self.waiters.for_locks
    }

    /// Overrides the count of lock waiters, to test the limit.
    #[cfg(test)]
    pub(in crate::machine) fn pretend_lock_waiters(&mut self, count: u64) {
        self.waiters.for_locks = count;
    }

    /// The ticket and slot of every waiter, oldest first.
    pub(in crate::machine) fn all_waiters(&self) -> Vec<(u64, u32)> {
        let waiters = self.waiters.rows.iter().map(|(slot, waiter)| (waiter.ticket, slot));
        let mut waiters: Vec<_> = waiters.collect();
        waiters.sort_unstable();
        waiters
    }

    /// Returns the slots of the waiting calls in a session's `Session::window`, in ticket order.
    /// Calls in `Session::separate` are not included.
    pub(in crate::machine) fn waits_of(&self, session: u32) -> Vec<u32> {
        let session = &self.sessions.table[session];
        if session.waits == 0 {
            return Vec::new();
        }
        let mut waits: Vec<u32> = session.window.waiting().collect();
        waits.sort_unstable_by_key(|waiter| self.waiters.rows[*waiter].ticket);
        waits
    }

    /// Issues a ticket for a wait and adds it to `waitlist`. Returns the waiter's slot.
    pub(in crate::machine) fn start_wait(
        &mut self,
        waitlist: &mut Waitlist,
        resource: Resource,
        wait: Wait,
    ) -> u32 {
        let ticket = self.issue_number();
        self.link_wait(waitlist, resource, ticket, wait)
    }

    /// Links a wait to its waitlist and its session, and arms its timer. Returns the waiter's slot.
    pub(super) fn link_wait(
        &mut self,
        waitlist: &mut Waitlist,
        resource: Resource,
        ticket: u64,
        wait: Wait,
    ) -> u32 {
        let Wait { session, deadline, request, .. } = wait;
        let slot = self.waiters.rows.insert(Waiter { ticket, resource, wait, links: Links::NONE });

        // An upgrade goes first, because the other waiters wait for the grant that it already has.
        match request {
            WaitRequest::Upgrade { .. } => waitlist.list.push_first(&mut self.waiters.rows, slot),
            WaitRequest::Lock { .. } | WaitRequest::Pop { .. } | WaitRequest::Receive(_) => {
                waitlist.list.push(&mut self.waiters.rows, slot)
            }
        }

        self.index_transaction_wait(session, request, ticket, slot);
        self.waiters.for_locks += u64::from(matches!(resource, Resource::Lock(_)));
        self.timers.arm(deadline, ticket, Timer::Wait(slot));

        let session_row = &mut self.sessions.table.rows_mut()[session];
        session_row.owned.insert(ticket, Owned::Waiter(slot));
        session_row.waits += 1;

        let principal = session_row.principal;
        if principal != PrincipalId::ANONYMOUS {
            self.add_usage(principal, Usage::of_wait(request));
        }

        slot
    }

    /// Ends a wait, and answers its call with `outcome`. Does not serve the resource's other
    /// waiters.
    pub(in crate::machine) fn end_wait(
        &mut self,
        waitlist: &mut Waitlist,
        slot: u32,
        outcome: Outcome,
        context: &mut ApplyContext<'_>,
    ) {
        context.step();

        // A wait is stored in its sessions' snapshot rows. Save those for a snapshot in progress,
        // before the wait changes.
        self.save_wait_for_snapshot(slot);

        waitlist.list.unlink(&mut self.waiters.rows, slot);
        let Waiter { ticket, resource, wait, .. } = self.waiters.rows.remove(slot);
        self.waiters.for_locks -= u64::from(matches!(resource, Resource::Lock(_)));
        self.timers.disarm(wait.deadline, ticket);

        let principal = self.principal(wait.session);
        if principal != PrincipalId::ANONYMOUS {
            self.subtract_usage(principal, Usage::of_wait(wait.request));
        }

        // Remove the wait from its transaction, and add it to the lock history.
        self.unindex_transaction_wait(wait.session, wait.request, ticket, slot);
        self.record_wait_history(ticket, &wait, &outcome);

        match wait.proxy {
            None => self.answer_wait(wait.session, wait.sequence, ticket, slot, outcome, context),
            Some(proxy) => self.end_proxied(wait.session, &proxy, ticket, slot, outcome, context),
        }
    }

    /// Answers a waiting call with `outcome`, and removes the waiter from the call's session.
    #[inline]
    pub(super) fn answer_wait(
        &mut self,
        session_slot: u32,
        sequence: u64,
        ticket: u64,
        waiter_slot: u32,
        outcome: Outcome,
        context: &mut ApplyContext<'_>,
    ) {
        let session = self.sessions.table.row_mut(session_slot);
        session.owned.remove(ticket, Owned::Waiter(waiter_slot));
        session.waits -= 1;
        let id = session.id;
        let state = session.state;

        // The lease may now be unused. List it, to be checked at the end of this log entry.
        if session.lease.is_some() {
            self.sessions.leases_to_check.push(session_slot);
        }

        if state == SessionState::Ended {
            self.forget_call_of_ended_session(session_slot, sequence);
        } else {
            // Store the outcome for retries, unless a cancellation has already taken the call out
            // of its window.
            let window = session.window_of_mut(sequence);
            let is_in_window = sequence >= window.answered_below;
            if is_in_window {
                window.set(sequence, CallState::Outcome(outcome.clone()));
            }
        }

        context.wakes.push(Wake { session: id, sequence, outcome });
    }

    /// Forgets an answered call of an ended session, which stores no outcomes. Such a session keeps
    /// only the window `Session::separate`, so the call is one of the shard's separate calls.
    fn forget_call_of_ended_session(&mut self, session_slot: u32, sequence: u64) {
        self.sessions.table.row_mut(session_slot).window_of_mut(sequence).forget(sequence);
        self.sessions.separate_call_count -= 1;

        // Remove the session's cleanup job, if this wait was the last object that it owned.
        self.update_cleanup_job(session_slot);
    }

    /// Returns the error code for a wait whose deadline has passed.
    pub(in crate::machine) fn timeout(&self, slot: u32, now: Elapsed) -> Code {
        let wait = &self.waiters.rows[slot].wait;
        assert!(wait.deadline <= now, "a wait never ends early");
        wait.request.timeout()
    }

    /// Returns the error to send to a waiter if its wait or session has expired, even if the timer
    /// has not fired yet.
    pub(in crate::machine) fn expired_wait_error(&self, slot: u32, now: Elapsed) -> Option<Code> {
        let wait = &self.waiters.rows[slot].wait;
        if self.sessions.table[wait.session].is_over(now) {
            return Some(Code::SessionUnknown);
        }

        if let Some(proxy) = &wait.proxy {
            return self.expired_proxied_wait_error(proxy, wait.deadline, now);
        }

        (wait.deadline <= now).then_some(wait.request.timeout())
    }

    /// True if the first waiter's wait or session has expired.
    pub(in crate::machine) fn first_is_over(&self, waitlist: &Waitlist, now: Elapsed) -> bool {
        waitlist.list.first().is_some_and(|first| self.expired_wait_error(first, now).is_some())
    }

    /// The first waiter in `waitlist`.
    #[inline]
    pub(in crate::machine) fn first_in(&self, waitlist: &Waitlist) -> Option<&Waiter> {
        Some(&self.waiters.rows[waitlist.list.first()?])
    }

    /// Refuses the expired waiters at the front of the waitlist, and returns the slot of the first
    /// remaining waiter. Returns `None` if no waiter remains or the step budget has run out.
    #[inline]
    pub(in crate::machine) fn next_waiter(
        &mut self,
        waitlist: &mut Waitlist,
        context: &mut ApplyContext<'_>,
    ) -> Option<u32> {
        // Fast path: most waitlists are empty.
        if waitlist.is_empty() { None } else { self.first_unexpired(waitlist, context) }
    }

    fn first_unexpired(
        &mut self,
        waitlist: &mut Waitlist,
        context: &mut ApplyContext<'_>,
    ) -> Option<u32> {
        while context.steps > 0 {
            let first = waitlist.list.first()?;
            let over = self.expired_wait_error(first, context.now);
            let Some(code) = over else { return Some(first) };
            self.end_wait(waitlist, first, Outcome::refused(code), context);
        }
        None
    }

    /// Schedules or cancels the deferred job that serves the waiters of a lock or queue. `unserved`
    /// is the first waiter's ticket if that waiter could be served, or 0 to cancel the job.
    pub(in crate::machine) fn update_unserved(
        &mut self,
        waitlist: &mut Waitlist,
        resource: Resource,
        unserved: u64,
    ) {
        self.note_unfinished(waitlist.unserved, unserved, DeferredJob::Next(resource));
        waitlist.unserved = unserved;
    }
}
