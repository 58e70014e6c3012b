//! The registry's part of a snapshot: its header fields, and the session rows with their calls.
//!
//! ```text
//! head:     level u32, from version 3 on | ... | clock u64 | last number u64 | near-cache lease end u64, from version 8 on | ...
//!             | downtime u64, from version 12 on | ...
//!             | ended session ids, 16 each, up to version 3
//! session:  id 16 | number u64 | ttl ms u32 | state u8, from version 4 on | principal u32, from version 14 on
//!             | deadline u64 | answered below u64
//!             | answered below u64 of the separately numbered calls, from version 7 on
//!             | revoked u32 | revoked x ( fence u64 | reason ), from level 6 on
//!             | calls u32 | calls x ( sequence u64 | call )
//!             | proxied waits u32 | proxied waits x ( call | proxy ), from version 13 on
//! proxy:    key 16 | is recorded u8 | keep ms u32 | the call's session 16 | the call's sequence u64, 0 if there is no call
//! call:     0 | token u64    or  1 | id u64 | delivery u32    or  2 | code u16
//!           or 3 | wait | mode u8 | lease ms u32    or  4 | wait | visibility ms u32
//!           or 5 | code u16 | detail, from level 4 on
//!           or 6 | wait | mode u8 | lease ms u32 | transaction    or  7 | wait | transaction, from level 5 on
//!           or 8 | wait | mode u8 | lease ms u32 | transaction | minimum hold ms u32 | permits u32, from level 6 on
//!           or 9 | wait | visibility ms u32 | most u16 | side u8 | fill u8 | ahead u8 | overflow u8
//!           or 10 | rows of deliveries    or  11 | rows of receipts, all three from level 12 on
//!           or 12 | results of steps, from level 24 on
//! wait:     ticket u64 | deadline u64 | name of the lock or queue | since u64 | note, from level 6 on
//! transaction: number u64 | start time in ms u64
//! state: 0 = live, 1 = ended (the row is removed at its deadline); plus 2 for a plain lease, 4 for a keyed one
//! ```
//!
//! A wait's ticket is its number in arrival order, from which loading rebuilds the wait queues.
//! Timers and the index of each session's objects are rebuilt too, and are not stored.

use super::leases::Lease;
use super::proxied::{Caller, Proxy};
use super::revoked::RevokedGrant;
use super::rows::{Session, SessionState};
use super::waiters::{
    Claim, ReceiveOptions, Resource, Wait, WaitRequest, Waiter, Waiters, Waitlist,
};
use super::window::{CallState, Window};
use super::{SessionRegistry, Timer, Transaction};
use crate::ids::SessionId;
use crate::level::Level;
use crate::machine::codec::{
    Corrupt, Part, RowReader, VERSION_COPIES, VERSION_ENDED, VERSION_GATEWAYS, VERSION_LOCKS,
    VERSION_OLDEST, VERSION_OUTAGES, VERSION_OWNED, VERSION_PRINCIPALS, VERSION_TRANSACTIONS,
    put_bytes, put_count, put_owed, saved_row, walk,
};
use crate::machine::collections::slab::NIL;
use crate::machine::collections::slice::{Slice, SliceProgress, free_map_slice};
use crate::machine::{Outcome, Results};
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::auth::PrincipalId;
use wire::bytes::Put;
use wire::message::LockMode;
use wire::queues::{Fill, Receipt, Row, SubQueue};
use wire::{Code, Detail};

/// The first byte of an encoded call. The module header has the layout that follows each.
mod tag {
    pub(super) const DONE: u8 = 0;
    pub(super) const DELIVERED: u8 = 1;
    pub(super) const REFUSED: u8 = 2;
    pub(super) const LOCK: u8 = 3;
    pub(super) const POP: u8 = 4;
    pub(super) const REFUSED_WITH_DETAIL: u8 = 5;
    pub(super) const LOCK_IN_TRANSACTION: u8 = 6;
    pub(super) const UPGRADE: u8 = 7;
    pub(super) const LOCK_EXTENDED: u8 = 8;
    pub(super) const RECEIVE: u8 = 9;
    pub(super) const DELIVERIES: u8 = 10;
    pub(super) const RECEIPTS: u8 = 11;
    pub(super) const RESULTS: u8 = 12;
}

impl SessionRegistry {
    /// Writes the feature level, the first field of the snapshot's header.
    pub(in crate::machine) fn put_level(&self, out: &mut Vec<u8>) {
        if self.rules().stored_level {
            out.put_u32(self.level.0);
        }
    }

    /// Writes the registry's part of the snapshot header: the clock, the `issued` counter, the
    /// near-cache lease with its holders, and the downtime.
    pub(in crate::machine) fn put_head(&self, out: &mut Vec<u8>) {
        out.put_u64(self.clock.0);
        out.put_u64(self.issued);

        if self.rules().near_caches {
            out.put_u64(self.near_cache_lease_until.0);
        }
        if self.rules().cache_ownership {
            put_bytes(out, self.near_caches.as_flattened());
        }
        if self.rules().outages {
            out.put_u64(self.timers.expiries.downtime);
        }
    }

    pub(in crate::machine) fn read_level(
        &mut self,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        if from.version > VERSION_OLDEST {
            self.level = Level(from.u32()?);
        }
        Ok(())
    }

    pub(in crate::machine) fn read_head(
        &mut self,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        self.clock = from.time()?;
        self.issued = from.u64()?;

        if from.version >= VERSION_COPIES {
            self.near_cache_lease_until = from.time()?;
        }
        if from.version >= VERSION_OWNED {
            self.near_caches = from.bytes()?.as_chunks().0.into();
        }
        if from.version >= VERSION_OUTAGES {
            self.timers.set_downtime(from.u64()?);
        }
        Ok(())
    }
}

// ---- The sessions' rows ----

impl SessionRegistry {
    /// The number of session rows, including those of ended sessions.
    pub(in crate::machine) fn session_rows(&self) -> usize {
        self.sessions.table.len()
    }

    pub(in crate::machine) fn begin_walk(&mut self) {
        self.sessions.walk_level = self.level;
        self.sessions.table.begin_walk();
    }

    pub(in crate::machine) fn walk(
        &mut self,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        let level = self.sessions.walk_level;
        let waiters = &self.waiters;
        walk(&mut self.sessions.table, slice, out, |table, owed, out| {
            put_owed(out, owed, |out| {
                put_session(out, owed.slot, &table[owed.slot], waiters, level)
            });
        })
    }

    /// Saves a session's current state for the snapshot in progress. Must be called before the
    /// session or one of its calls changes.
    #[inline]
    pub(in crate::machine) fn save_session_for_snapshot(&mut self, slot: u32) {
        if self.sessions.table.is_needed_by_snapshot(slot) {
            let level = self.sessions.walk_level;
            let waiters = &self.waiters;
            let session = &self.sessions.table[slot];
            let bytes = saved_row(|out| put_session(out, slot, session, waiters, level));
            self.sessions.table.save(slot, bytes);
        }
    }

    /// Loads the row that [`put_session`] wrote, and arms the session's timer.
    pub(in crate::machine) fn read_session(
        &mut self,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let id = from.session()?;
        let number = from.u64()?;
        let ttl_ms = from.u32()?;
        let (state, lease) = read_state(from)?;
        let principal = read_principal(from)?;
        let deadline = from.time()?;
        let window = Window { answered_below: from.u64()?, ..Window::default() };
        let separate = read_separate_window(from)?;
        let revoked = read_revoked_grants(from)?;

        let row = Session {
            state,
            lease,
            principal,
            window,
            separate,
            revoked,
            ..Session::new(id, number, ttl_ms, deadline)
        };
        let slot = self.sessions.table.insert(row);

        let timer = match state {
            SessionState::Live => Timer::SessionEnd(slot),
            SessionState::Ended => Timer::SessionForget(slot),
        };
        self.timers.arm(deadline, number, timer);

        // Leases share the session table, and have their own counter. An ended lease is not counted
        // as an ended session.
        if lease.is_some() {
            self.sessions.leases += 1;
        } else if state == SessionState::Ended {
            self.sessions.ended_count += 1;
        }

        self.read_calls(from, slot)?;
        if from.version >= VERSION_GATEWAYS {
            self.read_proxied_waits(from, slot)?;
        }
        Ok(Part::Last)
    }

    /// Reads a session's calls. Waiting calls are set aside for `take_read_wait`.
    fn read_calls(&mut self, from: &mut RowReader<'_>, slot: u32) -> Result<(), Corrupt> {
        for _ in 0..from.u32()? {
            let sequence = from.u64()?;
            match read_call(from, slot, sequence)? {
                Call::Done(outcome) => {
                    self.remember(slot, sequence, CallState::Outcome(outcome));
                }
                Call::Waits { ticket, wait } => _ = self.waiters.loaded.insert(ticket, wait),
            }
        }
        Ok(())
    }

    /// Reads the waits that gateways began for a session, and sets them aside for `take_read_wait`.
    fn read_proxied_waits(&mut self, from: &mut RowReader<'_>, slot: u32) -> Result<(), Corrupt> {
        for _ in 0..from.u32()? {
            let Call::Waits { ticket, wait } = read_call(from, slot, 0)? else {
                return Err(Corrupt::Malformed);
            };
            let proxy = Some(Box::new(read_proxy(from)?));
            self.waiters.loaded.insert(ticket, Wait { sequence: ticket, proxy, ..wait });
        }
        Ok(())
    }

    /// Finishes loading a wait from a snapshot. If a gateway's call is attached to the wait, the
    /// snapshot has only the id of the gateway's session, so this function fills in that session's
    /// slot.
    pub(in crate::machine) fn find_caller_of(&self, wait: &mut Wait) -> Result<(), Corrupt> {
        if let Some(caller) = wait.proxy.as_mut().and_then(|proxy| proxy.caller.as_mut()) {
            caller.session = self.read_owner(caller.id)?;
        }
        Ok(())
    }

    /// Takes the next wait that was read from a snapshot, in ticket order. The caller adds it to
    /// its waitlist.
    pub(in crate::machine) fn take_read_wait(&mut self) -> Option<(u64, Wait)> {
        self.waiters.loaded.pop_first()
    }

    /// Adds a wait that was read from a snapshot to its waitlist and its session.
    pub(in crate::machine) fn read_wait(
        &mut self,
        waitlist: &mut Waitlist,
        resource: Resource,
        ticket: u64,
        wait: Wait,
    ) {
        let session = wait.session;
        let sequence = wait.sequence;
        let slot = self.link_wait(waitlist, resource, ticket, wait);

        // If the session has ended, a deferred job must end the wait.
        self.schedule_cleanup_if_ended(session);

        // An ordinary wait is a call of its own session.
        let Some(proxy) = &self.waiters.rows[slot].wait.proxy else {
            self.remember(session, sequence, CallState::Waiting(slot));
            return;
        };

        // A wait that a gateway began for `session` is found by its idempotency key. While the
        // gateway is polling, the wait is also a call of the gateway's session.
        self.waiters.proxied.insert((session, proxy.key), slot);
        if let Some(Caller { session: gateway, sequence: poll_sequence, .. }) = proxy.caller {
            self.list_with_caller(slot, gateway);
            self.remember(gateway, poll_sequence, CallState::Waiting(slot));
            self.schedule_cleanup_if_ended(gateway);
        }
    }

    /// Looks up the slot of a session that a snapshot row refers to. The snapshot is corrupt if the
    /// session is unknown.
    pub(in crate::machine) fn read_owner(&self, id: SessionId) -> Result<u32, Corrupt> {
        self.sessions.table.find(&id).ok_or(Corrupt::Malformed)
    }

    /// Frees as much of the registry as `slice` allows. Returns true when nothing is left.
    pub(in crate::machine) fn free_slice(&mut self, slice: &mut Slice) -> bool {
        self.timers.free_slice(slice)
            && self.sessions.table.free_slice(slice, |row, slice| row.owned.free_slice(slice))
            && free_map_slice(&mut self.unfinished, slice)
            && free_map_slice(&mut self.transactions, slice)
            && free_map_slice(&mut self.untracked_waits, slice)
            && free_map_slice(&mut self.tracked_waits, slice)
            && free_map_slice(&mut self.waiters.proxied, slice)
            && self.waiters.rows.free_slice(slice, |_, _| true)
    }
}

/// Reads a session's window of separately numbered calls, without the calls themselves. Returns
/// `None` if the session has no such window.
fn read_separate_window(from: &mut RowReader<'_>) -> Result<Option<Box<Window>>, Corrupt> {
    if from.version < VERSION_LOCKS {
        return Ok(None);
    }

    // A 0 was written if the session had no such window.
    let answered_below = from.u64()?;
    Ok((answered_below > 0).then(|| Box::new(Window { answered_below, ..Window::default() })))
}

/// Reads the revoked grants that a session remembers.
fn read_revoked_grants(from: &mut RowReader<'_>) -> Result<Vec<RevokedGrant>, Corrupt> {
    let mut revoked = Vec::new();
    if from.version >= VERSION_LOCKS {
        for _ in 0..from.u32()? {
            revoked.push(RevokedGrant { fence: from.u64()?, reason: from.bytes()?.into() });
        }
    }
    Ok(revoked)
}

/// Writes a session in the format of a feature level.
pub(super) fn put_session(
    out: &mut Vec<u8>,
    slot: u32,
    session: &Session,
    waiters: &Waiters,
    level: Level,
) {
    out.put(&session.id.0);
    out.put_u64(session.number);
    out.put_u32(session.ttl_ms);
    if level.rules().bounded_work {
        // The state is in the lowest bit. The discriminants of `Lease` (2 and 4) use the next two.
        out.put_u8(session.state as u8 | session.lease.map_or(0, |lease| lease as u8));
    }

    put_principal(out, session.principal, level);
    out.put_u64(session.deadline.0);
    out.put_u64(session.window.answered_below);

    if level.rules().extended_locks {
        // A 0 stands for a session without a window of separately numbered calls.
        out.put_u64(session.separate.as_ref().map_or(0, |window| window.answered_below));

        put_count(out, session.revoked.len());
        for RevokedGrant { fence, reason } in &session.revoked {
            out.put_u64(*fence);
            put_bytes(out, reason);
        }
    }

    put_calls(out, session, waiters, level);
    if level.rules().gateways {
        put_proxied_waits(out, slot, waiters, level);
    }
}

/// Writes the calls in both of a session's windows, each with its outcome or its wait.
///
/// If the session is a gateway's, this skips the waiting calls that it makes for other sessions or
/// leases. [`put_proxied_waits`] writes each of those in the row of the session or lease that it is
/// for.
fn put_calls(out: &mut Vec<u8>, session: &Session, waiters: &Waiters, level: Level) {
    let is_proxied = |call_state: &CallState| match call_state {
        CallState::Waiting(waiter) => waiters.rows[*waiter].wait.proxy.is_some(),
        CallState::Outcome(_) => false,
    };
    let separate_calls = session.separate.iter().flat_map(|window| &window.calls);
    let all_calls = session.window.calls.iter().chain(separate_calls);
    let calls = all_calls.filter(|(_, call_state)| !is_proxied(call_state));

    put_count(out, calls.clone().count());
    for (sequence, call_state) in calls {
        out.put_u64(*sequence);
        match call_state {
            CallState::Outcome(outcome) => put_outcome(out, outcome),
            CallState::Waiting(waiter) => put_waiter(out, &waiters.rows[*waiter], level),
        }
    }
}

/// Writes the waits that gateways began for the session in `slot`.
fn put_proxied_waits(out: &mut Vec<u8>, slot: u32, waiters: &Waiters, level: Level) {
    put_count(out, waiters.proxied_of(slot).count());
    for waiter in waiters.proxied_of(slot) {
        put_waiter(out, waiter, level);
        put_proxy(out, waiter.wait.proxy.as_ref().expect("only proxied waits are listed"));
    }
}

/// Reads the byte that encodes a session's state and its kind of lease.
fn read_state(from: &mut RowReader<'_>) -> Result<(SessionState, Option<Lease>), Corrupt> {
    let flags = if from.version < VERSION_ENDED { 0 } else { from.u8()? };

    let state = if flags & 1 == 0 { SessionState::Live } else { SessionState::Ended };
    let lease = match flags & !1 {
        0 => None,
        2 => Some(Lease::Plain),
        4 => Some(Lease::Keyed),
        _ => return Err(Corrupt::Malformed),
    };
    Ok((state, lease))
}

pub(super) fn put_principal(out: &mut Vec<u8>, principal: PrincipalId, level: Level) {
    match level.rules().principals {
        true => out.put_u32(principal.0),
        false => assert!(principal == PrincipalId::ANONYMOUS, "the level has no principals"),
    }
}

pub(super) fn read_principal(from: &mut RowReader<'_>) -> Result<PrincipalId, Corrupt> {
    Ok(PrincipalId(if from.version < VERSION_PRINCIPALS { 0 } else { from.u32()? }))
}

fn put_proxy(out: &mut Vec<u8>, proxy: &Proxy) {
    out.put(&proxy.key);
    out.put_u8(proxy.is_recorded.into());
    out.put_u32(proxy.keep_ms);
    out.put(&proxy.caller.map_or([0; 16], |caller| caller.id.0));
    out.put_u64(proxy.caller.map_or(0, |caller| caller.sequence));
}

fn read_proxy(from: &mut RowReader<'_>) -> Result<Proxy, Corrupt> {
    let key = from.session()?.0;
    let is_recorded = from.row()?;
    let keep_ms = from.u32()?;

    let id = from.session()?;
    let sequence = from.u64()?;
    let caller = (sequence > 0).then_some(Caller { id, session: NIL, sequence });

    Ok(Proxy { key, is_recorded, keep_ms, caller })
}

/// Writes a waiting call in the format of a feature level.
fn put_waiter(out: &mut Vec<u8>, waiter: &Waiter, level: Level) {
    out.put_u8(match waiter.wait.request {
        WaitRequest::Lock { .. } if level.rules().extended_locks => tag::LOCK_EXTENDED,
        WaitRequest::Lock { transaction: Transaction::NONE, .. } => tag::LOCK,
        WaitRequest::Lock { .. } => tag::LOCK_IN_TRANSACTION,
        WaitRequest::Upgrade { .. } => tag::UPGRADE,
        WaitRequest::Pop { .. } => tag::POP,
        WaitRequest::Receive(_) => tag::RECEIVE,
    });

    out.put_u64(waiter.ticket);
    out.put_u64(waiter.wait.deadline.0);
    put_bytes(out, &waiter.wait.name);
    if level.rules().extended_locks {
        out.put_u64(waiter.wait.since.0);
        put_bytes(out, &waiter.wait.note);
    }

    match waiter.wait.request {
        WaitRequest::Lock { claim, transaction } => {
            out.put_u8(claim.mode as u8);
            out.put_u32(claim.lease_ms);
            if transaction != Transaction::NONE || level.rules().extended_locks {
                transaction.put(out);
            }
            if level.rules().extended_locks {
                out.put_u32(claim.hold_min_ms);
                out.put_u32(claim.weight);
            }
        }
        WaitRequest::Upgrade { transaction } => transaction.put(out),
        WaitRequest::Pop { visibility_ms } => out.put_u32(visibility_ms),
        WaitRequest::Receive(ReceiveOptions {
            visibility_ms,
            most,
            side,
            fill,
            is_prefetch,
            is_overflow,
        }) => {
            out.put_u32(visibility_ms);
            out.put_u16(most);
            out.put(&[side.number(), fill.number(), is_prefetch.into(), is_overflow.into()]);
        }
    }
}

/// Writes the outcome of a call, after a tag that identifies its variant.
pub(super) fn put_outcome(out: &mut Vec<u8>, outcome: &Outcome) {
    match outcome {
        Outcome::Done { token } => {
            out.put_u8(tag::DONE);
            out.put_u64(*token);
        }
        Outcome::Delivered { id, delivery } => {
            out.put_u8(tag::DELIVERED);
            out.put_u64(*id);
            out.put_u32(*delivery);
        }
        Outcome::Deliveries(rows) | Outcome::Receipts(rows) => {
            let is_deliveries = matches!(outcome, Outcome::Deliveries(_));
            out.put_u8(if is_deliveries { tag::DELIVERIES } else { tag::RECEIPTS });
            put_count(out, rows.iter().len() * Receipt::BYTES);
            for row in rows.iter() {
                row.write(out);
            }
        }
        Outcome::Results(results) => {
            out.put_u8(tag::RESULTS);
            put_bytes(out, results.encoded());
        }
        Outcome::Refused { code, detail } => {
            out.put_u8(if detail.is_some() { tag::REFUSED_WITH_DETAIL } else { tag::REFUSED });
            out.put_u16(code.number());
            if let Some(detail) = detail {
                put_bytes(out, &saved_row(|out| detail.encode(out)));
            }
        }
    }
}

impl Transaction {
    /// The encoded size of a transaction.
    pub(in crate::machine) const BYTES: usize = 8 + 8;

    pub(in crate::machine) fn put(self, out: &mut Vec<u8>) {
        out.put_u64(self.id);
        out.put_u64(self.begun_ms);
    }

    pub(in crate::machine) fn read(from: &mut RowReader<'_>) -> Result<Transaction, Corrupt> {
        Ok(Transaction { id: from.u64()?, begun_ms: from.u64()? })
    }
}

fn read_code(from: &mut RowReader<'_>) -> Result<Code, Corrupt> {
    Code::from_number(from.u16()?).ok_or(Corrupt::Malformed)
}

fn read_receipts(from: &mut RowReader<'_>) -> Result<Vec<Receipt>, Corrupt> {
    Receipt::each(from.bytes()?).collect::<Result<_, _>>().map_err(|_| Corrupt::Malformed)
}

fn read_receive_options(from: &mut RowReader<'_>) -> Result<ReceiveOptions, Corrupt> {
    let visibility_ms = from.u32()?;
    let most = from.u16()?;
    let choices = SubQueue::from_number(from.u8()?).zip(Fill::from_number(from.u8()?));
    let (side, fill) = choices.ok_or(Corrupt::Malformed)?;

    Ok(ReceiveOptions {
        visibility_ms,
        most,
        side,
        fill,
        is_prefetch: from.row()?,
        is_overflow: from.row()?,
    })
}

/// A call, as decoded from a session's row.
enum Call {
    Done(Outcome),
    Waits { ticket: u64, wait: Wait },
}

/// Reads what [`put_outcome`] wrote.
pub(super) fn read_outcome(from: &mut RowReader<'_>) -> Result<Outcome, Corrupt> {
    match read_call(from, NIL, 0)? {
        Call::Done(outcome) => Ok(outcome),
        Call::Waits { .. } => Err(Corrupt::Malformed),
    }
}

/// Reads a call's outcome, or its wait. Only a wait uses `session` and `sequence`, which identify
/// the call.
fn read_call(from: &mut RowReader<'_>, session: u32, sequence: u64) -> Result<Call, Corrupt> {
    let outcome = match from.u8()? {
        tag::DONE => Outcome::Done { token: from.u64()? },
        tag::DELIVERED => Outcome::Delivered { id: from.u64()?, delivery: from.u32()? },
        tag::REFUSED => Outcome::refused(read_code(from)?),
        tag::REFUSED_WITH_DETAIL => {
            let code = read_code(from)?;
            let detail = Detail::decode(from.bytes()?);
            let detail = detail.map_err(|_| Corrupt::Malformed)?.ok_or(Corrupt::Malformed)?;
            Outcome::Refused { code, detail: Some(Box::new(detail.into_owned())) }
        }
        tag::DELIVERIES => Outcome::Deliveries(read_receipts(from)?[..].into()),
        tag::RECEIPTS => Outcome::Receipts(read_receipts(from)?[..].into()),
        tag::RESULTS => Outcome::Results(Results::decode(from.bytes()?).ok_or(Corrupt::Malformed)?),
        tag @ (tag::LOCK
        | tag::LOCK_IN_TRANSACTION
        | tag::LOCK_EXTENDED
        | tag::UPGRADE
        | tag::POP
        | tag::RECEIVE) => {
            return read_waiting_call(from, tag, session, sequence);
        }
        _ => return Err(Corrupt::Malformed),
    };

    Ok(Call::Done(outcome))
}

/// Reads the rest of a call whose `tag` says that it is waiting.
fn read_waiting_call(
    from: &mut RowReader<'_>,
    tag: u8,
    session: u32,
    sequence: u64,
) -> Result<Call, Corrupt> {
    let ticket = from.u64()?;
    let deadline = from.time()?;
    let name = from.bytes()?.into();

    let has_details = from.version > VERSION_TRANSACTIONS;
    let since = if has_details { from.time()? } else { Elapsed::ZERO };
    let note = if has_details { from.bytes()? } else { &[] };
    let note = note.into();

    let request = match tag {
        tag::POP => WaitRequest::Pop { visibility_ms: from.u32()? },
        tag::RECEIVE => WaitRequest::Receive(read_receive_options(from)?),
        tag::UPGRADE => WaitRequest::Upgrade { transaction: Transaction::read(from)? },
        _ => read_lock_request(from, tag)?,
    };

    let wait = Wait { session, sequence, deadline, request, name, note, since, proxy: None };
    Ok(Call::Waits { ticket, wait })
}

/// Reads a waiting acquire. `LOCK` has the mode and the lease, `LOCK_IN_TRANSACTION` adds the
/// transaction, and `LOCK_EXTENDED` adds the minimum hold time and the permits too.
fn read_lock_request(from: &mut RowReader<'_>, tag: u8) -> Result<WaitRequest, Corrupt> {
    let mode = LockMode::from_number(from.u8()?).ok_or(Corrupt::Malformed)?;
    let lease_ms = from.u32()?;
    let transaction = if tag == tag::LOCK { Transaction::NONE } else { Transaction::read(from)? };
    let hold_min_ms = if tag == tag::LOCK_EXTENDED { from.u32()? } else { 0 };
    let weight = if tag == tag::LOCK_EXTENDED { from.u32()? } else { 0 };

    let claim = Claim { mode, lease_ms, hold_min_ms, weight };
    Ok(WaitRequest::Lock { claim, transaction })
}
