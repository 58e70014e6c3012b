//! The slab of one-shot channels that pass outcomes from the thread that reads a reply to the
//! caller.
//!
//! Each slot has a mutex of its own, which only those two threads take, and no reference count. The
//! slab grows to the largest number of futures that existed at one time, and a call then allocates
//! nothing.
//!
//! # Invariants
//! - The caller frees its slot exactly once, by taking the outcome or by abandoning the slot.
//! - Freeing a slot changes its generation, so a late outcome cannot reach the slot's next user.
//! - No waker is woken or dropped while a slot is locked.

use super::answer::{Answer, Outcome};
use super::buffer::Buffer;
use crate::runtime::error::Error;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};

/// The end of the free list. No slot has index 0.
const NO_SLOT: u64 = 0;

/// One use of a slot: the slot's index in the low 32 bits, and its generation in the high 32 bits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SlotId(u64);

/// An outcome on its way to a caller.
pub(crate) struct Completion {
    slot: SlotId,
    content: Content,
}

struct Content {
    /// The error is boxed so that a slot fits in two cache lines.
    outcome: Result<Answer, Box<Error>>,
    buffer: Option<Buffer>,
}

/// The slots of a client.
#[derive(Default)]
pub(crate) struct Slots {
    /// Chunk `n` has the 2^n slots from index 2^n on, so growing moves no slot.
    chunks: [OnceLock<Box<[Slot]>>; 32],
    /// The highest index that was ever used.
    last_index: AtomicU32,
    /// The head of the free list, a lock-free stack of `SlotId`s. Their generations prevent the ABA
    /// problem.
    free: AtomicU64,
}

#[derive(Default)]
#[repr(align(128))]
struct Slot {
    state: Mutex<State>,
    next_free: AtomicU64,
}

#[derive(Default)]
struct State {
    generation: u32,
    waker: Option<Waker>,
    content: Option<Content>,
}

impl SlotId {
    fn new(index: u32, generation: u32) -> SlotId {
        SlotId(u64::from(generation) << 32 | u64::from(index))
    }

    /// Returns the slot's index, which is unique among the slots in use.
    pub fn index(self) -> u32 {
        self.0 as u32
    }

    fn generation(self) -> u32 {
        (self.0 >> 32) as u32
    }
}

impl Completion {
    #[inline]
    pub fn new(slot: SlotId, outcome: Outcome) -> Completion {
        Completion { slot, content: Content { outcome: outcome.map_err(Box::new), buffer: None } }
    }

    /// Adds the request's buffer, so that the caller's thread drops it and reuses it for its next
    /// request.
    #[inline]
    pub fn with_spare_buffer(mut self, buffer: Buffer) -> Completion {
        self.content.buffer = Some(buffer);
        self
    }
}

impl Content {
    #[inline]
    fn into_outcome(self) -> Outcome {
        self.outcome.map_err(|error| *error)
    }
}

impl Slot {
    #[inline]
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slots {
    /// Takes a free slot.
    #[inline]
    pub fn open(&self) -> SlotId {
        let next = |head| self.slot(SlotId(head)).next_free.load(Ordering::Relaxed);
        let pop = |head| (head != NO_SLOT).then(|| next(head));
        match self.free.try_update(Ordering::Acquire, Ordering::Acquire, pop) {
            Ok(head) => SlotId(head),
            Err(_) => SlotId::new(self.last_index.fetch_add(1, Ordering::Relaxed) + 1, 0),
        }
    }

    /// Stores an outcome, and returns the waker of the caller if it has polled. If no caller waits,
    /// passes the outcome to `on_abandoned` instead.
    #[inline]
    pub fn complete(
        &self,
        completion: Completion,
        on_abandoned: impl FnOnce(Outcome),
    ) -> Option<Waker> {
        let mut state = self.slot(completion.slot).lock();
        if state.generation != completion.slot.generation() || state.content.is_some() {
            drop(state);
            on_abandoned(completion.content.into_outcome());
            return None;
        }

        state.content = Some(completion.content);
        state.waker.take()
    }

    /// Returns whether the caller still uses the slot.
    pub fn is_awaited(&self, id: SlotId) -> bool {
        self.slot(id).lock().generation == id.generation()
    }

    /// Takes the outcome and frees the slot. If there is no outcome yet, registers the waker.
    #[inline]
    pub fn poll(&self, id: SlotId, context: &Context<'_>) -> Poll<Outcome> {
        let slot = self.slot(id);
        let mut state = slot.lock();
        if let Some(content) = state.content.take() {
            self.free(id, slot, state);
            return Poll::Ready(content.into_outcome());
        }

        let is_registered = state.waker.as_ref().is_some_and(|it| it.will_wake(context.waker()));
        if !is_registered {
            // The old waker is dropped only after the slot is unlocked.
            let _replaced = state.waker.replace(context.waker().clone());
            drop(state);
        }
        Poll::Pending
    }

    /// Stops waiting and frees the slot. Returns the outcome if it has arrived.
    pub fn abandon(&self, id: SlotId) -> Option<Outcome> {
        let slot = self.slot(id);
        let mut state = slot.lock();
        // The waker is dropped only after `free` has unlocked the slot.
        let _waker = state.waker.take();
        let content = state.content.take();
        self.free(id, slot, state);
        content.map(Content::into_outcome)
    }

    #[inline]
    fn free(&self, id: SlotId, slot: &Slot, mut state: MutexGuard<'_, State>) {
        assert!(state.generation == id.generation(), "a slot is freed once");
        let next_use = SlotId::new(id.index(), id.generation().wrapping_add(1));
        state.generation = next_use.generation();
        drop(state);

        self.free.update(Ordering::Release, Ordering::Relaxed, |head| {
            slot.next_free.store(head, Ordering::Relaxed);
            next_use.0
        });
    }

    #[inline]
    fn slot(&self, id: SlotId) -> &Slot {
        let chunk = id.index().ilog2() as usize;
        let first = 1_usize << chunk;
        let slots =
            self.chunks[chunk].get_or_init(|| (0..first).map(|_| Slot::default()).collect());
        &slots[id.index() as usize - first]
    }
}

#[cfg(test)]
mod tests {
    use super::super::answer::OwnedReply;
    use super::*;

    /// Completes a slot with `token`, and returns whether a caller waited for it.
    fn complete(slots: &Slots, id: SlotId, token: u64) -> bool {
        let answer = Answer::without_grant(OwnedReply::Token(token));
        let mut is_stored = true;
        slots.complete(Completion::new(id, Ok(answer)), |_| is_stored = false);
        is_stored
    }

    fn poll(slots: &Slots, id: SlotId) -> Poll<OwnedReply> {
        slots.poll(id, &Context::from_waker(Waker::noop())).map(|it| it.unwrap().reply)
    }

    const _: () = assert!(size_of::<Slot>() == 128);

    #[test]
    fn a_late_outcome_does_not_reach_the_next_user_of_its_slot() {
        let slots = Slots::default();
        let first = slots.open();
        assert!(slots.abandon(first).is_none());
        let second = slots.open();
        assert_eq!(first.index(), second.index());
        assert!(!slots.is_awaited(first) && !complete(&slots, first, 1));
        assert!(poll(&slots, second).is_pending() && complete(&slots, second, 2));
        assert_eq!(poll(&slots, second), Poll::Ready(OwnedReply::Token(2)));
    }

    #[test]
    fn threads_reuse_slots_and_never_share_one() {
        let slots = &Slots::default();
        std::thread::scope(|scope| {
            for thread in 0..4 {
                scope.spawn(move || {
                    for id in (0..10_000).flat_map(|_| [(); 3].map(|()| slots.open())) {
                        assert!(complete(slots, id, thread));
                        assert_eq!(poll(slots, id), Poll::Ready(OwnedReply::Token(thread)));
                    }
                });
            }
        });
        assert!(slots.last_index.load(Ordering::Relaxed) <= 4 * 3);
    }
}
