//! Slots that send, receive and settle messages together.
//!
//! A slot sends a parcel, and then receives and settles until it has had as many messages: the queue neither grows nor runs dry.
//! In a paced scenario the even connections only send, with pauses by chance, and the odd ones only consume.
//! A payload's stamp is the time of its send, so whoever receives it knows its dwell.
//!
//! The queues are plain ones. So a group has one message in flight, as in a topic of which nothing was said.

use super::LoadConfig;
use super::core::Core;
use super::slot::{State, VISIBILITY_MS};
use crate::checks::Violation;
use crate::scenario::{DELIVERY_PAUSE, Scenario, Span, Step};
use wire::message::{QueueReceive, QueueRows, QueueSend, QueueSettle};
use wire::queues::{Draft, Envelope, Fill, Receipt, Row, Settlement, Side};
use wire::{Call, Request, WireError};

/// The largest payload: the largest parcel is still one send.
pub(super) const PAYLOAD_BYTES_MAX: usize = 8 << 10;
/// How long a receive waits, in milliseconds.
const RECEIVE_WAIT_MS: u32 = 250;
/// The noisy tenant sends so many messages where another one sends one.
const NOISY_MESSAGES: u32 = 100;
/// A tenant's mean pause, in nanoseconds.
const TENANT_PAUSE_NS: u64 = 10_000_000;
/// The mean pause of other producers, in nanoseconds.
const PAUSE_NS: u64 = DELIVERY_PAUSE.as_nanos() as u64;

/// A slot's messages.
#[derive(Clone, Default, Debug)]
pub(super) struct Parcel {
    /// How many it sends together.
    sends: u32,
    /// How many it has yet to receive.
    owed: u32,
    /// The drafts or receipts that are under way.
    rows: Vec<u8>,
    /// Their messages, as the check numbers them.
    numbers: Vec<u64>,
    /// Of the slot's group: the last message that was delivered, and when.
    delivered: Option<(u64, u64)>,
}

impl Parcel {
    /// One for each slot, if the scenario sends.
    pub fn all(config: &LoadConfig) -> Vec<Parcel> {
        let Some(sends) = config.scenario.sends() else { return Vec::new() };
        let mut all =
            vec![Parcel { sends, ..Parcel::default() }; config.connections * config.depth];
        match config.scenario {
            Scenario::QueueFair => all[0].sends = NOISY_MESSAGES,
            Scenario::QueueFairAlone => all[0].sends = 0,
            _ => {}
        }
        all
    }

    /// What the slot does after an answer.
    pub fn next(&self) -> Step {
        match (self.rows.is_empty(), self.owed) {
            (false, _) => Step::Settle,
            (true, 0) => Step::Send,
            (true, _) => Step::Receive,
        }
    }

    /// The request of a step.
    pub fn request<'a>(&'a self, step: Step, call: Call, name: &'a [u8]) -> Request<'a> {
        match step {
            Step::Send => QueueSend { call, version: 0, name, drafts: &self.rows }.into(),
            Step::Settle => ack(call, name, &self.rows),
            _ => QueueReceive { wait_ms: RECEIVE_WAIT_MS, ..receive(call, name, self.owed.max(1)) }
                .into(),
        }
    }
}

/// A receive that does not wait.
pub(super) fn receive(call: Call, name: &[u8], most: u32) -> QueueReceive<'_> {
    let (visibility_ms, side, fill) = (VISIBILITY_MS, Side::Live, Fill::Spread);
    QueueReceive { call, wait_ms: 0, visibility_ms, most, side, fill, ahead: 0, overflow: 0, name }
}

/// The acknowledgement of deliveries.
pub(super) fn ack<'a>(call: Call, name: &'a [u8], receipts: &'a [u8]) -> Request<'a> {
    QueueSettle { call, time_ms: 0, how: Settlement::Ack, name, receipts }.into()
}

impl Core {
    /// An idle slot of a paced scenario goes on: a consumer at once, a producer after a pause.
    pub(super) fn pace(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        if slot.conn % 2 == 1 {
            if slot.step == Step::Send {
                slot.step = Step::Receive;
            }
            self.begin(index, self.now_ns);
        } else if self.parcels[index as usize].sends > 0 {
            let mean_ns = if self.scenario.has_groups() { TENANT_PAUSE_NS } else { PAUSE_NS };
            slot.step = Step::Send;
            slot.state = State::Pauses(self.now_ns + mean_ns / 2 + self.chance.below(mean_ns));
            self.waiting.push(index);
        }
    }

    /// Makes the messages that a slot sends next.
    pub(super) fn pack(&mut self, index: u32) {
        let (parcel, own) = (&mut self.parcels[index as usize], index.to_le_bytes());
        let group: &[u8] = if self.scenario.has_groups() { &own } else { &[] };
        parcel.rows.clear();
        parcel.numbers.clear();
        parcel.owed = parcel.sends;
        for _ in 0..parcel.sends {
            let number = self.check_queue.new_message();
            let plain = Draft::of(self.lines.stamped(number, self.now_ns));
            Draft { priority: priority(self.scenario, number), group, ..plain }
                .write(&mut parcel.rows);
            parcel.numbers.push(number);
        }
    }

    /// A send, a receive or a settle was answered.
    pub(super) fn on_rows(&mut self, index: u32, body: &[u8]) -> Result<(), WireError> {
        let (rows, step) = (QueueRows::decode(body)?.rows, self.slots[index as usize].step);
        if step == Step::Receive {
            return self.unpack(index, rows);
        }
        let parcel = &mut self.parcels[index as usize];
        if rows.len() != parcel.numbers.len() * Receipt::BYTES {
            return Err(WireError::Malformed);
        }
        parcel.rows.clear();
        for (receipt, number) in Receipt::each(rows).zip(parcel.numbers.drain(..)) {
            match (receipt?.number, step) {
                (0, Step::Send) => self.check_queue.pushed(number),
                (0, _) if number < self.check_queue.messages() => self.check_queue.acked(number),
                _ => self.record.error("message-refused"),
            }
        }
        Ok(())
    }

    /// Judges what was received, and makes its receipts.
    fn unpack(&mut self, index: u32, rows: &[u8]) -> Result<(), WireError> {
        let parcel = &mut self.parcels[index as usize];
        parcel.rows.clear();
        parcel.numbers.clear();
        let mut before = (0, 0);
        for message in Envelope::each(rows) {
            let Envelope { label, body } = message?;
            let (number, sent_ns) = self.lines.marks(body.payload).unwrap_or((u64::MAX, 0));
            self.violations.take(self.check_queue.delivered(number, label.delivery));
            let (place, mut span) = ((priority(self.scenario, number), label.id), Span::Dwell);
            let sender = body.group.try_into().map(u32::from_le_bytes).ok();
            let broken = match sender.and_then(|it| self.parcels.get_mut(it as usize)) {
                Some(sender) => {
                    if sender.sends == NOISY_MESSAGES {
                        span = Span::DwellNoisy;
                    }
                    match sender.delivered.replace((number, self.now_ns)) {
                        Some((last, _)) if number < last => Some("group-out-of-order"),
                        // Within one turn no acknowledgement has left.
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
            let parcel = &mut self.parcels[index as usize];
            parcel.owed = parcel.owed.saturating_sub(1);
            parcel.numbers.push(number);
            Receipt { id: label.id, number: label.delivery }.write(&mut parcel.rows);
        }
        Ok(())
    }
}

/// A message's priority follows from its number. Where they are mixed there are eight, in no order.
fn priority(scenario: Scenario, number: u64) -> u8 {
    match scenario {
        Scenario::QueuePriority => (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 61) as u8 * 32,
        _ => 128,
    }
}
