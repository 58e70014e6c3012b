//! The model's plain queues: a single list of all the shard's messages.

use super::{Answer, Ask, Id, Message, Model, Place, Span, Token, Wait};
use wire::Code;
use wire::message::QueuePush;
use wire::queues::Draft;

impl Model {
    pub(super) fn push(&mut self, m: &QueuePush<'_>) -> Answer {
        let room = self.queue_room();
        if let Some(code) = room.refuses(Draft::of(m.payload).body(0).bytes() as u64) {
            return Answer::Refused(code, None);
        }
        let (priority, value) = (m.priority, super::number(m.payload));
        let (id, place, queue) = (self.token(), Place::Ready, m.name.to_vec());
        self.made += 1;
        let (number, delivery) = (self.made, 0);
        let message = Message { queue, id, number, priority, value, delivery, place };
        let queue = message.queue.clone();
        self.messages.push(message);
        self.advance_queue(&queue);
        Answer::Done(Some(id))
    }

    pub(super) fn pop(
        &mut self,
        call: (Id, u64),
        name: Vec<u8>,
        wait_ms: u32,
        visibility_ms: u32,
    ) -> Answer {
        if let Some(answer) = self.deliver(&name, call.0, visibility_ms) {
            return answer;
        }
        if wait_ms == 0 {
            return Answer::Refused(Code::QueueEmpty, None);
        }
        self.wait(call, wait_ms, Ask::Pop { name, visibility_ms }, &[])
    }

    /// Delivers the queue's next ready message. Messages are ordered by priority, then by push
    /// order.
    fn deliver(&mut self, queue: &[u8], session: Id, visibility_ms: u32) -> Option<Answer> {
        let span = self.span(visibility_ms);
        let ready = |message: &&mut Message| {
            message.queue == queue && matches!(message.place, Place::Ready)
        };
        let ready = self.messages.iter_mut().filter(ready);
        let message = ready.min_by_key(|message| (message.priority, message.id))?;
        message.delivery += 1;
        let span = Span { number: message.number, ..span };
        message.place = Place::InFlight { session, span };
        let Message { id, delivery, value, .. } = *message;
        Some(Answer::Delivered { id, delivery, value })
    }

    /// Finds the message of a delivery that is still in flight.
    fn delivered(&self, queue: &[u8], id: u64, delivery: u32) -> Result<usize, Code> {
        let mut messages = self.messages.iter();
        let found = messages.position(|message| self.is(message.id, id) && message.queue == queue);
        let at = found.ok_or(Code::MessageUnknown)?;
        let in_flight = matches!(self.messages[at].place, Place::InFlight { .. });
        let is_this = in_flight && self.messages[at].delivery == delivery;
        if is_this { Ok(at) } else { Err(Code::StaleDelivery) }
    }

    /// Returns the expected refusal of an ack or nack.
    ///
    /// The model learns a message's id only when a reply reveals it. An id that the model does not
    /// know, such as one from another shard, may therefore happen to be that of an unrevealed
    /// message in this queue. The shard would then answer `StaleDelivery` instead of
    /// `MessageUnknown`. So both are accepted while the queue has such a message.
    fn refuse_receipt(&self, queue: &[u8], code: Code) -> Answer {
        let mut here = self.messages.iter().filter(|message| message.queue == queue);
        match code == Code::MessageUnknown && here.any(|it| !self.numbers.contains_key(&it.id)) {
            true => Answer::UnknownOrStale,
            false => Answer::Refused(code, None),
        }
    }

    pub fn is_in_flight(&self, id: Token, delivery: u32) -> bool {
        let message = self.messages.iter().find(|message| message.id == id);
        message.is_some_and(|message| {
            matches!(message.place, Place::InFlight { .. }) && message.delivery == delivery
        })
    }

    pub(super) fn ack(&mut self, queue: &[u8], id: u64, delivery: u32) -> Answer {
        match self.delivered(queue, id, delivery) {
            Err(code) => self.refuse_receipt(queue, code),
            Ok(at) => {
                self.messages.remove(at);
                Answer::Done(None)
            }
        }
    }

    pub(super) fn nack(&mut self, queue: &[u8], id: u64, delivery: u32, delay_ms: u32) -> Answer {
        match self.delivered(queue, id, delivery) {
            Err(code) => return self.refuse_receipt(queue, code),
            Ok(at) if delay_ms > 0 => {
                let number = self.messages[at].number;
                let span = Span { number, ..self.span(delay_ms) };
                self.messages[at].place = Place::Delayed(span);
            }
            Ok(at) => {
                self.messages[at].place = Place::Ready;
                self.advance_queue(queue);
            }
        }
        Answer::Done(None)
    }

    pub(super) fn advance_queue(&mut self, name: &[u8]) {
        let waits = |wait: &Wait| matches!(&wait.ask, Ask::Pop { name: n, .. } if n == name);
        while let Some(at) = self.waits.iter().position(waits) {
            let is_ready =
                |message: &Message| message.queue == name && matches!(message.place, Place::Ready);
            if !self.messages.iter().any(is_ready) {
                return;
            }
            if let Some(code) = self.is_over(&self.waits[at]) {
                self.end_wait(at, code);
                continue;
            }
            let Ask::Pop { visibility_ms, .. } = self.waits[at].ask else {
                unreachable!("it waits for a message")
            };
            let session = self.waits[at].session;
            let answer = self.deliver(name, session, visibility_ms).expect("a message is ready");
            self.answer_wait(at, answer);
        }
    }
}
