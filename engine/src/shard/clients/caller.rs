//! The sender of a request, and the name of a call.

use super::timings::Course;
use crate::ids::{ConnId, SessionId};
use crate::time::Time;
use wire::Kind;

/// Where an answer goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caller {
    /// The connection that asked.
    pub conn: ConnId,
    /// The request's id.
    pub request: u64,
    /// The request's frame, in bytes: what its answer gives back of the connection's credit.
    pub bytes: u32,
    /// The flags that its reply depends on.
    pub marks: Marks,
    /// The request's kind.
    pub kind: Kind,
    /// When it came.
    pub since: Time,
    /// The request's progress, for the timing of slow and traced requests.
    pub course: Course,
}

/// The flags of a request that its answer depends on. They share a byte, so that a [`Caller`] stays at 32 bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Marks(u8);

impl Marks {
    /// No flag.
    pub const NONE: Marks = Marks(0);
    /// It took the credit of requests that may wait for long.
    pub const APART: Marks = Marks(1);
    /// The size of its reply counts towards its principal's quota.
    pub const METERED: Marks = Marks(2);
    /// Its outcome goes to the audit log.
    pub const AUDITED: Marks = Marks(4);
    /// Either of the last two.
    pub const OBSERVED: Marks = Marks(Marks::METERED.0 | Marks::AUDITED.0);
}

impl Caller {
    /// Whether it has one of these flags.
    #[inline]
    pub fn has(&self, marks: Marks) -> bool {
        self.marks.0 & marks.0 != 0
    }

    /// The same with these flags too.
    #[inline]
    #[must_use]
    pub fn with(self, marks: Marks) -> Caller {
        Caller { marks: Marks(self.marks.0 | marks.0), ..self }
    }

    /// One that has taken no credit, and whose answer is in no metric.
    pub fn of(conn: ConnId, request: u64) -> Caller {
        let (kind, since, course) = (Kind(u16::MAX), Time::ZERO, Course::Untimed);
        Caller { conn, request, bytes: 0, marks: Marks::NONE, kind, since, course }
    }
}

/// A call's name within its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CallId {
    /// The session.
    pub session: SessionId,
    /// The call's number.
    pub sequence: u64,
}
