//! Resources that clients hand to each other: deliveries that any client may ack, and locks that any client may resume.
//!
//! This models a restarted process, which is a new client that knows what its predecessor held. Here any client may learn of a
//! lock from its holder and resume it, while that holder carries on unaware.

use super::driver::{Client, Held, SESSION};
use crate::model::Id;
use crate::workload::calls::{Claim, Did, LOCKS};
use engine::time::Time;
use wire::detail;

/// Locks that wait for somebody who resumes them.
const LOCKS_MAX: usize = 6;
/// Who is granted a lock leaves it to others, one time in so many.
const LEAVES_ONE_IN: u32 = 4;
/// A lock is resumed by the wrong session, or by none, one time in so many.
const MISNAMES_ONE_IN: u32 = 5;
/// Who gives a lock back hands it over, one time in so many; what can't be handed over, too, less often.
const HANDS_OVER_ONE_IN: u32 = 4;
const HANDS_SHARED_OVER_ONE_IN: u32 = 20;

/// What was left.
#[derive(Default)]
pub struct Lent {
    /// Queue, message and delivery.
    pub deliveries: Vec<(u8, u64, u32)>,
    locks: Vec<Token>,
    /// For each lock who was the last to wait for it: the number that stands for its session.
    waits: [u64; LOCKS as usize],
}

/// What must be known to go on with a lock.
#[derive(Clone, Copy)]
struct Token {
    session: Id,
    lock: u8,
    fence: u64,
    exclusive: bool,
    weight: u32,
}

impl Client {
    /// It was granted a lock. True: others were told how to resume it.
    pub(crate) fn leave(&mut self, lent: &mut Lent, lock: u8, fence: u64, claim: &Claim) -> bool {
        if self.chance.u32(..LEAVES_ONE_IN) > 0 {
            return false;
        }
        if lent.locks.len() == LOCKS_MAX {
            lent.locks.remove(0);
        }
        let (session, &Claim { exclusive, weight, .. }) = (self.core.session_id(SESSION), claim);
        lent.locks.push(Token { session, lock, fence, exclusive, weight });
        true
    }

    /// Goes on with a lock that somebody left. Now and then somebody else does so as well.
    pub(crate) fn resume(&mut self, now: Time, lent: &mut Lent) -> Option<Did> {
        let at = self.chance.choice(0..lent.locks.len())?;
        let token = match self.chance.u32(..3) {
            0 => lent.locks[at],
            _ => lent.locks.remove(at),
        };
        let Token { session, lock, fence, exclusive, weight } = token;
        let from = match self.chance.u32(..MISNAMES_ONE_IN) {
            0 => self.memory.before.unwrap_or(self.core.session_id(SESSION)),
            _ => session,
        };
        let (by, lease_ms) = (self.some_transaction(now), self.upto(60..1_200));
        let claim = Claim { exclusive, weight, lease_ms, ..Claim::default() };
        Some(Did::Resume { lock, from, fence, by, claim })
    }

    /// It asks for something: others see that it waits for a lock.
    pub(crate) fn show_wait(&self, lent: &mut Lent, did: &Did) {
        if let Did::Acquire { lock, wait_ms: 1.., .. } = *did {
            lent.waits[lock as usize] = detail::owner(self.core.session_id(SESSION));
        }
    }

    /// Gives a lock that it holds to who waited for it last, and perhaps does so no more.
    pub(crate) fn hand_over(&mut self, at: usize, lent: &Lent) -> Option<Did> {
        let Held { lock, fence, exclusive, .. } = self.holding[at];
        let one_in = if exclusive { HANDS_OVER_ONE_IN } else { HANDS_SHARED_OVER_ONE_IN };
        let to = lent.waits[lock as usize];
        (to > 0 && self.chance.u32(..one_in) == 0).then_some(Did::HandOver { lock, fence, to })
    }
}
