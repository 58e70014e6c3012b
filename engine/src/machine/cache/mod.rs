//! One shard's cache entries. They are authoritative: a *near cache*, in a client's memory, has
//! copies of them.
//!
//! A write gives an entry the next number of the shard's counter as its version. An entry is one
//! block of memory ([`entry`]), and its cost counts against a [`budget`]. When the budget is nearly
//! used up, the leader chooses entries to evict ([`replacement`], [`order`]). Changes are logged
//! for watchers ([`changes`]). A namespace may have a policy and its own part of the budget
//! ([`namespaces`], [`adoption`]). A near cache may own an entry ([`owners`]). The keys of Redis
//! databases can be reserved by a gateway ([`holds`]), or for a conversion ([`databases`]).
//! Their entries can have collections ([`typed`]), and their commands can publish messages
//! ([`channels`]).
//!
//! # Invariants
//!
//! - From [`Level::EVICTION_CONTROL`](crate::level::Level::EVICTION_CONTROL) on, no write evicts.
//!   For lower levels, see [`compat`].
//! - The eviction order is the order of versions.
//! - An expired entry is never visible. A read of it returns [`View::Due`], and has to wait until a
//!   log entry has advanced the replicated clock to the expiry time. A write removes the expired
//!   entry first.

pub(super) mod adoption;
mod ages;
mod changes;
mod channels;
mod codec;
mod compat;
mod databases;
#[cfg(any(test, feature = "simulator"))]
mod inspect;
pub(super) mod entry;
mod foreign;
mod holds;
mod lists;
mod namespaces;
mod order;
mod owners;
mod recency;
pub(super) mod replacement;
pub(super) mod budget;
mod shadow;
mod show;
mod typed;
mod batch;
pub(super) mod prefetch;

pub(super) use self::lists::released::{Fetch, List};
pub(super) use self::show::keys_of;

use self::adoption::AdoptionCursor;
use self::ages::Ages;
use self::changes::Changes;
use self::channels::Channels;
use self::compat::writes_evict;
use self::databases::KeyCounts;
use self::entry::cost::Charge;
use self::entry::{Blocks, CacheEntry, EntryTable};
use self::holds::Holds;
use self::lists::removals::Removals;
use self::namespaces::Namespace;
use self::order::{ENTRIES_MAX, EntryOrder};
use self::owners::EntryOwner;
use self::recency::Recency;
use self::replacement::Replacement;
use self::typed::codec::InTransit;
use self::typed::overdraft::Overdrafts;
use self::typed::pace::Pace;
use super::codec::Corrupt;
use super::collections::table::{Probe, Row, Table};
use super::context::Verdict;
use super::sessions::{SessionRegistry, Timer};
use crate::machine::{Outcome, View};
use crate::secret::Secret;
use crate::time::{Elapsed, millis};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cell::Cell;
use keyspace::Collection;
use wire::cache::ChangeKind;
use wire::cache::redis::Epoch;
use wire::command::{CacheOp, Configure};
use wire::limits::VALUE_BYTES_MAX;
use wire::message::{self, CacheIncrement};
use wire::{Code, Detail};

/// The bytes charged for an entry in addition to its key and value, at feature levels below
/// [`Level::EVICTION_CONTROL`](crate::level::Level::EVICTION_CONTROL). At every level, a write is
/// refused if its key, its value and this overhead together exceed the whole budget.
pub const ENTRY_OVERHEAD_BYTES: u64 = 96;

/// The length of the longest decimal 64-bit integer, in bytes.
const NUMBER_BYTES_MAX: usize = 20;

/// The `kept_bytes` of a write that replaces the whole value.
const KEEP_NO_OLD_BYTES: usize = 0;

/// The `ttl_ms` of a write that gets its namespace's default TTL, if there is one.
const DEFAULT_TTL: u32 = 0;

/// The condition that an entry must meet for a write to succeed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Precondition {
    Any,
    Absent,
    Version(u64),
}

impl Precondition {
    fn of(expect: message::Expect, version: u64) -> Precondition {
        match expect {
            message::Expect::Any => Precondition::Any,
            message::Expect::Absent => Precondition::Absent,
            message::Expect::Version => Precondition::Version(version),
        }
    }
}

/// A key, and the result of looking it up in the table.
#[derive(Clone, Copy)]
struct Lookup<'a> {
    key: &'a [u8],
    probe: Probe,
    /// The slot of the key's entry, if it has one.
    found: Option<u32>,
}

/// The state that a write gives to an entry.
#[derive(Clone, Copy)]
struct EntryWrite<'a> {
    key: &'a [u8],
    /// The number of bytes of the old value that stay in front of `value`.
    kept_bytes: usize,
    value: &'a [u8],
    version: u64,
    deadline: Elapsed,
    /// The index of the pool that the entry joins.
    pool: usize,
    /// The entry's new collection, if it gets one.
    collection: Option<&'a Collection>,
}

impl EntryWrite<'_> {
    /// The new length of the key and value together.
    #[inline(always)]
    fn length(&self) -> usize {
        self.key.len() + self.kept_bytes + self.value.len()
    }
}

/// One shard's cache.
pub(super) struct Cache {
    entries: EntryTable,
    /// The [`COMMON`] pool, then the pools of namespaces in the order in which they got their
    /// budgets.
    pools: Vec<Pool>,
    /// The shard's share of the cluster's cache, from which namespaces get their budgets, in bytes.
    bytes_max: u64,
    /// The limit on all pools together, after lending and borrowing, in bytes.
    limit: u64,
    /// True while each pool may use twice its budget, because it still contains entries that a
    /// split has moved to another shard.
    is_doubled: bool,
    /// A bit for each Redis database whose keys are all in another shard.
    absent_databases: u16,
    database_keys: KeyCounts,
    /// The limit on entries: [`ENTRIES_MAX`], except in tests.
    entries_max: usize,
    namespaces: Table<Namespace>,
    /// The slot in which a namespace was last found, as a hint for the next lookup. Not replicated.
    recent_namespace: Cell<u32>,
    adoption: Option<AdoptionCursor>,
    owners: Table<EntryOwner>,
    pub holds: Holds,
    /// The epoch of the Redis databases, copied from the shard's settings.
    pub epoch: Epoch,
    /// Local statistics. `write_backs` counts the values that owning near caches have written back,
    /// and `lost` counts the ownership leases that expired.
    write_backs: u64,
    lost: u64,
    /// The number of entries that this replica has evicted. Not replicated.
    evictions: u64,
    /// The slots of entries loaded from a snapshot and not yet linked into a pool, by version.
    unlinked: BTreeMap<u64, u32>,
    reads: HitCounts,
    /// Recent changes, for watches. Not replicated.
    changes: Changes,
    removals: Removals,
    channels: Channels,
    overdrafts: Overdrafts,
    /// The pace of logged steps, and that of reads, which is not replicated.
    pace: Pace,
    pace_of_reads: Cell<Pace>,
    in_transit: InTransit,
    /// True while a batch is being applied. Eviction is deferred until the batch's last write.
    is_batch: bool,
    /// True while this replica leads. Not replicated.
    pub is_leading: bool,
}

/// This replica's counts of cache hits and misses.
#[derive(Default)]
struct HitCounts {
    hits: Cell<u64>,
    misses: Cell<u64>,
}

/// The index of the common pool, which has the entries of all namespaces without a budget of their
/// own.
const COMMON: usize = 0;

/// A set of entries that share a memory budget. Exceeding the budget evicts entries from the same
/// pool.
struct Pool {
    /// The entries in version order, which is the eviction order.
    by_version: EntryOrder,
    /// The total size of the pool's entries in bytes, including overhead.
    bytes: u64,
    /// The number of entries with a TTL, and the sum of their deadlines.
    expiring: u64,
    deadlines: u128,
    /// The numbers of entries that have expired or were evicted since this replica started. Not
    /// replicated.
    expired: u64,
    evicted: u64,
    /// The limit on a pool with a reservation, in bytes.
    bytes_max: u64,
    /// The limit on one write, in bytes.
    write_bytes_max: u64,
    /// The highest limit that a namespace's budget permits the pool, whatever its allowance.
    cap: u64,
    /// The bytes that a namespace's budget reserves for this pool, or `None` if the pool has no
    /// budget.
    reserved: Option<u64>,
    /// The pool's limit at the last round of eviction, in bytes. Not replicated.
    limit: u64,
    /// The maximum number of bytes that the log entry being applied has to evict (`compat.rs`); 0
    /// between log entries.
    owed_bytes: u64,
    /// True if this pool's entries may be evicted. This field and `adopts` are copied from the
    /// pool's `Namespace`. `adopts` is true while the namespace's older entries are still being
    /// moved here from the common pool.
    evicts: bool,
    adopts: bool,
    /// The smallest size that the pool has had since its budget or the shard's leader changed, in
    /// bytes. Not replicated.
    ///
    /// After a budget is lowered, this may exceed the budget. Writes then wait only if the pool
    /// grows well beyond this size, so they do not stall until the whole excess is evicted.
    tolerated: u64,
    /// The leader's state for choosing which entries to evict. Not replicated.
    replacement: Replacement,
    /// The record of the entries' uses under S3-FIFO, and under LRU.
    recency: Recency,
    ages: Ages,
}

impl Pool {
    fn new(bytes_max: u64) -> Pool {
        Pool {
            by_version: EntryOrder::EMPTY,
            bytes: 0,
            expiring: 0,
            deadlines: 0,
            expired: 0,
            evicted: 0,
            bytes_max,
            write_bytes_max: bytes_max,
            cap: u64::MAX,
            reserved: None,
            limit: bytes_max,
            owed_bytes: 0,
            evicts: true,
            adopts: false,
            tolerated: 0,
            replacement: Replacement::default(),
            recency: Recency::new(),
            ages: Ages::new(),
        }
    }

    /// Adds an entry to this pool, whose index is `number`: charges its cost, arms its timer and
    /// puts it last in the eviction order. Returns the cost.
    #[inline(always)]
    fn link(
        &mut self,
        number: usize,
        registry: &mut SessionRegistry,
        slot: u32,
        entry: &mut CacheEntry,
    ) -> u64 {
        let cost = self.charge(entry);
        registry.arm(entry.deadline, entry.version, Timer::EntryExpiry(slot));
        if self.replacement.is_on() {
            self.replacement.on_linked(slot, cost);
        }

        entry.pool = u8::try_from(number).expect("namespaces are few");
        entry.rank = self.by_version.push(slot);
        cost
    }

    /// Adds an entry to the pool's totals, and returns its cost.
    #[inline(always)]
    fn charge(&mut self, entry: &CacheEntry) -> u64 {
        let cost = entry.cost();
        self.bytes += cost;
        if entry.deadline != Elapsed::MAX {
            self.expiring += 1;
            self.deadlines += u128::from(entry.deadline.0);
        }
        cost
    }

    #[inline(always)]
    fn unlink(&mut self, registry: &mut SessionRegistry, slot: u32, entry: &CacheEntry) {
        registry.disarm_expiry(entry.deadline, entry.version);
        self.leave(slot, entry);
    }

    /// Removes an entry from the pool's total and eviction order, but leaves its timer armed.
    #[inline(always)]
    fn leave(&mut self, slot: u32, entry: &CacheEntry) {
        self.bytes =
            self.bytes.checked_sub(entry.cost()).expect("the entry was charged to this pool");
        if entry.deadline != Elapsed::MAX {
            self.expiring -= 1;
            self.deadlines -= u128::from(entry.deadline.0);
        }

        if self.replacement.is_on() {
            self.replacement.on_unlinked(slot, entry, &self.by_version);
        }
        self.by_version.remove(entry.rank);
    }
}

impl Cache {
    /// Creates an empty cache with a budget of `bytes_max`.
    pub(super) fn new(secret: Secret, bytes_max: u64) -> Cache {
        Cache {
            entries: Table::of(secret, Blocks::new(bytes_max)),
            pools: alloc::vec![Pool::new(bytes_max)],
            bytes_max,
            limit: bytes_max,
            is_doubled: false,
            absent_databases: 0,
            database_keys: KeyCounts::default(),
            entries_max: ENTRIES_MAX,
            namespaces: Table::new(secret),
            recent_namespace: Cell::new(0),
            adoption: None,
            owners: Table::new(secret),
            holds: Holds::default(),
            epoch: Epoch::FIRST,
            write_backs: 0,
            lost: 0,
            evictions: 0,
            reads: HitCounts::default(),
            unlinked: BTreeMap::new(),
            changes: Changes::default(),
            removals: Removals::default(),
            channels: Channels::default(),
            overdrafts: Overdrafts::default(),
            pace: Pace::IDLE,
            pace_of_reads: Cell::new(Pace::IDLE),
            in_transit: InTransit::default(),
            is_batch: false,
            is_leading: false,
        }
    }

    /// The number of entries.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the total size of the entries in bytes, including overhead.
    pub(super) fn bytes(&self) -> u64 {
        self.pools.iter().map(|pool| pool.bytes).sum()
    }

    /// The number of evictions since this replica started.
    pub(super) fn evictions(&self) -> u64 {
        self.evictions
    }

    /// The hits and misses since this replica started.
    pub(super) fn reads(&self) -> (u64, u64) {
        (self.reads.hits.get(), self.reads.misses.get())
    }

    /// Hashes a key for a later lookup.
    #[inline]
    pub(super) fn probe(&self, key: &[u8]) -> Probe {
        self.entries.probe(key)
    }

    /// Reads an entry at time `at`, which must not be before the replicated clock.
    #[inline]
    pub(super) fn view(
        &self,
        registry: &SessionRegistry,
        probe: Probe,
        key: &[u8],
        at: Elapsed,
    ) -> View<'_> {
        if self.is_blocked(key) {
            View::Refused(Code::Busy)
        } else {
            self.view_admitted(registry, probe, key, at)
        }
    }

    /// Like `view`, for a request that no hold or conversion blocks.
    #[inline(always)]
    fn view_admitted(
        &self,
        registry: &SessionRegistry,
        probe: Probe,
        key: &[u8],
        at: Elapsed,
    ) -> View<'_> {
        // Refuse to read an owned entry, because the near cache that owns it may have a newer value
        // than the shard.
        if self.owner_of(key).is_some() {
            return View::Refused(Code::Busy);
        }

        let Some(slot) = self.entries.find_at(&probe, key) else {
            self.count_miss(&probe, key);
            return View::Refused(Code::KeyUnknown);
        };

        let entry = &self.entries[slot];
        // Report a miss if the entry has expired by the replicated clock. That clock never goes
        // back, so no later read can see the entry again. The read statistics omit this miss.
        if entry.deadline <= registry.expiry_clock() {
            return View::Refused(Code::KeyUnknown);
        }

        // The entry has expired at the time of the read, but not yet by the replicated clock. Make
        // the read wait until a log entry has advanced that clock. If a miss were reported now, a
        // new leader whose clock is behind could return the value again.
        if entry.deadline <= registry.expiry_time(at) {
            return View::Due;
        }

        if entry.has_collection() {
            return View::Refused(Code::WrongType);
        }

        self.count_hit(&probe, key, entry);
        View::Entry { version: entry.version, value: entry.value() }
    }

    /// Counts a read of an entry, in the read statistics and for eviction.
    #[inline(always)]
    fn count_hit(&self, probe: &Probe, key: &[u8], entry: &CacheEntry) {
        self.count_read(key, |reads| &reads.hits);
        let pool = &self.pools[usize::from(entry.pool)];
        pool.note_read(entry);

        // The shadow cache simulates the eviction policy that the pool does not use.
        pool.replacement.update_shadow(|shadow| shadow.on_read(probe, Some(entry.cost())));
    }

    /// Counts a read of an absent key, in the read statistics and in the shadow cache of the pool
    /// that a new version of the key would go to.
    #[inline(always)]
    fn count_miss(&self, probe: &Probe, key: &[u8]) {
        self.count_read(key, |reads| &reads.misses);

        let pool = &self.pools[self.pool_of_write(key)];
        pool.replacement.update_shadow(|shadow| shadow.on_read(probe, None));
    }

    /// An entry's expiry time, if the entry exists.
    pub(super) fn deadline(&self, key: &[u8]) -> Option<Elapsed> {
        Some(self.entries[self.entries.find(key)?].deadline)
    }

    /// Applies a cache operation.
    pub(super) fn request(&mut self, registry: &mut SessionRegistry, op: &CacheOp<'_>) -> Verdict {
        if self.must_wait(op) {
            return Verdict::NotYet;
        }

        Verdict::Now(match op {
            CacheOp::Put(it) => self.put_hashed(registry, it, self.probe(it.key)),
            CacheOp::Delete(it) => {
                self.delete(registry, it.key, Precondition::of(it.expect, it.version))
            }
            CacheOp::Touch(it) => self.touch(registry, it.key, it.ttl_ms),
            CacheOp::Increment(it) => self.increment(registry, it),
            CacheOp::Append(it) => self.append(registry, it.key, it.value),
            CacheOp::Check(it) => {
                self.check(registry, it.key, Precondition::of(it.expect, it.version))
            }
            CacheOp::Own(it) => self.own(registry, it),
            CacheOp::Update(it) => self.update(registry, it),
            CacheOp::WriteBack(write_back) => {
                // While a node is short of memory or disk space, `shortage` makes the shard refuse
                // growth. The near cache has already accepted this value, so suspend that refusal.
                let shortage = core::mem::take(&mut registry.shortage);
                let outcome = self.write_back(registry, write_back);
                registry.shortage = shortage;
                outcome
            }
            CacheOp::Configure(Configure { call, namespace, policy, eviction }) => {
                let setter = registry.setter(*call);
                self.configure(registry, namespace, *policy, *eviction, setter)
            }
            CacheOp::Hold(it) => return self.step_hold(registry, it),
            // A leader logs only the effects of scripts.
            CacheOp::Scripts(_) => Outcome::refused(Code::UnknownKind),
            // `apply/request.rs` runs lists of operations itself.
            CacheOp::Execute(_) | CacheOp::Commands(_) => {
                unreachable!("a list needs the shard's range, which `apply/` has")
            }
        })
    }

    /// Tests a precondition without writing. On success, returns the entry's version, or 0 if the
    /// key is absent.
    fn check(
        &mut self,
        registry: &mut SessionRegistry,
        key: &[u8],
        expect: Precondition,
    ) -> Outcome {
        let found = self.live_entry(registry, &self.entries.probe(key), key);
        let refused = self.precondition_refusal(registry, found, expect);
        let token = found.map_or(0, |slot| self.entries[slot].version);
        refused.unwrap_or(Outcome::Done { token })
    }

    /// Applies a put of a key that no near cache owns.
    pub(super) fn put_hashed(
        &mut self,
        registry: &mut SessionRegistry,
        put: &message::CachePut<'_>,
        probe: Probe,
    ) -> Outcome {
        let expect = Precondition::of(put.expect, put.version);
        self.put(registry, (put.key, probe), put.value, put.ttl_ms, expect)
    }

    /// Stores a value if `expect` is met and the cache has room, and returns the entry's new
    /// version. `probe` is the key's hash.
    #[inline(always)]
    fn put(
        &mut self,
        registry: &mut SessionRegistry,
        (key, probe): (&[u8], Probe),
        value: &[u8],
        ttl_ms: u32,
        expect: Precondition,
    ) -> Outcome {
        if !self.fits_empty_pool(key, value.len()) {
            return self.refuse_size(key, value.len());
        }

        let found = self.live_entry(registry, &probe, key);
        if let Some(refused) = self.precondition_refusal(registry, found, expect) {
            return refused;
        }
        if self.is_full(registry, found, key, value.len()) {
            return Outcome::refused(Code::StateFull);
        }

        let deadline = self.deadline_of(key, ttl_ms, registry.expiry_clock());
        let version =
            self.write(registry, Lookup { key, probe, found }, KEEP_NO_OLD_BYTES, value, deadline);
        Outcome::Done { token: version }
    }

    /// True if the entry would fit in its pool's budget when the pool is empty.
    fn fits_empty_pool(&self, key: &[u8], value_bytes: usize) -> bool {
        (key.len() + value_bytes) as u64 + ENTRY_OVERHEAD_BYTES <= self.budget_of(key)
    }

    /// Overwrites or creates an entry, and returns its new version. The stored value is the first
    /// `kept_bytes` of the old value, followed by the given value.
    #[inline]
    fn write(
        &mut self,
        registry: &mut SessionRegistry,
        lookup: Lookup<'_>,
        kept_bytes: usize,
        value: &[u8],
        deadline: Elapsed,
    ) -> u64 {
        self.write_entry(registry, lookup, kept_bytes, value, deadline, None)
    }

    /// Like `write`, and can give the entry a collection. One that it has stays if its value does.
    #[inline(always)]
    fn write_entry(
        &mut self,
        registry: &mut SessionRegistry,
        Lookup { key, probe, found }: Lookup<'_>,
        kept_bytes: usize,
        value: &[u8],
        deadline: Elapsed,
        collection: Option<&Collection>,
    ) -> u64 {
        // Mark any running fill of the key as overtaken, so that it cannot overwrite this value.
        registry.fills.note_write(key);

        let version = registry.issue_number();
        let pool = self.pool_of(key, version);
        let update = EntryWrite { key, kept_bytes, value, version, deadline, pool, collection };
        let cost = match found {
            Some(slot) => self.overwrite_entry(registry, slot, update),
            None => self.create_entry(registry, probe, update),
        };
        self.compact_order_if_sparse(pool);

        // Report the write to watchers, and to the shadow cache, which simulates the eviction
        // policy that the pool does not use.
        self.pools[pool].replacement.update_shadow(|shadow| shadow.on_written(&probe, cost));
        if registry.rules().cache_watches {
            self.changes.note(version, ChangeKind::Written, key);
        }

        // At older feature levels the write evicts by itself. At newer ones the leader does.
        if writes_evict(registry) {
            self.make_room(registry, pool, cost);
        }
        version
    }

    /// Overwrites the entry in `slot`, makes it the newest of its pool, and returns its new cost.
    #[inline(always)]
    fn overwrite_entry(
        &mut self,
        registry: &mut SessionRegistry,
        slot: u32,
        update: EntryWrite<'_>,
    ) -> u64 {
        let EntryWrite { kept_bytes, value, version, deadline, pool, .. } = update;
        self.save_entry_for_snapshot(slot);
        let entry = self.entries.row_mut(slot);
        let mut charge = charge_after_write(registry, entry.charge, update.length());
        let loses_collection =
            charge.has_collection() && kept_bytes == 0 && update.collection.is_none();
        if loses_collection {
            charge = charge.without_collection();
        } else if update.collection.is_some() {
            charge = charge.with_collection();
        }

        // Unlink the entry before it changes, so that its pool subtracts the old cost.
        let old_pool = usize::from(entry.pool);
        self.pools[old_pool].unlink(registry, slot, entry);
        entry.version = version;
        entry.charge = charge;
        entry.deadline = deadline;
        let reallocation = entry.set_value(kept_bytes, value);

        // For the eviction policy, an overwrite counts as a read.
        self.pools[pool].note_read(entry);
        let cost = self.pools[pool].link(pool, registry, slot, entry);

        // Report a reallocation last, because the compaction that it may cause can move the entry.
        if let Some(reallocation) = reallocation {
            self.entries.rows_mut().on_resized(slot, reallocation);
        }
        if loses_collection {
            self.entries.rows_mut().remove_collection(slot);
        } else if let Some(collection) = update.collection {
            self.entries.rows_mut().set_collection(slot, collection);
        }
        cost
    }

    /// Creates an entry as the newest of its pool, and returns its cost. `probe` is the key's hash.
    #[inline(always)]
    fn create_entry(
        &mut self,
        registry: &mut SessionRegistry,
        probe: Probe,
        update: EntryWrite<'_>,
    ) -> u64 {
        let EntryWrite { key, value, version, deadline, pool, .. } = update;
        let charge = charge_after_write(registry, Charge::FLAT, update.length());
        let charge = if update.collection.is_some() { charge.with_collection() } else { charge };
        let insert = |blocks: &mut Blocks| blocks.insert(key, value, version, deadline, charge);
        let slot = self.entries.insert_by(probe, insert);
        if let Some(collection) = update.collection {
            self.entries.rows_mut().set_collection(slot, collection);
        }
        self.database_keys.count(key, 1);

        let entry = self.entries.row_mut(slot);
        self.pools[pool].note_added(&probe, entry);
        self.pools[pool].link(pool, registry, slot, entry)
    }

    /// Closes some of the gaps that overwrites leave in a pool's eviction order, if there are many.
    #[inline(always)]
    fn compact_order_if_sparse(&mut self, pool: usize) {
        let Pool { by_version, bytes_max, .. } = &mut self.pools[pool];
        if by_version.is_sparse(*bytes_max) {
            // Merging changes only the entries' `rank`, which snapshots do not store, so
            // `save_entry_for_snapshot` is not needed.
            let entries = self.entries.rows_mut();
            by_version.merge_next(|slot, rank| entries[slot].rank = rank);
        }
    }

    /// Sets a new TTL on an entry.
    fn touch(&mut self, registry: &mut SessionRegistry, key: &[u8], ttl_ms: u32) -> Outcome {
        let probe = self.entries.probe(key);
        let Some(slot) = self.live_entry(registry, &probe, key) else {
            return Outcome::refused(Code::KeyUnknown);
        };

        let kept_bytes = self.entries[slot].value().len();
        // Check the size again, because the namespace may have been given a smaller budget since
        // the entry was written.
        if !self.fits_empty_pool(key, kept_bytes) {
            return self.refuse_size(key, kept_bytes);
        }

        let deadline = entry_deadline(ttl_ms, registry.expiry_clock());
        let lookup = Lookup { key, probe, found: Some(slot) };
        let version = self.write(registry, lookup, kept_bytes, &[], deadline);
        Outcome::Done { token: version }
    }

    /// Appends to an entry's value, or creates the entry.
    fn append(&mut self, registry: &mut SessionRegistry, key: &[u8], more: &[u8]) -> Outcome {
        let probe = self.entries.probe(key);
        let Some(slot) = self.live_entry(registry, &probe, key) else {
            return self.put(registry, (key, probe), more, DEFAULT_TTL, Precondition::Any);
        };
        if self.entries[slot].has_collection() {
            return Outcome::refused(Code::WrongType);
        }

        let kept_bytes = self.entries[slot].value().len();
        let deadline = self.entries[slot].deadline;
        if kept_bytes + more.len() > VALUE_BYTES_MAX {
            return Outcome::refused(Code::TooLarge);
        }
        if !self.fits_empty_pool(key, kept_bytes + more.len()) {
            return self.refuse_size(key, kept_bytes + more.len());
        }
        if self.is_full(registry, Some(slot), key, kept_bytes + more.len()) {
            return Outcome::refused(Code::StateFull);
        }

        let lookup = Lookup { key, probe, found: Some(slot) };
        let version = self.write(registry, lookup, kept_bytes, more, deadline);
        Outcome::Done { token: version }
    }

    /// Adds to the decimal integer in an entry's value. An existing entry keeps its TTL.
    fn increment(
        &mut self,
        registry: &mut SessionRegistry,
        request: &CacheIncrement<'_>,
    ) -> Outcome {
        let &CacheIncrement { by, ttl_ms, key, .. } = request;
        let probe = self.entries.probe(key);
        let found = self.live_entry(registry, &probe, key);
        let sum = match self.sum(found, by.cast_signed()) {
            Ok(sum) => sum,
            Err(code) => return Outcome::refused(code),
        };

        let text = alloc::format!("{sum}");
        if !self.fits_empty_pool(key, text.len()) {
            return self.refuse_size(key, text.len());
        }
        if self.is_full(registry, found, key, text.len()) {
            return Outcome::refused(Code::StateFull);
        }

        let deadline = match found {
            Some(slot) => self.entries[slot].deadline,
            None => self.deadline_of(key, ttl_ms, registry.expiry_clock()),
        };
        self.write(
            registry,
            Lookup { key, probe, found },
            KEEP_NO_OLD_BYTES,
            text.as_bytes(),
            deadline,
        );
        Outcome::Done { token: sum.cast_unsigned() }
    }

    /// The entry's integer value plus `by`, where a missing entry counts as 0. It fails on
    /// overflow, or if the value is not an integer.
    fn sum(&self, found: Option<u32>, by: i64) -> Result<i64, Code> {
        if self.has_collection(found) {
            return Err(Code::WrongType);
        }

        let before = found.map_or(Some(0), |slot| self.number_at(slot));
        before.and_then(|before| before.checked_add(by)).ok_or(Code::NotANumber)
    }

    /// Parses an entry's value as a decimal integer.
    fn number_at(&self, slot: u32) -> Option<i64> {
        let text = self.entries[slot].value();
        // An overlong value is rejected without parsing, even if the excess is only leading zeros.
        let text = (text.len() <= NUMBER_BYTES_MAX).then_some(text)?;
        core::str::from_utf8(text).ok()?.parse().ok()
    }

    /// Starts the change log. Watches cannot see changes made before this call.
    pub(super) fn begin_changes(&mut self, registry: &SessionRegistry) {
        self.changes.begin(registry.issued() + 1);
    }

    /// Encodes the recent changes, for a snapshot that initializes a follower or the new shard of a
    /// split.
    pub(super) fn recent_changes(&self) -> Vec<u8> {
        self.changes.encode_recent()
    }

    /// Loads the recent changes from a snapshot. Only a snapshot that seeds a replica has any.
    pub(super) fn inherit_changes(&mut self, bytes: &[u8]) -> Result<(), Corrupt> {
        if bytes.is_empty() {
            Ok(())
        } else {
            self.changes.inherit(bytes).ok_or(Corrupt::Malformed)
        }
    }

    fn delete(
        &mut self,
        registry: &mut SessionRegistry,
        key: &[u8],
        expect: Precondition,
    ) -> Outcome {
        let found = self.live_entry(registry, &self.entries.probe(key), key);
        if let Some(refused) = self.precondition_refusal(registry, found, expect) {
            return refused;
        }

        // Even if the key is absent, a running fill must not store the value that it computed
        // before the delete.
        registry.fills.note_write(key);
        let Some(slot) = found else { return Outcome::refused(Code::KeyUnknown) };

        let version = self.remove_entry(registry, slot, ChangeKind::Deleted);
        Outcome::Done { token: version }
    }

    /// Removes an entry whose TTL has passed.
    pub(super) fn expire_entry(&mut self, registry: &mut SessionRegistry, slot: u32) {
        assert!(
            self.entries[slot].deadline <= registry.expiry_clock(),
            "an entry never expires early"
        );
        self.remove_entry(registry, slot, ChangeKind::Expired);
    }

    /// The slot of a key's entry. An entry that has expired is removed here, even if its timer has
    /// not fired.
    #[inline(always)]
    fn live_entry(
        &mut self,
        registry: &mut SessionRegistry,
        probe: &Probe,
        key: &[u8],
    ) -> Option<u32> {
        let slot = self.entries.find_at(probe, key)?;
        if self.entries[slot].deadline <= registry.expiry_clock() {
            self.expire_entry(registry, slot);
            return None;
        }
        Some(slot)
    }

    /// Checks a write's precondition. Returns the refusal if the precondition fails, and `None` if
    /// it is met.
    #[inline(always)]
    fn precondition_refusal(
        &self,
        registry: &SessionRegistry,
        found: Option<u32>,
        expect: Precondition,
    ) -> Option<Outcome> {
        let other = |version| {
            assert!(version > 0, "every entry has a version");
            let detail = Detail::Version(version);
            Some(registry.refused_for(Code::VersionMismatch, detail))
        };

        // An unconditional write does not need to load the entry's version.
        let found = found.filter(|_| expect != Precondition::Any);
        match (expect, found.map(|slot| self.entries[slot].version)) {
            (Precondition::Any, _) | (Precondition::Absent, None) => None,
            (Precondition::Absent, Some(version)) => other(version),
            (Precondition::Version(_), None) => Some(Outcome::refused(Code::KeyUnknown)),
            (Precondition::Version(wanted), Some(version)) if wanted == version => None,
            (Precondition::Version(_), Some(version)) => other(version),
        }
    }

    /// Removes an entry, and returns its version. `reason` is reported to watchers.
    fn remove_entry(
        &mut self,
        registry: &mut SessionRegistry,
        slot: u32,
        reason: ChangeKind,
    ) -> u64 {
        assert!(!reason.exists(), "the change is a removal");

        // A snapshot in progress may still need the entry.
        self.save_entry_for_snapshot(slot);
        if self.is_doubled {
            self.cede_if_foreign(registry, slot);
        }
        self.count_key(slot, -1);

        let entry = &self.entries[slot];
        let pool = &mut self.pools[usize::from(entry.pool)];
        let probe = self.entries.probe(entry.key());
        pool.unlink(registry, slot, entry);

        if reason == ChangeKind::Expired {
            pool.expired += 1;
        } else if reason == ChangeKind::Evicted {
            pool.evicted += 1;
        }

        // The shadow cache simulates the other eviction policy, which makes its own evictions.
        if reason != ChangeKind::Evicted {
            pool.replacement.update_shadow(|shadow| shadow.on_ended(&probe));
        }

        // Record the removal for watchers, and for later `AbsentSince` checks.
        if registry.rules().cache_watches {
            let number = registry.issue_number();
            self.changes.note(number, reason, entry.key());
        }
        let version = entry.version;
        if self.removals.is_started() {
            self.removals.note(entry.key(), version);
        }

        // Free the entry's block, and shrink its hash bucket if that is now mostly empty.
        self.entries.remove_by(probe, slot, Blocks::remove);
        self.entries.trim(&probe);
        version
    }
}

/// The way in which an entry is charged to its pool after a write that leaves `length` bytes of key
/// and value. For a new entry, `before` is [`Charge::FLAT`]. Below the feature level of eviction
/// control, a write does not change the charge.
#[inline(always)]
fn charge_after_write(registry: &SessionRegistry, before: Charge, length: usize) -> Charge {
    if registry.rules().eviction_control { before.after_write(length) } else { before }
}

/// The expiry time of an entry that is written `now`. A TTL of 0 means no expiry.
fn entry_deadline(ttl_ms: u32, now: Elapsed) -> Elapsed {
    if ttl_ms == 0 { Elapsed::MAX } else { now + millis(ttl_ms) }
}
