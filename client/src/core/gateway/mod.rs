//! The decisions of a gateway: a client that makes calls for callers who run no client, over HTTP or any other protocol.
//!
//! A gateway keeps nothing that a caller needs later, so each request may go to a different one. It needs feature level 15.
//!
//! - It sends every *call* in a session of its own, with ordinary sequence numbers. No wall clock orders anything. Waits go into
//!   short sessions ([`Core::use_wait_sessions`](super::Core::use_wait_sessions)), and so end soon after the gateway does.
//! - Locks and deliveries belong to an *owner* in the shard: the caller's session, or a lease.
//! - A caller's *idempotency key* is kept by the shard.
//!
//! [`Acquisition`] takes or converts a lock, [`Behalf`] rewrites queue and cache requests, and [`undo`] decides what to give back
//! when a caller has hung up.
//!
//! # Invariants
//! - A grant is released without its token only if no caller can ever get that token.
//! - The hold time that a caller is told counts from before the renewal that backs it.

mod acquisition;

pub use acquisition::{Acquisition, Granted, LockOrder, Progress, cancellation};

use super::SessionId;
use super::types::request::Reply;
use alloc::vec::Vec;
use wire::message::{
    CacheOnce, LockAcquireAs, LockReleaseAs, LockRequest, QueueReceive, QueueReceiveAs,
    QueueRequest, QueueRows, QueueSettle, QueueSettleAs, ReleaseScope,
};
use wire::queues::{Envelope, Receipt, Row, Settlement};
use wire::{Call, Request};

/// An idempotency key as a shard sees it: a hash of the caller's key and its whole request.
pub type Fingerprint = [u8; 16];

/// The party for which a gateway makes queue and cache requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Behalf {
    /// Deliveries belong to this session or lease, which must exist.
    Owner(SessionId),
    /// Deliveries belong to this lease, which exists while it has any.
    Lease(SessionId),
    /// A single cache write is applied once under this key.
    Once(Fingerprint),
}

impl Behalf {
    /// Returns the request to send in place of `request`, if that differs. `scratch` holds the enclosed body.
    pub fn rewrite<'a>(
        self,
        request: &Request<'a>,
        scratch: &'a mut Vec<u8>,
    ) -> Option<Request<'a>> {
        let (call, name) = (Call::NONE, request.name()?);
        let leases = u8::from(matches!(self, Behalf::Lease(_)));
        let enclose = |scratch: &'a mut Vec<u8>| -> &'a [u8] {
            scratch.clear();
            request.encode(scratch);
            scratch
        };
        Some(match (self, request) {
            (Behalf::Once(key), _) if request.facts().is_call => {
                let kind = request.facts().kind().0;
                CacheOnce { call, key, kind, name, request: enclose(scratch) }.into()
            }
            (Behalf::Once(_), _) => return None,
            // A wait only reports that a message is ready. If it took one, a dead gateway's wait would hide that.
            (_, Request::Queue(QueueRequest::QueueReceive(it))) if it.wait_ms > 0 => {
                QueueReceive { most: 0, ahead: 0, ..*it }.into()
            }
            (
                Behalf::Owner(owner) | Behalf::Lease(owner),
                Request::Queue(QueueRequest::QueueReceive(_)),
            ) => QueueReceiveAs { call, owner, leases, name, request: enclose(scratch) }.into(),
            (
                Behalf::Owner(owner) | Behalf::Lease(owner),
                Request::Queue(QueueRequest::QueueSettle(_)),
            ) => QueueSettleAs { call, owner, leases, name, request: enclose(scratch) }.into(),
            _ => return None,
        })
    }
}

/// Returns the request that gives back what a gateway's request obtained after its caller had hung up, if anything is to be given back.
/// `scratch` holds the enclosed body.
pub fn undo<'a>(
    request: &Request<'a>,
    reply: &Reply<'_>,
    scratch: &'a mut Vec<u8>,
) -> Option<Request<'a>> {
    let call = Call::NONE;
    match (*request, *reply) {
        (Request::Lock(LockRequest::LockAcquireAs(it)), Reply::Done { token: fence, .. }) => {
            let LockAcquireAs { owner, is_callers_key, name, .. } = it;
            // With the caller's key, a retry through another gateway may already have this grant's token.
            let is_released = is_callers_key == 0;
            let scope = ReleaseScope::Acquire;
            is_released.then(|| {
                LockReleaseAs { call, owner, fence, scope, stores: 0, name, value: &[] }.into()
            })
        }
        (
            Request::Queue(QueueRequest::QueueReceiveAs(it)),
            Reply::Queue(QueueRows { rows, .. }),
        ) if !rows.is_empty() => {
            let (QueueReceiveAs { owner, leases, name, .. }, mut receipts) = (it, Vec::new());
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
