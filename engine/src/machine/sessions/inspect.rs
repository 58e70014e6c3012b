//! Checks the session registry's invariants and lists its rows in sorted order, for tests and the
//! simulator.

use super::codec::put_session;
use super::rows::{Session, SessionState};
use super::timers::Timers;
use super::waiters::{WaitRequest, Waiter};
use super::{CallState, DeferredJob, Owned, Resource, SessionRegistry, Waitlist};
use crate::limits::REVOKED_GRANTS_REMEMBERED_MAX;
use crate::machine::codec::{put_sorted, row};
use alloc::vec::Vec;
use wire::limits::WINDOW_REPLIES_MAX;

/// Totals that the locks, queues and cache count while checking their own invariants.
/// `SessionRegistry::verify` compares them with the registry's totals.
#[derive(Default)]
pub(in crate::machine) struct Census {
    pub(in crate::machine) timers: usize,
    pub(in crate::machine) grants: usize,
    /// The number of grants of transactions that are tracked for deadlock detection.
    pub(in crate::machine) tracked: usize,
    pub(in crate::machine) messages: usize,
    /// The number of waiters in all waitlists.
    pub(in crate::machine) waiters: usize,
    /// The number of locks and queues whose next waiter could be served.
    pub(in crate::machine) unserved: usize,
}

impl SessionRegistry {
    /// Checks every session and waiter, and compares their totals with the services' counts in
    /// `census`.
    ///
    /// # Panics
    /// When an invariant does not hold.
    pub(in crate::machine) fn verify(&self, census: &Census) {
        let mut owned = Census::default();
        for (slot, session) in self.sessions.table.iter() {
            self.verify_session(slot, session, &mut owned);
        }
        self.verify_session_totals(census.unserved);

        // What the sessions own must be exactly what the services have.
        assert_eq!(owned.grants, census.grants, "every grant has an owner");
        assert_eq!(owned.messages, census.messages, "every message in flight has an owner");
        assert_eq!(owned.waiters, self.waiters.rows.len(), "every waiter has an owner");
        assert_eq!(owned.waiters, census.waiters, "every waiter is in a waitlist");

        let resources = self.waiters.rows.iter().map(|(_, waiter)| waiter.resource);
        let for_locks = resources.filter(|it| matches!(it, Resource::Lock(_))).count();
        assert_eq!(for_locks as u64, self.waiters.for_locks, "lock waiters are counted");

        assert!(self.waiters.loaded.is_empty(), "every loaded wait is in a waitlist");
        self.verify_transactions(census.tracked);
        self.verify_usage();

        let leases = self.sessions.table.iter().filter(|(_, it)| it.lease.is_some());
        assert_eq!(leases.count(), self.sessions.leases, "leases are counted");

        // Each session, each waiter and each batch of idempotency records has one timer.
        let record_batches = self.verify_records();
        let timers = self.sessions.table.len() + owned.waiters + record_batches + census.timers;
        assert_eq!(timers, self.timers.len(), "every timer belongs to something");
    }

    pub(in crate::machine) fn leases(&self) -> usize {
        self.sessions.leases
    }

    pub(in crate::machine) fn is_lease(&self, slot: u32) -> bool {
        self.sessions.table[slot].lease.is_some()
    }

    /// Checks one session or lease, and counts the objects that it owns in `owned`.
    fn verify_session(&self, slot: u32, session: &Session, owned: &mut Census) {
        assert_eq!(self.sessions.table.find(&session.id), Some(slot));

        let has_ended = session.state == SessionState::Ended;
        let has_deferred_job = self.unfinished.contains_key(&session.number);
        assert_eq!(
            has_deferred_job,
            has_pending_releases(session),
            "pending releases have a deferred job"
        );
        assert!(!has_ended || session.window.calls.is_empty(), "an ended one has no calls");

        self.verify_owned(slot, session, owned);
        assert!(!session.is_unused_lease(), "an unused lease is removed");

        // A session no longer owns the revoked grants that it remembers.
        let revoked = &session.revoked;
        assert!(revoked.len() <= REVOKED_GRANTS_REMEMBERED_MAX, "few are remembered");
        assert!(revoked.iter().all(|grant| session.owned.get(grant.fence).is_none()));

        self.verify_calls(slot, session);
    }

    /// Recounts the ended sessions, the separately numbered calls and the deferred jobs. `unserved`
    /// is the number of locks and queues whose next waiter could be served.
    fn verify_session_totals(&self, unserved: usize) {
        let sessions = || self.sessions.table.iter().map(|(_, session)| session);

        let ended = sessions().filter(|it| it.state == SessionState::Ended && it.lease.is_none());
        assert_eq!(ended.count(), self.sessions.ended_count, "ended sessions are counted");

        let separate_calls: usize = sessions().map(Session::separate_count).sum();
        assert_eq!(
            separate_calls, self.sessions.separate_call_count,
            "separately numbered calls are counted"
        );

        // A deferred job either releases an ended session's objects, or serves a waiter.
        let release_jobs = sessions().filter(|it| has_pending_releases(it)).count();
        let jobs = release_jobs + unserved;
        assert_eq!(self.unfinished.len(), jobs, "each deferred job has pending work");
    }

    /// Checks the objects that a session owns, and counts them in `owned`.
    fn verify_owned(&self, slot: u32, session: &Session, owned: &mut Census) {
        let mut waits = 0;
        for (number, object) in session.owned.all() {
            assert!(number <= self.issued, "a number was issued");
            match object {
                Owned::Grant(_) => owned.grants += 1,
                Owned::Message => owned.messages += 1,
                Owned::Waiter(waiter) => {
                    waits += 1;
                    let is_owner = self.verify_waiter(slot, number, waiter);
                    owned.waiters += usize::from(is_owner);
                }
            }
        }

        assert_eq!(waits, session.waits, "a session's waits are counted");
    }

    /// Checks a session's call window, and that its waiting calls match its waiters.
    fn verify_calls(&self, slot: u32, session: &Session) {
        let calls = &session.window.calls;
        assert!(calls.len() as u64 <= WINDOW_REPLIES_MAX, "a window is bounded");
        assert!(calls.iter().is_sorted_by(|(a, _), (b, _)| a < b), "a window is in order");
        assert!(calls.iter().all(|(s, _)| *s >= session.window.answered_below));

        let windows = [Some(&session.window), session.separate.as_deref()];
        let waiting = windows.into_iter().flatten().flat_map(|window| window.waiting());
        let waiting = waiting.count() + self.waiters.proxied_of(slot).count();
        assert_eq!(waiting, session.waits as usize, "a call that waits has a waiter");
    }

    /// Checks a waiter that `session` lists under `ticket`. Returns false if `session` belongs to a
    /// gateway that waits on another session's behalf.
    fn verify_waiter(&self, session: u32, ticket: u64, waiter: u32) -> bool {
        let row = &self.waiters.rows[waiter];
        assert_eq!(row.ticket, ticket);

        let (caller, sequence) = match &row.wait.proxy {
            None => (row.wait.session, row.wait.sequence),
            Some(proxy) if row.wait.session == session => {
                assert_eq!(self.waiters.proxied.get(&(session, proxy.key)), Some(&waiter));
                assert!(proxy.caller.is_some() || proxy.keep_ms > 0, "a plain wait has a call");
                return true;
            }
            Some(proxy) => proxy.caller.map(|it| (it.session, it.sequence)).expect("it has a call"),
        };

        assert_eq!(caller, session);
        let window = self.sessions.table[session].window_of(sequence).expect("it waits");
        assert_eq!(window.get(sequence), Some(&CallState::Waiting(waiter)));

        row.wait.proxy.is_none()
    }

    /// Checks the indexes for deadlock detection. `tracked_grants` is the lock table's own count of
    /// the grants of tracked transactions.
    fn verify_transactions(&self, tracked_grants: usize) {
        let grants: u32 = self.transactions.values().map(|activity| activity.grants).sum();
        assert_eq!(grants as usize, tracked_grants, "what a transaction has is counted");

        for (key, activity) in &self.transactions {
            assert!(
                activity.grants > 0 || !activity.waits.is_empty(),
                "an idle transaction has no row"
            );
            for wait in &activity.waits {
                let row = &self.waiters.rows[*wait];
                let owner = row.wait.request.owner(row.wait.session).expect("it waits for a lock");
                assert_eq!(owner.key(), *key, "a transaction knows its waits");
            }
        }

        let by_ticket = |(ticket, wait): (&u64, &u32)| self.waiters.rows[*wait].ticket == *ticket;
        assert!(self.tracked_waits.iter().all(by_ticket), "a wait is found by its ticket");

        // The transactions list as many waits as the index by ticket has.
        let waits: usize = self.transactions.values().map(|activity| activity.waits.len()).sum();
        assert_eq!(waits, self.tracked_waits.len(), "every tracked wait is indexed");

        // They also list as many as the table of waiters has for tracked transactions.
        let tracked_waiters = self.waiters.rows.iter().filter(|(_, waiter)| {
            let owner = waiter.wait.request.owner(waiter.wait.session);
            owner.is_some_and(|owner| owner.transaction.is_tracked())
        });
        assert_eq!(waits, tracked_waiters.count(), "each wait of a transaction is known");
    }

    /// Checks a resource's waitlist. `unserved` is the first waiter's ticket if that waiter could
    /// be served, or else 0.
    ///
    /// # Panics
    /// When an invariant does not hold.
    pub(in crate::machine) fn verify_waitlist(
        &self,
        waitlist: &Waitlist,
        resource: Resource,
        unserved: u64,
        census: &mut Census,
    ) {
        assert_eq!(waitlist.unserved(), unserved, "a servable waiter is recorded");
        let has_job = self.is_unfinished(unserved, DeferredJob::Next(resource));
        assert_eq!(has_job, waitlist.has_unserved_waiter(), "a servable waiter has a deferred job");
        census.unserved += usize::from(has_job);

        let mut previous_ticket = 0;
        for (position, waiter) in self.waiters_in(waitlist).enumerate() {
            census.waiters += 1;
            if matches!(waiter.wait.request, WaitRequest::Upgrade { .. }) {
                // An upgrade goes ahead of older waiters, so its ticket is out of order.
                assert!(position == 0, "an upgrade is the first waiter");
            } else {
                assert!(
                    waiter.ticket > previous_ticket,
                    "waiters are in the order of their tickets"
                );
                previous_ticket = waiter.ticket;
            }
            assert!(waiter.resource == resource, "a waiter is in its resource's waitlist");
        }
    }

    /// Appends the snapshot rows of all sessions, in bytewise order.
    pub(in crate::machine) fn put_sorted(&self, out: &mut Vec<u8>) {
        let rows = self.sessions.table.iter();
        let write =
            |(slot, session)| row(|out| put_session(out, slot, session, &self.waiters, self.level));
        put_sorted(out, rows.map(write));
    }

    /// The waiters in `waitlist`, in order.
    pub(in crate::machine) fn waiters_in(
        &self,
        waitlist: &Waitlist,
    ) -> impl Iterator<Item = &Waiter> {
        self.waitlist_slots(waitlist).map(|slot| self.waiter(slot))
    }
}

impl Timers {
    /// The number of armed timers.
    fn len(&self) -> usize {
        let expiries = self.expiries.keys.len() + self.expiries.messages.len();
        self.sessions.len() + self.messages.len() + self.others.len() + expiries
    }
}

/// True if a session has ended, but still owns objects.
fn has_pending_releases(session: &Session) -> bool {
    session.state == SessionState::Ended && !session.owned.is_empty()
}
