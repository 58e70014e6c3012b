//! What happened to messages lately, and how often. It is no state: each replica notes what it applies.

use super::Queues;
use super::messages::{MessageHandle, MessageState, QueueMessage};
use crate::limits::{MESSAGES_LOOKED_MAX, TRANSITIONS_MAX};
use crate::machine::collections::slab::NIL;
use crate::machine::sessions::Ledger;
use crate::time::Elapsed;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wire::queues::{Event, Row, Transition};

/// A cursor is an entry's index, and in so many bits the how manieth transition of it: the same on every replica.
const NTH_BITS: u32 = 16;

/// The last transitions of a shard's messages.
#[derive(Default)]
pub(super) struct Transitions {
    /// The index of the entry that is being applied, as far as anybody said.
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
    /// For how long it has been in its queue, in microseconds; 0 = not known.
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

    /// The entry of this index is applied next.
    #[inline]
    pub(in crate::machine) fn set_index(&mut self, index: u64) {
        self.transitions.index = index;
    }

    /// Something happened to a message.
    #[inline(always)]
    pub(super) fn note(
        &mut self,
        ledger: &Ledger,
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
        if let Some([live, ..]) = row.sides {
            self.trace(ledger, live, message, event, other);
        }
    }

    fn trace(
        &mut self,
        ledger: &Ledger,
        live: u32,
        message: &QueueMessage,
        event: Event,
        other: u64,
    ) {
        let (it, id) =
            (self.queues[live].partition.as_ref().expect("it has sides"), message.handle.id);
        // Ids may come in strides.
        let drawn = (id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32;
        if drawn.checked_rem(it.policy.trace_one_in) != Some(0) {
            return;
        }
        let other = if event == Event::Delivered { self.consumer(ledger, message) } else { other };
        let Transitions { index, noted } = &mut self.transitions;
        let cursor = noted.back().map_or(0, |last| last.cursor + 1).max(*index << NTH_BITS);
        if noted.len() == TRANSITIONS_MAX {
            noted.pop_front();
        }
        noted.push_back(NotedTransition {
            cursor,
            partition: it.number,
            at: ledger.clock(),
            id,
            other,
            event,
        });
    }

    /// What stands for the session that has a message; 0 = none has.
    pub(super) fn consumer(&self, ledger: &Ledger, message: &QueueMessage) -> u64 {
        match self.state(message) {
            MessageState::InFlight { session, .. } => {
                wire::detail::owner(ledger.session_id(session).0)
            }
            MessageState::Ready | MessageState::Delayed { .. } => 0,
        }
    }

    /// A message is delivered for the so manieth time.
    #[inline(always)]
    pub(super) fn note_dwell(&mut self, ledger: &Ledger, message: &QueueMessage, delivery: u32) {
        if delivery > 1 {
            return self.total(message.queue, |it| it.redelivered += 1);
        }
        let dwell_us = message.handle.age_us(ledger.clock());
        self.total(message.queue, |it| it.dwell_us = it.dwell_us.wrapping_add(dwell_us));
        if message.handle.group != NIL {
            let lately = &mut self.groups.rows_mut()[message.handle.group].dwell_us;
            *lately = if *lately == 0 { dwell_us } else { (*lately * 7 + dwell_us) / 8 };
        }
    }

    /// Appends a partition's transitions from a cursor on. Says where to go on.
    pub(super) fn put_transitions(
        &self,
        queue: u32,
        from: u64,
        now: Elapsed,
        out: &mut Vec<u8>,
    ) -> u64 {
        let (noted, number) =
            (&self.transitions.noted, self.queues[queue].partition.as_ref().map(|it| it.number));
        let later = noted.range(noted.partition_point(|it| it.cursor < from)..);
        for (count, it) in later.filter(|it| Some(it.partition) == number).enumerate() {
            if count == MESSAGES_LOOKED_MAX {
                return it.cursor;
            }
            let (index, ago_us) = (it.cursor >> NTH_BITS, now.0.saturating_sub(it.at.0) / 1_000);
            Transition { index, ago_us, id: it.id, event: it.event, other: it.other }.write(out);
        }
        noted.back().map_or(from, |last| from.max(last.cursor + 1))
    }
}
