//! Resources that clients hand to each other: deliveries that any client may ack, and locks that
//! any client may *resume*, which moves the grant to that client's session.
//!
//! In production, a restarted process is a new client that resumes the locks of its previous run.
//! Here any client may resume a lock that its holder has offered, while the holder keeps running
//! and does not notice.

use super::driver::{Client, Held, SESSION};
use crate::model::Id;
use crate::workload::calls::{Action, Claim, LOCKS};
use engine::time::Time;
use wire::detail;

/// The maximum number of lock grants that are offered at one time for other clients to resume.
const LOCKS_MAX: usize = 6;
/// One in this many grants is offered to other clients, which may then resume the lock.
const OFFERS_ONE_IN: u32 = 4;
/// One in this many attempts to resume a lock deliberately names the wrong session.
const MISNAMES_ONE_IN: u32 = 5;
/// One in this many releases of an exclusive lock is replaced by a handoff. Handoffs of other kinds
/// of grant must fail, and are tried less often.
const HANDS_OVER_ONE_IN: u32 = 4;
const HANDS_SHARED_OVER_ONE_IN: u32 = 20;

/// The deliveries and locks that simulated clients share, so that another client can ack, resume or
/// take them over.
#[derive(Default)]
pub struct Offers {
    /// Deliveries that any client may ack: queue, message id and delivery number.
    pub deliveries: Vec<(u8, u64, u32)>,
    locks: Vec<Token>,
    /// For each lock, the owner number of the session that last waited for it.
    waits: [u64; LOCKS as usize],
}

/// The details that a client needs to resume a lock.
#[derive(Clone, Copy)]
struct Token {
    session: Id,
    lock: u8,
    fence: u64,
    exclusive: bool,
    weight: u32,
}

impl Client {
    /// Randomly decides whether to put a new lock grant in `offers`, so that another client can
    /// take it over with `Action::Resume`. Returns true if the grant was offered.
    pub(crate) fn offer_lock(
        &mut self,
        offers: &mut Offers,
        lock: u8,
        fence: u64,
        claim: &Claim,
    ) -> bool {
        if self.rng.u32(..OFFERS_ONE_IN) > 0 {
            return false;
        }
        if offers.locks.len() == LOCKS_MAX {
            offers.locks.remove(0);
        }
        let (session, &Claim { exclusive, weight, .. }) = (self.core.session_id(SESSION), claim);
        offers.locks.push(Token { session, lock, fence, exclusive, weight });
        true
    }

    /// Chooses an action that resumes a lock offered by its holder. Sometimes the offer is left in
    /// place, so that a second client also tries to resume the lock.
    pub(crate) fn resume(&mut self, now: Time, offers: &mut Offers) -> Option<Action> {
        let at = self.rng.choice(0..offers.locks.len())?;
        let token = match self.rng.u32(..3) {
            0 => offers.locks[at],
            _ => offers.locks.remove(at),
        };
        let Token { session, lock, fence, exclusive, weight } = token;
        let from = match self.rng.u32(..MISNAMES_ONE_IN) {
            0 => self.memory.old_session.unwrap_or(self.core.session_id(SESSION)),
            _ => session,
        };
        let (by, lease_ms) = (self.some_transaction(now), self.zero_or(60..1_200));
        let claim = Claim { exclusive, weight, lease_ms, ..Claim::default() };
        Some(Action::Resume { lock, from, fence, by, claim })
    }

    /// Records in `offers` that the client is about to wait for a lock, so that the holder can hand
    /// the lock to this client.
    pub(crate) fn show_wait(&self, offers: &mut Offers, action: &Action) {
        if let Action::Acquire { lock, wait_ms: 1.., .. } = *action {
            offers.waits[lock as usize] = detail::owner(self.core.session_id(SESSION));
        }
    }

    /// Randomly decides to hand a held lock to its last known waiter. That session may no longer be
    /// waiting.
    pub(crate) fn hand_over(&mut self, at: usize, offers: &Offers) -> Option<Action> {
        let Held { lock, fence, exclusive, .. } = self.holding[at];
        let one_in = if exclusive { HANDS_OVER_ONE_IN } else { HANDS_SHARED_OVER_ONE_IN };
        let to = offers.waits[lock as usize];
        (to > 0 && self.rng.u32(..one_in) == 0).then_some(Action::HandOver { lock, fence, to })
    }
}
