//! Waiting calls. One kind of waitlist serves both locks and queues.
//!
//! # How it works
//!
//! - A call that cannot be satisfied now joins the [`Waitlist`] in its resource's row. The waiters themselves are stored here, so every
//!   wait ends in the same way: by timeout, by cancellation, with its session, or by being served.
//! - A service gets the next waiter from [`Ledger::next_waiter`]. With [`Ledger::note_next`] it reports whether a waiter could be
//!   served but was not yet.
//! - A waiter stores its resource's name, because the session's snapshot row needs it and the ledger sees no service's rows.
//!
//! # Invariants
//!
//! - A waitlist is in ticket order: first come, first served. The exception is an upgrade from shared to exclusive, which goes first,
//!   because nobody else could be served before it.
//! - A waiter whose wait or session has expired is not served, even if its timer has not fired.

use super::proxied::Proxy;
use super::rows::SessionState;
use super::{Ledger, Owned, Owner, Remembered, Timer, Transaction, Unfinished, Usage};
use crate::machine::collections::slab::{Linked, Links, List, Slab};
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::{Outcome, Turn, Wake};
use crate::mutant::{self, Mutant};
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Code;
use wire::auth::PrincipalId;
use wire::message::{LockMode, QueueReceive};
use wire::queues::{Fill, Side};

/// Everybody who waits.
pub(super) struct Waiters {
    pub(super) rows: Slab<Waiter>,
    /// How many of them wait for a lock.
    pub(super) for_locks: u64,
    /// Waits that were read from a snapshot and stand in no waitlist yet, by ticket.
    pub(super) read: BTreeMap<u64, Wait>,
    /// The waits that gateways began, by their owner's slot and their idempotency key.
    pub(super) proxied: BTreeMap<(u32, [u8; 16]), u32>,
}

/// A call that waits.
pub(in crate::machine) struct Waiter {
    /// Its number; its place in the waitlist too.
    pub(in crate::machine) ticket: u64,
    pub(in crate::machine) resource: Resource,
    pub(in crate::machine) wait: Wait,
    links: Links,
}

/// Who waits, until when, and what for.
pub(in crate::machine) struct Wait {
    /// The session's slot.
    pub(in crate::machine) session: u32,
    pub(in crate::machine) sequence: u64,
    pub(in crate::machine) deadline: Elapsed,
    pub(in crate::machine) ask: Ask,
    /// The resource's name.
    pub(in crate::machine) name: SmallBytes,
    /// Who asks and what for, for people to see.
    pub(in crate::machine) note: SmallBytes,
    /// When it began; [`Elapsed::ZERO`] if that was below [`Level::LOCKS`](crate::level::Level::LOCKS).
    pub(in crate::machine) since: Elapsed,
    /// Present if a gateway began it. `session` is then the owner, and `sequence` is the ticket.
    pub(in crate::machine) proxy: Option<Box<Proxy>>,
}

/// How a lock is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) struct Claim {
    pub(in crate::machine) mode: LockMode,
    /// How long the grant lasts; 0 = as long as the session.
    pub(in crate::machine) lease_ms: u32,
    /// For how long from its grant on nobody else gets the lock.
    pub(in crate::machine) hold_min_ms: u32,
    /// How many permits of a semaphore.
    pub(in crate::machine) weight: u32,
}

/// What is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) enum Ask {
    Lock {
        claim: Claim,
        transaction: Transaction,
    },
    /// To have alone the lock that the transaction shares.
    Upgrade {
        transaction: Transaction,
    },
    Pop {
        visibility_ms: u32,
    },
    Receive(Want),
}

/// How messages are asked for, as [`QueueReceive`] tells.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) struct Want {
    pub(in crate::machine) visibility_ms: u32,
    pub(in crate::machine) most: u16,
    pub(in crate::machine) side: Side,
    pub(in crate::machine) fill: Fill,
    pub(in crate::machine) is_ahead: bool,
    pub(in crate::machine) is_overflow: bool,
}

impl Want {
    pub(in crate::machine) fn of(receive: &QueueReceive<'_>) -> Want {
        let &QueueReceive { visibility_ms, most, side, fill, ahead, overflow, .. } = receive;
        let most = u16::try_from(most).expect("a request is vetted");
        Want { visibility_ms, most, side, fill, is_ahead: ahead > 0, is_overflow: overflow > 0 }
    }
}

impl Ask {
    /// How it asks for messages, which it does.
    #[inline]
    pub(in crate::machine) fn want(self) -> Want {
        match self {
            Ask::Pop { visibility_ms } => Want {
                visibility_ms,
                most: 1,
                side: Side::Live,
                fill: Fill::Spread,
                is_ahead: false,
                is_overflow: false,
            },
            Ask::Receive(want) => want,
            Ask::Lock { .. } | Ask::Upgrade { .. } => unreachable!("it asks for a message"),
        }
    }

    /// Whose it is, if it is for a lock and of this session.
    pub(in crate::machine) fn owner(self, session: u32) -> Option<Owner> {
        match self {
            Ask::Lock { transaction, .. } | Ask::Upgrade { transaction } => {
                Some(Owner { session, transaction })
            }
            Ask::Pop { .. } | Ask::Receive(_) => None,
        }
    }

    /// What a call is told whose wait ran out.
    fn timeout(self) -> Code {
        match self {
            Ask::Lock { .. } | Ask::Upgrade { .. } => Code::LockTimeout,
            Ask::Pop { .. } | Ask::Receive(_) => Code::QueueEmpty,
        }
    }
}

/// What is waited for, by slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::machine) enum Resource {
    Lock(u32),
    Queue(u32),
}

/// Who waits for one resource.
#[derive(Clone, Copy)]
#[repr(C, packed(4))]
pub(in crate::machine) struct Waitlist {
    /// By ticket.
    pub(super) list: List,
    /// The ticket of who is next, as long as that one could be served and was not; else 0.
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

    /// The ticket of who is next, as long as that one could be served and was not; else 0.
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
        Waiters { rows: Slab::new(), for_locks: 0, read: BTreeMap::new(), proxied: BTreeMap::new() }
    }
}

impl Ledger {
    /// A call that waits.
    pub(in crate::machine) fn waiter(&self, slot: u32) -> &Waiter {
        &self.waiters.rows[slot]
    }

    /// Who waits in `waitlist`, in order: slots.
    pub(in crate::machine) fn line(&self, waitlist: &Waitlist) -> impl Iterator<Item = u32> {
        waitlist.list.iter(&self.waiters.rows)
    }

    /// How many slots calls had so far that waited: each one's slot is below.
    pub(in crate::machine) fn waiter_slots(&self) -> u32 {
        u32::try_from(self.waiters.rows.slots()).expect("limits keep rows under 2^32")
    }

    /// The call that waits at a slot, if one does.
    pub(in crate::machine) fn waiter_at(&self, slot: u32) -> Option<&Waiter> {
        self.waiters.rows.get(slot)
    }

    /// Whether some call waits.
    pub(in crate::machine) fn has_waiters(&self) -> bool {
        self.waiters.rows.len() > 0
    }

    /// How many calls wait for a lock.
    pub(in crate::machine) fn lock_waiters(&self) -> u64 {
        self.waiters.for_locks
    }

    /// Has the ledger believe that so many calls wait for a lock.
    #[cfg(test)]
    pub(in crate::machine) fn pretend_lock_waiters(&mut self, count: u64) {
        self.waiters.for_locks = count;
    }

    /// Everybody who waits: tickets with slots, the first that came first.
    pub(in crate::machine) fn all_waiters(&self) -> Vec<(u64, u32)> {
        let waiters = self.waiters.rows.iter().map(|(slot, waiter)| (waiter.ticket, slot));
        let mut waiters: Vec<_> = waiters.collect();
        waiters.sort_unstable();
        waiters
    }

    /// The calls of a session that wait, by ticket, but for those that are numbered apart.
    pub(in crate::machine) fn waits_of(&self, session: u32) -> Vec<u32> {
        let session = &self.sessions.table[session];
        if session.waits == 0 {
            return Vec::new();
        }
        let mut waits: Vec<u32> = session.window.waiting().collect();
        waits.sort_unstable_by_key(|waiter| self.waiters.rows[*waiter].ticket);
        waits
    }

    /// Puts a call in line.
    pub(in crate::machine) fn start_wait(
        &mut self,
        waitlist: &mut Waitlist,
        resource: Resource,
        mut wait: Wait,
    ) -> u32 {
        let ticket = self.issue();
        wait.deadline = waits_until(wait.deadline, self.clock);
        self.link_wait(waitlist, resource, ticket, wait)
    }

    /// Ties a wait to its waitlist, its session and its timer.
    pub(super) fn link_wait(
        &mut self,
        waitlist: &mut Waitlist,
        resource: Resource,
        ticket: u64,
        wait: Wait,
    ) -> u32 {
        let (session, deadline, ask) = (wait.session, wait.deadline, wait.ask);
        let slot = self.waiters.rows.insert(Waiter { ticket, resource, wait, links: Links::NONE });
        match ask {
            Ask::Upgrade { .. } => waitlist.list.push_first(&mut self.waiters.rows, slot),
            Ask::Lock { .. } | Ask::Pop { .. } | Ask::Receive(_) => {
                waitlist.list.push(&mut self.waiters.rows, slot)
            }
        }
        self.note_wait(session, ask, (ticket, slot));
        self.waiters.for_locks += u64::from(matches!(resource, Resource::Lock(_)));
        self.timers.arm(deadline, ticket, Timer::Wait(slot));
        let session = &mut self.sessions.table.rows_mut()[session];
        session.owned.insert(ticket, Owned::Waiter(slot));
        session.waits += 1;
        let principal = session.principal;
        if principal != PrincipalId::ANONYMOUS {
            self.add_usage(principal, Usage::of_wait(ask));
        }
        slot
    }

    /// Ends a wait with its outcome: somebody is told. What it waited for is not looked at.
    pub(in crate::machine) fn end_wait(
        &mut self,
        waitlist: &mut Waitlist,
        slot: u32,
        outcome: Outcome,
        turn: &mut Turn<'_>,
    ) {
        turn.step();
        self.keep_sessions_of(slot);
        waitlist.list.unlink(&mut self.waiters.rows, slot);
        let Waiter { ticket, resource, wait, .. } = self.waiters.rows.remove(slot);
        self.waiters.for_locks -= u64::from(matches!(resource, Resource::Lock(_)));
        self.timers.disarm(wait.deadline, ticket);
        let principal = self.principal(wait.session);
        if principal != PrincipalId::ANONYMOUS {
            self.subtract_usage(principal, Usage::of_wait(wait.ask));
        }
        self.note_wait_over(wait.session, wait.ask, (ticket, slot));
        self.note_waited(ticket, &wait, &outcome);
        match wait.proxy {
            None => self.answer_wait((wait.session, wait.sequence), (ticket, slot), outcome, turn),
            Some(proxy) => self.end_proxied(wait.session, &proxy, (ticket, slot), outcome, turn),
        }
    }

    /// Ends a waiting call, given by its session's slot and its sequence number, with an outcome.
    #[inline]
    pub(super) fn answer_wait(
        &mut self,
        (caller, sequence): (u32, u64),
        (ticket, slot): (u64, u32),
        outcome: Outcome,
        turn: &mut Turn<'_>,
    ) {
        let session = self.sessions.table.row_mut(caller);
        session.owned.remove(ticket, Owned::Waiter(slot));
        session.waits -= 1;
        let (id, ended) = (session.id, session.state);
        if session.lease.is_some() {
            self.sessions.idle.push(caller);
        }
        let window = session.window_of_mut(sequence);
        if ended == SessionState::Ended {
            window.forget(sequence);
            self.sessions.apart -= 1;
            self.note_ended(caller);
        } else if sequence >= window.answered_below {
            // A cancelled call is out of the window already.
            window.set(sequence, Remembered::Outcome(outcome.clone()));
        }
        turn.wakes.push(Wake { session: id, sequence, outcome });
    }

    /// Why the call is refused whose time to wait ran out.
    pub(in crate::machine) fn timeout(&self, slot: u32, now: Elapsed) -> Code {
        let wait = &self.waiters.rows[slot].wait;
        assert!(wait.deadline <= now, "a wait never ends early");
        wait.ask.timeout()
    }

    /// Why the waiter may not be served any more, although its timer has not fired.
    pub(in crate::machine) fn wait_is_over(&self, slot: u32, now: Elapsed) -> Option<Code> {
        let wait = &self.waiters.rows[slot].wait;
        if self.sessions.table[wait.session].is_over(now) {
            return Some(Code::SessionUnknown);
        }
        if let Some(proxy) = &wait.proxy {
            return self.proxied_wait_is_over(proxy, wait.deadline, now);
        }
        (wait.deadline <= now).then_some(wait.ask.timeout())
    }

    /// Whether the wait of who is next is over.
    pub(in crate::machine) fn first_is_over(&self, waitlist: &Waitlist, now: Elapsed) -> bool {
        waitlist.list.first().is_some_and(|first| self.wait_is_over(first, now).is_some())
    }

    /// Who is next.
    #[inline]
    pub(in crate::machine) fn first_in(&self, waitlist: &Waitlist) -> Option<&Waiter> {
        Some(&self.waiters.rows[waitlist.list.first()?])
    }

    /// Who is next to be served, as long as there are steps: a slot. Those whose wait is over leave on the way.
    #[inline]
    pub(in crate::machine) fn next_waiter(
        &mut self,
        waitlist: &mut Waitlist,
        turn: &mut Turn<'_>,
    ) -> Option<u32> {
        // Mostly nobody waits.
        if waitlist.is_empty() { None } else { self.first_in_time(waitlist, turn) }
    }

    fn first_in_time(&mut self, waitlist: &mut Waitlist, turn: &mut Turn<'_>) -> Option<u32> {
        while turn.steps > 0 {
            let first = self.next_in(waitlist)?;
            let over = self.wait_is_over(first, turn.now).filter(|code| leaves_late(*code));
            let Some(code) = over else { return Some(first) };
            self.end_wait(waitlist, first, Outcome::refused(code), turn);
        }
        None
    }

    /// Who is next: first come, first served.
    fn next_in(&self, waitlist: &Waitlist) -> Option<u32> {
        let first = waitlist.list.first()?;
        let mut all = waitlist.list.iter(&self.waiters.rows);
        match self.waiters.rows[first].resource {
            resource if !serves_first(resource) => all.last(),
            Resource::Lock(_) if !keeps_sharers_in_turn() => {
                let shares =
                    |ask| matches!(ask, Ask::Lock { claim, .. } if claim.mode == LockMode::Shared);
                all.find(|slot| shares(self.waiters.rows[*slot].wait.ask)).or(Some(first))
            }
            _ => Some(first),
        }
    }

    /// Notes under which ticket the next one in `waitlist` could be served and was not: 0 = nobody could.
    pub(in crate::machine) fn note_next(
        &mut self,
        waitlist: &mut Waitlist,
        resource: Resource,
        unserved: u64,
    ) {
        self.note_unfinished(waitlist.unserved, unserved, Unfinished::Next(resource));
        waitlist.unserved = unserved;
    }
}

/// A wait lasts as long as it was asked to, and no longer.
fn waits_until(deadline: Elapsed, now: Elapsed) -> Elapsed {
    match () {
        () if mutant::on(Mutant::WaitForEver) => Elapsed::MAX,
        () if mutant::on(Mutant::WaitShort) => Elapsed(now.0 + (deadline.0 - now.0) / 2),
        () => deadline,
    }
}

/// Whose wait is over, or whose session, is granted nothing any more.
fn leaves_late(code: Code) -> bool {
    match code {
        Code::SessionUnknown => !mutant::on(Mutant::DeadWaiterServed),
        _ => !mutant::on(Mutant::LateWaiterServed),
    }
}

/// Who wants to share a lock stands behind who came before.
fn keeps_sharers_in_turn() -> bool {
    !mutant::on(Mutant::SharersOvertake)
}

/// Who waited first is served first, whatever for.
fn serves_first(resource: Resource) -> bool {
    !mutant::on(Mutant::PopsLifo) || matches!(resource, Resource::Lock(_))
}
