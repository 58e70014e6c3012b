//! The properties of each request kind ([`Facts`]), and the validation that needs no server state.

use super::description::{Message, Value};
use super::layout::Field;
use crate::bytes::put_u64_at;
use crate::code::Code;
use crate::error::WireError;
use crate::header::Kind;
use crate::limits::{NAME_BYTES_MAX, VALUE_BYTES_MAX, WINDOW_REPLIES_MAX, WINDOW_WAITS_MAX};
use alloc::vec::Vec;

/// The category of a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Family {
    /// Requests about the connection itself, or about the topology.
    Connection,
    /// A session in one shard.
    Session,
    /// Locks.
    Lock,
    /// Queues.
    Queue,
    /// Cache entries.
    Cache,
    /// Cluster administration: nodes, leaders and backups.
    Admin,
}

impl Family {
    /// All families, in declaration order.
    pub const ALL: [Family; 6] = [
        Family::Connection,
        Family::Session,
        Family::Lock,
        Family::Queue,
        Family::Cache,
        Family::Admin,
    ];

    /// Returns the family's index in [`Family::ALL`].
    pub const fn index(self) -> usize {
        self as usize
    }

    /// Returns a short, stable name for use in metrics.
    pub const fn slug(self) -> &'static str {
        match self {
            Family::Connection => "connection",
            Family::Session => "session",
            Family::Lock => "lock",
            Family::Queue => "queue",
            Family::Cache => "cache",
            Family::Admin => "admin",
        }
    }
}

/// The static properties of a request kind.
pub struct Facts {
    /// The declaration of the request's message.
    pub message: &'static Message,
    /// The request's category.
    pub family: Family,
    /// The feature level that introduced the request.
    pub level: u32,
    /// A verb phrase for the request, such as "acquire lock". A request is displayed as this
    /// phrase, followed by its lock name, queue name or cache key.
    pub phrase: &'static str,
    /// True if the request is a call: it carries a session and a sequence number, and is applied
    /// only once.
    pub is_call: bool,
    /// True if the request is read-only.
    pub reads: bool,
    /// True if the reply grants something that the client must return, such as a lock or a
    /// delivery.
    pub grants: bool,
    /// True if the request may wait for a long time, or other requests may wait for it. Such
    /// requests have their own limit of unanswered frames per connection, apart from the limit for
    /// ordinary requests. They may also use a separate range of sequence numbers: see
    /// [`Call::WAIT_WINDOW_START`].
    pub apart: bool,
    /// True if the request gives back a resource, such as a lock or a delivery. Such requests have
    /// reserved capacity, so they are admitted when others are not.
    pub gives_back: bool,
    /// The message kind of a successful reply.
    pub answer: Kind,
}

impl Facts {
    /// Returns the default properties of a request whose successful reply has the kind `answer`.
    pub(crate) const fn of(message: &'static Message, answer: Kind) -> Facts {
        Facts {
            message,
            family: Family::Connection,
            level: 1,
            phrase: "",
            is_call: false,
            reads: false,
            grants: false,
            apart: false,
            gives_back: false,
            answer,
        }
    }

    /// Returns the request's message kind.
    pub const fn kind(&self) -> Kind {
        self.message.kind
    }
}

/// The identity of a call. A shard uses it to apply the call only once, however often the call is
/// retried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Call {
    /// The client's session id.
    pub session: [u8; 16],
    /// The call's sequence number within its session and shard, starting at 1.
    pub sequence: u64,
    /// The sequence number below which all calls have been answered.
    pub answered_below: u64,
}

impl Call {
    /// The first sequence number of the wait window: a separate range of numbers for calls that may
    /// wait for a long time.
    ///
    /// An ordinary call's `sequence` must be less than `answered_below + WINDOW_REPLIES_MAX`. A
    /// long wait among those calls would keep `answered_below` from advancing, and eventually block
    /// the session's other calls to the shard. The wait window avoids that by having its own
    /// `answered_below`.
    pub const WAIT_WINDOW_START: u64 = 1 << 63;

    /// The placeholder call identity in a request body that has not been sent yet.
    pub const NONE: Call = Call { session: [0; 16], sequence: 0, answered_below: 0 };

    /// Writes this session id and these sequence numbers into the encoded request `body`. They are
    /// the first fields of the fixed-size part at the end of the body.
    ///
    /// # Panics
    /// If the body is shorter than its kind's fixed part, or the kind is not a call.
    #[inline]
    pub fn stamp(&self, facts: &Facts, body: &mut [u8]) {
        assert!(facts.is_call, "only a call is numbered");
        let at = body.len().checked_sub(facts.message.fixed).expect("a body has its fixed part");
        body[at..at + 16].copy_from_slice(&self.session);
        put_u64_at(body, at + 16, self.sequence);
        put_u64_at(body, at + 24, self.answered_below);
    }

    /// The name, type, constraint and description of each field, for the protocol reference.
    pub(crate) const FIELDS: [(&'static str, &'static str, &'static str, &'static str); 3] = [
        ("session", "id", "not all zero", "The session of the call."),
        ("sequence", "u64", "not 0", "The number of this call in its shard."),
        (
            "answered_below",
            "u64",
            "at most `sequence`",
            "Every call with a lower sequence number has been answered.",
        ),
    ];

    /// Validates the call's identity.
    ///
    /// # Errors
    /// [`Code::BadMessage`] if the session id or `sequence` is 0, or `answered_below` exceeds
    /// `sequence`. [`Code::Busy`] if `sequence` is beyond the window of replies that a shard
    /// remembers.
    #[inline(always)]
    pub fn validate(&self) -> Result<(), Code> {
        validate_session(self.session)?;
        if self.sequence == 0 || self.answered_below > self.sequence {
            return Err(Code::BadMessage);
        }

        let (first, room) = match Call::is_in_wait_window(self.sequence) {
            false => (1, WINDOW_REPLIES_MAX),
            true => (Call::WAIT_WINDOW_START, WINDOW_WAITS_MAX),
        };
        if self.sequence - self.answered_below.max(first) >= room {
            return Err(Code::Busy);
        }
        Ok(())
    }

    /// Returns whether a sequence number is in the wait window, the separate range for calls that
    /// may wait.
    #[inline]
    pub const fn is_in_wait_window(sequence: u64) -> bool {
        sequence >= Call::WAIT_WINDOW_START
    }

    /// Checks that the call's sequence number is in a range that this kind of request may use.
    ///
    /// # Errors
    /// [`Code::BadMessage`] if the number is reserved for long waits (from `WAIT_WINDOW_START` on),
    /// but `facts.apart` is false.
    #[inline]
    pub(crate) fn validate_number(&self, facts: &Facts) -> Result<(), Code> {
        validate_range(facts.apart || !Call::is_in_wait_window(self.sequence))
    }
}

impl<'a> Field<'a> for Call {
    const FIXED: usize = 32;
    fn write_out(&self, _: usize, _: &mut Vec<u8>) -> usize {
        0
    }
    #[inline]
    fn write_fixed(&self, _: usize, _: usize, place: &mut [u8]) {
        place[..16].copy_from_slice(&self.session);
        put_u64_at(place, 16, self.sequence);
        put_u64_at(place, 24, self.answered_below);
    }
    #[inline]
    fn read(body: &'a [u8], pos: usize) -> Result<Self, WireError> {
        Ok(Call {
            session: <[u8; 16]>::read(body, pos)?,
            sequence: u64::read(body, pos + 16)?,
            answered_below: u64::read(body, pos + 24)?,
        })
    }
    fn show(&self, _: &'static str, each: &mut dyn FnMut(&'static str, Value<'_>)) {
        self.session.show("session", each);
        self.sequence.show("sequence", each);
        self.answered_below.show("answered_below", each);
    }
}

/// The parts of a request that routing needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Route<'a> {
    /// The name that selects the shard, if the request has one.
    pub name: Option<&'a [u8]>,
    /// The call's identity, if the request is a call.
    pub call: Option<Call>,
    /// The lowest feature level that supports the request's kind and the values of all its fields.
    pub level: u32,
}

/// A source of field values for generated requests, such as a simulated client, a fuzzer or a test.
pub trait Draw<'a> {
    /// Returns a call identity.
    fn call(&mut self) -> Call;
    /// Returns a number from `min` to `max`, inclusive. For an enumeration, the number is an index
    /// into the allowed values.
    fn number(&mut self, field: &'static str, min: u64, max: u64) -> u64;
    /// Returns a 16-byte id.
    fn id(&mut self, field: &'static str) -> [u8; 16];
    /// Returns a name, a value or another byte string.
    fn bytes(&mut self, field: &'static str) -> &'a [u8];
}

/// Returns an example id: 16 bytes that count up from `first`.
pub(crate) const fn id(first: u8) -> [u8; 16] {
    let mut bytes = [0; 16];
    let mut at = 0;
    while at < bytes.len() {
        bytes[at] = first.wrapping_add(at as u8);
        at += 1;
    }
    bytes
}

/// Returns an example call identity.
pub(crate) const fn call(sequence: u64, answered_below: u64) -> Call {
    Call { session: id(0x40), sequence, answered_below }
}

#[inline]
pub(crate) fn validate_session(id: [u8; 16]) -> Result<(), Code> {
    if id == [0; 16] { Err(Code::BadMessage) } else { Ok(()) }
}

#[inline]
pub(crate) fn validate_name(name: &[u8]) -> Result<(), Code> {
    match name.len() {
        0 => Err(Code::BadMessage),
        1..=NAME_BYTES_MAX => Ok(()),
        _ => Err(Code::TooLarge),
    }
}

#[inline]
pub(crate) fn validate_value(value: &[u8]) -> Result<(), Code> {
    if value.len() > VALUE_BYTES_MAX { Err(Code::TooLarge) } else { Ok(()) }
}

#[inline]
pub(crate) fn validate_length(is_within: bool) -> Result<(), Code> {
    if is_within { Ok(()) } else { Err(Code::TooLarge) }
}

#[inline]
pub(crate) fn validate_range(is_within: bool) -> Result<(), Code> {
    if is_within { Ok(()) } else { Err(Code::BadMessage) }
}

/// Returns the highest of the feature levels, and at least 1.
#[inline]
pub(crate) fn highest(levels: &[u32]) -> u32 {
    levels.iter().copied().fold(1, u32::max)
}
