//! A call of a topic client or a gateway, in the form that the client core stores: the encoded
//! request.

use crate::workload::topics::{receipt, rows};
use client::core::{Reply, SessionId, ShardRequest, gateway};
use wire::message::{CallCancel, QueueReceive, QueueRequest, QueueSettle, SessionClose};
use wire::queues::{Envelope, Row, Settlement};
use wire::request::Facts;
use wire::{Call, Request};

/// An encoded request. The core fills in its session and sequence number later.
#[derive(Clone)]
pub(crate) struct Encoded {
    facts: &'static Facts,
    pub body: Vec<u8>,
}

impl Encoded {
    pub fn of<'a>(request: impl Into<Request<'a>>) -> Encoded {
        let (request, mut body) = (request.into(), Vec::new());
        request.encode(&mut body);
        Encoded { facts: request.facts(), body }
    }

    pub fn request(&self) -> Request<'_> {
        Request::read(self.kind(), &self.body).expect("it was encoded")
    }

    fn receive(&self) -> Option<QueueReceive<'_>> {
        let Request::Queue(QueueRequest::QueueReceive(it)) = self.request() else { return None };
        Some(it)
    }
}

impl ShardRequest for Encoded {
    fn facts(&self) -> &'static Facts {
        self.facts
    }

    fn name(&self) -> &[u8] {
        self.request().name().unwrap_or_default()
    }

    fn wait_ms(&self) -> u32 {
        self.request().wait_ms()
    }

    fn set_wait_ms(&mut self, wait_ms: u32) {
        let mut request = self.request();
        request.set_wait_ms(wait_ms);
        *self = Encoded::of(request);
    }

    fn bytes(&self) -> usize {
        self.body.len()
    }

    fn encode(&self, call: Call, out: &mut Vec<u8>) {
        let mut request = self.request();
        request.set_call(call);
        request.encode(out);
    }

    fn undo(&self, reply: &Reply<'_>) -> Option<Encoded> {
        let (Some(QueueReceive { call, name, .. }), Reply::Queue(got)) = (self.receive(), reply)
        else {
            return gateway::undo(&self.request(), reply, &mut Vec::new()).map(Encoded::of);
        };
        let receipts = &rows(Envelope::each(got.rows).flatten().map(receipt));
        let back = QueueSettle { call, time_ms: 0, how: Settlement::GiveBack, name, receipts };
        (!receipts.is_empty()).then(|| Encoded::of(back))
    }

    fn grant_lookup(&self) -> Option<Encoded> {
        gateway::grant_lookup(&self.request()).map(Encoded::of)
    }

    fn cancel_call(waits: u64) -> Encoded {
        Encoded::of(CallCancel { call: Call::NONE, waits })
    }

    fn close_session(session: SessionId) -> Encoded {
        Encoded::of(SessionClose { session })
    }
}
