//! A message, and all that is tied to its state: counts, its place in the order, its timer, its owner.
//!
//! Whoever changes a message unlinks it, changes it, and links it again or takes it out.

use super::bodies::BodyAt;
use super::capacity::{DOSSIER_BYTES, HANDLE_BYTES};
use super::{Queue, Queues};
use crate::machine::collections::slab::NIL;
use crate::machine::collections::sorted::Ranked;
use crate::machine::collections::table::Row;
use crate::machine::sessions::{Ledger, Owned, Timer};
use crate::mutant::{self, Mutant};
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::queues::Stage;

/// Ids have so many bits: with a priority they are one number.
pub(super) const ID_BITS: u32 = 56;

/// All that is in memory of most messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct MessageHandle {
    pub(super) id: u64,
    pub(super) body: BodyAt,
    /// When it came to its queue; [`Elapsed::ZERO`] = not known.
    pub(super) pushed: Elapsed,
    /// Its group's slot, or [`NIL`].
    pub(super) group: u32,
    /// The size of its body, and in the lowest byte its priority.
    pub(super) packed: u32,
}

const _: () = assert!(size_of::<MessageHandle>() + size_of::<u64>() < HANDLE_BYTES as usize);

impl MessageHandle {
    pub(super) fn pack(bytes: usize, priority: u8) -> u32 {
        assert!(bytes < 1 << 24, "a body is vetted");
        (bytes as u32) << 8 | u32::from(priority)
    }

    pub(super) fn bytes(&self) -> u32 {
        self.packed >> 8
    }

    pub(super) fn priority(&self) -> u8 {
        self.packed as u8
    }

    /// Who stands before whom among the loose: the lower priority number, and then the lower id.
    pub(super) fn order(&self) -> u64 {
        let priority = if mutant::on(Mutant::PriorityIgnored) { 0 } else { self.priority() };
        u64::from(priority) << ID_BITS | self.id
    }
}

impl Ranked for MessageHandle {
    fn rank(&self) -> u64 {
        self.id
    }
}

/// The row of a message that does more than wait for its first delivery.
pub(super) struct Dossier {
    pub(super) handle: MessageHandle,
    pub(super) queue: u32,
    /// How many times it was delivered.
    pub(super) delivery: u32,
    pub(super) state: MessageState,
    pub(super) rare: Option<Box<Rare>>,
}

/// What few messages have.
#[derive(Default)]
pub(super) struct Rare {
    /// When its time to live is over.
    pub(super) expires: Option<Elapsed>,
    pub(super) failures: u32,
    /// It was lost with a consumer: it may be why.
    pub(super) is_suspect: bool,
    /// Rows of its last failures.
    pub(super) history: Vec<u8>,
    pub(super) tag: Box<[u8]>,
    /// Of a dead letter: the group that it was in.
    pub(super) group: Box<[u8]>,
    /// Of a dead letter: its group stays in this partition for it.
    pub(super) keeps_group: bool,
    /// Its payload, where that is in no page.
    pub(super) inline: Box<[u8]>,
}

/// What a message waits for: a consumer, an acknowledgement, or its time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MessageState {
    Ready,
    /// `is_alone`: its consumer asked for it when it was about to handle it, and got no other.
    InFlight {
        session: u32,
        deadline: Elapsed,
        is_alone: bool,
    },
    /// `blocks`: the rest of its group waits for it.
    Delayed {
        deadline: Elapsed,
        blocks: bool,
    },
}

impl MessageState {
    pub(super) fn stage(self) -> Stage {
        match self {
            MessageState::Ready => Stage::Ready,
            MessageState::InFlight { .. } => Stage::InFlight,
            MessageState::Delayed { .. } => Stage::Delayed,
        }
    }
}

impl Row for Dossier {
    type Key = u64;
    fn key(&self) -> &u64 {
        &self.handle.id
    }
}

impl Dossier {
    pub(super) fn expires(&self) -> Elapsed {
        self.rare.as_ref().and_then(|rare| rare.expires).unwrap_or(Elapsed::MAX)
    }

    /// When something is due for it: in flight by the group's clock, else by the expiry clock.
    #[inline]
    pub(super) fn due(&self) -> Elapsed {
        match self.state {
            MessageState::InFlight { deadline, .. } => deadline,
            MessageState::Delayed { .. } if mutant::on(Mutant::DelayUnarmed) => Elapsed::MAX,
            MessageState::Delayed { deadline, .. } => deadline.min(self.expires()),
            MessageState::Ready => self.expires(),
        }
    }
}

/// A message, wherever its parts lie.
#[derive(Clone, Copy)]
pub(super) struct QueueMessage {
    pub(super) queue: u32,
    pub(super) handle: MessageHandle,
    pub(super) dossier: Option<u32>,
}

impl Queue {
    /// So many more are ready at a priority.
    #[inline]
    fn deepen(&mut self, priority: u8, by: i64) {
        match self.depths.iter().position(|depth| depth.0 == priority) {
            None => self.depths.push((priority, 1)),
            Some(at) if by < 0 && self.depths[at].1 == 1 => drop(self.depths.swap_remove(at)),
            Some(at) => self.depths[at].1 = self.depths[at].1.wrapping_add_signed(by),
        }
    }
}

impl Queues {
    /// A message that is there.
    #[inline(always)]
    pub(super) fn message(&self, queue: u32, id: u64) -> QueueMessage {
        let handle = self.queues[queue].backlog.get(id).expect("a message is in its backlog");
        self.message_of(queue, handle)
    }

    #[inline]
    pub(super) fn message_of(&self, queue: u32, handle: MessageHandle) -> QueueMessage {
        QueueMessage { queue, handle, dossier: self.dossiers.find(&handle.id) }
    }

    #[inline]
    pub(super) fn message_at(&self, dossier: u32) -> QueueMessage {
        let Dossier { queue, handle, .. } = self.dossiers[dossier];
        QueueMessage { queue, handle, dossier: Some(dossier) }
    }

    #[inline]
    pub(super) fn state(&self, message: &QueueMessage) -> MessageState {
        message.dossier.map_or(MessageState::Ready, |slot| self.dossiers[slot].state)
    }

    #[inline]
    pub(super) fn rare(&self, message: &QueueMessage) -> Option<&Rare> {
        self.dossiers[message.dossier?].rare.as_deref()
    }

    /// The row of a message that is not linked, made if need be.
    #[inline]
    pub(super) fn dossier(&mut self, message: &mut QueueMessage) -> &mut Dossier {
        let QueueMessage { queue, handle, .. } = *message;
        let slot = *message.dossier.get_or_insert_with(|| {
            self.charge(queue, DOSSIER_BYTES);
            self.dossiers.insert(Dossier {
                handle,
                queue,
                delivery: 0,
                state: MessageState::Ready,
                rare: None,
            })
        });
        &mut self.dossiers.rows_mut()[slot]
    }

    /// Adds a message to its queue. The caller links it.
    #[inline(always)]
    pub(super) fn insert(&mut self, queue: u32, handle: MessageHandle) -> QueueMessage {
        assert!(handle.id >> ID_BITS == 0, "2^56 numbers are never used up");
        self.queues.rows_mut()[queue].backlog.insert(handle);
        self.count(queue, &handle, 1);
        QueueMessage { queue, handle, dossier: None }
    }

    /// Takes a message that is not linked out of its queue. Its body stays in use.
    #[inline(always)]
    pub(super) fn take(&mut self, message: &QueueMessage) -> Option<Box<Rare>> {
        let QueueMessage { queue, handle, dossier } = *message;
        self.queues.rows_mut()[queue].backlog.remove(handle.id);
        self.count(queue, &handle, -1);
        if handle.group != NIL && wakes_group() {
            self.review_group(handle.group);
        }
        let dossier = self.dossiers.remove(dossier?);
        self.charge(queue, -DOSSIER_BYTES);
        dossier.rare.inspect(|rare| self.count_dead(queue, rare, -1))
    }

    /// A message that is not linked is gone for good.
    #[inline(always)]
    pub(super) fn discard(&mut self, message: &QueueMessage) {
        self.take(message);
        self.bodies.release(message.handle.body, message.handle.bytes());
    }

    /// Appends a message that was taken out to another side of its partition, ready. Gives its id there.
    pub(super) fn append(
        &mut self,
        ledger: &mut Ledger,
        queue: u32,
        was: MessageHandle,
        rare: Option<Box<Rare>>,
    ) -> u64 {
        assert!(self.queues[queue].sides.is_some(), "messages move within a partition");
        let handle = MessageHandle { id: ledger.issue(), pushed: ledger.clock(), ..was };
        let mut message = self.insert(queue, handle);
        if let Some(rare) = rare {
            self.count_dead(queue, &rare, 1);
            self.dossier(&mut message).rare = Some(rare);
        }
        self.link(ledger, &message);
        handle.id
    }

    /// Gives a message that is not linked another priority.
    pub(super) fn prioritize(&mut self, message: &mut QueueMessage, priority: u8) {
        message.handle.packed = MessageHandle::pack(message.handle.bytes() as usize, priority);
        let backlog = &mut self.queues.rows_mut()[message.queue].backlog;
        backlog.remove(message.handle.id);
        backlog.insert(message.handle);
        if let Some(slot) = message.dossier {
            self.dossiers.rows_mut()[slot].handle = message.handle;
        }
    }

    /// A queue has one message more, or less.
    #[inline(always)]
    fn count(&mut self, queue: u32, handle: &MessageHandle, by: i64) {
        let (row, bytes) = (&mut self.queues.rows_mut()[queue], by * i64::from(handle.bytes()));
        add(&mut row.counts.bytes, bytes);
        add(&mut self.counts[row.side as usize].bytes, bytes);
        add(&mut row.memory, by * HANDLE_BYTES);
        add(&mut self.memory, by * HANDLE_BYTES);
        if let Some(quota) = row.quota {
            add(&mut self.quotas[quota].messages, by);
            add(&mut self.quotas[quota].bytes, bytes);
        }
        if handle.group != NIL {
            add(&mut self.groups.rows_mut()[handle.group].messages, by);
        }
    }

    /// A queue's rows take so many bytes more.
    #[inline]
    pub(super) fn charge(&mut self, queue: u32, bytes: i64) {
        add(&mut self.queues.rows_mut()[queue].memory, bytes);
        add(&mut self.memory, bytes);
    }

    /// Ties a message to what its state needs.
    #[inline(always)]
    pub(super) fn link(&mut self, ledger: &mut Ledger, message: &QueueMessage) {
        let (id, mut state) = (message.handle.id, MessageState::Ready);
        if let Some(slot) = message.dossier {
            let dossier = &self.dossiers[slot];
            state = dossier.state;
            if let MessageState::InFlight { session, deadline, .. } = state {
                ledger.arm(deadline, id, Timer::Message);
                ledger.own(session, id, Owned::Message);
            } else {
                ledger.arm(dossier.due(), id, Timer::MessageExpiry);
            }
        }
        self.place(message, state, 1);
        if message.handle.group != NIL {
            self.review_group(message.handle.group);
        }
    }

    /// Unties a message: it is about to change.
    #[inline(always)]
    pub(super) fn unlink(&mut self, ledger: &mut Ledger, message: &QueueMessage) {
        self.keep_message(ledger, message);
        let (id, mut state) = (message.handle.id, MessageState::Ready);
        if let Some(slot) = message.dossier {
            let dossier = &self.dossiers[slot];
            state = dossier.state;
            if let MessageState::InFlight { session, deadline, .. } = state {
                ledger.disarm_message(deadline, id);
                ledger.disown(session, id, Owned::Message);
            } else {
                ledger.disarm_expiry(dossier.due(), id);
            }
        }
        self.place(message, state, -1);
    }

    /// A message takes its place in its queue's counts and order, or leaves it.
    #[inline(always)]
    fn place(&mut self, message: &QueueMessage, state: MessageState, by: i64) {
        let (row, handle) = (&mut *self.queues.rows_mut()[message.queue], &message.handle);
        for counts in [&mut self.counts[row.side as usize], &mut row.counts] {
            match state {
                MessageState::Ready => add(&mut counts.ready, by),
                MessageState::InFlight { .. } => add(&mut counts.in_flight, by),
                MessageState::Delayed { .. } => add(&mut counts.delayed, by),
            }
        }
        if state == MessageState::Ready {
            row.deepen(handle.priority(), by);
        } else if matches!(state, MessageState::Delayed { .. })
            && message.dossier.is_some_and(|slot| self.dossiers[slot].delivery > 0)
        {
            add(&mut row.retries, by);
        }
        let (line, rank) = match (handle.group, state) {
            (NIL, MessageState::Ready) => (&mut row.loose, handle.order()),
            (NIL, _) | (_, MessageState::Delayed { blocks: false, .. }) => return,
            (group, MessageState::InFlight { .. }) => {
                return add(&mut self.groups.rows_mut()[group].in_flight, by);
            }
            (group, _) => (&mut self.groups.rows_mut()[group].line, handle.id),
        };
        if by > 0 { line.insert(rank) } else { line.remove(rank) }
    }
}

#[inline(always)]
fn add(count: &mut u64, by: i64) {
    *count = count.wrapping_add_signed(by);
}

/// When a message has gone, the next one of its group may be delivered.
fn wakes_group() -> bool {
    !mutant::on(Mutant::GroupNeverWakes)
}
