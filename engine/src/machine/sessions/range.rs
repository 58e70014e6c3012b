//! The session registry's part in a shard split: tracking which names belong to this shard, and
//! renewing sessions after the split has paused the shard.

use super::SessionRegistry;
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::layout::Range;

impl SessionRegistry {
    /// Sets the shard's range of names. `None` means that the shard was never split, and owns all
    /// its rows.
    pub(in crate::machine) fn set_range(&mut self, range: Option<Range>, has_foreign_rows: bool) {
        self.range = range;
        self.has_foreign_rows = has_foreign_rows;
    }

    /// The shard's range of names, if it was ever split.
    pub(in crate::machine) fn range(&self) -> Option<Range> {
        self.range
    }

    /// True if a name belongs to this shard.
    #[inline]
    pub(in crate::machine) fn owns(&self, name: &[u8]) -> bool {
        self.range.is_none_or(|range| range.contains(name))
    }

    /// True if a split has given this name to another shard, so that its row will be dropped.
    /// Hashes the name only during a split.
    #[inline]
    pub(in crate::machine) fn is_foreign_row(&self, name: &[u8]) -> bool {
        self.has_foreign_rows && !self.owns(name)
    }

    /// The number that the shard's counter assigned to a session when it opened.
    pub(in crate::machine) fn session_number(&self, slot: u32) -> u64 {
        self.sessions.table[slot].number
    }

    /// Advances the clock to `time`, the end of the pause that a split caused. Also renews the live
    /// sessions, because their clients could not renew them during the pause.
    ///
    /// A session that expired before the pause stays expired, because its locks may have gone to
    /// other owners. A lease (the owner of a sessionless client's lock) is not renewed, because
    /// that would extend the lock beyond the TTL that its client asked for.
    pub(in crate::machine) fn resume_at(&mut self, time: Elapsed) {
        let rows = self.sessions.table.iter();
        let live = rows.filter(|(_, it)| it.lease.is_none() && !it.is_over(self.clock));
        let live: Vec<u32> = live.map(|(slot, _)| slot).collect();

        self.advance_clock(time);
        for slot in live {
            self.renew(slot);
        }
    }
}
