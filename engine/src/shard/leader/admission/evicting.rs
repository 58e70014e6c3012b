//! Delays the eviction of keys until their shard has borrowed the room that others do not use.
//!
//! A write of such keys is admitted at once, because a pool may exceed its limit a little. Each
//! statement lists the limits that are [`Spent`]. At those, keys are evicted without a question, so
//! a full cache costs no messages. At any other limit, the leader reports its use and waits for a
//! grant. If none comes in time, all limits count as spent until the next statement.

use super::Admission;
use super::requests::WAIT_MAX;
use crate::budget::accounts::Spent;
use crate::machine::Phase;
use crate::shard::leader::base::Context;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use alloc::vec::Vec;

/// The longest wait for a loan while no write is delayed by it. It outlasts the time after which
/// the ledger plans without a silent shard.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(5);
/// The pause between two rounds of eviction after which the second begins a new wait.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The leader's state for borrowing before it evicts.
#[derive(Default)]
pub(super) struct Evicting {
    /// The spent limits of the last statement.
    spent: Spent,
    /// True from the end of a wait that brought no loan until the next statement.
    has_given_up: bool,
    wait: Option<Wait>,
}

/// A wait for one loan.
#[derive(Clone, Copy)]
struct Wait {
    began_at: Time,
    last_round_at: Time,
    /// The shard's room for keys in the last round.
    room: u64,
}

impl Evicting {
    pub fn on_statement(&mut self, spent: Spent) {
        self.spent = spent;
        self.has_given_up = false;
    }
}

impl Admission {
    /// Asks for the room that the cache's pools lack, before a round of eviction. Returns the pools
    /// that the round must spare. `delays_writes` is true if writes wait for that room.
    pub fn borrow_for_keys(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        delays_writes: bool,
    ) -> Vec<usize> {
        let machine = cx.replica.state.machine();
        let last_wait = self.evicting.wait.take();
        let has_lenders = step.shared.layout.count() > 1 && machine.phase() == Phase::Serving;
        if !machine.rules().totals || !has_lenders || self.evicting.has_given_up {
            return Vec::new();
        }

        let pools = machine.pools_that_may_borrow(&self.evicting.spent);
        if pools.is_empty() {
            return pools;
        }

        // A loan that was too small begins the wait for the next one.
        let room = machine.room_for_keys();
        let continued =
            last_wait.filter(|it| room <= it.room && step.now < it.last_round_at + PAUSE_MAX);
        let began_at = continued.map_or(step.now, |it| it.began_at);
        let wait_max = if delays_writes { WAIT_MAX } else { IDLE_WAIT_MAX };
        if step.now >= began_at + wait_max {
            self.evicting.has_given_up = true;
            return Vec::new();
        }

        self.evicting.wait = Some(Wait { began_at, last_round_at: step.now, room });
        if continued.is_none() || self.requests.is_repeat_due(step.now) {
            self.report(cx, step);
        }
        pools
    }
}
