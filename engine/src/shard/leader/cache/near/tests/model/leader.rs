//! The model of a shard's leader. It runs the production `Directory`, including its list of lease
//! holders. The directory's callers, `NearCaches` and the write path, are reimplemented here
//! without Raft or client connections.

use super::pair;
use super::store::{CLIENT, FIRST, GONE, How, Stepped, Store, Stored, Write};
use super::{
    ClientIndex, Effects, Invalidations, KEY_COUNT, KEYS, Message, NEAR_CACHES_MAX, Scope, Tick,
    near_cache_id,
};
use crate::ids::{ConnId, Index, SessionId};
use crate::secret::Secret;
use crate::shard::Caller;
use crate::shard::clients::caller::CallerFlags;
use crate::shard::leader::base::stage::Awaited;
use crate::shard::leader::cache::near::lease_holders::NOBODY;
use crate::shard::leader::cache::near::{
    CachedContent, Directory, LEASE, PendingPoll, WRITTEN_SLOTS,
};
use crate::time::{Duration, Elapsed, Time, millis};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use wire::limits::INVALIDATION_WAIT_MS_MAX;
use wire::message::{CacheFill, CacheFollow};

/// An entry of the log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Entry {
    /// The first entry of a term.
    First,
    /// The list of lease holders, one bit for each near cache.
    LeaseHolders(u8),
    Write(Elapsed, Write),
    Tick(Elapsed),
}

/// An input of the leader.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// A client writes a key.
    Write(u8),
    /// The next entry is committed.
    Commit,
    /// A message arrives.
    Receive(u16),
    /// A near cache's poll times out.
    Answer(ClientIndex),
    /// A loop iteration without input.
    Turn,
    /// The lease of a key's owner expires, so the leader proposes a tick entry.
    Lapse,
    /// Another node becomes the leader. The field is the number of uncommitted entries that survive
    /// in its log.
    Succeed(u8),
    /// A key is evicted.
    Evict(u8),
    /// A client reads a key that was evicted.
    Read(u8),
}

/// The state of a key on the leader.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum KeyState {
    There,
    Evicted,
    /// A client may have read that the key is missing.
    Missed,
}

/// The part of a leader's state that the properties are checked against.
#[derive(Clone, Copy, Debug)]
pub struct View {
    pub term: u8,
    /// The newest version of each key that a client may have seen.
    pub versions: [u8; KEY_COUNT],
    /// True if a write is waiting for near caches to be invalidated.
    pub waits: bool,
    /// True if a write waits for a condition that will never be met.
    pub is_stuck: bool,
    /// The abstract state of each near cache and key; see [`pair`].
    pub pairs: [[u8; KEY_COUNT]; NEAR_CACHES_MAX],
    pub stored: Option<[Stored; KEY_COUNT]>,
}

#[derive(Clone)]
pub struct Leader {
    directory: Directory,
    /// The values of the two slots in `Directory::written` that the model's keys hash to. Only
    /// these two are stored between steps, because the whole table would take 8 KiB per state.
    written: Option<[Index; KEY_COUNT]>,
    term: u8,
    applied: Index,
    /// The uncommitted entries.
    tail: Vec<Entry>,
    /// The index of this term's first entry. No read is served before that entry is applied.
    first: Index,
    /// Each key's version, which rises when the key is written or seen to be missing.
    versions: [u8; KEY_COUNT],
    keys: [KeyState; KEY_COUNT],
    /// The real state machine, if the model is configured to let near caches write. If `None`,
    /// `versions` and `keys` model the state.
    store: Option<Rc<Store>>,
    /// The near caches that hold leases according to the applied log, as a bit mask. `None` until
    /// such a list is applied.
    applied_holders: Option<u8>,
    staged: Vec<(Awaited, Write)>,
    /// The requests that wait for the read barrier, by message number.
    held: BTreeMap<u16, Message>,
    /// The number of client writes so far. The next field counts evictions.
    writes: u8,
    evictions: u8,
}

impl Leader {
    pub fn new(scope: &Scope) -> Leader {
        Leader {
            directory: Directory::new(Secret::new([7; 16])),
            written: None,
            term: 1,
            applied: Index(1),
            tail: Vec::new(),
            first: Index(1),
            versions: [1; KEY_COUNT],
            keys: [KeyState::There; KEY_COUNT],
            store: scope.has_owners().then(|| Store::new(scope.sharing)),
            applied_holders: None,
            staged: Vec::new(),
            held: BTreeMap::new(),
            writes: 0,
            evictions: 0,
        }
    }

    /// Returns the inputs that can occur in the leader's current state, excluding message arrivals.
    pub fn inputs(&self, now: Time, scope: &Scope) -> Vec<Input> {
        let mut inputs = Vec::new();
        for key_index in 0..scope.keys {
            let is = self.keys[usize::from(key_index)];
            inputs.extend((self.writes < scope.writes).then_some(Input::Write(key_index)));
            let evicts = is == KeyState::There && self.evictions < scope.evictions;
            inputs.extend(evicts.then_some(Input::Evict(key_index)));
            let reads = is == KeyState::Evicted && self.applied >= self.first;
            inputs.extend(reads.then_some(Input::Read(key_index)));
        }
        inputs.extend((!self.tail.is_empty()).then_some(Input::Commit));
        inputs.extend((self.directory.wake_at() <= now).then_some(Input::Turn));
        let is_due = self.store.as_ref().is_some_and(|store| store.due_at.0 <= now.0);
        let is_ticking = self.tail.iter().any(|entry| matches!(entry, Entry::Tick(_)));
        inputs.extend((is_due && !is_ticking).then_some(Input::Lapse));
        let asking = self
            .directory
            .near_caches
            .iter()
            .filter(|(_, near_cache)| near_cache.pending_poll.is_some());
        inputs.extend(asking.map(|(id, _)| Input::Answer(id.0[0] - 1)));
        let kept = 0..=self.tail.len() as u8;
        inputs.extend(kept.filter(|_| self.term < scope.terms).map(Input::Succeed));
        inputs
    }

    /// Runs one event loop iteration: handles the input, then does the same steps as
    /// [`Shard::end_turn`](crate::shard::Shard::end_turn).
    pub fn step(
        &mut self,
        now: Time,
        input: Input,
        message: Option<&Message>,
        effects: &mut Effects,
    ) {
        self.unpack();
        match input {
            Input::Write(key_index) => {
                self.writes += 1;
                let (sequence, value) = (self.writes, FIRST + self.writes);
                self.write(now, Write { from: CLIENT, sequence, key_index, value, how: How::Put });
            }
            Input::Lapse => self.tail.push(Entry::Tick(Elapsed(now.0))),
            Input::Receive(number) => {
                self.receive(now, number, message.expect("the input has a message"))
            }
            Input::Answer(client_index) => {
                let id = SessionId(near_cache_id(client_index));
                let near_cache = self.directory.near_caches.get_mut(&id).expect("it asks");
                near_cache.pending_poll.as_mut().expect("it asks").answer_at = now;
                self.directory.reset_timer(id);
            }
            Input::Succeed(kept) => self.succeed(now, kept.into()),
            Input::Evict(key_index) => {
                self.evictions += 1;
                self.keys[usize::from(key_index)] = KeyState::Evicted;
            }
            Input::Commit | Input::Turn | Input::Read(_) => {}
        }
        self.write_freed(now);
        if let Input::Read(key_index) = input {
            self.read(now, key_index);
        }
        if input == Input::Commit {
            self.commit(effects);
        }
        if self.applied >= self.first {
            for message in std::mem::take(&mut self.held).into_values() {
                self.serve(now, &message, &mut effects.sent);
            }
        }
        self.answer_due_polls(now, &mut effects.sent);
        if self.directory.lease_holders.is_outdated() {
            self.log_leases();
        }
        self.pack();
    }

    fn last(&self) -> Index {
        Index(self.applied.0 + self.tail.len() as u64)
    }

    fn stored(&self, key_index: u8) -> Option<Stored> {
        Some(self.store.as_ref()?.keys[usize::from(key_index)])
    }

    fn proposed(&self) -> impl Iterator<Item = &Write> {
        self.tail.iter().filter_map(|entry| match entry {
            Entry::Write(_, write) => Some(write),
            _ => None,
        })
    }

    /// Models `NearCaches::await_invalidation` and `NearCaches::recall_owned_keys`.
    fn write(&mut self, now: Time, write: Write) {
        if self.directory.is_idle() || matches!(write.how, How::Back(..)) {
            return self.propose(now, write);
        }
        let key = KEYS[usize::from(write.key_index)];
        let owner = self.stored(write.key_index).and_then(|state| state.owner);
        if let Some(owner) = owner.filter(|owner| *owner != write.from) {
            return self.directory.recall(SessionId(near_cache_id(owner)), key);
        }
        match self.directory.invalidate(now, key) {
            Some(awaited) => self.staged.push((awaited, write)),
            None => self.propose(now, write),
        }
    }

    /// Models `Leader::propose`. If the model has no `store`, the entry's timestamp is unused and
    /// is set to zero.
    fn propose(&mut self, now: Time, write: Write) {
        let at = if self.store.is_some() { Elapsed(now.0) } else { Elapsed::ZERO };
        self.tail.push(Entry::Write(at, write));
        if !self.directory.is_idle() && !matches!(write.how, How::Back(..)) {
            self.directory.note_written(KEYS[usize::from(write.key_index)], self.last());
        }
    }

    /// Proposes the staged writes that no longer wait for invalidations. Models the loop over
    /// `Services::next_released` in the production `Leader::before_flush`.
    fn write_freed(&mut self, now: Time) {
        while !self.directory.is_idle()
            && let Some(awaited) = self.directory.next_released(now)
        {
            let (released, staged) = std::mem::take(&mut self.staged)
                .into_iter()
                .partition::<Vec<_>, _>(|(on, _)| *on == awaited);
            self.staged = staged;
            released.into_iter().for_each(|(_, write)| self.propose(now, write));
        }
    }

    /// Models `hides_cached_key`, for a read of an evicted key. The read reports the key as missing
    /// only if no near cache has to be invalidated first. That answer counts as a new version of
    /// the key, because no near cache may serve the old value afterwards.
    fn read(&mut self, now: Time, key_index: u8) {
        let key = KEYS[usize::from(key_index)];
        let may_be_cached =
            self.directory.earlier_leases_until.is_some() || self.directory.has_value(key);
        let hides = !self.directory.is_idle() && may_be_cached;
        if !(hides && self.directory.invalidate(now, key).is_some()) {
            self.keys[usize::from(key_index)] = KeyState::Missed;
            self.versions[usize::from(key_index)] += 1;
        }
    }

    fn commit(&mut self, effects: &mut Effects) {
        let entry = self.tail.remove(0);
        self.applied = self.applied.next();
        match entry {
            Entry::Write(_, Write { key_index, .. }) if self.store.is_none() => {
                self.keys[usize::from(key_index)] = KeyState::There;
                self.versions[usize::from(key_index)] += 1;
            }
            Entry::Write(at, write) => self.apply(at, Some(write), effects),
            Entry::Tick(at) => self.apply(at, None, effects),
            Entry::LeaseHolders(lease_holders) => self.applied_holders = Some(lease_holders),
            Entry::First => {}
        }
    }

    fn apply(&mut self, at: Elapsed, write: Option<Write>, effects: &mut Effects) {
        let before = self.store.take().expect("near caches write in this scope");
        let Stepped { store, answer, newest } = before.step(at, write);
        let store = store.unwrap_or_else(|| Rc::clone(&before));
        for (key_index, version) in self.versions.iter_mut().enumerate() {
            *version += u8::from(store.keys[key_index].version != before.keys[key_index].version);
        }
        if let Some((Write { from, sequence, .. }, answer)) = write.zip(answer)
            && from != CLIENT
        {
            effects.sent.push(Message::Answer { to: from, sequence, answer });
        }
        (self.store, effects.newest) = (Some(store), newest);
    }

    /// Handles a request from a near cache. As in `NearCaches::on_follow`, a poll's
    /// acknowledgements take effect on arrival, although the poll is served only once leadership is
    /// confirmed.
    ///
    /// A request to cache a key, or an announcement that all entries were dropped, is ignored until
    /// the term's first entry is applied. The network can deliver it again later, which is
    /// equivalent to making it wait.
    fn receive(&mut self, now: Time, number: u16, message: &Message) {
        match message {
            Message::Call(write) => {
                // Ignore a duplicate of a call that is already staged, proposed or applied. `Store`
                // separately checks that retrying an applied call changes nothing.
                let done = self.store.iter().flat_map(|store| &store.done).map(|(write, _)| write);
                let staged = self.staged.iter().map(|(_, write)| write);
                if !done.chain(staged).chain(self.proposed()).any(|it| it == write) {
                    self.write(now, *write);
                }
                return;
            }
            Message::Follow { .. } => {
                self.directory.on_poll(now, &follow_of(message), self.last());
                self.log_leases();
            }
            _ if self.applied < self.first => return,
            _ => {}
        }
        self.held.insert(number, message.clone());
    }

    /// Models `NearCaches::log_leases`.
    fn log_leases(&mut self) {
        if self.directory.lease_entry_index > self.applied || !self.directory.has_holder_list() {
            return;
        }
        let changed = self.directory.next_holder_list();
        if (self.applied_holders.is_none() && self.directory.holders().next().is_some())
            || changed.is_some()
        {
            let near_caches =
                changed.unwrap_or_else(|| self.directory.lease_holders.newest().to_vec());
            let bit = |id: &[u8; 16]| if *id == NOBODY { HOLDERS_NOBODY } else { 1 << (id[0] - 1) };
            self.tail.push(Entry::LeaseHolders(near_caches.iter().map(bit).sum()));
            self.directory.lease_entry_index = self.last();
            self.directory.lease_holders.on_proposed(near_caches);
        }
    }

    fn serve(&mut self, now: Time, message: &Message, sent: &mut Vec<Message>) {
        match *message {
            Message::Follow { .. } => self.serve_follow(now, message),
            Message::Announce { from, tenure } if tenure == self.term => {
                self.directory.on_announced(now, SessionId(near_cache_id(from)));
            }
            Message::Announce { .. } => {}
            Message::Fill { from, fill, epoch, key_index } => {
                let key = KEYS[usize::from(key_index)];
                let ask = CacheFill { agent: near_cache_id(from), epoch: epoch.into(), key };
                let stored = self.stored(key_index);
                if let Some(owner) = stored.and_then(|state| state.owner) {
                    self.directory.recall(SessionId(near_cache_id(owner)), key);
                }
                let is_there = self.keys[usize::from(key_index)] == KeyState::There
                    && stored.is_none_or(|state| state.shown.is_some_and(|value| value != GONE));
                if is_there && self.directory.grant(now, &ask, CachedContent::Value, self.applied) {
                    let version = self.versions[usize::from(key_index)];
                    sent.push(Message::Copy { to: from, fill, version });
                }
            }
            _ => unreachable!("a leader receives only requests"),
        }
    }

    /// Models `NearCaches::serve_follow`. A reply that grants no lease is not sent, because it has
    /// the same effect as a lost reply.
    fn serve_follow(&mut self, now: Time, message: &Message) {
        let Message::Follow { from, epoch, sent, waits, .. } = *message else { return };
        let id = SessionId(near_cache_id(from));
        let is_backed = self.applied_holders.is_some_and(|lease_holders| {
            self.directory.lease_holders.lists(&named(lease_holders), id)
        });
        let near_cache = self.directory.near_caches.get_mut(&id);
        let near_cache = near_cache.filter(|it| it.epoch == u64::from(epoch) && it.may_renew(now));
        let Some(near_cache) = near_cache.filter(|_| is_backed) else {
            return;
        };
        let wait = if waits { millis(INVALIDATION_WAIT_MS_MAX) } else { Duration::ZERO };
        let conn = ConnId { index: 0, generation: 1 };
        let request = u64::from(epoch) << 8 | u64::from(sent);
        let caller =
            Caller { bytes: 60, flags: CallerFlags::LONG_WAIT, ..Caller::of(conn, request) };
        near_cache.pending_poll = Some(PendingPoll { caller, answer_at: now + wait });
        if !(near_cache.invalidations.is_empty() && near_cache.recalls.is_empty())
            || self.directory.lease_holders.must_notify(id)
        {
            self.directory.to_notify.push_back(id);
        }
        self.directory.reset_timer(id);
    }

    /// Models `NearCaches::answer_due_polls`.
    fn answer_due_polls(&mut self, now: Time, sent: &mut Vec<Message>) {
        if self.directory.wake_at() > now {
            return;
        }
        self.directory.orphaned_polls.clear();
        while let Some(id) = self.directory.to_notify.pop_front() {
            self.answer_poll(id, sent);
        }
        while let Some(id) = self.directory.next_due(now) {
            self.answer_poll(id, sent);
        }
    }

    /// Models `NearCaches::answer_poll`.
    fn answer_poll(&mut self, id: SessionId, sent: &mut Vec<Message>) {
        let Some(near_cache) = self.directory.near_caches.get_mut(&id) else { return };
        if let Some(PendingPoll { caller, .. }) = near_cache.pending_poll.take() {
            let (last, keys) = near_cache.next_invalidations();
            let [epoch, asked] = [(caller.request >> 8) as u8, caller.request as Tick];
            let invalidations =
                Invalidations { tenure: self.term, last: last as u8, keys: keys.into() };
            sent.push(Message::Invalidations { to: id.0[0] - 1, epoch, asked, invalidations });
        }
        self.directory.reset_timer(id);
    }

    /// Models a change of leader (`NearCaches::depose` and `NearCaches::new`). Only the first
    /// `kept` uncommitted entries survive.
    fn succeed(&mut self, now: Time, kept: usize) {
        self.term += 1;
        self.tail.truncate(kept);
        self.tail.push(Entry::First);
        self.first = self.last();
        self.staged.clear();
        self.held.clear();
        self.directory.orphaned_polls.clear();
        self.directory.begin(None);
        let lease_holders =
            self.tail.iter().fold(self.applied_holders, |last, entry| match entry {
                Entry::LeaseHolders(lease_holders) => Some(*lease_holders),
                _ => last,
            });
        let closes = lease_holders.is_some();
        self.directory.begin(closes.then(|| now + LEASE));
        // `Index::ZERO` is a dummy value for `inherited`. That argument matters only for namespaces
        // that forbid near caching, and the model has none.
        self.directory.begin_roll_call(now, Index::ZERO, &named(lease_holders.unwrap_or(0)));
    }

    pub fn view(&self) -> View {
        let ends = |awaited: &Awaited| match awaited {
            Awaited::Invalidation(0) => self.directory.earlier_leases_until.is_some(),
            Awaited::Invalidation(ticket) => {
                self.directory.keys.values().any(|it| it.invalidation_ticket == *ticket)
            }
            _ => false,
        };
        let is_stuck = !self.staged.iter().all(|(awaited, _)| ends(awaited));
        let pair = |client_index: usize, key_index: usize| {
            let near_cache = self
                .directory
                .near_caches
                .get(&SessionId(near_cache_id(client_index as ClientIndex)));
            let is_cached =
                near_cache.is_some_and(|near_cache| near_cache.keys.contains(KEYS[key_index]));
            let waits =
                self.staged.iter().any(|(_, staged)| usize::from(staged.key_index) == key_index);
            let is_proposed =
                self.proposed().any(|write| usize::from(write.key_index) == key_index);
            let closed = self.directory.earlier_leases_until.is_some();
            pair::of_leader([near_cache.is_some(), is_cached, waits, is_proposed, closed])
        };
        let pairs = std::array::from_fn(|client_index| {
            std::array::from_fn(|key_index| pair(client_index, key_index))
        });
        let (term, versions, waits) = (self.term, self.versions, !self.staged.is_empty());
        let stored = self.store.as_ref().map(|store| store.keys);
        View { term, versions, waits, is_stuck, pairs, stored }
    }

    fn pack(&mut self) {
        if !self.directory.last_write_by_slot.is_empty() {
            let places =
                KEYS.map(|key| self.directory.last_write_by_slot[self.directory.slot(key)]);
            assert!(
                self.directory.slot(KEYS[0]) != self.directory.slot(KEYS[1]),
                "the keys have different slots"
            );
            (self.written, self.directory.last_write_by_slot) = (Some(places), Vec::new());
        }
    }

    fn unpack(&mut self) {
        if let Some(places) = self.written.take() {
            self.directory.last_write_by_slot = vec![Index::ZERO; WRITTEN_SLOTS];
            for (key, index) in KEYS.iter().zip(places) {
                let place = self.directory.slot(key);
                self.directory.last_write_by_slot[place] = index;
            }
        }
    }

    /// A hash of all state that affects the leader's future behaviour. So that equivalent states
    /// have equal hashes, log indexes are taken relative to the applied index, and the numbers of
    /// invalidation tickets are left out.
    pub fn key(&self) -> u64 {
        let Directory {
            near_caches,
            keys,
            entry_count: _,
            last_victim: _,
            timers: _,
            to_notify,
            released,
            orphaned_polls,
            last_ticket: _,
            last_write_by_slot: _,
            untracked_up_to: unseen,
            earlier_leases_until,
            lease_entry_index,
            caching_paused_until: _,
            lease_holders,
            counts: _,
            secret: _,
        } = &self.directory;
        let ahead = |index: Index| index.0.saturating_sub(self.applied.0);
        let mut key = DefaultHasher::new();
        for (id, near_cache) in near_caches {
            let pending_poll = near_cache
                .pending_poll
                .as_ref()
                .map(|pending_poll| (pending_poll.caller.request, pending_poll.answer_at));
            (id.0[0], near_cache.epoch, near_cache.lease_until, &near_cache.keys).hash(&mut key);
            (
                &near_cache.invalidations,
                &near_cache.recalls,
                near_cache.last_invalidation,
                pending_poll,
                near_cache.timer_at,
            )
                .hash(&mut key);
        }
        for (name, record) in keys {
            (name, record.invalidation_ticket > 0).hash(&mut key);
            record.holders.iter().for_each(|id| id.0[0].hash(&mut key));
        }
        assert!(to_notify.is_empty(), "a step sends all invalidations");
        (
            orphaned_polls.is_empty(),
            released,
            ahead(*unseen),
            earlier_leases_until,
            ahead(*lease_entry_index),
        )
            .hash(&mut key);
        self.written.map(|places| places.map(ahead)).hash(&mut key);
        let staged =
            self.staged.iter().map(|(on, write)| (*on == Awaited::Invalidation(0), *write));
        staged.collect::<Vec<_>>().hash(&mut key);
        (self.term, &self.tail, ahead(self.first), self.versions, self.applied_holders)
            .hash(&mut key);
        (&self.held, self.writes, self.evictions, self.keys).hash(&mut key);
        (lease_holders, self.store.as_ref().map(|store| &store.snapshot)).hash(&mut key);
        key.finish()
    }
}

/// The model stores a list of lease holders as a bit mask, with one low bit for each near cache.
/// This mask stands for the list that contains only [`NOBODY`].
const HOLDERS_NOBODY: u8 = 1 << 7;

/// Decodes a list of lease holders.
fn named(lease_holders: u8) -> Vec<[u8; 16]> {
    if lease_holders == HOLDERS_NOBODY {
        return vec![NOBODY];
    }
    (0..NEAR_CACHES_MAX as ClientIndex)
        .filter(|client_index| lease_holders >> client_index & 1 == 1)
        .map(near_cache_id)
        .collect()
}

fn follow_of(message: &Message) -> CacheFollow {
    let Message::Follow { from, epoch, dropped, .. } = *message else {
        unreachable!("the message is a poll")
    };
    let (epoch, dropped) = (epoch.into(), dropped.into());
    CacheFollow { agent: near_cache_id(from), epoch, dropped, wait_ms: 0 }
}
