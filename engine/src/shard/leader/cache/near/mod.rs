//! Near-cache coherence: no key is written while a near cache may still serve its old value.
//!
//! A near cache keeps entries in a client's memory, and serves them without asking the server.
//!
//! # How it works
//!
//! - A near cache *follows* the shard with a long poll ([`CacheFollow`]), which the leader holds
//!   until there are invalidations or a short timeout passes. The reply is one lease on all of its
//!   cached entries. The next poll acknowledges the invalidations that the near cache has carried
//!   out.
//! - A near cache gets an entry by [`CacheFill`]. The leader's [`Directory`] records which near
//!   caches have which key.
//! - With [`CacheLookup`](wire::message::CacheLookup) it may also cache that a key is missing. The
//!   directory records that like any other entry, so the write that creates the key invalidates it.
//! - A write of a cached key waits in the [stage](crate::shard::leader::base::stage), and every
//!   holder is sent an invalidation. The write is proposed once each holder has acknowledged, or
//!   its lease has expired. Until the write is applied, the key can be read but not cached.
//! - The directory exists only in the leader's memory. A new leader therefore writes no key until
//!   all entries cached under earlier leaders have been dropped or their leases have expired. A
//!   near cache is recorded in the log before it gets a lease ([`lease_holders`]).
//! - A near cache that closes drops its entries and polls once more, with [`EPOCH_CLOSED`]. No
//!   write waits for it after that, and it is removed from the log's list of lease holders.
//! - A near cache may *own* a key, and then writes it in its own memory. Ownership is recorded in
//!   the state machine. The directory only tells the owner that another client wants the key, or
//!   asks it for the key's state ([`questions`]).
//! - The directory does not learn of entries that a near cache expires or evicts. So when the
//!   directory is almost full, it invalidates an older entry for each new one, round-robin.
//! - A key that is written more often than it is read is not cached ([`write_hot`]).
//!
//! This file is the directory. [`serve`] connects it to the leader's request paths.
//!
//! # Invariants
//!
//! - Every cached entry that may be served is in the directory under its near cache's epoch, or was
//!   granted by an earlier leader. The *epoch* is a number that a near cache raises whenever it
//!   drops all of its entries.
//! - Only applied values are cached, and never those of a key with a write in progress.
//! - A lease expires on the leader after it has expired in the client: the client counts from when
//!   it sent the poll, and the leader from when the poll arrived.
//! - No read reports a key as missing while a near cache may serve it. `hides_cached_key` checks
//!   that separately, because eviction removes a key without a write.
//!
//! # Sources
//!
//! Gray, Cheriton: Leases, 1989. Yin, Alvisi, Dahlin, Lin: Volume leases for consistency in
//! large-scale systems, 1999, for one short lease on all entries of a client.

mod lease_holders;
mod questions;
mod write_hot;
mod serve;

pub use serve::{NearCaches, hides_cached_key};

use crate::ids::{Index, SessionId};
use crate::limits::{
    NEAR_CACHE_ENTRIES_MAX, NEAR_CACHE_ENTRIES_TOTAL_MAX, NEAR_CACHE_LEASE_MS,
    NEAR_CACHE_UPDATE_BYTES_MAX, NEAR_CACHES_MAX, OWNED_RECALLS_MAX,
};
use crate::secret::Secret;
use crate::shard::clients::caller::Caller;
use crate::shard::leader::base::stage::Awaited;
use crate::status::NearCacheStatus;
use crate::time::{Duration, Time};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;
use lease_holders::LeaseHolders;
use wire::auth::PrincipalId;
use wire::cache::EPOCH_CLOSED;
use wire::cache::{near_cache_number, put_key};
use wire::message::{CacheFill, CacheFollow};

/// The size of the hash table `Directory::last_write_by_slot`. Keys that collide in a slot are
/// treated as one, so a write of one briefly prevents caching the others.
const WRITTEN_SLOTS: usize = 1024;
/// The duration of a near cache's lease as the leader counts it, starting at the near cache's last
/// poll. The 10 % margin allows for clock drift.
const LEASE: Duration = Duration::from_millis(NEAR_CACHE_LEASE_MS as u64 * 11 / 10);

/// Once less than 1/`RESERVE_PART` of a limit on cached entries is free, each new entry invalidates
/// an older one. This must start before the limit is reached, because an invalidated entry counts
/// towards the limit until its near cache acknowledges the invalidation.
const RESERVE_PART: usize = 8;

/// The condition that writes wait for while near caches may serve entries of earlier leaders. The
/// tickets of single keys start at 1.
const EARLIER_LEASES: Awaited = Awaited::Invalidation(0);

type CacheKey = Arc<[u8]>;

/// The leader's record of which near caches have which keys. When the leader's term ends, only the
/// statistics counters are kept.
#[cfg_attr(test, derive(Clone))]
pub struct Directory {
    near_caches: BTreeMap<SessionId, NearCacheState>,
    /// The keys that are in at least one near cache.
    keys: BTreeMap<CacheKey, CachedKey>,
    /// The number of cached entries in all near caches.
    entry_count: usize,
    /// The last key that was invalidated to keep the total number of cached entries within its
    /// limit. The next key to invalidate for that reason is the one after it, so that all keys take
    /// turns.
    last_victim: Option<CacheKey>,
    /// Each near cache's timer, for the timeout of its poll or the expiry of its lease.
    timers: BTreeSet<(Time, SessionId)>,
    /// The near caches whose poll should be answered at once.
    to_notify: VecDeque<SessionId>,
    /// The keys whose invalidation is complete, so that their writes may proceed.
    released: VecDeque<CacheKey>,
    /// The unanswered polls of near caches that were removed.
    orphaned_polls: Vec<Caller>,
    /// The last ticket issued. A ticket identifies the invalidation that staged writes wait for.
    last_ticket: u64,
    /// The log index of the last proposed write, in a table indexed by key hash. A key may not be
    /// cached until the index in its slot is applied. Empty until the first near cache polls.
    last_write_by_slot: Vec<Index>,
    /// No key may be cached until the log is applied up to this index, because entries up to it may
    /// affect keys that `last_write_by_slot` does not record. Set when the first near cache
    /// registers, by a flush, and by `cut_all_off`.
    untracked_up_to: Index,
    /// The time until which near caches may serve entries that earlier leaders granted. `None` if
    /// there are no such entries.
    earlier_leases_until: Option<Time>,
    /// The log index of the last proposed `NEAR_CACHE_LEASE` entry, which records until when leases
    /// may exist.
    lease_entry_index: Index,
    /// No near cache may cache a new key before this time. The pause keeps a write of several keys
    /// from starving: while the write waits for key A to be invalidated, key B could be cached
    /// again, and so on.
    caching_paused_until: Time,
    lease_holders: LeaseHolders,
    /// The near cache statistics, including counts from earlier leader terms.
    counts: NearCacheStatus,
    /// The seed of the hash function. It is secret so that clients cannot choose cache keys that
    /// collide.
    secret: Secret,
}

/// The leader's record of one near cache.
#[cfg_attr(test, derive(Clone))]
struct NearCacheState {
    /// The principal that sent this near cache's first poll. No other principal may use the near
    /// cache's id.
    principal: PrincipalId,
    epoch: u64,
    /// The time at which the near cache's lease expires.
    lease_until: Time,
    keys: BTreeSet<CacheKey>,
    /// The last key invalidated to keep this near cache within its entry limit. Such keys are
    /// chosen round-robin.
    last_victim: Option<CacheKey>,
    /// The unacknowledged invalidations, oldest first.
    invalidations: VecDeque<Invalidation>,
    /// The sequence number of the last invalidation.
    last_invalidation: u64,
    /// The keys that this near cache owns and is asked to release, because other clients want them.
    /// Unlike invalidations, these recalls have no sequence numbers, because no write waits for
    /// their acknowledgement.
    recalls: BTreeSet<CacheKey>,
    /// True if the leader refuses to renew the near cache's lease for the rest of this epoch.
    is_cut_off: bool,
    /// The pending long poll.
    pending_poll: Option<PendingPoll>,
    timer_at: Time,
}

/// An order to one near cache to drop a key.
#[cfg_attr(test, derive(Clone, Hash))]
struct Invalidation {
    /// The sequence number, by which the near cache acknowledges the invalidation.
    number: u64,
    key: CacheKey,
    /// The time at which the invalidation began.
    since: Time,
}

/// A long poll that waits for invalidations.
#[cfg_attr(test, derive(Clone))]
struct PendingPoll {
    caller: Caller,
    answer_at: Time,
}

/// The record of a key that is in at least one near cache.
#[derive(Default)]
#[cfg_attr(test, derive(Clone))]
struct CachedKey {
    holders: BTreeSet<SessionId>,
    content: CachedContent,
    /// The ticket that identifies the key's current invalidation, or 0 if there is none. Writes of
    /// the key wait for it.
    invalidation_ticket: u64,
    /// The time at which the key's invalidation began.
    invalidation_began: Option<Time>,
}

/// The kind of entry that near caches have for a key. All holders of a key have the same kind.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum CachedContent {
    /// The key's value.
    #[default]
    Value,
    /// A negative entry, which records that the key does not exist.
    Absence,
}

impl Directory {
    /// An empty directory.
    pub fn new(secret: Secret) -> Directory {
        Directory {
            near_caches: BTreeMap::new(),
            keys: BTreeMap::new(),
            entry_count: 0,
            last_victim: None,
            timers: BTreeSet::new(),
            to_notify: VecDeque::new(),
            released: VecDeque::new(),
            orphaned_polls: Vec::new(),
            last_ticket: 0,
            last_write_by_slot: Vec::new(),
            untracked_up_to: Index::ZERO,
            earlier_leases_until: None,
            caching_paused_until: Time::ZERO,
            lease_holders: LeaseHolders::default(),
            counts: NearCacheStatus::default(),
            lease_entry_index: Index::ZERO,
            secret,
        }
    }

    /// True if writes can bypass the directory.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.near_caches.is_empty()
            && self.earlier_leases_until.is_none()
            && self.released.is_empty()
            && self.orphaned_polls.is_empty()
    }

    /// The directory's status report.
    pub fn status(&self) -> NearCacheStatus {
        NearCacheStatus {
            near_caches: self.near_caches.len() as u64,
            cached_entries: self.entry_count as u64,
            ..self.counts
        }
    }

    /// True if any near cache has the key.
    pub fn is_cached(&self, key: &[u8]) -> bool {
        !self.keys.is_empty() && self.keys.contains_key(key)
    }

    /// True if a near cache may serve a value for the key.
    fn has_value(&self, key: &[u8]) -> bool {
        self.keys.get(key).is_some_and(|record| record.content == CachedContent::Value)
    }

    /// True if a write of the key is waiting for invalidations, or may have been proposed but not
    /// yet applied.
    fn is_being_written(&self, key: &[u8], applied: Index) -> bool {
        self.last_write_by_slot.get(self.slot(key)).is_some_and(|index| applied < *index)
            || self.keys.get(key).is_some_and(CachedKey::is_being_invalidated)
    }

    /// Returns the next time at which the directory has work to do even if no input arrives.
    #[inline]
    pub fn wake_at(&self) -> Time {
        let has_work = !self.to_notify.is_empty()
            || !self.released.is_empty()
            || !self.orphaned_polls.is_empty();
        if has_work {
            return Time::ZERO;
        }

        let timer = self.timers.first().map_or(Time::MAX, |(at, _)| *at);
        self.earlier_leases_until.map_or(timer, |opens| timer.min(opens))
    }

    /// Resets the directory for a new leader. Until `earlier_leases_until`, near caches may still
    /// serve entries that earlier leaders granted, so writes must wait.
    fn begin(&mut self, earlier_leases_until: Option<Time>) {
        assert!(self.orphaned_polls.is_empty(), "whoever asked was answered");
        *self =
            Directory { earlier_leases_until, counts: self.counts, ..Directory::new(self.secret) };
    }

    fn slot(&self, key: &[u8]) -> usize {
        usize::try_from(self.secret.hash(key) % WRITTEN_SLOTS as u64).expect("there are few places")
    }

    /// Notes that a write of the key was proposed at `index`.
    fn note_written(&mut self, key: &[u8], index: Index) {
        if !self.last_write_by_slot.is_empty() {
            let slot = self.slot(key);
            self.last_write_by_slot[slot] = index;
        }
    }

    /// Starts to invalidate a key, and returns the condition that its writes must wait for. `None`
    /// if they need not wait.
    fn invalidate(&mut self, now: Time, key: &[u8]) -> Option<Awaited> {
        // The directory does not know which keys earlier leaders granted, so every write waits
        // while their leases may last.
        if self.earlier_leases_until.is_some() {
            return Some(EARLIER_LEASES);
        }

        // A key that is not cached needs no wait. If its invalidation has begun, join that one.
        let (key, record) = self.keys.get_key_value(key)?;
        if record.is_being_invalidated() {
            return Some(Awaited::Invalidation(record.invalidation_ticket));
        }

        // Begin a new invalidation. The next ticket identifies it to the writes that wait for it.
        let key = Arc::clone(key);
        self.last_ticket += 1;
        let record = self.keys.get_mut(&key).expect("it was just found");
        record.invalidation_ticket = self.last_ticket;
        record.invalidation_began = Some(now);
        assert!(!record.holders.is_empty(), "a recorded key has a holder");

        // Queue the invalidation for each holder, under that near cache's next sequence number.
        self.counts.invalidations += record.holders.len() as u64;
        for id in &record.holders {
            let near_cache = self.near_caches.get_mut(id).expect("a holder is in the directory");
            near_cache.last_invalidation += 1;
            let invalidation = Invalidation {
                number: near_cache.last_invalidation,
                key: Arc::clone(&key),
                since: now,
            };
            near_cache.invalidations.push_back(invalidation);
            self.to_notify.push_back(*id);
        }
        Some(Awaited::Invalidation(self.last_ticket))
    }

    /// Invalidates a key in all near caches, for a reason other than a write of that key.
    pub fn revoke(&mut self, now: Time, key: &[u8]) {
        self.invalidate(now, key);
    }

    /// Invalidates an older key to make room for a new entry, if this near cache or the whole
    /// directory has almost reached its entry limit.
    fn make_room(&mut self, now: Time, id: SessionId) {
        let Some(near_cache) = self.near_caches.get_mut(&id) else { return };
        let is_almost_full = |count: usize, limit: usize| count >= limit - limit / RESERVE_PART;

        // The keys take turns: the victim is the key after the last victim, or else the first key.
        let victim = if is_almost_full(near_cache.keys.len(), NEAR_CACHE_ENTRIES_MAX) {
            let mut later = near_cache.keys.range(keys_after(near_cache.last_victim.take()));
            near_cache.last_victim = later.next().or_else(|| near_cache.keys.first()).cloned();
            near_cache.last_victim.clone()
        } else if is_almost_full(self.entry_count, NEAR_CACHE_ENTRIES_TOTAL_MAX) {
            let mut later = self.keys.range(keys_after(self.last_victim.take()));
            let next = later.next().or_else(|| self.keys.first_key_value());
            self.last_victim = next.map(|(key, _)| Arc::clone(key));
            self.last_victim.clone()
        } else {
            None
        };

        if let Some(key) = victim {
            self.revoke(now, &key);
        }
    }

    /// Like `invalidate`, for all keys with a prefix.
    fn invalidate_under(&mut self, now: Time, prefix: &[u8]) -> Option<Awaited> {
        let later = self.keys.range(CacheKey::from(prefix)..).map(|(key, _)| key);
        let keys = Vec::from_iter(later.take_while(|key| key.starts_with(prefix)).cloned());
        keys.iter().fold(None, |awaited, key| self.invalidate(now, key).or(awaited))
    }

    /// Asks the near cache that owns a key to release the key. If this recall is lost, it is
    /// repeated when the client that wants the key retries.
    fn recall(&mut self, owner: SessionId, key: &[u8]) {
        let Some(near_cache) = self.near_caches.get_mut(&owner) else { return };
        let has_room = near_cache.recalls.len() < OWNED_RECALLS_MAX;
        let is_added = has_room && near_cache.recalls.insert(key.into());
        if is_added {
            self.counts.recalls += 1;
            self.to_notify.push_back(owner);
        }
        assert!(near_cache.recalls.len() <= OWNED_RECALLS_MAX + 1, "recalls and one report");
    }

    /// Handles a log entry, proposed at `index`, that forbids near caching in a namespace. Finding
    /// the affected keys would need a full scan, so the leader stops renewing all current leases
    /// instead, which makes every near cache drop its entries. No key may be cached until the log
    /// entry is applied.
    fn cut_all_off(&mut self, index: Index) {
        assert!(index > self.untracked_up_to, "it is the newest entry");
        self.untracked_up_to = index;
        for near_cache in self.near_caches.values_mut() {
            near_cache.is_cut_off = true;
        }
    }

    /// Records that a near cache no longer has a key.
    fn remove_holder(&mut self, id: SessionId, key: &CacheKey) {
        let Some(record) = self.keys.get_mut(key) else { return };
        let was_holder = record.holders.remove(&id);
        if !was_holder {
            return;
        }

        self.entry_count -= 1;
        if !record.holders.is_empty() {
            return;
        }

        // If writes wait for this key, leave it in `self.keys` until `next_released` lets them
        // proceed. That prevents the key from being cached again before they are proposed.
        match record.invalidation_ticket {
            0 => drop(self.keys.remove(key)),
            _ => self.released.push_back(Arc::clone(key)),
        }
    }

    /// Returns the next invalidation that has completed, if any. The caller must immediately
    /// propose the writes that waited for it, because near caches may cache the key again from now
    /// on.
    pub fn next_released(&mut self, now: Time) -> Option<Awaited> {
        if self.earlier_leases_until.is_some_and(|until| until <= now) {
            self.earlier_leases_until = None;
            self.counts.closed += self.lease_holders.end_call(now);
            return Some(EARLIER_LEASES);
        }

        let key = self.released.pop_front()?;
        let record = self.keys.remove(&key).expect("it is kept for the writes");
        assert!(record.holders.is_empty(), "a released key has no holder");
        assert!(record.invalidation_ticket > 0, "a released key has a ticket");

        let waited = record.invalidation_began.map_or(Duration::ZERO, |since| now.since(since));
        self.counts.drops += 1;
        self.counts.waited += waited;
        self.counts.waited_max = self.counts.waited_max.max(waited);
        Some(Awaited::Invalidation(record.invalidation_ticket))
    }

    /// Removes the record of a near cache whose entries have all been dropped or are no longer
    /// valid.
    fn forget(&mut self, id: SessionId) {
        let Some(near_cache) = self.near_caches.remove(&id) else { return };
        self.timers.remove(&(near_cache.timer_at, id));
        self.orphaned_polls.extend(near_cache.pending_poll.map(|pending_poll| pending_poll.caller));
        for key in &near_cache.keys {
            self.remove_holder(id, key);
        }
        assert!(self.timers.len() == self.near_caches.len(), "a removed near cache has no timer");
    }

    /// Returns the next near cache whose long poll has timed out, or `None` if no timer is due.
    ///
    /// If that near cache's lease has expired, it is removed instead, and the result is also
    /// `None`. Removing its entries may be slow, so any other due timers are left for the next loop
    /// iteration.
    fn next_due(&mut self, now: Time) -> Option<SessionId> {
        let (_, id) = *self.timers.first().filter(|(at, _)| *at <= now)?;
        let near_cache = &self.near_caches[&id];
        if now < near_cache.lease_until {
            return Some(id);
        }

        let unacknowledged = near_cache.invalidations.len();
        if unacknowledged > 0 {
            self.counts.timed_out += unacknowledged as u64;
            self.counts.late_near_cache = Some(near_cache_number(id.0));
        }

        self.lease_holders.note_change();
        self.forget(id);
        None
    }

    /// Sets a near cache's timer to the timeout of its poll or the expiry of its lease, whichever
    /// is earlier.
    fn reset_timer(&mut self, id: SessionId) {
        let Some(near_cache) = self.near_caches.get_mut(&id) else { return };
        let at = match &near_cache.pending_poll {
            Some(poll) => poll.answer_at.min(near_cache.lease_until),
            None => near_cache.lease_until,
        };

        self.timers.remove(&(near_cache.timer_at, id));
        near_cache.timer_at = at;
        self.timers.insert((at, id));
        assert!(self.timers.len() == self.near_caches.len(), "each near cache has a timer");
    }

    /// Handles a near cache's poll. Returns false if the poll is rejected, because there are too
    /// many near caches or the poll's epoch is outdated. A near cache starts a new epoch whenever
    /// it drops all of its entries.
    fn on_poll(&mut self, now: Time, poll: &CacheFollow, last_log_index: Index) -> bool {
        let id = SessionId(poll.agent);
        let lease_until = now + LEASE;

        match self.near_caches.get_mut(&id) {
            Some(near_cache) if near_cache.epoch > poll.epoch => false,
            Some(near_cache) if near_cache.epoch == poll.epoch => {
                let dropped_keys = near_cache.take_acknowledged(poll.dropped);
                self.counts.acknowledged += dropped_keys.len() as u64;

                // A near cache that does not acknowledge in time gets no renewal, so it delays
                // writers only until its lease expires.
                if near_cache.may_renew(now) {
                    near_cache.lease_until = lease_until;
                }

                for key in &dropped_keys {
                    self.remove_holder(id, key);
                }
                self.reset_timer(id);
                true
            }
            Some(near_cache) => {
                // The poll has a newer epoch, so the near cache has dropped all of its entries.
                // That acknowledges every pending invalidation.
                self.counts.acknowledged += near_cache.invalidations.len() as u64;
                self.forget(id);
                self.begin_epoch(now, poll, lease_until, last_log_index)
            }
            None => {
                // The near cache is new, so the log's list of lease holders may lack it.
                self.lease_holders.note_change();
                self.begin_epoch(now, poll, lease_until, last_log_index)
            }
        }
    }

    /// Starts the poll's epoch for a near cache that has no record, with a lease that expires at
    /// `lease_until`. Returns false if there are too many near caches.
    fn begin_epoch(
        &mut self,
        now: Time,
        poll: &CacheFollow,
        lease_until: Time,
        last_log_index: Index,
    ) -> bool {
        let id = SessionId(poll.agent);

        // A near cache that closes has dropped its entries, so it leaves the list of lease holders,
        // and a roll call need not wait for it.
        if poll.epoch == EPOCH_CLOSED {
            self.lease_holders.note_change();
            self.on_announced(now, id);
        }

        if self.near_caches.len() >= NEAR_CACHES_MAX {
            return false;
        }
        self.register(id, poll.epoch, lease_until, last_log_index);
        self.reset_timer(id);
        true
    }

    /// Adds an empty record for a near cache whose lease expires at `lease_until`.
    fn register(&mut self, id: SessionId, epoch: u64, lease_until: Time, last_log_index: Index) {
        if self.near_caches.is_empty() {
            self.start_tracking_writes(last_log_index);
        }

        let near_cache = NearCacheState {
            principal: PrincipalId::ANONYMOUS,
            epoch,
            lease_until,
            keys: BTreeSet::new(),
            last_victim: None,
            invalidations: VecDeque::new(),
            last_invalidation: 0,
            recalls: BTreeSet::new(),
            // A closed near cache gets no renewal. Its record is kept for one lease period only so
            // that its delayed polls have no effect.
            is_cut_off: epoch == EPOCH_CLOSED,
            pending_poll: None,
            timer_at: lease_until,
        };
        self.near_caches.insert(id, near_cache);
        self.timers.insert((lease_until, id));
    }

    /// Starts to track the writes that follow `last_log_index`, for the first near cache. Earlier
    /// writes may have bypassed the directory, so no key is cached until all of them are applied.
    fn start_tracking_writes(&mut self, last_log_index: Index) {
        self.untracked_up_to = last_log_index;
        self.last_write_by_slot = alloc::vec![Index::ZERO; WRITTEN_SLOTS];
    }

    /// Allows a near cache to cache a key's value (or its absence) from the applied state, and
    /// records it as a holder of the key. Returns false if caching is unsafe or would exceed a
    /// limit.
    fn grant(
        &mut self,
        now: Time,
        fill: &CacheFill<'_>,
        content: CachedContent,
        applied: Index,
    ) -> bool {
        let id = SessionId(fill.agent);
        let slot = self.slot(fill.key);

        // Making room may invalidate this very key, so it comes before the checks.
        self.make_room(now, id);

        let Some(near_cache) = self.near_caches.get_mut(&id) else { return false };
        let has_lease = near_cache.epoch == fill.epoch && now < near_cache.lease_until;
        let is_at_limit = self.entry_count >= NEAR_CACHE_ENTRIES_TOTAL_MAX
            || near_cache.keys.len() >= NEAR_CACHE_ENTRIES_MAX;
        if !has_lease || is_at_limit {
            return false;
        }

        // No key is cached while writes wait for the leases of earlier leaders, or during a pause
        // that lets a write of several keys proceed.
        if self.earlier_leases_until.is_some() || now < self.caching_paused_until {
            return false;
        }

        // The log may have an unapplied write of this key: among the entries that the directory has
        // not tracked, or as the last write that it recorded in the key's hash slot.
        if applied < self.untracked_up_to || applied < self.last_write_by_slot[slot] {
            return false;
        }

        // A key gets no new holder during its invalidation, and all of its holders must have the
        // same kind of entry.
        if let Some(record) = self.keys.get(fill.key)
            && (record.is_being_invalidated() || record.content != content)
        {
            return false;
        }

        self.counts.granted += 1;

        // All holders of a key share one allocation of it.
        let key = self.keys.get_key_value(fill.key).map(|(key, _)| Arc::clone(key));
        let key = key.unwrap_or_else(|| Arc::from(fill.key));
        near_cache.keys.insert(Arc::clone(&key));

        let record =
            self.keys.entry(key).or_insert_with(|| CachedKey { content, ..CachedKey::default() });
        let is_new_holder = record.holders.insert(id);
        self.entry_count += usize::from(is_new_holder);

        assert!(!record.is_being_invalidated(), "a key is not granted while a write waits");
        assert!(self.entry_count <= NEAR_CACHE_ENTRIES_TOTAL_MAX, "cached entries are bounded");
        true
    }
}

/// The range of the keys after `key`, or of all keys if it is `None`.
fn keys_after(key: Option<CacheKey>) -> (Bound<CacheKey>, Bound<CacheKey>) {
    (key.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
}

impl CachedKey {
    /// True from the start of the key's invalidation until its record is removed.
    #[inline]
    fn is_being_invalidated(&self) -> bool {
        self.invalidation_ticket > 0
    }
}

impl NearCacheState {
    /// Removes the invalidations up to the sequence number `acknowledged`, and their keys, from
    /// this record. Returns those keys.
    fn take_acknowledged(&mut self, acknowledged: u64) -> Vec<CacheKey> {
        let count = self.invalidations.partition_point(|it| it.number <= acknowledged);
        let keys: Vec<CacheKey> = self.invalidations.drain(..count).map(|it| it.key).collect();
        for key in &keys {
            self.keys.remove(key);
        }
        keys
    }

    /// True if the lease may be renewed: the near cache is not cut off, and has acknowledged its
    /// invalidations in time.
    fn may_renew(&self, now: Time) -> bool {
        !self.is_cut_off
            && self.invalidations.front().is_none_or(|oldest| now.since(oldest.since) < LEASE)
    }

    /// Builds the next poll reply. Returns the sequence number of the last invalidation that fits
    /// (or else of the last acknowledged one), and the encoded keys to invalidate or recall.
    fn next_invalidations(&mut self) -> (u64, Vec<u8>) {
        // Only unacknowledged invalidations are queued, so all before the oldest are acknowledged.
        let last_acknowledged = match self.invalidations.front() {
            Some(oldest) => oldest.number - 1,
            None => self.last_invalidation,
        };

        let mut keys = Vec::new();
        let mut last_included = last_acknowledged;
        for Invalidation { number, key, .. } in &self.invalidations {
            if keys.len() + key.len() > NEAR_CACHE_UPDATE_BYTES_MAX {
                break;
            }
            put_key(&mut keys, key);
            last_included = *number;
        }
        assert!(
            (last_acknowledged..=self.last_invalidation).contains(&last_included),
            "invalidations are sent in order"
        );

        // Recalls have no sequence numbers, and are sent only once.
        for key in &core::mem::take(&mut self.recalls) {
            put_key(&mut keys, key);
        }
        (last_included, keys)
    }
}

#[cfg(test)]
mod tests;
