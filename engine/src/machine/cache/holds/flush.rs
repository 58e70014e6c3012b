//! The flush of a Redis database in the single layout. It takes effect at once, whatever the number
//! of keys.
//!
//! A flush is a committed hold. The database's entries with lower versions than its id are
//! *flushed*: steps, listings and counts treat them as absent, and ticks remove them. All other
//! requests for the database wait until that is done, as under any hold.

use super::steps::answer;
use super::{Added, Cache, Content, Head, Hold};
use crate::ids::SessionId;
use crate::limits::{FLUSHED_PER_ENTRY_MAX, HOLDS_MAX};
use crate::machine::cache::{COMMON, ChangeKind};
use crate::machine::collections::table::Row as _;
use crate::machine::context::Verdict;
use crate::machine::sessions::SessionRegistry;
use alloc::collections::VecDeque;
use wire::cache::redis::{self, KeyLayout};
use wire::cache::steps::results::Status;
use wire::{Code, name};

impl Cache {
    /// Deletes all keys with a database's `prefix`. The leader has invalidated their copies in near
    /// caches.
    #[cold]
    pub(in crate::machine::cache) fn flush(
        &mut self,
        registry: &mut SessionRegistry,
        session: SessionId,
        prefix: &[u8],
    ) -> Verdict {
        let database = redis::database_of(prefix);
        let Some(database) = database.filter(|it| prefix == KeyLayout::Single.prefix(*it)) else {
            return Verdict::refused(Code::BadMessage);
        };
        if self.owners_under(prefix).next().is_some() {
            return Verdict::NotYet;
        }
        if self.database_keys.of(database, KeyLayout::Single) == 0 {
            return answer(Status::Done, &[]);
        }

        // The ticks find the keys in the database's own pool.
        let has_pool = self.pool_of_write(prefix) != COMMON
            || self.reserve_database(registry, name::namespace(prefix));
        if !has_pool {
            return answer(Status::Full, &[]);
        }
        if self.pools[self.pool_of_write(prefix)].adopts {
            return Verdict::NotYet;
        }

        // This flush includes all that an earlier one has left.
        self.holds.all.retain(|it| !it.head.is_flush || *it.head.name != *prefix);
        if self.holds.all.len() == HOLDS_MAX {
            return Verdict::NotYet;
        }

        let head = Head {
            id: registry.issue_number(),
            session,
            name: prefix.into(),
            deadline: registry.clock(),
            deadline_max: registry.clock(),
            is_committed: true,
            is_flush: true,
            content: Content::Writes,
            growth: Added::default(),
        };
        self.holds.all.push(Hold { head, lists: VecDeque::new(), bytes: 0 });
        self.database_keys.on_flush(database);
        self.advance_flush(registry);
        answer(Status::Done, &[])
    }

    /// True if the entry in `slot` is flushed.
    #[inline(always)]
    pub(in crate::machine::cache) fn is_flushed(&self, slot: u32) -> bool {
        self.holds.all.iter().any(|Hold { head, .. }| {
            let entry = &self.entries[slot];
            head.is_flush && entry.version < head.id && entry.key().starts_with(&head.name)
        })
    }

    /// Removes an entry that was `found`, if it is flushed. Returns its slot otherwise.
    #[inline(always)]
    pub(in crate::machine::cache) fn remove_if_flushed(
        &mut self,
        registry: &mut SessionRegistry,
        found: Option<u32>,
    ) -> Option<u32> {
        let Some(slot) = found.filter(|slot| self.is_flushed(*slot)) else { return found };
        self.remove_flushed(registry, slot);
        None
    }

    /// Removes the next entries of the oldest flush, and ends it once none is left.
    pub(super) fn advance_flush(&mut self, registry: &mut SessionRegistry) {
        let Some(at) = self.holds.all.iter().position(|it| it.head.is_flush) else { return };
        let Head { id, ref name, .. } = self.holds.all[at].head;
        let pool = self.pool_of_write(name);

        // The pool may also have keys without the prefix, which other clients have stored.
        let mut next = match self.last_spared(id) {
            Some(slot) => self.pools[pool].by_version.after(self.entries[slot].rank),
            None => self.pools[pool].by_version.first(),
        };
        let mut spared = None;
        let mut removed_count = 0;
        while let Some(slot) = next.filter(|slot| self.entries[*slot].version < id) {
            if removed_count == FLUSHED_PER_ENTRY_MAX && self.is_flushed(slot) {
                if let Some(spared) = spared {
                    self.holds.last_spared = Some((id, self.entries[spared].key().into()));
                }
                return;
            }

            next = self.pools[pool].by_version.after(self.entries[slot].rank);
            if self.is_flushed(slot) {
                self.remove_flushed(registry, slot);
                removed_count += 1;
            } else {
                spared = Some(slot);
            }
        }
        self.holds.all.remove(at);
    }

    /// The slot of the last entry that flush `id` has passed over, unless that has changed since.
    fn last_spared(&self, id: u64) -> Option<u32> {
        let (_, key) = self.holds.last_spared.as_ref().filter(|(flush, _)| *flush == id)?;
        self.entries.find(key).filter(|slot| self.entries[*slot].version < id)
    }

    #[inline(never)]
    fn remove_flushed(&mut self, registry: &mut SessionRegistry, slot: u32) {
        registry.fills.note_write(self.entries[slot].key());
        self.remove_entry(registry, slot, ChangeKind::Deleted);
    }
}
