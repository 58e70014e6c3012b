//! A grant: an owner's hold on a lock.
//!
//! There are millions of them, and each release and each acquire looks at one. So a grant is a cache line, and what only
//! some have lies apart.

use crate::machine::collections::slab::{Linked, Links};
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::sessions::{Owner, Transaction};
use crate::time::Elapsed;
use alloc::boxed::Box;
use core::num::NonZeroU64;

/// An owner's hold on a lock.
pub(super) struct Grant {
    /// The lock's slot.
    pub(super) lock: u32,
    /// The owner's session, a slot, and its transaction's number.
    session: u32,
    transaction: u64,
    fence: NonZeroU64,
    /// The end of its lease, or of the time in which a provisional grant can be claimed; [`Elapsed::MAX`] = never.
    pub(super) deadline: Elapsed,
    /// When it was granted; [`Elapsed::ZERO`] if that was below [`Level::LOCKS`](crate::level::Level::LOCKS).
    pub(super) since: Elapsed,
    /// The number of its acquires; 0 = it is provisional (`proxied.rs`).
    pub(super) count: u32,
    /// How many permits it has.
    pub(super) weight: u32,
    extras: Option<Box<Extras>>,
    pub(super) links: Links,
}

/// What only some grants have.
#[derive(Clone)]
struct Extras {
    /// When its transaction began, if that may hold several locks.
    begun_ms: u64,
    /// Until when it keeps others out, whatever ends it.
    held_until: Elapsed,
    /// Who holds it and what for, for people to see.
    note: SmallBytes,
}

impl Grant {
    /// One that nobody holds again yet, and that stands in no list.
    #[inline]
    pub(super) fn new(
        lock: u32,
        owner: Owner,
        fence: u64,
        held_until: Elapsed,
        note: &[u8],
    ) -> Grant {
        let Owner { session, transaction: Transaction { begun_ms, id } } = owner;
        let plain = begun_ms == 0 && held_until == Elapsed::ZERO && note.is_empty();
        let extras = || Box::new(Extras { begun_ms, held_until, note: note.into() });
        Grant {
            lock,
            session,
            transaction: id,
            fence: fence_number(fence),
            deadline: Elapsed::MAX,
            since: Elapsed::ZERO,
            count: 1,
            weight: 0,
            extras: (!plain).then(extras),
            links: Links::NONE,
        }
    }

    /// Whether a call has been answered with it. Until then it is provisional.
    #[inline]
    pub(super) fn is_claimed(&self) -> bool {
        self.count > 0
    }

    /// Its fence.
    #[inline]
    pub(super) fn fence(&self) -> u64 {
        self.fence.get()
    }

    /// Gives it another fence.
    pub(super) fn set_fence(&mut self, fence: u64) {
        self.fence = fence_number(fence);
    }

    /// Whose it is.
    #[inline]
    pub(super) fn owner(&self) -> Owner {
        let begun_ms = self.extras.as_ref().map_or(0, |extras| extras.begun_ms);
        let transaction = Transaction { begun_ms, id: self.transaction };
        Owner { session: self.session, transaction }
    }

    /// The owner's session, a slot.
    #[inline]
    pub(super) fn session(&self) -> u32 {
        self.session
    }

    /// Until when it keeps others out, whatever ends it.
    #[inline]
    pub(super) fn held_until(&self) -> Elapsed {
        self.extras.as_ref().map_or(Elapsed::ZERO, |extras| extras.held_until)
    }

    /// It keeps others out until then, if it did not do so for longer.
    pub(super) fn hold_until(&mut self, until: Elapsed) {
        if until > self.held_until() {
            let (begun_ms, note) = (0, SmallBytes::EMPTY);
            let none = || Box::new(Extras { begun_ms, held_until: until, note });
            self.extras.get_or_insert_with(none).held_until = until;
        }
    }

    /// It keeps others out no longer than it lasts.
    pub(super) fn forget_hold(&mut self) {
        if let Some(extras) = &mut self.extras {
            extras.held_until = Elapsed::ZERO;
        }
    }

    /// Who holds it and what for, for people to see.
    #[inline]
    pub(super) fn note(&self) -> &[u8] {
        self.extras.as_ref().map_or(&[], |extras| &extras.note)
    }
}

/// No fence is 0: so a free place among the grants takes no room to say so.
fn fence_number(fence: u64) -> NonZeroU64 {
    NonZeroU64::new(fence).expect("the first number that is issued is 1")
}

impl Linked for Grant {
    fn links(&self) -> &Links {
        &self.links
    }
    fn links_mut(&mut self) -> &mut Links {
        &mut self.links
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_is_a_cache_line() {
        assert_eq!(size_of::<Option<Grant>>(), 64);
    }
}
