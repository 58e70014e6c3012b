//! Extends the sessions after a pause of the shard.

use super::SessionRegistry;
use crate::time::Duration;
use alloc::vec::Vec;

impl SessionRegistry {
    /// Moves the deadline of every live session and lease by `paused`.
    pub(in crate::machine) fn extend_sessions(&mut self, paused: Duration) {
        let rows = self.sessions.table.iter();
        let live = rows.filter(|(_, it)| !it.is_over(self.clock));
        let live: Vec<_> = live.map(|(slot, it)| (slot, it.deadline)).collect();
        for (slot, deadline) in live {
            self.set_deadline(slot, deadline + paused);
        }
    }

    /// The ids of the messages whose visibility timeouts have yet to end.
    pub(in crate::machine) fn deliveries(&self) -> impl Iterator<Item = u64> {
        let timers = self.timers.messages.iter();
        timers.filter(|(deadline, _)| *deadline > self.clock).map(|(_, id)| id)
    }
}
