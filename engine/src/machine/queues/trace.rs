//! Message metrics, and a sampled trace of recent state transitions. Neither is replicated state:
//! each replica records what it applies.

use super::Queues;
use super::messages::{MessageHandle, MessageState, QueueMessage};
use crate::limits::{MESSAGES_SCANNED_MAX, TRANSITIONS_MAX};
use crate::machine::collections::slab::NIL;
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::time::Elapsed;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wire::queues::{Event, Row, Transition};

/// The number of low bits in a trace cursor that count the transitions within one log entry. The
/// high bits are the entry's index, so cursors are the same on every replica.
const NTH_BITS: u32 = 16;

/// A sample of the recent state transitions of a shard's messages.
#[derive(Default)]
pub(super) struct Transitions {
    /// The index of the entry that is being applied, as last given to [`Queues::set_index`].
    index: u64,
    noted: VecDeque<NotedTransition>,
}

struct NotedTransition {
    cursor: u64,
    /// The partition's number.
    partition: u64,
    at: Elapsed,
    id: u64,
    other: u64,
    event: Event,
}

impl MessageHandle {
    /// The time since the message entered its queue, in microseconds; 0 if unknown.
    #[inline]
    pub(super) fn age_us(&self, now: Elapsed) -> u64 {
        if self.pushed == Elapsed::ZERO { 0 } else { now.0.saturating_sub(self.pushed.0) / 1_000 }
    }
}

impl Queues {
    /// The index of the entry that is being applied.
    pub(in crate::machine) fn index(&self) -> u64 {
        self.transitions.index
    }

    /// Sets the index of the entry that is about to be applied.
    #[inline]
    pub(in crate::machine) fn set_index(&mut self, index: u64) {
        self.transitions.index = index;
    }

    /// Counts a message's event in the metrics. If the queue is a topic partition, also traces the
    /// event.
    #[inline(always)]
    pub(super) fn record_event(
        &mut self,
        registry: &SessionRegistry,
        message: &QueueMessage,
        event: Event,
        other: u64,
    ) {
        let row = &mut self.queues.rows_mut()[message.queue];
        for totals in [&mut row.totals, &mut self.totals] {
            match event {
                Event::Pushed => totals.pushed += 1,
                Event::Delivered => totals.delivered += 1,
                Event::Acked => totals.acked += 1,
                Event::Buried => totals.buried += 1,
                _ => {}
            }
        }

        if let Some([live, ..]) = row.sub_queues {
            self.trace(registry, live, message, event, other);
        }
    }

    /// Adds an event to the trace, if the message is in its partition's sample. `live` is the
    /// partition's live sub-queue. `other` is the message's new id if the event moves it, or else
    /// 0.
    fn trace(
        &mut self,
        registry: &SessionRegistry,
        live: QueueId,
        message: &QueueMessage,
        event: Event,
        other: u64,
    ) {
        let partition = self.queues[live].partition.as_ref().expect("the queue is a partition");
        let id = message.handle.id;

        // Hash the id before sampling, because a queue's ids may have a regular stride.
        let hash = (id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32;

        // A `trace_one_in` of 0 turns tracing off.
        let one_in = partition.policy.trace_one_in;
        let is_sampled = one_in > 0 && hash.is_multiple_of(one_in);
        if !is_sampled {
            return;
        }

        // For a delivery, the trace shows the consumer in place of an id.
        let other =
            if event == Event::Delivered { self.consumer(registry, message) } else { other };

        // An entry's first transition has the entry's first cursor, and later ones count up.
        let Transitions { index, noted } = &mut self.transitions;
        let first_of_entry = *index << NTH_BITS;
        let cursor = noted.back().map_or(0, |last| last.cursor + 1).max(first_of_entry);

        if noted.len() == TRANSITIONS_MAX {
            noted.pop_front();
        }
        noted.push_back(NotedTransition {
            cursor,
            partition: partition.number,
            at: registry.clock(),
            id,
            other,
            event,
        });
    }

    /// Returns the owner number (the public form of a session id) of the message's current
    /// consumer, or 0 if the message is not in flight.
    pub(super) fn consumer(&self, registry: &SessionRegistry, message: &QueueMessage) -> u64 {
        match self.state(message) {
            MessageState::InFlight { session, .. } => {
                wire::detail::owner(registry.session_id(session).0)
            }
            MessageState::Ready | MessageState::Delayed { .. } => 0,
        }
    }

    /// On a first delivery, records how long the message was in its queue. On a later one, counts a
    /// redelivery.
    #[inline(always)]
    pub(super) fn note_dwell(
        &mut self,
        registry: &SessionRegistry,
        message: &QueueMessage,
        delivery: u32,
    ) {
        if delivery > 1 {
            return self.total(message.queue, |it| it.redelivered += 1);
        }

        let dwell_us = message.handle.age_us(registry.clock());
        self.total(message.queue, |it| it.dwell_us = it.dwell_us.wrapping_add(dwell_us));

        if message.handle.group != NIL {
            let average = &mut self.groups.rows_mut()[message.handle.group].dwell_us;
            *average = if *average == 0 { dwell_us } else { (*average * 7 + dwell_us) / 8 };
        }
    }

    /// Encodes the traced state transitions of a partition's messages, starting at the cursor
    /// `from`. Returns the next cursor.
    pub(super) fn put_transitions(
        &self,
        queue: QueueId,
        from: u64,
        now: Elapsed,
        out: &mut Vec<u8>,
    ) -> u64 {
        let noted = &self.transitions.noted;
        let number = self.queues[queue].partition.as_ref().map(|it| it.number);
        let later = noted.range(noted.partition_point(|it| it.cursor < from)..);

        for (count, transition) in later.filter(|it| Some(it.partition) == number).enumerate() {
            let NotedTransition { cursor, at, id, event, other, .. } = *transition;
            if count == MESSAGES_SCANNED_MAX {
                return cursor;
            }

            let index = cursor >> NTH_BITS;
            let ago_us = now.0.saturating_sub(at.0) / 1_000;
            Transition { index, ago_us, id, event, other }.write(out);
        }

        noted.back().map_or(from, |last| from.max(last.cursor + 1))
    }
}
