//! The rows of a [`LockPast`](crate::message::LockPast): the recent history of a shard's locks,
//! newest first.
//!
//! ```text
//! grant or wait:  ended_ms u64 | lasted_ms u64 | owner u64 | transaction u64 | number u64 | weight u32 | mode u8 | end u8 |
//!                 length u8 | note
//! activity:       grants u32 | waits u32 | waited_ms u64 | within_ms u64 | is_cut u8 | length u16 | name
//! deadlock:       ended_ms u64 | length u16 | detail
//! revocation:     ended_ms u64 | fence u64 | owner u64 | by u64 | length u16 | name | length u8 | reason
//! ```
//!
//! `ended_ms` is the time since the event, and `end` is the number of an [`EndReason`] value.

use crate::bytes::{Put, Reader, Short};
use crate::choices::{HistoryReport, LockMode};
use crate::detail::Detail;
use crate::error::WireError;
use alloc::vec::Vec;

/// The reason why a grant or a wait ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum EndReason {
    /// The holder released the grant.
    Released = 1,
    /// The grant's lease expired.
    Lapsed = 2,
    /// The holder's session ended.
    Orphaned = 3,
    /// The grant was revoked.
    Taken = 4,
    /// The shared grant was upgraded to an exclusive one, with a new fencing token.
    Upgraded = 5,
    /// The holder resumed the grant in another session.
    Resumed = 6,
    /// The holder handed the lock over to a chosen waiter.
    HandedOver = 7,
    /// The waiter was granted the lock.
    Granted = 8,
    /// The wait timed out.
    TimedOut = 9,
    /// The client cancelled the wait.
    GivenUp = 10,
    /// The waiter's session ended.
    LeftLine = 11,
    /// The wait was rejected to break a deadlock.
    Deadlocked = 12,
    /// The wait was rejected for another reason.
    Refused = 13,
    /// A reason that was added in a later release, and is unknown to this one.
    Other = 255,
}

impl EndReason {
    /// All known reasons, ordered by their numbers, which start at 1.
    pub const ALL: [EndReason; 13] = [
        EndReason::Released,
        EndReason::Lapsed,
        EndReason::Orphaned,
        EndReason::Taken,
        EndReason::Upgraded,
        EndReason::Resumed,
        EndReason::HandedOver,
        EndReason::Granted,
        EndReason::TimedOut,
        EndReason::GivenUp,
        EndReason::LeftLine,
        EndReason::Deadlocked,
        EndReason::Refused,
    ];

    /// Returns the reason with this wire number, or `Other` if it is unknown.
    pub fn from_number(number: u8) -> EndReason {
        EndReason::ALL.into_iter().find(|end| end.number() == number).unwrap_or(EndReason::Other)
    }

    /// Returns the number that encodes this reason on the wire.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// Returns whether this reason ends a wait rather than a grant.
    pub fn is_of_wait(self) -> bool {
        self.number() >= EndReason::Granted.number()
    }
}

/// A finished grant or wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GrantOrWait<'a> {
    /// The time since the grant or wait ended, in milliseconds.
    pub ended_ms: u64,
    /// The duration of the grant or wait, in milliseconds; 0 = unknown.
    pub lasted_ms: u64,
    /// The owner number of the session: see [`owner`](crate::detail::owner).
    pub owner: u64,
    /// The transaction's number within the session; 0 = the session itself.
    pub transaction: u64,
    /// A grant's fencing token, or a waiter's ticket, which increases in arrival order.
    pub number: u64,
    /// The number of semaphore permits held or requested; 0 = the lock is not a semaphore.
    pub weight: u32,
    /// The mode held or requested.
    pub mode: LockMode,
    /// The reason why the grant or wait ended.
    pub end: EndReason,
    /// The client's descriptive note, possibly truncated.
    pub note: &'a [u8],
}

/// The recent activity of a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Activity<'a> {
    /// The number of grants that ended.
    pub grants: u32,
    /// The number of waits that ended.
    pub waits: u32,
    /// The total duration of the waits that ended, in milliseconds.
    pub waited_ms: u64,
    /// The length of the period that these counts cover, up to now, in milliseconds.
    pub within_ms: u64,
    /// The truncation flag: 1 = `name` is only a prefix of the lock's name.
    pub is_cut: u8,
    /// The lock's name.
    pub name: &'a [u8],
}

/// A deadlock that was broken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deadlock<'a> {
    /// The time since the deadlock was broken, in milliseconds.
    pub ended_ms: u64,
    /// The deadlock cycle. Its first member is the transaction that was rejected.
    pub circle: Detail<'a>,
}

/// A revoked grant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Revocation<'a> {
    /// The time since the revocation, in milliseconds.
    pub ended_ms: u64,
    /// The grant's fencing token.
    pub fence: u64,
    /// The owner number of the session that lost the grant.
    pub owner: u64,
    /// The owner number of the session that revoked the grant.
    pub by: u64,
    /// The lock's name.
    pub name: &'a [u8],
    /// The reason given for the revocation.
    pub reason: &'a [u8],
}

impl<'a> GrantOrWait<'a> {
    /// Appends the encoded row to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(self.ended_ms);
        out.put_u64(self.lasted_ms);
        out.put_u64(self.owner);
        out.put_u64(self.transaction);
        out.put_u64(self.number);
        out.put_u32(self.weight);
        out.put_u8(self.mode.number());
        out.put_u8(self.end.number());
        put_short(out, self.note);
    }

    fn read(from: &mut Reader<'a>) -> Result<GrantOrWait<'a>, WireError> {
        let ended_ms = from.u64()?;
        let lasted_ms = from.u64()?;
        let owner = from.u64()?;
        let transaction = from.u64()?;
        let number = from.u64()?;
        let weight = from.u32()?;
        let mode = LockMode::from_number(from.u8()?).ok_or(WireError::Malformed)?;
        let end = EndReason::from_number(from.u8()?);
        let note = take_short(from)?;
        Ok(GrantOrWait { ended_ms, lasted_ms, owner, transaction, number, weight, mode, end, note })
    }
}

impl<'a> Activity<'a> {
    /// Appends the encoded row to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u32(self.grants);
        out.put_u32(self.waits);
        out.put_u64(self.waited_ms);
        out.put_u64(self.within_ms);
        out.put_u8(self.is_cut);
        put_long(out, self.name);
    }

    fn read(from: &mut Reader<'a>) -> Result<Activity<'a>, WireError> {
        let grants = from.u32()?;
        let waits = from.u32()?;
        let waited_ms = from.u64()?;
        let within_ms = from.u64()?;
        let is_cut = from.u8()?;
        let name = take_long(from)?;
        Ok(Activity { grants, waits, waited_ms, within_ms, is_cut, name })
    }
}

impl<'a> Deadlock<'a> {
    /// Appends the encoded row to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let mut cycle = Vec::new();
        self.circle.encode(&mut cycle);
        out.put_u64(self.ended_ms);
        put_long(out, &cycle);
    }

    fn read(from: &mut Reader<'a>) -> Result<Deadlock<'a>, WireError> {
        let ended_ms = from.u64()?;
        let cycle = Detail::decode(take_long(from)?)?;
        Ok(Deadlock { ended_ms, circle: cycle.ok_or(WireError::Malformed)? })
    }
}

impl<'a> Revocation<'a> {
    /// Appends the encoded row to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(self.ended_ms);
        out.put_u64(self.fence);
        out.put_u64(self.owner);
        out.put_u64(self.by);
        put_long(out, self.name);
        put_short(out, self.reason);
    }

    fn read(from: &mut Reader<'a>) -> Result<Revocation<'a>, WireError> {
        let ended_ms = from.u64()?;
        let fence = from.u64()?;
        let owner = from.u64()?;
        let by = from.u64()?;
        let name = take_long(from)?;
        let reason = take_short(from)?;
        Ok(Revocation { ended_ms, fence, owner, by, name, reason })
    }
}

/// The decoded rows of a lock history reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Rows<'a> {
    /// The history of one lock.
    Stays(Vec<GrantOrWait<'a>>),
    /// The busiest locks.
    Busy(Vec<Activity<'a>>),
    /// Deadlocks that were broken.
    Broken(Vec<Deadlock<'a>>),
    /// Grants that were revoked.
    Forced(Vec<Revocation<'a>>),
}

impl<'a> Rows<'a> {
    /// Decodes the rows of the given report.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the bytes are not valid rows.
    pub fn read(report: HistoryReport, rows: &'a [u8]) -> Result<Rows<'a>, WireError> {
        Ok(match report {
            HistoryReport::Lock => Rows::Stays(all(rows, GrantOrWait::read)?),
            HistoryReport::Busiest => Rows::Busy(all(rows, Activity::read)?),
            HistoryReport::Deadlocks => Rows::Broken(all(rows, Deadlock::read)?),
            HistoryReport::Taken => Rows::Forced(all(rows, Revocation::read)?),
        })
    }

    /// Returns the number of rows.
    pub fn len(&self) -> usize {
        match self {
            Rows::Stays(rows) => rows.len(),
            Rows::Busy(rows) => rows.len(),
            Rows::Broken(rows) => rows.len(),
            Rows::Forced(rows) => rows.len(),
        }
    }

    /// Returns whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

fn all<'a, T>(
    rows: &'a [u8],
    read: impl Fn(&mut Reader<'a>) -> Result<T, WireError>,
) -> Result<Vec<T>, WireError> {
    let mut from = Reader::new(rows);
    let mut all = Vec::new();
    while !from.is_empty() {
        all.push(read(&mut from)?);
    }
    Ok(all)
}

fn put_short(out: &mut Vec<u8>, text: &[u8]) {
    out.put_u8(u8::try_from(text.len()).expect("a note is short"));
    out.put(text);
}

fn take_short<'a>(from: &mut Reader<'a>) -> Result<&'a [u8], Short> {
    let length = from.u8()?;
    from.take(length.into())
}

fn put_long(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u16(u16::try_from(bytes.len()).expect("names and details have their limits"));
    out.put(bytes);
}

fn take_long<'a>(from: &mut Reader<'a>) -> Result<&'a [u8], Short> {
    let length = from.u16()?;
    from.take(length.into())
}

/// The encoded row of an example grant.
pub(crate) fn example() -> Vec<u8> {
    let mut out = Vec::new();
    let stay = GrantOrWait {
        ended_ms: 2_500,
        lasted_ms: 61_000,
        owner: 0x0123_4567_89ab_cdef,
        transaction: 12,
        number: 77,
        weight: 0,
        mode: LockMode::Exclusive,
        end: EndReason::Released,
        note: b"web-3 4711 nightly",
    };
    stay.write(&mut out);
    out
}
