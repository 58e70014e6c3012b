//! Applies log entries, and runs the operations that involve more than one service.
//!
//! An entry has clients' requests (`calls.rs`, `request.rs`), or is internal: proposed by the
//! leader on its own behalf. Before either, due timers fire and deferred work continues
//! (`deferred.rs`). The other files handle session lifecycles, atomic batches, writes guarded by a
//! lock, calls through a gateway, cross-shard messages and cross-shard deadlocks.

mod batch;
pub(super) mod calls;
mod compat;
pub(super) mod cross_shard;
pub(super) mod deadlocks;
mod deferred;
mod guarded;
mod proxied;
mod request;
mod sessions;

use super::cache::adoption::Adoption;
use super::queues::schedules::ScheduleTick;
use super::snapshot::backup::{TOKENS_BEGUN_MAX, TOKENS_SKIPPED};
use super::{Applied, ApplyContext, Machine, Outcome, Wake, decode_lease_holders};
use crate::budget::node::Shortage;
use crate::entry::kind;
use crate::ids::SessionId;
use crate::level::{Kinds, Level};
use crate::limits::{STEPS_PER_CALL_MAX, STEPS_PER_ENTRY_MAX, STEPS_PER_TICK_MAX};
use crate::time::{Duration, Elapsed};
use alloc::vec::Vec;
use wire::Kind;
use wire::bytes::Reader;
use wire::command::Command;

/// The size of the leader's applied index, with which `EVICT` and `ADOPT` entries begin. The state
/// machine does not use it.
const APPLIED_INDEX_BYTES: usize = 8;

impl Machine {
    /// Applies the next entry of the shard's log. Each waiting call that the entry completes is
    /// appended to `wakes`, in an order that is the same on every replica.
    pub fn apply(
        &mut self,
        time: Elapsed,
        kind: Kind,
        payload: &[u8],
        wakes: &mut Vec<Wake>,
    ) -> Applied {
        // A run packs several calls into one entry, and applies each like an entry of its own.
        if kind == kind::RUN {
            self.apply_run(time, payload, wakes);
            return Applied::Nothing;
        }

        // A leader's no-op can extend sessions, so it takes effect before any timer fires.
        if kind == kind::NOOP {
            self.apply_noop(payload);
        }

        // While a split pauses the shard, no timer fires and no request is applied.
        if self.is_paused() {
            return self.apply_paused(time, kind, payload);
        }

        let now = self.registry.advance_clock(time);
        let context = &mut ApplyContext::unlimited(now, wakes);
        self.do_work_due_before(kind, context);
        self.apply_own_command(kind, payload, context)
    }

    /// Applies the payload of a [`kind::NOOP`], which comes before any timer fires.
    #[cold]
    pub(super) fn apply_noop(&mut self, payload: &[u8]) {
        let mut fields = Reader::new(payload);
        let lost_terms = fields.u64().unwrap_or(0);
        let paused = Duration::from_nanos(fields.u64().unwrap_or(0));

        if self.rules().skipped_numbers {
            self.skip_lost_numbers(lost_terms);
        }
        // A shard that is frozen for a split must not change. It renews its sessions when it
        // resumes.
        if self.rules().pauses && !paused.is_zero() && !self.is_paused() {
            self.registry.extend_sessions(paused);
            self.queues.extend_deliveries(&mut self.registry, paused);
        }
    }

    /// Moves the counter past the fences, versions and ids that lost entries may have issued. This
    /// also applies during a split's pause, whose end may be among those entries.
    fn skip_lost_numbers(&mut self, terms: u64) {
        let issued = self.registry.issued();
        let above = issued.saturating_add(terms.saturating_mul(TOKENS_SKIPPED));
        self.registry.skip_to(above.min(TOKENS_BEGUN_MAX).max(issued));
    }

    /// Fires due timers and continues deferred work, before the entry itself is applied.
    #[inline(always)]
    pub(super) fn do_work_due_before(&mut self, kind: Kind, context: &mut ApplyContext<'_>) {
        if !self.registry.rules().bounded_work {
            return self.fire_timers_at_once(context);
        }
        let tick = kind == kind::TICK;
        self.run_due_work(if tick { STEPS_PER_TICK_MAX } else { STEPS_PER_ENTRY_MAX }, context);
    }

    /// Applies the entry's own command, after `do_work_due_before`.
    #[inline(always)]
    pub(super) fn apply_own_command(
        &mut self,
        kind: Kind,
        payload: &[u8],
        context: &mut ApplyContext<'_>,
    ) -> Applied {
        self.run_command(context, |machine, context| machine.dispatch_entry(kind, payload, context))
    }

    /// Runs a command within its work budget, cancels the fills that it overtook, and breaks any
    /// deadlock cycle that it created.
    #[inline(always)]
    fn run_command(
        &mut self,
        context: &mut ApplyContext<'_>,
        command: impl FnOnce(&mut Machine, &mut ApplyContext<'_>) -> Applied,
    ) -> Applied {
        if self.registry.rules().bounded_work {
            context.steps = STEPS_PER_CALL_MAX;
        }
        let applied = command(self, context);

        self.locks.cancel_fills(&mut self.registry, context);
        self.locks.break_cycles(&mut self.registry, context);
        self.registry.remove_unused_leases();
        #[cfg(test)]
        {
            self.most_steps = self.most_steps.max(context.steps_taken);
        }
        applied
    }

    /// Applies an entry's own command, according to the entry's kind.
    fn dispatch_entry(
        &mut self,
        kind: Kind,
        payload: &[u8],
        context: &mut ApplyContext<'_>,
    ) -> Applied {
        match kind {
            kind::MEMBERS => Applied::Nothing,
            // The last leader may have been deposed between two `AT_SHARE` entries.
            kind::NOOP => {
                self.set_at_share(&[]);
                Applied::Nothing
            }
            kind::TICK => {
                self.cache.advance_holds(&mut self.registry);
                Applied::Nothing
            }
            kind::LEVEL => {
                self.apply_level(payload);
                Applied::Nothing
            }
            kind::RENEW => {
                let (session_ids, _) = payload.as_chunks();
                for id in session_ids {
                    self.renew(SessionId(*id), context);
                }
                Applied::Nothing
            }
            // Any other entry is a client's request or, failing that, an internal entry. If it is
            // neither, it is refused with the reason why it is no valid request.
            _ => match &Command::view(kind, payload) {
                Ok(command) => self.request(command, None, context),
                Err(code) => self
                    .apply_internal(kind, payload, context)
                    .unwrap_or(Applied::Done(Outcome::refused(*code))),
            },
        }
    }

    /// Applies a [`kind::LEVEL`] entry, which raises the shard's feature level.
    fn apply_level(&mut self, payload: &[u8]) {
        let had_watches = self.registry.rules().cache_watches;
        self.registry.raise_level(Level::decode(payload).unwrap_or_default());

        // The cache's change log begins at the level that introduces watches.
        if !had_watches && self.registry.rules().cache_watches {
            self.cache.begin_changes(&self.registry);
        }
        self.place_databases();
    }

    /// Applies an entry that a leader proposed on its own behalf. Returns `None` if the entry's
    /// kind is unknown at the shard's feature level.
    #[inline(never)]
    fn apply_internal(
        &mut self,
        kind: Kind,
        payload: &[u8],
        context: &mut ApplyContext<'_>,
    ) -> Option<Applied> {
        let introduced_at = Kinds::REAL.since(kind)?;
        if self.registry.level() < introduced_at {
            return None;
        }

        match kind {
            kind::OUTBOX_DELIVER => self.accept_messages(payload, context),
            kind::OUTBOX_ACK => self.remove_acknowledged(payload),
            kind::NEAR_CACHE_LEASE => {
                if let Some((until, near_caches)) = decode_lease_holders(payload) {
                    self.registry.extend_near_cache_lease(until, near_caches);
                }
            }
            kind::EVICT => {
                if let Some(victims) = skip_applied_index(payload) {
                    self.cache.evict_chosen(&mut self.registry, victims);
                }
            }
            kind::OUTAGE => self.count_outage(payload, context),
            kind::ADOPT => {
                if let Some(adoption) = skip_applied_index(payload).and_then(Adoption::decode) {
                    self.cache.adopt(&adoption);
                }
            }
            // These change nothing here. The replica runs a state check itself, and the two split
            // steps affect only a paused shard.
            kind::STATE_CHECK | kind::SPLIT_TAKE | kind::SPLIT_RESUME => {}
            kind::SHARD_RANGE => self.learn_range(payload),
            kind::SHARD_SETTINGS => self.apply_shard_settings(payload),
            kind::SPLIT => self.freeze(payload),
            kind::SPLIT_DROP | kind::SPLIT_END => self.apply_sweeping(kind, payload),
            kind::QUEUE_ROOM => self.apply_queue_room(payload),
            kind::BUDGET => self.apply_budget_grant(payload),
            kind::SHORTAGE => {
                let shortage = Reader::new(payload).u8().map_or(Shortage::NONE, Shortage);
                self.set_shortage(shortage);
            }
            kind::AT_SHARE => self.set_at_share(payload),
            kind::SCHEDULE_FIRE => {
                if let Some(tick) = ScheduleTick::decode(payload) {
                    self.queues.fire_schedule(&mut self.registry, tick, context);
                }
            }
            kind::PAGE_LOST => self.queues.lose(&mut self.registry, payload, context),
            kind::BACKFILL => self.queues.apply_backfill(&mut self.registry, payload, context),
            kind::GIVE_WAY => self.queues.apply_give_way(&mut self.registry, payload, context),
            kind::TOPICS => self.send_topic_messages(payload, context),
            kind::DEADLOCK => self.end_deadlock(payload, context),
            #[cfg(any(test, feature = "simulator"))]
            kind::OUTBOX_SEND => return Some(Applied::Done(self.write_outbox(payload))),
            _ => return None,
        }
        Some(Applied::Nothing)
    }

    /// Advances the expiry clock past an outage, and expires whatever is then due.
    #[cold]
    fn count_outage(&mut self, payload: &[u8], context: &mut ApplyContext<'_>) {
        let before = self.registry.downtime();
        self.registry.count_outage(Elapsed(Reader::new(payload).u64().unwrap_or(0)));
        if self.rules().holds_count_outages {
            let outage = self.registry.downtime() - before;
            self.locks.shorten_holds(&mut self.registry, outage);
        }
        self.run_due_work(STEPS_PER_TICK_MAX, context);
    }
}

/// The payload of an `EVICT` or `ADOPT` entry without the leader's applied index, or `None` if it
/// is truncated.
fn skip_applied_index(payload: &[u8]) -> Option<&[u8]> {
    payload.get(APPLIED_INDEX_BYTES..)
}
