//! Clients with a near cache (`client::core::CachedEntries`), which they read without a request,
//! even while they are partitioned.
//!
//! A local read is recorded as if a node had answered it at that instant. So the checks on ordinary
//! reads also catch a cached entry that is used after a newer version could have been observed.
//!
//! A *fill* is a request that fetches an entry into the near cache. A read may join a fill that is
//! already in flight, and share its reply. Such a read is recorded as beginning when it joined.

use super::connections::Attempt;
use super::driver::{Client, moment};
use crate::checkers::history::History;
use crate::workload::calls::{Action, POLICY_KEYS, Record, Seen, key_name};
use client::core::{CachedEntries, CachedEntry, CallId, FillId, Miss, OwnedEntries, Watermarks};
use engine::time::{Duration, Time};
use std::collections::BTreeMap;
use std::sync::Arc;
use wire::message::{CacheAnnounce, CacheCopy, CacheFollow, CacheNews};
use wire::{Code, Kind};

/// One in this many clients has a near cache.
const NEAR_CACHES_ONE_IN: u32 = 3;
/// On each call, a client with a near cache makes an extra read with a probability of 1 in this
/// number.
const WANTS_ONE_IN: u32 = 6;
/// In each step, a client reads a cached entry with a probability of 1 in this many.
const USES_ONE_IN: u32 = 2;
/// The pause before the next poll of a shard that granted no lease.
const PAUSE: Duration = Duration::from_millis(15);
/// After one in this many leases, the client stops polling for `STALL` but keeps reading its near
/// cache. Without further polls, the client and the server both time the lease from the same poll.
/// This tests that the client stops using its entries before the server considers the lease
/// expired.
const STALLS_ONE_IN: u32 = 16;
const STALL: Duration = Duration::from_millis(600);
/// The near cache's capacity in bytes. It is too small to hold all keys at once.
const BYTES_MAX: usize = 1_850;

/// The near cache of one client.
pub(crate) struct NearCache {
    pub entries: CachedEntries<Vec<u8>>,
    pub owned: OwnedEntries<[u8; 8]>,
    pub marks: Watermarks,
    /// True while the client believes that the namespace is in write-back mode, in which a near
    /// cache may own keys.
    pub may_own: bool,
    /// The last cached entry of each key, kept even after its invalidation. This imitates an
    /// application thread that looked the entry up long ago and still has a reference to it.
    found: BTreeMap<Vec<u8>, Arc<CachedEntry<Vec<u8>>>>,
    /// The id of a cache fill whose request is about to be submitted.
    next: Option<FillId>,
    fills: BTreeMap<CallId, FillId>,
    /// Fill replies that are not processed yet: fill id, version, milliseconds to keep the entry,
    /// and value.
    late: Vec<(FillId, u64, u64, Vec<u8>)>,
    /// Maps a fill to the one read that waits for its result: that read's key, cache miss and start
    /// time.
    joined: BTreeMap<FillId, (u8, Miss, Time)>,
    /// The reads that joined a fill but were not allowed to use its reply, by key. Each joins the
    /// key's next fill.
    waiting: BTreeMap<u8, (Miss, Time)>,
    /// The time at which each shard is next polled for invalidations, after a pause or a stall.
    poll_at: BTreeMap<u32, Time>,
}

impl NearCache {
    /// Creates a near cache for one in `NEAR_CACHES_ONE_IN` clients, or for every client if `all`
    /// is true.
    pub fn of(client: u32, all: bool) -> Option<NearCache> {
        let cache_id = [0xa0 | u8::try_from(client % 16).expect("it is small"); 16];
        (all || client % NEAR_CACHES_ONE_IN == 1).then(|| NearCache::new(cache_id))
    }

    pub(super) fn new(cache_id: [u8; 16]) -> NearCache {
        let (entries, found, next) =
            (CachedEntries::new(cache_id, BYTES_MAX), BTreeMap::new(), None);
        let (fills, late, poll_at) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
        NearCache {
            entries,
            owned: OwnedEntries::new(BYTES_MAX),
            marks: Watermarks::default(),
            may_own: false,
            found,
            next,
            fills,
            late,
            joined: BTreeMap::new(),
            waiting: BTreeMap::new(),
            poll_at,
        }
    }

    /// Passes the reply to a fill (a request that fetches an entry) to the near cache. If another
    /// read was waiting to share this reply and may use it, returns that read's key, start time and
    /// result.
    fn on_filled(
        &mut self,
        (fill, version, keep_ms, value): (FillId, u64, u64, Vec<u8>),
    ) -> Option<(u8, Time, Seen)> {
        let seen = read_result(version, &value);
        self.entries.on_filled(fill, version, keep_ms, value);
        let (key, miss, begun) = self.joined.remove(&fill)?;
        if !miss.may_use(fill) {
            self.waiting.insert(key, (miss, begun));
            return None;
        }
        Some((key, begun, seen))
    }
}

/// Converts a near cache entry into the read result that the history records. Version 0 means a
/// missing key.
fn read_result(version: u64, value: &[u8]) -> Seen {
    let value = value.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    if version == 0 { Seen::Refused(Code::KeyUnknown) } else { Seen::Value { version, value } }
}

impl Client {
    /// Reads some cached entries locally, and records the results.
    pub(crate) fn read_near_cache(&mut self, now: Time, history: &mut History) {
        let Some(cache) = &mut self.near_cache else { return };
        // Let a read share the reply of each fill (request for an entry) that is still in flight.
        // Do this before processing the replies held back in `late`, to test reads that begin long
        // after the shard answered their fill.
        for key in 0..POLICY_KEYS.end {
            if let Some(fill) = cache.entries.fill_in_flight(&key_name(key)) {
                let (miss, begun) =
                    cache.waiting.remove(&key).unwrap_or((cache.entries.begin_miss(), now));
                cache.joined.insert(fill, (key, miss, begun));
            }
        }
        let late = std::mem::take(&mut cache.late).into_iter();
        let shared = late.filter_map(|reply| cache.on_filled(reply));
        let mut reads: Vec<_> = shared.map(|read| (read, "fetch shared")).collect();
        let changes = cache.entries.drain_changes();
        cache.found.extend(changes.map(|copy| (copy.key().to_vec(), copy)));
        for key in 0..POLICY_KEYS.end {
            let copy = cache.found.get(&key_name(key)[..]);
            let Some((version, value)) = copy.and_then(|copy| copy.read(|| moment(now))) else {
                continue;
            };
            if self.rng.u32(..USES_ONE_IN) > 0 {
                continue;
            }
            let how = if version == 0 { "absence used" } else { "used" };
            reads.push(((key, now, read_result(version, value)), how));
        }
        reads.into_iter().for_each(|(read, how)| self.record_read(now, read, how, history));
    }

    /// Records in the history a read that the near cache answered without sending a request for it.
    fn record_read(&self, now: Time, read: (u8, Time, Seen), how: &str, history: &mut History) {
        let (key, invoked, seen) = read;
        let record =
            Record { client: self.id, action: Action::Get { key }, invoked, replied: now, seen };
        history.local_reads.push(record.clone());
        history.records.push(record);
        history.cells.count_cached_read(how);
    }

    /// Replaces the client's near cache with a new one. References to old entries are kept, as
    /// application threads might keep them.
    pub(crate) fn close_near_cache(&mut self, now: Time) {
        // Keep the old near cache in runs where near caches may own keys and write them locally
        // (`Load::owns`). Closing such a cache would first require writing those keys back to the
        // shards.
        let Some(cache) = self.near_cache.as_mut().filter(|_| self.ready && !self.load.owns) else {
            return;
        };
        let (requests, mut id) = (cache.entries.close(moment(now)), cache.entries.id());
        id[1] = id[1].wrapping_add(1);
        let found = std::mem::take(&mut cache.found);
        *cache = NearCache { found, ..NearCache::new(id) };
        cache.entries.on_layout(self.core.layout());
        for (shard, CacheFollow { agent: cache_id, epoch, dropped, wait_ms }) in requests {
            self.submit(
                now,
                self.request(Action::Poll { shard, cache_id, epoch, dropped, wait_ms }),
            );
        }
    }

    /// Sometimes chooses a read that fills the near cache, or a write that invalidates other
    /// clients' entries.
    pub(crate) fn choose_near_cache_call(
        &mut self,
        now: Time,
        key: u8,
        value: u64,
    ) -> Option<Action> {
        if self.load.hot_keys && self.rng.u32(..4) > 0 {
            // Use only two keys, so that the written key is likely to be in another client's near
            // cache.
            let key = key % 2;
            return Some(match self.rng.u32(..3) {
                0 => Action::put(key, value),
                _ => self.read_key(now, key),
            });
        }
        let one_in = if self.load.evicts { 2 } else { WANTS_ONE_IN };
        let wants = self.near_cache.is_some() && self.rng.u32(..one_in) == 0;
        wants.then(|| self.read_key(now, key))
    }

    /// Builds a read of a key. If the client has a near cache, the read usually also fills that
    /// cache.
    pub(crate) fn read_key(&mut self, now: Time, key: u8) -> Action {
        let (name, layout) = (key_name(key), self.core.layout());
        let Some(cache) = self.near_cache.as_mut().filter(|_| self.rng.u32(..4) > 0) else {
            return Action::Get { key };
        };
        let shard = layout.shard(&name);
        let (id, fill) = cache.entries.begin_fill(moment(now), shard, &name);
        cache.next = Some(id);
        Action::Fill {
            key,
            cache_id: fill.agent,
            epoch: fill.epoch,
            keeps_absence: self.rng.u32(..4) > 0,
        }
    }

    /// If a new call is a near cache fill, records the fill's id under the call's id.
    pub(crate) fn note_fill(&mut self, call: CallId, action: &Action) {
        if let (Action::Fill { .. }, Some(cache)) = (action, &mut self.near_cache)
            && let Some(fill) = cache.next.take()
        {
            cache.fills.insert(call, fill);
        }
    }

    /// Ends the near cache fill that belongs to a finished call, if the fill is still open.
    pub(crate) fn end_fill(&mut self, call: CallId) {
        if let Some(cache) = &mut self.near_cache
            && let Some(fill) = cache.fills.remove(&call)
        {
            cache.entries.end_fill(fill);
            cache.joined.remove(&fill);
        }
    }

    /// Handles the reply to a fill, or to a poll for invalidations.
    ///
    /// # Errors
    /// The reply is malformed.
    pub(crate) fn on_near_cache_reply(
        &mut self,
        now: Time,
        asked: &Attempt,
        kind: Kind,
        body: &[u8],
        history: &mut History,
    ) -> Result<(), String> {
        let Some(cache) = &mut self.near_cache else { return Ok(()) };
        match asked.action {
            // Delay half of the fill replies until the client's next step, and process the rest
            // now.
            Action::Fill { .. } if kind == CacheCopy::KIND => {
                let Some(fill) = cache.fills.remove(&asked.call) else { return Ok(()) };
                let CacheCopy { version, keep_ms, value } =
                    CacheCopy::decode(body).map_err(|e| e.to_string())?;
                let reply = (fill, version, keep_ms, value.to_vec());
                if self.rng.bool() {
                    cache.late.push(reply);
                } else if let Some(read) = cache.on_filled(reply) {
                    self.record_read(now, read, "fetch shared", history);
                }
            }
            Action::Poll { shard, cache_id, epoch, .. }
                if kind == CacheNews::KIND && cache_id == cache.entries.id() =>
            {
                let invalidations = CacheNews::decode(body).map_err(|e| e.to_string())?;
                let sent = moment(asked.invoked);
                let applied = cache.entries.on_invalidations(
                    moment(now),
                    (shard, epoch, sent),
                    &invalidations,
                );
                applied.map_err(|e| e.to_string())?;
                for key in wire::cache::read_keys(invalidations.keys).map_err(|e| e.to_string())? {
                    cache.owned.on_recalled(moment(now), key);
                }
                if invalidations.lease_ms == 0 {
                    cache.poll_at.insert(shard, now + PAUSE);
                } else if self.load.hot_keys && self.rng.u32(..STALLS_ONE_IN) == 0 {
                    cache.poll_at.insert(shard, now + STALL);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Polls for invalidations in each shard from which entries are cached.
    pub(crate) fn poll_invalidations(&mut self, now: Time) {
        for shard in 0..self.core.layout().count() {
            let Some(cache) = &mut self.near_cache else { return };
            let is_followed = |open: &super::driver::Open| matches!(open.action, Action::Poll { shard: of, .. } if of == shard);
            let is_paused = cache.poll_at.get(&shard).is_some_and(|until| now < *until);
            if !self.ready
                || is_paused
                || !cache.entries.followed(moment(now)).any(|followed| followed == shard)
                || self.open.iter().any(is_followed)
            {
                continue;
            }
            let CacheFollow { agent: cache_id, epoch, dropped, wait_ms } =
                cache.entries.follow(moment(now), shard);
            if let Some(CacheAnnounce { agent: cache_id, tenure }) =
                cache.entries.take_announcement(shard)
            {
                self.submit(now, self.request(Action::Announce { shard, cache_id, tenure }));
            }
            let action = Action::Poll { shard, cache_id, epoch, dropped, wait_ms };
            let want = self.request(action);
            self.submit(now, want);
        }
    }
}
