//! A request together with the recipient of its outcome, as the core stores it.

use super::op::Op;
use super::slot::SlotId;
use crate::core::{Reply, SessionId, ShardRequest, gateway};
use crate::runtime::trace;
use wire::message::{
    self, CacheRead, CallCancel, LockAcquireFor, LockConvert, LockRelease, LockRequest, LockResume,
    QueueNack, QueuePop, QueueReceive, QueueRequest, QueueRows, QueueSettle, SessionClose,
};
use wire::queues::{Envelope, Receipt, Row, Settlement};
use wire::request::Facts;
use wire::{Call, Request};

/// A request and the recipient of its outcome. The core stores it until the call ends.
#[derive(Clone)]
pub(crate) struct CallRequest {
    pub op: Op,
    pub to: Recipient,
    trace: [u8; 16],
}

impl CallRequest {
    /// Creates an application's request, which belongs to this thread's [trace](crate::traced).
    pub fn new(op: Op, to: Recipient) -> CallRequest {
        CallRequest { op, to, trace: trace::current() }
    }

    /// Creates one of the client's internal requests, which belongs to no trace.
    pub fn own(op: Op, to: Recipient) -> CallRequest {
        CallRequest { op, to, trace: [0; 16] }
    }
}

/// The recipient of a call's outcome.
#[derive(Clone, Copy)]
pub(crate) enum Recipient {
    /// The outcome is discarded.
    Nobody,
    Caller(SlotId),
    /// The outcome goes to the background task at index `task`, which chose `token` to identify the
    /// call.
    Task {
        task: u32,
        token: u64,
    },
}

impl From<Op> for CallRequest {
    /// Creates an internal request whose outcome is discarded.
    fn from(op: Op) -> CallRequest {
        CallRequest::own(op, Recipient::Nobody)
    }
}

impl ShardRequest for CallRequest {
    fn facts(&self) -> &'static Facts {
        self.op.facts()
    }

    fn is_for_any_replica(&self) -> bool {
        self.kind() == CacheRead::KIND
            && CacheRead::decode(&self.op.body).is_ok_and(|read| read.at_least > 0)
    }

    fn trace(&self) -> [u8; 16] {
        self.trace
    }

    fn awaits_level(&self) -> bool {
        self.op.awaits_level
    }

    fn is_owed(&self) -> bool {
        self.op.facts().is_call && self.op.gives_back()
    }

    fn name(&self) -> &[u8] {
        self.op.name()
    }

    fn wait_ms(&self) -> u32 {
        self.op.wait_ms
    }

    fn set_wait_ms(&mut self, to_ms: u32) {
        let mut request = self.op.request();
        request.set_wait_ms(to_ms);
        self.op = Op::new(request);
    }

    fn bytes(&self) -> usize {
        self.op.bytes()
    }

    fn encode(&self, call: Call, out: &mut Vec<u8>) {
        self.op.encode(call, out);
    }

    /// Returns the request that gives back the lock or the messages that `reply` granted, if any.
    fn undo(&self, reply: &Reply<'_>) -> Option<CallRequest> {
        if !self.op.facts().grants {
            return None;
        }

        // The caller's `LockGuard` still has the fencing token, and will release the lock itself.
        if is_conversion_with_same_token(&self.op, reply) {
            return None;
        }

        // The core supplies the session and the sequence number when it sends the request.
        let call = Call::NONE;
        let give_back = match (self.op.request(), *reply) {
            (
                Request::Lock(
                    LockRequest::LockAcquireFor(LockAcquireFor { name, .. })
                    | LockRequest::LockAcquire(message::LockAcquire { name, .. })
                    | LockRequest::LockResume(LockResume { name, .. })
                    | LockRequest::LockConvert(LockConvert { name, .. }),
                ),
                Reply::Done { token: fence, .. },
            ) => Op::new(LockRelease { call, fence, name }),
            (
                Request::Queue(QueueRequest::QueuePop(QueuePop { name, .. })),
                Reply::Delivery { id, delivery, .. },
            ) => Op::new(QueueNack { call, id, delivery, delay_ms: 0, name }),
            (
                Request::Queue(QueueRequest::QueueReceive(QueueReceive { name, .. })),
                Reply::Queue(QueueRows { rows, .. }),
            ) if !rows.is_empty() => give_back_messages(name, rows),
            // Any other grant was requested by a gateway for one of its callers.
            (request, reply) => {
                let mut scratch = Vec::new();
                let request_if_granted = gateway::undo(&request, &reply, &mut scratch);
                Op::new(request_if_granted?)
            }
        };
        Some(give_back.into())
    }

    fn grant_lookup(&self) -> Option<CallRequest> {
        let request = self.op.facts().grants.then(|| self.op.request())?;
        gateway::grant_lookup(&request).map(|it| Op::new(it).into())
    }

    fn cancel_call(sequence: u64) -> CallRequest {
        Op::new(CallCancel { call: Call::NONE, waits: sequence }).into()
    }

    fn close_session(session: SessionId) -> CallRequest {
        Op::new(SessionClose { session }).into()
    }
}

/// True for a lock conversion that has kept its fencing token.
fn is_conversion_with_same_token(op: &Op, reply: &Reply<'_>) -> bool {
    match (op.request(), reply) {
        (
            Request::Lock(LockRequest::LockConvert(LockConvert { fence, .. })),
            Reply::Done { token, .. },
        ) => fence == *token,
        _ => false,
    }
}

/// Returns the request that gives the messages in `rows` back to the queue `name`.
fn give_back_messages(name: &[u8], rows: &[u8]) -> Op {
    let mut receipts = Vec::new();
    for Envelope { label, .. } in Envelope::each(rows).flatten() {
        Receipt { id: label.id, number: label.delivery }.write(&mut receipts);
    }

    let how = Settlement::GiveBack;
    Op::new(QueueSettle { call: Call::NONE, time_ms: 0, how, name, receipts: &receipts })
}
