//! The ages of a pool's entries, by which the policy LRU evicts.
//!
//! Exact LRU would move an entry in a list at every read. Here a read or a write only stamps the
//! entry with the pool's *generation*. A generation ends once new keys have added `1 / GENERATIONS`
//! of the budget. LRU evicts an idle entry before a whole budget was added, so ages fit the stamp's
//! byte. Uses of entries that were idle count a little too, so that a pool which is only read still
//! has an order. Uses of hot entries do not, or the stamps would soon wrap around.
//!
//! The hand of [`replacement`](super::replacement) takes a census of the entries that it spares. In
//! its next lap, it evicts those that are still among the oldest `1 / OLDEST_PART`.
//!
//! Stamps wrap around in a pool that is busy for long without evicting. An idle entry then seems
//! younger than it is, and is evicted late. None of this is replicated, so a new leader goes by the
//! writes alone.

use super::CacheEntry;
use alloc::boxed::Box;
use core::cell::Cell;

/// The number of generations in which new keys fill a budget.
const GENERATIONS: u64 = 96;
/// The use of an entry of at least this age counts as adding `1 / USE_PART` of its cost.
const IDLE_AGE: u8 = 12;
const USE_PART: u64 = 4;
/// The victims come from the oldest `1 / OLDEST_PART` of the entries. The hand passes about that
/// many entries for each.
const OLDEST_PART: u64 = 12;
/// The age below which an entry is spared until the first census is complete.
const FIRST_AGE_MIN: u8 = 2;

/// The number of entries with each stamp.
type Counts = Box<[u32; 256]>;

/// The generations of a pool.
pub(super) struct Ages {
    generation: Cell<u8>,
    /// The bytes that this generation has counted, and those after which it ends.
    bytes: Cell<u64>,
    bytes_max: u64,
}

impl Ages {
    /// Starts at a generation in which the entries from a snapshot, whose stamp is 0, are old.
    pub(super) fn new() -> Ages {
        Ages { generation: Cell::new(GENERATIONS as u8), bytes: Cell::new(0), bytes_max: u64::MAX }
    }

    /// Records that an entry was read or overwritten.
    #[inline]
    pub(super) fn on_used(&self, entry: &CacheEntry) {
        if self.of(entry) >= IDLE_AGE {
            self.advance(entry.cost() / USE_PART);
        }
        entry.reads.set(self.generation.get());
    }

    /// Records a new key. `budget` is the size to which the pool may grow, in bytes.
    pub(super) fn on_added(&mut self, entry: &CacheEntry, budget: u64) {
        self.bytes_max = budget / GENERATIONS;
        self.advance(entry.cost());
        entry.reads.set(self.generation.get());
    }

    fn advance(&self, bytes: u64) {
        self.bytes.update(|counted| counted + bytes);
        if self.bytes.get() > self.bytes_max {
            self.generation.update(|generation| generation.wrapping_add(1));
            self.bytes.set(0);
        }
    }

    fn of(&self, entry: &CacheEntry) -> u8 {
        self.generation.get().wrapping_sub(entry.reads.get())
    }
}

/// The stamps that the hand has seen, which determine the age of its victims.
pub(super) struct Census {
    this_lap: Counts,
    /// `None` until a lap is complete.
    last_lap: Option<Counts>,
    /// The age from which entries are evicted, or `None` if no entry was seen yet.
    victim_age: Option<u8>,
}

impl Census {
    pub(super) fn new() -> Census {
        Census { this_lap: Box::new([0; 256]), last_lap: None, victim_age: None }
    }

    /// True if an entry is old enough to be evicted.
    pub(super) fn is_due(&self, ages: &Ages, entry: &CacheEntry) -> bool {
        self.victim_age.is_some_and(|age| ages.of(entry) >= age)
    }

    /// Counts an entry that the hand has spared.
    pub(super) fn count(&mut self, entry: &CacheEntry) {
        self.this_lap[usize::from(entry.reads.get())] += 1;
    }

    /// Ends the hand's lap. A lap that has spared nothing tells nothing about the next.
    pub(super) fn end_lap(&mut self, ages: &Ages) {
        let counts = core::mem::replace(&mut self.this_lap, Box::new([0; 256]));
        self.last_lap = counts.iter().any(|count| *count > 0).then_some(counts);
        self.update(ages);
    }

    /// Derives the victims' age. Call it whenever the generation may have changed.
    pub(super) fn update(&mut self, ages: &Ages) {
        let (counts, age_min) = match &self.last_lap {
            Some(counts) => (counts, 0),
            None => (&self.this_lap, FIRST_AGE_MIN),
        };
        let total: u64 = counts.iter().copied().map(u64::from).sum();

        // Add up the entries from the highest age down, until they exceed the oldest part.
        self.victim_age = None;
        let mut older = 0;
        for age in (0..=u8::MAX).rev() {
            let stamp = ages.generation.get().wrapping_sub(age);
            older += u64::from(counts[usize::from(stamp)]);
            if older * OLDEST_PART > total {
                self.victim_age = Some(age.max(age_min));
                break;
            }
        }
    }
}
