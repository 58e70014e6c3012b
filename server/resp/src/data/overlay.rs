//! Optimistic transactions, for Redis commands that must read before they write, such as `GETSET` and scripts. They run
//! on a local copy of entries fetched from a shard (the overlay), and their changes are committed afterwards.
//!
//! The commit checks that every key that was used still has its fetched version, or is still absent. It therefore
//! succeeds only if the transactions would have given the same replies at the moment of the commit.
//!
//! For an absent key under `WATCH`, the check is stricter: the key must not have existed at any time since the fetch.

use bytes::Bytes;
use wire::cache::ops::{Entry, NO_EXPIRY, Op, Outcome, Ttl, When};
use wire::limits::APPLY_TTL_MS_MAX;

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
    pub(super) fn exists(&self) -> bool {
        self.left_ms > 0
    }

    pub(super) fn into_value(self) -> Option<Bytes> {
        self.exists().then_some(self.value)
    }
}

/// A private copy of the fetched entries, which transactions read and modify before their changes are committed.
#[derive(Clone, Default, Debug)]
pub struct Overlay(Vec<Slot>);

#[derive(Clone, Debug)]
struct Slot {
    key: Bytes,
    entry: Stored,
    is_used: bool,
    is_watched: bool,
    is_changed: bool,
    has_new_value: bool,
    has_new_ttl: bool,
}

impl FromIterator<(Bytes, Stored)> for Overlay {
    /// Builds an overlay from fetched entries, whose keys must be distinct.
    fn from_iter<I: IntoIterator<Item = (Bytes, Stored)>>(entries: I) -> Overlay {
        let slot = |(key, entry)| {
            let (is_used, is_watched, is_changed, has_new_value, has_new_ttl) = Default::default();
            Slot { key, entry, is_used, is_watched, is_changed, has_new_value, has_new_ttl }
        };
        Overlay(entries.into_iter().map(slot).collect())
    }
}

impl Overlay {
    /// Checks a key for `WATCH`, and marks it as watched for the commit. Returns true if the fetched entry has
    /// `version`, and no earlier transaction on this overlay has changed the entry.
    pub fn is_unchanged(&mut self, key: &[u8], version: u64) -> bool {
        let slot = self.slot(key);
        slot.is_watched = true;
        slot.entry.version == version && !slot.is_changed
    }

    /// Returns the operations that commit the changes atomically, or an empty list if nothing has changed.
    ///
    /// `mark` is the point in the shard's history at which the entries were fetched, as given in the shard's reply. If
    /// a watched key was absent, the commit checks that the key has not existed since `mark`.
    pub fn commit(&self, mark: u64) -> Vec<(&Bytes, Op<&[u8]>)> {
        if !self.0.iter().any(|slot| slot.is_changed) {
            return Vec::new();
        }
        let used = self.0.iter().filter(|slot| slot.is_used);
        let checks = used.map(|slot| match slot.entry.version {
            0 if slot.is_watched => (&slot.key, Op::AbsentSince(mark)),
            version => (&slot.key, Op::Check(version)),
        });
        let changed = self.0.iter().filter(|slot| slot.is_changed);
        checks.chain(changed.map(|slot| (&slot.key, slot.write()))).collect()
    }

    pub(super) fn get(&mut self, key: &[u8]) -> Stored {
        self.slot(key).entry.clone()
    }

    pub(super) fn put(&mut self, key: &[u8], value: Bytes, ttl: Ttl) {
        assert_eq!(
            self.apply(key, Op::Put(value, ttl, When::Always)),
            Ok(1),
            "it has no condition"
        );
    }

    pub(super) fn apply(&mut self, key: &[u8], op: Op<Bytes>) -> Outcome {
        let slot = self.slot(key);
        let mut entry = Entry::stored(slot.entry.value.len(), slot.entry.left_ms);
        let outcome = entry.apply(&slot.entry.value, op.as_ref());
        if entry.kept < slot.entry.value.len() || !entry.tail.is_empty() || !slot.entry.exists() {
            slot.has_new_value |= entry.is_changed;
            slot.entry.value = [&slot.entry.value[..entry.kept], &entry.tail].concat().into();
        }
        slot.entry.left_ms = entry.left_ms;
        slot.is_changed |= entry.is_changed;
        slot.has_new_ttl |= entry.has_new_ttl;
        outcome
    }

    fn slot(&mut self, key: &[u8]) -> &mut Slot {
        let slot = self.0.iter_mut().find(|slot| slot.key == key).expect("every key was fetched");
        slot.is_used = true;
        slot
    }
}

impl Slot {
    /// Returns the operation that stores `self.entry` in the shard, or deletes it there. The operation includes the
    /// value only if the value has changed.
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
