//! Applies log entries, and runs the operations that involve more than one service.
//!
//! An entry is either a client's request (`request.rs`) or internal: proposed by the leader on its own behalf. Before either,
//! due timers fire and deferred work continues (`deferred.rs`). The other files handle session lifecycles, atomic batches,
//! writes guarded by a lock, calls through a gateway, cross-shard messages and cross-shard deadlocks.

mod batch;
mod compat;
pub(super) mod cross_shard;
pub(super) mod deadlocks;
mod deferred;
mod guarded;
mod proxied;
mod request;
mod sessions;

use super::cache::adoption::Adoption;
use super::queues::schedules::Strike;
use super::{Applied, Machine, Outcome, Turn, Wake, read_roll};
use crate::entry::kind;
use crate::ids::SessionId;
use crate::level::{Kinds, Level};
use crate::limits::{STEPS_PER_CALL_MAX, STEPS_PER_ENTRY_MAX, STEPS_PER_TICK_MAX};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::bytes::Reader;
use wire::{Kind, Request};

impl Machine {
    /// Applies the next entry of the shard's log. Each call whose wait it ends is appended to `wakes`,
    /// in an order that is the same on every replica.
    pub fn apply(
        &mut self,
        time: Elapsed,
        kind: Kind,
        payload: &[u8],
        wakes: &mut Vec<Wake>,
    ) -> Applied {
        if self.is_paused() {
            return self.apply_paused(time, kind, payload);
        }
        let now = self.ledger.advance_clock(time);
        let turn = &mut Turn { now, steps: u32::MAX, taken: 0, wakes };
        self.begin_entry(kind, turn);
        self.end_entry(kind, payload, turn)
    }

    /// Fires due timers and continues deferred work, before the entry itself is applied.
    #[inline(always)]
    pub(super) fn begin_entry(&mut self, kind: Kind, turn: &mut Turn<'_>) {
        if self.ledger.level() < Level::BOUNDED {
            return self.fire_timers_at_once(turn);
        }
        let tick = kind == kind::TICK;
        self.go_on(if tick { STEPS_PER_TICK_MAX } else { STEPS_PER_ENTRY_MAX }, turn);
    }

    /// Applies the entry itself, and breaks any deadlock cycle that it closed.
    #[inline(always)]
    pub(super) fn end_entry(&mut self, kind: Kind, payload: &[u8], turn: &mut Turn<'_>) -> Applied {
        if self.ledger.level() >= Level::BOUNDED {
            turn.steps = STEPS_PER_CALL_MAX;
        }
        let applied = self.apply_in(kind, payload, turn);
        self.locks.break_circles(&mut self.ledger, turn);
        self.ledger.remove_unused_leases();
        #[cfg(test)]
        {
            self.most_steps = self.most_steps.max(turn.taken);
        }
        applied
    }

    fn apply_in(&mut self, kind: Kind, payload: &[u8], turn: &mut Turn<'_>) -> Applied {
        match kind {
            kind::NOOP | kind::TICK | kind::MEMBERS => Applied::Nothing,
            kind::LEVEL => {
                let before = self.ledger.level();
                self.ledger.raise_level(Level::decode(payload).unwrap_or_default());
                if before < Level::WATCHED && self.ledger.level() >= Level::WATCHED {
                    self.cache.begin_changes(&self.ledger);
                }
                Applied::Nothing
            }
            kind::RENEW => {
                for id in payload.as_chunks::<16>().0 {
                    self.renew(SessionId(*id), turn);
                }
                Applied::Nothing
            }
            _ => match &Request::view(kind, payload) {
                Ok(request) => self.request(request, turn),
                Err(code) => self
                    .apply_internal(kind, payload, turn)
                    .unwrap_or(Applied::Done(Outcome::refused(*code))),
            },
        }
    }

    /// Applies an entry that a leader proposed on its own behalf. Returns `None` if there is no such kind at the shard's level.
    #[inline(never)]
    fn apply_internal(
        &mut self,
        kind: Kind,
        payload: &[u8],
        turn: &mut Turn<'_>,
    ) -> Option<Applied> {
        if self.ledger.level() < Kinds::REAL.since(kind)? {
            return None;
        }
        match kind {
            kind::MAIL => self.take_mail(payload, turn),
            kind::MAIL_TAKEN => self.forget_mail(payload),
            kind::COPIES => {
                if let Some((until, agents)) = read_roll(payload) {
                    self.ledger.allow_copies(until, agents);
                }
            }
            kind::EVICT => {
                if let Some((_, victims)) = payload.split_first_chunk::<8>() {
                    self.cache.evict_chosen(&mut self.ledger, victims);
                }
            }
            kind::OUTAGE => self.count_outage(payload, turn),
            kind::ADOPT => {
                if let Some(adoption) = payload.get(8..).and_then(Adoption::decode) {
                    self.cache.adopt(&adoption);
                }
            }
            kind::STATE_CHECK | kind::SPLIT_TAKE | kind::SPLIT_RESUME => {}
            kind::SHARD_RANGE => self.learn_range(payload),
            kind::SHARD_SETTINGS => self.take_settings(payload),
            kind::SPLIT => self.freeze(payload),
            kind::SPLIT_DROP | kind::SPLIT_END => self.apply_sweeping(kind, payload),
            kind::QUEUE_ROOM => self.queues.set_room(payload),
            kind::STRIKE => {
                if let Some(strike) = Strike::decode(payload) {
                    self.queues.strike(&mut self.ledger, strike, turn);
                }
            }
            kind::PAGE_LOST => self.queues.lose(&mut self.ledger, payload, turn),
            kind::TOPICS => self.tend_topics(payload, turn),
            kind::DEADLOCK => self.end_deadlock(payload, turn),
            #[cfg(any(test, feature = "simulator"))]
            kind::MAIL_WRITE => return Some(Applied::Done(self.write_mail(payload))),
            _ => return None,
        }
        Some(Applied::Nothing)
    }

    /// Moves the expiry clock on, and ends what has expired by it.
    #[cold]
    fn count_outage(&mut self, payload: &[u8], turn: &mut Turn<'_>) {
        self.ledger.count_outage(Elapsed(Reader::new(payload).u64().unwrap_or(0)));
        self.go_on(STEPS_PER_TICK_MAX, turn);
    }
}
