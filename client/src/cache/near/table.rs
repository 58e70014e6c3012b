//! The concurrent table of a near cache's entries. A hit takes no lock.
//!
//! The type is public only so that `client/benches/near.rs` can measure it without a cluster.
//!
//! # How it works
//! [`CachedEntries`] makes all decisions, under a mutex. Its insertions and removals are then
//! published to a hash table. Each slot points to a short immutable list, and a change replaces the
//! list. A reader that sees an outdated list is safe, because an invalidated entry is itself marked
//! as invalid ([`CachedEntry::read`]).
//!
//! A hit writes to no memory that other threads read, except the returned value's reference count.
//!
//! # Invariants
//! - After [`EntryTable::with`], the table has the same entries as [`CachedEntries`]. An
//!   invalidated entry is freed when its last reader finishes.
//! - A forked process uses no cached entry, because it would not see the invalidations that its
//!   parent acknowledges.
//!
//! # Limitations
//! - Each hit reads the precise clock, which costs more than the rest of the hit. The kernel's
//!   coarse clock can lag by the length of a virtual machine's pause, which is the case that the
//!   check must detect.
//! - A process created by a raw `clone` or `vfork` instead of `fork` is not detected.

use super::stats::{Counted, Tally};
use crate::cache::Entry;
use crate::core::{CachedEntries, CachedEntry, SessionId};
use crate::runtime::clock::Moment;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use foldhash::fast::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::sync::{Arc, Mutex, PoisonError};

/// There is a slot for so many bytes of copies: about one for each.
const SLOT_BYTES: usize = 512;
/// Past so many slots the lists grow longer.
const SLOTS_MAX: usize = 1 << 20;

/// A table of cached entries that all threads can read concurrently.
pub struct EntryTable {
    copies: Mutex<CachedEntries<Bytes>>,
    /// A power of two.
    slots: Box<[ArcSwapOption<Listed>]>,
    hasher: RandomState,
    pub(crate) tally: Tally,
    /// As it was when this was made.
    process: forkguard::Guard,
}

/// A copy, and the next one in the same slot.
struct Listed {
    /// The copy's: it is compared while the processor still fetches the copy.
    key: Arc<[u8]>,
    copy: Arc<CachedEntry<Bytes>>,
    next: Option<Arc<Listed>>,
}

impl EntryTable {
    /// Creates an empty table. See [`CachedEntries::new`] for the arguments.
    pub fn new(agent: SessionId, bytes_max: usize) -> EntryTable {
        let slots = (bytes_max / SLOT_BYTES).clamp(1, SLOTS_MAX).next_power_of_two();
        let slots = (0..slots).map(|_| ArcSwapOption::empty()).collect();
        let copies = Mutex::new(CachedEntries::new(agent, bytes_max));
        EntryTable {
            copies,
            slots,
            tally: Tally::default(),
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

    /// Returns a key's valid entry if it has at least this version. A missing key has version 0.
    fn find(&self, key: &[u8], version_min: u64) -> Option<Entry> {
        if self.is_forked() {
            return None;
        }
        let list = self.slot(key).load();
        let mut next = list.as_deref();
        while let Some(listed) = next {
            if *listed.key == *key {
                return read(&listed.copy, version_min, &self.tally);
            }
            next = listed.next.as_deref();
        }
        None
    }

    /// Runs `change` with exclusive access to the entries. When it returns, the changes are visible
    /// to all threads.
    pub fn with<R>(&self, change: impl FnOnce(&mut CachedEntries<Bytes>) -> R) -> R {
        let mut copies = self.copies.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut copies);
        copies.drain_changes().for_each(|copy| self.on_change(copy));
        result
    }

    /// Returns whether this process is a fork of the one that created the table.
    #[inline]
    pub fn is_forked(&self) -> bool {
        self.process.clone().detected_fork()
    }

    #[inline]
    fn slot(&self, key: &[u8]) -> &ArcSwapOption<Listed> {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(key);
        // The lower bits do.
        &self.slots[hasher.finish() as usize & (self.slots.len() - 1)]
    }

    /// A copy came or went: its slot gets a new list, of what is there.
    fn on_change(&self, changed: Arc<CachedEntry<Bytes>>) {
        let slot = self.slot(changed.key());
        let before = slot.load_full();
        let (mut list, mut next) = (None, before.as_deref());
        while let Some(listed) = next {
            if !listed.copy.is_dropped() {
                list = Some(Listed::before(list, Arc::clone(&listed.copy)));
            }
            next = listed.next.as_deref();
        }
        if !changed.is_dropped() {
            list = Some(Listed::before(list, changed));
        }
        slot.store(list);
    }
}

impl Listed {
    fn before(next: Option<Arc<Listed>>, copy: Arc<CachedEntry<Bytes>>) -> Arc<Listed> {
        Arc::new(Listed { key: Arc::clone(copy.key()), copy, next })
    }
}

/// The line, if its copy may be used now.
// Where this is inlined, the line is moved right after it was written. The processor waits for that, for a tenth of a hit.
#[inline(never)]
fn read(copy: &CachedEntry<Bytes>, version_min: u64, tally: &Tally) -> Option<Entry> {
    let (version, value) = copy.read(Moment::now).filter(|(version, _)| *version >= version_min)?;
    tally.count(Counted::Shared);
    Some(Entry { version, value: value.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
    use std::time::Duration;
    use wire::message::CacheNews;

    const LEASE_MS: u32 = 60_000;

    /// A shard's news, told at once.
    fn on_news(shelf: &EntryTable, (tenure, epoch): (u64, u64), lease_ms: u32, keys: &[u8]) {
        let (now, news) = (Moment::now(), CacheNews { tenure, lease_ms, last: 0, keys });
        shelf.with(|copies| copies.on_invalidations(now, (0, epoch, now), &news)).unwrap();
    }

    fn fill(shelf: &EntryTable, key: &[u8], version: u64) {
        let id = shelf.with(|copies| copies.begin_fill(Moment::now(), 0, key).0);
        let value = Bytes::from(version.to_le_bytes().to_vec());
        shelf.with(|copies| copies.on_filled(id, version, u64::MAX, value));
    }

    /// The copies in the table, those that were dropped too.
    fn listed(shelf: &EntryTable) -> usize {
        let lists = shelf.slots.iter().map(|slot| {
            let list = slot.load_full();
            std::iter::successors(list.as_deref(), |listed| listed.next.as_deref()).count()
        });
        lists.sum()
    }

    #[test]
    fn lines_that_share_a_slot_are_all_found_until_they_are_dropped() {
        let shelf = EntryTable {
            slots: Box::new([ArcSwapOption::empty()]),
            ..EntryTable::new([1; 16], 9999)
        };
        on_news(&shelf, (1, 1), LEASE_MS, b"");
        (1..=9_u8).for_each(|key| fill(&shelf, &[key], key.into()));
        fill(&shelf, &[5], 55);
        on_news(&shelf, (1, 1), LEASE_MS, &[1, 0, 1, 1, 0, 9]);
        let versions = (1..=9_u8).map(|key| shelf.get(&[key]).map_or(0, |line| line.version));
        assert_eq!(versions.collect::<Vec<_>>(), [0, 2, 3, 4, 55, 6, 7, 8, 0]);
        assert_eq!(listed(&shelf), 7);
    }

    #[test]
    fn a_process_that_stood_still_past_its_lease_uses_nothing() {
        let shelf = EntryTable::new([1; 16], 1 << 20);
        on_news(&shelf, (1, 1), 1_000, b"");
        fill(&shelf, b"a", 1);
        assert!(shelf.get(b"a").is_some());
        // Nobody tells it anything, and nothing is dropped.
        std::thread::sleep(Duration::from_millis(1_000));
        assert_eq!((shelf.get(b"a"), listed(&shelf)), (None, 1));
    }

    /// One drops copies, and only then says that a line has a newer version, as a shard does. News drop them, and sometimes another
    /// leader. Nobody who begins to read after that may find an older one.
    #[test]
    fn no_thread_reads_a_copy_once_it_was_said_to_be_dropped() {
        const LINES: usize = 4;
        let shelf = EntryTable::new([1; 16], 1 << 20);
        let written: [AtomicU64; LINES] = Default::default();
        let (stops, hits) = (AtomicBool::new(false), AtomicU64::new(0));
        let read = || {
            while !stops.load(Ordering::Relaxed) {
                for (key, written) in (0_u8..).zip(&written) {
                    let least = written.load(Ordering::Acquire);
                    let Some(line) = shelf.get(&[key]) else { continue };
                    assert!(line.version >= least, "{} after {least}", line.version);
                    assert_eq!(line.value[..], line.version.to_le_bytes());
                    hits.fetch_add(1, Ordering::Relaxed);
                }
            }
        };
        std::thread::scope(|scope| {
            let readers: Vec<_> = (0..3).map(|_| scope.spawn(read)).collect();
            let (mut epoch, mut version) = (1, 0);
            on_news(&shelf, (1, epoch), LEASE_MS, b"");
            let reads = || hits.load(Ordering::Relaxed);
            // A reader ends early only by a finding, and the scope tells it.
            while (reads() < 200_000 || version < 40_000)
                && !readers.iter().any(|it| it.is_finished())
            {
                version += 1;
                let (line, tenure) = (version as usize % LINES, 1 + version / 64 * 64);
                let key = [line as u8];
                on_news(&shelf, (tenure, epoch), LEASE_MS, &[&[1, 0], &key[..]].concat());
                epoch = shelf.with(|copies| copies.follow(Moment::now(), 0).epoch);
                // A lease, if it was another leader.
                on_news(&shelf, (tenure, epoch), LEASE_MS, b"");
                written[line].store(version, Ordering::Release);
                fill(&shelf, &key, version);
            }
            stops.store(true, Ordering::Relaxed);
        });
        assert!(listed(&shelf) <= LINES);
    }
}
