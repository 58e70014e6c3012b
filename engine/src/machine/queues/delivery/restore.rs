//! Returns the messages in flight to their queues when a backup is restored.

use crate::machine::ApplyContext;
use crate::machine::queues::Queues;
use crate::machine::queues::messages::MessageState;
use crate::machine::sessions::SessionRegistry;
use alloc::vec::Vec;

impl Queues {
    /// Makes every message in flight ready again after a restore. The consumers are not at fault,
    /// so no delivery counts as a failure, either for the delivery limit or for the circuit
    /// breaker.
    pub(in crate::machine) fn return_deliveries(
        &mut self,
        registry: &mut SessionRegistry,
        context: &mut ApplyContext<'_>,
    ) {
        assert!(!registry.has_waiters(), "no message is delivered again");

        let rows = self
            .message_rows
            .iter()
            .filter(|(_, it)| matches!(it.state, MessageState::InFlight { .. }));
        let mut in_flight: Vec<_> = rows.map(|(slot, _)| self.message_at(slot)).collect();
        in_flight.sort_unstable_by_key(|message| message.handle.id);

        for mut message in in_flight {
            self.unlink(registry, &message);
            self.requeue(registry, &mut message, 0);
            self.serve_and_prune(registry, message.queue, context);
        }
    }
}
