//! The state that a replica has only while it leads, and the request paths that use it.
//!
//! A [`Leader`] is created when Raft elects the replica, and consumed when the replica stops
//! leading. So nothing in it can leak into another term, and no code here has to check the role.
//!
//! [`writes`] and [`reads`] are the generic request paths. They reach locks, queues and the cache
//! only through [`services`]. [`base`] has what all services share.
//!
//! # Invariants
//!
//! - A caller is answered at most once, by the leader that accepted its request, and only from an
//!   applied entry or a confirmed read.
//! - A leader that is deposed answers every caller that still waits.

mod admission;
pub(super) mod base;
mod cache;
mod lingering;
mod locks;
pub(super) mod outbox;
mod pressure;
mod principals;
mod queues;
mod reads;
mod runs;
mod scripts;
mod services;
mod shares;
pub(super) mod watches;
mod writes;

use super::clients::responder::Hint;
use super::replica::Replica;
use super::replica::reads::ReadBarrier;
use super::replica::status::Counters;
use super::step::Step;
use crate::machine::Completion;
use crate::time::Time;
use admission::Admission;
use alloc::vec::Vec;
use base::Base;
use base::stage::Awaited;
use outbox::Outbox;
use principals::Principals;
use runs::Run;
use scripts::Scripts;
use services::Services;
use shares::Shares;
use watches::Watches;

/// The state that a replica keeps only while it leads, for a single term.
pub(super) struct Leader {
    pub base: Base,
    pub outbox: Outbox,
    pub watches: Watches,
    pub services: Services,
    pub admission: Admission,
    principals: Principals,
    shares: Shares,
    scripts: Scripts,
    run: Run,
    /// The time at which the [`lingering`] acquires are proposed, or `Time::MAX` if there are none.
    lingering_ends_at: Time,
    /// The barrier of the reads that arrived at this time, since the last flush. Only a flush can
    /// acknowledge a write, send a heartbeat or give up the lease, so they can share it.
    shared_barrier: Option<(Time, ReadBarrier)>,
    /// Scratch space for the results of calls that are applied together.
    results: Vec<Completion>,
}

impl Leader {
    /// Creates the state of a newly elected leader. `counters` carries over the counters from this
    /// replica's earlier terms.
    pub fn new(replica: &mut Replica, step: &mut Step<'_>, counters: Counters) -> Leader {
        let mut base = Base::new(replica, step.now);
        base.with(replica).begin_outage(step);

        Leader {
            base,
            outbox: Outbox::default(),
            watches: Watches::new(replica.machine_config.secret),
            services: Services::new(replica, step.now, counters),
            admission: Admission::new(),
            principals: Principals::new(replica),
            shares: Shares::default(),
            scripts: Scripts::new(replica.machine_config.secret),
            run: Run::NONE,
            lingering_ends_at: Time::MAX,
            shared_barrier: None,
            results: Vec::new(),
        }
    }

    /// Ends the leadership and answers all waiting callers. Returns the counters, which carry over
    /// to this replica's next term as leader.
    pub fn depose(self, replica: &Replica, step: &mut Step<'_>) -> Counters {
        assert!(replica.raft.term() >= self.base.term, "terms never fall");
        let hint = Hint::retry(20);
        self.base.depose(replica, step, hint);
        self.watches.depose(step, hint);
        self.scripts.depose(replica, step, hint);
        self.services.depose(step, hint)
    }

    /// Proposes the staged writes that no longer have to wait, and the internal entries that are
    /// due. Called before the loop iteration's proposals are flushed as one batch.
    #[inline]
    pub fn before_flush(&mut self, replica: &mut Replica, step: &mut Step<'_>) {
        // Reads share a read barrier only until the next flush.
        self.shared_barrier = None;

        // Propose the writes that waited for near caches to drop their keys.
        while let Some(awaited) = self.services.next_released(step.now) {
            self.propose_staged(replica, step, awaited);
        }

        // Decide on the writes that waited for room, if that wait is over.
        if self.admission.wake_at <= step.now {
            let is_released = self.admission.on_timer(&mut self.base.with(replica), step);
            if is_released {
                self.propose_staged(replica, step, Awaited::Loan);
                self.admission.on_wait_ended(&mut self.base.with(replica), step);
            }
        }

        if self.lingering_ends_at <= step.now {
            self.end_lingering(replica, step);
        }

        // Refuse the staged writes that have timed out, and propose those that waited for a
        // leadership transfer that has failed.
        self.maintain_stage(replica, step);

        if self.scripts.is_active() {
            self.advance_scripts(replica, step);
        }

        // Propose the leader's own entries, such as an outage, session renewals or a tick.
        self.base.with(replica).advance_outage(step);
        self.base.with(replica).propose_due_entries(step);

        // Propose cache evictions, and then the writes that waited for the space that they free.
        let released =
            self.services.before_flush(&mut self.base.with(replica), step, &mut self.admission);
        if let Some(awaited) = released {
            self.propose_staged(replica, step, awaited);
        }

        self.base.with(replica).balance_leadership(step);
    }

    /// Notes that a batch of entries was applied.
    #[inline]
    pub fn on_batch_applied(&mut self, replica: &mut Replica, step: &mut Step<'_>) {
        self.base.with(replica).review_outage(step);
        self.services.on_batch_applied(replica);
        self.admission.on_batch_applied(&mut self.base.with(replica), step);
    }

    /// Serves watches and reads from the applied state, and runs the services' periodic work.
    #[inline]
    pub fn after_apply(&mut self, replica: &mut Replica, step: &mut Step<'_>) {
        self.watches.serve(&mut self.base.with(replica), step);
        self.outbox.relay(&mut self.base.with(replica), step);
        self.serve_reads(replica, step);
        self.services.after_apply(&mut self.base.with(replica), step);
    }

    /// True if the leader has pending work, so the shard must be processed in every event loop
    /// iteration.
    #[inline]
    pub fn is_busy(&self, replica: &Replica) -> bool {
        let Base { reads, deferred, outage, .. } = &self.base;
        !replica.balance.is_settled()
            || replica.should_resign()
            || replica.state.has_outbox_messages()
            || !reads.is_empty()
            || !deferred.is_empty()
            || outage.is_pending()
            || self.services.awaits_confirmation()
    }

    /// Returns the time at which the leader's next timer is due.
    #[inline]
    pub fn wake_at(&self, replica: &Replica) -> Time {
        let at = self.base.wake_at(replica).min(self.watches.wake_at()).min(self.admission.wake_at);
        at.min(self.outbox.wake_at())
            .min(self.services.wake_at(replica))
            .min(self.scripts.wake_at(replica))
            .min(self.lingering_ends_at)
    }
}
