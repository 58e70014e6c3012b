//! The form in which a server handles a request. It is internal to Tercet, and may change in any
//! release.
//!
//! The protocol has several kinds of request for one operation, because a released kind never
//! changes. Other kinds are *envelopes*, which enclose a request and add an owner, a guard or an
//! idempotency key. `decode.rs` turns each kind into one [`Command`]: an [`Op`] in its most general
//! form, and an optional [`Envelope`]. Permissions, quotas, invalidation and the state machine see
//! only that.
//!
//! # Invariants
//!
//! - An envelope's operation is one that the envelope may enclose, or else [`Op::Invalid`].
//! - A mistake in an enclosed request is not an error of decoding. It is a *flaw* of the command,
//!   with which the state machine refuses the call. Its outcome is replicated, so the codes and
//!   their order must not change.

mod decode;
mod envelopes;
mod footprint;
mod operations;
#[cfg(test)]
mod tests;

pub use footprint::{Footprint, Keys};
pub use operations::*;

use crate::{Call, Code};

/// A decoded request, which borrows the request's bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Command<'a> {
    /// The identity of the call, if the request is one.
    pub call: Option<Call>,
    /// The name that selects the shard, if the request has one.
    pub name: Option<&'a [u8]>,
    /// The lowest feature level that supports the request's kind and the values of its fields.
    pub level: u32,
    /// The conditions under which the operation runs, if there are any.
    pub envelope: Option<Envelope<'a>>,
    /// The operation.
    pub op: Op<'a>,
}

/// The conditions under which an operation runs. They are checked in the order of these fields.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Envelope<'a> {
    /// The error with which the command is refused before anything else happens.
    pub flaw: Option<Code>,
    /// The session or lease on whose behalf a gateway calls.
    pub owner: Option<Owner>,
    /// The idempotency key, which makes a retry through another gateway safe.
    pub key: Option<[u8; 16]>,
    /// The lock that must be held.
    pub guard: Option<Guard<'a>>,
}

/// A session or lease that holds the grants and deliveries of another session's call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner {
    /// The id of the session or lease.
    pub id: [u8; 16],
    /// The TTL of the lease to create if the owner does not exist, in milliseconds; 0 = create
    /// none.
    pub lease_ms: u32,
    /// The time for which a waiter keeps its place after the call has ended, in milliseconds.
    pub keep_ms: u32,
    /// True if the gateway's caller chose the idempotency key, and may retry at another gateway.
    pub has_callers_key: bool,
}

/// A lock that must be held exclusively for a write to be applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Guard<'a> {
    /// The lock's name.
    pub lock: &'a [u8],
    /// The fencing token of the grant.
    pub fence: u64,
    /// The feature level that introduced the kind of the guarded write.
    pub level: u32,
    /// The error with which the write is refused before the lock is checked.
    pub flaw: Option<Code>,
}

impl<'a> Command<'a> {
    /// The session or lease on whose behalf the call is made.
    #[inline]
    pub fn owner(&self) -> Option<&Owner> {
        self.envelope.as_ref()?.owner.as_ref()
    }

    /// The idempotency key.
    #[inline]
    pub fn key(&self) -> Option<[u8; 16]> {
        self.envelope.as_ref()?.key
    }

    /// The lock that guards the write.
    #[inline]
    pub fn guard(&self) -> Option<&Guard<'a>> {
        self.envelope.as_ref()?.guard.as_ref()
    }

    /// Passes the operation to `each`, or each operation of a batch. Stops at the first error.
    ///
    /// # Errors
    /// The error that `each` returned.
    #[inline]
    pub fn try_each_op<E>(&self, mut each: impl FnMut(&Op<'a>) -> Result<(), E>) -> Result<(), E> {
        match &self.op {
            Op::Batch(batch) => batch.writes().try_for_each(|write| each(&write.op)),
            op => each(op),
        }
    }
}
