//! A near cache in the model: the production cache, its fills in flight, and the keys that it owns.

use super::owner::{self, Owner};
use super::{ClientIndex, Effects, Invalidations, KEY_COUNT, KEYS, Message, Tick, near_cache_id};
use client::core::{CachedEntries, FillId, Moment};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use wire::cache::read_keys;
use wire::message::{CacheFollow, CacheNews};

/// The number of the model's only shard.
const SHARD: u32 = 0;
/// The duration of the lease that a poll reply grants, in milliseconds.
const LEASE_MS: u32 = crate::limits::NEAR_CACHE_LEASE_MS;

/// An input of a near cache.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// The near cache polls the leader.
    Follow,
    /// The near cache requests a key.
    Fill(u8),
    /// A message arrives.
    Receive(u16),
    Own(owner::Input),
}

#[derive(Clone)]
pub struct NearCache {
    client_index: ClientIndex,
    cache: CachedEntries<[u8; 0]>,
    /// The cache fill requests in flight, by fill number.
    fills: BTreeMap<u8, (FillId, u8)>,
    pub filled: u8,
    pub followed: u8,
    pub owner: Owner,
}

impl NearCache {
    pub fn new(client_index: ClientIndex) -> NearCache {
        let (cache, fills) =
            (CachedEntries::new(near_cache_id(client_index), usize::MAX), BTreeMap::new());
        NearCache {
            client_index,
            cache,
            fills,
            filled: 0,
            followed: 0,
            owner: Owner::new(client_index),
        }
    }

    /// Handles one input. `moment` converts a model tick to a time on the near cache's clock.
    pub fn step(
        &mut self,
        now: Tick,
        moment: impl Fn(Tick) -> Moment,
        input: Input,
        message: Option<&Message>,
        effects: &mut Effects,
    ) {
        let from = self.client_index;
        match input {
            Input::Follow => {
                self.followed += 1;
                let CacheFollow { epoch, dropped, wait_ms, .. } =
                    self.cache.follow(moment(now), SHARD);
                let (epoch, dropped, waits) = (epoch as u8, dropped as u8, wait_ms > 0);
                effects.sent.push(Message::Follow { from, epoch, dropped, sent: now, waits });
            }
            Input::Fill(key_index) => {
                self.filled += 1;
                let fill = self.filled;
                let key = KEYS[usize::from(key_index)];
                let (id, ask) = self.cache.begin_fill(moment(now), SHARD, key);
                self.fills.insert(fill, (id, key_index));
                effects.sent.push(Message::Fill { from, fill, epoch: ask.epoch as u8, key_index });
            }
            Input::Own(input) => self.owner.step(moment(now), input, effects),
            Input::Receive(_) => match message.expect("the input has a message") {
                Message::Answer { sequence, answer, .. } => {
                    self.owner.on_answer(moment(now), *sequence, *answer, effects);
                }
                Message::Copy { fill, version, .. } => {
                    if let Some((id, _)) = self.fills.remove(fill) {
                        self.cache.on_filled(id, (*version).into(), u64::MAX, []);
                    }
                }
                Message::Invalidations { epoch, asked, invalidations, .. } => {
                    let Invalidations { tenure, last, keys } = invalidations;
                    let (tenure, last) = ((*tenure).into(), (*last).into());
                    let invalidations = CacheNews { tenure, lease_ms: LEASE_MS, last, keys };
                    let asked = (SHARD, (*epoch).into(), moment(*asked));
                    for key in read_keys(keys).expect("it can be read") {
                        self.owner.owned.on_recalled(moment(now), key);
                    }
                    self.cache
                        .on_invalidations(moment(now), asked, &invalidations)
                        .expect("it can be read");
                    // Tell a new leader that this near cache has dropped the entries that earlier
                    // leaders granted. Skip that for the first leader (`tenure` is the leader's
                    // term), which has no predecessor and so waits for no announcement.
                    if let Some(it) = self.cache.take_announcement(SHARD).filter(|it| it.tenure > 1)
                    {
                        effects.sent.push(Message::Announce { from, tenure: it.tenure as u8 });
                    }
                }
                _ => unreachable!("a near cache receives only replies"),
            },
        }
        // Discard the changes, because the model has no thread that consumes them.
        drop(self.cache.drain_changes());
    }

    /// The version of each key that the near cache may serve at `now`; 0 = none. No lease has
    /// expired at time 0, so calling this with time 0 returns all stored entries.
    pub fn usable(&self, now: Moment) -> [u8; KEY_COUNT] {
        KEYS.map(|key| self.cache.get(now, key).map_or(0, |(version, _)| version as u8))
    }

    /// True if a message can no longer have an effect, because its fill, call or epoch has ended.
    pub fn is_done_with(&self, message: &Message) -> bool {
        match message {
            Message::Copy { fill, .. } | Message::Fill { fill, .. } => {
                !self.fills.contains_key(fill)
            }
            Message::Invalidations { epoch, .. } | Message::Follow { epoch, .. } => {
                *epoch < self.position().0
            }
            Message::Call(write) => self.owner.is_answered(write.sequence),
            Message::Answer { sequence, .. } => !self.owner.awaits(*sequence),
            Message::Announce { .. } => false,
        }
    }

    /// Returns the cache's epoch (which rises whenever it drops all entries) and the number of its
    /// last acknowledged invalidation. To obtain them, a clone of the cache builds a poll request
    /// at time 0, when no lease has expired yet.
    fn position(&self) -> (u8, u8) {
        let CacheFollow { epoch, dropped, .. } = self.cache.clone().follow(Moment(0), SHARD);
        (epoch as u8, dropped as u8)
    }

    /// A hash that identifies the near cache's state by its behaviour. It covers the near cache's
    /// response to each input that can distinguish two states.
    pub fn key(&self, moment: impl Fn(Tick) -> Moment, ticks: Tick, terms: u8) -> u64 {
        let mut key = DefaultHasher::new();
        let position = self.position();
        self.owner.hash(&mut key);
        (self.client_index, position, self.filled, self.followed, self.usable(Moment(0)))
            .hash(&mut key);
        (0..=ticks).find(|at| !self.cache.has_lease(moment(*at), SHARD)).hash(&mut key);
        for (fill, (id, key_index)) in &self.fills {
            // Hash whether this fill (a pending request to cache a key) was invalidated. To find
            // out, complete it on a clone: an invalidated fill's reply is not cached.
            let mut cache = self.cache.clone();
            cache.on_filled(*id, u64::MAX, u64::MAX, []);
            let kept = cache.get(Moment(0), KEYS[usize::from(*key_index)]);
            (fill, key_index, kept.is_some_and(|(version, _)| version == u64::MAX)).hash(&mut key);
        }
        // For each term, hash whether a poll reply from that term's leader would start a new epoch,
        // which discards all cached entries.
        for tenure in 1..=terms {
            let mut cache = self.cache.clone();
            let invalidations =
                CacheNews { tenure: tenure.into(), lease_ms: 1, last: 0, keys: b"" };
            let asked = (SHARD, position.0.into(), Moment(0));
            cache.on_invalidations(Moment(0), asked, &invalidations).expect("it can be read");
            (cache.follow(Moment(0), SHARD).epoch == u64::from(position.0)).hash(&mut key);
        }
        key.finish()
    }
}
