//! Bounds the receipts that a session remembers for its receive calls.
//!
//! One waiting receive keeps up to 16,384 later outcomes in the window, each with up to 256 receipts. A repeated receive is answered
//! only with the deliveries that are still in flight. Once none is, the receipts can be dropped without changing any answer.

use super::Ledger;
use super::window::Remembered;
use crate::machine::Outcome;
use wire::queues::Receipt;

/// How many calls follow an outcome before it is first looked at. It is looked at again whenever that number has doubled.
const FIRST_LOOK: usize = 256;

impl Ledger {
    /// A session makes another receive: frees the receipts of a few older ones whose deliveries have all ended.
    #[inline]
    pub(in crate::machine) fn forget_ended_deliveries(
        &mut self,
        session: u32,
        is_in_flight: impl Fn(Receipt) -> bool,
    ) {
        let Some(window) = &mut self.sessions.table.row_mut(session).apart else { return };
        let mut age = FIRST_LOOK;
        while let Some(at) = window.calls.len().checked_sub(age) {
            if let Remembered::Outcome(Outcome::Deliveries(rows)) = &mut window.calls[at].1
                && rows.is_listed()
                && !rows.iter().any(&is_in_flight)
            {
                *rows = [][..].into();
            }
            age *= 2;
        }
    }
}
