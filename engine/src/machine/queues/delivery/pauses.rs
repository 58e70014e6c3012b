//! Extends the deliveries after a pause of the shard.

use crate::machine::queues::Queues;
use crate::machine::queues::messages::MessageState;
use crate::machine::sessions::SessionRegistry;
use crate::time::Duration;
use alloc::vec::Vec;

impl Queues {
    /// Moves the end of every visibility timeout by `paused`.
    pub(in crate::machine) fn extend_deliveries(
        &mut self,
        registry: &mut SessionRegistry,
        paused: Duration,
    ) {
        let ids: Vec<u64> = registry.deliveries().collect();
        for id in ids {
            let slot = self.message_rows.find(&id).expect("a message in flight has a row");
            let mut message = self.message_at(slot);

            self.unlink(registry, &message);
            let state = &mut self.message_row(&mut message).state;
            if let MessageState::InFlight { deadline, .. } = state {
                *deadline = *deadline + paused;
            }
            self.link(registry, &message);
        }
    }
}
