//! Compatibility with feature levels below
//! [`Level::BOUNDED_WORK`](crate::level::Level::BOUNDED_WORK), at which the work of one log entry
//! is not limited.
//!
//! At those levels, the entry that ends a session also releases all of the session's locks and
//! messages.
//!
//! Before a request on a lock or a delivered message runs, any overdue grant or session that holds
//! the lock or message is expired. Ending a session affects both locks and queues, so this module
//! does it, not the service that handles the request.

use crate::limits::TIMERS_PER_ENTRY_MAX;
use crate::machine::sessions::{Owned, Resource};
use crate::machine::{ApplyContext, Machine, Outcome};
use alloc::vec::Vec;
use wire::Code;
use wire::command::{LockOp, Op, QueueOp, Release};
use wire::locks::history::EndReason;
use wire::message::{LockAcquireFor, QueueAck, QueueNack};

impl Machine {
    /// Fires up to [`TIMERS_PER_ENTRY_MAX`] due timers, and completes all the work that each one
    /// causes within this log entry.
    #[cold]
    pub(super) fn fire_timers_at_once(&mut self, context: &mut ApplyContext<'_>) {
        for _ in 0..TIMERS_PER_ENTRY_MAX {
            let has_fired = self.fire_next(context);
            if !has_fired {
                break;
            }
        }
    }

    /// Expires the overdue state that a request depends on, below `Level::BOUNDED_WORK`. Returns
    /// `None` if the request may proceed.
    ///
    /// - For a lock request, it expires the lock's overdue grants.
    /// - For an ack or nack, it checks the session that holds the message. If that session is
    ///   overdue, it is expired and the result is `StaleDelivery`.
    #[cold]
    pub(super) fn expire_due_at_once(
        &mut self,
        op: &Op<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Option<Code> {
        assert!(!self.registry.rules().bounded_work, "work is bounded from that level on");

        // Nothing is overdue if every due timer has fired and no deferred job is pending.
        if !self.registry.has_overdue_timer(context.now) && !self.registry.has_unfinished() {
            return None;
        }

        match *op {
            Op::Lock(
                LockOp::Acquire(LockAcquireFor { name, .. })
                | LockOp::Release(Release { name, .. }),
            ) => {
                self.expire_grants_at_once(name, context);
                None
            }
            Op::Queue(
                QueueOp::Ack(QueueAck { name, id, .. }) | QueueOp::Nack(QueueNack { name, id, .. }),
            ) => {
                // The request proceeds unless the delivery has outlived its consumer's session.
                let overdue_session = self.queues.overdue_consumer_of(&self.registry, name, id)?;
                self.expire_session(overdue_session, context);
                Some(Code::StaleDelivery)
            }
            _ => None,
        }
    }

    /// Ends every overdue grant of a lock, and serves its waiters.
    #[cold]
    fn expire_grants_at_once(&mut self, name: &[u8], context: &mut ApplyContext<'_>) {
        // Look each grant up again by name and fence, because expiring one session may remove other
        // grants in this list, or the lock itself.
        for fence in self.locks.due(&self.registry, name) {
            if let Some(session) = self.locks.end_due(&mut self.registry, name, fence, context) {
                self.expire_session(session, context);
            }
        }
        self.locks.advance_named(&mut self.registry, name, context);
    }

    /// Ends a session's waits, releases its locks and requeues its messages. Waiters are served
    /// only afterwards, so that nothing is granted or delivered to the ending session.
    #[cold]
    pub(super) fn end_session_at_once(&mut self, slot: u32, context: &mut ApplyContext<'_>) {
        let owned = self.registry.all_owned(slot);
        let mut left = Vec::with_capacity(owned.len());
        for (number, thing) in owned {
            left.push(match thing {
                Owned::Grant(grant) => Resource::Lock(self.locks.drop_grant(
                    &mut self.registry,
                    grant,
                    EndReason::Orphaned,
                )),
                Owned::Message => Resource::Queue(self.queues.orphan(&mut self.registry, number)),
                Owned::Waiter(waiter) => {
                    self.end_wait(waiter, Outcome::refused(Code::SessionUnknown), context)
                }
            });
        }

        self.registry.remove_session(slot);
        self.serve_waiters_of_each(&left, context);
    }
}
