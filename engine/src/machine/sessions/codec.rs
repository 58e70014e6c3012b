//! The ledger's part of a snapshot: its fields in the head, and the sessions' rows with their calls.
//!
//! ```text
//! head:     level u32, from version 3 on | ... | clock u64 | last number u64 | copies until u64, from version 8 on | ...
//!             | downtime u64, from version 12 on | ...
//!             | ended session ids, 16 each, up to version 3
//! session:  id 16 | number u64 | ttl ms u32 | state u8, from version 4 on | principal u32, from version 14 on
//!             | deadline u64 | answered below u64
//!             | from version 7 on the same of the calls that are numbered apart, u64
//!             | taken away u32 | taken away x ( fence u64 | reason ), from level 6 on
//!             | calls u32 | calls x ( sequence u64 | what )
//!             | proxied waits u32 | proxied waits x ( what | proxy ), from version 13 on
//! proxy:    key 16 | is recorded u8 | keep ms u32 | the call's session 16 | the call's sequence u64, 0 if there is no call
//! what:     0 | token u64    or  1 | id u64 | delivery u32    or  2 | code u16
//!           or 3 | wait | mode u8 | lease ms u32    or  4 | wait | visibility ms u32
//!           or 5 | code u16 | detail, from level 4 on
//!           or 6 | wait | mode u8 | lease ms u32 | transaction    or  7 | wait | transaction, from level 5 on
//!           or 8 | wait | mode u8 | lease ms u32 | transaction | hold at least, in ms, u32 | permits u32, from level 6 on
//!           or 9 | wait | visibility ms u32 | most u16 | side u8 | fill u8 | ahead u8 | overflow u8
//!           or 10 | rows of deliveries    or  11 | rows of receipts, all three from level 12 on
//! wait:     ticket u64 | deadline u64 | name of the lock or queue | since u64 | note, from level 6 on
//! transaction: number u64 | when it began, in ms, u64
//! state: 0 = it lives, 1 = it ended, and its deadline is when it is forgotten; plus 2 for a plain lease, 4 for a keyed one
//! ```
//!
//! Wait queues are rebuilt in ticket order. Timers and what each session owns are derived, and not stored.

use super::leases::Lease;
use super::proxied::{Caller, Proxy};
use super::revoked::Taken;
use super::rows::{Session, SessionState};
use super::waiters::{Ask, Claim, Resource, Wait, Waiter, Waiters, Waitlist, Want};
use super::window::{Remembered, Window};
use super::{Ledger, Timer, Transaction};
use crate::ids::SessionId;
use crate::level::Level;
use crate::machine::Outcome;
use crate::machine::codec::{
    Corrupt, Part, RowReader, VERSION_COPIES, VERSION_ENDED, VERSION_GATEWAYS, VERSION_OLDEST,
    VERSION_OUTAGES, VERSION_OWNED, VERSION_PRINCIPALS, VERSION_TRANSACTIONS, kept, put_bytes,
    put_count, put_owed, walk,
};
use crate::machine::collections::slab::NIL;
use crate::machine::collections::slice::{Slice, SliceProgress, shed_map};
use crate::mutant::{self, Mutant};
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::auth::PrincipalId;
use wire::bytes::Put;
use wire::message::LockMode;
use wire::queues::{Fill, Receipt, Row, Side};
use wire::{Code, Detail};

impl Ledger {
    /// Appends what the head says first.
    pub(in crate::machine) fn put_level(&self, out: &mut Vec<u8>) {
        if self.level >= Level::SAID {
            out.put_u32(self.level.0);
        }
    }

    /// Appends the clock and the counter.
    pub(in crate::machine) fn put_head(&self, out: &mut Vec<u8>) {
        out.put_u64(self.clock.0);
        out.put_u64(self.issued);
        if self.level >= Level::COPIES {
            out.put_u64(self.copies_until.0);
        }
        if self.level >= Level::OWNED {
            put_bytes(out, self.agents.as_flattened());
        }
        if self.level >= Level::OUTAGES {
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
        self.clock = goes_on_at(from.time()?);
        self.issued = goes_on_above(from.u64()?);
        if from.version >= VERSION_COPIES {
            self.copies_until = from.time()?;
        }
        if from.version >= VERSION_OWNED {
            self.agents = from.bytes()?.as_chunks().0.into();
        }
        if from.version >= VERSION_OUTAGES {
            self.timers.set_downtime(from.u64()?);
        }
        Ok(())
    }
}

// ---- The sessions' rows ----

impl Ledger {
    /// How many sessions have a row.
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
        let (level, waiters) = (self.sessions.walk_level, &self.waiters);
        walk(&mut self.sessions.table, slice, out, |table, owed, out| {
            put_owed(out, owed, |out| {
                put_session(out, (owed.slot, &table[owed.slot]), waiters, level)
            });
        })
    }

    /// A session, or a call of it, is about to change.
    #[inline]
    pub(in crate::machine) fn keep_session(&mut self, slot: u32) {
        if self.sessions.table.owes(slot) {
            let (level, waiters) = (self.sessions.walk_level, &self.waiters);
            let session = &self.sessions.table[slot];
            let bytes = kept(|out| put_session(out, (slot, session), waiters, level));
            self.sessions.table.keep(slot, bytes);
        }
    }

    pub(in crate::machine) fn read_session(
        &mut self,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let (id, number, ttl_ms) = (from.session()?, from.u64()?, from.u32()?);
        let flags = if from.version < VERSION_ENDED { 0 } else { from.u8()? };
        let state = if flags & 1 == 0 { SessionState::Lives } else { SessionState::Ended };
        let lease = match flags & !1 {
            0 => None,
            2 => Some(Lease::Plain),
            4 => Some(Lease::Keyed),
            _ => return Err(Corrupt::Malformed),
        };
        let principal = restored_principal(read_principal(from)?);
        let deadline = restored(from.time()?, self.clock, state);
        let window = Window { answered_below: from.u64()?, ..Window::default() };
        let (mut apart_below, mut taken) = (0, Vec::new());
        if from.version > VERSION_TRANSACTIONS {
            apart_below = from.u64()?;
            for _ in 0..from.u32()? {
                taken.push(Taken { fence: from.u64()?, reason: from.bytes()?.into() });
            }
        }
        let apart = Window { answered_below: apart_below, ..Window::default() };
        let apart = (apart_below > 0).then(|| apart.into());
        let row = Session {
            state,
            lease,
            principal,
            window,
            apart,
            taken,
            ..Session::new(id, number, ttl_ms, deadline)
        };
        let slot = self.sessions.table.insert(row);
        let timer = match state {
            SessionState::Lives => Timer::SessionEnd(slot),
            SessionState::Ended => Timer::SessionForget(slot),
        };
        self.sessions.over += usize::from(state == SessionState::Ended && lease.is_none());
        self.sessions.leases += usize::from(lease.is_some());
        self.timers.arm(deadline, number, timer);
        for _ in 0..from.u32()? {
            let sequence = from.u64()?;
            match read_call(from, slot, sequence)? {
                Call::Done(outcome) => {
                    self.remember(slot, sequence, Remembered::Outcome(outcome));
                }
                Call::Waits { ticket, wait } => _ = self.waiters.read.insert(ticket, wait),
            }
        }
        for _ in 0..if from.version < VERSION_GATEWAYS { 0 } else { from.u32()? } {
            let Call::Waits { ticket, wait } = read_call(from, slot, 0)? else {
                return Err(Corrupt::Malformed);
            };
            let proxy = Some(Box::new(read_proxy(from)?));
            self.waiters.read.insert(ticket, Wait { sequence: ticket, proxy, ..wait });
        }
        Ok(Part::Last)
    }

    /// Finds the session of the gateway's call, if a wait that was read has one.
    pub(in crate::machine) fn find_caller_of(&self, wait: &mut Wait) -> Result<(), Corrupt> {
        if let Some(caller) = wait.proxy.as_mut().and_then(|proxy| proxy.caller.as_mut()) {
            caller.session = self.read_owner(caller.id)?;
        }
        Ok(())
    }

    /// The next of the waits that were read, by ticket: it is to be put in line.
    pub(in crate::machine) fn take_read_wait(&mut self) -> Option<(u64, Wait)> {
        match mutant::on(Mutant::WaitersRestoredLifo) {
            true => self.waiters.read.pop_last(),
            false => self.waiters.read.pop_first(),
        }
    }

    /// Puts a wait that was read in line.
    pub(in crate::machine) fn read_wait(
        &mut self,
        waitlist: &mut Waitlist,
        resource: Resource,
        ticket: u64,
        wait: Wait,
    ) {
        let (session, sequence) = (wait.session, wait.sequence);
        let slot = self.link_wait(waitlist, resource, ticket, wait);
        self.note_if_ended(session);
        let Some(proxy) = &self.waiters.rows[slot].wait.proxy else {
            return self.remember(session, sequence, Remembered::Waiting(slot));
        };
        self.waiters.proxied.insert((session, proxy.key), slot);
        if let Some(Caller { session, sequence, .. }) = proxy.caller {
            self.list_with_caller(slot, session);
            self.remember(session, sequence, Remembered::Waiting(slot));
            self.note_if_ended(session);
        }
    }

    /// The slot of a session that a row names.
    pub(in crate::machine) fn read_owner(&self, id: SessionId) -> Result<u32, Corrupt> {
        self.sessions.table.find(&id).ok_or(Corrupt::Malformed)
    }

    /// Frees some of what the ledger holds. True: nothing is left.
    pub(in crate::machine) fn shed(&mut self, slice: &mut Slice) -> bool {
        self.timers.shed(slice)
            && self.sessions.table.shed(slice, |row, slice| row.owned.shed(slice))
            && shed_map(&mut self.unfinished, slice)
            && shed_map(&mut self.transactions, slice)
            && shed_map(&mut self.lone_waits, slice)
            && shed_map(&mut self.tracked_waits, slice)
            && shed_map(&mut self.waiters.proxied, slice)
            && self.waiters.rows.shed(slice, |_, _| true)
    }
}

/// A session is restored with the time that it had left.
fn restored(deadline: Elapsed, now: Elapsed, state: SessionState) -> Elapsed {
    let short = state == SessionState::Lives && mutant::on(Mutant::SessionShortRestored);
    if short { Elapsed(now.0 + (deadline.0 - now.0) / 2) } else { deadline }
}

/// Writes a session as it is at a level.
pub(super) fn put_session(
    out: &mut Vec<u8>,
    (slot, session): (u32, &Session),
    waiters: &Waiters,
    level: Level,
) {
    out.put(&session.id.0);
    out.put_u64(session.number);
    out.put_u32(session.ttl_ms);
    if level >= Level::BOUNDED {
        out.put_u8(session.state as u8 | session.lease.map_or(0, |lease| lease as u8));
    }
    put_principal(out, session.principal, level);
    out.put_u64(session.deadline.0);
    out.put_u64(session.window.answered_below);
    let apart = session.apart.as_deref();
    if level >= Level::LOCKS {
        out.put_u64(apart.map_or(0, |apart| apart.answered_below));
        let taken = session.taken.iter().filter(|_| is_taken_written());
        put_count(out, taken.clone().count());
        for Taken { fence, reason } in taken {
            out.put_u64(*fence);
            put_bytes(out, reason);
        }
    }
    let calls = session.window.calls.iter().chain(apart.into_iter().flat_map(|it| &it.calls));
    // A gateway's waiting call is written with its owner.
    let is_proxied = |what: &Remembered| matches!(what, Remembered::Waiting(it) if waiters.rows[*it].wait.proxy.is_some());
    let calls = calls.filter(|(_, what)| is_written(what) && !is_proxied(what));
    put_count(out, calls.clone().count());
    for (sequence, what) in calls {
        out.put_u64(*sequence);
        match what {
            Remembered::Outcome(outcome) => put_outcome(out, outcome),
            Remembered::Waiting(waiter) => put_waiter(out, &waiters.rows[*waiter], level),
        }
    }
    if level >= Level::GATEWAYS {
        put_count(out, waiters.proxied_of(slot).count());
        for waiter in waiters.proxied_of(slot) {
            put_waiter(out, waiter, level);
            put_proxy(out, waiter.wait.proxy.as_ref().expect("only proxied waits are listed"));
        }
    }
}

pub(super) fn put_principal(out: &mut Vec<u8>, principal: PrincipalId, level: Level) {
    match level >= Level::PRINCIPALS {
        true => out.put_u32(principal.0),
        false => assert!(principal == PrincipalId::ANONYMOUS, "the level has no principals"),
    }
}

pub(super) fn read_principal(from: &mut RowReader<'_>) -> Result<PrincipalId, Corrupt> {
    Ok(PrincipalId(if from.version < VERSION_PRINCIPALS { 0 } else { from.u32()? }))
}

/// A restored session has the principal that it had.
fn restored_principal(principal: PrincipalId) -> PrincipalId {
    if mutant::on(Mutant::AuthPrincipalNotRestored) { PrincipalId::ANONYMOUS } else { principal }
}

fn put_proxy(out: &mut Vec<u8>, proxy: &Proxy) {
    out.put(&proxy.key);
    out.put_u8(proxy.is_recorded.into());
    out.put_u32(proxy.keep_ms);
    out.put(&proxy.caller.map_or([0; 16], |caller| caller.id.0));
    out.put_u64(proxy.caller.map_or(0, |caller| caller.sequence));
}

fn read_proxy(from: &mut RowReader<'_>) -> Result<Proxy, Corrupt> {
    let (key, is_recorded, keep_ms) = (from.session()?.0, from.row()?, from.u32()?);
    let (id, sequence) = (from.session()?, from.u64()?);
    let caller = (sequence > 0).then_some(Caller { id, session: NIL, sequence });
    Ok(Proxy { key, is_recorded, keep_ms, caller })
}

/// Every call of the window is written, done or not.
fn is_written(what: &Remembered) -> bool {
    !mutant::on(Mutant::ForgetWindow) || matches!(what, Remembered::Waiting(_))
}

/// A refusal is remembered with its detail.
fn is_detail_written() -> bool {
    !mutant::on(Mutant::DetailForgotten)
}

/// What was taken away from a session is written.
fn is_taken_written() -> bool {
    !mutant::on(Mutant::TakenNotRestored)
}

fn put_waiter(out: &mut Vec<u8>, waiter: &Waiter, level: Level) {
    out.put_u8(match waiter.wait.ask {
        Ask::Lock { .. } if level >= Level::LOCKS => 8,
        Ask::Lock { transaction: Transaction::NONE, .. } => 3,
        Ask::Lock { .. } => 6,
        Ask::Upgrade { .. } => 7,
        Ask::Pop { .. } => 4,
        Ask::Receive(_) => 9,
    });
    out.put_u64(waiter.ticket);
    out.put_u64(waiter.wait.deadline.0);
    put_bytes(out, &waiter.wait.name);
    if level >= Level::LOCKS {
        out.put_u64(waiter.wait.since.0);
        put_bytes(out, &waiter.wait.note);
    }
    match waiter.wait.ask {
        Ask::Lock { claim, transaction } => {
            out.put_u8(claim.mode as u8);
            out.put_u32(claim.lease_ms);
            if transaction != Transaction::NONE || level >= Level::LOCKS {
                transaction.put(out);
            }
            if level >= Level::LOCKS {
                out.put_u32(claim.hold_min_ms);
                out.put_u32(claim.weight);
            }
        }
        Ask::Upgrade { transaction } => transaction.put(out),
        Ask::Pop { visibility_ms } => out.put_u32(visibility_ms),
        Ask::Receive(Want { visibility_ms, most, side, fill, is_ahead, is_overflow }) => {
            out.put_u32(visibility_ms);
            out.put_u16(most);
            out.put(&[side.number(), fill.number(), is_ahead.into(), is_overflow.into()]);
        }
    }
}

pub(super) fn put_outcome(out: &mut Vec<u8>, outcome: &Outcome) {
    match outcome {
        Outcome::Done { token } => {
            out.put_u8(0);
            out.put_u64(*token);
        }
        Outcome::Delivered { id, delivery } => {
            out.put_u8(1);
            out.put_u64(*id);
            out.put_u32(*delivery);
        }
        Outcome::Deliveries(rows) | Outcome::Receipts(rows) => {
            out.put_u8(if matches!(outcome, Outcome::Deliveries(_)) { 10 } else { 11 });
            put_count(out, rows.iter().len() * Receipt::BYTES);
            rows.iter().for_each(|row| row.write(out));
        }
        Outcome::Refused { code, detail } => {
            let detail = detail.as_ref().filter(|_| is_detail_written());
            out.put_u8(if detail.is_some() { 5 } else { 2 });
            out.put_u16(code.number());
            if let Some(detail) = detail {
                put_bytes(out, &kept(|out| detail.encode(out)));
            }
        }
    }
}

impl Transaction {
    /// Size of what names one.
    pub(in crate::machine) const BYTES: usize = 8 + 8;

    pub(in crate::machine) fn put(self, out: &mut Vec<u8>) {
        out.put_u64(self.id);
        out.put_u64(self.begun_ms);
    }

    pub(in crate::machine) fn read(from: &mut RowReader<'_>) -> Result<Transaction, Corrupt> {
        Ok(Transaction { id: from.u64()?, begun_ms: from.u64()? })
    }
}

/// A restored clock goes on from where it was.
fn goes_on_at(clock: Elapsed) -> Elapsed {
    if mutant::on(Mutant::ClockNotRestored) { Elapsed::ZERO } else { clock }
}

/// A restored counter goes on above all that was issued.
fn goes_on_above(issued: u64) -> u64 {
    if mutant::on(Mutant::FenceReuse) { issued / 2 } else { issued }
}

fn read_code(from: &mut RowReader<'_>) -> Result<Code, Corrupt> {
    Code::from_number(from.u16()?).ok_or(Corrupt::Malformed)
}

fn read_receipts(from: &mut RowReader<'_>) -> Result<Vec<Receipt>, Corrupt> {
    Receipt::each(from.bytes()?).collect::<Result<_, _>>().map_err(|_| Corrupt::Malformed)
}

fn read_want(from: &mut RowReader<'_>) -> Result<Want, Corrupt> {
    let (visibility_ms, most) = (from.u32()?, from.u16()?);
    let choices = Side::from_number(from.u8()?).zip(Fill::from_number(from.u8()?));
    let (side, fill) = choices.ok_or(Corrupt::Malformed)?;
    Ok(Want { visibility_ms, most, side, fill, is_ahead: from.row()?, is_overflow: from.row()? })
}

/// A call as a row says it.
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

fn read_call(from: &mut RowReader<'_>, session: u32, sequence: u64) -> Result<Call, Corrupt> {
    Ok(Call::Done(match from.u8()? {
        0 => Outcome::Done { token: from.u64()? },
        1 => Outcome::Delivered { id: from.u64()?, delivery: from.u32()? },
        2 => Outcome::refused(read_code(from)?),
        5 => {
            let (code, detail) = (read_code(from)?, Detail::decode(from.bytes()?));
            let detail = detail.map_err(|_| Corrupt::Malformed)?.ok_or(Corrupt::Malformed)?;
            Outcome::Refused { code, detail: Some(Box::new(detail.into_owned())) }
        }
        10 => Outcome::Deliveries(read_receipts(from)?[..].into()),
        11 => Outcome::Receipts(read_receipts(from)?[..].into()),
        what @ (3 | 4 | 6..=9) => {
            let (ticket, deadline) = (from.u64()?, from.time()?);
            let name = from.bytes()?.into();
            let (since, note) = match from.version > VERSION_TRANSACTIONS {
                true => (from.time()?, from.bytes()?),
                false => (Elapsed::ZERO, &[][..]),
            };
            let note = note.into();
            let ask = match what {
                4 => Ask::Pop { visibility_ms: from.u32()? },
                9 => Ask::Receive(read_want(from)?),
                7 => Ask::Upgrade { transaction: Transaction::read(from)? },
                _ => {
                    let mode = LockMode::from_number(from.u8()?).ok_or(Corrupt::Malformed)?;
                    let lease_ms = from.u32()?;
                    let none = || Ok(Transaction::NONE);
                    let transaction = if what == 3 { none() } else { Transaction::read(from) };
                    let transaction = transaction?;
                    let more = if what == 8 { (from.u32()?, from.u32()?) } else { (0, 0) };
                    let (hold_min_ms, weight) = more;
                    let claim = Claim { mode, lease_ms, hold_min_ms, weight };
                    Ask::Lock { claim, transaction }
                }
            };
            return Ok(Call::Waits {
                ticket,
                wait: Wait { session, sequence, deadline, ask, name, note, since, proxy: None },
            });
        }
        _ => return Err(Corrupt::Malformed),
    }))
}
