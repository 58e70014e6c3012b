//! Session rows: what each session owns, the outcomes that it remembers, and its deadline.
//!
//! `apply/sessions.rs` has the effects of a session's calls and of its end on the services.

use super::compat::EndedIds;
use super::holdings::{Holdings, Owned};
use super::leases::Lease;
use super::revoked::Taken;
use super::window::{Remembered, Window};
use super::{Ledger, Timer, Unfinished, Usage};
use crate::ids::SessionId;
use crate::level::Level;
use crate::limits::{CALLS_APART_MAX, SESSIONS_MAX, SESSIONS_REMEMBERED_MAX};
use crate::machine::Outcome;
use crate::machine::collections::slab::NIL;
use crate::machine::collections::table::{Row, Table};
use crate::mutant::{self, Mutant};
use crate::secret::Secret;
use crate::time::{Duration, Elapsed, millis};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cell::Cell;
use wire::auth::PrincipalId;
use wire::bytes::u64_at;
use wire::limits::{SESSION_ENDED_MS, WINDOW_WAITS_MAX};
use wire::{Call, Code};

/// The number of recent callers that a shard remembers: one for each value of a byte.
const RECENT: usize = 256;

/// Every session, and the ids of those that ended last.
pub(super) struct Sessions {
    /// Those that live, and those that ended and are remembered.
    pub(super) table: Table<Session>,
    /// How many of them ended, not counting leases.
    pub(super) over: usize,
    /// How many of them are leases.
    pub(super) leases: usize,
    /// The leases that may have become unused during the current entry.
    pub(super) idle: Vec<u32>,
    /// How many calls are remembered that were numbered apart.
    pub(super) apart: usize,
    /// How many ended without being closed, since the start: no state.
    expired: u64,
    /// The slots of recent callers, by [`recent_place`]. A hit saves the keyed hash and two cache misses. Each is verified against
    /// its row, so colliding ids only fall back to the table. They are cells, because a leader's read-only check of ownership is the
    /// first to look a caller up, and would otherwise miss for each request until one is applied.
    recent: Box<[Cell<u32>; RECENT]>,
    /// Empty from [`Level::BOUNDED`] on.
    pub(super) ended: EndedIds,
    /// The level at which the snapshot that is being made was begun.
    pub(super) walk_level: Level,
}

/// A session.
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) number: u64,
    pub(super) ttl_ms: u32,
    pub(super) state: SessionState,
    pub(super) lease: Option<Lease>,
    /// The principal that may use it. Anybody may use the session of [`PrincipalId::ANONYMOUS`].
    pub(super) principal: PrincipalId,
    /// When it ends; when it is forgotten, if it has ended.
    pub(super) deadline: Elapsed,
    pub(super) window: Window,
    /// The calls that are numbered apart, if there were any.
    pub(super) apart: Option<Box<Window>>,
    pub(super) owned: Holdings,
    /// How many of `owned` are waiters.
    pub(super) waits: u32,
    /// What was taken away from it, the last one last.
    pub(super) taken: Vec<Taken>,
}

/// Whether a session lives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) enum SessionState {
    Lives = 0,
    /// What it still has is as good as given back.
    Ended = 1,
}

impl Row for Session {
    type Key = SessionId;
    fn key(&self) -> &SessionId {
        &self.id
    }
}

impl Session {
    /// One that has nothing yet.
    pub(super) fn new(id: SessionId, number: u64, ttl_ms: u32, deadline: Elapsed) -> Session {
        let (state, window, waits) = (SessionState::Lives, Window::default(), 0);
        let (owned, apart, taken) = (Holdings::default(), None, Vec::new());
        let (lease, principal) = (None, PrincipalId::ANONYMOUS);
        Session {
            id,
            number,
            ttl_ms,
            state,
            lease,
            principal,
            deadline,
            window,
            apart,
            owned,
            waits,
            taken,
        }
    }

    /// Whether it has ended, or its end is due.
    #[inline]
    pub(super) fn is_over(&self, now: Elapsed) -> bool {
        self.state == SessionState::Ended || self.deadline <= now
    }

    /// The window in which a call has its number.
    #[inline]
    pub(super) fn window_of(&self, sequence: u64) -> Option<&Window> {
        if Call::is_apart(sequence) { self.apart.as_deref() } else { Some(&self.window) }
    }

    /// The same, to be changed.
    #[inline]
    pub(super) fn window_of_mut(&mut self, sequence: u64) -> &mut Window {
        match Call::is_apart(sequence) {
            true => self.apart.get_or_insert_default(),
            false => &mut self.window,
        }
    }

    /// How many calls that are numbered apart are remembered.
    pub(super) fn apart_count(&self) -> usize {
        self.apart.as_ref().map_or(0, |apart| apart.calls.len())
    }
}

impl Sessions {
    pub(super) fn new(secret: Secret) -> Sessions {
        Sessions {
            table: Table::new(secret),
            over: 0,
            leases: 0,
            idle: Vec::new(),
            apart: 0,
            expired: 0,
            recent: Box::new([const { Cell::new(NIL) }; RECENT]),
            ended: EndedIds::default(),
            walk_level: Level::OLDEST,
        }
    }

    /// The slot and row of a session that has not ended, if it is among the recent callers.
    #[inline]
    pub(super) fn find_recent(&self, id: SessionId) -> Option<(u32, &Session)> {
        let slot = self.recent[recent_place(id)].get();
        let session = self.table.get(slot)?;
        (session.id == id && session.state == SessionState::Lives).then_some((slot, session))
    }

    /// How many live.
    fn living(&self) -> usize {
        self.table.len() - self.over - self.leases
    }
}

/// A session's index among the recent callers: the top byte of a multiplicative hash.
#[inline]
fn recent_place(id: SessionId) -> usize {
    let folded = u64_at(&id.0, 0) ^ u64_at(&id.0, 8);
    (folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - u8::BITS)) as usize
}

// ---- What services ask, and what they give to sessions and take from them ----

impl Ledger {
    /// A session's id.
    pub(in crate::machine) fn session_id(&self, slot: u32) -> SessionId {
        self.sessions.table[slot].id
    }

    /// Whether a session has ended, or its end is due.
    #[inline]
    pub(in crate::machine) fn is_session_over(&self, slot: u32, now: Elapsed) -> bool {
        self.sessions.table[slot].is_over(now)
    }

    /// Whether a session has ended, and only gives back what it had.
    #[inline]
    pub(super) fn has_ended(&self, slot: u32) -> bool {
        self.sessions.table[slot].state == SessionState::Ended
    }

    /// Whether a session waits for something.
    #[inline]
    pub(in crate::machine) fn session_waits(&self, slot: u32) -> bool {
        self.sessions.table[slot].waits > 0
    }

    /// How many grants and messages a session has.
    pub(in crate::machine) fn held_by(&self, slot: u32) -> usize {
        self.sessions.table[slot].owned.len() - self.sessions.table[slot].waits as usize
    }

    /// A session has thing `number` from now on.
    #[inline(always)]
    pub(in crate::machine) fn own(&mut self, session: u32, number: u64, thing: Owned) {
        let row = &mut self.sessions.table.rows_mut()[session];
        row.owned.insert(number, thing);
        let principal = row.principal;
        if matches!(thing, Owned::Grant(_)) && principal != PrincipalId::ANONYMOUS {
            self.add_usage(principal, Usage::GRANT);
        }
    }

    /// A session does not have thing `number` any more.
    #[inline(always)]
    pub(in crate::machine) fn disown(&mut self, session: u32, number: u64, thing: Owned) {
        let row = &mut self.sessions.table.rows_mut()[session];
        row.owned.remove(number, thing);
        let principal = row.principal;
        if row.lease.is_some() {
            self.sessions.idle.push(session);
        }
        if matches!(thing, Owned::Grant(_)) && principal != PrincipalId::ANONYMOUS {
            self.subtract_usage(principal, Usage::GRANT);
        }
        // Below that level one that others took the last thing from stood there until its turn came. A replica that was
        // restored meanwhile did not know that, and shared its steps otherwise.
        if self.has_ended(session) && self.level >= Level::MENDED {
            self.note_ended(session);
        }
    }

    /// What a session has under `number`.
    pub(in crate::machine) fn owned(&self, session: u32, number: u64) -> Option<Owned> {
        self.sessions.table[session].owned.get(number)
    }

    /// The first `most` grants and waiters of a session after a number, in order.
    pub(in crate::machine) fn owned_after(
        &self,
        session: u32,
        number: u64,
        most: usize,
    ) -> Vec<(u64, Owned)> {
        self.sessions.table[session].owned.after(number, most)
    }

    /// The first thing that a session has, with its number.
    pub(in crate::machine) fn first_owned(&self, session: u32) -> Option<(u64, Owned)> {
        self.sessions.table[session].owned.first()
    }
}

// ---- Their lives ----

impl Ledger {
    /// How many sessions live.
    pub(in crate::machine) fn living(&self) -> usize {
        self.sessions.living()
    }

    /// How many ended without being closed, since the start.
    pub(in crate::machine) fn expired(&self) -> u64 {
        self.sessions.expired
    }

    /// The sessions that live: numbers with slots, the oldest first.
    pub(in crate::machine) fn all_living(&self) -> Vec<(u64, u32)> {
        let rows = self.sessions.table.iter();
        let living = rows.filter(|(_, session)| session.state == SessionState::Lives);
        let mut living: Vec<_> = living.map(|(slot, session)| (session.number, slot)).collect();
        living.sort_unstable();
        living
    }

    /// The slot of a session that has not ended, although its end may be due.
    pub(in crate::machine) fn find_session(&self, id: SessionId) -> Option<u32> {
        let slot = self.sessions.table.find(&id)?;
        (self.sessions.table[slot].state == SessionState::Lives).then_some(slot)
    }

    /// Like [`Ledger::find_session`], but tries the recent callers first.
    #[inline(always)]
    pub(in crate::machine) fn find_caller(&self, id: SessionId) -> Option<u32> {
        if let Some((slot, _)) = self.sessions.find_recent(id) {
            return Some(slot);
        }
        self.find_new_caller(id)
    }

    /// Looks a session up in the table, and adds it to the recent callers.
    #[inline(never)]
    pub(super) fn find_new_caller(&self, id: SessionId) -> Option<u32> {
        let slot = self.find_session(id)?;
        self.sessions.recent[recent_place(id)].set(slot);
        Some(slot)
    }

    /// Whether there is a row of this id: of a session that lives, or of one that ended.
    pub(in crate::machine) fn remembers(&mut self, id: SessionId) -> bool {
        let Some(slot) = self.sessions.table.find(&id) else { return false };
        refuses_ended() || !self.forgets(slot)
    }

    /// When a session ends; when it is forgotten, if it has ended.
    #[inline]
    pub(in crate::machine) fn session_deadline(&self, slot: u32) -> Elapsed {
        self.sessions.table[slot].deadline
    }

    /// A session's time to live.
    pub(in crate::machine) fn session_ttl(&self, slot: u32) -> Duration {
        millis(self.sessions.table[slot].ttl_ms)
    }

    /// Opens a session of whose id there is no row.
    pub(in crate::machine) fn open(
        &mut self,
        id: SessionId,
        ttl_ms: u32,
        principal: PrincipalId,
    ) -> Outcome {
        // Below level 15, a keyed write opens a session that is named by its key. It must not repeat a write that has a record.
        let is_recorded = self.recorded(principal, id.0).is_some();
        if (self.sessions.ended.contains(id) && refuses_ended()) || is_recorded {
            return Outcome::refused(Code::SessionUnknown);
        }
        if self.sessions.living() >= SESSIONS_MAX {
            return Outcome::refused(Code::StateFull);
        }
        if self.sessions.table.len() - self.sessions.leases >= SESSIONS_REMEMBERED_MAX {
            return Outcome::refused(Code::Busy);
        }
        let number = self.issue();
        let deadline = self.clock + session_time(ttl_ms);
        let row = Session { principal, ..Session::new(id, number, ttl_ms, deadline) };
        let slot = self.sessions.table.insert(row);
        self.timers.arm(deadline, number, Timer::SessionEnd(slot));
        Outcome::Done { token: 0 }
    }

    /// A session that lives gave a sign of life.
    pub(in crate::machine) fn renew(&mut self, slot: u32) {
        let session = &self.sessions.table[slot];
        let deadline = self.clock + session_time(session.ttl_ms);
        // A waiting lease already has a deadline beyond its wait.
        let is_extended = session.lease.is_some() && session.waits > 0;
        if !is_extended || deadline > session.deadline {
            self.set_deadline(slot, deadline);
        }
    }

    /// Moves the end of a live session.
    pub(super) fn set_deadline(&mut self, slot: u32, deadline: Elapsed) {
        let Session { deadline: before, number, .. } = self.sessions.table[slot];
        if deadline != before {
            self.keep_session(slot);
            self.sessions.table.row_mut(slot).deadline = deadline;
            self.timers.disarm_session(before, number);
            self.timers.arm(deadline, number, Timer::SessionEnd(slot));
        }
    }

    /// A session's time ran out, and its timer fired. False: it lives on, which is a bug.
    pub(in crate::machine) fn expire(&mut self, slot: u32) -> bool {
        assert!(self.sessions.table[slot].deadline <= self.clock, "a session never ends early");
        if !self.ends_by_time(slot) {
            self.live_on(slot);
            return false;
        }
        self.sessions.expired += 1;
        true
    }

    /// A session ends by its time, whatever it waits for.
    fn ends_by_time(&self, slot: u32) -> bool {
        !(mutant::on(Mutant::WaitersKeepSession) && self.session_waits(slot))
    }

    /// A session that should end lives a little longer, which is a bug.
    fn live_on(&mut self, slot: u32) {
        let (number, later) = (self.sessions.table[slot].number, self.clock + millis(100));
        self.sessions.table.row_mut(slot).deadline = later;
        self.timers.arm(later, number, Timer::SessionEnd(slot));
    }

    /// Ends a session. What it has is given back over the entries that it takes, and so end the waits of its calls that
    /// are numbered apart: it has no others any more. Its row stays, so that its id is refused.
    pub(in crate::machine) fn end_session(&mut self, slot: u32) {
        let until = remembered(self.clock);
        let session = self.sessions.table.row_mut(slot);
        let (before, number) = (session.deadline, session.number);
        session.state = SessionState::Ended;
        session.deadline = until;
        session.window = Window::default();
        session.taken = Vec::new();
        self.sessions.apart -= session.apart_count();
        if let Some(apart) = &mut session.apart {
            apart.calls.retain(|(_, what)| matches!(what, Remembered::Waiting(_)));
        }
        self.sessions.apart += session.apart_count();
        let lasting = session.apart_count() + self.waiters.proxied_of(slot).count();
        assert!(session.waits as usize == lasting, "all others have ended");
        match session.lease {
            Some(_) => self.sessions.idle.push(slot),
            None => self.sessions.over += 1,
        }
        self.timers.disarm_session(before, number);
        self.timers.arm(until, number, Timer::SessionForget(slot));
        self.note_ended(slot);
    }

    /// Notes whether an ended session still has something.
    pub(in crate::machine) fn note_ended(&mut self, slot: u32) {
        let session = &self.sessions.table[slot];
        assert!(session.state == SessionState::Ended, "only an ended one gives everything back");
        let (number, has) = (session.number, !session.owned.is_empty());
        let before = if self.unfinished.contains_key(&number) { number } else { 0 };
        self.note_unfinished(before, if has { number } else { 0 }, Unfinished::Session(slot));
    }

    /// A session has something: it is unfinished if it ended.
    pub(in crate::machine) fn note_if_ended(&mut self, slot: u32) {
        if self.has_ended(slot) {
            self.note_ended(slot);
        }
    }

    /// An ended session was remembered long enough. One that still has something, by some chance, is kept on.
    pub(in crate::machine) fn forget_session(&mut self, slot: u32) {
        let session = &self.sessions.table[slot];
        assert!(session.deadline <= self.clock, "an ended session is never forgotten early");
        let number = session.number;
        self.keep_session(slot);
        if self.sessions.table[slot].owned.is_empty() {
            self.remove_row(slot);
        } else {
            let deadline = remembered(self.clock);
            self.sessions.table.row_mut(slot).deadline = deadline;
            self.timers.arm(deadline, number, Timer::SessionForget(slot));
        }
    }

    /// Forgets an ended session at once, which is a bug. False: it can't.
    fn forgets(&mut self, slot: u32) -> bool {
        let session = &self.sessions.table[slot];
        let forgets = session.state == SessionState::Ended && session.owned.is_empty();
        if forgets {
            let (deadline, number) = (session.deadline, session.number);
            self.keep_session(slot);
            self.timers.disarm(deadline, number);
            self.remove_row(slot);
        }
        forgets
    }

    /// Removes the row of an ended session or of a lease. It owns nothing, and has no timer.
    pub(super) fn remove_row(&mut self, slot: u32) {
        let row = self.sessions.table.remove(slot);
        assert!(row.owned.is_empty(), "nothing refers to a removed row");
        self.sessions.apart -= row.apart_count();
        match row.lease {
            Some(_) => self.sessions.leases -= 1,
            None => self.sessions.over -= 1,
        }
    }
}

// ---- Their calls ----

/// What the ledger knows of a call.
pub(in crate::machine) enum Recalled {
    /// Nothing: it is to be done.
    New,
    /// Its client said that it was answered.
    Stale,
    /// It was done, with this outcome.
    Done(Outcome),
    /// It waits.
    Waits,
}

impl Ledger {
    /// Says that a session's calls below `below` were answered. Whoever says so takes out of the window by
    /// [`Ledger::take_answered`] what is below. False: it is no news.
    #[inline]
    pub(in crate::machine) fn on_answered(&mut self, slot: u32, below: u64) -> bool {
        if below <= self.sessions.table[slot].window.answered_below {
            return false;
        }
        let window = &mut self.sessions.table.row_mut(slot).window;
        window.answered_below = forgotten_below(below);
        true
    }

    /// Takes out what was answered of the calls that are numbered apart, up to one that waits: that one is cancelled.
    pub(in crate::machine) fn take_answered_apart(&mut self, slot: u32, below: u64) -> Option<u32> {
        let window = self.sessions.table.row_mut(slot).window_of_mut(Call::APART);
        while let Some(what) = window.take_below(below) {
            self.sessions.apart -= 1;
            if let Remembered::Waiting(waiter) = what {
                return Some(waiter);
            }
        }
        None
    }

    /// Whether another call of a session can be remembered that is numbered apart. What was answered behind one that waits
    /// is remembered as long as that.
    pub(in crate::machine) fn has_room_apart(&self, slot: u32) -> bool {
        let of_session = self.sessions.table[slot].apart_count() as u64;
        of_session < WINDOW_WAITS_MAX && self.sessions.apart < CALLS_APART_MAX
    }

    /// The waiter of a session's call, if it waits.
    pub(in crate::machine) fn waiter_of(&self, slot: u32, sequence: u64) -> Option<u32> {
        match self.sessions.table[slot].window_of(sequence)?.get(sequence)? {
            Remembered::Waiting(waiter) => Some(*waiter),
            Remembered::Outcome(_) => None,
        }
    }

    /// Takes out of a session's window what was answered, up to a call that waits: that one is cancelled.
    #[inline]
    pub(in crate::machine) fn take_answered(&mut self, slot: u32) -> Option<u32> {
        let window = &mut self.sessions.table.row_mut(slot).window;
        while let Some(what) = window.take_answered() {
            if let Remembered::Waiting(waiter) = what
                && cancels_waits()
            {
                return Some(waiter);
            }
        }
        None
    }

    /// What is known of a session's call.
    #[inline(always)]
    pub(in crate::machine) fn recall(&self, slot: u32, sequence: u64) -> Recalled {
        let session = &self.sessions.table[slot];
        let Some(window) = session.window_of(sequence) else { return Recalled::New };
        if sequence < window.answered_below {
            return Recalled::Stale;
        }
        match window.get(own_call(window, sequence)) {
            Some(Remembered::Outcome(_)) if !is_done_once() => Recalled::New,
            Some(Remembered::Outcome(outcome)) => Recalled::Done(outcome.clone()),
            Some(Remembered::Waiting(_)) => Recalled::Waits,
            None => Recalled::New,
        }
    }

    /// Remembers a session's call, which was kept.
    #[inline(always)]
    pub(in crate::machine) fn remember(&mut self, slot: u32, sequence: u64, what: Remembered) {
        self.sessions.apart += usize::from(Call::is_apart(sequence));
        self.sessions.table.row_mut(slot).window_of_mut(sequence).set(sequence, what);
    }
}

/// Until when a session that ends now is remembered.
pub(super) fn remembered(now: Elapsed) -> Elapsed {
    now + millis(SESSION_ENDED_MS)
}

/// A session's end gives its locks back.
pub(in crate::machine) fn gives_grants_back() -> bool {
    !mutant::on(Mutant::GrantsOutliveSession)
}

/// An ended session is not opened again.
fn refuses_ended() -> bool {
    !mutant::on(Mutant::EndedIsOpened)
}

/// What the client says was answered, and nothing else, is forgotten.
fn forgotten_below(answered_below: u64) -> u64 {
    if mutant::on(Mutant::ReplyOfAnother) { answered_below - 1 } else { answered_below }
}

/// A call that its client gave up leaves its waitlist.
pub(in crate::machine) fn cancels_waits() -> bool {
    !mutant::on(Mutant::CancelLeavesWaiter)
}

/// A call is answered with what is remembered of that call.
fn own_call(window: &Window, sequence: u64) -> u64 {
    match window.calls.back() {
        Some((last, Remembered::Outcome(_))) if mutant::on(Mutant::ReplyOfAnother) => *last,
        _ => sequence,
    }
}

/// A call that is remembered as done is not done again.
fn is_done_once() -> bool {
    !mutant::on(Mutant::DedupOff)
}

/// How long a session lives after a renewal: its TTL, and the quarter by which renewals may lag.
pub(super) fn session_time(ttl_ms: u32) -> Duration {
    let lasts = millis(ttl_ms) + millis(ttl_ms) / 4;
    match () {
        () if mutant::on(Mutant::SessionLate) => lasts + millis(ttl_ms),
        () if mutant::on(Mutant::SessionShort) => lasts / 2,
        () => lasts,
    }
}
