//! Returns the messages in flight to their queues when a backup is restored.

use crate::machine::Turn;
use crate::machine::queues::Queues;
use crate::machine::queues::messages::MessageState;
use crate::machine::sessions::Ledger;
use crate::mutant::{self, Mutant};
use alloc::vec::Vec;

impl Queues {
    /// Makes every message in flight ready again. The restore ends these deliveries, not their consumers, so none counts as a
    /// failure: neither towards the limit of deliveries nor for the breaker.
    pub(in crate::machine) fn return_deliveries(
        &mut self,
        ledger: &mut Ledger,
        turn: &mut Turn<'_>,
    ) {
        assert!(!ledger.has_waiters(), "no message is delivered again");
        let rows = self.dossiers.iter().filter(|(_, it)| is_returned(it.state));
        let mut in_flight: Vec<_> = rows.map(|(slot, _)| self.message_at(slot)).collect();
        in_flight.sort_unstable_by_key(|message| message.handle.id);
        for mut message in in_flight {
            self.unlink(ledger, &message);
            self.come_back(ledger, &mut message, 0);
            self.advance(ledger, message.queue, turn);
        }
    }
}

/// A delivery in flight is given back before its session ends.
fn is_returned(state: MessageState) -> bool {
    matches!(state, MessageState::InFlight { .. }) && !mutant::on(Mutant::RestoreFailsDeliveries)
}
