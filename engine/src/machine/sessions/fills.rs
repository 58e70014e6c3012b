//! An index of the running fills by key, through which a cache write finds the grants that it ends.
//!
//! A fill is a grant that follows the convention of [`wire::cache::fill`]. The index is derived
//! from the grants, so snapshots omit it.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::cache::fill;

/// The running fills of one shard.
#[derive(Default)]
pub(in crate::machine) struct Fills {
    /// Maps a key's stem to the slots of its fillers' grants. Principals with different prefixes
    /// use different locks.
    running: BTreeMap<Box<[u8]>, Vec<u32>>,
    /// The slots of the grants whose key the current command has written.
    overtaken: Vec<u32>,
}

impl Fills {
    /// Records that the grant in `slot` fills the keys with this stem.
    pub(in crate::machine) fn add(&mut self, stem: &[u8], slot: u32) {
        self.running.entry(stem.into()).or_default().push(slot);
    }

    /// Forgets the grant in `slot`, if it was recorded.
    pub(in crate::machine) fn remove(&mut self, stem: &[u8], slot: u32) {
        let Some(slots) = self.running.get_mut(stem) else { return };

        slots.retain(|other| *other != slot);
        if slots.is_empty() {
            self.running.remove(stem);
        }
    }

    /// True if a write of this key would end a fill.
    pub(in crate::machine) fn is_running(&self, key: &[u8]) -> bool {
        !self.running.is_empty() && self.running.contains_key(fill::stem(key))
    }

    /// Notes that a client has written or deleted a key, which need not exist.
    #[inline]
    pub(in crate::machine) fn note_write(&mut self, key: &[u8]) {
        if !self.running.is_empty() {
            self.overtake(key);
        }
    }

    #[inline(never)]
    fn overtake(&mut self, key: &[u8]) {
        self.overtaken.extend(self.running.get(fill::stem(key)).into_iter().flatten());
    }

    /// The slots of the grants whose key the current command has written. A slot may occur several
    /// times.
    #[inline]
    pub(in crate::machine) fn overtaken(&mut self) -> &mut Vec<u32> {
        &mut self.overtaken
    }
}
