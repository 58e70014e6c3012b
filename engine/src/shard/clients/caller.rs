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
    /// Whether that is the credit of requests that may wait for long.
    pub apart: bool,
    /// The request's kind.
    pub kind: Kind,
    /// When it came.
    pub since: Time,
    /// The request's progress, for the timing of slow and traced requests.
    pub course: Course,
}

impl Caller {
    /// One that has taken no credit, and whose answer is in no metric.
    pub fn of(conn: ConnId, request: u64) -> Caller {
        let (kind, since, course) = (Kind(u16::MAX), Time::ZERO, Course::Untimed);
        Caller { conn, request, bytes: 0, apart: false, kind, since, course }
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
