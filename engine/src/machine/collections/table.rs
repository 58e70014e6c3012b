//! The hash table that holds all replicated rows.
//!
//! A hash keyed by this process's [`Secret`] selects one of [`BUCKETS`] small buckets. A bucket is
//! a `hashbrown::HashTable` of *slots*, which are indices into the row storage, [`Slots`]. So a
//! table grows one bucket at a time, without a long pause. Growth does not change a row's slot, so
//! lists and timers can refer to rows by slot.
//!
//! # Invariants
//!
//! - Clients cannot choose colliding keys, because they do not know the secret.
//! - Iteration is by slot only ([`Walk`]). A slot is unrelated to its key's hash, so a snapshot
//!   reveals nothing about the secret.
//! - A row that a running snapshot has yet to write is saved before it changes. [`Table::row_mut`]
//!   and [`Table::remove`] assert that. While no snapshot is running, this costs one branch.
//! - A bucket stores 32 bits of each row's hash, so growing a bucket reads no row, and a lookup of
//!   a missing key almost never does.

use super::slab::{Slab, Slots};
use super::slice::Slice;
use super::walk::{Walk, WalkStep};
use crate::ids::SessionId;
use crate::secret::Secret;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Index;
use hashbrown::HashTable;

/// The maximum number of keys that are prefetched into the CPU cache together. A CPU core can have
/// about this many memory reads in flight.
pub const PREFETCH_MAX: usize = 32;
/// The number of buckets in a table, a power of two. With a million rows, each bucket has about a
/// thousand.
const BUCKETS: usize = 1 << BUCKETS_BITS;
const BUCKETS_BITS: u32 = 10;
/// The number of consecutive integer keys that are placed in the same hash bucket.
const NEIGHBOURS: u64 = 64;
/// An empty bucket's allocation is kept for reuse only up to this many bytes, because clearing a
/// larger one is slow.
const SPARE_BYTES_MAX: usize = 4 << 10;
/// The spare capacity that a bucket may keep without being shrunk.
const TRIMMED_ABOVE: usize = 16;
/// The multiplier (2^64 / phi) that spreads a stored 32-bit hash over the 64 bits that hashbrown
/// uses.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// A key by which rows are looked up.
pub(in crate::machine) trait Key: Eq {
    fn hash(&self, secret: &Secret) -> u64;
}

impl Key for [u8] {
    fn hash(&self, secret: &Secret) -> u64 {
        secret.hash(self)
    }
}

impl Key for SessionId {
    fn hash(&self, secret: &Secret) -> u64 {
        secret.hash(&self.0)
    }
}

/// Integer keys are issued by the state machine, not chosen by clients, so their hash needs no
/// secret. Consecutive keys are usually used together, so this hash puts them next to each other in
/// one bucket, which saves CPU cache misses.
impl Key for u64 {
    fn hash(&self, _: &Secret) -> u64 {
        (self / NEIGHBOURS).wrapping_mul(SPREAD).wrapping_add(self % NEIGHBOURS)
    }
}

/// A row of a table.
pub(in crate::machine) trait Row {
    type Key: Key + ?Sized;
    /// The row's key, which must not change while the row is in the table.
    fn key(&self) -> &Self::Key;
}

/// A row's slot, and 32 bits of its key's hash.
#[derive(Clone, Copy)]
struct BucketEntry {
    tag: u32,
    slot: u32,
}

impl BucketEntry {
    /// Expands the tag to a 64-bit hash for hashbrown. That crate takes the table position from the
    /// low bits, and the control byte from the high bits.
    fn spread(&self) -> u64 {
        u64::from(self.tag).wrapping_mul(SPREAD) >> 32 << 32 | u64::from(self.tag)
    }
}

/// The parts of a key's hash that a table uses: a bucket index and a 32-bit tag.
#[derive(Clone, Copy)]
pub(crate) struct Probe {
    tag: u32,
    bucket: u16,
}

impl Probe {
    /// Computes the probe (bucket and tag) for a key with this hash.
    pub(in crate::machine) fn of(hash: u64) -> Probe {
        let tag = u32::try_from(hash & 0xffff_ffff).expect("32 bits are a u32");
        let bucket = u16::try_from(hash >> (64 - BUCKETS_BITS)).expect("a few bits are a u16");
        Probe { tag, bucket }
    }

    /// The probe for the `nth` of several rows that have the same key. Each such probe finds only
    /// its own row.
    #[inline]
    pub(in crate::machine) fn beside(self, nth: u8) -> Probe {
        Probe { tag: self.tag ^ u32::from(nth), ..self }
    }

    /// Returns the key's hash as one integer. Different keys get the same integer only by a random
    /// collision.
    pub(in crate::machine) fn number(&self) -> u64 {
        u64::from(self.bucket) << 32 | u64::from(self.tag)
    }

    fn bucket(&self) -> usize {
        usize::from(self.bucket)
    }

    /// The bucket entry for the row at `slot`.
    fn entry(&self, slot: u32) -> BucketEntry {
        BucketEntry { tag: self.tag, slot }
    }

    /// Returns a hash of the key for a table of `hashbrown`.
    pub(in crate::machine) fn spread(&self) -> u64 {
        self.entry(0).spread()
    }
}

/// A hash table whose rows can be looked up by key or by slot.
pub(in crate::machine) struct Table<R: Row + ?Sized, S: Slots<Output = R> = Slab<R>> {
    secret: Secret,
    buckets: Box<[HashTable<BucketEntry>]>,
    /// The allocations of buckets that became empty. The most recent is reused first, as it is
    /// likely still in the CPU cache.
    spare: Vec<HashTable<BucketEntry>>,
    rows: S,
    /// The running snapshot's iteration over this table, if any.
    walk: Option<Box<Walk>>,
}

impl<R: Row> Table<R> {
    pub(in crate::machine) fn new(secret: Secret) -> Table<R> {
        Table::of(secret, Slab::new())
    }

    /// Adds a row and returns its slot. The row's key must not be in the table yet.
    pub(in crate::machine) fn insert(&mut self, row: R) -> u32 {
        self.insert_at(self.probe(row.key()), row)
    }

    /// Like [`Table::insert`], with the key already hashed.
    pub(in crate::machine) fn insert_at(&mut self, probe: Probe, row: R) -> u32 {
        self.insert_by(probe, |rows| rows.insert(row))
    }

    /// Removes the row at `slot`. If a running snapshot needs the row, the caller must save the row
    /// first.
    pub(in crate::machine) fn remove(&mut self, slot: u32) -> R {
        self.remove_at(self.probe(self.rows[slot].key()), slot)
    }

    /// Like [`Table::remove`], with the key already hashed.
    pub(in crate::machine) fn remove_at(&mut self, probe: Probe, slot: u32) -> R {
        self.remove_by(probe, slot, Slab::remove)
    }

    /// Frees as much of the table as the work budget `slice` allows ([`Slab::free_slice`]). Returns
    /// true once nothing is left.
    pub(in crate::machine) fn free_slice(
        &mut self,
        slice: &mut Slice,
        empty: fn(&mut R, &mut Slice) -> bool,
    ) -> bool {
        self.free_slice_with(slice, |rows, slice| rows.free_slice(slice, empty))
    }
}

impl<R: Row + ?Sized, S: Slots<Output = R>> Table<R, S> {
    /// Creates a table that stores its rows in `rows`, which must be empty.
    pub(in crate::machine) fn of(secret: Secret, rows: S) -> Table<R, S> {
        assert_eq!(rows.len(), 0, "each row is in a bucket");
        let buckets = (0..BUCKETS).map(|_| HashTable::new()).collect();
        Table { secret, buckets, spare: Vec::new(), rows, walk: None }
    }

    pub(in crate::machine) fn len(&self) -> usize {
        self.rows.len()
    }

    /// The number of slots used so far: an exclusive upper bound on every row's slot.
    pub(in crate::machine) fn slots(&self) -> u32 {
        u32::try_from(self.rows.slots()).expect("limits keep rows under 2^32")
    }

    /// The slot of the row with `key`.
    pub(in crate::machine) fn find(&self, key: &R::Key) -> Option<u32> {
        self.find_at(&self.probe(key), key)
    }

    /// Like [`Table::find`], with the key already hashed.
    pub(in crate::machine) fn find_at(&self, probe: &Probe, key: &R::Key) -> Option<u32> {
        let entry = self.buckets[probe.bucket()].find(probe.spread(), |entry| {
            entry.tag == probe.tag && self.rows[entry.slot].key() == key
        });
        entry.map(|entry| entry.slot)
    }

    /// Hashes a key for a later lookup.
    pub(in crate::machine) fn probe(&self, key: &R::Key) -> Probe {
        Probe::of(key.hash(&self.secret))
    }

    /// Prefetches the probe's bucket into the CPU cache, ahead of [`Table::find`]. The return value
    /// exists only to keep the compiler from removing the memory read.
    pub(in crate::machine) fn touch_bucket(&self, probe: &Probe) -> usize {
        self.buckets[probe.bucket()].len()
    }

    /// The second step of prefetching: finds the slot number that probably belongs to the probe's
    /// row, without comparing keys. Returns a reference, so that the caller can load the slot
    /// numbers of many keys together.
    #[inline]
    pub(in crate::machine) fn guess(&self, probe: &Probe) -> Option<&u32> {
        self.buckets[probe.bucket()].find(probe.spread(), |_| true).map(|entry| &entry.slot)
    }

    /// Adds a row. Its key must not be in the table yet. `add` stores the row and returns its slot.
    #[inline]
    pub(in crate::machine) fn insert_by(
        &mut self,
        probe: Probe,
        add: impl FnOnce(&mut S) -> u32,
    ) -> u32 {
        let slot = add(&mut self.rows);
        let entry = probe.entry(slot);
        #[cfg(any(test, feature = "simulator"))]
        assert!(self.find_at(&probe, self[entry.slot].key()).is_none(), "a key is inserted once");

        if let Some(walk) = &mut self.walk {
            // A snapshot must not include rows that were added after it began.
            walk.exclude(entry.slot);
        }

        // An empty bucket has given up its allocation, so reuse a spare one.
        let bucket = &mut self.buckets[probe.bucket()];
        if bucket.is_empty()
            && let Some(spare) = self.spare.pop()
        {
            assert!(spare.is_empty(), "a spare bucket is empty");
            *bucket = spare;
        }
        bucket.insert_unique(entry.spread(), entry, BucketEntry::spread);
        entry.slot
    }

    /// Removes the row at `slot` by calling `take`. If a running snapshot needs the row, the caller
    /// must save the row first.
    #[inline]
    pub(in crate::machine) fn remove_by<T>(
        &mut self,
        probe: Probe,
        slot: u32,
        take: impl FnOnce(&mut S, u32) -> T,
    ) -> T {
        assert!(!self.is_needed_by_snapshot(slot), "a row is saved before it is removed");
        let row = take(&mut self.rows, slot);

        let bucket = &mut self.buckets[probe.bucket()];
        let found = bucket.find_entry(probe.spread(), |entry| entry.slot == slot);
        let Ok(found) = found else { panic!("the row at slot {slot} is in its bucket") };
        found.remove();

        // An empty bucket gives up its allocation. A small one is kept for a later insert to reuse.
        if bucket.is_empty() {
            let mut allocation = core::mem::take(bucket);
            if allocation.allocation_size() <= SPARE_BYTES_MAX {
                // Draining clears the tombstones that removals left.
                drop(allocation.drain());
                self.spare.push(allocation);
            }
        }
        row
    }

    /// Shrinks the probe's bucket if it is less than a quarter full. Otherwise a table would keep
    /// the memory of its peak size.
    #[inline]
    pub(in crate::machine) fn trim(&mut self, probe: &Probe) {
        let bucket = &mut self.buckets[probe.bucket()];
        if bucket.capacity() > 4 * bucket.len() + TRIMMED_ABOVE {
            bucket.shrink_to(2 * bucket.len(), BucketEntry::spread);
        }
    }

    /// Borrows the row at `slot` mutably. If a running snapshot needs the row, the caller must save
    /// the row first.
    #[inline(always)]
    pub(in crate::machine) fn row_mut(&mut self, slot: u32) -> &mut R {
        assert!(!self.is_needed_by_snapshot(slot), "a row is saved before it changes");
        &mut self.rows[slot]
    }

    /// The row at `slot`, if there is one.
    pub(in crate::machine) fn get(&self, slot: u32) -> Option<&R> {
        self.rows.get(slot)
    }

    /// Borrows the storage mutably. Only fields that snapshots do not store may be changed through
    /// it.
    #[inline]
    pub(in crate::machine) fn rows_mut(&mut self) -> &mut S {
        &mut self.rows
    }

    pub(in crate::machine) fn rows(&self) -> &S {
        &self.rows
    }

    /// Every row with its slot, in the order of the slots.
    pub(in crate::machine) fn iter(&self) -> impl Iterator<Item = (u32, &R)> {
        (0..self.slots()).filter_map(|slot| Some((slot, self.get(slot)?)))
    }

    // ---- Incremental snapshots ----

    /// Begins an incremental walk over the rows for a snapshot. The walk sees the rows as they are
    /// now.
    pub(in crate::machine) fn begin_walk(&mut self) {
        assert!(self.walk.is_none(), "one walk at a time");
        self.walk = Some(Box::new(Walk::new(self.rows.slots())));
    }

    /// True if the running snapshot has yet to write the row at `slot`. Such a row must be saved
    /// before it changes.
    #[inline]
    pub(in crate::machine) fn is_needed_by_snapshot(&self, slot: u32) -> bool {
        match &self.walk {
            None => false,
            Some(walk) => walk.is_needed_by_snapshot(slot),
        }
    }

    /// Saves the encoded row at `slot` for the running snapshot.
    pub(in crate::machine) fn save(&mut self, slot: u32, bytes: Vec<u8>) {
        let walk = self.walk.as_mut().expect("a row is owed to a walk");
        walk.save(slot, bytes);
    }

    /// Records that the running snapshot has written only part of the row at `slot`, so that the
    /// row must still be saved before it changes. `None` means that no row is partly written.
    pub(in crate::machine) fn set_partly_written(&mut self, slot: Option<u32>) {
        let walk = self.walk.as_mut().expect("a row is handed out by a walk");
        walk.open = slot;
    }

    /// Advances the running snapshot's walk over the rows by one step. The walk is over after
    /// [`WalkStep::End`].
    pub(in crate::machine) fn advance_walk(&mut self) -> WalkStep {
        let Some(walk) = &mut self.walk else { return WalkStep::End };
        let next = walk.next(&self.rows);
        if matches!(next, WalkStep::End) {
            self.walk = None;
        }
        next
    }

    /// Frees as much of the table as the work budget `slice` allows, calling `free_rows` to free
    /// the row storage. Returns true once nothing is left.
    pub(in crate::machine) fn free_slice_with(
        &mut self,
        slice: &mut Slice,
        free_rows: impl FnOnce(&mut S, &mut Slice) -> bool,
    ) -> bool {
        if let Some(walk) = &mut self.walk {
            let is_walk_freed = walk.free_slice(slice);
            if !is_walk_freed {
                return false;
            }
        }

        let are_rows_freed = free_rows(&mut self.rows, slice);
        if !are_rows_freed {
            return false;
        }

        self.free_buckets(slice)
    }

    /// Frees as many hash buckets as the work budget `slice` allows. Returns true once none is
    /// left.
    fn free_buckets(&mut self, slice: &mut Slice) -> bool {
        // A boxed slice cannot shrink, so the buckets are moved into a vector meanwhile.
        let mut buckets = core::mem::take(&mut self.buckets).into_vec();
        while let Some(bucket) = self.spare.pop().or_else(|| buckets.pop()) {
            slice.spend_freed(bucket.allocation_size());
            let has_budget = slice.spend(1, 0);
            if !has_budget {
                break;
            }
        }
        self.buckets = buckets.into_boxed_slice();

        // The spare buckets are freed first, so they are gone if the others are.
        self.buckets.is_empty()
    }
}

impl<R: Row + ?Sized, S: Slots<Output = R>> Index<u32> for Table<R, S> {
    type Output = R;
    #[inline]
    fn index(&self, slot: u32) -> &R {
        &self.rows[slot]
    }
}

impl<R: Row> Table<R> {
    /// Estimates the sum of `size` over all rows, from a sample.
    pub(in crate::machine) fn estimate(&self, size: impl Fn(&R) -> usize) -> u64 {
        const SAMPLES: usize = 64;
        let step = (self.slots() as usize).div_ceil(SAMPLES).max(1);
        let sampled = (0..self.slots()).step_by(step).filter_map(|slot| self.get(slot));
        let (count, sum) = sampled.fold((0, 0), |(count, sum), row| (count + 1, sum + size(row)));
        (sum * self.len() / usize::max(count, 1)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    struct Number(u64);
    impl Row for Number {
        type Key = u64;
        fn key(&self) -> &u64 {
            &self.0
        }
    }

    const SECRET: Secret = Secret::new([7; 16]);

    #[test]
    fn rows_are_shown_once_each_whatever_came_and_went() {
        let mut table = Table::new(SECRET);
        for n in (0..9_000).rev() {
            table.insert(Number(n));
        }
        for n in 5_000..9_000 {
            let slot = table.find(&n).expect("it is there");
            assert_eq!(table.remove(slot).0, n);
        }
        let mut keys: Vec<u64> = table.iter().map(|(_, row)| row.0).collect();
        keys.sort_unstable();
        assert_eq!(keys, (0..5_000).collect::<Vec<_>>());
        assert!(table.iter().all(|(slot, row)| table.find(&row.0) == Some(slot)));
    }

    #[test]
    fn a_row_keeps_its_slot_while_others_come_and_go() {
        let mut table = Table::new(SECRET);
        let slot = table.insert(Number(42));
        for n in 100..3_000 {
            table.insert(Number(n));
        }
        for n in (100..3_000).step_by(2) {
            let slot = table.find(&n).expect("it is there");
            table.remove(slot);
        }
        assert_eq!(table.find(&42), Some(slot));
        assert_eq!(table[slot].0, 42);
        assert_eq!(table.find(&100), None);
        assert_eq!(table.len(), 1 + 1_450);
    }

    #[test]
    fn rows_that_pass_through_all_buckets_use_the_room_of_a_few() {
        let mut table = Table::new(SECRET);
        for n in 0..100_000 {
            table.insert(Number(n));
            if let Some(slot) = n.checked_sub(100).and_then(|old| table.find(&old)) {
                table.remove(slot);
            }
        }
        let rooms = table.buckets.iter().chain(&table.spare).filter(|it| it.capacity() > 0);
        assert_eq!((table.len(), rooms.count()), (100, 3));
    }

    /// The `n`th of a family of keys that all have the same XXH64 hash under a known seed.
    fn colliding(seed: u64, n: u64) -> Vec<u8> {
        const P1: u64 = 0x9e37_79b1_85eb_ca87;
        const P2: u64 = 0xc2b2_ae3d_27d4_eb4f;
        const P4: u64 = 0x85eb_ca77_c2b2_ae63;
        const P5: u64 = 0x27d4_eb2f_1656_67c5;
        let inverse =
            |a: u64| (0..6).fold(a, |x, _| x.wrapping_mul(2_u64.wrapping_sub(a.wrapping_mul(x))));
        let round = |w: u64| w.wrapping_mul(P2).rotate_left(31).wrapping_mul(P1);
        let unround =
            |k: u64| k.wrapping_mul(inverse(P1)).rotate_right(31).wrapping_mul(inverse(P2));
        let hash = (seed.wrapping_add(P5).wrapping_add(16) ^ round(n)).rotate_left(27);
        let hash = hash.wrapping_mul(P1).wrapping_add(P4);
        let rest = 1_u64.wrapping_sub(P4).wrapping_mul(inverse(P1)).rotate_right(27) ^ hash;
        [n.to_le_bytes(), unround(rest).to_le_bytes()].concat()
    }

    #[test]
    fn the_cluster_id_does_not_let_a_client_choose_colliding_keys() {
        // Build keys that collide under a seed derived from the cluster id, which clients know. The
        // table must still spread them, because its hash is keyed with a secret.
        let seed = xxhash_rust::xxh64::xxh64(&[7; 16], 0);
        let keys: Vec<Vec<u8>> = (0..1_000).map(|n| colliding(seed, n)).collect();
        let hashes: BTreeSet<u64> =
            keys.iter().map(|key| xxhash_rust::xxh64::xxh64(key, seed)).collect();
        assert_eq!(hashes.len(), 1, "they were chosen to share a hash");
        let table = Table::<Named>::new(SECRET);
        let places: BTreeSet<(u16, u32)> = keys
            .iter()
            .map(|key| table.probe(key.as_slice()))
            .map(|probe| (probe.bucket, probe.tag))
            .collect();
        assert!(places.len() >= 999, "{} places for a thousand keys", places.len());
    }

    struct Named(Vec<u8>);
    impl Row for Named {
        type Key = [u8];
        fn key(&self) -> &[u8] {
            &self.0
        }
    }

    /// A key type whose values all have the same hash.
    #[derive(PartialEq, Eq)]
    struct Alike(u64);
    struct OfAlike(Alike);

    impl Key for Alike {
        fn hash(&self, _: &Secret) -> u64 {
            0
        }
    }

    impl Row for OfAlike {
        type Key = Alike;
        fn key(&self) -> &Alike {
            &self.0
        }
    }

    #[test]
    fn a_step_of_a_walk_hands_out_one_row_whatever_the_keys_have_in_common() {
        let mut table = Table::new(SECRET);
        (0..1_000).for_each(|n| _ = table.insert(OfAlike(Alike(n))));
        (0..1_000).step_by(2).for_each(|n| {
            let slot = table.find(&Alike(n)).expect("it is there");
            table.remove(slot);
        });
        table.begin_walk();
        let (mut rows, mut skipped) = (BTreeSet::new(), 0);
        loop {
            match table.advance_walk() {
                WalkStep::Row(owed) => assert!(rows.insert(owed.slot), "each once"),
                WalkStep::Skipped(slots) => skipped += slots,
                WalkStep::End => break,
            }
        }
        assert_eq!((rows.len(), skipped), (500, 0));
    }

    #[test]
    fn a_step_of_a_walk_passes_over_few_slots_of_a_table_that_was_large() {
        let mut table = Table::new(SECRET);
        (0..10_000).for_each(|n| _ = table.insert(Number(n)));
        (1..10_000).for_each(|n| {
            let slot = table.find(&n).expect("it is there");
            table.remove(slot);
        });
        table.begin_walk();
        assert!(matches!(table.advance_walk(), WalkStep::Row(owed) if owed.slot == 0));
        let mut steps = 0;
        while let WalkStep::Skipped(slots) = table.advance_walk() {
            assert!(slots <= 64);
            steps += 1;
        }
        assert_eq!(steps, 9_999_u32.div_ceil(64));
    }
}
