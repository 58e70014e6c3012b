//! Bounds the receipts that a session remembers for its queue receive calls. A receipt identifies
//! one delivery of a message, and is remembered so that a retried call can be answered.
//!
//! A session forgets its calls in order. While one receive is waiting, the session therefore keeps
//! the outcomes of up to 16,384 later calls, each with up to 256 receipts. A retried receive is
//! answered only with the deliveries that are still in flight. So once all deliveries of a receive
//! have ended, its receipts can be dropped without changing any answer.

use super::SessionRegistry;
use super::window::CallState;
use crate::machine::Outcome;
use wire::queues::Receipt;

/// The age at which `forget_ended_deliveries` first tries to free the receipts of a receive call.
/// Age is counted in calls, back from the newest in the session's window. Later attempts are at
/// twice this age, four times, and so on.
const FIRST_CHECK_AGE: usize = 256;

impl SessionRegistry {
    /// Frees the receipts of a few older receives whose deliveries have all ended. Called for each
    /// new receive.
    #[inline]
    pub(in crate::machine) fn forget_ended_deliveries(
        &mut self,
        session: u32,
        is_in_flight: impl Fn(Receipt) -> bool,
    ) {
        let Some(window) = &mut self.sessions.table.row_mut(session).separate else { return };

        let mut age = FIRST_CHECK_AGE;
        while let Some(at) = window.calls.len().checked_sub(age) {
            let (_, call_state) = &mut window.calls[at];
            if let CallState::Outcome(Outcome::Deliveries(rows)) = call_state
                && rows.is_listed()
                && !rows.iter().any(&is_in_flight)
            {
                *rows = [][..].into();
            }

            age *= 2;
        }
    }
}
