//! The entries that a near cache owns. It writes them in memory, and writes them back to their
//! shards later.
//!
//! # How it works
//! Each entry follows the [transition table](super::mesi). The first write goes to the shard and
//! obtains a lease. Later writes are written back within [`RENEW`], which also renews the lease. An
//! entry that was not written in that time is released.
//!
//! # Invariants
//! - An entry is used only while its lease lasts by the client's clock, counted from before the
//!   request was sent.
//! - An entry is not used once its release has begun.
//! - Each entry has at most one write-back in flight.
//! - Every entry whose writes may be lost is reported ([`OwnedEntries::take_lost`]). Until then it
//!   fails the next call for its key ([`OwnedEntries::take_loss`]).

use super::mesi::{Action, Event, State};
use crate::core::base::time::{Moment, minus_drift};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use wire::Call;
use wire::limits::OWNED_LEASE_MS;
use wire::message::{CacheWriteBack, WriteBackAction};
use wire::text::Readable;

/// The time from an entry's last write to the shard until it is written back or released.
const RENEW: Duration = Duration::from_millis(400);
/// The time after a recall during which a key is written through instead of claimed, so that the
/// other client can use it.
const COOLDOWN: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_millis(OWNED_LEASE_MS as u64);
/// The maximum number of owned entries. With `BYTES_MAX`, the limit on their values, it ensures
/// that all of them can be written back well within a lease.
const ENTRIES_MAX: usize = 1024;
const BYTES_MAX: usize = 8 << 20;
/// The number of unreported losses at which the near cache stops claiming keys.
const UNREPORTED_MAX: usize = 64 * ENTRIES_MAX;

/// The entries that one near cache owns. `V` is the type of a value.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct OwnedEntries<V> {
    entries: BTreeMap<Arc<[u8]>, OwnedEntry<V>>,
    bytes: usize,
    bytes_max: usize,
    sends: Vec<WriteBack<V>>,
    lost: LostWrites,
    /// The keys whose writes may be lost, each with whether a read has already reported the loss.
    unreported: BTreeMap<Arc<[u8]>, bool>,
}

/// The kind of access that the application makes to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// It reads the value.
    Get,
    /// It replaces the value and the TTL.
    Put,
    /// It computes the value from the previous one, and keeps the TTL.
    Update,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct OwnedEntry<V> {
    state: State,
    /// The version at which the shard granted or last renewed ownership.
    version: u64,
    value: V,
    /// The time of the last claim or write-back.
    asked: Moment,
    /// The expiry time of the ownership lease.
    until: Moment,
    /// True if the entry must be released as soon as it has no request in flight.
    is_wanted: bool,
    /// The earliest time at which the key may be claimed again.
    cooldown_until: Moment,
    /// True if an update claimed the key, so that its write-backs keep its TTL.
    keeps_ttl: bool,
}

/// The way in which a write is carried out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteOutcome {
    /// The write was buffered in memory, and is complete.
    Here,
    /// The caller must send the write as [`CacheOwn`](wire::message::CacheOwn), and pass the result
    /// to [`OwnedEntries::on_answer`].
    Claims,
    /// The caller must send the write to the shard as an ordinary write.
    Through,
}

/// The result of a claim or a write-back.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum WriteBackOutcome {
    /// The request succeeded with this token: the owned version, or 0 if the key is not owned.
    Done(u64),
    /// The request was refused, or can no longer be sent.
    Refused,
    /// The outcome is unknown.
    Unanswered,
}

/// A write-back to send. Pass its result to [`OwnedEntries::on_answer`] exactly once.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct WriteBack<V> {
    /// The entry's key.
    pub key: Arc<[u8]>,
    /// The version under which the entry is owned.
    pub version: u64,
    /// The kind of write-back: whether it writes the value, and whether it keeps ownership.
    pub back: WriteBackAction,
    /// The entry's value.
    pub value: V,
}

/// The owned entries that, as far as their owner knows, were not written back or released in time.
/// The cluster removes such entries.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct LostWrites {
    /// The number of affected entries.
    pub lines: u64,
    /// The keys of the first 1,024.
    pub keys: Vec<Arc<[u8]>>,
}

impl core::fmt::Display for LostWrites {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let first = self.keys.first().map_or(&[][..], |key| key).readable();
        write!(f, "{} write-back key(s) may be lost, first \"{first}\": ", self.lines)?;
        f.write_str(
            "they were not flushed to the cluster in time. Read them, and rewrite those that are missing",
        )
    }
}

impl core::error::Error for LostWrites {}

impl<V: AsRef<[u8]>> WriteBack<V> {
    /// Returns the request to send.
    pub fn request(&self) -> CacheWriteBack<'_> {
        let WriteBack { ref key, version, back, ref value } = *self;
        let value = if back == WriteBackAction::Unchanged { &[] } else { value.as_ref() };
        CacheWriteBack { call: Call::NONE, version, back, key, value }
    }
}

impl<V: AsRef<[u8]> + Clone> OwnedEntries<V> {
    /// Creates an empty set, whose values may occupy at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> OwnedEntries<V> {
        let (entries, sends, lost) = (BTreeMap::new(), Vec::new(), LostWrites::default());
        let (bytes_max, unreported) = (bytes_max.min(BYTES_MAX), BTreeMap::new());
        OwnedEntries { entries, bytes: 0, bytes_max, sends, lost, unreported }
    }

    /// Returns a key's ownership state.
    pub fn state(&self, key: &[u8]) -> State {
        self.entries.get(key).map_or(State::Unowned, |entry| entry.state)
    }

    /// Returns the last version that the shard confirmed and the local value, if the key is owned
    /// and its lease is valid.
    pub fn get(&self, now: Moment, key: &[u8]) -> Option<(u64, &V)> {
        let entry =
            self.entries.get(key).filter(|entry| entry.state.is_usable() && now < entry.until)?;
        Some((entry.version, &entry.value))
    }

    /// Returns whether a call must wait until the key is released or renewed, because only then is
    /// it known whether writes were lost. A put also waits for the release of an entry whose
    /// write-backs would keep its TTL. [`OwnedEntries::want`] shortens both waits.
    pub fn must_wait(&self, now: Moment, key: &[u8], access: Access) -> bool {
        self.entries.get(key).is_some_and(|entry| match entry.state {
            State::Unowned | State::Claimed => false,
            state if state.is_usable() && now < entry.until => {
                access == Access::Put && entry.keeps_ttl
            }
            _ => true,
        })
    }

    /// Returns whether a call must fail to report its key's lost writes. The first call for the key
    /// fails. The first update fails even if a read has reported the loss: that read may have been
    /// another thread's, and the update would build on a lost value.
    pub fn take_loss(&mut self, key: &[u8], access: Access) -> bool {
        let Some(was_read) = self.unreported.get_mut(key) else { return false };
        let fails = !core::mem::replace(was_read, true) || access == Access::Update;
        if access != Access::Get {
            self.unreported.remove(key);
        }
        fails
    }

    /// As [`OwnedEntries::write`], for a write that keeps the TTL: a claim is to be sent as
    /// [`CacheUpdate`](wire::message::CacheUpdate).
    pub fn update(&mut self, now: Moment, key: &[u8], value: &V) -> WriteOutcome {
        let wrote = self.write(now, key, value);
        if wrote == WriteOutcome::Claims {
            self.entries.get_mut(key).expect("it was just claimed").keeps_ttl = true;
        }
        wrote
    }

    /// Handles a write with a TTL. Claims and write-backs carry no TTL, so it is never buffered.
    pub fn write_with_ttl(&mut self, _now: Moment, key: &[u8], _value: &V) -> WriteOutcome {
        self.want(key);
        WriteOutcome::Through
    }

    /// Returns whether a key is owned or is being released. A write that cannot be buffered waits
    /// until it is not. [`OwnedEntries::want`] starts the release.
    pub fn is_held(&self, key: &[u8]) -> bool {
        !matches!(self.state(key), State::Unowned | State::Claimed)
    }

    /// Handles a write by the application: buffers it, claims the key or writes through.
    pub fn write(&mut self, now: Moment, key: &[u8], value: &V) -> WriteOutcome {
        let before = self.entries.get(key).map_or(0, |entry| entry.value.as_ref().len());
        let bytes = self.bytes - before + value.as_ref().len();
        let has_room = bytes <= self.bytes_max;
        let may_claim = self.entries.len() < ENTRIES_MAX && self.unreported.len() < UNREPORTED_MAX;
        if has_room && !self.entries.contains_key(key) && may_claim {
            self.entries.insert(key.into(), OwnedEntry::new(now, value.clone()));
        } else if !has_room || self.get(now, key).is_none() {
            // The shard delays the write until the key is released.
            self.want(key);
            return WriteOutcome::Through;
        }
        let entry = self.entries.get_mut(key).expect("it is owned, or was just made");
        (entry.value, self.bytes) = (value.clone(), bytes);
        match self.step(now, key, Event::Write) {
            Action::Claim => WriteOutcome::Claims,
            Action::Keep => WriteOutcome::Here,
            other => unreachable!("no write is followed by {other:?}"),
        }
    }

    /// Handles an invalidation of `key`, by which the shard recalls an owned entry.
    pub fn on_recalled(&mut self, now: Moment, key: &[u8]) {
        // During a claim, the invalidation concerns this near cache's own read-only entry.
        if let Some(entry) = self.entries.get_mut(key).filter(|entry| entry.state.is_usable()) {
            (entry.is_wanted, entry.cooldown_until) = (true, now + COOLDOWN);
        }
    }

    /// Marks an entry for release.
    pub fn want(&mut self, key: &[u8]) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.is_wanted = true;
        }
    }

    /// Marks all entries for release.
    pub fn want_all(&mut self) {
        self.entries.values_mut().for_each(|entry| entry.is_wanted = true);
    }

    /// Returns whether every entry that was marked for release is no longer owned.
    pub fn is_flushed(&self) -> bool {
        self.entries.values().all(|entry| !entry.is_wanted || entry.state == State::Unowned)
    }

    /// Handles the result of a key's claim or write-back.
    pub fn on_answer(&mut self, now: Moment, key: &[u8], answer: WriteBackOutcome) {
        let entry = self.entries.get_mut(key).expect("a key in flight has an entry");
        let event = match answer {
            WriteBackOutcome::Done(0) => Event::Released,
            WriteBackOutcome::Done(version) => {
                // The margin makes the lease expire on the client before it does in the shard.
                (entry.version, entry.until) = (version, entry.asked + minus_drift(LEASE));
                Event::Owned
            }
            WriteBackOutcome::Unanswered
                if entry.state == State::Claimed || now < entry.until + LEASE =>
            {
                Event::Unanswered
            }
            WriteBackOutcome::Unanswered | WriteBackOutcome::Refused => Event::Refused,
        };
        // A reply that is not valid in this state is treated as a refusal.
        let event = if entry.state.on(event).is_some() { event } else { Event::Refused };
        self.step(now, key, event);
    }

    /// Returns the write-backs that are due.
    pub fn take_sends(&mut self, now: Moment) -> Vec<WriteBack<V>> {
        let due = self.entries.iter().filter(|(_, entry)| entry.due_at() <= now);
        let due: Vec<_> = due.map(|(key, entry)| (Arc::clone(key), entry.is_wanted)).collect();
        for (key, is_wanted) in due {
            self.step(now, &key, if is_wanted { Event::Wanted } else { Event::Due });
        }
        core::mem::take(&mut self.sends)
    }

    /// Returns the time at which [`OwnedEntries::take_sends`] is next due.
    pub fn wake_at(&self) -> Moment {
        let due = self.entries.values().map(OwnedEntry::due_at).min().unwrap_or(Moment::MAX);
        if self.sends.is_empty() { due } else { Moment(0) }
    }

    /// Like [`OwnedEntries::wake_at`], but ignores the timers of all other keys.
    pub fn wake_at_for(&self, key: &[u8]) -> Moment {
        let due = self.entries.get(key).map_or(Moment::MAX, OwnedEntry::due_at);
        if self.sends.is_empty() { due } else { Moment(0) }
    }

    /// Returns the writes that may have been lost since the last call.
    pub fn take_lost(&mut self) -> Option<LostWrites> {
        self.unreported.clear();
        (self.lost.lines > 0).then(|| core::mem::take(&mut self.lost))
    }

    /// Applies an event to an entry according to the transition table.
    fn step(&mut self, now: Moment, key: &[u8], event: Event) -> Action {
        let entry = self.entries.get_mut(key).expect("the caller found it");
        let (next, action) = entry.state.on(event).unwrap_or((entry.state, Action::Nothing));
        entry.state = next;
        match action {
            Action::Nothing | Action::Keep | Action::Claim => {}
            Action::Send(back) => {
                entry.asked = now;
                let (version, value) = (entry.version, entry.value.clone());
                self.sends.push(WriteBack { key: key.into(), version, back, value });
            }
            Action::Mourn => {
                self.lost.lines += 1;
                self.unreported.insert(key.into(), false);
                self.lost.keys.extend((self.lost.keys.len() < ENTRIES_MAX).then(|| key.into()));
            }
        }
        if next == State::Unowned && entry.cooldown_until <= now {
            self.bytes -= entry.value.as_ref().len();
            self.entries.remove(key);
        }
        action
    }
}

impl<V> OwnedEntry<V> {
    fn new(asked: Moment, value: V) -> OwnedEntry<V> {
        let (state, until, cooldown_until) = (State::Unowned, Moment(0), Moment(0));
        let (is_wanted, keeps_ttl) = (false, false);
        OwnedEntry { state, version: 0, value, asked, until, is_wanted, cooldown_until, keeps_ttl }
    }

    /// Returns when the entry is next due to be written back, released or forgotten.
    fn due_at(&self) -> Moment {
        match self.state {
            State::Unowned => self.cooldown_until,
            State::Exclusive | State::Modified if self.is_wanted => Moment(0),
            State::Exclusive | State::Modified => self.asked + RENEW,
            _ => Moment::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment(ms * 1_000_000)
    }

    /// Returns a set in which "k" was claimed at 0 ms and is `Modified`.
    fn modified() -> OwnedEntries<&'static str> {
        let mut owned = OwnedEntries::new(10);
        assert_eq!(owned.write(at(0), b"k", &"one"), WriteOutcome::Claims);
        owned.on_answer(at(300), b"k", WriteBackOutcome::Done(7));
        assert_eq!(owned.write(at(300), b"k", &"two"), WriteOutcome::Here);
        owned
    }

    fn sent(
        owned: &mut OwnedEntries<&'static str>,
        ms: u64,
    ) -> Option<(WriteBackAction, &'static str)> {
        owned.take_sends(at(ms)).pop().map(|send| (send.back, send.value))
    }

    #[test]
    fn a_disconnected_owner_stops_by_its_own_clock_and_reports_the_loss() {
        let mut owned = modified();
        assert_eq!(
            (sent(&mut owned, 399), sent(&mut owned, 400)),
            (None, Some((WriteBackAction::Kept, "two")))
        );
        assert_eq!(
            (owned.get(at(1_899), b"k"), owned.get(at(1_900), b"k")),
            (Some((7, &"two")), None)
        );
        assert_eq!(owned.write(at(1_900), b"k", &"late"), WriteOutcome::Through);
        owned.on_answer(at(5_000), b"k", WriteBackOutcome::Unanswered);
        assert_eq!(owned.take_lost().map(|lost| lost.lines), Some(1));
        assert_eq!((owned.entries.len(), owned.bytes), (0, 0));
    }

    /// Returns the set after the process has stalled for longer than the lease of "k".
    fn paused() -> OwnedEntries<&'static str> {
        let mut owned = modified();
        assert!(owned.must_wait(at(2_800), b"k", Access::Update), "it may be lost");
        assert_eq!(sent(&mut owned, 2_800), Some((WriteBackAction::Kept, "two")));
        assert!(owned.must_wait(at(2_800), b"k", Access::Get));
        owned.on_answer(at(2_801), b"k", WriteBackOutcome::Refused);
        assert!(!owned.must_wait(at(2_801), b"k", Access::Update));
        owned
    }

    #[test]
    fn a_loss_fails_the_next_call_for_its_key_and_the_next_update() {
        use Access::{Get, Put, Update};
        for (calls, fail) in [
            ([Update, Update, Get], [true, false, false]),
            ([Get, Get, Update], [true, false, true]),
            ([Get, Put, Update], [true, false, false]),
            ([Put, Put, Update], [true, false, false]),
        ] {
            let mut owned = paused();
            assert!(!owned.take_loss(b"other", Update));
            assert_eq!(calls.map(|access| owned.take_loss(b"k", access)), fail, "{calls:?}");
            assert!(owned.take_lost().is_some(), "a flush reports it too");
        }
        let mut owned = paused();
        assert!(owned.take_lost().is_some() && !owned.take_loss(b"k", Update));
    }

    #[test]
    fn a_put_is_not_buffered_in_an_entry_whose_write_backs_keep_the_ttl() {
        let mut owned = OwnedEntries::new(10);
        assert_eq!(owned.update(at(0), b"k", &"one"), WriteOutcome::Claims);
        owned.on_answer(at(1), b"k", WriteBackOutcome::Done(7));
        assert!(owned.must_wait(at(2), b"k", Access::Put));
        assert!(!owned.must_wait(at(2), b"k", Access::Update));
        assert!(!modified().must_wait(at(301), b"k", Access::Put));
    }

    #[test]
    fn an_unanswered_claim_is_reported_as_a_loss() {
        let mut owned = OwnedEntries::new(10);
        owned.write(at(0), b"k", &"one");
        owned.on_answer(at(9_000), b"k", WriteBackOutcome::Unanswered);
        assert_eq!(owned.take_lost().map(|lost| lost.lines), Some(1));
    }

    #[test]
    fn a_recalled_key_is_released_at_once_and_not_claimed_for_a_while() {
        let mut owned = modified();
        owned.on_recalled(at(310), b"k");
        assert_eq!(sent(&mut owned, 310), Some((WriteBackAction::Written, "two")));
        owned.on_answer(at(311), b"k", WriteBackOutcome::Done(0));
        assert_eq!(owned.write(at(312), b"k", &"3"), WriteOutcome::Through);
        assert_eq!((owned.wake_at(), sent(&mut owned, 1_310)), (at(1_310), None));
        assert_eq!(owned.write(at(1_310), b"k", &"4"), WriteOutcome::Claims);
    }

    #[test]
    fn an_oversized_write_goes_through_after_the_buffered_one() {
        let mut owned = modified();
        assert_eq!(owned.write(at(301), b"k", &"far too long"), WriteOutcome::Through);
        assert_eq!(sent(&mut owned, 301), Some((WriteBackAction::Written, "two")));
    }
}
