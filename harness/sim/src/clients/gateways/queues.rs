//! Simulated gateway callers that push to a queue, or that receive messages from it under a lease
//! or in a session.

use super::caller::{Caller, Response, at_least};
use super::front::Answer;
use crate::checkers::gateways::Delivery;
use crate::workload::gateways::QUEUE;
use crate::workload::topics::{receipt, rows};
use client::core::gateway::Behalf;
use engine::time::Time;
use wire::message::{QueuePush, QueueReceive, QueueSettle};
use wire::queues::{Envelope, Fill, Receipt, Row, Settlement, SubQueue};
use wire::{Call, Code};

/// While faults last, a consumer abandons 1 received batch in this many, as if it had crashed.
const CRASHES_ONE_IN: u32 = 8;

impl Caller {
    pub(super) async fn produce(self) -> Result<(), String> {
        while self.works() {
            let push = QueuePush { call: Call::NONE, priority: 0, name: QUEUE, payload: b"job" };
            self.send(&self.call(QUEUE, None, push)).await;
            self.sleep(1..300).await;
        }
        Ok(())
    }

    pub(super) async fn consume_in_sessions(self) -> Result<(), String> {
        while self.works() {
            if let Some(owner) = self.open_session().await {
                self.consume(Behalf::Owner(owner)).await?;
            }
            self.sleep(1..100).await;
        }
        self.close_session().await;
        Ok(())
    }

    /// Consumes messages forever, so that the queue is emptied after fault injection ends. Like a
    /// gateway, it uses one lease id for all batches.
    pub(super) async fn consume_with_lease(self) -> Result<(), String> {
        let lease = self.new_id();
        loop {
            if self.works() || self.front.borrow().has_messages {
                self.consume(Behalf::Lease(lease)).await?;
            }
            self.sleep(1..100).await;
        }
    }

    /// Receives a batch, works on it, and usually acks or nacks it.
    async fn consume(&self, behalf: Behalf) -> Result<(), String> {
        let kind =
            if let Behalf::Lease(_) = behalf { "receive with lease" } else { "receive in session" };
        let visibility_ms = self.draw(200..3_000);
        let receive = |wait_ms| {
            let (call, sub_queue, fill, name) = (Call::NONE, SubQueue::Live, Fill::Spread, QUEUE);
            let (most, ahead, overflow) = (4, 0, 0);
            let it = QueueReceive {
                call,
                wait_ms,
                visibility_ms,
                most,
                side: sub_queue,
                fill,
                ahead,
                overflow,
                name,
            };
            self.call(QUEUE, Some(behalf), it)
        };
        if self.works()
            && let Answer::Rows(rows) = self.send(&receive(500)).await.answer
        {
            hold!(rows.is_empty(), "a gateway's wait takes a message");
        }
        let Response { sent, gateway, answer } = self.send(&receive(0)).await;
        self.count_answer(kind, &answer);
        let Answer::Rows(envelopes) = answer else { return Ok(()) };
        let receipts: Vec<_> = Envelope::each(&envelopes).flatten().map(receipt).collect();
        let (received, crashes) = (self.now(), self.works() && self.one_in(CRASHES_ONE_IN));
        if self.works() && !crashes {
            self.sleep(0..visibility_ms / 4).await;
        }
        let owner_until =
            if let Behalf::Lease(_) = behalf { Time::MAX } else { self.session_until() };
        let hidden_until = owner_until.min(sent + at_least(visibility_ms));
        let mut delivery = Delivery { received, hidden_until, is_acked: false };
        if crashes {
            self.session.set(None);
        } else if !receipts.is_empty() {
            let is_orphaned = gateway.is_some_and(|it| !self.front.borrow().live.contains(&it));
            self.ack_or_nack(behalf, &receipts, &mut delivery).await?;
            if is_orphaned && delivery.is_acked {
                self.count(kind, "acked after its gateway's death");
            }
        }
        let shard = wire::name::shard(QUEUE, self.shards);
        receipts
            .iter()
            .try_for_each(|receipt| self.report(|it| it.on_delivery(shard, *receipt, delivery)))
    }

    /// Acks or nacks deliveries. The first attempt must succeed if their visibility timeout has not
    /// passed.
    async fn ack_or_nack(
        &self,
        behalf: Behalf,
        receipts: &[Receipt],
        delivery: &mut Delivery,
    ) -> Result<(), String> {
        let how = if self.works() && self.one_in(4) { Settlement::Nack } else { Settlement::Ack };
        let (asked, receipts) = (self.now(), &rows(receipts.iter().copied()));
        let request = QueueSettle { call: Call::NONE, time_ms: 0, how, name: QUEUE, receipts };
        let Response { sent, answer, .. } =
            self.send_with_retries(&self.call(QUEUE, Some(behalf), request)).await;
        let is_done = match &answer {
            Answer::Rows(rows) => Receipt::each(rows).flatten().all(|it| it.number == 0),
            Answer::Lost | Answer::Refused(Code::OwnerUnknown) => false,
            other => return Err(format!("a settle is answered with {other:?}")),
        };
        let is_excused =
            answer == Answer::Lost || sent > asked || self.now() >= delivery.hidden_until;
        hold!(is_done || is_excused, "a hidden delivery cannot be settled: {answer:?}");
        self.count("settle", if is_done { "done" } else { "failed" });
        delivery.is_acked = is_done && how == Settlement::Ack;
        delivery.hidden_until = delivery.hidden_until.min(asked);
        Ok(())
    }
}
