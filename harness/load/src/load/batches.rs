//! The load generator's scenarios on topics, which send, receive and ack batches of one or more
//! messages. Each connection has one *slot* for each request that it can have in flight.
//!
//! A slot sends a batch, then receives and acks the same number of messages, so the queue neither
//! grows nor runs dry. Paced scenarios (`Scenario::is_paced`) differ: even-numbered connections
//! only send, with random pauses, and odd-numbered ones only consume.
//!
//! Each payload carries its send time, from which the receiver computes the dwell time: the time
//! from send to delivery.

use super::LoadConfig;
use super::core::Core;
use super::slot::{State, VISIBILITY_MS};
use crate::checks::Violation;
use crate::scenario::{DELIVERY_PAUSE, Scenario, Span, Step};
use wire::message::{QueueReceive, QueueRows, QueueSend, QueueSettle};
use wire::queues::{Draft, Envelope, Fill, Receipt, Row, Settlement, SubQueue};
use wire::{Call, Request, WireError};

/// The maximum payload size of a message in a batch, chosen so that the largest batch fits in one
/// send request.
pub(super) const PAYLOAD_BYTES_MAX: usize = 8 << 10;
/// The time for which a receive waits for messages, in milliseconds.
const RECEIVE_WAIT_MS: u32 = 250;
/// The batch size of the one producer that floods the queue in the `QueueFair` scenario. The other
/// producers send single messages.
const NOISY_MESSAGES: u32 = 100;
/// The mean pause between a tenant's sends in the fairness scenarios, in nanoseconds.
const TENANT_PAUSE_NS: u64 = 10_000_000;
/// The mean pause between a producer's sends in `queue-push-delivery`, in nanoseconds.
const PAUSE_NS: u64 = DELIVERY_PAUSE.as_nanos() as u64;

/// The state of the batch of messages that one slot is sending, receiving or acking.
#[derive(Clone, Default, Debug)]
pub(super) struct Batch {
    /// The number of messages per send.
    sends: u32,
    /// The number of messages that the slot still has to receive.
    owed: u32,
    /// The encoded messages to send, or receipts to acknowledge, of the request in flight.
    rows: Vec<u8>,
    /// The numbers by which the checker identifies the messages in `rows`.
    numbers: Vec<u64>,
    /// The most recent delivery from the message group that this slot sends to, as (message number,
    /// delivery time).
    delivered: Option<(u64, u64)>,
}

impl Batch {
    /// Creates a batch for each pipeline slot of each connection, or none if the scenario sends no
    /// batches.
    pub fn all(config: &LoadConfig) -> Vec<Batch> {
        let Some(sends) = config.scenario.sends() else { return Vec::new() };
        let mut all = vec![Batch { sends, ..Batch::default() }; config.connections * config.depth];
        match config.scenario {
            Scenario::QueueFair => all[0].sends = NOISY_MESSAGES,
            Scenario::QueueFairAlone => all[0].sends = 0,
            _ => {}
        }
        all
    }

    /// Returns the pipeline slot's next step after a reply: send, receive or acknowledge.
    pub fn next(&self) -> Step {
        match (self.rows.is_empty(), self.owed) {
            (false, _) => Step::AckBatch,
            (true, 0) => Step::Send,
            (true, _) => Step::Receive,
        }
    }

    /// Builds the send, receive or ack request for `step`.
    pub fn request<'a>(&'a self, step: Step, call: Call, name: &'a [u8]) -> Request<'a> {
        match step {
            Step::Send => QueueSend { call, version: 0, name, drafts: &self.rows }.into(),
            Step::AckBatch => ack(call, name, &self.rows),
            _ => QueueReceive { wait_ms: RECEIVE_WAIT_MS, ..receive(call, name, self.owed.max(1)) }
                .into(),
        }
    }
}

/// Returns true if some of the scenario's sends have several messages.
pub(super) fn has_batches(scenario: Scenario) -> bool {
    scenario.sends() > Some(1) || scenario.has_groups()
}

/// Builds a request that receives up to `most` messages without waiting.
pub(super) fn receive(call: Call, name: &[u8], most: u32) -> QueueReceive<'_> {
    let (visibility_ms, side, fill) = (VISIBILITY_MS, SubQueue::Live, Fill::Spread);
    QueueReceive { call, wait_ms: 0, visibility_ms, most, side, fill, ahead: 0, overflow: 0, name }
}

/// Returns a request that acks the deliveries in `receipts`.
pub(super) fn ack<'a>(call: Call, name: &'a [u8], receipts: &'a [u8]) -> Request<'a> {
    QueueSettle { call, time_ms: 0, how: Settlement::Ack, name, receipts }.into()
}

impl Core {
    /// Resumes an idle slot in a scenario with separate producers and consumers
    /// (`Scenario::is_paced`). A consumer continues at once, and a producer after a random pause.
    pub(super) fn pace(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        if slot.conn % 2 == 1 {
            if slot.step == Step::Send {
                slot.step = Step::Receive;
            }
            self.begin(index, self.now_ns);
        } else if self.batches[index as usize].sends > 0 {
            let mean_ns = if self.scenario.has_groups() { TENANT_PAUSE_NS } else { PAUSE_NS };
            slot.step = Step::Send;
            slot.state = State::Pauses(self.now_ns + mean_ns / 2 + self.random.below(mean_ns));
            self.waiting.push(index);
        }
    }

    /// Encodes the batch of messages that a slot sends next, and registers them with the queue
    /// checker.
    pub(super) fn pack(&mut self, index: u32) {
        let (batch, own) = (&mut self.batches[index as usize], index.to_le_bytes());
        let group: &[u8] = if self.scenario.has_groups() { &own } else { &[] };
        batch.rows.clear();
        batch.numbers.clear();
        batch.owed = if self.scenario == Scenario::TopicSend { 0 } else { batch.sends };
        for _ in 0..batch.sends {
            let number = self.check_queue.new_message();
            let plain = Draft::of(self.dataset.stamped(number, self.now_ns));
            Draft { priority: priority(self.scenario, number), group, ..plain }
                .write(&mut batch.rows);
            batch.numbers.push(number);
        }
    }

    /// Handles the reply to a batched send, receive or ack.
    pub(super) fn on_rows(&mut self, index: u32, body: &[u8]) -> Result<(), WireError> {
        let (rows, step) = (QueueRows::decode(body)?.rows, self.slots[index as usize].step);
        if step == Step::Receive {
            return self.unpack(index, rows);
        }
        let batch = &mut self.batches[index as usize];
        if rows.len() != batch.numbers.len() * Receipt::BYTES {
            return Err(WireError::Malformed);
        }
        batch.rows.clear();
        for (receipt, number) in Receipt::each(rows).zip(batch.numbers.drain(..)) {
            match (receipt?.number, step) {
                (0, Step::Send) => self.check_queue.pushed(number),
                (0, _) if number < self.check_queue.messages() => self.check_queue.acked(number),
                _ => self.record.error("message-refused"),
            }
        }
        Ok(())
    }

    /// Checks the received messages, and encodes their receipts.
    fn unpack(&mut self, index: u32, rows: &[u8]) -> Result<(), WireError> {
        let batch = &mut self.batches[index as usize];
        batch.rows.clear();
        batch.numbers.clear();
        let mut before = (0, 0);
        for message in Envelope::each(rows) {
            let Envelope { label, body } = message?;
            let (number, sent_ns) = self.dataset.marks(body.payload).unwrap_or((u64::MAX, 0));
            self.violations.take(self.check_queue.delivered(number, label.delivery));
            let (place, mut span) = ((priority(self.scenario, number), label.id), Span::Dwell);
            let sender = body.group.try_into().map(u32::from_le_bytes).ok();
            let broken = match sender.and_then(|it| self.batches.get_mut(it as usize)) {
                Some(sender) => {
                    if sender.sends == NOISY_MESSAGES {
                        span = Span::DwellNoisy;
                    }
                    match sender.delivered.replace((number, self.now_ns)) {
                        Some((last, _)) if number < last => Some("group-out-of-order"),
                        // Two messages of the group arrived in one loop iteration. The first cannot
                        // have been acked yet, so both are in flight at once, which is a violation.
                        Some((_, at_ns)) if at_ns == self.now_ns => Some("group-in-two-hands"),
                        _ => None,
                    }
                }
                None if self.scenario.has_groups() => Some("group-lost"),
                None => (place <= before).then_some("message-out-of-order"),
            };
            if let Some(rule) = broken {
                let what = format!("message {number}, with the id {}", label.id);
                self.violations.take(Err(Violation { rule, what }));
            }
            before = place;
            self.note_span(span, sent_ns);
            let batch = &mut self.batches[index as usize];
            batch.owed = batch.owed.saturating_sub(1);
            batch.numbers.push(number);
            Receipt { id: label.id, number: label.delivery }.write(&mut batch.rows);
        }
        Ok(())
    }
}

/// Derives a message's priority from its number. `queue-priority` uses eight pseudo-random
/// priorities.
fn priority(scenario: Scenario, number: u64) -> u8 {
    match scenario {
        Scenario::QueuePriority => (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 61) as u8 * 32,
        _ => 128,
    }
}
