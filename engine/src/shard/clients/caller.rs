//! The sender of a request, and the id of a call.

use super::timings::TimingState;
use crate::ids::{ConnId, SessionId};
use crate::time::Time;
use wire::Kind;

/// The destination of a reply, with the details of the request that the reply needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caller {
    /// The connection that asked.
    pub conn: ConnId,
    /// The request's id.
    pub request: u64,
    /// The size of the request's frame, in bytes. The reply returns this much credit to the connection.
    pub bytes: u32,
    /// The flags that its reply depends on.
    pub flags: CallerFlags,
    /// The request's kind.
    pub kind: Kind,
    /// The request's arrival time.
    pub since: Time,
    /// The request's progress, for the timing of slow and traced requests.
    pub timing_state: TimingState,
}

/// The flags of a request that its answer depends on. They share a byte, so that a [`Caller`] stays at 32 bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CallerFlags(u8);

impl CallerFlags {
    /// No flag.
    pub const NONE: CallerFlags = CallerFlags(0);
    /// The request uses the separate credit for requests that may wait for long.
    pub const LONG_WAIT: CallerFlags = CallerFlags(1);
    /// The size of its reply counts towards its principal's quota.
    pub const METERED: CallerFlags = CallerFlags(2);
    /// Its outcome goes to the audit log.
    pub const AUDITED: CallerFlags = CallerFlags(4);
    /// Metered or audited.
    pub const OBSERVED: CallerFlags = CallerFlags(CallerFlags::METERED.0 | CallerFlags::AUDITED.0);
}

impl Caller {
    /// Whether it has one of these flags.
    #[inline]
    pub fn has(&self, flags: CallerFlags) -> bool {
        self.flags.0 & flags.0 != 0
    }

    /// Returns this caller with these flags added.
    #[inline]
    #[must_use]
    pub fn with(self, flags: CallerFlags) -> Caller {
        Caller { flags: CallerFlags(self.flags.0 | flags.0), ..self }
    }

    /// A caller that has taken no credit, and whose reply counts in no metric.
    pub fn of(conn: ConnId, request: u64) -> Caller {
        let (kind, since, timing_state) = (Kind(u16::MAX), Time::ZERO, TimingState::Untimed);
        Caller { conn, request, bytes: 0, flags: CallerFlags::NONE, kind, since, timing_state }
    }
}

/// Identifies a call within its shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CallId {
    /// The session.
    pub session: SessionId,
    /// The call's number.
    pub sequence: u64,
}
