//! The read path, which is the same for all services: wait for the *read barrier*, then answer from
//! the applied state. The barrier ensures that this replica still leads and that its state is
//! recent enough.
//!
//! A read that asks to wait for a change becomes a [watch](super::watches). A large answer to a
//! slow client is [deferred](super::base::deferred).

use super::Leader;
use super::base::deferred::Item;
use super::base::reads::{Query, Served, serve};
use crate::limits::CACHE_SCANS_TURN_MAX;
use crate::machine::{PREFETCH_MAX, Prefetched, Probe};
use crate::shard::clients::caller::Caller;
use crate::shard::clients::responder::Hint;
use crate::shard::replica::Replica;
use crate::shard::replica::reads::ReadBarrier;
use crate::shard::step::Step;
use crate::time::Time;
use alloc::boxed::Box;
use wire::Code;
use wire::auth::PrincipalId;
use wire::command::Encoded;
use wire::command::Read;

impl Leader {
    /// Delays a read until it passes its read barrier. That happens no earlier than the end of this
    /// loop iteration.
    #[inline]
    pub fn on_read(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        query: &Query<'_>,
        read: &Read<'_>,
    ) {
        let Query { caller, principal, level, encoded, deadline } = *query;
        let Some(barrier) = self.barrier_for_read(replica, step) else {
            return replica.redirect_to_leader(step, caller);
        };

        if !replica.has_level(level) {
            return replica.refuse_for_level(step, caller, level);
        }
        if principal != PrincipalId::ANONYMOUS
            && self.services.names_foreign_near_cache(&read.footprint(), principal)
        {
            return step.responder().deny_foreign(caller);
        }

        // The acknowledgements in a near cache's poll take effect at once. Only the reply waits.
        self.services.on_read(&mut self.base.with(replica), step, read, principal);
        self.base.reads.hold(caller, encoded, read, barrier, deadline);
    }

    /// Returns the barrier of a read that arrives now, or `None` if this replica no longer leads.
    /// Reads that arrive at the same time share one barrier.
    #[inline(always)]
    fn barrier_for_read(&mut self, replica: &mut Replica, step: &Step<'_>) -> Option<ReadBarrier> {
        if let Some((arrived_at, barrier)) = self.shared_barrier
            && arrived_at == step.now
        {
            return Some(barrier);
        }

        let barrier = replica.read_barrier(step)?;
        self.shared_barrier = Some((step.now, barrier));
        Some(barrier)
    }

    /// Answers the waiting reads that have passed their read barrier or reached their deadline,
    /// oldest first.
    #[inline]
    pub(super) fn serve_reads(&mut self, replica: &mut Replica, step: &mut Step<'_>) {
        if self.base.reads.is_empty() {
            return;
        }

        // The buffer for prefetched keys is reused, so it is put back at the end.
        let mut prefetched = core::mem::take(&mut replica.prefetched);

        // This predicate compares a read's barrier with the replica's progress as of now.
        let is_barrier_passed = replica.barrier_test();

        // Until a new leader has advanced the expiry clock by the time for which the shard was
        // down, the state may show expired keys. So only timed-out reads are answered meanwhile.
        let is_expiry_clock_current = !self.base.outage.is_pending();

        let mut scan_count = 0;

        // A read of an expired item joins the queue again, so visit only the reads that wait now.
        for removed_count in 0..self.base.reads.len() {
            let Some((read, _)) = self.base.reads.first() else { break };
            let is_ready = is_expiry_clock_current && is_barrier_passed(read.barrier);
            let is_timed_out = step.now >= read.deadline;
            if !is_ready && !is_timed_out {
                break;
            }

            let probe = self.prefetched_probe(replica, &mut prefetched, removed_count);

            // Scans are expensive, so those beyond the limit of one loop iteration must retry.
            scan_count += usize::from(read.is_scan);
            if read.is_scan && scan_count > CACHE_SCANS_TURN_MAX {
                step.responder().error(read.caller, Code::Busy, Hint::retry(5));
            } else {
                self.serve_first(replica, step, probe, read.caller, read.deadline);
            }
            self.base.reads.take();
        }
        replica.prefetched = prefetched;
    }

    /// Returns the hash of the oldest read's key, for its lookup. Keys are hashed, and their
    /// entries loaded into the CPU cache, in batches of `PREFETCH_MAX` reads. `removed_count` is
    /// the number of reads that have left the queue since the first batch began.
    #[inline(always)]
    fn prefetched_probe(
        &self,
        replica: &Replica,
        prefetched: &mut Prefetched,
        removed_count: usize,
    ) -> Option<Probe> {
        let position_in_batch = removed_count % PREFETCH_MAX;
        if position_in_batch == 0 {
            let keys = self.base.reads.encoded_reads().map(|encoded| encoded.read().key());
            replica.state.prefetch(keys, prefetched);
        }
        prefetched.probe(position_in_batch)
    }

    /// Answers the oldest read from the applied state. The read may instead have to wait: for a
    /// change that it watches for, for the log entry that removes an expired item that it reads, or
    /// for room for its reply. In all cases, the caller then removes it from the queue.
    fn serve_first(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        probe: Option<Probe>,
        caller: Caller,
        deadline: Time,
    ) {
        let cx = &mut self.base.with(replica);
        let served = self.services.serve_first_read(cx, step, probe, caller, deadline);
        if served != Served::Handled {
            self.postpone_first(replica, step, served, caller, deadline);
        }
    }

    /// Has the oldest read wait for whatever `served` says that it lacks. The caller then removes
    /// the read from the front of the queue.
    #[inline(never)]
    fn postpone_first(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        served: Served,
        caller: Caller,
        deadline: Time,
    ) {
        assert!(served != Served::Handled, "a read is answered once");
        let Some((_, encoded)) = self.base.reads.first() else { return };

        // The read waits for a change, so it becomes a watch.
        if served == Served::NothingToReport {
            self.watches.begin(&replica.state, step, caller, encoded, deadline);

            // If the watch is on a lock's grant, that grant may have begun to upgrade before now.
            return self.watches.track_pending_upgrade(&replica.state, &encoded.read());
        }

        // The read waits for an expiry to be applied, or for room for its reply. Both need a copy
        // of its body, which lies in the queue's buffer.
        let kind = encoded.kind;
        let body: Box<[u8]> = encoded.body.into();
        if served == Served::ExpiryPending {
            let encoded = Encoded { kind, body: &body };
            return self.await_expiry(replica, step, caller, encoded, deadline);
        }
        self.base.deferred.put(Item::Read { caller, deadline, kind, body }, &mut step.shared.conns);
    }

    /// Delays a read of an expired object until the tick entry that records the expiry has been
    /// applied.
    fn await_expiry(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        caller: Caller,
        encoded: Encoded<'_>,
        deadline: Time,
    ) {
        self.base.with(replica).propose_tick(step);
        let barrier = ReadBarrier::Applied(self.base.ticked);
        self.base.reads.hold(caller, encoded, &encoded.read(), barrier, deadline);
    }

    /// Sends deferred replies, one connection after the other, as far as this iteration's budget
    /// allows.
    #[inline]
    pub fn serve_deferred(&mut self, replica: &mut Replica, step: &mut Step<'_>) {
        for _ in 0..self.base.deferred.ready() {
            let Some((conn, mut items)) = self.base.deferred.take_ready() else { continue };
            while let Some(item) = items.front() {
                let is_sent = self.serve_item(replica, step, item);
                if !is_sent {
                    break;
                }
                items.pop_front();
            }
            if !items.is_empty() {
                self.base.deferred.put_back(conn, items, &mut step.shared.conns);
            }
        }
    }

    /// Tries to send a deferred reply. Returns false if the reply must stay deferred.
    #[inline(never)]
    fn serve_item(&mut self, replica: &mut Replica, step: &mut Step<'_>, item: &Item) -> bool {
        match *item {
            Item::Read { caller, deadline, kind, ref body } => {
                self.serve_deferred_read(replica, step, caller, Encoded { kind, body }, deadline)
            }
            Item::Messages { caller, ref wanted } => {
                let cx = &mut self.base.with(replica);
                self.services.deliver(cx, step, caller, wanted) != Served::Deferred
            }
        }
    }

    /// Evaluates a read again, from the current state. The read was deferred because there was no
    /// room for its large reply. Returns false if it must stay deferred.
    fn serve_deferred_read(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        caller: Caller,
        encoded: Encoded<'_>,
        deadline: Time,
    ) -> bool {
        // The state may have changed, so check the read again. A refusal is sent as the reply.
        let read = &encoded.read();
        let is_refused = self.services.refuse_premature_miss(replica, step, caller, read);
        if is_refused {
            return true;
        }

        let at = replica.read_at(step.now);
        let prefetched_probe = None;
        match serve(&replica.state, at, step, caller, prefetched_probe, read, deadline) {
            Served::Handled => {}
            Served::Deferred => return false,
            Served::ExpiryPending => self.await_expiry(replica, step, caller, encoded, deadline),
            // The answer that a blocked command had may be gone.
            Served::NothingToReport => {
                self.watches.begin(&replica.state, step, caller, encoded, deadline);
            }
        }
        true
    }
}
