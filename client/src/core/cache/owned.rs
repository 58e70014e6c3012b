//! The entries that a near cache owns. It writes them in memory, and writes them back to their
//! shards later.
//!
//! # How it works
//! Each entry follows the [transition table](super::mesi). The first write goes to the shard and
//! obtains a lease, during which this near cache is the key's only owner. Later writes are written
//! back within [`RENEW`], which also renews the lease. An entry that was not written in that time
//! is *released*: the near cache gives up its ownership.
//!
//! # Invariants
//! - An entry is used only while its lease lasts by the client's clock, counted from before the
//!   request was sent.
//! - An entry is not used once its release has begun.
//! - Each entry has at most one write-back in flight.
//! - Every entry whose writes may be lost is reported ([`OwnedEntries::take_lost`]). Until it is
//!   reported, the next call for its key fails ([`OwnedEntries::take_loss`]).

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

/// An owned entry is written back or released this long after it was last written to the shard.
const RENEW: Duration = Duration::from_millis(400);
/// The time for which a near cache does not claim a key again after the shard has asked it to give
/// up ownership. Its writes go directly to the shard meanwhile, so that another client can use the
/// key.
const COOLDOWN: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_millis(OWNED_LEASE_MS as u64);
/// The maximum number of owned entries. `BYTES_MAX` limits the total size of their values. Both
/// limits ensure that all entries can be written back well within one lease.
const ENTRIES_MAX: usize = 1024;
const BYTES_MAX: usize = 8 << 20;
/// The number of unreported lost writes at which the near cache stops claiming ownership of keys.
const UNREPORTED_MAX: usize = 64 * ENTRIES_MAX;

/// The entries that one near cache owns. `V` is the type of a value.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct OwnedEntries<V> {
    entries: BTreeMap<Arc<[u8]>, OwnedEntry<V>>,
    bytes: usize,
    bytes_max: usize,
    sends: Vec<WriteBack<V>>,
    lost: LostWrites,
    /// The keys whose writes may be lost, until a write to the key is admitted or fails.
    unreported: BTreeMap<Arc<[u8]>, Loss>,
}

/// A possible loss of one key's buffered writes. See [`OwnedEntries::take_loss`].
#[derive(Clone, PartialEq, Eq, Hash)]
struct Loss {
    is_reported_to_read: bool,
}

/// The kind of access that the application makes to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// A read of the value.
    Get,
    /// A write that replaces the value and the TTL.
    Put,
    /// A write that computes the value from the previous one, and keeps the TTL.
    Update,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct OwnedEntry<V> {
    state: State,
    /// The version at which the shard granted or last renewed ownership.
    version: u64,
    value: V,
    /// The time at which the last ownership claim or write-back was sent. The lease that it obtains
    /// counts from this time.
    sent_at: Moment,
    /// The expiry time of the ownership lease.
    lease_end: Moment,
    /// True if the entry must be released as soon as it has no request in flight.
    is_wanted: bool,
    /// The earliest time at which the key may be claimed again.
    cooldown_until: Moment,
    /// True if ownership of the key was claimed through `OwnedEntries::update`. Write-backs then
    /// leave the key's TTL unchanged.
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
    /// The request succeeded. The value is the version at which the client owns the key, or 0 if it
    /// does not own the key.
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

/// A report of buffered writes that may be lost. It lists the entries that this near cache owned,
/// and whose write-back or release was not confirmed in time. The cluster deletes an entry whose
/// ownership lease expires.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct LostWrites {
    /// The number of affected entries.
    pub lines: u64,
    /// The keys of the first 1,024 affected entries.
    pub keys: Vec<Arc<[u8]>>,
}

impl LostWrites {
    /// Counts a lost entry, and lists its key if it is among the first `ENTRIES_MAX`.
    fn add(&mut self, key: &[u8]) {
        self.lines += 1;
        if self.keys.len() < ENTRIES_MAX {
            self.keys.push(key.into());
        }
    }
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
        OwnedEntries {
            entries: BTreeMap::new(),
            bytes: 0,
            bytes_max: bytes_max.min(BYTES_MAX),
            sends: Vec::new(),
            lost: LostWrites::default(),
            unreported: BTreeMap::new(),
        }
    }

    /// Returns a key's ownership state.
    pub fn state(&self, key: &[u8]) -> State {
        self.entries.get(key).map_or(State::Unowned, |entry| entry.state)
    }

    /// Returns the keys with writes that the shard has not confirmed.
    pub fn modified(&self) -> impl Iterator<Item = &[u8]> {
        self.entries.iter().filter(|(_, entry)| entry.state.is_modified()).map(|(key, _)| &key[..])
    }

    /// Returns the last version that the shard confirmed and the local value, if the key is owned
    /// and its lease is valid.
    pub fn get(&self, now: Moment, key: &[u8]) -> Option<(u64, &V)> {
        let entry = self
            .entries
            .get(key)
            .filter(|entry| entry.state.is_usable() && now < entry.lease_end)?;
        Some((entry.version, &entry.value))
    }

    /// Returns whether a call for `key` must wait. There are two cases, and [`OwnedEntries::want`]
    /// shortens the wait in both:
    ///
    /// - The key is being released, or its lease has expired. Only the shard's reply shows whether
    ///   buffered writes were lost.
    /// - The call is a put, and an update claimed the key. A put must replace the TTL, but this
    ///   entry's write-backs keep it, so the key must be released first.
    pub fn must_wait(&self, now: Moment, key: &[u8], access: Access) -> bool {
        self.entries.get(key).is_some_and(|entry| match entry.state {
            State::Unowned | State::Claimed => false,
            state if state.is_usable() && now < entry.lease_end => {
                access == Access::Put && entry.keeps_ttl
            }
            _ => true,
        })
    }

    /// Returns whether this access must fail, to report that buffered writes to `key` may be lost.
    ///
    /// The first access after the loss fails. If that was a read and the next write is an update,
    /// the update fails too. For example, thread A's read gets the error, and thread B then
    /// increments the key. Without an error of its own, B would not learn that its earlier
    /// increments may be lost.
    pub fn take_loss(&mut self, key: &[u8], access: Access) -> bool {
        let Some(loss) = self.unreported.get_mut(key) else { return false };
        let fails = !loss.is_reported_to_read || access == Access::Update;
        loss.is_reported_to_read = true;

        if access != Access::Get {
            self.unreported.remove(key);
        }
        fails
    }

    /// Like [`OwnedEntries::write`], but keeps the entry's TTL. If the write claims ownership of
    /// the key, the caller must send it as a [`CacheUpdate`](wire::message::CacheUpdate).
    pub fn update(&mut self, now: Moment, key: &[u8], value: &V) -> WriteOutcome {
        let wrote = self.write(now, key, value);
        if wrote == WriteOutcome::Claims {
            self.entries.get_mut(key).expect("it was just claimed").keeps_ttl = true;
        }
        wrote
    }

    /// Handles a write with a TTL. Such a write is never buffered, because ownership claims and
    /// write-backs cannot carry a TTL.
    pub fn write_with_ttl(&mut self, _now: Moment, key: &[u8], _value: &V) -> WriteOutcome {
        self.want(key);
        WriteOutcome::Through
    }

    /// Returns whether a key is owned or is being released. A write that cannot be buffered must
    /// wait until the key is released. [`OwnedEntries::want`] starts the release.
    pub fn is_held(&self, key: &[u8]) -> bool {
        !matches!(self.state(key), State::Unowned | State::Claimed)
    }

    /// Decides how to carry out an application's write: buffer it in memory, claim ownership of the
    /// key, or write through to the shard.
    pub fn write(&mut self, now: Moment, key: &[u8], value: &V) -> WriteOutcome {
        let replaced = self.entries.get(key);
        let is_new_key = replaced.is_none();

        // Write through if the values would no longer fit in memory.
        let replaced_bytes = replaced.map_or(0, |entry| entry.value.as_ref().len());
        let bytes_after_write = self.bytes - replaced_bytes + value.as_ref().len();
        if bytes_after_write > self.bytes_max {
            return self.write_through(key);
        }

        if is_new_key {
            if !self.may_claim_another_key() {
                return self.write_through(key);
            }
            // The new entry is unowned, so the `Write` event below claims the key.
            self.entries.insert(key.into(), OwnedEntry::new(now, value.clone()));
        } else if self.get(now, key).is_none() {
            // The key has an entry, but is not owned under a valid lease.
            return self.write_through(key);
        }

        let entry = self.entries.get_mut(key).expect("it is owned, or was just made");
        entry.value = value.clone();
        self.bytes = bytes_after_write;

        // A new key must be claimed from the shard. The write to an owned key stays in memory.
        match self.apply_event(now, key, Event::Write) {
            Action::Claim => WriteOutcome::Claims,
            Action::Keep => WriteOutcome::Here,
            other => unreachable!("no write is followed by {other:?}"),
        }
    }

    /// Returns whether the numbers of entries and of unreported losses are below their limits.
    fn may_claim_another_key(&self) -> bool {
        self.entries.len() < ENTRIES_MAX && self.unreported.len() < UNREPORTED_MAX
    }

    /// Handles a write that cannot be buffered. Starts to release the key if it is owned, because
    /// the shard delays the write until the key is released.
    fn write_through(&mut self, key: &[u8]) -> WriteOutcome {
        self.want(key);
        WriteOutcome::Through
    }

    /// Handles an invalidation of `key`. For an owned entry, this is the shard's request to give up
    /// ownership.
    pub fn on_recalled(&mut self, now: Moment, key: &[u8]) {
        // Treat the invalidation as a request to give up ownership only if the key is owned and
        // still in use. While the ownership claim is in flight, an invalidation concerns only this
        // near cache's read-only copy of the key, so it is ignored here.
        if let Some(entry) = self.entries.get_mut(key).filter(|entry| entry.state.is_usable()) {
            entry.is_wanted = true;
            entry.cooldown_until = now + COOLDOWN;
        }
    }

    /// Marks an entry so that the client gives up its ownership.
    pub fn want(&mut self, key: &[u8]) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.is_wanted = true;
        }
    }

    /// Marks all entries so that the client gives up their ownership.
    pub fn want_all(&mut self) {
        for entry in self.entries.values_mut() {
            entry.is_wanted = true;
        }
    }

    /// Returns true once the client has given up ownership of every entry that was marked for
    /// release.
    pub fn is_flushed(&self) -> bool {
        self.entries.values().all(|entry| !entry.is_wanted || entry.state == State::Unowned)
    }

    /// Handles the result of a key's claim or write-back.
    pub fn on_answer(&mut self, now: Moment, key: &[u8], answer: WriteBackOutcome) {
        let entry = self.entries.get_mut(key).expect("a key in flight has an entry");
        let event = match answer {
            WriteBackOutcome::Done(0) => Event::Released,
            WriteBackOutcome::Done(version) => {
                entry.version = version;
                // Subtract a margin for clock drift, so that the lease expires on the client before
                // it does in the shard.
                entry.lease_end = entry.sent_at + minus_drift(LEASE);
                Event::Owned
            }
            // An unanswered write-back is retried until one more lease period has passed after the
            // lease's end, and then counts as refused. A claim has no lease yet.
            WriteBackOutcome::Unanswered
                if entry.state == State::Claimed || now < entry.lease_end + LEASE =>
            {
                Event::Unanswered
            }
            WriteBackOutcome::Unanswered | WriteBackOutcome::Refused => Event::Refused,
        };

        // Treat a reply that is invalid in the entry's current state as a refusal.
        let event = if entry.state.on(event).is_some() { event } else { Event::Refused };
        self.apply_event(now, key, event);
    }

    /// Starts the write-backs that are due, and returns all write-backs that the caller must now
    /// send.
    pub fn take_sends(&mut self, now: Moment) -> Vec<WriteBack<V>> {
        let due = self.entries.iter().filter(|(_, entry)| entry.due_at() <= now);
        let due: Vec<_> = due.map(|(key, entry)| (Arc::clone(key), entry.is_wanted)).collect();
        for (key, is_wanted) in due {
            self.apply_event(now, &key, if is_wanted { Event::Wanted } else { Event::Due });
        }

        core::mem::take(&mut self.sends)
    }

    /// Returns the time at which [`OwnedEntries::take_sends`] must next be called.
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
        if self.lost.lines == 0 {
            return None;
        }
        Some(core::mem::take(&mut self.lost))
    }

    /// Applies an event to an entry according to the transition table, and returns the table's
    /// action. It queues a write-back or records a loss itself, and leaves a claim to the caller.
    /// An event that the table does not list for the entry's state causes no transition.
    fn apply_event(&mut self, now: Moment, key: &[u8], event: Event) -> Action {
        let entry = self.entries.get_mut(key).expect("the caller found it");
        let (next_state, action) = entry.state.on(event).unwrap_or((entry.state, Action::Nothing));
        entry.state = next_state;

        match action {
            Action::Nothing => {}
            // The caller buffers the value, or sends the claim.
            Action::Keep | Action::Claim => {}
            // Queue a write-back. A lease that it renews counts from now.
            Action::Send(kind) => {
                entry.sent_at = now;
                let version = entry.version;
                let value = entry.value.clone();
                self.sends.push(WriteBack { key: key.into(), version, back: kind, value });
            }
            // The entry's buffered writes may be lost. Report that, and fail the key's next access.
            Action::Mourn => {
                self.lost.add(key);
                self.unreported.insert(key.into(), Loss { is_reported_to_read: false });
            }
        }

        // Remove an unowned entry, unless its cooldown must still keep the key from being claimed.
        if next_state == State::Unowned && entry.cooldown_until <= now {
            self.bytes -= entry.value.as_ref().len();
            self.entries.remove(key);
        }
        action
    }
}

impl<V> OwnedEntry<V> {
    fn new(sent_at: Moment, value: V) -> OwnedEntry<V> {
        OwnedEntry {
            state: State::Unowned,
            version: 0,
            value,
            sent_at,
            lease_end: Moment(0),
            is_wanted: false,
            cooldown_until: Moment(0),
            keeps_ttl: false,
        }
    }

    /// Returns when the entry is next due to be written back, released or forgotten.
    fn due_at(&self) -> Moment {
        match self.state {
            State::Unowned => self.cooldown_until,
            State::Exclusive | State::Modified if self.is_wanted => Moment(0),
            State::Exclusive | State::Modified => self.sent_at + RENEW,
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

    /// Returns owned entries in which key "k" was claimed at 0 ms and is in state `Modified`.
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

    /// Returns the owned entries after the process has stalled for longer than the lease on key
    /// "k".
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
