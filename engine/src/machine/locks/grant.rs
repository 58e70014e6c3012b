//! A grant: an owner's hold on a lock.
//!
//! A shard can have millions of grants, and every acquire and release touches one. So a grant fits
//! in one CPU cache line, and its rarely used fields are boxed.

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
    /// The slot of the owner's session. Together with `transaction`, it identifies the owner.
    session: u32,
    transaction: u64,
    fence: NonZeroU64,
    /// The time at which the lease expires; [`Elapsed::MAX`] = never. For a provisional grant,
    /// which no caller has received yet, it is the time by which a poll must claim the grant.
    pub(super) deadline: Elapsed,
    /// The time at which the lock was granted; [`Elapsed::ZERO`] if the shard's feature level was
    /// then below `Level::EXTENDED_LOCKS`.
    pub(super) since: Elapsed,
    /// The re-entrancy count: the number of unreleased acquires. 0 marks a provisional grant, which
    /// no caller has received yet (`proxied.rs`).
    pub(super) count: u32,
    /// The number of semaphore permits that the grant has taken.
    pub(super) weight: u32,
    extras: Option<Box<Extras>>,
    pub(super) links: Links,
}

/// The rarely used fields of a grant.
#[derive(Clone)]
struct Extras {
    /// The start time of the owner's transaction; 0 unless the transaction may hold several locks.
    begun_ms: u64,
    /// The end of the minimum hold time. Other owners cannot acquire the lock until then, even if
    /// the grant ends earlier.
    held_until: Elapsed,
    /// The holder's free-text note, for diagnosis.
    note: SmallBytes,
}

impl Grant {
    /// Creates a grant with an acquire count of 1, no lease and no permits. It is not yet linked
    /// into any list. `held_until` is the end of its minimum hold time, or zero if it has none.
    #[inline]
    pub(super) fn new(
        lock: u32,
        owner: Owner,
        fence: u64,
        held_until: Elapsed,
        note: &[u8],
    ) -> Grant {
        let Owner { session, transaction: Transaction { begun_ms, id } } = owner;

        // The rarely used fields are allocated only if one of them is set.
        let has_extras = begun_ms != 0 || held_until != Elapsed::ZERO || !note.is_empty();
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
            extras: has_extras.then(extras),
            links: Links::NONE,
        }
    }

    /// True once a caller has claimed the grant by receiving it in a reply. Until then the grant is
    /// provisional.
    #[inline]
    pub(super) fn is_claimed(&self) -> bool {
        self.count > 0
    }

    #[inline]
    pub(super) fn fence(&self) -> u64 {
        self.fence.get()
    }

    pub(super) fn set_fence(&mut self, fence: u64) {
        self.fence = fence_number(fence);
    }

    #[inline]
    pub(super) fn owner(&self) -> Owner {
        let begun_ms = self.extras.as_ref().map_or(0, |extras| extras.begun_ms);
        let transaction = Transaction { begun_ms, id: self.transaction };
        Owner { session: self.session, transaction }
    }

    /// The slot of the owner's session.
    #[inline]
    pub(super) fn session(&self) -> u32 {
        self.session
    }

    /// The end of the minimum hold time; [`Elapsed::ZERO`] if there is none.
    #[inline]
    pub(super) fn held_until(&self) -> Elapsed {
        self.extras.as_ref().map_or(Elapsed::ZERO, |extras| extras.held_until)
    }

    /// Extends the minimum hold time to `until`. Never shortens it.
    pub(super) fn hold_until(&mut self, until: Elapsed) {
        if until > self.held_until() {
            let none =
                || Box::new(Extras { begun_ms: 0, held_until: until, note: SmallBytes::EMPTY });
            self.extras.get_or_insert_with(none).held_until = until;
        }
    }

    /// Cancels the minimum hold time.
    pub(super) fn forget_hold(&mut self) {
        if let Some(extras) = &mut self.extras {
            extras.held_until = Elapsed::ZERO;
        }
    }

    /// The holder's free-text note, for diagnosis.
    #[inline]
    pub(super) fn note(&self) -> &[u8] {
        self.extras.as_ref().map_or(&[], |extras| &extras.note)
    }
}

/// Converts a fence, which is never 0, to `NonZeroU64`. The niche lets the slab mark a free slot
/// without an extra byte.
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
    fn a_grant_fits_in_64_bytes() {
        assert_eq!(size_of::<Option<Grant>>(), 64);
    }
}
