//! The replacement policy: chooses which entries to evict when a pool runs out of room.
//!
//! # How it works
//!
//! - Reads are not logged, so replicas cannot agree on them. The leader chooses the victims, and lists them in a
//!   [`kind::EVICT`](crate::entry::kind::EVICT) log entry. [`budget`](super::budget) decides when.
//! - The policy is S3-FIFO on a single list in version order. The newest tenth of the budget is *young*. An entry that
//!   was not read while young is evicted. A clock *hand* sweeps the old entries, and evicts those that were not read
//!   since its last pass.
//! - A key that was evicted young is remembered for a while as a *ghost*. Writing it again counts as a read.
//! - A *lap* of the hand covers the entries that were old when the lap began. Entries that become old meanwhile wait
//!   for the next lap.
//! - Under [`Eviction::Lru`], no entry is evicted young, and at most one read counts. That is the clock algorithm.
//! - The hand spares [recent](super::recency) entries, and entries that a near cache has, because the leader does not
//!   see their reads.
//! - If near-cache copies pin a quarter of a pool, the next lap is a *probe*, which invalidates all copies. The hand
//!   then pauses, so that near caches can fetch again what they still use. A new leader's hand pauses too. Meanwhile
//!   only young entries are evicted.
//! - After several laps without a victim, the hand stops sparing copied entries, and then recent ones. So it always
//!   finds a victim.
//! - Each pool has its own hand and ghosts.
//!
//! None of this is replicated or stored in a snapshot. A leader that has seen no reads evicts the oldest entries.
//!
//! # Invariants
//!
//! - Entries with versions up to `last_old_version` are old, and later ones are young.
//! - An entry that was written after it was chosen is not evicted.
//!
//! # Sources
//!
//! Yang, Zhang, Qiu, Yue, Rashmi: FIFO queues are all you need for cache eviction, 2023.

use super::budget::{EVICT_START_DIVISOR, EVICT_STOP_DIVISOR};
use super::recency::READS_MAX;
use super::shadow::Shadow;
use super::{COMMON, Cache, CacheEntry, ChangeKind, EntryOrder, EntryTable, Pool};
use crate::limits::{CACHE_SCANNED_MAX, EVICTED_KEYS_BYTES_MAX};
use crate::machine::collections::table::{Probe, Row as _};
use crate::machine::sessions::SessionRegistry;
use crate::status::ShadowStatus;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cell::RefCell;
use wire::bytes::{Put, Reader, Short};
use wire::cache::put_key;
use wire::message::Eviction;

/// Young entries get `1 / YOUNG` of the budget.
pub(super) const YOUNG: u64 = 10;
/// The most entries that one round inspects.
const INSPECTED_MAX: usize = 4 * CACHE_SCANNED_MAX;
/// A probe follows a lap in which near caches had copies of more than `1 / COPIED` of the pool's bytes.
const COPIED: u64 = 4;
/// The number of laps without a victim after which copied entries are no longer spared. By then all read counts have
/// reached 0, even those of entries that were fetched again after a probe.
const COPIES_SPARED_LAPS: u8 = READS_MAX + 3;
/// The number of laps without a victim after which recent entries are no longer spared either.
const RECENT_SPARED_LAPS: u8 = COPIES_SPARED_LAPS + 1;
/// The bounds on the size of the ghost table. Both are powers of two.
const GHOSTS_MIN: usize = 1 << 10;
const GHOSTS_MAX: usize = 1 << 20;

/// The inputs and results of one round in which the leader chooses victims.
#[derive(Default)]
pub struct EvictionRound {
    /// True if readers have not yet had time to show which entries they use, since the election or the last probe.
    pub awaits_readers: bool,
    /// The chosen victims, in the format of [`read_victims`].
    pub victims: Vec<u8>,
    /// The keys that near caches must drop.
    pub probed: Vec<Box<[u8]>>,
    /// The round ended at its limit of work, so the next one need not wait.
    pub is_cut_short: bool,
}

/// One lap of the hand.
#[derive(Clone, Copy, Default)]
struct Lap {
    /// The highest version that the lap covers.
    end: u64,
    /// The number of consecutive laps without a victim, including this one.
    without_victim: u8,
    /// The total cost of the entries passed so far that a near cache has.
    copied_bytes: u64,
    spares_copies: bool,
    spares_recent: bool,
    /// True if this lap invalidates near-cache copies. The hand pauses at its end.
    probes: bool,
}

impl Lap {
    /// The lap after this one, up to version `end`, in a pool that holds `bytes`.
    fn next(self, end: u64, bytes: u64) -> Lap {
        // One probe is enough until there is a victim again: what was fetched since then is in use.
        let probes = !self.probes && self.without_victim <= 1 && self.copied_bytes > bytes / COPIED;
        let without_victim = self.without_victim.saturating_add(1);
        let spares_copies = without_victim <= COPIES_SPARED_LAPS;
        let spares_recent = without_victim <= RECENT_SPARED_LAPS;
        Lap { end, without_victim, copied_bytes: 0, spares_copies, spares_recent, probes }
    }
}

/// The leader's replacement state for one pool. Tracking starts when the pool first runs out of room.
#[derive(Default)]
pub(super) struct Replacement {
    /// True under [`Eviction::Lru`], which evicts no entry for being unread while young.
    is_lru: bool,
    /// Entries up to this version are old.
    last_old_version: u64,
    /// The slot of the oldest young entry.
    young: Option<u32>,
    young_bytes: u64,
    /// The slot of the old entry that the hand inspects next.
    hand: Option<u32>,
    lap: Lap,
    /// A direct-mapped table of fingerprints of keys that were evicted young; 0 = vacant. Empty until tracking starts.
    ghosts: Vec<u32>,
    /// A simulation of the other policy. It is in a `RefCell` because reads update it through a shared reference.
    shadow: Option<Box<RefCell<Shadow>>>,
}

impl Replacement {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        !self.ghosts.is_empty()
    }

    /// Starts tracking. All existing entries count as old.
    fn begin(&mut self, entries: usize, newest: u64, bytes_max: u64) {
        let places = entries.next_power_of_two().clamp(GHOSTS_MIN, GHOSTS_MAX);
        self.forget();
        (self.last_old_version, self.ghosts) = (newest, alloc::vec![0; places]);
        // A new leader knows as little about readers as one that has just probed, so its hand pauses too.
        self.lap.probes = true;
        let other = if self.is_lru { Eviction::S3Fifo } else { Eviction::Lru };
        let shadow = Shadow::new(other, entries, bytes_max - bytes_max / EVICT_STOP_DIVISOR);
        self.shadow = Some(Box::new(RefCell::new(shadow)));
    }

    /// Calls `update` on the shadow cache, if there is one.
    #[inline]
    pub(super) fn update_shadow(&self, update: impl FnOnce(&mut Shadow)) {
        if let Some(shadow) = &self.shadow {
            update(&mut shadow.borrow_mut());
        }
    }

    /// Stops tracking, and discards everything except the policy.
    fn forget(&mut self) {
        *self = Replacement { is_lru: self.is_lru, ..Replacement::default() };
    }

    /// Sets the policy, and resets the tracking.
    pub(super) fn set_policy(&mut self, eviction: Eviction) {
        self.is_lru = eviction == Eviction::Lru;
        self.forget();
    }

    /// Counts the pool's newest entry as young.
    pub(super) fn on_linked(&mut self, slot: u32, cost: u64) {
        self.young.get_or_insert(slot);
        self.young_bytes += cost;
    }

    /// Updates the young total and the cursors before an entry is removed from `order`.
    pub(super) fn on_unlinked(&mut self, slot: u32, entry: &CacheEntry, order: &EntryOrder) {
        if entry.version > self.last_old_version {
            assert!(self.young_bytes >= entry.cost(), "young entries are counted");
            self.young_bytes -= entry.cost();
        }
        for at in [&mut self.young, &mut self.hand] {
            if *at == Some(slot) {
                *at = order.after(entry.rank);
            }
        }
    }

    fn is_lap_over(&self, entries: &EntryTable) -> bool {
        self.hand.is_none_or(|slot| entries[slot].version > self.lap.end)
    }

    /// True if the hand has reached the end of a probe.
    fn rests(&self, entries: &EntryTable) -> bool {
        self.lap.probes && self.is_lap_over(entries)
    }

    fn ghost(&self, key: &Probe) -> (usize, u32) {
        let number = key.number();
        let place = usize::try_from(number >> 12).expect("a key's number has few bits");
        let part = u32::try_from(number & 0xffff_ffff).expect("32 bits are a u32");
        (place & (self.ghosts.len() - 1), part | 1)
    }

    /// Removes a key's ghost. Returns true if it had one, that is, if it was recently evicted young.
    fn take_ghost(&mut self, key: &Probe) -> bool {
        let (place, part) = self.ghost(key);
        let is_known = self.ghosts[place] == part;
        if is_known {
            self.ghosts[place] = 0;
        }
        is_known
    }
}

impl Pool {
    /// Records a new key in this pool. A key that has a ghost counts as read.
    #[inline]
    pub(super) fn note_added(&mut self, key: &Probe, entry: &CacheEntry) {
        if !self.replacement.is_on() {
            return;
        }
        match self.replacement.take_ghost(key) {
            true => self.note_read(entry),
            false => self.recency.on_used(self.by_version.len()),
        }
    }

    /// Chooses victims that cost `wanted` bytes together, or as many as the round's limits allow.
    fn choose(
        &mut self,
        entries: &EntryTable,
        wanted: u64,
        inspected_max: usize,
        is_copied: impl Fn(&[u8]) -> bool,
        is_protected: impl Fn(&[u8]) -> bool,
        choice: &mut EvictionRound,
    ) {
        if !self.replacement.is_on() {
            let newest = self.by_version.last().map_or(0, |slot| entries[slot].version);
            self.replacement.begin(self.by_version.len(), newest, self.bytes_max);
        }
        let (mut freed, mut inspected) = (0, 0);
        while freed < wanted {
            if inspected >= inspected_max || choice.victims.len() >= EVICTED_KEYS_BYTES_MAX {
                choice.is_cut_short = true;
                return;
            }
            inspected += 1;
            let awaits_readers = choice.awaits_readers || !choice.probed.is_empty();
            let rests = awaits_readers && self.replacement.rests(entries);
            // Start a new lap only if nothing was chosen yet, or the hand would meet this round's victims again.
            let Some((slot, is_young)) = self.next_candidate(entries, rests, freed == 0) else {
                return;
            };
            let entry = &entries[slot];
            let stays = match is_young {
                // Under LRU the entry keeps its read count, and the hand decides later.
                true if self.replacement.is_lru && !rests => true,
                // An entry that becomes old starts with a read count of 0.
                true => self.recency.pass(entry, READS_MAX).0 > 0 || is_copied(entry.key()),
                false => self.hand_spares(entry, is_copied(entry.key()), choice),
            };
            if stays || is_protected(entry.key()) {
                continue;
            }
            freed += entry.cost();
            put_victim(&mut choice.victims, entry);
            if is_young {
                let (place, part) = self.replacement.ghost(&entries.probe(entry.key()));
                self.replacement.ghosts[place] = part;
            } else {
                self.replacement.lap.without_victim = 0;
            }
        }
    }

    /// Moves the hand past an old entry. Returns true if the entry is spared.
    fn hand_spares(
        &mut self,
        entry: &CacheEntry,
        is_copied: bool,
        choice: &mut EvictionRound,
    ) -> bool {
        let Replacement { is_lru, lap, .. } = &mut self.replacement;
        let (reads, is_recent) = self.recency.pass(entry, if *is_lru { READS_MAX } else { 1 });
        if is_copied {
            lap.copied_bytes += entry.cost();
            choice.probed.extend(lap.probes.then(|| entry.key().into()));
        }
        reads > 0 || (is_copied && lap.spares_copies) || (is_recent && lap.spares_recent)
    }

    /// The slot of the next eviction candidate, and whether it was young until now.
    fn next_candidate(
        &mut self,
        entries: &EntryTable,
        rests: bool,
        may_begin_lap: bool,
    ) -> Option<(u32, bool)> {
        let it = &mut self.replacement;
        let old =
            self.by_version.first().filter(|slot| entries[*slot].version <= it.last_old_version);
        let young_bytes_max = match (rests, it.is_lru) {
            (true, _) => self.bytes_max / EVICT_START_DIVISOR,
            (false, true) => 0,
            (false, false) => self.bytes_max / YOUNG,
        };
        if it.young_bytes > young_bytes_max || old.is_none() {
            let slot = it.young?;
            let entry = &entries[slot];
            assert!(entry.version > it.last_old_version, "the young cursor is at a young entry");
            (it.last_old_version, it.young) = (entry.version, self.by_version.after(entry.rank));
            it.young_bytes -= entry.cost();
            return Some((slot, true));
        }
        if it.is_lap_over(entries) {
            if rests || !may_begin_lap {
                return None;
            }
            (it.hand, it.lap) = (old, it.lap.next(it.last_old_version, self.bytes));
        }
        let slot = it.hand?;
        it.hand = self.by_version.after(entries[slot].rank);
        Some((slot, false))
    }

    /// Checks the replacement state against the pool's entries.
    ///
    /// # Panics
    /// When an invariant does not hold.
    #[cfg(any(test, feature = "simulator"))]
    pub(super) fn verify_replacement(&self, entries: &EntryTable) {
        let it = &self.replacement;
        if !it.is_on() {
            return;
        }
        let young =
            || self.slots(entries).filter(|slot| entries[*slot].version > it.last_old_version);
        assert_eq!(young().next(), it.young, "the cursor is at the oldest young entry");
        assert_eq!(young().map(|slot| entries[slot].cost()).sum::<u64>(), it.young_bytes);
        assert!(it.lap.end <= it.last_old_version, "a lap covers only old entries");
    }
}

impl Cache {
    /// The hit counts of the shadow caches, summed over all pools.
    pub(in crate::machine) fn shadows(&self) -> ShadowStatus {
        let mut all = ShadowStatus::default();
        for pool in &self.pools {
            pool.replacement.update_shadow(|shadow| shadow.add_to(&mut all));
        }
        all
    }

    /// Resets the replacement and adoption progress of every pool.
    pub(in crate::machine) fn reset_replacement(&mut self) {
        self.adoption = None;
        for pool in &mut self.pools {
            pool.replacement.forget();
            pool.tolerated = pool.bytes;
        }
    }

    /// Chooses victims from each pool that is nearly full.
    pub(in crate::machine) fn choose(
        &mut self,
        is_copied: impl Fn(&[u8]) -> bool,
        choice: &mut EvictionRound,
    ) {
        self.pools.iter_mut().for_each(|pool| pool.tolerated = pool.tolerated.min(pool.bytes));
        let surpluses = self.surpluses().enumerate().filter(|(_, wanted)| *wanted > 0);
        let surpluses: Vec<(usize, u64)> = surpluses.collect();
        let inspected_max = INSPECTED_MAX / surpluses.len().max(1);
        for (pool, wanted) in surpluses {
            let is_protected = |key: &[u8]| pool == COMMON && self.namespaces.protects(key);
            self.pools[pool].choose(
                &self.entries,
                wanted,
                inspected_max,
                &is_copied,
                is_protected,
                choice,
            );
        }
    }

    /// Evicts the victims that the leader chose. Local read counts must play no part here, because they differ between
    /// replicas.
    pub(in crate::machine) fn evict_chosen(
        &mut self,
        registry: &mut SessionRegistry,
        victims: &[u8],
    ) {
        for (version, key) in read_victims(victims) {
            let found = self.live_entry(registry, &self.entries.probe(key), key);
            // An entry that was overwritten after it was chosen stays.
            let found = found.filter(|slot| self.entries[*slot].version == version);
            // The namespace may have forbidden eviction after the entry was chosen.
            let found = found.filter(|_| !self.namespaces.protects(key));
            if let Some(slot) = found {
                self.remove_entry(registry, slot, ChangeKind::Evicted);
                self.evictions += 1;
            }
        }
    }
}

/// Appends a cache entry's version and key to a list of victims.
pub(super) fn put_victim(out: &mut Vec<u8>, entry: &CacheEntry) {
    out.put_u64(entry.version);
    put_key(out, entry.key());
}

/// Decodes a list of victims into the version and key of each.
pub fn read_victims(victims: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    fn next<'a>(from: &mut Reader<'a>) -> Result<(u64, &'a [u8]), Short> {
        let (version, length) = (from.u64()?, from.u16()?);
        Ok((version, from.take(length.into())?))
    }
    let mut rest = Reader::new(victims);
    core::iter::from_fn(move || next(&mut rest).ok())
}
