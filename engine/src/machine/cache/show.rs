//! Reads that cover many entries: lists, multi-key reads, watches and the report of usage.
//!
//! The cost of one page of a list, or one batch of changes, is bounded regardless of the number of
//! entries.

use super::changes::LoggedChange;
use super::namespaces::COMMON_PART;
use super::{Cache, ChangeKind, Pool};
use crate::limits::{CACHE_LIST_BYTES_MAX, CACHE_SCANNED_MAX, SCRIPT_SCANNED_MAX};
use crate::machine::collections::table::Row as _;
use crate::machine::pagination::{ListPage, PageLimits};
use crate::machine::sessions::{SessionRegistry, left_ms};
use crate::machine::{ReadAt, View};
use crate::time::Elapsed;
use alloc::vec::Vec;
use keyspace::job::{self, Listing};
use wire::cache::{Change, Row, near_cache_number, read_keys};
use wire::limits::{NAME_BYTES_MAX, READ_KEYS_MAX, VALUE_BYTES_MAX};
use wire::message::{CacheChanges, CacheList, CacheRead, CacheRows, CacheState, CacheWatch};
use wire::queues::{Row as _, UsageRow};
use wire::usage::{Resource, scope};
use wire::{Code, name};

impl Cache {
    /// The sequence number of the last change to any cache entry, or 0 if no change is known.
    pub(in crate::machine) fn last_change(&self) -> u64 {
        self.changes.last()
    }

    /// The keys of the changes from this number on, or `None` if some are forgotten.
    pub(in crate::machine) fn keys_changed_since(
        &self,
        number: u64,
    ) -> Option<impl Iterator<Item = &[u8]>> {
        Some(self.changes.since(number, &[])?.map(|change| change.key))
    }

    /// The state of an entry. The fields about near-cache copies are left for the leader to fill
    /// in.
    pub(in crate::machine) fn show(
        &self,
        registry: &SessionRegistry,
        key: &[u8],
        at: Elapsed,
    ) -> CacheState {
        // A TTL runs on the expiry clock, which also counts the cluster's downtime.
        let expiry_now = registry.expiry_time(at);
        let entry = self.entries.find(key).map(|slot| &self.entries[slot]);
        let entry = entry.filter(|entry| entry.deadline > expiry_now);

        // An ownership lease runs on the shard's clock, as `at` does. Even an overdue lease keeps
        // other clients out until its timer has fired, so it is still shown.
        let owner = self.owners.find(key).map(|slot| &self.owners[slot]);

        CacheState {
            version: entry.map_or(0, |entry| entry.version),
            left_ms: entry.map_or(0, |entry| left_ms(entry.deadline, expiry_now)),
            // An owned entry reports at least 1 ms, because 0 means that it has no owner.
            owned_ms: owner.map_or(0, |owner| left_ms(owner.deadline, at).max(1)),
            agent: owner.map_or(0, |owner| near_cache_number(owner.near_cache.0)),
            sharing: self.sharing_mode(key),
            waited_ms: 0,
            closed_ms: 0,
            copies: 0,
            restless: 0,
        }
    }

    /// Reads several entries atomically. If any of them cannot be read now, the whole read fails.
    pub(in crate::machine) fn read_together(
        &self,
        registry: &SessionRegistry,
        read: &CacheRead<'_>,
        at: ReadAt,
    ) -> View<'_> {
        let keys = match keys_of(read) {
            Ok(keys) => keys,
            Err(code) => return View::Refused(code),
        };
        assert!(keys.len() <= READ_KEYS_MAX, "a read is bounded");

        let mut entries = Vec::with_capacity(keys.len());
        for key in keys {
            let entry = match self.view(registry, self.probe(key), key, at.clock) {
                View::Entry { version, value } => (version, value),
                // An absent key has version 0.
                View::Refused(Code::KeyUnknown) => (0, &[][..]),
                other => return other,
            };
            entries.push(entry);
        }

        let value_bytes: usize = entries.iter().map(|(_, value)| value.len()).sum();
        if value_bytes > VALUE_BYTES_MAX {
            return View::Refused(Code::TooLarge);
        }
        View::Entries { mark: registry.issued(), entries: entries.into() }
    }

    /// Lists one page of the keys that start with a prefix, for a script.
    pub(in crate::machine) fn list_for_script(
        &self,
        listing: Listing<'_>,
        now: Elapsed,
    ) -> job::Entry {
        let end = self.entries.slots().min(listing.cursor.saturating_add(SCRIPT_SCANNED_MAX));
        let mut keys = Vec::new();
        for slot in listing.cursor..end {
            if let Some(entry) = self.entries.get(slot)
                && entry.key().starts_with(listing.prefix)
                && entry.deadline > now
                && !self.is_flushed(slot)
            {
                wire::cache::put_key(&mut keys, entry.key());
            }
        }

        let next = if end < self.entries.slots() { end } else { 0 };
        job::Entry { version: next.into(), deadline: 0, value: keys, collection: None }
    }

    /// Lists one page of the keys that start with a prefix.
    pub(in crate::machine) fn list(
        &self,
        registry: &SessionRegistry,
        list: &CacheList<'_>,
        at: ReadAt,
    ) -> View<'static> {
        // A hold stages writes, and applies them over several log entries after its commit was
        // acknowledged. Until it has finished, the list would miss some of those keys.
        if self.holds.is_applying() {
            return View::Refused(Code::Busy);
        }

        let now = registry.expiry_time(at.clock);
        let write_row = |slot: u32, rows: &mut Vec<u8>| {
            let Some(entry) = self.entries.get(slot) else { return };
            let is_listed = entry.deadline > now
                && entry.key().starts_with(list.prefix)
                && !self.is_flushed(slot)
                && !registry.is_foreign_row(entry.key());
            if is_listed {
                let bytes = entry.collection_cost().max(entry.value().len() as u64);
                let value_bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
                let left_ms = left_ms(entry.deadline, now);
                Row { key: entry.key(), version: entry.version, left_ms, value_bytes }.write(rows);
            }
        };

        let slots = u32::try_from(CACHE_SCANNED_MAX).expect("the limit fits a u32");
        let limits = PageLimits { slots, rows: list.rows_max, bytes: CACHE_LIST_BYTES_MAX };
        let ListPage { cursor, restarted, rows } =
            ListPage::read(list.cursor, at.tenure, self.entries.slots(), &limits, write_row);

        let mut body = Vec::new();
        CacheRows { cursor, anew: restarted, rows: &rows }.encode(&mut body);
        View::Answer { kind: CacheRows::KIND, body }
    }

    /// Serves a watch: returns the changes to its keys since its cursor.
    pub(in crate::machine) fn watch(
        &self,
        registry: &SessionRegistry,
        watch: &CacheWatch<'_>,
    ) -> View<'static> {
        // Every change so far has a number below `end`.
        let end = registry.issued() + 1;
        let mut cursor = end;
        let mut rows = Vec::new();

        // A watch without a cursor gets no changes, only the cursor from which to continue.
        let has_cursor = watch.cursor > 0;
        if has_cursor {
            if watch.cursor > end {
                // This shard never issued the cursor; it may come from another cluster.
                return View::Refused(Code::ChangesForgotten);
            }
            let Some(changes) = self.changes.since(watch.cursor, watch.prefix) else {
                return View::Refused(Code::ChangesForgotten);
            };

            let stopped_at = self.append_watched(registry, changes, watch.prefix, &mut rows);
            cursor = stopped_at.unwrap_or(end);

            // A watch that may wait is not answered while there is nothing to report.
            let is_caught_up = cursor == end;
            if rows.is_empty() && is_caught_up && watch.wait_ms > 0 {
                return View::Quiet;
            }
        }
        assert!(cursor <= end, "the cursor is not in the future");

        let mut body = Vec::new();
        CacheChanges { cursor, rows: &rows }.encode(&mut body);
        View::Answer { kind: CacheChanges::KIND, body }
    }

    /// Appends the changes to keys with `prefix` to `rows`. If a limit of the reply stops it early,
    /// returns the number of the change at which to continue.
    fn append_watched<'a>(
        &self,
        registry: &SessionRegistry,
        changes: impl Iterator<Item = LoggedChange<'a>>,
        prefix: &[u8],
        rows: &mut Vec<u8>,
    ) -> Option<u64> {
        for (inspected, change) in changes.enumerate() {
            if inspected >= CACHE_SCANNED_MAX || rows.len() >= CACHE_LIST_BYTES_MAX {
                return Some(change.number);
            }

            // Skip keys that this shard does not own. After a split, its change log still has
            // the earlier changes of keys that now belong to the other shard.
            let is_watched = change.key.starts_with(prefix) && registry.owns(change.key);
            if !is_watched {
                continue;
            }

            let fits = self.append_change(&change, rows);
            if !fits {
                return Some(change.number);
            }
        }
        None
    }

    /// Appends a change to `rows`. Returns false if the reply has no room left for the change's
    /// value.
    fn append_change(&self, change: &LoggedChange<'_>, rows: &mut Vec<u8>) -> bool {
        let &LoggedChange { number, mut became, key } = change;

        // The log has no values, so a write's value is known only while the entry still has that
        // version.
        let mut value = &[][..];
        if became == ChangeKind::Written {
            let entry = self.entries.find(key).map(|slot| &self.entries[slot]);
            match entry.filter(|entry| entry.version == number) {
                Some(entry) if entry.has_collection() => became = ChangeKind::Other,
                Some(entry) => value = entry.value(),
                None => became = ChangeKind::Passed,
            }
        }

        if !rows.is_empty() && rows.len() + value.len() > CACHE_LIST_BYTES_MAX {
            return false;
        }
        Change { number, became, key, value }.write(rows);
        true
    }
}

/// Decodes and validates the keys of a multi-key read.
pub(in crate::machine) fn keys_of<'a>(read: &CacheRead<'a>) -> Result<Vec<&'a [u8]>, Code> {
    if read.more.len() > READ_KEYS_MAX * NAME_BYTES_MAX {
        return Err(Code::BadMessage);
    }

    let mut keys = read_keys(read.more).map_err(|_| Code::BadMessage)?;
    keys.insert(0, read.key);
    if keys.len() > READ_KEYS_MAX || !keys.iter().all(|key| name::is_valid(key)) {
        return Err(Code::BadMessage);
    }

    let are_together = keys.iter().all(|key| name::tag(key) == name::tag(read.key));
    if are_together { Ok(keys) } else { Err(Code::BatchApart) }
}

impl Cache {
    /// Appends the cache's rows of the shard's usage (`machine/usage.rs`).
    pub(in crate::machine) fn write_usage(&self, out: &mut Vec<u8>) {
        let all = UsageRow::new(scope::SHARD, &[], Resource::CacheMemory, self.bytes());
        UsageRow { evicts: true, ..all.lent(self.limit) }.write(out);

        let keys = self.entries.len() as u64;
        let row = UsageRow::new(scope::SHARD, &[], Resource::Keys, keys);
        row.capped(keys, self.entries_max as u64).write(out);

        // An empty pool without a budget claims nothing, like a namespace that has no pool yet.
        let spare = self.pinned_capacity(&Pool::new(0), 0);
        UsageRow::new(scope::ABSENT, &[], Resource::UnevictableMemory, 0).lent(spare).write(out);

        let (evicting, pinned): (Vec<_>, Vec<_>) = self.pools.iter().partition(|it| it.evicts);
        let used = pinned.iter().map(|pool| pool.bytes).sum();
        let reserved = evicting.iter().map(|pool| pool.claim(0)).sum();
        let capacity = (self.limit - self.limit / COMMON_PART).saturating_sub(reserved);
        let row = UsageRow::new(scope::SHARD, &[], Resource::UnevictableMemory, used);
        row.lent(capacity).write(out);

        for (_, namespace) in self.namespaces.iter().filter(|(_, it)| it.has_own_pool()) {
            self.usage_of(&namespace.name, &self.pools[namespace.pool]).write(out);
        }
    }

    /// The use and the limit of a namespace that has its own pool.
    fn usage_of<'a>(&self, name: &'a [u8], pool: &Pool) -> UsageRow<'a> {
        let resource =
            if pool.evicts { Resource::CacheMemory } else { Resource::UnevictableMemory };
        let row = UsageRow::new(scope::NAMESPACE, name, resource, pool.bytes);
        let row = UsageRow { evicts: pool.evicts, ..row };

        // An allowance moves between the shards, so its total has a row of its own.
        match pool.reserved {
            Some(_) => row.capped(pool.bytes, pool.cap),
            None if pool.evicts => row,
            None => row.lent(self.pinned_capacity(pool, 0)),
        }
    }
}
