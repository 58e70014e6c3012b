//! Session rows: what each session owns, the outcomes that it remembers, and its deadline.
//!
//! `apply/sessions.rs` has the effects of a session's calls and of its end on the services.

use super::compat::EndedIds;
use super::holdings::{Holdings, Owned};
use super::leases::Lease;
use super::revoked::RevokedGrant;
use super::window::{CallState, Window};
use super::{DeferredJob, SessionRegistry, Timer, Usage};
use crate::ids::SessionId;
use crate::level::Level;
use crate::limits::{SESSIONS_MAX, SESSIONS_REMEMBERED_MAX, WAIT_CALLS_MAX};
use crate::machine::Outcome;
use crate::machine::collections::slab::NIL;
use crate::machine::collections::table::{Row, Table};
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
    /// Live sessions, and ended ones that are still remembered.
    pub(super) table: Table<Session>,
    /// The number of ended sessions in `table`, not counting leases.
    pub(super) ended_count: usize,
    /// The number of leases in `table`.
    pub(super) leases: usize,
    /// The leases that may have become unused during the current entry.
    pub(super) idle: Vec<u32>,
    /// The number of separately numbered calls ([`Call::WAIT_WINDOW_START`]) that all sessions remember.
    pub(super) separate: usize,
    /// The number of sessions that have expired since this replica started. Not replicated state.
    expired: u64,
    /// The slots of recent callers, by [`recent_place`]. A hit saves the keyed hash and two cache misses. Each is verified against
    /// its row, so colliding ids only fall back to the table. They are cells, because a leader's read-only check of ownership is the
    /// first to look a caller up, and would otherwise miss for each request until one is applied.
    recent: Box<[Cell<u32>; RECENT]>,
    /// Empty from [`Level::BOUNDED`] on.
    pub(super) ended: EndedIds,
    /// The feature level at the start of the running snapshot.
    pub(super) walk_level: Level,
}

/// The row of a session or a lease.
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) number: u64,
    pub(super) ttl_ms: u32,
    pub(super) state: SessionState,
    pub(super) lease: Option<Lease>,
    /// The principal that may use it. Anybody may use the session of [`PrincipalId::ANONYMOUS`].
    pub(super) principal: PrincipalId,
    /// The time at which the session expires or, if it has ended, at which its row is removed.
    pub(super) deadline: Elapsed,
    pub(super) window: Window,
    /// The window of separately numbered calls ([`Call::WAIT_WINDOW_START`]), allocated on first use.
    pub(super) separate: Option<Box<Window>>,
    pub(super) owned: Holdings,
    /// How many of `owned` are waiters.
    pub(super) waits: u32,
    /// The session's recently revoked grants, oldest first.
    pub(super) taken: Vec<RevokedGrant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) enum SessionState {
    Live = 0,
    /// The session has ended. Anything that it still owns is about to be released.
    Ended = 1,
}

impl Row for Session {
    type Key = SessionId;
    fn key(&self) -> &SessionId {
        &self.id
    }
}

impl Session {
    /// Creates a live session that owns nothing.
    pub(super) fn new(id: SessionId, number: u64, ttl_ms: u32, deadline: Elapsed) -> Session {
        let (state, window, waits) = (SessionState::Live, Window::default(), 0);
        let (owned, separate, taken) = (Holdings::default(), None, Vec::new());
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
            separate,
            owned,
            waits,
            taken,
        }
    }

    /// True if the session has ended or its deadline has passed.
    #[inline]
    pub(super) fn is_over(&self, now: Elapsed) -> bool {
        self.state == SessionState::Ended || self.deadline <= now
    }

    /// The window to which a call's sequence number belongs.
    #[inline]
    pub(super) fn window_of(&self, sequence: u64) -> Option<&Window> {
        if Call::is_in_wait_window(sequence) {
            self.separate.as_deref()
        } else {
            Some(&self.window)
        }
    }

    /// Like [`Session::window_of`], but mutable. Creates the window if necessary.
    #[inline]
    pub(super) fn window_of_mut(&mut self, sequence: u64) -> &mut Window {
        match Call::is_in_wait_window(sequence) {
            true => self.separate.get_or_insert_default(),
            false => &mut self.window,
        }
    }

    /// The number of separately numbered calls that the session remembers.
    pub(super) fn separate_count(&self) -> usize {
        self.separate.as_ref().map_or(0, |separate| separate.calls.len())
    }
}

impl Sessions {
    pub(super) fn new(secret: Secret) -> Sessions {
        Sessions {
            table: Table::new(secret),
            ended_count: 0,
            leases: 0,
            idle: Vec::new(),
            separate: 0,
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
        (session.id == id && session.state == SessionState::Live).then_some((slot, session))
    }

    /// The number of live sessions, not counting leases.
    fn live_count(&self) -> usize {
        self.table.len() - self.ended_count - self.leases
    }
}

/// A session's index among the recent callers: the top byte of a multiplicative hash.
#[inline]
fn recent_place(id: SessionId) -> usize {
    let folded = u64_at(&id.0, 0) ^ u64_at(&id.0, 8);
    (folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - u8::BITS)) as usize
}

// ---- Queries and ownership, for the services ----

impl SessionRegistry {
    pub(in crate::machine) fn session_id(&self, slot: u32) -> SessionId {
        self.sessions.table[slot].id
    }

    /// True if a session has ended or its deadline has passed.
    #[inline]
    pub(in crate::machine) fn is_session_over(&self, slot: u32, now: Elapsed) -> bool {
        self.sessions.table[slot].is_over(now)
    }

    /// True if a session has ended. It may still own objects whose release was deferred.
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

    /// Records that a session owns the object with this number.
    #[inline(always)]
    pub(in crate::machine) fn own(&mut self, session: u32, number: u64, object: Owned) {
        let row = &mut self.sessions.table.rows_mut()[session];
        row.owned.insert(number, object);
        let principal = row.principal;
        if matches!(object, Owned::Grant(_)) && principal != PrincipalId::ANONYMOUS {
            self.add_usage(principal, Usage::GRANT);
        }
    }

    /// Records that a session no longer owns the object with this number.
    #[inline(always)]
    pub(in crate::machine) fn disown(&mut self, session: u32, number: u64, object: Owned) {
        let row = &mut self.sessions.table.rows_mut()[session];
        row.owned.remove(number, object);
        let principal = row.principal;
        if row.lease.is_some() {
            self.sessions.idle.push(session);
        }
        if matches!(object, Owned::Grant(_)) && principal != PrincipalId::ANONYMOUS {
            self.subtract_usage(principal, Usage::GRANT);
        }
        // Below this level, an ended session whose last object was removed by another operation stays in the list of
        // deferred jobs. A replica that loads a snapshot meanwhile lacks that job, and divides its step budget
        // differently.
        if self.has_ended(session) && self.level >= Level::LOCK_FIXES {
            self.note_ended(session);
        }
    }

    /// The object with this number, if the session owns it.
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

    /// The lowest-numbered object that a session owns, with its number.
    pub(in crate::machine) fn first_owned(&self, session: u32) -> Option<(u64, Owned)> {
        self.sessions.table[session].owned.first()
    }
}

// ---- Session lifecycle ----

impl SessionRegistry {
    /// The number of live sessions, not counting leases.
    pub(in crate::machine) fn live_count(&self) -> usize {
        self.sessions.live_count()
    }

    /// The number of sessions that have expired since this replica started.
    pub(in crate::machine) fn expired(&self) -> u64 {
        self.sessions.expired
    }

    /// The number and slot of each live session, oldest first.
    pub(in crate::machine) fn all_live(&self) -> Vec<(u64, u32)> {
        let rows = self.sessions.table.iter();
        let live = rows.filter(|(_, session)| session.state == SessionState::Live);
        let mut live: Vec<_> = live.map(|(slot, session)| (session.number, slot)).collect();
        live.sort_unstable();
        live
    }

    /// The slot of a session that has not ended, although its end may be due.
    pub(in crate::machine) fn find_session(&self, id: SessionId) -> Option<u32> {
        let slot = self.sessions.table.find(&id)?;
        (self.sessions.table[slot].state == SessionState::Live).then_some(slot)
    }

    /// Like [`SessionRegistry::find_session`], but tries the recent callers first.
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

    /// True if this id has a row, live or ended.
    pub(in crate::machine) fn remembers(&self, id: SessionId) -> bool {
        self.sessions.table.find(&id).is_some()
    }

    /// The time at which a session expires or, if it has ended, at which its row is removed.
    #[inline]
    pub(in crate::machine) fn session_deadline(&self, slot: u32) -> Elapsed {
        self.sessions.table[slot].deadline
    }

    /// A session's time to live.
    pub(in crate::machine) fn session_ttl(&self, slot: u32) -> Duration {
        millis(self.sessions.table[slot].ttl_ms)
    }

    /// Opens a session. Its id must have no row.
    pub(in crate::machine) fn open(
        &mut self,
        id: SessionId,
        ttl_ms: u32,
        principal: PrincipalId,
    ) -> Outcome {
        // Below level 15, a keyed write opens a session that is named by its key. It must not repeat a write that has a record.
        let is_recorded = self.recorded(principal, id.0).is_some();
        if self.sessions.ended.contains(id) || is_recorded {
            return Outcome::refused(Code::SessionUnknown);
        }
        if self.sessions.live_count() >= SESSIONS_MAX {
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

    /// Extends a live session's deadline after a heartbeat.
    pub(in crate::machine) fn renew(&mut self, slot: u32) {
        let session = &self.sessions.table[slot];
        let deadline = self.clock + session_time(session.ttl_ms);
        // A waiting lease already has a deadline beyond its wait.
        let is_extended = session.lease.is_some() && session.waits > 0;
        if !is_extended || deadline > session.deadline {
            self.set_deadline(slot, deadline);
        }
    }

    /// Sets a live session's deadline, and rearms its timer.
    pub(super) fn set_deadline(&mut self, slot: u32, deadline: Elapsed) {
        let Session { deadline: before, number, .. } = self.sessions.table[slot];
        if deadline != before {
            self.save_session(slot);
            self.sessions.table.row_mut(slot).deadline = deadline;
            self.timers.disarm_session(before, number);
            self.timers.arm(deadline, number, Timer::SessionEnd(slot));
        }
    }

    /// Counts a session whose deadline has passed. The caller then ends it.
    pub(in crate::machine) fn count_expired(&mut self, slot: u32) {
        assert!(self.sessions.table[slot].deadline <= self.clock, "a session never ends early");
        self.sessions.expired += 1;
    }

    /// Ends a session whose ordinary waiting calls have already ended. Releasing its objects and ending its other waits
    /// is a deferred job, which may take several entries. The row stays, so that the id is refused.
    pub(in crate::machine) fn end_session(&mut self, slot: u32) {
        let until = retention_deadline(self.clock);
        let session = self.sessions.table.row_mut(slot);
        let (before, number) = (session.deadline, session.number);
        session.state = SessionState::Ended;
        session.deadline = until;
        session.window = Window::default();
        session.taken = Vec::new();
        self.sessions.separate -= session.separate_count();
        if let Some(separate) = &mut session.separate {
            separate.calls.retain(|(_, call_state)| matches!(call_state, CallState::Waiting(_)));
        }
        self.sessions.separate += session.separate_count();
        let lasting = session.separate_count() + self.waiters.proxied_of(slot).count();
        assert!(session.waits as usize == lasting, "all others have ended");
        match session.lease {
            Some(_) => self.sessions.idle.push(slot),
            None => self.sessions.ended_count += 1,
        }
        self.timers.disarm_session(before, number);
        self.timers.arm(until, number, Timer::SessionForget(slot));
        self.note_ended(slot);
    }

    /// Updates an ended session's deferred job, which exists while the session still owns something.
    pub(in crate::machine) fn note_ended(&mut self, slot: u32) {
        let session = &self.sessions.table[slot];
        assert!(session.state == SessionState::Ended, "the session has ended");
        let (number, has) = (session.number, !session.owned.is_empty());
        let before = if self.unfinished.contains_key(&number) { number } else { 0 };
        self.note_unfinished(before, if has { number } else { 0 }, DeferredJob::Session(slot));
    }

    /// Updates a session's deferred job if the session has ended. Called when an object of it is loaded from a
    /// snapshot.
    pub(in crate::machine) fn note_if_ended(&mut self, slot: u32) {
        if self.has_ended(slot) {
            self.note_ended(slot);
        }
    }

    /// Removes an ended session's row when its retention is over. If it still owns something, extends the retention
    /// instead.
    pub(in crate::machine) fn forget_session(&mut self, slot: u32) {
        let session = &self.sessions.table[slot];
        assert!(session.deadline <= self.clock, "an ended session is never forgotten early");
        let number = session.number;
        self.save_session(slot);
        if self.sessions.table[slot].owned.is_empty() {
            self.remove_row(slot);
        } else {
            let deadline = retention_deadline(self.clock);
            self.sessions.table.row_mut(slot).deadline = deadline;
            self.timers.arm(deadline, number, Timer::SessionForget(slot));
        }
    }

    /// Removes the row of an ended session or of a lease. It owns nothing, and has no timer.
    pub(super) fn remove_row(&mut self, slot: u32) {
        let row = self.sessions.table.remove(slot);
        assert!(row.owned.is_empty(), "nothing refers to a removed row");
        self.sessions.separate -= row.separate_count();
        match row.lease {
            Some(_) => self.sessions.leases -= 1,
            None => self.sessions.ended_count -= 1,
        }
    }
}

// ---- Call deduplication ----

/// The status of a call in its session's window.
pub(in crate::machine) enum CallStatus {
    /// The call is unknown, and must be applied.
    New,
    /// The client has already confirmed that it got the reply.
    Stale,
    /// The call was applied, with this outcome.
    Done(Outcome),
    /// The call is still waiting.
    Waits,
}

impl SessionRegistry {
    /// Records that the client has the replies to its calls below `below`. Returns false if that was already known.
    /// Otherwise the caller must remove those calls with [`SessionRegistry::take_answered`].
    #[inline]
    pub(in crate::machine) fn on_answered(&mut self, slot: u32, below: u64) -> bool {
        if below <= self.sessions.table[slot].window.answered_below {
            return false;
        }
        let window = &mut self.sessions.table.row_mut(slot).window;
        window.answered_below = below;
        true
    }

    /// Removes separately numbered calls below `below`. Stops at a waiting call, and returns its waiter for the caller
    /// to cancel.
    pub(in crate::machine) fn take_answered_separate(
        &mut self,
        slot: u32,
        below: u64,
    ) -> Option<u32> {
        let window = self.sessions.table.row_mut(slot).window_of_mut(Call::WAIT_WINDOW_START);
        while let Some(call_state) = window.take_below(below) {
            self.sessions.separate -= 1;
            if let CallState::Waiting(waiter) = call_state {
                return Some(waiter);
            }
        }
        None
    }

    /// True if a session can remember another separately numbered call. One waiting call keeps all later calls in the
    /// window, even answered ones.
    pub(in crate::machine) fn has_room_for_separate_call(&self, slot: u32) -> bool {
        let of_session = self.sessions.table[slot].separate_count() as u64;
        of_session < WINDOW_WAITS_MAX && self.sessions.separate < WAIT_CALLS_MAX
    }

    /// The waiter of a session's call, if it waits.
    pub(in crate::machine) fn waiter_of(&self, slot: u32, sequence: u64) -> Option<u32> {
        match self.sessions.table[slot].window_of(sequence)?.get(sequence)? {
            CallState::Waiting(waiter) => Some(*waiter),
            CallState::Outcome(_) => None,
        }
    }

    /// Removes answered calls from a session's window. Stops at a waiting call, and returns its waiter for the caller
    /// to cancel.
    #[inline]
    pub(in crate::machine) fn take_answered(&mut self, slot: u32) -> Option<u32> {
        let window = &mut self.sessions.table.row_mut(slot).window;
        while let Some(call_state) = window.take_answered() {
            if let CallState::Waiting(waiter) = call_state {
                return Some(waiter);
            }
        }
        None
    }

    /// Looks a call up in its session's window.
    #[inline(always)]
    pub(in crate::machine) fn recall(&self, slot: u32, sequence: u64) -> CallStatus {
        let session = &self.sessions.table[slot];
        let Some(window) = session.window_of(sequence) else { return CallStatus::New };
        if sequence < window.answered_below {
            return CallStatus::Stale;
        }
        match window.get(sequence) {
            Some(CallState::Outcome(outcome)) => CallStatus::Done(outcome.clone()),
            Some(CallState::Waiting(_)) => CallStatus::Waits,
            None => CallStatus::New,
        }
    }

    /// Stores a call in its session's window. The session must already be saved for any running snapshot.
    #[inline(always)]
    pub(in crate::machine) fn remember(&mut self, slot: u32, sequence: u64, call_state: CallState) {
        self.sessions.separate += usize::from(Call::is_in_wait_window(sequence));
        self.sessions.table.row_mut(slot).window_of_mut(sequence).set(sequence, call_state);
    }
}

/// The time until which a session that ends `now` is remembered.
pub(super) fn retention_deadline(now: Elapsed) -> Elapsed {
    now + millis(SESSION_ENDED_MS)
}

/// How long a session lives after a renewal: its TTL, and the quarter by which renewals may lag.
pub(super) fn session_time(ttl_ms: u32) -> Duration {
    millis(ttl_ms) + millis(ttl_ms) / 4
}
