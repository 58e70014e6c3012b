//! Proxied waits: lock waits that a gateway began on behalf of an owner.
//!
//! The waiter belongs to its owner, so grants, deadlock detection and the owner's end treat it like any other. The gateway's call is
//! *attached* to it, and gets its outcome. When that call ends first (by timeout, by cancellation or with the gateway's session), a
//! plain wait ends too. A wait with `keep_ms` stays queued that long, and a later call with the same key attaches to it.
//! A grant to a wait without a call is provisional (`locks/proxied.rs`).
//!
//! # Invariants
//!
//! - A waiter has at most one call, and without one it has `keep_ms`.
//! - Both the owner and the attached call's session list the waiter, so the end of either finds it.
//! - The waiter's deadline is the end of the attached call, or else the end of `keep_ms`.

use super::waiters::{Waiter, Waiters};
use super::{Owned, SessionRegistry, Timer};
use crate::ids::SessionId;
use crate::level::Level;
use crate::machine::context::SessionCall;
use crate::machine::{ApplyContext, Outcome};
use crate::time::{Elapsed, millis};
use alloc::boxed::Box;
use wire::Code;

/// The gateway's part of a wait.
pub(in crate::machine) struct Proxy {
    pub(in crate::machine) key: [u8; 16],
    /// Whether the grant leaves an idempotency record.
    pub(in crate::machine) is_recorded: bool,
    /// How long the wait keeps its place without a call.
    pub(in crate::machine) keep_ms: u32,
    pub(super) caller: Option<Caller>,
}

/// A gateway's waiting call.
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

    /// Whether the wait outlasts its attached call.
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
    /// The wait that a gateway began for an owner under a key.
    pub(in crate::machine) fn proxied_wait(&self, owner: u32, key: [u8; 16]) -> Option<u32> {
        self.waiters.proxied.get(&(owner, key)).copied()
    }

    /// True if an owner has reached the limit of waits per session.
    pub(in crate::machine) fn has_all_waits(&self, owner: u32) -> bool {
        u64::from(self.sessions.table[owner].waits) >= wire::limits::WINDOW_WAITS_MAX
    }

    /// Turns a wait that has just begun for its owner into a proxied one. A call must be attached next.
    pub(in crate::machine) fn make_proxied(&mut self, waiter: u32, proxy: Proxy) {
        let Waiter { ticket, wait, .. } = &mut self.waiters.rows[waiter];
        let before = self.waiters.proxied.insert((wait.session, proxy.key), waiter);
        assert!(before.is_none(), "a key has one wait");
        (wait.sequence, wait.proxy) = (*ticket, Some(Box::new(proxy)));
    }

    /// Attaches a call that waits for `wait_ms`. An earlier call is answered as if its time had run out.
    pub(in crate::machine) fn attach_call(
        &mut self,
        waiter: u32,
        call: SessionCall,
        wait_ms: u32,
        context: &mut ApplyContext<'_>,
    ) {
        assert!(self.waiters.rows[waiter].wait.session != call.session, "a gateway is no owner");
        self.detach_call(waiter, Outcome::refused(Code::LockTimeout), context);
        let (id, SessionCall { session, sequence }) = (self.session_id(call.session), call);
        self.proxy_mut(waiter).caller = Some(Caller { id, session, sequence });
        self.list_with_caller(waiter, session);
        self.move_deadline(waiter, context.now + millis(wait_ms));
    }

    pub(super) fn list_with_caller(&mut self, waiter: u32, session: u32) {
        let session = &mut self.sessions.table.rows_mut()[session];
        session.owned.insert(self.waiters.rows[waiter].ticket, Owned::Waiter(waiter));
        session.waits += 1;
    }

    /// Whether a wait has an attached call, and outlasts it.
    pub(in crate::machine) fn keeps_place(&self, waiter: u32) -> bool {
        self.waiters.rows[waiter].wait.proxy.as_ref().is_some_and(|proxy| proxy.keeps_place())
    }

    /// The time at which a grant to this wait would lapse, if the grant would be provisional.
    #[inline]
    pub(in crate::machine) fn provisional_until(&self, waiter: u32) -> Option<Elapsed> {
        let wait = &self.waiters.rows[waiter].wait;
        self.needs_claim(wait.proxy.as_deref()?).then_some(wait.deadline)
    }

    fn needs_claim(&self, proxy: &Proxy) -> bool {
        proxy.caller.is_none() && self.level() >= Level::PROVISIONAL_GRANTS
    }

    /// Answers the attached call, if there is one, and leaves the wait in its waitlist for `keep_ms`.
    pub(in crate::machine) fn detach_call(
        &mut self,
        waiter: u32,
        outcome: Outcome,
        context: &mut ApplyContext<'_>,
    ) {
        self.save_sessions_of(waiter);
        let proxy = self.proxy_mut(waiter);
        let (Some(caller), keep_ms) = (proxy.caller.take(), proxy.keep_ms) else { return };
        context.step();
        let ticket = self.waiters.rows[waiter].ticket;
        self.answer_wait(caller.session, caller.sequence, ticket, waiter, outcome, context);
        self.move_deadline(waiter, context.now + millis(keep_ms));
    }

    fn move_deadline(&mut self, waiter: u32, deadline: Elapsed) {
        let keep_ms = self.proxy_mut(waiter).keep_ms;
        let Waiter { ticket, wait, .. } = &mut self.waiters.rows[waiter];
        self.timers.disarm(core::mem::replace(&mut wait.deadline, deadline), *ticket);
        self.timers.arm(deadline, *ticket, Timer::Wait(waiter));
        let owner = wait.session;
        self.outlast_wait(owner, deadline + millis(keep_ms));
    }

    fn proxy_mut(&mut self, waiter: u32) -> &mut Proxy {
        self.waiters.rows[waiter].wait.proxy.as_mut().expect("the wait is proxied")
    }

    /// Saves the sessions that list a waiter for a running snapshot, before the waiter changes.
    #[inline]
    pub(super) fn save_sessions_of(&mut self, waiter: u32) {
        let wait = &self.waiters.rows[waiter].wait;
        let (owner, caller) = (wait.session, wait.proxy.as_ref().and_then(|proxy| proxy.caller));
        self.save_session(owner);
        if let Some(caller) = caller {
            self.save_session(caller.session);
        }
    }

    /// The error for a live owner's proxied wait that has expired, even if its timer has not fired yet.
    #[cold]
    pub(super) fn proxied_wait_is_over(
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

    /// Finishes a proxied wait that was removed from its waitlist.
    #[cold]
    pub(super) fn end_proxied(
        &mut self,
        owner: u32,
        proxy: &Proxy,
        ticket: u64,
        waiter: u32,
        mut outcome: Outcome,
        context: &mut ApplyContext<'_>,
    ) {
        let listed = self.waiters.proxied.remove(&(owner, proxy.key));
        assert!(listed == Some(waiter), "a proxied wait is found by its key");
        self.sessions.table.row_mut(owner).waits -= 1;
        self.disown(owner, ticket, Owned::Waiter(waiter));
        // The lease of a provisional grant keeps the deadline of its wait, so that it lasts until the next poll.
        let is_provisional = matches!(outcome, Outcome::Done { .. }) && self.needs_claim(proxy);
        if self.is_session_over(owner, context.now) {
            // `SessionUnknown` would tell the gateway that its own session has ended.
            outcome = Outcome::refused(Code::OwnerUnknown);
        } else if self.sessions.table[owner].lease.is_some() && !is_provisional {
            self.renew(owner);
        }
        // A provisional grant is recorded by the poll that claims it.
        let is_granted = matches!(outcome, Outcome::Done { .. }) && !is_provisional;
        if is_granted && proxy.is_recorded {
            self.record(self.principal(owner), proxy.key, &outcome);
        }
        if let Some(caller) = proxy.caller {
            self.answer_wait(caller.session, caller.sequence, ticket, waiter, outcome, context);
        }
    }
}
