//! Cancels a fill when its key is written, so that a value computed before the write cannot replace
//! it.
//!
//! The command that writes the key also ends the filler's grant. The filler's own writes are
//! guarded by that grant, so they are refused from then on. The lock's waiters are served, and find
//! the written value or compute a new one.

use super::Locks;
use crate::machine::ApplyContext;
use crate::machine::sessions::SessionRegistry;
use wire::cache::fill;
use wire::locks::history::EndReason;
use wire::message::LockMode;

/// True if a grant with this note may be a fill.
#[inline]
pub(super) fn is_fill_note(note: &[u8]) -> bool {
    note.ends_with(fill::NOTE.as_bytes())
}

impl Locks {
    /// Adds a grant that has a fill's note to the index, if it holds a fill lock exclusively.
    #[cold]
    pub(super) fn index_fill(&self, registry: &mut SessionRegistry, slot: u32) {
        let lock = &self.locks[self.grants[slot].lock];
        if lock.mode == LockMode::Exclusive
            && let Some(stem) = fill::stem_of_lock(&lock.name)
        {
            registry.fills.add(stem, slot);
        }
    }

    /// Removes a grant of `lock` that had a fill's note from the index.
    #[cold]
    pub(super) fn unindex_fill(&self, registry: &mut SessionRegistry, lock: u32, slot: u32) {
        if let Some(stem) = fill::stem_of_lock(&self.locks[lock].name) {
            registry.fills.remove(stem, slot);
        }
    }

    /// Keeps the grant with this fence, because the current command's write was the filler's own.
    pub(in crate::machine) fn spare_fill(&self, registry: &mut SessionRegistry, fence: u64) {
        registry.fills.overtaken().retain(|slot| self.grants[*slot].fence() != fence);
    }

    /// Ends the fills whose key the current command has written.
    #[inline]
    pub(in crate::machine) fn cancel_fills(
        &mut self,
        registry: &mut SessionRegistry,
        context: &mut ApplyContext<'_>,
    ) {
        if !registry.fills.overtaken().is_empty() {
            self.end_overtaken(registry, context);
        }
    }

    #[cold]
    fn end_overtaken(&mut self, registry: &mut SessionRegistry, context: &mut ApplyContext<'_>) {
        let mut slots = core::mem::take(registry.fills.overtaken());
        if !registry.rules().cancelled_fills {
            return;
        }

        // Slots differ between replicas, and fences do not. A downgraded grant is indexed only on
        // the replicas that have not loaded a snapshot since.
        slots.sort_unstable_by_key(|slot| self.grants[*slot].fence());
        slots.dedup();
        slots.retain(|slot| self.locks[self.grants[*slot].lock].mode == LockMode::Exclusive);

        for slot in slots {
            context.step();
            let lock = self.drop_grant(registry, slot, EndReason::Taken);
            self.serve_waiters(registry, lock, context);
        }
    }
}
