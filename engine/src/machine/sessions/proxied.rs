//! Proxied waits: lock waits that a gateway began on behalf of an *owner*, which is the session or
//! lease of the gateway's client.
//!
//! The waiter belongs to its owner, so it is granted, checked for deadlocks and ended with its
//! owner like any other waiter. The gateway's call is *attached* to the waiter, and gets the wait's
//! outcome.
//!
//! The call may end first: by timeout, by cancellation or with the gateway's session. If `keep_ms`
//! is 0, the wait then ends too. Otherwise it stays queued for `keep_ms`, and a later call with the
//! same idempotency key attaches to it. A grant that is made while no call is attached is
//! *provisional*: it lapses unless a later call claims it (`locks/proxied.rs`).
//!
//! # Invariants
//!
//! - A waiter has at most one attached call. It can have none only if `keep_ms` is above 0.
//! - Both the owner and the attached call's session list the waiter, so that it is found when
//!   either of them ends.
//! - The waiter's deadline is the attached call's timeout. If no call is attached, it is the time
//!   at which `keep_ms` runs out.

use super::waiters::{Waiter, Waiters};
use super::{Owned, SessionRegistry, Timer};
use crate::ids::SessionId;
use crate::machine::context::SessionCall;
use crate::machine::{ApplyContext, Outcome};
use crate::time::{Elapsed, millis};
use alloc::boxed::Box;
use wire::Code;

/// The additional state of a wait that a gateway began on behalf of an owner.
pub(in crate::machine) struct Proxy {
    pub(in crate::machine) key: [u8; 16],
    /// True if an idempotency record is written when the lock is granted.
    pub(in crate::machine) is_recorded: bool,
    /// The time for which the wait stays in its waitlist while no call is attached, in
    /// milliseconds.
    pub(in crate::machine) keep_ms: u32,
    pub(super) caller: Option<Caller>,
}

/// A waiting call that a gateway made on behalf of its client.
#[derive(Clone, Copy)]
pub(super) struct Caller {
    pub(super) id: SessionId,
    /// The slot of the session `id`.
    pub(super) session: u32,
    pub(super) sequence: u64,
}

impl Proxy {
    pub(in crate::machine) fn new(key: [u8; 16], is_recorded: bool, keep_ms: u32) -> Proxy {
        Proxy { key, is_recorded, keep_ms, caller: None }
    }

    /// True if a call is attached, and the wait will stay in its waitlist after that call ends.
    fn keeps_place(&self) -> bool {
        self.caller.is_some() && self.keep_ms > 0
    }
}

impl Waiters {
    /// An owner's proxied waits, in the order of their keys.
    pub(super) fn proxied_of(&self, owner: u32) -> impl Iterator<Item = &Waiter> {
        let all = self.proxied.range((owner, [0; 16])..=(owner, [u8::MAX; 16]));
        all.map(|(_, waiter)| &self.rows[*waiter])
    }
}

impl SessionRegistry {
    /// The slot of the wait that a gateway began for an owner with this idempotency key.
    pub(in crate::machine) fn proxied_wait(&self, owner: u32, key: [u8; 16]) -> Option<u32> {
        self.waiters.proxied.get(&(owner, key)).copied()
    }

    /// True if an owner has reached the limit of waits per session.
    pub(in crate::machine) fn is_proxied_at_wait_limit(&self, owner: u32) -> bool {
        u64::from(self.sessions.table[owner].waits) >= wire::limits::WINDOW_WAITS_MAX
    }

    /// Marks a wait that has just begun as proxied, that is, made by a gateway for its owner. The
    /// gateway's call must be attached next.
    pub(in crate::machine) fn make_proxied(&mut self, waiter: u32, proxy: Proxy) {
        let Waiter { ticket, wait, .. } = &mut self.waiters.rows[waiter];
        let before = self.waiters.proxied.insert((wait.session, proxy.key), waiter);
        assert!(before.is_none(), "a key has one wait");
        wait.sequence = *ticket;
        wait.proxy = Some(Box::new(proxy));
    }

    /// Attaches a gateway's call to a wait for up to `wait_ms`. A previously attached call is
    /// answered as if it had timed out.
    pub(in crate::machine) fn attach_call(
        &mut self,
        waiter: u32,
        call: SessionCall,
        wait_ms: u32,
        context: &mut ApplyContext<'_>,
    ) {
        assert!(self.waiters.rows[waiter].wait.session != call.session, "a gateway is no owner");
        self.detach_call(waiter, Outcome::refused(Code::LockTimeout), context);

        let SessionCall { session, sequence } = call;
        let id = self.session_id(session);
        self.proxy_mut(waiter).caller = Some(Caller { id, session, sequence });
        self.list_with_caller(waiter, session);
        self.move_deadline(waiter, context.now + millis(wait_ms));
    }

    pub(super) fn list_with_caller(&mut self, waiter: u32, session: u32) {
        let session = &mut self.sessions.table.rows_mut()[session];
        session.owned.insert(self.waiters.rows[waiter].ticket, Owned::Waiter(waiter));
        session.waits += 1;
    }

    /// True if a wait has an attached call, and will stay in its waitlist after that call ends.
    pub(in crate::machine) fn keeps_place(&self, waiter: u32) -> bool {
        self.waiters.rows[waiter].wait.proxy.as_ref().is_some_and(|proxy| proxy.keeps_place())
    }

    /// If the lock were granted to this waiter now, returns the time by which a gateway's poll
    /// would have to claim the grant. An unclaimed grant lapses at that time.
    ///
    /// Returns `None` if no claim would be needed: the wait is not proxied, a gateway's call is
    /// attached to receive the grant, or the feature level is below `PROVISIONAL_GRANTS`.
    #[inline]
    pub(in crate::machine) fn provisional_until(&self, waiter: u32) -> Option<Elapsed> {
        let wait = &self.waiters.rows[waiter].wait;
        self.needs_claim(wait.proxy.as_deref()?).then_some(wait.deadline)
    }

    fn needs_claim(&self, proxy: &Proxy) -> bool {
        proxy.caller.is_none() && self.rules().provisional_grants
    }

    /// Answers the call attached to a proxied wait, if any. The wait itself stays in its waitlist
    /// for `keep_ms`.
    pub(in crate::machine) fn detach_call(
        &mut self,
        waiter: u32,
        outcome: Outcome,
        context: &mut ApplyContext<'_>,
    ) {
        self.save_wait_for_snapshot(waiter);
        let proxy = self.proxy_mut(waiter);
        let keep_ms = proxy.keep_ms;
        let Some(caller) = proxy.caller.take() else { return };

        context.step();
        let ticket = self.waiters.rows[waiter].ticket;
        self.answer_wait(caller.session, caller.sequence, ticket, waiter, outcome, context);
        self.move_deadline(waiter, context.now + millis(keep_ms));
    }

    fn move_deadline(&mut self, waiter: u32, deadline: Elapsed) {
        let keep_ms = self.proxy_mut(waiter).keep_ms;
        let Waiter { ticket, wait, .. } = &mut self.waiters.rows[waiter];
        let before = core::mem::replace(&mut wait.deadline, deadline);
        self.timers.disarm(before, *ticket);
        self.timers.arm(deadline, *ticket, Timer::Wait(waiter));

        let owner = wait.session;
        self.outlast_wait(owner, deadline + millis(keep_ms));
    }

    fn proxy_mut(&mut self, waiter: u32) -> &mut Proxy {
        self.waiters.rows[waiter].wait.proxy.as_mut().expect("the wait is proxied")
    }

    /// Saves the sessions of a waiter's owner and gateway for the running snapshot. Must be called
    /// before the waiter changes.
    #[inline]
    pub(super) fn save_wait_for_snapshot(&mut self, waiter: u32) {
        let wait = &self.waiters.rows[waiter].wait;
        let owner = wait.session;
        let caller = wait.proxy.as_ref().and_then(|proxy| proxy.caller);
        self.save_session_for_snapshot(owner);
        if let Some(caller) = caller {
            self.save_session_for_snapshot(caller.session);
        }
    }

    /// Checks a proxied wait against the clock, because its timer may be late. Returns
    /// `LockTimeout` if the wait has expired, `SessionUnknown` if it ends because the gateway's
    /// session is over, and `None` if it is still valid. The caller has already checked the owner's
    /// session.
    #[cold]
    pub(super) fn expired_proxied_wait_error(
        &self,
        proxy: &Proxy,
        deadline: Elapsed,
        now: Elapsed,
    ) -> Option<Code> {
        if proxy.keeps_place() {
            return (deadline + millis(proxy.keep_ms) <= now).then_some(Code::LockTimeout);
        }
        if proxy.caller.is_some_and(|caller| self.is_session_over(caller.session, now)) {
            return Some(Code::SessionUnknown);
        }
        (deadline <= now).then_some(Code::LockTimeout)
    }

    /// Finishes a proxied wait that was removed from its waitlist: removes it from its owner,
    /// updates an owner that is still live, and answers any attached call.
    #[cold]
    pub(super) fn end_proxied(
        &mut self,
        owner: u32,
        proxy: &Proxy,
        ticket: u64,
        waiter: u32,
        outcome: Outcome,
        context: &mut ApplyContext<'_>,
    ) {
        let listed = self.waiters.proxied.remove(&(owner, proxy.key));
        assert!(listed == Some(waiter), "a proxied wait is found by its key");
        self.sessions.table.row_mut(owner).waits -= 1;
        self.disown(owner, ticket, Owned::Waiter(waiter));

        let answer = if self.is_session_over(owner, context.now) {
            // Report `OwnerUnknown`, because the gateway would take `SessionUnknown` to mean that
            // its own session has ended.
            Outcome::refused(Code::OwnerUnknown)
        } else {
            self.update_owner_after_wait(owner, proxy, &outcome);
            outcome
        };

        if let Some(caller) = proxy.caller {
            self.answer_wait(caller.session, caller.sequence, ticket, waiter, answer, context);
        }
    }

    /// Renews a live owner that is a lease, and writes the idempotency record of a grant, after a
    /// proxied wait has ended with `outcome`. Does neither for a provisional grant.
    fn update_owner_after_wait(&mut self, owner: u32, proxy: &Proxy, outcome: &Outcome) {
        // A grant is provisional if no gateway call is attached to receive it. The poll that claims
        // it writes its record, and a lease keeps its extended deadline to last until that poll.
        let is_granted = matches!(outcome, Outcome::Done { .. });
        let is_provisional = is_granted && self.needs_claim(proxy);
        if is_provisional {
            return;
        }

        // `outlast_wait` has extended a lease past the wait. Its ordinary TTL starts now.
        if self.sessions.table[owner].lease.is_some() {
            self.renew(owner);
        }

        if is_granted && proxy.is_recorded {
            self.record(self.principal(owner), proxy.key, outcome);
        }
    }
}
