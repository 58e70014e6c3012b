//! The concurrent table of a near cache's entries. A hit takes no lock.
//!
//! The type is public only so that `client/benches/near.rs` can measure it without a cluster.
//!
//! # How it works
//! [`CachedEntries`] makes all decisions, under a mutex. Its insertions and removals are then
//! published to a hash table. Each bucket of that table (a *slot*) points to a short immutable list
//! of entries, and a change replaces the list. A reader that sees an outdated list is safe, because
//! an invalidated entry is itself marked as invalid ([`CachedEntry::read`]).
//!
//! Replacing a list takes time for each thread of the process. So a dropped entry stays in its list
//! for a while: its key is usually read again soon, and one replacement then serves both changes.
//! When many entries are dropped at once, as at a leader change, they leave their lists a few at a
//! time. Otherwise the client's I/O thread, which also renews its locks, would pause for seconds.
//!
//! A hit writes to no memory that other threads read, except the returned value's reference count.
//!
//! # Invariants
//! - After [`EntryTable::with`], the table has the same valid entries as [`CachedEntries`]. With
//!   its dropped entries, it exceeds the capacity by at most `1 / DROPPED_PART`.
//! - A forked process uses no cached entry, because it would not see the invalidations that its
//!   parent acknowledges.
//!
//! # Limitations
//! - Each hit reads the precise clock to check that the entry's lease has not expired. That costs
//!   more than the rest of the hit. The kernel's cheaper coarse clock is unsafe here: after a
//!   virtual machine's pause it can lag by the length of the pause, so an expired lease would look
//!   valid.
//! - A process created by a raw `clone` or `vfork` instead of `fork` is not detected.

use super::stats::{Counter, Counters};
use crate::cache::Entry;
use crate::core::{CachedEntries, CachedEntry, SessionId};
use crate::runtime::clock::Moment;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use foldhash::fast::RandomState;
use std::collections::VecDeque;
use std::hash::{BuildHasher, Hasher};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The number of bytes of cache capacity per hash slot, chosen to give about one slot per entry.
const SLOT_BYTES: usize = 512;
/// The maximum number of hash slots. Beyond this, a larger cache has more entries in each slot's
/// list.
const SLOTS_MAX: usize = 1 << 20;
/// Dropped entries may take one part in this many of the capacity.
const DROPPED_PART: usize = 32;
/// The number of lists that one call may replace or free just to return memory.
const LISTS_AT_ONCE_MAX: usize = 64;

/// A table of cached entries that all threads can read concurrently.
pub struct EntryTable {
    entries: Mutex<(CachedEntries<Bytes>, Dropped)>,
    /// The hash slots. Their number is a power of two.
    slots: Box<[ArcSwapOption<ListNode>]>,
    hasher: RandomState,
    pub(crate) counters: Counters,
    /// Identifies the process that created the table, to detect a fork.
    process: forkguard::Guard,
}

/// The dropped entries that may still be in their lists.
struct Dropped {
    /// Each entry with its cost, oldest first.
    queue: VecDeque<(Weak<CachedEntry<Bytes>>, usize)>,
    bytes: usize,
    bytes_max: usize,
}

/// A node in a slot's linked list of entries.
struct ListNode {
    /// The entry's key, duplicated here so that it can be compared while the CPU still fetches the
    /// entry.
    key: Arc<[u8]>,
    cached: Arc<CachedEntry<Bytes>>,
    next: Option<Arc<ListNode>>,
}

impl EntryTable {
    /// Creates an empty table. See [`CachedEntries::new`] for the arguments.
    pub fn new(near_cache_id: SessionId, bytes_max: usize) -> EntryTable {
        let slots = (bytes_max / SLOT_BYTES).clamp(1, SLOTS_MAX).next_power_of_two();
        let slots = (0..slots).map(|_| ArcSwapOption::empty()).collect();
        let dropped =
            Dropped { queue: VecDeque::new(), bytes: 0, bytes_max: bytes_max / DROPPED_PART };
        let entries = Mutex::new((CachedEntries::new(near_cache_id, bytes_max), dropped));
        EntryTable {
            entries,
            slots,
            counters: Counters::default(),
            hasher: RandomState::default(),
            process: forkguard::new(),
        }
    }

    /// Returns a key's cached entry, if it is currently valid. It never blocks.
    pub fn get(&self, key: &[u8]) -> Option<Entry> {
        self.find(key, 1)
    }

    /// Like [`EntryTable::get`], but returns `Some(None)` for a key that is cached as missing.
    #[inline]
    pub(crate) fn lookup(&self, key: &[u8]) -> Option<Option<Entry>> {
        self.find(key, 0).map(|entry| (entry.version > 0).then_some(entry))
    }

    /// Returns a key's cached entry if it is valid and its version is at least `version_min`. A key
    /// that is cached as missing has version 0.
    fn find(&self, key: &[u8], version_min: u64) -> Option<Entry> {
        if self.is_forked() {
            return None;
        }

        let list = self.slot(key).load();
        let mut next = list.as_deref();
        while let Some(listed) = next {
            if *listed.key == *key {
                return read(&listed.cached, version_min, &self.counters);
            }
            next = listed.next.as_deref();
        }
        None
    }

    /// Runs `change` with exclusive access to the entries. When it returns, the changes are visible
    /// to all threads.
    pub fn with<R>(&self, change: impl FnOnce(&mut CachedEntries<Bytes>) -> R) -> R {
        let (entries, dropped) = &mut *self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(entries);

        for cached in entries.drain_changes() {
            if cached.is_dropped() { dropped.push(&cached) } else { self.on_change(cached) }
        }

        // Make the room that new entries need. Then return a little more of the memory.
        while let Some(cached) = dropped.pop_excess(entries.bytes_free()) {
            self.on_change(cached);
        }
        for cached in std::iter::from_fn(|| dropped.pop_excess(0)).take(LISTS_AT_ONCE_MAX) {
            self.on_change(cached);
        }
        result
    }

    /// Returns whether this process is a fork of the one that created the table.
    #[inline]
    pub fn is_forked(&self) -> bool {
        self.process.clone().detected_fork()
    }

    #[inline]
    fn slot(&self, key: &[u8]) -> &ArcSwapOption<ListNode> {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(key);
        // The slot count is a power of two, so the low bits select the slot.
        &self.slots[hasher.finish() as usize & (self.slots.len() - 1)]
    }

    /// Rebuilds a slot's list after an entry was added or dropped.
    fn on_change(&self, changed: Arc<CachedEntry<Bytes>>) {
        let slot = self.slot(changed.key());
        let before = slot.load_full();

        let mut list = None;
        let mut next = before.as_deref();
        while let Some(listed) = next {
            if !listed.cached.is_dropped() {
                list = Some(ListNode::before(list, Arc::clone(&listed.cached)));
            }
            next = listed.next.as_deref();
        }
        if !changed.is_dropped() {
            list = Some(ListNode::before(list, changed));
        }

        slot.store(list);
    }
}

impl Drop for EntryTable {
    /// Frees the lists without delaying the caller. To drop a slot takes as long as to replace its
    /// list, even if it is empty.
    fn drop(&mut self) {
        let mut occupied = Vec::new();
        for slot in std::mem::take(&mut self.slots) {
            // An empty slot owns no memory.
            let is_empty = slot.load().is_none();
            if is_empty { std::mem::forget(slot) } else { occupied.push(slot) }
        }

        // If no thread can start, its closure is dropped here, which frees the lists too.
        if occupied.len() > LISTS_AT_ONCE_MAX {
            let builder = std::thread::Builder::new().name(String::from("tercet-free"));
            let _detached = builder.spawn(move || drop(occupied));
        }
    }
}

impl Dropped {
    fn push(&mut self, cached: &Arc<CachedEntry<Bytes>>) {
        self.bytes += cached.cost();
        self.queue.push_back((Arc::downgrade(cached), cached.cost()));
    }

    /// Takes the oldest entry that has not been freed yet, while the entries exceed their limit by
    /// more than `spare_bytes`.
    fn pop_excess(&mut self, spare_bytes: usize) -> Option<Arc<CachedEntry<Bytes>>> {
        while self.bytes.saturating_sub(spare_bytes) > self.bytes_max {
            let (cached, cost) = self.queue.pop_front()?;
            self.bytes -= cost;
            if let Some(cached) = cached.upgrade() {
                return Some(cached);
            }
        }
        None
    }
}

impl ListNode {
    fn before(next: Option<Arc<ListNode>>, cached: Arc<CachedEntry<Bytes>>) -> Arc<ListNode> {
        Arc::new(ListNode { key: Arc::clone(cached.key()), cached, next })
    }
}

/// Returns the entry if it is valid now, and counts the hit.
///
/// If this function is inlined, the compiler writes the result to memory and immediately copies it.
/// Reading the bytes that were just written stalls the CPU, which makes a hit about 10 % slower.
#[inline(never)]
fn read(cached: &CachedEntry<Bytes>, version_min: u64, counters: &Counters) -> Option<Entry> {
    let (version, value) =
        cached.read(Moment::now).filter(|(version, _)| *version >= version_min)?;
    counters.count(Counter::SharedHit);
    Some(Entry { version, value: value.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
    use std::time::Duration;
    use wire::message::CacheNews;

    const LEASE_MS: u32 = 60_000;

    /// Delivers a shard's invalidations and lease without delay.
    fn on_invalidations(table: &EntryTable, tenure: u64, epoch: u64, lease_ms: u32, keys: &[u8]) {
        let (now, invalidations) = (Moment::now(), CacheNews { tenure, lease_ms, last: 0, keys });
        table
            .with(|entries| entries.on_invalidations(now, (0, epoch, now), &invalidations))
            .unwrap();
    }

    fn fill(table: &EntryTable, key: &[u8], version: u64) {
        let id = table.with(|entries| entries.begin_fill(Moment::now(), 0, key).0);
        let value = Bytes::from(version.to_le_bytes().to_vec());
        table.with(|entries| entries.on_filled(id, version, u64::MAX, value));
    }

    /// Counts the entries in the table, including dropped ones.
    fn listed(table: &EntryTable) -> usize {
        let lists = table.slots.iter().map(|slot| {
            let list = slot.load_full();
            std::iter::successors(list.as_deref(), |listed| listed.next.as_deref()).count()
        });
        lists.sum()
    }

    #[test]
    fn entries_that_share_a_slot_are_all_found_until_they_are_dropped() {
        let mut table = EntryTable::new([1; 16], 9999);
        table.slots = Box::new([ArcSwapOption::empty()]);
        on_invalidations(&table, 1, 1, LEASE_MS, b"");
        (1..=9_u8).for_each(|key| fill(&table, &[key], key.into()));
        fill(&table, &[5], 55);
        on_invalidations(&table, 1, 1, LEASE_MS, &[1, 0, 1, 1, 0, 9]);
        let versions = (1..=9_u8).map(|key| table.get(&[key]).map_or(0, |entry| entry.version));
        assert_eq!(versions.collect::<Vec<_>>(), [0, 2, 3, 4, 55, 6, 7, 8, 0]);
        assert_eq!(listed(&table), 7);
    }

    #[test]
    fn dropped_entries_miss_and_stay_within_their_part_of_the_capacity() {
        // The dropped part has room for 10 entries.
        let table = EntryTable::new([1; 16], DROPPED_PART * 4_400);
        on_invalidations(&table, 1, 1, LEASE_MS, b"");
        (0..200).for_each(|key| fill(&table, &[key], 1));
        (0..200).for_each(|key| on_invalidations(&table, 1, 1, LEASE_MS, &[1, 0, key]));
        assert!((0..200).all(|key| table.get(&[key]).is_none()));
        assert!((1..=10).contains(&listed(&table)), "{}", listed(&table));
        fill(&table, &[199], 2);
        assert_eq!(table.get(&[199]).map(|entry| entry.version), Some(2));
    }

    /// Caches a key for each of the numbers.
    fn fill_all(table: &EntryTable, numbers: std::ops::Range<u16>) {
        numbers.for_each(|number| fill(table, &number.to_le_bytes(), 1));
    }

    #[test]
    fn the_entries_of_a_former_leader_leave_their_lists_a_few_at_a_time() {
        // The dropped part has room for 76 entries.
        let table = EntryTable::new([1; 16], 1 << 20);
        on_invalidations(&table, 1, 1, LEASE_MS, b"");
        fill_all(&table, 0..2_000);

        on_invalidations(&table, 2, 1, LEASE_MS, b"");
        assert!(table.get(&[0, 0]).is_none());
        assert!(listed(&table) > 1_700, "{}", listed(&table));

        (0..2_000 / LISTS_AT_ONCE_MAX).for_each(|_| table.with(|_| ()));
        assert!(listed(&table) <= 76, "{}", listed(&table));
    }

    #[test]
    fn dropped_entries_give_way_to_a_large_entry_at_once() {
        let table = EntryTable::new([1; 16], 4 << 20);
        on_invalidations(&table, 1, 1, LEASE_MS, b"");
        fill_all(&table, 0..9_000);

        let id = table.with(|entries| entries.begin_fill(Moment::now(), 0, b"large").0);
        table.with(|entries| entries.on_filled(id, 1, u64::MAX, vec![7; 1 << 20].into()));

        assert!(table.get(b"large").is_some());
        let small_entries_max = ((3 << 20) + (4 << 20) / DROPPED_PART) / 426;
        assert!(listed(&table) <= small_entries_max + 1, "{}", listed(&table));
    }

    #[test]
    fn a_dropped_table_frees_its_values() {
        for entries in [1, 2_000] {
            let table = EntryTable::new([1; 16], 1 << 20);
            on_invalidations(&table, 1, 1, LEASE_MS, b"");
            fill_all(&table, 0..entries);
            let value = table.get(&[0, 0]).unwrap().value;
            assert!(!value.is_unique());

            drop(table);
            let is_freed = (0..6_000).any(|_| {
                std::thread::sleep(Duration::from_millis(10));
                value.is_unique()
            });
            assert!(is_freed, "with {entries} entries");
        }
    }

    #[test]
    fn a_process_that_stalled_past_its_lease_gets_no_hit() {
        let table = EntryTable::new([1; 16], 1 << 20);
        on_invalidations(&table, 1, 1, 1_000, b"");
        fill(&table, b"a", 1);
        assert!(table.get(b"a").is_some());
        // No invalidation arrives, so the entry stays in the table.
        std::thread::sleep(Duration::from_millis(1_000));
        assert_eq!((table.get(b"a"), listed(&table)), (None, 1));
    }

    /// The writer thread acts like a shard: it invalidates an entry, sometimes by a leader change,
    /// and only then publishes the new version. A read that begins after the publication must not
    /// see an older version.
    #[test]
    fn no_thread_reads_an_entry_after_its_invalidation() {
        const KEYS: usize = 4;
        let table = EntryTable::new([1; 16], 1 << 20);
        let written: [AtomicU64; KEYS] = Default::default();
        let (stops, hits) = (AtomicBool::new(false), AtomicU64::new(0));
        let read = || {
            while !stops.load(Ordering::Relaxed) {
                for (key, written) in (0_u8..).zip(&written) {
                    let least = written.load(Ordering::Acquire);
                    let Some(entry) = table.get(&[key]) else { continue };
                    assert!(entry.version >= least, "{} after {least}", entry.version);
                    assert_eq!(entry.value[..], entry.version.to_le_bytes());
                    hits.fetch_add(1, Ordering::Relaxed);
                }
            }
        };
        std::thread::scope(|scope| {
            let readers: Vec<_> = (0..3).map(|_| scope.spawn(read)).collect();
            let (mut epoch, mut version) = (1, 0);
            on_invalidations(&table, 1, epoch, LEASE_MS, b"");
            let reads = || hits.load(Ordering::Relaxed);
            // A reader ends early only if an assertion fails. The scope propagates that panic.
            while (reads() < 200_000 || version < 40_000)
                && !readers.iter().any(|it| it.is_finished())
            {
                version += 1;
                let (index, tenure) = (version as usize % KEYS, 1 + version / 64 * 64);
                let key = [index as u8];
                on_invalidations(&table, tenure, epoch, LEASE_MS, &[&[1, 0], &key[..]].concat());
                epoch = table.with(|entries| entries.follow(Moment::now(), 0).epoch);
                // Obtain a new lease, in case the leader has changed.
                on_invalidations(&table, tenure, epoch, LEASE_MS, b"");
                written[index].store(version, Ordering::Release);
                fill(&table, &key, version);
            }
            stops.store(true, Ordering::Relaxed);
        });
        assert!(listed(&table) <= KEYS);
    }
}
