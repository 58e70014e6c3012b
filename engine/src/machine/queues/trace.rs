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
/// The new id that the trace shows for an event that does not move its message.
const NOT_MOVED: u64 = 0;
/// The owner number that [`Queues::consumer`] returns for a message that is not in flight.
pub(super) const NO_CONSUMER: u64 = 0;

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
    /// The message's new id if the event has moved it, or the consumer for a delivery.
    other: u64,
    event: Event,
}

impl Transitions {
    /// The cursor for the next transition. An entry's first transition has the entry's first
    /// cursor, and later ones count up.
    fn next_cursor(&self) -> u64 {
        let first_of_entry = self.index << NTH_BITS;
        self.noted.back().map_or(0, |last| last.cursor + 1).max(first_of_entry)
    }

    /// Appends a transition. A full trace drops its oldest.
    fn push(&mut self, transition: NotedTransition) {
        if self.noted.len() == TRANSITIONS_MAX {
            self.noted.pop_front();
        }
        self.noted.push_back(transition);
    }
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

    /// Like [`Queues::record_move`], for an event that gives the message no new id.
    #[inline(always)]
    pub(super) fn record_event(
        &mut self,
        registry: &SessionRegistry,
        message: &QueueMessage,
        event: Event,
    ) {
        self.record_move(registry, message, event, NOT_MOVED);
    }

    /// Counts a message's event in the metrics. If the queue is a topic partition, also traces the
    /// event. `new_id` is the message's id in the sub-queue to which the event has moved it.
    #[inline(always)]
    pub(super) fn record_move(
        &mut self,
        registry: &SessionRegistry,
        message: &QueueMessage,
        event: Event,
        new_id: u64,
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

        // Only a topic partition has sub-queues.
        if let Some([live, ..]) = row.sub_queues {
            self.trace(registry, live, message, event, new_id);
        }
    }

    /// Adds an event to the trace, if the message is in its partition's sample. `live` is the
    /// partition's live sub-queue. `new_id` is [`NOT_MOVED`] unless the event moves the message.
    fn trace(
        &mut self,
        registry: &SessionRegistry,
        live: QueueId,
        message: &QueueMessage,
        event: Event,
        new_id: u64,
    ) {
        let partition = self.queues[live].partition.as_ref().expect("the queue is a partition");
        let id = message.handle.id;

        if !is_sampled(id, partition.policy.trace_one_in) {
            return;
        }

        // For a delivery, the trace shows the consumer in place of a new id.
        let other =
            if event == Event::Delivered { self.consumer(registry, message) } else { new_id };

        self.transitions.push(NotedTransition {
            cursor: self.transitions.next_cursor(),
            partition: partition.number,
            at: registry.clock(),
            id,
            other,
            event,
        });
    }

    /// Returns the owner number (the public form of a session id) of the message's current
    /// consumer, or [`NO_CONSUMER`].
    pub(super) fn consumer(&self, registry: &SessionRegistry, message: &QueueMessage) -> u64 {
        match self.state(message) {
            MessageState::InFlight { session, .. } => {
                wire::detail::owner(registry.session_id(session).0)
            }
            MessageState::Ready | MessageState::Delayed { .. } => NO_CONSUMER,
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
            return self.update_totals(message.queue, |it| it.redelivered += 1);
        }

        let dwell_us = message.handle.age_us(registry.clock());
        self.update_totals(message.queue, |it| it.dwell_us = it.dwell_us.wrapping_add(dwell_us));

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
        // The trace covers the whole shard, and is ordered by cursor.
        let trace = &self.transitions.noted;
        let start = trace.partition_point(|it| it.cursor < from);
        let partition_number = self.queues[queue].partition.as_ref().map(|it| it.number);
        let of_partition = trace.range(start..).filter(|it| Some(it.partition) == partition_number);

        for (written, transition) in of_partition.enumerate() {
            let NotedTransition { cursor, at, id, event, other, .. } = *transition;
            if written == MESSAGES_SCANNED_MAX {
                return cursor;
            }

            // A cursor's high bits are the index of the log entry that made the transition.
            let index = cursor >> NTH_BITS;
            let ago_us = now.0.saturating_sub(at.0) / 1_000;
            Transition { index, ago_us, id, event, other }.write(out);
        }

        // The next call continues after the end of the trace. The cursor never moves backwards.
        trace.back().map_or(from, |last| from.max(last.cursor + 1))
    }
}

/// True for about 1 in `one_in` message ids. A `one_in` of 0 turns tracing off.
#[inline]
fn is_sampled(id: u64, one_in: u32) -> bool {
    // Hash the id before sampling, because a queue's ids may have a regular stride.
    let hash = (id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32;
    one_in > 0 && hash.is_multiple_of(one_in)
}
