//! Optimistic transactions, for Redis commands that must read before they write, such as `GETSET`
//! and scripts. They run on a local copy of entries fetched from a shard (the overlay), and their
//! changes are committed afterwards.
//!
//! The commit checks that every key that was used still has its fetched version, or is still
//! absent. It therefore succeeds only if the transactions would have given the same replies at the
//! moment of the commit.
//!
//! For an absent key under `WATCH`, the check is stricter: the key must not have existed at any
//! time since the fetch.
//!
//! A script can use a key that was not fetched. The overlay then *assumes* that the key is absent.
//! Before it replies or commits, the caller must fetch all used keys together, and run again on
//! those entries unless they [confirm](Overlay::confirms) the run.

use crate::{Key, Reply, errors};
use bytes::Bytes;
use std::collections::HashMap;
use wire::cache::ops::{Entry, NO_EXPIRY, Op, Outcome, Ttl, When};
use wire::limits::{APPLY_BYTES_MAX, APPLY_OPS_MAX, APPLY_TTL_MS_MAX};

/// The maximum size of the values that a group reads, and of those that it writes, in bytes.
pub const GROUP_BYTES_MAX: usize = 64 << 20;

/// A key's cache entry, as fetched from its shard.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Stored {
    /// The version that was fetched; 0 = there was no entry.
    pub version: u64,
    /// The remaining TTL in milliseconds: 0 if there is no entry, [`NO_EXPIRY`] if it has no TTL.
    pub left_ms: u64,
    /// The value.
    pub value: Bytes,
}

impl Stored {
    /// The operation that gives any entry this value and TTL.
    fn overwrite(&self) -> Op<&[u8]> {
        if self.exists() { Op::Put(&self.value, self.ttl(), When::Always) } else { Op::Delete }
    }

    /// The remaining TTL, in the form that a put takes.
    pub(crate) fn ttl(&self) -> Ttl {
        if self.left_ms == NO_EXPIRY {
            Ttl::None
        } else {
            Ttl::Ms(self.left_ms.min(APPLY_TTL_MS_MAX))
        }
    }

    pub(crate) fn exists(&self) -> bool {
        self.left_ms > 0
    }

    pub(super) fn into_value(self) -> Option<Bytes> {
        self.exists().then_some(self.value)
    }
}

/// A private copy of the fetched entries, which transactions read and modify before their changes
/// are committed.
#[derive(Clone, Default, Debug)]
pub struct Overlay {
    slots: Vec<Slot>,
    /// The position of each key, once there are too many to search.
    index: HashMap<Bytes, usize>,
    /// The number of slots that were used, and of the last slots that are assumed.
    used: usize,
    assumed: usize,
    /// The total size of the new values.
    written_bytes: usize,
    /// True if the keys are under a hold, so that their number is not limited.
    is_held: bool,
}

#[derive(Clone, Default, Debug)]
struct Slot {
    key: Bytes,
    entry: Stored,
    /// The number of keys that were used before this one, or `None` if it is unused.
    first_use: Option<usize>,
    is_watched: bool,
    is_changed: bool,
    /// True if a command has deleted the key. If it was absent, that changes nothing, but it still
    /// cancels a fill.
    is_deleted: bool,
    has_new_value: bool,
    has_new_ttl: bool,
}

impl FromIterator<(Bytes, Stored)> for Overlay {
    /// Builds an overlay from fetched entries, whose keys must be distinct.
    fn from_iter<I: IntoIterator<Item = (Bytes, Stored)>>(entries: I) -> Overlay {
        let mut overlay = Overlay::default();
        overlay.extend(entries);
        overlay
    }
}

impl Extend<(Bytes, Stored)> for Overlay {
    /// Adds fetched entries to an overlay that lacks their keys, and has no assumptions.
    fn extend<I: IntoIterator<Item = (Bytes, Stored)>>(&mut self, entries: I) {
        entries
            .into_iter()
            .for_each(|(key, entry)| self.push(Slot { key, entry, ..Slot::default() }));
    }
}

impl Overlay {
    /// The maximum number of keys in one commit. Each key needs two operations: a version check and
    /// a write.
    pub const KEYS_MAX: usize = APPLY_OPS_MAX / 2;

    /// Creates an empty overlay for keys that are under a hold.
    pub(crate) fn held() -> Overlay {
        Overlay { is_held: true, ..Overlay::default() }
    }

    /// The number of keys that are assumed to be absent.
    pub fn assumptions(&self) -> usize {
        self.assumed
    }

    pub(crate) fn assumed_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.slots[self.slots.len() - self.assumed..].iter().map(|slot| &slot.key)
    }

    /// Fails if the new values exceed the largest atomic group.
    pub fn check_size(&self) -> Result<(), Reply> {
        if self.written_bytes > GROUP_BYTES_MAX { Err(errors::STAGED_TOO_LARGE) } else { Ok(()) }
    }

    /// All keys: the used ones in the order of their first use, and then the others.
    pub fn keys_by_use(&self) -> impl Iterator<Item = &Bytes> {
        let mut slots = Vec::from_iter(&self.slots);
        slots.sort_by_key(|slot| slot.first_use.unwrap_or(usize::MAX));
        slots.into_iter().map(|slot| &slot.key)
    }

    /// Whether these newly fetched entries are as `earlier` found them, for every key that it used.
    /// Returns `None` if none differs, but some were not fetched.
    pub fn confirms(&self, earlier: &Overlay) -> Option<bool> {
        let mut verdict = Some(true);
        for used in earlier.used() {
            match self.slots.iter().find(|slot| slot.key == used.key) {
                Some(slot) if slot.entry.version != used.entry.version => return Some(false),
                Some(_) => {}
                None => verdict = None,
            }
        }
        verdict
    }

    /// Discards all writes if their values exceed one commit, and then returns true. Only the
    /// versions stay valid.
    pub fn free_if_oversized(&mut self) -> bool {
        let is_oversized = self.written_bytes > APPLY_BYTES_MAX;
        for slot in self.slots.iter_mut().filter(|_| is_oversized) {
            slot.entry.value = Bytes::new();
            slot.is_changed = false;
            slot.is_deleted = false;
        }
        is_oversized
    }

    /// Undoes the writes since `before`, a clone of this overlay. The keys stay used, because the
    /// reason for the undo may depend on them.
    pub fn roll_back(&mut self, before: Overlay) {
        self.written_bytes = before.written_bytes;
        let mut before = before.slots.into_iter();
        for slot in &mut self.slots {
            let earlier =
                before.next().unwrap_or_else(|| Slot { key: slot.key.clone(), ..Slot::default() });
            *slot = Slot { first_use: slot.first_use, ..earlier };
        }
    }

    /// Adds a key as absent, unless the overlay has it. It accepts one more than fit into a commit,
    /// so that the caller notices the excess even if a script ignores the error.
    pub(crate) fn assume(&mut self, key: &Key) -> Result<(), Reply> {
        if self.position(key).is_none() {
            if self.assumed > Overlay::KEYS_MAX && !self.is_held {
                return Err(errors::GROUP_TOO_LARGE);
            }
            self.push(Slot { key: key.name().clone(), ..Slot::default() });
            self.assumed += 1;
            self.slot(key);
        }
        Ok(())
    }

    /// Checks a key for `WATCH`, and marks it as watched for the commit. Returns true if the
    /// fetched entry has `version`, and no earlier transaction on this overlay has changed the
    /// entry.
    pub fn is_unchanged(&mut self, key: &[u8], version: u64) -> bool {
        let slot = self.slot(key);
        slot.is_watched = true;
        slot.entry.version == version && !slot.is_changed
    }

    /// Returns the operations that commit the changes atomically, or an empty list if nothing was
    /// written.
    ///
    /// `mark` is the point in the shard's history at which the entries were fetched, as given in
    /// the shard's reply. If a watched key was absent, the commit checks that the key has not
    /// existed since `mark`.
    pub fn commit(&self, mark: u64) -> Vec<(&Bytes, Op<&[u8]>)> {
        if !self.slots.iter().any(Slot::is_written) {
            return Vec::new();
        }
        let checks = self.used().map(|slot| match slot.entry.version {
            0 if slot.is_watched => (&slot.key, Op::AbsentSince(mark)),
            version => (&slot.key, Op::Check(version)),
        });
        let changed = self.slots.iter().filter(|slot| slot.is_written());
        checks.chain(changed.map(|slot| (&slot.key, slot.write()))).collect()
    }

    /// The writes that a hold stages. They depend on no stored state, because an entry may expire
    /// before they are applied.
    pub(crate) fn overwrites(&self) -> impl Iterator<Item = (&[u8], Op<&[u8]>)> {
        self.slots
            .iter()
            .filter(|slot| slot.is_written())
            .map(|slot| (&slot.key[..], slot.entry.overwrite()))
    }

    pub(super) fn entry(&mut self, key: &Key) -> Stored {
        self.slot(key).entry.clone()
    }

    pub(super) fn get(&mut self, key: &Key) -> Stored {
        key.without_header(self.entry(key))
    }

    pub(super) fn put(&mut self, key: &Key, value: Bytes, ttl: Ttl) {
        assert_eq!(
            self.apply(key, Op::Put(value, ttl, When::Always)),
            Ok(1),
            "it has no condition"
        );
    }

    pub(super) fn apply(&mut self, key: &Key, op: Op<Bytes>) -> Outcome {
        let slot = self.slot(key);
        let written_before = slot.written_bytes();
        let Stored { value, left_ms, .. } = key.without_header(slot.entry.clone());
        let mut entry = Entry::stored(value.len(), left_ms);
        let outcome = entry.apply(&value, op.as_ref());
        if !entry.exists() {
            slot.entry.value = Bytes::new();
        } else if entry.kept < value.len() || !entry.tail.is_empty() || left_ms == 0 {
            slot.has_new_value = true;
            slot.entry.value = [key.header(), &value[..entry.kept], &entry.tail].concat().into();
        }
        slot.entry.left_ms = entry.left_ms;
        slot.is_changed |= entry.is_changed;
        slot.is_deleted |= op == Op::Delete;
        slot.has_new_ttl |= entry.has_new_ttl;
        let written = slot.written_bytes();
        self.written_bytes = self.written_bytes + written - written_before;
        outcome
    }

    fn used(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().filter(|slot| slot.first_use.is_some())
    }

    /// Finds a key, and marks it as used.
    fn slot(&mut self, key: &[u8]) -> &mut Slot {
        let at = self.position(key).expect("every key was fetched");
        let slot = &mut self.slots[at];
        if slot.first_use.is_none() {
            slot.first_use = Some(self.used);
            self.used += 1;
        }
        slot
    }

    fn position(&self, key: &[u8]) -> Option<usize> {
        match self.index.is_empty() {
            true => self.slots.iter().position(|slot| slot.key == key),
            false => self.index.get(key).copied(),
        }
    }

    fn push(&mut self, slot: Slot) {
        self.slots.push(slot);
        if self.slots.len() > APPLY_OPS_MAX {
            let new = self.slots.iter().enumerate().skip(self.index.len());
            self.index.extend(new.map(|(at, slot)| (slot.key.clone(), at)));
        }
    }
}

impl Slot {
    fn is_written(&self) -> bool {
        self.is_changed || self.is_deleted
    }

    fn written_bytes(&self) -> usize {
        if self.has_new_value { self.entry.value.len() } else { 0 }
    }

    /// Returns the operation that stores `self.entry` in the shard, or deletes it there. The
    /// operation includes the value only if the value has changed.
    fn write(&self) -> Op<&[u8]> {
        let ttl = match self.entry.left_ms {
            0 => return Op::Delete,
            _ if !self.has_new_ttl => Ttl::Keep,
            NO_EXPIRY => Ttl::None,
            left_ms => Ttl::Ms(left_ms.min(APPLY_TTL_MS_MAX)),
        };
        match ttl {
            Ttl::Ms(left_ms) if !self.has_new_value => {
                Op::Expire(left_ms, wire::cache::ops::TtlWhen::ALWAYS)
            }
            _ => Op::Put(&self.entry.value, ttl, When::Always),
        }
    }
}
