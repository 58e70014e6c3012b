//! The protocol logic of a gateway: a client that makes calls for callers who run no client, over
//! HTTP or any other protocol. Needs feature level 15.
//!
//! A gateway keeps no state that a caller needs later, so each request may go to a different
//! gateway:
//!
//! - The gateway sends every call in one of its own sessions, with ordinary sequence numbers that
//!   do not depend on a wall clock.
//! - Calls that wait use sessions with a short TTL
//!   ([`Core::use_wait_sessions`](super::Core::use_wait_sessions)), so they end soon after the
//!   gateway dies.
//! - Locks and deliveries belong to an *owner* in the shard, not to the gateway. The owner is the
//!   caller's session. For a caller without a session it is a *lease*, which the shard creates on
//!   demand and which expires like a session.
//! - The shard stores the caller's *idempotency key*, so it recognizes a retry that arrives through
//!   another gateway.
//!
//! [`Acquisition`] takes or converts a lock, [`Behalf`] rewrites queue and cache requests, and
//! [`undo`] decides what to release when a caller has disconnected.
//!
//! # Invariants
//! - The gateway releases a grant on its own initiative only if no caller can ever receive the
//!   grant's fencing token.
//! - The hold time reported to a caller counts the lease's TTL from when the acquire or renewal was
//!   sent, not from its reply.

mod acquisition;

pub use acquisition::{Acquisition, Granted, LockOrder, Progress, cancellation};

use super::SessionId;
use super::types::request::Reply;
use alloc::vec::Vec;
use wire::message::{
    CacheOnce, LockAcquireAs, LockAcquireFor, LockReleaseAs, LockRequest, QueueReceive,
    QueueReceiveAs, QueueRequest, QueueRows, QueueSettle, QueueSettleAs, ReleaseScope,
};
use wire::queues::{Envelope, Receipt, Row, Settlement};
use wire::{Call, Request};

/// An idempotency key as a shard sees it: a hash of the caller's key and its whole request.
pub type Fingerprint = [u8; 16];

/// The caller on whose behalf a gateway makes queue and cache requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Behalf {
    /// Received messages are held by this session or lease, which must already exist.
    Owner(SessionId),
    /// Received messages are held by this lease, which exists only while it holds messages.
    Lease(SessionId),
    /// A single cache write is applied only once for this idempotency key.
    Once(Fingerprint),
}

impl Behalf {
    /// Returns the request to send in place of `request`, or `None` if it needs no rewriting. If
    /// the new request embeds the original, the original is encoded into `scratch`.
    pub fn rewrite<'a>(
        self,
        request: &Request<'a>,
        scratch: &'a mut Vec<u8>,
    ) -> Option<Request<'a>> {
        let call = Call::NONE;
        let name = request.name()?;

        match self {
            Behalf::Owner(owner) | Behalf::Lease(owner) => {
                self.rewrite_for_owner(owner, name, request, scratch)
            }
            Behalf::Once(key) if request.facts().is_call => {
                let kind = request.facts().kind().0;
                Some(CacheOnce { call, key, kind, name, request: encoded(request, scratch) }.into())
            }
            // A request that changes no state needs no idempotency key.
            Behalf::Once(_) => None,
        }
    }

    /// Rewrites a request to the queue `name`, so that `owner` holds the messages instead of the
    /// gateway's session. Returns `None` unless the request receives or settles messages.
    fn rewrite_for_owner<'a>(
        self,
        owner: SessionId,
        name: &'a [u8],
        request: &Request<'a>,
        scratch: &'a mut Vec<u8>,
    ) -> Option<Request<'a>> {
        let call = Call::NONE;
        // This flag tells the shard that `owner` is a lease that exists only for its messages.
        let is_lease = u8::from(matches!(self, Behalf::Lease(_)));

        match request {
            // Make a waiting receive take no message (`most: 0`) and only report that one is ready.
            // Otherwise a wait left by a dead gateway could take a message and hide it from other
            // consumers.
            Request::Queue(QueueRequest::QueueReceive(receive)) if receive.wait_ms > 0 => {
                Some(QueueReceive { most: 0, ahead: 0, ..*receive }.into())
            }
            Request::Queue(QueueRequest::QueueReceive(_)) => {
                let request = encoded(request, scratch);
                Some(QueueReceiveAs { call, owner, leases: is_lease, name, request }.into())
            }
            Request::Queue(QueueRequest::QueueSettle(_)) => {
                let request = encoded(request, scratch);
                Some(QueueSettleAs { call, owner, leases: is_lease, name, request }.into())
            }
            _ => None,
        }
    }
}

/// Encodes `request` into `scratch`, and returns the bytes for another request to embed.
fn encoded<'a>(request: &Request<'_>, scratch: &'a mut Vec<u8>) -> &'a [u8] {
    scratch.clear();
    request.encode(scratch);
    scratch
}

/// Returns a retry of an acquire whose reply was lost with the gateway's session, so that the grant
/// can be [released](undo). Without an idempotency key, the caller cannot retry the acquire itself.
///
/// Returns `None` for a transaction of several locks, which may have held this lock before.
pub fn grant_lookup<'a>(request: &Request<'a>) -> Option<Request<'a>> {
    let Request::Lock(LockRequest::LockAcquireAs(original)) = *request else { return None };
    let acquire = LockAcquireFor::decode(original.request).ok()?;

    // With any key, the shard finds the grant by its transaction number, and does not count a
    // second acquire.
    let key = u128::from(acquire.transaction).to_be_bytes();
    let retry = LockAcquireAs { key, ttl_ms: 0, wait_ms: 0, ..original };
    (original.is_callers_key == 0 && acquire.begun_ms == 0).then(|| retry.into())
}

/// Undoes a `request` that succeeded after its caller had disconnected. Returns the request that
/// releases the lock or messages obtained, or `None` if there is nothing to release. The returned
/// request may borrow its body from `scratch`.
pub fn undo<'a>(
    request: &Request<'a>,
    reply: &Reply<'_>,
    scratch: &'a mut Vec<u8>,
) -> Option<Request<'a>> {
    let call = Call::NONE;
    match (*request, *reply) {
        (Request::Lock(LockRequest::LockAcquireAs(acquire)), Reply::Done { token: fence, .. }) => {
            let LockAcquireAs { owner, is_callers_key, name, .. } = acquire;

            // Keep the grant if the caller gave an idempotency key. The caller may have retried
            // through another gateway, received this same grant, and be using the lock now.
            let is_released = is_callers_key == 0;
            let scope = ReleaseScope::Acquire;
            is_released.then(|| {
                LockReleaseAs { call, owner, fence, scope, stores: 0, name, value: &[] }.into()
            })
        }
        (
            Request::Queue(QueueRequest::QueueReceiveAs(receive)),
            Reply::Queue(QueueRows { rows, .. }),
        ) if !rows.is_empty() => {
            let QueueReceiveAs { owner, leases, name, .. } = receive;
            // Give all received messages back to the queue.
            let mut receipts = Vec::new();
            for Envelope { label, .. } in Envelope::each(rows).flatten() {
                Receipt { id: label.id, number: label.delivery }.write(&mut receipts);
            }

            scratch.clear();
            QueueSettle { call, time_ms: 0, how: Settlement::GiveBack, name, receipts: &receipts }
                .encode(scratch);
            Some(QueueSettleAs { call, owner, leases, name, request: scratch }.into())
        }
        _ => None,
    }
}
