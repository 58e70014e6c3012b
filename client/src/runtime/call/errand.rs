//! A request together with the recipient of its outcome, as the core stores it.

use super::op::Op;
use super::slot::Slot;
use crate::core::{Reply, SessionId, ShardRequest, gateway};
use crate::runtime::trace;
use std::sync::Arc;
use wire::message::{
    self, CacheRead, CallCancel, LockAcquireFor, LockConvert, LockRelease, LockRequest, LockResume,
    QueueNack, QueuePop, QueueReceive, QueueRequest, QueueRows, QueueSettle, SessionClose,
};
use wire::queues::{Envelope, Receipt, Row, Settlement};
use wire::request::Facts;
use wire::{Call, Request};

/// What is asked, and where its answer is left. The core keeps it.
#[derive(Clone)]
pub(crate) struct Errand {
    pub op: Op,
    pub to: To,
    trace: [u8; 16],
}

impl Errand {
    /// One that this thread asks for: it belongs to the thread's [trace](crate::traced).
    pub fn new(op: Op, to: To) -> Errand {
        Errand { op, to, trace: trace::current() }
    }

    /// One that the client makes by itself, on whatever thread: it belongs to no trace.
    pub fn own(op: Op, to: To) -> Errand {
        Errand { op, to, trace: [0; 16] }
    }
}

/// Who is told what a call came to.
#[derive(Clone)]
pub(crate) enum To {
    /// It is the client's own.
    Nobody,
    Caller(Arc<Slot>),
    /// A background task, by its index, with the token that it chose for the call.
    Task {
        task: u32,
        token: u64,
    },
}

impl From<Op> for Errand {
    /// One that nobody waits for.
    fn from(op: Op) -> Errand {
        Errand::own(op, To::Nobody)
    }
}

impl ShardRequest for Errand {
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
        self.op.gives_back() && self.op.facts().is_call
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

    fn undo(&self, reply: &Reply<'_>) -> Option<Errand> {
        if !self.op.facts().grants {
            return None;
        }
        let call = Call::NONE;
        // A conversion that leaves the fence as it was gave nothing: the guard releases it.
        if let (
            Request::Lock(LockRequest::LockConvert(LockConvert { fence, .. })),
            Reply::Done { token, .. },
        ) = (self.op.request(), reply)
            && fence == *token
        {
            return None;
        }
        let back = match (self.op.request(), *reply) {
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
            ) if !rows.is_empty() => {
                let (how, mut receipts) = (Settlement::GiveBack, Vec::new());
                for Envelope { label, .. } in Envelope::each(rows).flatten() {
                    Receipt { id: label.id, number: label.delivery }.write(&mut receipts);
                }
                Op::new(QueueSettle { call, time_ms: 0, how, name, receipts: &receipts })
            }
            (request, reply) => Op::new(gateway::undo(&request, &reply, &mut Vec::new())?),
        };
        Some(back.into())
    }

    fn cancel_call(sequence: u64) -> Errand {
        Op::new(CallCancel { call: Call::NONE, waits: sequence }).into()
    }

    fn close_session(session: SessionId) -> Errand {
        Op::new(SessionClose { session }).into()
    }
}
