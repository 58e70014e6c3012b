//! Types that identify a request's sender and a call.

use super::timings::TimingState;
use crate::ids::{ConnId, SessionId};
use crate::time::Time;
use wire::Kind;

/// The connection to reply to, and the request details that are needed to send the reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caller {
    /// The connection on which the request arrived.
    pub conn: ConnId,
    /// The request's id.
    pub request: u64,
    /// The size of the request's frame, in bytes. The connection regains this much flow-control
    /// credit when the reply is sent.
    pub bytes: u32,
    /// Flags that affect how the reply is accounted for.
    pub flags: CallerFlags,
    /// The request's kind.
    pub kind: Kind,
    /// The request's arrival time.
    pub since: Time,
    /// The request's progress, for the timing of slow and traced requests.
    pub timing_state: TimingState,
}

/// Per-request flags that are needed when the reply is sent. They share a byte, so that a
/// [`Caller`] stays at 32 bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CallerFlags(u8);

impl CallerFlags {
    /// No flag.
    pub const NONE: CallerFlags = CallerFlags(0);
    /// The request counts against the separate flow control credit for long-waiting requests.
    pub const LONG_WAIT: CallerFlags = CallerFlags(1);
    /// The size of the reply counts towards the principal's quota.
    pub const METERED: CallerFlags = CallerFlags(2);
    /// The request's outcome goes to the audit log.
    pub const AUDITED: CallerFlags = CallerFlags(4);
    /// The request's charge is refunded if the reply asks for a retry.
    pub const REFUNDABLE: CallerFlags = CallerFlags(8);
    /// The request was charged to its principal's reserve, and so counted as no ordinary request.
    pub const RESERVED: CallerFlags = CallerFlags(16);
    /// The request counted as several requests, and its connection has recorded their number.
    pub const LISTED: CallerFlags = CallerFlags(32);
    /// The request repeats an applied call, so its reply is charged as a retry.
    pub const REPEATED: CallerFlags = CallerFlags(64);
    /// A mask that matches the requests whose reply is metered or audited, or may cause a refund.
    pub const OBSERVED: CallerFlags =
        CallerFlags::METERED.and(CallerFlags::AUDITED).and(CallerFlags::REFUNDABLE);

    /// Returns the union of both sets of flags.
    #[inline]
    #[must_use]
    pub const fn and(self, other: CallerFlags) -> CallerFlags {
        CallerFlags(self.0 | other.0)
    }
}

impl Caller {
    /// True if any of `flags` is set.
    #[inline]
    pub fn has(&self, flags: CallerFlags) -> bool {
        self.flags.0 & flags.0 != 0
    }

    /// Returns this caller with these flags added.
    #[inline]
    #[must_use]
    pub fn with(self, flags: CallerFlags) -> Caller {
        Caller { flags: self.flags.and(flags), ..self }
    }

    /// Returns this caller with these flags removed.
    #[must_use]
    pub fn without(self, flags: CallerFlags) -> Caller {
        Caller { flags: CallerFlags(self.flags.0 & !flags.0), ..self }
    }

    /// Creates a caller that holds no flow control credit, and whose reply is excluded from
    /// metrics.
    pub fn of(conn: ConnId, request: u64) -> Caller {
        Caller {
            conn,
            request,
            bytes: 0,
            flags: CallerFlags::NONE,
            kind: Kind(u16::MAX),
            since: Time::ZERO,
            timing_state: TimingState::Untimed,
        }
    }
}

/// Identifies a call within its shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CallId {
    /// The session.
    pub session: SessionId,
    /// The call's sequence number within the session.
    pub sequence: u64,
}
