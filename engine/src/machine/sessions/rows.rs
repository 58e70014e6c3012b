//! Session rows: each session's owned objects, stored call outcomes and deadline.
//!
//! `apply/sessions.rs` updates the services when a session makes a call or ends.

use super::compat::EndedIds;
use super::holdings::{Holdings, Owned};
use super::leases::Lease;
use super::revoked::RevokedGrant;
use super::window::{CallState, Remembered, Window};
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

/// The number of slots in the lookup cache of recently used sessions, which is indexed by one byte
/// of a hash.
const RECENT: usize = 256;

/// A shard's live and recently ended sessions.
pub(super) struct Sessions {
    /// Live sessions, and ended ones that are still remembered.
    pub(super) table: Table<Session>,
    /// The number of ended sessions in `table`, not counting leases.
    pub(super) ended_count: usize,
    /// The number of leases in `table`.
    pub(super) leases: usize,
    /// The slots of the leases that may have become unused during the current log entry.
    pub(super) leases_to_check: Vec<u32>,
    /// The total number of calls in all sessions' `Session::separate` windows.
    pub(super) separate_call_count: usize,
    remembered: Remembered,
    /// The number of sessions that have expired since this replica started. Not replicated state.
    expired: u64,
    /// A lookup cache of the slots of recently used sessions, indexed by [`recent_place`]. A hit
    /// saves the keyed hash and two CPU cache misses. Each hit is verified against its row, so
    /// colliding ids only fall back to the table.
    ///
    /// The slots are `Cell`s so that read-only lookups can fill the cache. The leader does such a
    /// lookup before it proposes each request, to check the session's principal. Without `Cell`s,
    /// those lookups would all miss until one of the session's requests was applied.
    recent: Box<[Cell<u32>; RECENT]>,
    /// The ids of recently ended sessions, at old feature levels. Empty from `Level::BOUNDED_WORK`
    /// on.
    pub(super) ended: EndedIds,
    /// The feature level that was in effect when the snapshot in progress began.
    pub(super) walk_level: Level,
}

/// The row of a session or a lease.
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) number: u64,
    pub(super) ttl_ms: u32,
    pub(super) state: SessionState,
    pub(super) lease: Option<Lease>,
    /// The principal that may use this session. Anybody may use a session of
    /// [`PrincipalId::ANONYMOUS`].
    pub(super) principal: PrincipalId,
    /// The time at which the session expires or, if it has ended, at which its row is removed.
    pub(super) deadline: Elapsed,
    pub(super) window: Window,
    /// The window for calls that may wait for a long time. They have their own sequence numbers,
    /// from [`Call::WAIT_WINDOW_START`], and so are called separately numbered calls. Allocated on
    /// first use.
    pub(super) separate: Option<Box<Window>>,
    pub(super) owned: Holdings,
    /// The number of waiters in `owned`.
    pub(super) waits: u32,
    /// The session's recently revoked grants, oldest first.
    pub(super) revoked: Vec<RevokedGrant>,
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
        Session {
            id,
            number,
            ttl_ms,
            state: SessionState::Live,
            lease: None,
            principal: PrincipalId::ANONYMOUS,
            deadline,
            window: Window::default(),
            separate: None,
            owned: Holdings::default(),
            waits: 0,
            revoked: Vec::new(),
        }
    }

    /// True if the session has ended or its deadline has passed.
    #[inline]
    pub(super) fn is_over(&self, now: Elapsed) -> bool {
        self.state == SessionState::Ended || self.deadline <= now
    }

    /// Returns the deduplication window for a call's sequence number, or `None` if that window is
    /// not allocated yet.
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

    /// The number of calls in `separate`, the window for calls that may wait for a long time.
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
            leases_to_check: Vec::new(),
            separate_call_count: 0,
            remembered: Remembered::default(),
            expired: 0,
            recent: Box::new([const { Cell::new(NIL) }; RECENT]),
            ended: EndedIds::default(),
            walk_level: Level::OLDEST,
        }
    }

    /// The slot and row of a session that has not ended, if it is in the `recent` lookup cache.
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

/// A session's index in the `recent` lookup cache: the top byte of a multiplicative hash.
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

    /// True if a session has at least one waiter.
    #[inline]
    pub(in crate::machine) fn session_has_waits(&self, slot: u32) -> bool {
        self.sessions.table[slot].waits > 0
    }

    /// The number of grants and in-flight messages that a session owns.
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

        // A lease may now be unused, which the end of the entry checks.
        if row.lease.is_some() {
            self.sessions.leases_to_check.push(session);
        }

        let principal = row.principal;
        if matches!(object, Owned::Grant(_)) && principal != PrincipalId::ANONYMOUS {
            self.subtract_usage(principal, Usage::GRANT);
        }

        // An ended session has a deferred job that releases its objects. `update_cleanup_job`
        // removes that job if this object was the last.
        //
        // Levels below `LOCK_FIXES` leave the job listed, which is a defect. Jobs are not stored in
        // snapshots, so a replica that loads a snapshot lacks the leftover job. It then divides its
        // step budget differently from the other replicas.
        if self.has_ended(session) && self.rules().lock_fixes {
            self.update_cleanup_job(session);
        }
    }

    /// The object with this number, if the session owns it.
    pub(in crate::machine) fn owned(&self, session: u32, number: u64) -> Option<Owned> {
        self.sessions.table[session].owned.get(number)
    }

    /// Up to `most` of a session's grants and waiters whose fence or ticket is above `number`, in
    /// ascending order.
    pub(in crate::machine) fn owned_after(
        &self,
        session: u32,
        number: u64,
        most: usize,
    ) -> Vec<(u64, Owned)> {
        self.sessions.table[session].owned.after(number, most)
    }

    /// The ids of a session's messages in flight, in ascending order.
    pub(in crate::machine) fn messages_of(&self, session: u32) -> impl Iterator<Item = u64> {
        self.sessions.table[session].owned.messages()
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

    /// The slot of a session that has not been ended yet, even if its deadline has passed.
    pub(in crate::machine) fn find_session(&self, id: SessionId) -> Option<u32> {
        let slot = self.sessions.table.find(&id)?;
        (self.sessions.table[slot].state == SessionState::Live).then_some(slot)
    }

    /// Like [`SessionRegistry::find_session`], but tries the cache of recently used sessions first.
    #[inline(always)]
    pub(in crate::machine) fn find_caller(&self, id: SessionId) -> Option<u32> {
        if let Some((slot, _)) = self.sessions.find_recent(id) {
            return Some(slot);
        }
        self.find_new_caller(id)
    }

    /// Looks a session up in the table, and adds it to the cache of recently used sessions.
    #[inline(never)]
    pub(super) fn find_new_caller(&self, id: SessionId) -> Option<u32> {
        let slot = self.find_session(id)?;
        self.sessions.recent[recent_place(id)].set(slot);
        Some(slot)
    }

    /// True if the session table has a row for this id, whether the session is live or has ended.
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

    /// Opens a session. The session table must not already contain its id.
    pub(in crate::machine) fn open(
        &mut self,
        id: SessionId,
        ttl_ms: u32,
        principal: PrincipalId,
    ) -> Outcome {
        // Refuse the session if its id is a recorded idempotency key. Below feature level 15, a
        // write is deduplicated by opening a session whose id is the write's key. If the key has a
        // record, the write was already applied, and a new session would let it be applied again.
        let is_recorded = self.recorded(principal, id.0).is_some();

        // Also refuse the id of an ended session. Below `Level::BOUNDED_WORK`, such a session has
        // no row in the table, and only its id is remembered.
        let has_ended = self.sessions.ended.contains(id);
        if has_ended || is_recorded {
            return Outcome::refused(Code::SessionUnknown);
        }

        if self.sessions.live_count() >= SESSIONS_MAX {
            return Outcome::refused(Code::StateFull);
        }

        // This limit counts live and ended sessions, but not the leases that share their table.
        // The rows of ended sessions expire, so a retry can succeed.
        let remembered = self.sessions.table.len() - self.sessions.leases;
        if remembered >= SESSIONS_REMEMBERED_MAX {
            return Outcome::refused(Code::Busy);
        }

        let number = self.issue_number();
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

        // While a lease waits for a lock, its deadline is extended past the wait's end. Keep that
        // extension.
        let is_extended = session.lease.is_some() && session.waits > 0;
        if !is_extended || deadline > session.deadline {
            self.set_deadline(slot, deadline);
        }
    }

    /// Sets a live session's deadline, and rearms its timer.
    pub(super) fn set_deadline(&mut self, slot: u32, deadline: Elapsed) {
        let Session { deadline: before, number, .. } = self.sessions.table[slot];
        if deadline != before {
            self.save_session_for_snapshot(slot);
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

    /// Marks a session as ended. The caller must already have ended the waits in `Session::window`.
    ///
    /// A deferred job, which may take several entries, then releases the session's objects. It also
    /// ends the remaining waits: those in `Session::separate`, and those that a gateway began for
    /// this session. The row is kept for a while, so that later calls with this session id are
    /// refused.
    pub(in crate::machine) fn end_session(&mut self, slot: u32) {
        self.discard_answered_calls(slot);

        let session = self.sessions.table.row_mut(slot);
        session.state = SessionState::Ended;
        session.revoked = Vec::new();

        // From now on, the session's timer removes its row.
        let forget_at = retention_deadline(self.clock);
        self.timers.disarm_session(session.deadline, session.number);
        session.deadline = forget_at;
        self.timers.arm(forget_at, session.number, Timer::SessionForget(slot));

        // A lease's row is not kept: the end of the entry removes it if it owns nothing.
        match session.lease {
            Some(_) => self.sessions.leases_to_check.push(slot),
            None => self.sessions.ended_count += 1,
        }

        // Register the deferred job, if the session still owns anything.
        self.update_cleanup_job(slot);
    }

    /// Discards the stored outcomes of a session that is ending. Only those separately numbered
    /// calls remain that still wait.
    fn discard_answered_calls(&mut self, slot: u32) {
        let session = self.sessions.table.row_mut(slot);
        for (_, call_state) in &core::mem::take(&mut session.window).calls {
            self.sessions.remembered.remove(session.principal, call_state);
        }

        let count_before = session.separate_count();
        if let Some(separate) = &mut session.separate {
            separate.calls.retain(|(_, call_state)| matches!(call_state, CallState::Waiting(_)));
        }
        let still_waiting = session.separate_count();
        self.sessions.separate_call_count -= count_before - still_waiting;

        let remaining_waits = still_waiting + self.waiters.proxied_of(slot).count();
        assert!(session.waits as usize == remaining_waits, "all others have ended");
    }

    /// Keeps a deferred cleanup job registered for an ended session while the session still owns
    /// objects, and removes the job once it owns none.
    pub(in crate::machine) fn update_cleanup_job(&mut self, slot: u32) {
        let session = &self.sessions.table[slot];
        assert!(session.state == SessionState::Ended, "the session has ended");

        // The job's key is the session's number, and 0 means that there is no job.
        let number = session.number;
        let before = if self.unfinished.contains_key(&number) { number } else { 0 };
        let after = if session.owned.is_empty() { 0 } else { number };
        self.note_unfinished(before, after, DeferredJob::Session(slot));
    }

    /// Updates a session's deferred job if the session has ended. Called when an object that the
    /// session owns is loaded from a snapshot.
    pub(in crate::machine) fn schedule_cleanup_if_ended(&mut self, slot: u32) {
        if self.has_ended(slot) {
            self.update_cleanup_job(slot);
        }
    }

    /// Removes an ended session's row, once the time for which its id must be remembered is over.
    /// If the session still owns something, keeps the row for another such period.
    pub(in crate::machine) fn forget_session(&mut self, slot: u32) {
        let session = &self.sessions.table[slot];
        assert!(session.deadline <= self.clock, "an ended session is never forgotten early");
        let number = session.number;

        self.save_session_for_snapshot(slot);
        if self.sessions.table[slot].owned.is_empty() {
            self.remove_row(slot);
        } else {
            let deadline = retention_deadline(self.clock);
            self.sessions.table.row_mut(slot).deadline = deadline;
            self.timers.arm(deadline, number, Timer::SessionForget(slot));
        }
    }

    /// Removes the row of an ended session or of a lease. The session or lease must own nothing and
    /// have no timer.
    pub(super) fn remove_row(&mut self, slot: u32) {
        let row = self.sessions.table.remove(slot);
        assert!(row.owned.is_empty(), "nothing refers to a removed row");
        self.sessions.separate_call_count -= row.separate_count();
        match row.lease {
            Some(_) => self.sessions.leases -= 1,
            None => self.sessions.ended_count -= 1,
        }
    }
}

// ---- Call deduplication ----

/// The status of a call in its session's deduplication window.
pub(in crate::machine) enum CallStatus {
    /// The call is unknown, and must be applied.
    New,
    /// The call is a late duplicate: the client has already confirmed that it received the reply.
    Stale,
    /// The call was applied, with this outcome.
    Done(Outcome),
    /// The call is still waiting.
    Waits,
}

impl SessionRegistry {
    /// Records that the client has received the replies to all calls with sequence numbers less
    /// than `below`. Returns true if this is new information. The caller must then remove those
    /// calls with [`SessionRegistry::take_answered`].
    #[inline(always)]
    pub(in crate::machine) fn on_answered(&mut self, slot: u32, below: u64) -> bool {
        if below <= self.sessions.table[slot].window.answered_below {
            return false;
        }
        let window = &mut self.sessions.table.row_mut(slot).window;
        window.answered_below = below;
        true
    }

    /// Removes the calls with sequence numbers less than `below` from `Session::separate`, the
    /// window for calls that may wait for a long time. Stops at a call that is still waiting, and
    /// returns its waiter for the caller to cancel.
    pub(in crate::machine) fn take_answered_separate(
        &mut self,
        slot: u32,
        below: u64,
    ) -> Option<u32> {
        let window = self.sessions.table.row_mut(slot).window_of_mut(Call::WAIT_WINDOW_START);
        while let Some(call_state) = window.take_below(below) {
            self.sessions.separate_call_count -= 1;
            if let CallState::Waiting(waiter) = call_state {
                return Some(waiter);
            }
        }
        None
    }

    /// True if neither the session nor the shard has reached its limit of calls in
    /// `Session::separate` windows. Answered calls can count too: calls are removed in order, so
    /// one waiting call keeps all later calls in the window.
    pub(in crate::machine) fn has_room_for_separate_call(&self, slot: u32) -> bool {
        let of_session = self.sessions.table[slot].separate_count() as u64;
        of_session < WINDOW_WAITS_MAX && self.sessions.separate_call_count < WAIT_CALLS_MAX
    }

    /// Returns the waiter slot of a session's call, or `None` if the call is not waiting.
    pub(in crate::machine) fn waiter_of(&self, slot: u32, sequence: u64) -> Option<u32> {
        match self.sessions.table[slot].window_of(sequence)?.get(sequence)? {
            CallState::Waiting(waiter) => Some(*waiter),
            CallState::Outcome(_) => None,
        }
    }

    /// Removes answered calls from a session's window. Stops at a waiting call, and returns its
    /// waiter for the caller to cancel.
    #[inline(always)]
    pub(in crate::machine) fn take_answered(&mut self, slot: u32) -> Option<u32> {
        let Session { window, principal, .. } = self.sessions.table.row_mut(slot);
        while let Some(call_state) = window.take_answered() {
            self.sessions.remembered.remove(*principal, &call_state);
            if let CallState::Waiting(waiter) = call_state {
                return Some(waiter);
            }
        }
        None
    }

    /// The total size of the results of steps that are kept for retries, in bytes.
    pub(in crate::machine) fn remembered_bytes(&self) -> u64 {
        self.sessions.remembered.bytes
    }

    /// The size of the results that the session in `slot` may add under `limit`, in bytes.
    #[inline]
    pub(in crate::machine) fn room_for_results(&self, slot: u32, limit: u64) -> u64 {
        self.sessions.remembered.room(self.sessions.table[slot].principal, limit)
    }

    /// Looks up a call in its session's deduplication window.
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

    /// Stores a call in its session's deduplication window. If a snapshot is in progress, the
    /// caller must first save the session's row for that snapshot.
    #[inline(always)]
    pub(in crate::machine) fn remember(&mut self, slot: u32, sequence: u64, call_state: CallState) {
        self.sessions.separate_call_count += usize::from(Call::is_in_wait_window(sequence));

        let session = self.sessions.table.row_mut(slot);
        self.sessions.remembered.add(session.principal, &call_state);
        session.window_of_mut(sequence).set(sequence, call_state);
    }
}

/// Returns the time until which the row of a session that ends at `now` is retained.
pub(super) fn retention_deadline(now: Elapsed) -> Elapsed {
    now + millis(SESSION_ENDED_MS)
}

/// The time for which a session lives after a logged renewal: 1.25 times its TTL. Not every
/// heartbeat is logged, so the last logged renewal may be up to a quarter of the TTL older than the
/// client's last heartbeat.
pub(super) fn session_time(ttl_ms: u32) -> Duration {
    millis(ttl_ms) + millis(ttl_ms) / 4
}
