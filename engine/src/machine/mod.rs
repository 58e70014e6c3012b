//! The replicated state machine of one shard: sessions, locks, queues and the cache.
//!
//! # How it works
//!
//! [`Machine::apply`] applies one committed entry. It advances the clock to the entry's time, fires
//! due timers in the order of their deadlines and then their ids, and then executes the entry. An
//! immediate outcome is returned. The outcome of a call that waited is a [`Wake`], produced by
//! whichever entry ends the wait. [`Machine::read`] and [`Machine::delivery`] read the state
//! without a log entry.
//!
//! A call is applied exactly once, because its session remembers a window of outcomes. All fences,
//! versions and ids come from one counter, which only rises.
//!
//! # Layout
//!
//! | module | job |
//! |---|---|
//! | `apply/` | entry dispatch, and operations that involve more than one service |
//! | `sessions/` | the [`SessionRegistry`], which all services share: clock, counter, timers, sessions and waiters |
//! | `locks/`, `queues/`, `cache/` | the services |
//! | `outbox/` | cross-shard messages, isolated like a service |
//! | `snapshot/` | writing and loading snapshots, and restoring a backup |
//! | `split/` | the shard's range of names, its settings and budgets, and the phases of a split |
//! | `collections/`, `codec`, `context`, `pagination` | building blocks that import no service |
//! | `meta` | the meta shard's own state machine |
//!
//! A service owns its rows, and writes, reads, checks and frees them. It takes the registry as an
//! argument and sees no other service, which `harness/tidy` enforces. Any new table must be listed
//! in [`snapshot::SECTIONS`] and in `inspect.rs`.
//!
//! Each behaviour that depends on the feature level has a name in [`Rules`]. Most code for older
//! levels is inline, behind a test of that rule, and the larger parts are in the `compat.rs` of
//! their folder. Old logs replay through this code, so its behaviour must not change.
//!
//! # Invariants
//!
//! - The only clock is the time of the entry being applied. It never goes back. TTLs and delays
//!   also count the outages that entries have recorded ([`crate::outage`]).
//! - Equal entries give equal outcomes, equal wakes in equal order, and equal states, regardless of
//!   snapshots, restores and the tables' hash secret.
//! - Nothing here knows of leaders, connections or the network.
//! - From `Level::BOUNDED_WORK` on, an entry takes a bounded number of steps (`apply/deferred.rs`).
//!   Overdue or deferred work is never observable, because each operation first checks whether the
//!   sessions, grants or other rows that it uses have expired.
//! - A malformed request is refused in the same way on every replica, and never panics.
//!
//! Full pages of message bodies are stored outside the state machine (`queues/bodies.rs`).
//!
//! # Sources
//!
//! Exactly-once calls: Ongaro, Consensus: Bridging Theory and Practice, section 6.3. Fencing:
//! Kleppmann, How to do distributed locking, 2016.

mod accounts;
mod apply;
mod context;
mod collections;
mod results;
mod sessions;
mod locks;
mod queues;
mod holdings;
mod queue_access;
pub mod cache;
mod outbox;
mod ownership;
mod shares;
mod tenancy;
mod usage;
#[cfg(feature = "simulator")]
pub mod measure;
#[cfg(any(test, feature = "simulator"))]
mod inspect;
pub mod meta;
mod snapshot;
mod split;
mod codec;
mod pagination;

#[cfg(test)]
mod tests;

pub use apply::calls::{Completion, LoggedCall};
#[cfg(any(test, feature = "simulator"))]
pub use apply::cross_shard::AcceptedMessage;
pub use apply::deadlocks::{Deadlock, HolderCursor, LocalWait, TransactionId, WaitId};
pub use cache::ENTRY_OVERHEAD_BYTES;
pub use cache::adoption::Adoption;
pub use cache::entry::cost::new_entry_cost;
pub use cache::prefetch::Prefetched;
pub use cache::replacement::{EvictionRound, read_victims};
pub use codec::Corrupt;
pub use collections::slice::{Slice, SliceProgress};
pub use collections::table::PREFETCH_MAX;
pub(crate) use collections::table::Probe;
pub use queues::bodies::lost::{LossCursor, LostMessages, PageLoss};
pub use queues::bodies::{Bodies, BodyAt, BodyPage, PageEvent, PageUse};
pub use queues::capacity::{DeliveryGrowth, MESSAGE_ROW_BYTES, QueueRoom};
pub use queues::delivery::receipts::Receipts;
pub use queues::schedules::ScheduleTick;
pub use queues::show::MessageView;
#[cfg(any(test, feature = "simulator"))]
pub use queues::topics::BackfillCopy;
pub use queues::topics::control::control_message_level;
pub use queues::topics::{BackfillDemand, BackfillTurn, Droppable, Unit, awaits_backfill};
pub use results::Results;
pub use sessions::Usage;
pub use snapshot::backup::{TOKENS_SKIPPED, Times};
pub use snapshot::digest::Digest;
pub use snapshot::restore::{Checksum, Restore, Restored};
pub use split::{Cut, Phase, ShardSettings, SplitCursor, range_payload};
pub use tenancy::{Holder, QueueCount, SharedTable, Tally};

use self::cache::Cache;
use self::context::ApplyContext;
use self::locks::Locks;
use self::outbox::Outbox;
use self::queues::Queues;
use self::sessions::SessionRegistry;
use self::split::{Allotment, SplitState};
use crate::ids::SessionId;
use crate::level::{Level, Rules};
use crate::secret::Secret;
use crate::status::MachineStatus;
use crate::time::{Duration, Elapsed};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::bytes::Reader;
use wire::command::Read;
use wire::message::{CacheState, NearCacheMode, QueueRows};
use wire::{Code, Detail, Kind};

/// The configuration of a state machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MachineConfig {
    /// Identifies the cluster, and is the same on all replicas. A snapshot from another cluster is
    /// refused.
    pub cluster: u64,
    /// The shard's cache budget at bootstrap, in bytes. It is the same on all replicas.
    pub cache_bytes_max: u64,
    /// This process's secret key for the tables' hash function.
    pub secret: Secret,
}

/// The result of a call. It is remembered for as long as the client may retry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The call succeeded.
    Done {
        /// The fence, message id or cache version that the call created; 0 = none.
        token: u64,
    },
    /// A message was delivered: [`Machine::delivery`] has its payload.
    Delivered {
        /// The message's id.
        id: u64,
        /// The delivery number, which increases each time the message is delivered.
        delivery: u32,
    },
    /// Zero or more messages were delivered, each identified by its id and delivery number.
    Deliveries(Receipts),
    /// One result for each of several messages or cache operations.
    Receipts(Receipts),
    /// The results of groups of steps.
    Results(Results),
    /// The call was refused, and had no effect.
    Refused {
        /// The error code.
        code: Code,
        /// The state that caused the refusal, such as the current version. Only some refusals
        /// include it, and only at feature level [`Level::ERROR_DETAILS`] or higher.
        detail: Option<Box<Detail<'static>>>,
    },
}

impl Outcome {
    /// A refusal without detail.
    #[inline]
    pub fn refused(code: Code) -> Outcome {
        Outcome::Refused { code, detail: None }
    }
}

/// The result of applying an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Applied {
    /// The request's outcome.
    Done(Outcome),
    /// The call waits. Its outcome is delivered as a [`Wake`], by this entry or a later one.
    Waiting,
    /// The entry was not a single request, so it has no outcome.
    Nothing,
}

/// The outcome of a call that waited, to be sent to its client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wake {
    /// The session of the call.
    pub session: SessionId,
    /// The call's sequence number within its session.
    pub sequence: u64,
    /// The call's outcome.
    pub outcome: Outcome,
}

/// The keys of a multi-key cache read. Empty for an invalid one, or for any other read.
pub(crate) fn keys_read<'a>(read: &Read<'a>) -> Vec<&'a [u8]> {
    let keys = match read {
        Read::Entries(entries) => cache::keys_of(entries).ok(),
        Read::Fetch(fetch) => cache::Fetch::of(fetch).map(|it| it.keys),
        Read::Queries(it) => {
            let steps = wire::cache::steps::each(it.steps).map_while(Result::ok);
            Some(steps.flat_map(|it| it.names()).collect())
        }
        _ => None,
    };
    keys.unwrap_or_default()
}

/// Decodes a [`NEAR_CACHE_LEASE`](crate::entry::kind::NEAR_CACHE_LEASE) log entry. Returns the time
/// until which near caches may keep copies of cache entries, and the ids of the near caches that
/// hold leases.
pub(crate) fn decode_lease_holders(payload: &[u8]) -> Option<(Elapsed, &[[u8; 16]])> {
    let mut from = Reader::new(payload);
    Some((Elapsed(from.u64().ok()?), from.rest().as_chunks().0))
}

/// The context in which a read is served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReadAt {
    /// The time of the read on the shard's clock.
    pub(crate) clock: Elapsed,
    /// Identifies the period in which this replica has served reads without interruption. A
    /// listing's cursor contains a row's slot (its index in a table), and slots may differ in
    /// another period or on another replica. So a cursor is valid only in the tenure that issued
    /// it.
    pub(crate) tenure: u64,
}

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum View<'a> {
    /// A cache entry, or the value of a lock.
    Entry {
        /// The value's version; 0 = there is no value.
        version: u64,
        /// The value's bytes.
        value: &'a [u8],
    },
    /// Several cache entries at one moment.
    Entries {
        /// The last version number that the shard had issued at the time of the read. Later writes
        /// have higher versions.
        mark: u64,
        /// The version and value of each entry; version 0 = the key is absent.
        entries: Box<[(u64, &'a [u8])]>,
    },
    /// Several cache entries at one moment, with their TTLs. The values are borrowed, because the
    /// reply may have to wait.
    Fetched {
        /// The last version number that the shard had issued at the time of the read. Later writes
        /// have higher versions.
        mark: u64,
        /// The fetched entries, in the order of the requested keys.
        entries: Box<[wire::cache::Fetched<'a>]>,
    },
    /// An encoded reply.
    Answer {
        /// The message's kind.
        kind: Kind,
        /// The message's encoded body.
        body: Vec<u8>,
    },
    /// The read is refused.
    Refused(Code),
    /// The read is refused, with detail about the cause.
    RefusedFor(Code, Box<Detail<'static>>),
    /// A watch has nothing to report yet, so the caller may wait.
    Quiet,
    /// The read covers a cache entry, grant or other item that has expired, but that no log entry
    /// has removed yet. The caller must propose a tick and read again.
    Due,
}

impl View<'_> {
    /// A reply with rows about queues, and the cursor of their next page.
    fn queue_rows((cursor, rows): (u64, Vec<u8>)) -> View<'static> {
        // The fixed part follows the rows and their padding, and must not make them move.
        let mut body = Vec::with_capacity(rows.len() + 2 * QueueRows::FIXED);
        QueueRows { cursor, rows: &rows }.encode(&mut body);
        View::Answer { kind: QueueRows::KIND, body }
    }
}

/// One shard's state.
pub struct Machine {
    config: MachineConfig,
    registry: SessionRegistry,
    locks: Locks,
    queues: Queues,
    cache: Cache,
    outbox: Outbox,
    split: SplitState,
    allotment: Allotment,
    /// The accepted cross-shard messages that the simulator has not checked yet.
    #[cfg(any(test, feature = "simulator"))]
    accepted: Vec<AcceptedMessage>,
    /// The highest number of work steps that any one entry has taken.
    #[cfg(test)]
    most_steps: u32,
    /// The number of calls that were answered from their session's record. Not replicated.
    repeats: u64,
    /// The progress of the running snapshot, if any.
    snapshot_cursor: Option<snapshot::SnapshotCursor>,
}

impl Machine {
    /// Creates an empty state machine.
    pub fn new(config: MachineConfig) -> Machine {
        let secret = config.secret;
        Machine {
            config,
            registry: SessionRegistry::new(secret),
            locks: Locks::new(secret),
            queues: Queues::new(secret),
            cache: Cache::new(secret, config.cache_bytes_max),
            outbox: Outbox::default(),
            split: SplitState::default(),
            allotment: Allotment::EVEN,
            #[cfg(any(test, feature = "simulator"))]
            accepted: Vec::new(),
            #[cfg(test)]
            most_steps: 0,
            repeats: 0,
            snapshot_cursor: None,
        }
    }

    /// The total duration of the recorded outages. The expiry clock is ahead of [`Machine::clock`]
    /// by this much.
    pub fn downtime(&self) -> Duration {
        self.registry.downtime()
    }

    /// True if any cache entry has a TTL.
    pub fn has_expiring_keys(&self) -> bool {
        self.registry.has_expiring_keys()
    }

    /// The time at which the leader must propose a tick. It is in the past if overdue timers or
    /// deferred work remain.
    pub fn next_deadline(&self) -> Option<Elapsed> {
        let of_holds = self.cache.holds.next_deadline(self.clock());
        self.registry
            .next_deadline()
            .into_iter()
            .chain(of_holds)
            .min()
            .filter(|_| !self.is_paused())
    }

    /// The shard's feature level.
    pub fn level(&self) -> Level {
        self.registry.level()
    }

    /// The rules of the shard's feature level.
    #[inline(always)]
    pub fn rules(&self) -> Rules {
        self.registry.rules()
    }

    /// The replicated clock: the highest time of any applied entry.
    pub fn clock(&self) -> Elapsed {
        self.registry.clock()
    }

    /// Serves a read at time `at`, which must not be before [`Machine::clock`]. `probe` is the
    /// key's hash, if the key was prefetched.
    #[inline]
    pub(crate) fn read(&self, probe: Option<Probe>, read: &Read<'_>, at: ReadAt) -> View<'_> {
        match read {
            _ if self.refuses(read) => View::Refused(Code::Busy),
            Read::Entry { .. } | Read::Fill { .. } => self.read_entry(probe, read.key(), at.clock),
            _ => self.read_other(read, at),
        }
    }

    /// Serves any read other than a single-key cache read.
    #[inline(never)]
    fn read_other(&self, read: &Read<'_>, at: ReadAt) -> View<'_> {
        let Machine { registry, locks, queues, cache, .. } = self;
        match read {
            Read::Entries(it) => cache.read_together(registry, it, at),
            Read::Fetch(it) => match (cache::Fetch::of(it), self.range()) {
                (Some(fetch), Some(range)) => cache.read_with_ttls(registry, range, fetch, at),
                // The keys cannot be checked until the shard has learned its range.
                (_, None) => View::Refused(Code::Busy),
                (None, _) => View::Refused(Code::BadMessage),
            },
            Read::Queries(it) => match self.range() {
                Some(range) => cache.run_queries(registry, range, it, at.clock),
                None => View::Refused(Code::Busy),
            },
            Read::Ready(it) => match self.range() {
                Some(range) => cache.check_readiness(registry, range, it, at.clock),
                None => View::Refused(Code::Busy),
            },
            Read::Channels(it) => match self.range() {
                Some(range) => cache.watch_channels(registry, range, it),
                None => View::Refused(Code::Busy),
            },
            Read::Keys(it) => cache.list(registry, it, at),
            Read::Changes(it) => cache.watch(registry, it),
            Read::Namespaces { only } => cache.list_namespaces(*only),
            Read::Usage { databases } => cache.report_usage(registry, *databases, at.clock),

            Read::LockValue { name } => locks.value(name),
            Read::Lock { name } => locks.show(registry, name, at.clock),
            Read::Locks(it) => locks.list(registry, it, at),
            Read::OwnedLocks(it) => locks.list_owned(registry, it, at.clock),
            Read::LockHistory(it) => registry.read_history(it, at.clock),
            Read::LockNotice(it) => locks.watch(registry, it, at),

            Read::Queue(it) => View::queue_rows(queues.show(registry, it, at)),
            Read::Queues(it) => View::queue_rows(queues.list(registry, it, at)),
            Read::Subscription { name } => {
                let rows = queues.show_subscription(registry, name, at.clock);
                View::queue_rows((pagination::NO_NEXT_PAGE, rows))
            }
            Read::Subscriptions(it) => {
                View::queue_rows(queues.list_subscriptions(registry, it, at))
            }
            Read::UsageList { cursor } => View::queue_rows(self.report_usage(*cursor, at)),

            // `read` answers the first two, and a leader or the meta shard the others.
            Read::Entry { .. }
            | Read::Fill { .. }
            | Read::Directory(_)
            | Read::Messages(_)
            | Read::Policy => View::Refused(Code::UnknownKind),
        }
    }

    /// Converts a time on the shard's clock to the expiry clock.
    pub(crate) fn expiry_time(&self, at: Elapsed) -> Elapsed {
        self.registry.expiry_time(at.max(self.clock()))
    }

    /// Copies a key's entry, or a page of keys, for a script that reads it at time `at`.
    pub(crate) fn copy_for_script(&self, key: &[u8], at: Elapsed) -> keyspace::job::Copy {
        let now = self.expiry_time(at);
        match keyspace::job::Listing::of_name(key) {
            Some(listing) => Some(self.cache.list_for_script(listing, now)),
            None => self.cache.copy_for_script(key, now),
        }
    }

    /// Records whether this replica leads, and so counts the reads in its log.
    pub(crate) fn set_leading(&mut self, is_leading: bool) {
        self.cache.is_leading = is_leading;
    }

    /// Reads a cache entry.
    pub fn get(&self, key: &[u8], at: Elapsed) -> View<'_> {
        self.read_entry(None, key, at)
    }

    #[inline]
    fn read_entry(&self, probe: Option<Probe>, key: &[u8], at: Elapsed) -> View<'_> {
        let probe = probe.unwrap_or_else(|| self.cache.probe(key));
        self.cache.view(&self.registry, probe, key, at.max(self.registry.clock()))
    }

    /// The fencing token of the shared grant that is waiting to upgrade to exclusive mode, if there
    /// is one.
    pub fn upgrading_fence(&self, name: &[u8]) -> Option<u64> {
        self.locks.upgrading_fence(&self.registry, name)
    }

    /// The sequence number of the last change to any cache entry, or 0 if no change is known.
    pub fn last_change(&self) -> u64 {
        self.cache.last_change()
    }

    /// The keys of the cache's changes from this number on, or `None` if some are forgotten.
    pub(crate) fn keys_changed_since(&self, number: u64) -> Option<impl Iterator<Item = &[u8]>> {
        self.cache.keys_changed_since(number)
    }

    /// The number of the last message that was published to a channel; 0 = none.
    pub(crate) fn last_message(&self) -> u64 {
        self.cache.last_message()
    }

    /// The memory of the channels' recent messages, which differs between replicas, in bytes.
    pub(crate) fn message_bytes(&self) -> u64 {
        self.cache.message_bytes()
    }

    /// True if removed collections are not freed yet.
    #[inline]
    pub fn has_garbage(&self) -> bool {
        self.cache.has_garbage()
    }

    /// Frees a slice of them.
    pub fn free_garbage(&mut self, slice: Slice) {
        self.cache.free_garbage(slice);
    }

    /// A cache entry's expiry time on the shard's clock, if the entry exists; [`Elapsed::MAX`] = no
    /// TTL.
    pub fn entry_deadline(&self, key: &[u8]) -> Option<Elapsed> {
        self.cache.deadline(key).map(|deadline| self.registry.expiry_to_shard_time(deadline))
    }

    /// True if the leader must choose cache entries to evict, or to move into their namespace's
    /// pool.
    #[inline]
    pub fn needs_eviction(&self) -> bool {
        self.cache.needs_eviction()
    }

    /// True if the cache is so far over its budget that writes should wait for eviction.
    pub fn is_overfull(&self) -> bool {
        self.cache.is_overfull()
    }

    /// Resets the cache's eviction tracking when this replica becomes leader, because tracking from
    /// an earlier term is stale.
    pub fn begin_leading(&mut self) {
        self.cache.reset_replacement();
    }

    /// Chooses the cache entries that an [`EVICT`](crate::entry::kind::EVICT) log entry will evict.
    pub fn choose_victims(
        &mut self,
        is_copied: impl Fn(&[u8]) -> bool,
        choice: &mut EvictionRound,
    ) {
        self.cache.choose(is_copied, choice);
    }

    /// Continues the scan for cache entries that must move into their namespace's own pool
    /// (`cache/adoption.rs`). If the scan finds some or reaches its end, appends an encoded
    /// `Adoption` to `payload`, for an [`ADOPT`](crate::entry::kind::ADOPT) entry. Returns false if
    /// no namespace has entries left to move.
    pub fn choose_adopted(&mut self, payload: &mut Vec<u8>) -> bool {
        self.cache.choose_adopted(payload)
    }

    /// The near cache that owns `key`, if it must give up ownership because the entry expires soon
    /// or its namespace is no longer in write-back mode.
    pub fn overstaying_owner(&self, key: &[u8]) -> Option<SessionId> {
        self.cache.overstaying(&self.registry, key)
    }

    /// The time on the shard's clock until which near caches may hold entries.
    pub fn near_cache_leases_until(&self) -> Elapsed {
        self.registry.near_cache_lease_until()
    }

    /// Returns the sorted ids of the near caches that may have copies of this shard's cache
    /// entries. An empty list does not mean none: it means that any near cache may have copies.
    pub fn near_caches(&self) -> &[[u8; 16]] {
        self.registry.near_caches()
    }

    /// True if a near cache owns any entry.
    pub fn has_owned_entries(&self) -> bool {
        self.cache.owned() > 0
    }

    /// The near cache that owns an entry, if any.
    pub fn entry_owner(&self, key: &[u8]) -> Option<SessionId> {
        self.cache.owner_of(key)
    }

    /// The keys with this prefix that near caches own, each with its owner.
    pub fn owners_under(&self, prefix: &[u8]) -> impl Iterator<Item = (&[u8], SessionId)> {
        self.cache.owners_under(prefix)
    }

    /// True if the hold with this id covers `key`, and is not committed yet.
    pub fn has_open_hold(&self, id: u64, key: &[u8]) -> bool {
        self.cache.holds.admit(id, &[key])
    }

    /// The near-cache sharing mode for a key, and the time at which it was set.
    pub fn sharing(&self, key: &[u8]) -> (NearCacheMode, Elapsed) {
        self.cache.sharing(key)
    }

    /// The state of a cache entry, without the fields about near-cache copies.
    pub fn show_entry(&self, key: &[u8], at: Elapsed) -> CacheState {
        self.cache.show(&self.registry, key, at)
    }

    /// The last fencing token, cache version or id issued. Every change to a cache entry raises it.
    pub fn mark(&self) -> u64 {
        self.registry.issued()
    }

    /// Loads the entries of the first [`PREFETCH_MAX`] keys into the CPU cache. Stores each key's
    /// hash table probe in `prefetched` for the reads that follow.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, prefetched: &mut Prefetched) {
        self.cache.prefetch(keys, prefetched);
    }

    /// A session's time to live, if there is such a session.
    pub fn session_ttl(&self, id: SessionId) -> Option<Duration> {
        Some(self.registry.session_ttl(self.registry.find_session(id)?))
    }

    /// The number of live sessions.
    pub fn sessions(&self) -> usize {
        self.registry.live_count()
    }

    /// The time at which a session expires unless it is renewed, if the session exists.
    pub fn session_deadline(&self, id: SessionId) -> Option<Elapsed> {
        Some(self.registry.session_deadline(self.registry.find_session(id)?))
    }

    /// The number of sessions that have expired since this state machine was created or restored.
    pub fn sessions_expired(&self) -> u64 {
        self.registry.expired()
    }

    /// The number of deadlocks that were broken since this state machine was created or restored.
    pub fn deadlocks(&self) -> u64 {
        self.locks.deadlocks
    }

    /// The sizes and counters for a status report.
    pub fn status(&self) -> MachineStatus {
        let [lock_holds, lock_waits] = self.registry.lock_durations();
        let (cache_hits, cache_misses) = self.cache.reads();

        // The locks and the queues each fill in their own fields.
        let with_locks = self.locks.status();
        let with_locks_and_queues = self.queues.status(with_locks);

        MachineStatus {
            sessions: self.registry.live_count() as u64,
            lock_waiters: self.registry.lock_waiters(),
            lock_holds,
            lock_waits,
            cache_entries: self.cache.len() as u64,
            cache_bytes: self.cache.bytes(),
            limits: self.resource_limits(),
            evictions: self.cache.evictions(),
            cache_hits,
            cache_misses,
            entries_owned: self.cache.owned() as u64,
            write_backs: self.cache.write_backs(),
            entries_lost: self.cache.lost(),
            shadow: self.cache.shadows(),
            auto_lru: self.cache.count_auto_lru(),
            ..with_locks_and_queues
        }
    }
}
