//! The replacement policy: chooses which entries to evict when a pool runs out of room.
//!
//! # How it works
//!
//! - Reads are not logged, so replicas cannot agree on them. The leader chooses the victims, and
//!   lists them in a [`kind::EVICT`](crate::entry::kind::EVICT) log entry.
//!   [`budget`](super::budget) decides when.
//! - The policy is S3-FIFO on a single list in version order. The most recently written entries, up
//!   to a tenth of the budget, are *young*, and the rest are *old*. An entry that was not read
//!   while young is evicted. A clock *hand* sweeps the old entries, and evicts those that were not
//!   read since its last pass.
//! - A key that was evicted young is remembered for a while as a *ghost*. Writing it again counts
//!   as a read.
//! - A *lap* of the hand covers the entries that were old when the lap began. Entries that become
//!   old meanwhile wait for the next lap.
//! - The hand spares [recent](super::recency) entries. It also spares entries that a near cache has
//!   a copy of, because the leader does not see the reads of a copy.
//! - If more than a quarter of a pool is spared because of near-cache copies, the next lap is a
//!   *probe*, which invalidates all copies. The hand then pauses, so that near caches can fetch
//!   again what they still use. A new leader's hand pauses too, because that leader has seen no
//!   reads yet. During a pause, only young entries are evicted.
//! - After several laps without a victim, the hand stops sparing copied entries, and then recent
//!   ones. So it always finds a victim.
//! - Under [`Eviction::Lru`], no entry is evicted young, and the hand never pauses. It evicts by
//!   [age](super::ages), and a copy in a near cache counts as a use.
//! - Under [`EvictionPolicy::Auto`], a pool begins with S3-FIFO, and changes to the other algorithm
//!   whenever the [shadow](super::shadow) has had clearly more hits.
//! - Each pool has its own hand and ghosts.
//!
//! None of this is replicated or stored in a snapshot. A leader that has seen no reads evicts the
//! oldest entries.
//!
//! # Invariants
//!
//! - Entries with versions up to `last_old_version` are old, and later ones are young.
//! - An entry that was written after it was chosen is not evicted.
//!
//! # Sources
//!
//! Yang, Zhang, Qiu, Yue, Rashmi: FIFO queues are all you need for cache eviction, 2023.

use super::ages::Census;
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
use wire::cache::namespaces::EvictionPolicy;
use wire::cache::put_key;
use wire::message::Eviction;

/// Young (recently written) entries get `1 / YOUNG` of the budget.
pub(super) const YOUNG: u64 = 10;
/// The maximum number of entries that one eviction round inspects.
const INSPECTED_MAX: usize = 4 * CACHE_SCANNED_MAX;
/// If more than `1 / COPIED` of a pool's bytes had copies in near caches during one pass of the
/// eviction scan, the next pass invalidates those copies. The leader cannot see near-cache reads,
/// so it learns which entries are in use from those that are fetched again.
const COPIED: u64 = 4;
/// The number of consecutive passes of the eviction scan without a victim, after which even entries
/// that have a copy in a near cache may be evicted. That many passes bring every read count down to
/// 0, even for entries that near caches fetched again after the scan invalidated their copies.
const COPIES_SPARED_LAPS: u8 = READS_MAX + 3;
/// The number of consecutive passes of the eviction scan without a victim, after which even
/// recently read entries may be evicted.
const RECENT_SPARED_LAPS: u8 = COPIES_SPARED_LAPS + 1;
/// The minimum and maximum size of the ghost table, which remembers recently evicted keys. Both are
/// powers of two.
const GHOSTS_MIN: usize = 1 << 10;
const GHOSTS_MAX: usize = 1 << 20;

/// The inputs and results of one round in which the leader chooses cache entries to evict.
#[derive(Default)]
pub struct EvictionRound {
    /// True shortly after an election, or after the eviction scan has invalidated the near caches'
    /// copies. The leader has then seen too few reads to know which entries are in use, so the scan
    /// of older entries pauses.
    pub awaits_readers: bool,
    /// The pools that wait for a loan, and lose no entry in this round.
    pub borrowing: Vec<usize>,
    /// The chosen victims, in the format of [`read_victims`].
    pub victims: Vec<u8>,
    /// The keys whose near-cache copies must be invalidated, to find out which of them are fetched
    /// again.
    pub probed: Vec<Box<[u8]>>,
    /// True if the round stopped at its work limit, so that the next round may start without delay.
    pub is_cut_short: bool,
}

/// The state of one pass of the eviction scan (the clock hand) over the entries that were not
/// recently written.
#[derive(Clone, Copy, Default)]
struct Lap {
    /// The highest entry version that this lap of the eviction scan covers.
    end: u64,
    /// The number of consecutive laps of the eviction scan that found nothing to evict, including
    /// the current lap.
    without_victim: u8,
    /// The total cost of the entries that this lap has passed and that have a copy in a near cache.
    copied_bytes: u64,
    spares_copies: bool,
    spares_recent: bool,
    /// True if this lap of the eviction scan invalidates near-cache copies. The scan pauses after
    /// such a lap.
    probes: bool,
}

impl Lap {
    /// Returns the next lap of the eviction scan. It ends at entry version `end`. `bytes` is the
    /// pool's current size.
    fn next(self, end: u64, bytes: u64) -> Lap {
        // Decide whether the next lap is a probe, which invalidates all near-cache copies to find
        // out which are still in use. Do not probe twice in a row, nor after repeated laps without
        // a victim: the copies that were fetched again after a probe are known to be in use.
        let probes = !self.probes && self.without_victim <= 1 && self.copied_bytes > bytes / COPIED;
        let without_victim = self.without_victim.saturating_add(1);
        let spares_copies = without_victim <= COPIES_SPARED_LAPS;
        let spares_recent = without_victim <= RECENT_SPARED_LAPS;
        Lap { end, without_victim, copied_bytes: 0, spares_copies, spares_recent, probes }
    }

    /// Records that the hand has passed an entry that has a copy in a near cache. The total of such
    /// entries decides whether the next lap is a probe. If this lap is one, the copy is listed for
    /// invalidation.
    #[inline]
    fn on_copy_passed(&mut self, entry: &CacheEntry, round: &mut EvictionRound) {
        self.copied_bytes += entry.cost();
        if self.probes {
            round.probed.push(entry.key().into());
        }
    }
}

/// The slot of an entry that is considered for eviction.
#[derive(Clone, Copy)]
enum Candidate {
    /// The entry was the oldest young entry, and has just become old.
    Young(u32),
    /// The clock hand has reached the entry.
    Old(u32),
}

impl Candidate {
    fn slot(self) -> u32 {
        let (Candidate::Young(slot) | Candidate::Old(slot)) = self;
        slot
    }
}

/// The limit on the clock hand's movement in the search for a candidate.
#[derive(Clone, Copy, PartialEq)]
enum HandMode {
    /// The hand has finished a probe, and waits for near caches to fetch what they still use.
    Paused,
    /// The hand stops at the end of its current lap.
    WithinLap,
    /// The hand begins a new lap if the current one is over.
    MayBeginLap,
}

/// The leader's replacement state for one pool. Tracking starts when the pool first runs out of
/// room.
#[derive(Default)]
pub(super) struct Replacement {
    /// True if the policy is [`Eviction::Lru`], and false for S3-FIFO. Only S3-FIFO evicts a new
    /// entry early if it has not been read.
    pub(super) is_lru: bool,
    /// True if `is_lru` follows the shadow.
    is_auto: bool,
    /// The highest version that counts as old. Entries with higher versions are young: they were
    /// written recently, and have not yet been considered for eviction.
    last_old_version: u64,
    /// The slot of the first entry, in version order, whose version is above `last_old_version`.
    oldest_young: Option<u32>,
    young_bytes: u64,
    /// The slot of the old entry that the eviction scan (the clock hand) inspects next.
    hand: Option<u32>,
    lap: Lap,
    /// The ages that the hand has seen. It exists only under LRU.
    census: Option<Census>,
    /// The ghosts of S3-FIFO: a direct-mapped table of fingerprints of keys that were evicted soon
    /// after being written. If such a key is written again, the write counts as a read. 0 marks a
    /// vacant slot. The table is empty until the pool first runs out of room.
    ghosts: Vec<u32>,
    /// A simulation of the other eviction policy (LRU if the pool uses S3-FIFO, and the reverse),
    /// for comparing their hit rates. It is in a `RefCell` because reads update it through a shared
    /// reference.
    shadow: Option<Box<RefCell<Shadow>>>,
}

impl Replacement {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        !self.ghosts.is_empty()
    }

    /// Starts tracking entries for eviction. All existing entries count as old, not as recently
    /// inserted.
    fn begin(&mut self, entries: usize, newest: u64, bytes_max: u64) {
        let places = entries.next_power_of_two().clamp(GHOSTS_MIN, GHOSTS_MAX);
        self.forget();
        self.last_old_version = newest;
        self.ghosts = alloc::vec![0; places];

        // Pause the eviction scan of old entries, because the leader has not yet seen which of them
        // are read. The scan pauses only after a lap that has `probes` set, so pretend that such a
        // lap has just ended.
        self.lap.probes = true;
        self.census = self.is_lru.then(Census::new);

        let other = if self.is_lru { Eviction::S3Fifo } else { Eviction::Lru };
        let shadow = Shadow::new(other, entries, bytes_max - bytes_max / EVICT_STOP_DIVISOR);
        self.shadow = Some(Box::new(RefCell::new(shadow)));
    }

    /// Calls `update` on the shadow cache, which simulates the eviction policy that is not in use.
    /// Does nothing if there is none.
    #[inline]
    pub(super) fn update_shadow(&self, update: impl FnOnce(&mut Shadow)) {
        if let Some(shadow) = &self.shadow {
            update(&mut shadow.borrow_mut());
        }
    }

    /// Stops tracking entries for eviction, and discards all state except the choice of policy.
    fn forget(&mut self) {
        *self =
            Replacement { is_lru: self.is_lru, is_auto: self.is_auto, ..Replacement::default() };
    }

    /// Sets the eviction policy, and discards the replacement state collected so far.
    pub(super) fn set_policy(&mut self, eviction: EvictionPolicy) {
        // `auto` goes on with the algorithm that is in use.
        self.is_auto = eviction == EvictionPolicy::Auto;
        if !self.is_auto {
            self.is_lru = eviction == EvictionPolicy::Lru;
        }
        self.forget();
    }

    /// Under the policy `auto`, changes to the shadow's algorithm if that has proved better.
    fn follow_shadow(&mut self) {
        let is_outdone = self.shadow.as_ref().is_some_and(|shadow| shadow.borrow().is_better());
        if self.is_auto && is_outdone {
            self.is_lru = !self.is_lru;
            self.forget();
        }
    }

    /// Adds the pool's newest entry to the young (recently written) entries.
    pub(super) fn on_linked(&mut self, slot: u32, cost: u64) {
        self.oldest_young.get_or_insert(slot);
        self.young_bytes += cost;
    }

    /// Must be called before an entry is removed from `order`. Subtracts a young entry's cost from
    /// `young_bytes`, and moves `oldest_young` and `hand` past the entry if they point at it.
    pub(super) fn on_unlinked(&mut self, slot: u32, entry: &CacheEntry, order: &EntryOrder) {
        if entry.version > self.last_old_version {
            assert!(self.young_bytes >= entry.cost(), "young entries are counted");
            self.young_bytes -= entry.cost();
        }

        for at in [&mut self.oldest_young, &mut self.hand] {
            if *at == Some(slot) {
                *at = order.after(entry.rank);
            }
        }
    }

    fn is_lap_over(&self, entries: &EntryTable) -> bool {
        self.hand.is_none_or(|slot| entries[slot].version > self.lap.end)
    }

    /// True if the eviction scan should pause, because it has just finished a lap that invalidated
    /// near-cache copies.
    fn has_finished_probe(&self, entries: &EntryTable) -> bool {
        !self.is_lru && self.lap.probes && self.is_lap_over(entries)
    }

    fn ghost(&self, key: &Probe) -> (usize, u32) {
        let number = key.number();
        let place = usize::try_from(number >> 12).expect("a key's number has few bits");
        let part = u32::try_from(number & 0xffff_ffff).expect("32 bits are a u32");
        (place & (self.ghosts.len() - 1), part | 1)
    }

    /// Records that `victim` was chosen for eviction.
    #[inline]
    fn on_victim_chosen(&mut self, entries: &EntryTable, victim: Candidate) {
        match victim {
            Candidate::Young(slot) => self.add_ghost(&entries.probe(entries[slot].key())),
            Candidate::Old(_) => self.lap.without_victim = 0,
        }
    }

    /// Remembers a key that is evicted young, so that writing it again counts as a read.
    fn add_ghost(&mut self, key: &Probe) {
        let (place, fingerprint) = self.ghost(key);
        self.ghosts[place] = fingerprint;
    }

    /// Removes a key from the ghost table, which remembers keys that were evicted soon after being
    /// written. Returns true if the key was there.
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
    /// Records that an entry was read or overwritten.
    #[inline]
    pub(super) fn note_read(&self, entry: &CacheEntry) {
        match self.replacement.is_lru {
            true => self.ages.on_used(entry),
            false => self.recency.on_read(entry, self.by_version.len()),
        }
    }

    /// Records a new key in this pool. If the ghost table shows that the key was recently evicted,
    /// its entry counts as already read.
    #[inline]
    pub(super) fn note_added(&mut self, key: &Probe, entry: &CacheEntry) {
        if self.replacement.is_lru {
            self.ages.on_added(entry, self.bytes_max.max(self.bytes));
            return;
        }
        if !self.replacement.is_on() {
            return;
        }

        let was_ghost = self.replacement.take_ghost(key);
        if was_ghost {
            self.note_read(entry);
        } else {
            self.recency.on_used(self.by_version.len());
        }
    }

    /// Chooses entries to evict until their total cost reaches `wanted` bytes, or the round reaches
    /// its limits. `is_copied` is true for a key that a near cache has a copy of, and
    /// `is_protected` for one that must not be evicted.
    ///
    /// As in S3-FIFO, a candidate is either the oldest of the young (recently written) entries, or
    /// the old entry that a clock hand has reached.
    fn choose(
        &mut self,
        entries: &EntryTable,
        wanted: u64,
        inspected_max: usize,
        is_copied: impl Fn(&[u8]) -> bool,
        is_protected: impl Fn(&[u8]) -> bool,
        round: &mut EvictionRound,
    ) {
        self.prepare_round(entries);

        let mut freed = 0;
        let mut inspected = 0;
        while freed < wanted {
            if inspected >= inspected_max || round.victims.len() >= EVICTED_KEYS_BYTES_MAX {
                round.is_cut_short = true;
                return;
            }
            inspected += 1;

            // There is no candidate if the hand has finished its lap, and may not begin another.
            let hand_mode = self.hand_mode(entries, round, freed);
            let Some(candidate) = self.next_candidate(entries, hand_mode) else { return };
            let entry = &entries[candidate.slot()];

            let is_spared = match candidate {
                Candidate::Young(_) => self.inspect_young(entry, &is_copied),
                Candidate::Old(_) => self.inspect_old(entry, is_copied(entry.key()), round),
            };
            if is_spared || is_protected(entry.key()) {
                continue;
            }

            freed += entry.cost();
            put_victim(&mut round.victims, entry);
            self.replacement.on_victim_chosen(entries, candidate);
        }
    }

    /// Decides how far the hand may move, once the round has chosen `freed` bytes from this pool.
    #[inline]
    fn hand_mode(&self, entries: &EntryTable, round: &EvictionRound, freed: u64) -> HandMode {
        // Near caches need time to fetch again the copies that a probe has invalidated, whether in
        // an earlier round or in this one.
        let awaits_readers = round.awaits_readers || !round.probed.is_empty();

        if awaits_readers && self.replacement.has_finished_probe(entries) {
            HandMode::Paused
        } else if freed == 0 {
            HandMode::MayBeginLap
        } else {
            // Victims stay in the pool until the `EVICT` entry is applied, so another lap in this
            // round would choose them again.
            HandMode::WithinLap
        }
    }

    /// Brings the replacement state up to date for a round of eviction.
    fn prepare_round(&mut self, entries: &EntryTable) {
        self.replacement.follow_shadow();

        // Tracking starts when the pool first runs out of room, or has changed its algorithm.
        if !self.replacement.is_on() {
            let newest = self.by_version.last().map_or(0, |slot| entries[slot].version);
            self.replacement.begin(self.by_version.len(), newest, self.limit);
        }

        // Under LRU, the entries may have aged since the last round, so recompute the age at which
        // an entry is evicted.
        if let Some(census) = &mut self.replacement.census {
            census.update(&self.ages);
        }
    }

    /// Inspects an entry that has just stopped being young. Returns true if the entry is kept.
    #[inline]
    fn inspect_young(&self, entry: &CacheEntry, is_copied: impl Fn(&[u8]) -> bool) -> bool {
        // Under LRU, only the hand evicts.
        if self.replacement.is_lru {
            return true;
        }

        // Keep the entry if it was read or is in a near cache. Lowering its read count by
        // `READS_MAX` makes it join the old entries with a count of 0.
        let (reads, _) = self.recency.lower_reads(entry, READS_MAX);
        reads > 0 || is_copied(entry.key())
    }

    /// Inspects an old entry that the eviction scan (the clock hand) has reached, and records the
    /// visit. Returns true if the entry is kept.
    fn inspect_old(
        &mut self,
        entry: &CacheEntry,
        is_copied: bool,
        round: &mut EvictionRound,
    ) -> bool {
        let lap = &mut self.replacement.lap;
        if is_copied {
            lap.on_copy_passed(entry, round);
        }

        // The leader cannot see reads of a copy in a near cache, so a copy keeps its entry. A lap
        // stops sparing copies only after several laps have found no victim.
        let is_kept_for_copy = is_copied && lap.spares_copies;
        if self.replacement.is_lru {
            self.inspect_old_by_lru(entry, is_kept_for_copy)
        } else {
            self.inspect_old_by_s3fifo(entry, is_kept_for_copy)
        }
    }

    /// Decides by its read count whether S3-FIFO keeps an old entry, and lowers that count by 1.
    #[inline]
    fn inspect_old_by_s3fifo(&self, entry: &CacheEntry, is_kept_for_copy: bool) -> bool {
        let (reads_before, is_recent) = self.recency.lower_reads(entry, 1);
        let is_kept_as_recent = is_recent && self.replacement.lap.spares_recent;
        reads_before > 0 || is_kept_for_copy || is_kept_as_recent
    }

    /// Decides by its age whether LRU keeps an old entry. A copy in a near cache counts as a use.
    #[inline]
    fn inspect_old_by_lru(&mut self, entry: &CacheEntry, is_kept_for_copy: bool) -> bool {
        let Replacement { lap, census, .. } = &mut self.replacement;
        let census = census.as_mut().expect("LRU has a census");

        if is_kept_for_copy {
            self.ages.on_used(entry);
        }
        let is_recent = || !census.is_due(&self.ages, entry);
        let is_kept = is_kept_for_copy || (lap.spares_recent && is_recent());

        // The census counts the kept entries by age, and derives from those counts the age at which
        // an entry is due for eviction.
        if is_kept {
            census.count(entry);
        }
        is_kept
    }

    /// Takes the next eviction candidate: a young entry if the young entries exceed their share or
    /// no entry is old, and otherwise the old entry at the hand. Returns `None` if there is no such
    /// entry, or if the hand's lap is over and `hand_mode` allows no new one.
    fn next_candidate(&mut self, entries: &EntryTable, hand_mode: HandMode) -> Option<Candidate> {
        let state = &self.replacement;
        let first_old =
            self.by_version.first().filter(|slot| entries[*slot].version <= state.last_old_version);

        if state.young_bytes > self.young_bytes_max(hand_mode) || first_old.is_none() {
            return self.take_oldest_young(entries).map(Candidate::Young);
        }

        if state.is_lap_over(entries) {
            if hand_mode != HandMode::MayBeginLap {
                return None;
            }
            self.begin_lap(first_old);
        }

        // Take the entry at the hand, and move the hand past it.
        let slot = self.replacement.hand?;
        self.replacement.hand = self.by_version.after(entries[slot].rank);
        Some(Candidate::Old(slot))
    }

    /// The young entries' share of the budget, above which they are evicted before old entries.
    #[inline]
    fn young_bytes_max(&self, hand_mode: HandMode) -> u64 {
        match hand_mode {
            // Young entries must supply all victims, so their share shrinks from a tenth of the
            // budget to 1/32, the size of the free space at which eviction starts.
            HandMode::Paused => self.limit / EVICT_START_DIVISOR,
            // LRU keeps no entry young.
            _ if self.replacement.is_lru => 0,
            _ => self.limit / YOUNG,
        }
    }

    /// Makes the oldest young entry old, and returns its slot. Returns `None` if no entry is young.
    #[inline]
    fn take_oldest_young(&mut self, entries: &EntryTable) -> Option<u32> {
        let state = &mut self.replacement;
        let slot = state.oldest_young?;
        let entry = &entries[slot];
        assert!(entry.version > state.last_old_version, "the young cursor is at a young entry");

        state.last_old_version = entry.version;
        state.oldest_young = self.by_version.after(entry.rank);
        state.young_bytes -= entry.cost();
        Some(slot)
    }

    /// Moves the hand back to the slot `first_old`, for a lap over the entries that are old now.
    #[inline]
    fn begin_lap(&mut self, first_old: Option<u32>) {
        let state = &mut self.replacement;
        state.hand = first_old;
        state.lap = state.lap.next(state.last_old_version, self.bytes);
        if let Some(census) = &mut state.census {
            census.end_lap(&self.ages);
        }
    }

    /// Checks the replacement state against the pool's entries.
    ///
    /// # Panics
    /// When an invariant does not hold.
    #[cfg(any(test, feature = "simulator"))]
    pub(super) fn verify_replacement(&self, entries: &EntryTable) {
        let state = &self.replacement;
        if !state.is_on() {
            return;
        }

        let young =
            || self.slots(entries).filter(|slot| entries[*slot].version > state.last_old_version);
        assert_eq!(young().next(), state.oldest_young, "the cursor is at the oldest young entry");
        assert_eq!(young().map(|slot| entries[slot].cost()).sum::<u64>(), state.young_bytes);
        assert!(state.lap.end <= state.last_old_version, "a lap covers only old entries");
    }
}

impl Cache {
    /// The hit counts of the shadow caches, which simulate the eviction policy that is not in use,
    /// summed over all pools.
    pub(in crate::machine) fn shadows(&self) -> ShadowStatus {
        let mut all = ShadowStatus::default();
        for pool in &self.pools {
            pool.replacement.update_shadow(|shadow| shadow.add_to(&mut all));
        }
        all
    }

    /// Counts the pools in which the policy `auto` has chosen LRU.
    pub(in crate::machine) fn count_auto_lru(&self) -> u64 {
        let replacements = self.pools.iter().map(|pool| &pool.replacement);
        replacements.filter(|it| it.is_auto && it.is_lru).count() as u64
    }

    /// Resets the replacement and adoption progress of every pool.
    pub(in crate::machine) fn reset_replacement(&mut self) {
        self.adoption = None;
        for pool in &mut self.pools {
            pool.replacement.forget();
            pool.tolerated = pool.bytes;
        }
    }

    /// Chooses entries to evict from each cache pool that is nearly full. `is_copied` is true for a
    /// key that a near cache has a copy of, which counts in favour of keeping the entry.
    pub(in crate::machine) fn choose(
        &mut self,
        is_copied: impl Fn(&[u8]) -> bool,
        round: &mut EvictionRound,
    ) {
        self.update_pool_limits();

        // List the index of each pool that is nearly full, with the bytes to evict from it.
        let surpluses = self.pools.iter().map(|pool| pool.surplus(pool.limit));
        let surpluses = surpluses.enumerate().filter(|(_, wanted)| *wanted > 0);
        let surpluses = surpluses.filter(|(pool, _)| !round.borrowing.contains(pool));
        let surpluses: Vec<(usize, u64)> = surpluses.collect();

        // The pools that need eviction share the round's work limit equally.
        let inspected_max = INSPECTED_MAX / surpluses.len().max(1);
        for (pool_index, wanted) in surpluses {
            // A namespace that forbids eviction can have entries in the common pool, until adoption
            // has moved them to the namespace's own pool.
            let is_protected = |key: &[u8]| pool_index == COMMON && self.namespaces.protects(key);
            self.pools[pool_index].choose(
                &self.entries,
                wanted,
                inspected_max,
                &is_copied,
                is_protected,
                round,
            );
        }
    }

    /// Updates each pool's limit. Writes do not wait for a pool that exceeds a lowered budget but
    /// is within its `tolerated` size. That size follows the pool down as the pool shrinks.
    fn update_pool_limits(&mut self) {
        let limits = Vec::from_iter(self.limits().map(|(_, limit)| limit));
        for (pool, limit) in self.pools.iter_mut().zip(limits) {
            pool.limit = limit;
            pool.tolerated = pool.tolerated.min(pool.bytes);
        }
    }

    /// Evicts the victims that the leader chose. Local read counts must play no part here, because
    /// they differ between replicas.
    pub(in crate::machine) fn evict_chosen(
        &mut self,
        registry: &mut SessionRegistry,
        victims: &[u8],
    ) {
        for (version, key) in read_victims(victims) {
            let found = self.live_entry(registry, &self.entries.probe(key), key);
            // Keep an entry that was overwritten after the leader chose it for eviction.
            let found = found.filter(|slot| self.entries[*slot].version == version);
            // Skip the entry if its namespace has forbidden eviction since the entry was chosen.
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

/// Decodes a list of eviction victims into (version, key) pairs.
pub fn read_victims(victims: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    fn next<'a>(from: &mut Reader<'a>) -> Result<(u64, &'a [u8]), Short> {
        let version = from.u64()?;
        let length = from.u16()?;
        Ok((version, from.take(length.into())?))
    }

    let mut rest = Reader::new(victims);
    core::iter::from_fn(move || next(&mut rest).ok())
}
